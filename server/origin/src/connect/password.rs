//! Finds the password. This happens at each login, so that a token can be replaced before it
//! expires.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};

use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use sqlx::ConnectOptions;
use sqlx::postgres::PgConnectOptions;

use super::authenticate::blocking;
use super::parameters::{Given, Host, Parameters};
use super::url;
use crate::config::text_file::{read_password_file, read_text_file, secret_lines};
use crate::session::SessionError;

/// SQLSTATE "invalid password".
const INVALID_PASSWORD: &str = "28P01";

/// The source of the password.
#[derive(Clone)]
pub(super) enum Password {
    Fixed(String),
    /// The URL in a file such as `--origin-file`, and the last password that it had.
    OfUrlFile {
        path: PathBuf,
        last: Arc<Mutex<String>>,
    },
    /// The parameter `password_file`.
    File(PathBuf),
    /// `PGPASSWORD`, `PGPASSFILE` or `~/.pgpass`.
    OfLibpq,
    /// The parameter `aws_iam`.
    IamToken,
}

impl Password {
    pub(super) fn read(given: &mut Given) -> Self {
        let [file, url_file] = ["password_file", url::URL_FILE].map(|name| given.take(name).map(PathBuf::from));
        match (given.take("password"), url_file) {
            (Some(first), Some(path)) => Password::OfUrlFile { path, last: Arc::new(Mutex::new(first)) },
            (Some(password), None) => Password::Fixed(password),
            (None, _) => file.map_or(Password::OfLibpq, Password::File),
        }
    }

    /// The current password for a connection that `is_encrypted` or not.
    pub(super) async fn find(
        &self,
        host: &Host,
        user: &str,
        database: &str,
        is_encrypted: bool,
    ) -> Result<String, SessionError> {
        let (own_host, own_user, database) = (host.clone(), user.to_owned(), database.to_owned());
        let found = match self.clone() {
            Password::Fixed(password) => Ok(password),
            Password::OfUrlFile { path, last } => {
                let found = blocking(move || of_url_file(&path, &own_host, &own_user, &database)).await?;
                Ok(found.inspect(|password| last.lock().clone_from(password)).unwrap_or_else(|| last.lock().clone()))
            }
            Password::File(path) => blocking(move || of_file(&path)).await?,
            Password::OfLibpq => blocking(move || of_libpq(&own_host, &own_user, &database))
                .await?
                .ok_or_else(|| format!("the server requires a password for \"{user}\", and there is none")),
            Password::IamToken if !is_encrypted => {
                Err("an IAM token is sent only over TLS: write sslmode=verify-full".into())
            }
            Password::IamToken => Box::pin(forebay_aws::rds_token(&host.name, host.port, user))
                .await
                .map_err(|problem| format!("no IAM token can be signed: {problem}")),
        };
        found.map_err(refusal)
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Password")
    }
}

/// The error for a login that lacks its password.
pub(super) fn refusal(message: String) -> SessionError {
    SessionError::Statement { code: INVALID_PASSWORD.into(), message, hint: String::new() }
}

/// The password of the file's URL for this login. `None` if the file is gone, as a container's start
/// script may arrange, or if it names another login now.
fn of_url_file(path: &Path, host: &Host, user: &str, database: &str) -> Option<String> {
    static WARNING: Once = Once::new();
    let text = read_text_file(path).unwrap_or_default();
    let environment = |name: &str| if name == "PGUSER" { Some(user.to_owned()) } else { std::env::var(name).ok() };
    let mut urls = secret_lines(&text).filter_map(|line| Parameters::parse(line, &environment).ok());
    let found = urls.find(|url| url.hosts.contains(host) && url.user == user && url.database == database);
    if let Some(Password::Fixed(password)) = found.map(|url| url.password) {
        return Some(password);
    }
    WARNING.call_once(|| {
        tracing::warn!(
            "{} has no password for \"{user}\" at {host} any more, so the last one is used; \
             another user, host or database needs a restart",
            path.display()
        );
    });
    None
}

fn of_file(path: &Path) -> Result<String, String> {
    read_password_file(path).map_err(|problem| format!("the password file {} {problem}", path.display()))
}

/// sqlx looks the password up when it parses a URL, and returns it only as a part of a URL.
fn of_libpq(host: &Host, user: &str, database: &str) -> Option<String> {
    let [name, user, database] = [&host.name, user, database].map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
    let url = format!("postgres:///?host={name}&port={}&user={user}&dbname={database}", host.port);
    // sqlx writes host and user into the URL without escaping them, so placeholders take their place.
    let url = url.parse::<PgConnectOptions>().ok()?.host("host").username("user").to_url_lossy();
    url.password().map(|text| percent_decode_str(text).decode_utf8_lossy().into_owned())
}
