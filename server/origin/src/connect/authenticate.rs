//! Proves the password to the server: in clear text, by MD5, or by SCRAM-SHA-256.
//!
//! <https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-START-UP>

use postgres_protocol::authentication::md5_hash;
use postgres_protocol::message::frontend;

use super::login::Account;
use super::parameters::Host;
use super::wire::Wire;
use crate::sasl::{Sasl, SaslMechanism};
use crate::session::SessionError;

/// SQLSTATE "invalid authorization specification".
pub(super) const NOT_AUTHORIZED: &str = "28000";

/// The kinds of the message `Authentication`.
const OK: i32 = 0;
const CLEARTEXT: i32 = 3;
const MD5: i32 = 5;
const SASL: i32 = 10;
const SASL_CONTINUE: i32 = 11;
const SASL_FINAL: i32 = 12;

/// Answers one message `Authentication` of the server.
pub(super) async fn answer(
    wire: &mut Wire,
    request: &[u8],
    account: Account<'_>,
    host: &Host,
) -> Result<(), SessionError> {
    let is_encrypted = wire.is_encrypted;
    let password = || account.password.find(host, account.user, &account.parameters.database, is_encrypted);
    let proof = match split(request) {
        (OK, _) => return Ok(()),
        (SASL, _) => return by_scram(wire, &password().await?).await,
        (CLEARTEXT, _) => password().await?,
        (MD5, &[a, b, c, d]) => md5_hash(account.user.as_bytes(), password().await?.as_bytes(), [a, b, c, d]),
        (method, _) => return Err(unknown_method(method)),
    };
    wire.send(|out| frontend::password_message(proof.as_bytes(), out)).await
}

/// The kind of a request, and its data.
fn split(request: &[u8]) -> (i32, &[u8]) {
    request.split_first_chunk().map_or((-1, request), |(kind, data)| (i32::from_be_bytes(*kind), data))
}

async fn by_scram(wire: &mut Wire, password: &str) -> Result<(), SessionError> {
    // Postgres takes the user from the startup message. It uses a password as it is if SASLprep
    // prohibits one of its characters.
    let mut sasl =
        Sasl::new(SaslMechanism::ScramSha256, "", &stringprep::saslprep(password).unwrap_or(password.into()));
    let step = |sasl: &mut Sasl, message: &[u8]| {
        sasl.step(message).map(Option::unwrap_or_default).map_err(SessionError::Unreachable)
    };
    let first = step(&mut sasl, &[])?;
    wire.send(|out| frontend::sasl_initial_response("SCRAM-SHA-256", &first, out)).await?;
    let challenge = receive(wire, SASL_CONTINUE).await?;
    let (last, mut sasl) = blocking(move || step(&mut sasl, &challenge).map(|last| (last, sasl))).await??;
    wire.send(|out| frontend::sasl_response(&last, out)).await?;
    step(&mut sasl, &receive(wire, SASL_FINAL).await?).map(drop)
}

async fn receive(wire: &mut Wire, expected: i32) -> Result<Vec<u8>, SessionError> {
    let message = wire.message().await?;
    match split(&message.payload) {
        (kind, data) if message.tag == b'R' && kind == expected => Ok(data.to_vec()),
        _ => Err(SessionError::Unreachable("the server does not follow SCRAM-SHA-256".to_owned())),
    }
}

/// Runs on another thread, because a file or thousands of hashes would delay this thread's clients.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, SessionError> {
    forebay_platform::spawn_blocking(work).await.map_err(|error| SessionError::Unreachable(error.to_string()))
}

fn unknown_method(method: i32) -> SessionError {
    SessionError::Statement {
        code: NOT_AUTHORIZED.to_owned(),
        message: format!("the server requires authentication of the kind {method}, which Forebay does not support"),
        hint: "allow scram-sha-256, md5, password or cert for this user in pg_hba.conf".to_owned(),
    }
}
