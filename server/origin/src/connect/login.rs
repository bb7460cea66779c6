//! Starts a session, and finds out which kind of server has answered.
//!
//! The startup message has only the parameters that psql sends for the same URL. So poolers accept
//! it, and the settings of the database and of the role apply, such as the time zone.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use postgres_protocol::message::frontend;
use sqlx::postgres::{PgConnection, PgListener};

use super::authenticate::{self, NOT_AUTHORIZED};
use super::database::Purpose;
use super::encryption::Tls;
use super::first_query::{self, LastProbe};
use super::parameters::{Host, Parameters};
use super::password::{self, Password};
use super::relay;
use super::secret::Secret;
use super::settings::ResultSettings;
use super::url::without_password_in;
use super::wire::{DialError, Wire};
use crate::endpoint::Reached;
use crate::session::SessionError;
use crate::sql::quoting::{literal, quoted_name};

/// The SQLSTATE class with which Postgres refuses logins while it starts or shuts down.
const NOT_RUNNING: &str = "57P";

/// A session that is ready for queries.
pub struct Login {
    wire: Wire,
    pub server: Server,
    /// `None` for a standby.
    pub reached: Option<Reached>,
    /// The start of the server, in hexadecimal digits.
    pub(crate) started: String,
    /// The search path of the loads.
    pub search_path: String,
    /// The settings that the session needs and does not have yet, by name and value.
    pub(crate) settings: Vec<(&'static str, String)>,
    /// The values that the session has with these, unless it is at a read replica.
    pub(super) result_settings: Arc<ResultSettings>,
    statement_cache_capacity: Option<usize>,
}

/// The kind of server at the time of the login.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Server {
    pub is_standby: bool,
    /// True on a standby, and if `default_transaction_read_only` is on.
    pub is_read_only: bool,
    /// True if it is read-only for another reason than a setting of the role.
    pub(crate) is_read_only_for_all: bool,
    /// True if a pooler or a proxy has answered. It may share sessions between its clients.
    pub is_proxied: bool,
}

/// The reason why there is no session.
#[derive(Debug)]
pub(crate) struct LoginError {
    pub(crate) error: SessionError,
    /// True if a server has sent anything, unless it starts or shuts down. Rows may be changing then.
    pub(crate) has_answered: bool,
}

/// The user that logs in, which a secret may name instead of the URL.
#[derive(Clone, Copy)]
pub(super) struct Account<'a> {
    pub(super) user: &'a str,
    pub(super) password: &'a Password,
    pub(super) parameters: &'a Parameters,
}

/// A failed attempt to log in.
struct Refusal {
    error: SessionError,
    has_answered: bool,
    /// True if the server may accept an attempt with the other kind of encryption.
    may_be_encryption: bool,
    /// True if the server has offered TLS, and the handshake has failed.
    is_of_handshake: bool,
}

impl Login {
    /// Logs in at one host.
    pub(super) async fn at(
        host: &Host,
        parameters: &Parameters,
        purpose: &Purpose<'_>,
        last_probe: Option<&LastProbe>,
    ) -> Result<Self, LoginError> {
        let account = Account { user: &parameters.user, password: &parameters.password, parameters };
        match &parameters.secret {
            None => Login::with_account(host, account, purpose, last_probe).await,
            Some(secret) => Box::pin(Login::with_secret(host, secret, parameters, purpose, last_probe)).await,
        }
    }

    /// Tries the versions of the secret until the server accepts one.
    async fn with_secret(
        host: &Host,
        secret: &Arc<Secret>,
        parameters: &Parameters,
        purpose: &Purpose<'_>,
        last_probe: Option<&LastProbe>,
    ) -> Result<Self, LoginError> {
        let (mut candidates, mut refusal) = (secret.candidates(host), None::<LoginError>);
        loop {
            let version = match (candidates.next().await, refusal) {
                (Ok(Some(version)), _) => version,
                (Ok(None), Some(refusal)) => return Err(refusal),
                (problem, refusal) => {
                    let refused = refusal.iter().map(|refusal| refusal.error.to_string());
                    let message = Vec::from_iter(refused.chain(problem.err())).join("; then ");
                    return Err(LoginError { error: password::refusal(message), has_answered: refusal.is_some() });
                }
            };
            let password = Password::Fixed(version.password.clone());
            let account = Account { user: &version.username, password: &password, parameters };
            refusal = match Login::with_account(host, account, purpose, last_probe).await {
                Err(failure) if failure.is_of_credentials() => Some(failure),
                result => return result.inspect(|_| secret.prefer(&version)),
            };
        }
    }

