//! The address of a server, with its credentials: `redis[s]://[[USER]:PASSWORD@]HOST[:PORT]`.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use super::{Outcome, file_error, refused};
use crate::command_line::{LocalTls, ServerOptions};

const DEFAULT_PORT: u16 = 6379;

const FORM: &str = "write redis://HOST:PORT or rediss://USER:PASSWORD@HOST:PORT, with %2F for a slash in the password, \
                    and with no database but 0";

#[derive(Clone)]
pub struct ServerAddress {
    pub host: String,
    pub port: u16,
    /// The arguments of AUTH. Empty without a password.
    pub credentials: Vec<Vec<u8>>,
    pub tls: Option<Arc<ClientConfig>>,
    /// The name that the server's certificate must have.
    pub(super) certified_name: String,
}

impl ServerAddress {
    /// # Errors
    /// If the URL or a file is invalid. An error never shows the URL, because it may have a
    /// password.
    pub fn parse(options: &ServerOptions) -> Outcome<ServerAddress> {
        let invalid = || refused("the URL of a server is not valid", FORM);
        let (scheme, rest) = options.url.split_once("://").ok_or_else(invalid)?;
        let (login, place) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (host, port) =
            host_and_port(place.strip_suffix("/0").or(place.strip_suffix('/')).unwrap_or(place)).ok_or_else(invalid)?;
        let local = options.local.clone().unwrap_or_default();
        let tls = match scheme {
            "redis" | "valkey" => None,
            "rediss" | "valkeys" => Some(tls_config(options.ca_file.as_deref(), local.tls.as_ref())?),
            _ => return Err(invalid()),
        };
        let credentials = match local.password {
            Some(password) => vec![password.into_bytes()],
            None => credentials(login, options.password_file.as_deref())?,
        };
        let certified_name = local.tls.and_then(|tls| first_name(&tls.cert)).unwrap_or_else(|| host.to_owned());
        Ok(ServerAddress { host: host.to_owned(), port, credentials, tls, certified_name })
    }

    /// Another node of the same cluster. A node without a host has this one's. A node that is
    /// known only by its IP address must show a certificate for this one's name.
    pub(super) fn of_node(&self, host: &str, port: u16) -> ServerAddress {
        let host = if matches!(host, "" | "?") { &self.host } else { host };
        let certified_name = if host.parse::<IpAddr>().is_ok() { &self.certified_name } else { host };
        ServerAddress { host: host.to_owned(), port, certified_name: certified_name.to_owned(), ..self.clone() }
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ServerAddress { host, port, .. } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

fn host_and_port(place: &str) -> Option<(&str, u16)> {
    let (host, port) = match place.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None => place.split_at(place.find(':').unwrap_or(place.len())),
    };
    let port = if port.is_empty() { DEFAULT_PORT } else { port.strip_prefix(':')?.parse().ok()? };
    (!host.is_empty() && !host.contains(['/', '?'])).then_some((host, port))
}

/// As for redis-cli, a login without a colon is a password. With a password file, it is a user.
fn credentials(login: &str, password_file: Option<&Path>) -> Outcome<Vec<Vec<u8>>> {
    let decode = |text| percent_decode_str(text).collect::<Vec<u8>>();
    let (user, password) = match password_file {
        Some(path) => (login.split(':').next().unwrap_or_default(), read_password(path)?),
        None => login.split_once(':').map_or_else(|| ("", decode(login)), |(user, password)| (user, decode(password))),
    };
    Ok(match user {
        "" if password.is_empty() => Vec::new(),
        "" => vec![password],
        user => vec![decode(user), password],
    })
}

pub(super) fn read_password(path: &Path) -> Outcome<Vec<u8>> {
    let refuse = |problem| refused(format!("{} {problem}", path.display()), "the file must contain only the password");
    forebay_origin::read_password_file(path).map(String::into_bytes).map_err(refuse)
}

/// Trusts the well-known authorities, those of the system, and those in `ca_file`. For this machine's
/// node, also trusts the certificates in its files, and presents its certificate if the node
/// requires a client certificate.
fn tls_config(ca_file: Option<&Path>, local: Option<&LocalTls>) -> Outcome<Arc<ClientConfig>> {
    let mut roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if let Some(path) = ca_file {
        let (added, _) = roots.add_parsable_certificates(certificates(path)?);
        if added == 0 {
            return Err(refused(format!("{} has no certificate", path.display()), "--ca-file takes a file in PEM"));
        }
    }
    for path in local.iter().flat_map(|local| local.ca.iter().chain([&local.cert])) {
        roots.add_parsable_certificates(certificates(path)?);
    }
    let builder = ClientConfig::builder_with_provider(forebay_cluster::peer::tls::crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3")
        .with_root_certificates(roots);
    let Some(LocalTls { cert, key, ca: Some(_) }) = local else { return Ok(Arc::new(builder.with_no_client_auth())) };
    let unusable =
        |error: &dyn fmt::Display| refused(format!("{} cannot be used: {error}", key.display()), "see --tls-key");
    let private = PrivateKeyDer::from_pem_file(key).map_err(|error| unusable(&error))?;
    builder.with_client_auth_cert(certificates(cert)?, private).map(Arc::new).map_err(|error| unusable(&error))
}

fn certificates(path: &Path) -> Outcome<Vec<CertificateDer<'static>>> {
    Ok(CertificateDer::pem_slice_iter(&std::fs::read(path).map_err(file_error(path))?).flatten().collect())
}

/// A host name for which the certificate is valid. A node's certificate rarely names the address at
/// which its own machine reaches it.
fn first_name(certificate: &Path) -> Option<String> {
    let der = CertificateDer::from_pem_file(certificate).ok()?;
    let name = webpki::EndEntityCert::try_from(&der).ok()?.valid_dns_names().next()?.replace('*', "node");
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Option<String> {
        let address = ServerAddress::parse(&ServerOptions {
            url: url.to_owned(),
            password_file: None,
            ca_file: None,
            local: None,
        });
        address.ok().map(|address| format!("{address} {}", address.credentials.join(&b' ').escape_ascii()))
    }

    #[test]
    fn a_url_has_a_host_and_may_have_a_port_and_a_login() {
        for (url, parsed) in [
            ("redis://old", Some("old:6379 ")),
            ("redis://[::1]:7/", Some("[::1]:7 ")),
            ("redis://secret@old:7", Some("old:7 secret")),
            ("redis://:a@b@old", Some("old:6379 a@b")),
            ("redis://app:a%2Fb:c@old", Some("old:6379 app a/b:c")),
            ("redis://old:7/0", Some("old:7 ")),
            ("redis://old/3", None),
            ("redis://old:7/3", None),
            ("redis://:7", None),
            ("http://old", None),
            ("old:6379", None),
        ] {
            assert_eq!(parse(url).as_deref(), parsed, "{url}");
        }
    }
}
