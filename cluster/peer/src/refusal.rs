//! Explains why a connection between nodes failed, and names the setting to check.

use std::error::Error;
use std::io;

use rustls::{AlertDescription, CertificateError, InvalidMessage};
use tonic::Code;

use crate::access::handshake::UnprovenNode;

/// Explains why a call failed. `has_tls` is true if this end used certificates.
pub fn of(status: &tonic::Status, has_tls: bool) -> String {
    /// Errors that occur if the other end accepts the connection, but does not speak HTTP/2. For
    /// example, a port that expects TLS sends bytes that are not an HTTP/2 frame.
    const ENDED: [&str; 4] = ["frame with invalid size", "connection closed", "broken pipe", "connection reset"];
    let why = status.source().map_or_else(|| status.message().to_owned(), in_words);
    let has_ended = ENDED.iter().any(|end| why.contains(end));
    match (has_tls, has_ended) {
        (false, true) => format!("{why}; if the other end expects TLS, this end needs certificates (--peer-tls-cert)"),
        // In TLS 1.3 the server rejects a client after the handshake. Then the text of the HTTP/2
        // error contains the TLS alert. If the connection ends before this node reads the alert,
        // the error is one of `ENDED`.
        (true, _) if why.contains("CertificateRequired") => format!("{why}: {WANTS_CERTIFICATE}"),
        (true, _) if why.contains("received fatal alert") => format!("{why}: {DOUBTS_CERTIFICATE}"),
        (true, true) => format!("{why}; one possible cause is that {DOUBTS_CERTIFICATE}: see the log there"),
        _ => why,
    }
}

const WANTS_CERTIFICATE: &str = "the other end requires a certificate (set --peer-tls-cert at this end)";
const DOUBTS_CERTIFICATE: &str = "the other end does not accept the certificate in --peer-tls-cert of this end (check --peer-tls-ca at the other end)";

/// Explains why a call failed, if the reason is that the two ends do not trust each other.
pub fn of_trust(status: &tonic::Status) -> Option<String> {
    let Some(source) = status.source() else {
        let is_refusal = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
        return is_refusal.then(|| status.message().to_owned());
    };
    let mut causes = std::iter::successors(Some(source), |error| cause(*error));
    causes.any(|cause| cause.is::<rustls::Error>() || cause.is::<UnprovenNode>()).then(|| in_words(source))
}

/// The innermost cause of `error`, because tonic's own text only says that there was an error.
pub fn in_words(error: &(dyn Error + 'static)) -> String {
    let causes: Vec<_> = std::iter::successors(Some(error), |error| cause(*error)).collect();
    let tls = causes.iter().find_map(|cause| cause.downcast_ref::<rustls::Error>());
    match tls {
        Some(error) => tls_in_words(error),
        None => causes.last().map(ToString::to_string).unwrap_or_default(),
    }
}

/// The cause of an error. `source` does not return the inner error of an I/O error.
fn cause<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e (dyn Error + 'static)> {
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(inner) => Some(inner as &(dyn Error + 'static)),
        None => error.source(),
    }
}

/// Explains a failed TLS handshake.
fn tls_in_words(error: &rustls::Error) -> String {
    match error {
        rustls::Error::NoCertificatesPresented => {
            "the other end presents no certificate, and this end requires one (set --peer-tls-cert at the other end)"
                .to_owned()
        }
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "the other end's certificate is not signed by the authority in --peer-tls-ca of this end".to_owned()
        }
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other end does not speak TLS, and this end requires it (set --peer-tls-cert at the other end)"
                .to_owned()
        }
        rustls::Error::AlertReceived(AlertDescription::CertificateRequired) => WANTS_CERTIFICATE.to_owned(),
        rustls::Error::AlertReceived(alert) => {
            format!("{DOUBTS_CERTIFICATE}: {alert:?}")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_cause_is_reported() {
        let tls = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let error = io::Error::other(io::Error::new(io::ErrorKind::InvalidData, tls));
        assert!(in_words(&error).contains("--peer-tls-ca"), "{}", in_words(&error));
        let refused = io::Error::other(io::Error::from(io::ErrorKind::ConnectionRefused));
        assert_eq!(in_words(&refused), "connection refused");
    }
}
