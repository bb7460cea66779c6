//! The meaning of `ssl`, `sslmode`, `sslrootcert`, `sslcert` and `sslkey`.
//!
//! <https://www.postgresql.org/docs/current/libpq-ssl.html>

use std::path::Path;
use std::sync::Once;

use sqlx::postgres::PgSslMode;

use super::parameters::{Environment, Given, shown};
use super::tls::{Pem, TlsFiles, Verify};

/// libpq's default for `sslrootcert`, in the user's home directory.
const DEFAULT_ROOT: &str = ".postgresql/root.crt";

/// How a connection over TCP is encrypted.
#[derive(Debug)]
pub(super) struct Encryption {
    /// The first attempt, and the attempt after the server has refused the first one.
    pub(super) attempts: (Tls, Option<Tls>),
    pub(super) verify: Verify,
    pub(super) files: TlsFiles,
    /// The warning that a failed handshake has led to a connection without TLS.
    pub(super) fallback_warning: Once,
}

/// Whether an attempt to connect uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tls {
    Off,
    IfOffered,
    Required,
}

impl Encryption {
    pub(super) fn read(given: &mut Given, environment: Environment<'_>) -> Result<Self, String> {
        let mut file = |setting| given.take(setting).map(|value| Pem { setting, value });
        let (root, certificate, key) = (file("sslrootcert"), file("sslcert"), file("sslkey"));
        let trusts_system = root.as_ref().is_some_and(|root| root.value == "system");
        let root = root.filter(|_| !trusts_system);
        let mode = match given.take("sslmode") {
            Some(mode) => mode.parse().map_err(|_| unknown_mode(&mode))?,
            None if trusts_system => PgSslMode::VerifyFull,
            None => PgSslMode::Prefer,
        };
        let is_off = |text: &str| ["false", "0", "no", "off", "disable"].contains(&&*text.to_ascii_lowercase());
        let mode = match (given.take("ssl"), mode) {
            (Some(ssl), PgSslMode::Disable | PgSslMode::Allow | PgSslMode::Prefer) if !is_off(&ssl) => {
                PgSslMode::Require
            }
            _ => mode,
        };
        // Forebay has no channel binding, so the certificate must prove the server's identity.
        let demands = [("channel_binding", "require"), ("sslaccept", "strict")];
        let demands_identity = demands.iter().any(|(name, value)| given.take(name).is_some_and(|it| it == *value));
        let mode = match mode {
            PgSslMode::Allow | PgSslMode::Prefer | PgSslMode::Require if demands_identity => PgSslMode::VerifyFull,
            _ => mode,
        };
        let default_root = default_root(environment).filter(|_| root.is_none() && !trusts_system);
        let verify = match mode {
            PgSslMode::VerifyFull => Verify::Name,
            PgSslMode::VerifyCa => Verify::Authority,
            PgSslMode::Require if root.as_ref().is_some_and(Pem::exists) => Verify::Authority,
            _ => Verify::Nothing,
        };
        let has_unused_root =
            root.is_some() || trusts_system || (default_root.is_some() && matches!(mode, PgSslMode::Require));
        if verify == Verify::Nothing && has_unused_root && !matches!(mode, PgSslMode::Disable) {
            given.warn(
                "there is a root certificate, but with this sslmode the server's certificate is not checked",
                "write sslmode=verify-full or sslmode=verify-ca",
            );
        }
        let attempts = match mode {
            PgSslMode::Disable => (Tls::Off, None),
            PgSslMode::Allow => (Tls::Off, Some(Tls::Required)),
            PgSslMode::Prefer => (Tls::IfOffered, Some(Tls::Off)),
            PgSslMode::Require | PgSslMode::VerifyCa | PgSslMode::VerifyFull => (Tls::Required, None),
        };
        let files = TlsFiles { authority: root.or(default_root), trusts_system, certificate, key };
        Ok(Encryption { attempts, verify, files, fallback_warning: Once::new() })
    }
}

fn default_root(environment: Environment<'_>) -> Option<Pem> {
    let path = Path::new(&environment("HOME")?).join(DEFAULT_ROOT);
    Some(Pem { setting: "sslrootcert", value: path.to_str()?.to_owned() }).filter(Pem::exists)
}

fn unknown_mode(mode: &str) -> String {
    format!("`{}` is no sslmode: write disable, allow, prefer, require, verify-ca or verify-full", shown(mode))
}
