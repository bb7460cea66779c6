//! TLS for connections to Postgres and to Kafka's brokers.

use std::fmt::{Debug, Display, Formatter};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The checks of a server's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verify {
    Nothing,
    /// The certificate's signature.
    Authority,
    /// The signature, and the host name.
    Name,
}

/// Certificates and keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    pub authority: Option<Pem>,
    /// True if the authorities of the operating system are trusted.
    pub trusts_system: bool,
    pub certificate: Option<Pem>,
    pub key: Option<Pem>,
}

/// A certificate or a key in PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Pem {
    /// The name of the setting, for error messages.
    pub setting: &'static str,
    /// The value of the setting: a file name, or the text itself.
    pub value: String,
}

/// A failed handshake.
#[derive(Debug, thiserror::Error)]
#[error("{problem}")]
pub struct HandshakeError {
    problem: String,
    pub cause: TlsCause,
}

/// The causes of a failed connection that have different remedies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsCause {
    /// No trusted authority has signed the server's certificate.
    UnknownIssuer,
    /// The server's certificate has another flaw.
    InvalidCertificate,
    /// The server has sent a fatal alert.
    Alert,
    /// The server has closed the connection without an alert.
    Closed,
    Other,
}

impl TlsCause {
    pub fn of(error: &io::Error) -> TlsCause {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => TlsCause::UnknownIssuer,
            Some(Error::InvalidCertificate(_)) => TlsCause::InvalidCertificate,
            Some(Error::AlertReceived(_)) => TlsCause::Alert,
            _ if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) => TlsCause::Closed,
            _ => TlsCause::Other,
        }
    }
}

/// Performs the handshake with `host`.
///
/// # Errors
/// When `host` or a file is invalid, when only one of certificate and key is set, or when the
/// handshake fails, for example because the server's certificate is not accepted.
pub async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    host: &str,
    verify: Verify,
    files: &TlsFiles,
) -> Result<TlsStream<S>, HandshakeError> {
    let unfit = |problem| HandshakeError { problem, cause: TlsCause::Other };
    let name = ServerName::try_from(host.to_owned())
        .map_err(|_| unfit(format!("`{host}` is neither a host name nor an IP address")))?;
    let config = client_config(verify, files).map_err(unfit)?;
    let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    connected.map_err(|error| HandshakeError {
        problem: format!("TLS: {error}{}", hint(&error, verify)),
        cause: TlsCause::of(&error),
    })
}

/// The likely cause of an error whose own text does not name it.
fn hint(error: &io::Error, verify: Verify) -> &'static str {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        // rustls does not export the type of this error.
        Some(Error::InvalidCertificate(cause)) if format!("{cause:?}").contains("UnsupportedCertVersion") => {
            "; the server's certificate has X.509 version 1, which cannot be verified: issue it again with a subjectAltName"
        }
        Some(Error::AlertReceived(AlertDescription::HandshakeFailure)) if verify != Verify::Nothing => {
            "; the server's key may be P-521 or Ed448, which cannot be verified: use RSA, P-256, P-384 or Ed25519"
        }
        Some(Error::AlertReceived(AlertDescription::HandshakeFailure)) => {
            "; the server may allow none of the offered ciphers, or have a P-521 key without TLS 1.3"
        }
        _ => "",
    }
}

fn client_config(verify: Verify, files: &TlsFiles) -> Result<ClientConfig, String> {
    #[expect(deprecated, reason = "ring has no post-quantum algorithms, but builds without extra tools")]
    let provider = Arc::new(ring::default_provider());
    let in_words = |error: Error| format!("TLS: {error}");
    let versions = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
    let verifier = Verifier::new(verify, files, provider)?;
    let builder = versions.map_err(in_words)?.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    match (&files.certificate, &files.key) {
        (Some(certificate), Some(key)) => {
            builder.with_client_auth_cert(certificate.certificates()?, key.private_key()?).map_err(in_words)
        }
        (None, None) => Ok(builder.with_no_client_auth()),
        _ => Err("sslcert and sslkey are only valid together; the server's authority is sslrootcert".to_owned()),
    }
}

