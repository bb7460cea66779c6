//! The certificates of nodes. On a connection between nodes, both ends show a certificate. Each end
//! accepts only certificates that an authority in its file `ca` has signed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use arc_swap::ArcSwap;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The protocol of connections between nodes (RFC 9113), as ALPN names it.
const HTTP_2: &[u8] = b"h2";

/// A node's certificate and key, and the authorities that may sign the certificates of other nodes.
/// Clones share them, so a reload reaches every port and every channel.
#[derive(Clone)]
pub struct PeerTls {
    files: Arc<PeerTlsFiles>,
    configs: Arc<ArcSwap<Configs>>,
}

struct Configs {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

/// The paths of the PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTlsFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
    /// The name that the certificate of every node carries. `None` if each certificate carries the
    /// host under which other nodes dial the node.
    pub name: Option<String>,
}

/// Why the files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PeerTlsError {
    #[error("{path}: {source}")]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{path} cannot be used: {problem}\n  hint: name a file in PEM format")]
    NotPem { path: PathBuf, problem: String },
    #[error("{cert} and {key} do not belong together: {problem}")]
    NoPair { cert: PathBuf, key: PathBuf, problem: rustls::Error },
}

impl PeerTls {
    /// Reads the files.
    ///
    /// # Errors
    /// When a file cannot be read or is not a PEM file, or when key and certificate do not match.
    pub fn read(files: &PeerTlsFiles) -> Result<PeerTls, PeerTlsError> {
        let configs = Arc::new(ArcSwap::from_pointee(Configs::read(files)?));
        Ok(PeerTls { files: Arc::new(files.clone()), configs })
    }

    /// Reads the files again, for the next connections.
    ///
    /// # Errors
    /// As for [`Self::read`]. The former certificates then stay.
    pub fn reload(&self) -> Result<(), PeerTlsError> {
        self.configs.store(Arc::new(Configs::read(&self.files)?));
        Ok(())
    }

    pub fn paths(&self) -> Vec<PathBuf> {
        [&self.files.cert, &self.files.key, &self.files.ca].map(PathBuf::clone).into()
    }

    /// For a port that other nodes dial. It rejects callers without a certificate that one of the
    /// authorities has signed.
    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(Arc::clone(&self.configs.load().server))
    }

    /// Makes the handshake with the node at `address`, a host and a port.
    ///
    /// # Errors
    /// When the handshake fails, or the expected name is neither a host name nor an IP address.
    pub(crate) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        address: &str,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let name = self.files.name.as_deref().unwrap_or_else(|| host_of(address));
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::clone(&self.configs.load().client));
        connector.connect(name, stream).await
    }
}

impl Configs {
    fn read(files: &PeerTlsFiles) -> Result<Configs, PeerTlsError> {
        Ok(Configs { server: Arc::new(server(files)?), client: Arc::new(client(files)?) })
    }
}

/// The host of `host:port`. An IPv6 address has brackets there, and none in certificates.
fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

fn server(files: &PeerTlsFiles) -> Result<ServerConfig, PeerTlsError> {
    let PeerTlsFiles { cert, key, ca, .. } = files;
    let provider = crypto_provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(ca)?), Arc::clone(&provider)).build();
    let (chain, private) = pair(files)?;
    let no_pair = |problem| PeerTlsError::NoPair { cert: cert.clone(), key: key.clone(), problem };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(no_pair)?
        .with_client_cert_verifier(verifier.map_err(|error| not_pem(ca, &error))?)
        .with_single_cert(chain, private)
        .map_err(no_pair)?;
    config.alpn_protocols = vec![HTTP_2.to_vec()];
    Ok(config)
}

fn client(files: &PeerTlsFiles) -> Result<ClientConfig, PeerTlsError> {
    let PeerTlsFiles { cert, key, ca, .. } = files;
    let (chain, private) = pair(files)?;
    let no_pair = |problem| PeerTlsError::NoPair { cert: cert.clone(), key: key.clone(), problem };
    let mut config = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .map_err(no_pair)?
        .with_root_certificates(roots(ca)?)
        .with_client_auth_cert(chain, private)
        .map_err(no_pair)?;
    config.alpn_protocols = vec![HTTP_2.to_vec()];
    Ok(config)
}

fn roots(ca: &Path) -> Result<RootCertStore, PeerTlsError> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(ca)? {
        roots.add(authority).map_err(|error| not_pem(ca, &error))?;
    }
    Ok(roots)
}

type Pair = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn pair(files: &PeerTlsFiles) -> Result<Pair, PeerTlsError> {
    let private = PrivateKeyDer::from_pem_file(&files.key).map_err(|error| unusable(&files.key, error))?;
    Ok((certificates(&files.cert)?, private))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PeerTlsError> {
    let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match read {
        Ok(certificates) if certificates.is_empty() => Err(not_pem(path, &pem::Error::NoItemsFound)),
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(unusable(path, error)),
    }
}

fn unusable(path: &Path, error: pem::Error) -> PeerTlsError {
    match error {
        pem::Error::Io(source) => PeerTlsError::Unreadable { path: path.to_owned(), source },
        error => not_pem(path, &error),
    }
}

fn not_pem(path: &Path, error: &impl fmt::Display) -> PeerTlsError {
    PeerTlsError::NotPem { path: path.to_owned(), problem: error.to_string() }
}

/// Does not show the key.
impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerTls")
    }
}

/// The cryptography of all TLS connections.
#[expect(deprecated, reason = "ring has no post-quantum algorithms, but builds without extra tools")]
pub fn crypto_provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_of_removes_the_port_and_brackets() {
        for (address, host) in
            [("10.0.0.7:8001", "10.0.0.7"), ("[2001:db8::1]:8001", "2001:db8::1"), ("n1.test:1", "n1.test")]
        {
            assert_eq!(host_of(address), host);
            assert!(ServerName::try_from(host_of(address)).is_ok(), "{address}");
        }
    }
}
