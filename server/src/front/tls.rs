//! TLS for clients: reads the certificates, and tells TLS clients from plain ones.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use forebay_cluster::peer::FailedLogins;
use forebay_cluster::peer::tls::crypto_provider;
use forebay_origin::Diagnostic;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;
use tracing::info;

/// How long a TLS handshake may take.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The first byte of a TLS handshake (RFC 8446, 5.1). No request of RESP or HTTP begins with it.
const HANDSHAKE_RECORD: u8 = 22;

/// The present certificates of the ports for clients. Clones share them.
#[derive(Clone)]
pub struct ClientTls(Arc<Shared>);

struct Shared {
    files: TlsConfig,
    server: ArcSwap<ServerConfig>,
    /// Limits the log lines about plain clients.
    plain: FailedLogins,
}

/// TLS for RESP and HTTP clients: files in PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsConfig {
    pub cert: PathBuf,
    pub key: PathBuf,
    /// The authorities of clients' certificates; `None`: clients need no certificate.
    pub ca: Option<PathBuf>,
    /// True if the same ports take plain clients, too.
    pub is_optional: bool,
}

impl ClientTls {
    /// Reads the certificate, key and CA files. The process's rustls provider (its cryptography)
    /// must be installed before the call.
    ///
    /// # Errors
    /// Returns one error for each file that cannot be read, and for each invalid CA certificate. If
    /// all files can be read, returns an error if rustls refuses the certificate or the key, for
    /// example because they do not belong together.
    pub fn read(files: &TlsConfig) -> Result<ClientTls, Vec<Diagnostic>> {
        let server = ArcSwap::from_pointee(read_files(files)?);
        Ok(ClientTls(Arc::new(Shared { files: files.clone(), server, plain: FailedLogins::default() })))
    }

    /// Reads the files again, for the next connections.
    ///
    /// # Errors
    /// As for [`Self::read`]. The former certificates then stay.
    pub fn reload(&self) -> Result<(), Vec<Diagnostic>> {
        self.0.server.store(Arc::new(read_files(&self.0.files)?));
        Ok(())
    }

    pub fn paths(&self) -> Vec<PathBuf> {
        let TlsConfig { cert, key, ca, .. } = &self.0.files;
        [cert, key].into_iter().chain(ca).cloned().collect()
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.0.server.load_full())
    }

    /// True if a connection's first byte decides whether it uses TLS.
    pub(super) fn is_optional(&self) -> bool {
        self.0.files.is_optional
    }

    /// True if a connection with this first byte does not use TLS. Its client is logged, so that an
    /// operator sees when a migration is complete.
    pub(super) fn is_plain(&self, first: u8, client: IpAddr) -> bool {
        if first != HANDSHAKE_RECORD && self.0.plain.note(client, "") {
            info!(%client, total = self.0.plain.count(), "a client connects without TLS");
        }
        first != HANDSHAKE_RECORD
    }
}

fn read_files(config: &TlsConfig) -> Result<ServerConfig, Vec<Diagnostic>> {
    let mut diagnostics = Vec::new();
    let chain = certificates("--tls-cert", &config.cert, &mut diagnostics);
    let key = PrivateKeyDer::from_pem_file(&config.key);
    let key = key.map_err(|error| diagnostics.push(unreadable("--tls-key", &config.key, &error))).ok();
    let roots = config.ca.as_ref().map(|file| roots(file, &mut diagnostics));
    let Some(key) = key.filter(|_| diagnostics.is_empty()) else {
        return Err(diagnostics);
    };
    server_config(chain, key, roots).map_err(|diagnostic| vec![diagnostic])
}

fn server_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Option<RootCertStore>,
) -> Result<ServerConfig, Diagnostic> {
    let builder = ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3");
    let builder = match roots {
        None => builder.with_no_client_auth(),
        Some(roots) => {
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), crypto_provider()).build();
            let verifier = verifier.map_err(|error| Diagnostic::unplaced("--tls-ca", error.to_string(), ""))?;
            builder.with_client_cert_verifier(verifier)
        }
    };
    builder.with_single_cert(chain, key).map_err(|error| {
        Diagnostic::unplaced(
            "--tls-cert",
            error.to_string(),
            "the certificate and the private key must belong together",
        )
    })
}

fn roots(file: &Path, diagnostics: &mut Vec<Diagnostic>) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    for certificate in certificates("--tls-ca", file, diagnostics) {
        if let Err(error) = roots.add(certificate) {
            diagnostics.push(Diagnostic::unplaced("--tls-ca", format!("{}: {error}", file.display()), ""));
        }
    }
    roots
}

fn certificates(flag: &str, file: &Path, diagnostics: &mut Vec<Diagnostic>) -> Vec<CertificateDer<'static>> {
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match read {
        Ok(certificates) if !certificates.is_empty() => certificates,
        Ok(_) => {
            diagnostics.push(unreadable(flag, file, &pem::Error::NoItemsFound));
            Vec::new()
        }
        Err(error) => {
            diagnostics.push(unreadable(flag, file, &error));
            Vec::new()
        }
    }
}

fn unreadable(flag: &str, file: &Path, error: &pem::Error) -> Diagnostic {
    Diagnostic::unplaced(flag, format!("{} cannot be used: {error}", file.display()), "set it to a file in PEM format")
}