impl Pem {
    /// False if the value names a file that does not exist.
    pub(crate) fn exists(&self) -> bool {
        self.is_inline() || Path::new(&self.value).exists()
    }

    fn is_inline(&self) -> bool {
        self.value.trim_start().starts_with("-----BEGIN")
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.contents()?).collect();
        read.map_err(|error| self.diagnostic(error))
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>, String> {
        PrivateKeyDer::from_pem_slice(&self.contents()?).map_err(|error| self.diagnostic(error))
    }

    fn contents(&self) -> Result<Vec<u8>, String> {
        if self.is_inline() {
            Ok(self.value.as_bytes().to_vec())
        } else {
            fs::read(&self.value).map_err(|error| self.diagnostic(format!("{}: {error}", self.value)))
        }
    }

    fn diagnostic(&self, problem: impl Display) -> String {
        format!("{}: {problem}", self.setting)
    }
}

/// Leaves the value out, because it can be a private key.
impl Debug for Pem {
    fn fmt(&self, out: &mut Formatter<'_>) -> std::fmt::Result {
        out.write_str(self.setting)
    }
}

/// Verifies as much of the certificate as `verify` requires. If any certificate is accepted, the
/// server's signature proves nothing. So it is not checked then, and rustls need not understand the key.
#[derive(Debug)]
struct Verifier {
    verify: Verify,
    provider: Arc<CryptoProvider>,
    /// The certificates of [`TlsFiles::authority`].
    named: Vec<CertificateDer<'static>>,
    named_roots: RootCertStore,
    /// True if [`TlsFiles::authority`] is given, even if it has no certificate.
    has_file: bool,
    /// The well-known authorities, and those of the system.
    public_roots: RootCertStore,
}

impl Verifier {
    fn new(verify: Verify, files: &TlsFiles, provider: Arc<CryptoProvider>) -> Result<Self, String> {
        let (named_roots, public_roots) = (RootCertStore::empty(), RootCertStore::empty());
        let has_file = files.authority.is_some();
        let mut verifier = Verifier { verify, provider, named: Vec::new(), named_roots, has_file, public_roots };
        if verify == Verify::Nothing {
            return Ok(verifier);
        }
        verifier.public_roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
        if files.trusts_system {
            verifier.public_roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        if let Some(authority) = &files.authority {
            verifier.named = authority.certificates()?;
            for certificate in &verifier.named {
                verifier.named_roots.add(certificate.clone()).map_err(|error| authority.diagnostic(error))?;
            }
        }
        Ok(verifier)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.verify == Verify::Nothing {
            return Ok(ServerCertVerified::assertion());
        }
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        let signed_by =
            |roots| verify_server_cert_signed_by_trust_anchor(&certificate, roots, intermediates, now, algorithms);
        let needs_name = match signed_by(&self.named_roots) {
            Ok(()) => false,
            // `openssl req -x509` marks a self-signed certificate as an authority. libpq accepts it
            // from a server, and rustls refuses it after it has checked the dates.
            Err(Error::InvalidCertificate(CertificateError::Other(_))) if self.named.contains(end_entity) => false,
            // Everybody can get a certificate from a public authority. So beside a named authority,
            // a public one counts only for the right name.
            Err(error) if self.has_file => signed_by(&self.public_roots).map(|()| true).map_err(|_| error)?,
            Err(_) => signed_by(&self.public_roots).map(|()| false)?,
        };
        if needs_name || self.verify == Verify::Name {
            verify_server_name(&certificate, server_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.verify == Verify::Nothing {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.verify == Verify::Nothing {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.provider.signature_verification_algorithms.supported_schemes();
        if self.verify == Verify::Nothing {
            schemes.extend([SignatureScheme::ECDSA_NISTP521_SHA512, SignatureScheme::ED448]);
        }
        schemes
    }
}