    /// Logs in with or without TLS, as `sslmode` says.
    async fn with_account(
        host: &Host,
        account: Account<'_>,
        purpose: &Purpose<'_>,
        last_probe: Option<&LastProbe>,
    ) -> Result<Self, LoginError> {
        let parameters = account.parameters;
        let (first, second) = parameters.encryption.attempts;
        let refusal = match attempt(host, first, account, purpose, last_probe).await {
            Ok(login) => return Ok(login),
            Err(refusal) => refusal,
        };
        let failure = |error| LoginError { error, has_answered: refusal.has_answered };
        let Some(second) = second.filter(|_| refusal.may_be_encryption) else { return Err(failure(refusal.error)) };
        let second = attempt(host, second, account, purpose, last_probe).await;
        if second.is_ok() && refusal.is_of_handshake {
            parameters.encryption.fallback_warning.call_once(|| {
                tracing::warn!(
                    "connections to the database at {host} are not encrypted, although it offers TLS; \
                     sslmode=require refuses them: {}",
                    refusal.error
                );
            });
        }
        second.map_err(|again| match again.error {
            SessionError::Statement { code, message, hint } => {
                failure(SessionError::Statement { code, message: format!("{}; then {message}", refusal.error), hint })
            }
            _ => failure(refusal.error),
        })
    }

    /// `announced` is the process id that the server has sent at the login. A pooler makes one up,
    /// because requests to cancel a query must reach the pooler.
    async fn examine(
        mut wire: Wire,
        announced: Option<i32>,
        Account { user, parameters, .. }: Account<'_>,
        purpose: &Purpose<'_>,
        last_probe: Option<&LastProbe>,
    ) -> Result<Self, SessionError> {
        let row = <[String; 15]>::try_from(first_query::row(&mut wire, last_probe).await?);
        let row =
            row.map_err(|_| SessionError::Unreachable("the server does not answer as Postgres does".to_owned()))?;
        let [pid, is_standby, read_only, date_style, path, float_digits, rest @ ..] = row;
        let [idle_timeout, transaction_timeout, started, database, of_session, of_catalog, rest @ ..] = rest;
        let [address, port, is_set_for_role] = rest;
        if !date_style.starts_with("ISO") {
            // This keeps the order of day and month for input. Poolers track it for each client.
            wire.query("SET DateStyle = ISO").await?;
        }
        let is_proxied = parameters.is_pooler || announced != pid.parse().ok();
        let (is_standby, is_read_only) = (is_standby == "t", read_only == "on");
        let is_read_only_for_all = is_standby || is_read_only && is_set_for_role != "t";
        let server = Server { is_standby, is_read_only, is_read_only_for_all, is_proxied };
        let with_schema = parameters.schema.as_deref().map(|schema| with_first(schema, &path));
        let search_path = with_schema.clone().unwrap_or(path);
        let result_settings = Arc::new(ResultSettings::read(&of_session, &search_path)?);
        let mut settings = Vec::from_iter(with_schema.map(|path| ("search_path", path)));
        if let Some((_, order)) = date_style.split_once(',').filter(|_| !is_proxied && !date_style.starts_with("ISO")) {
            // A session that has kept other settings returns to these.
            settings.push(("DateStyle", format!("ISO,{order}")));
        }
        for setting in purpose.of_primary.iter().flat_map(|it| it.to_apply(&result_settings, !is_proxied)) {
            settings.retain(|(name, _)| *name != setting.0);
            settings.push(setting);
        }
        // Alternating users act as one role, so that rights, policies and owners stay the same.
        if user != parameters.user {
            settings.push(("role", parameters.user.clone()));
        }
        if !float_digits.parse().is_ok_and(|digits: i32| digits > 0) {
            settings.push(("extra_float_digits", "3".to_owned()));
        }
        // Both end the session, and Forebay limits its statements itself.
        for (name, value) in [("idle_session_timeout", idle_timeout), ("transaction_timeout", transaction_timeout)] {
            match value.as_str() {
                "" | "0" => {}
                // A pooler's sessions keep their timeouts, unless a feed finds that they are not shared.
                _ if is_proxied => settings.push((name, "0".to_owned())),
                _ => drop(wire.query(&format!("SET {name} = 0")).await?),
            }
        }
        let reached = (!server.is_standby).then(|| Reached {
            server: format!("{started} {database}").as_str().into(),
            host: format!("{address} {port}"),
            // A pooler's sessions can differ from each other for hours.
            settings: if is_proxied { of_catalog } else { of_catalog + &of_session },
            result_settings: Arc::clone(&result_settings),
            is_read_only: is_read_only_for_all,
        });
        let statement_cache_capacity = parameters.statement_cache_capacity;
        Ok(Login { wire, server, reached, started, search_path, settings, result_settings, statement_cache_capacity })
    }

    /// Runs a statement, and returns the columns of its last row.
    pub async fn query(&mut self, sql: &str) -> Result<Vec<String>, SessionError> {
        self.wire.query(sql).await
    }

    /// As [`Self::query`], but the row is empty if the server refuses the statement.
    pub(super) async fn try_query(&mut self, sql: &str) -> Result<Vec<String>, SessionError> {
        self.wire.try_query(sql).await
    }

    pub(crate) async fn close(self) {
        self.wire.close().await;
    }

    /// The id of the server's process that runs the next statement.
    pub async fn backend(&mut self) -> Result<String, SessionError> {
        Ok(self.wire.query("SELECT pg_catalog.pg_backend_pid()").await?.concat())
    }

