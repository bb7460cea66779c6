//! Proves the password to the server: in clear text, by MD5, or by SCRAM-SHA-256.
//!
//! <https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-START-UP>

use md5::{Digest, Md5};
use pgwire_replication::auth::ScramClient;
use pgwire_replication::protocol::framing::write_password_message;
use pgwire_replication::protocol::messages::auth;
use pgwire_replication::protocol::parse_auth_request;

use super::parameters::{Host, Parameters};
use super::wire::{Wire, broken};
use crate::session::SessionError;

/// SQLSTATE "invalid authorization specification".
pub(super) const NOT_AUTHORIZED: &str = "28000";

/// Answers one message `Authentication` of the server.
pub(super) async fn answer(
    wire: &mut Wire,
    request: &[u8],
    parameters: &Parameters,
    host: &Host,
) -> Result<(), SessionError> {
    let password = || {
        let (source, host) = (parameters.password.clone(), host.clone());
        let (user, database) = (parameters.user.clone(), parameters.database.clone());
        blocking(move || source.find(&host, &user, &database))
    };
    let proof = match parse_auth_request(request).map_err(broken)? {
        (auth::OK, _) => return Ok(()),
        (auth::SASL, _) => return by_scram(wire, password().await?).await,
        (auth::CLEARTEXT_PASSWORD, _) => password().await?,
        (auth::MD5_PASSWORD, salt) => {
            let stored = md5_of(&password().await?, parameters.user.as_bytes());
            format!("md5{}", md5_of(&stored, salt))
        }
        (method, _) => return Err(unknown_method(method)),
    };
    write_password_message(&mut wire.socket, &[proof.as_bytes(), b"\0"].concat()).await.map_err(broken)
}

fn md5_of(text: &str, salt: &[u8]) -> String {
    format!("{:032x}", u128::from_be_bytes(Md5::new().chain_update(text).chain_update(salt).finalize().into()))
}

/// RFC 5802, where the server also proves that it knows the password.
async fn by_scram(wire: &mut Wire, password: String) -> Result<(), SessionError> {
    // Postgres takes the user from the startup message.
    let client = ScramClient::new("");
    let mut first = b"SCRAM-SHA-256\0".to_vec();
    first.extend_from_slice(&(client.client_first.len() as u32).to_be_bytes());
    first.extend_from_slice(client.client_first.as_bytes());
    write_password_message(&mut wire.socket, &first).await.map_err(broken)?;
    let server_first = sasl(wire, auth::SASL_CONTINUE).await?;
    // Postgres uses a password as it is if SASLprep prohibits one of its characters.
    let password = stringprep::saslprep(&password).map_or_else(|_| password.clone(), String::from);
    let (last, signed, salted) =
        blocking(move || client.client_final(&password, &server_first).map_err(broken)).await?;
    write_password_message(&mut wire.socket, last.as_bytes()).await.map_err(broken)?;
    let server_last = sasl(wire, auth::SASL_FINAL).await?;
    ScramClient::verify_server_final(&server_last, &salted, &signed).map_err(broken)
}

async fn sasl(wire: &mut Wire, expected: i32) -> Result<String, SessionError> {
    let message = wire.message().await?;
    let (method, data) = parse_auth_request(&message.payload).map_err(broken)?;
    match message.tag == b'R' && method == expected {
        true => Ok(String::from_utf8_lossy(data).into_owned()),
        false => Err(SessionError::Unreachable("the server does not follow SCRAM-SHA-256".to_owned())),
    }
}

/// Runs on another thread, because a file or thousands of hashes would delay this thread's clients.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SessionError> + Send + 'static,
) -> Result<T, SessionError> {
    forebay_platform::spawn_blocking(work).await.map_err(|error| SessionError::Unreachable(error.to_string()))?
}

fn unknown_method(method: i32) -> SessionError {
    SessionError::Statement {
        code: NOT_AUTHORIZED.to_owned(),
        message: format!("the server requires authentication of the kind {method}, which Forebay does not support"),
        hint: "allow scram-sha-256, md5, password or cert for this user in pg_hba.conf".to_owned(),
    }
}