    /// Applies [`Login::settings`] and `more` for the rest of the session. A pooler must not share
    /// the session, because its other clients would get the settings.
    pub async fn configure(&mut self, more: &[(&'static str, String)]) -> Result<(), SessionError> {
        let settings = std::mem::take(&mut self.settings);
        let call =
            |(name, value): &(&str, String)| format!("pg_catalog.set_config('{name}', {}, false)", literal(value));
        let calls: Vec<String> = settings.iter().chain(more).map(call).collect();
        if !calls.is_empty() {
            self.wire.query(&format!("SELECT {}", calls.join(", "))).await?;
        }
        Ok(())
    }

    /// The session as a connection of sqlx that can cache at least `statements` statements. The
    /// cache is never off, because sqlx closes only the statements that it has cached.
    pub fn into_connection(self, statements: usize) -> BoxFuture<'static, Result<PgConnection, SessionError>> {
        Box::pin(async move {
            relay::connection(self.wire, self.statement_cache_capacity.unwrap_or(statements).max(1)).await
        })
    }

    /// The session as a receiver of notifications. It does not connect again.
    pub async fn into_listener(self) -> Result<PgListener, SessionError> {
        relay::listener(self.wire).await
    }

    pub fn into_wire(self) -> Wire {
        self.wire
    }
}

async fn attempt(
    host: &Host,
    tls: Tls,
    account: Account<'_>,
    purpose: &Purpose<'_>,
    last_probe: Option<&LastProbe>,
) -> Result<Login, Refusal> {
    let parameters = account.parameters;
    let mut wire = Wire::dial(host, tls, &parameters.encryption).await.map_err(|error| match error {
        DialError::Socket(error) => Refusal::new(error, false),
        DialError::Unfit(error) => Refusal::new(error, true),
        DialError::Handshake(error) => {
            Refusal { may_be_encryption: true, is_of_handshake: true, ..Refusal::new(error, true) }
        }
    })?;
    let has_alternative = host.socket().is_none() && (wire.is_encrypted || tls == Tls::Off);
    let started = start(&mut wire, host, account, purpose).await;
    let announced = started.map_err(|mut error| {
        if let SessionError::Statement { message, .. } | SessionError::Unreachable(message) = &mut error {
            *message = without_password_in(&parameters.user, &without_password_in(&parameters.database, message));
        }
        // Postgres refuses by pg_hba.conf. PgBouncer says "SSL required" with another SQLSTATE.
        let is_refused = matches!(&error, SessionError::Statement { code, message, .. }
            if code == NOT_AUTHORIZED || message.contains("SSL"));
        Refusal { may_be_encryption: has_alternative && is_refused, ..Refusal::new(error, wire.has_received) }
    })?;
    Login::examine(wire, announced, account, purpose, last_probe).await.map_err(|error| Refusal::new(error, true))
}

impl LoginError {
    /// Class 28 is "invalid authorization specification". PgBouncer has one SQLSTATE for all errors.
    fn is_of_credentials(&self) -> bool {
        matches!(&self.error, SessionError::Statement { code, message, .. }
            if code.starts_with("28") || message.contains("authentication failed"))
    }
}

impl Refusal {
    fn new(error: SessionError, has_received: bool) -> Refusal {
        let is_down = matches!(&error, SessionError::Statement { code, .. } if code.starts_with(NOT_RUNNING));
        Refusal { error, has_answered: has_received && !is_down, may_be_encryption: false, is_of_handshake: false }
    }
}

/// Sends the startup message, and authenticates. Returns the process id that the server announces.
async fn start(
    wire: &mut Wire,
    host: &Host,
    account: Account<'_>,
    purpose: &Purpose<'_>,
) -> Result<Option<i32>, SessionError> {
    wire.send(|out| frontend::startup_message(startup(account, purpose), out)).await?;
    let mut announced = None;
    loop {
        let message = wire.message().await?;
        match message.tag {
            b'R' => authenticate::answer(wire, &message.payload, account, host).await?,
            b'K' => announced = message.payload.first_chunk().copied().map(i32::from_be_bytes),
            b'Z' => break,
            _ => {}
        }
    }
    wire.trust();
    Ok(announced)
}

fn startup<'a>(Account { user, parameters, .. }: Account<'a>, purpose: &Purpose<'a>) -> Vec<(&'static str, &'a str)> {
    let all = [
        ("user", Some(user)),
        ("database", Some(parameters.database.as_str())),
        ("replication", purpose.replicates.then_some("database")),
        ("client_encoding", Some("UTF8")),
        ("application_name", purpose.name.or(parameters.application_name.as_deref()).or(Some("forebay"))),
        ("TimeZone", parameters.time_zone.as_deref()),
        ("options", parameters.options.as_deref()),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// The rest of the path stays, because extensions such as citext are usually in `public`.
fn with_first(schema: &str, search_path: &str) -> String {
    let comma = if search_path.trim().is_empty() { "" } else { ", " };
    format!("{}{comma}{search_path}", quoted_name(schema))
}
