//! Explains why a connection between nodes failed, and names the setting to check.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use rustls::{AlertDescription, CertificateError, InvalidMessage};
use tonic::Code;

use crate::access::handshake::UnprovenNode;

/// Explains why a call failed. `has_tls` is true if this end used certificates.
pub fn of(status: &tonic::Status, has_tls: bool) -> String {
    let Some(source) = status.source() else { return status.message().to_owned() };
    let why = in_words(source);
    match (has_tls, causes(source).any(has_ended)) {
        (false, true) => format!("{why}; if the other end expects TLS, this end needs certificates (--peer-tls-cert)"),
        // In TLS 1.3 the server rejects a client after the handshake. The connection can end before
        // this node reads the alert.
        (true, _) if is_late_alert(source) => format!("{why}: {DOUBTS_CERTIFICATE}"),
        (true, true) => format!("{why}; one possible cause is that {DOUBTS_CERTIFICATE}: see the log there"),
        _ => why,
    }
}

/// The status of a call that could not connect. It keeps the error for [`of`].
pub(crate) fn unreachable(error: Box<dyn Error + Send + Sync>) -> tonic::Status {
    let mut status = tonic::Status::unavailable(in_words(&*error));
    status.set_source(Arc::from(error));
    status
}

/// True for the errors that occur if the other end accepts the connection, but does not speak
/// HTTP/2. For example, a port that expects TLS sends bytes that are not an HTTP/2 frame.
fn has_ended(error: &(dyn Error + 'static)) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    matches!(kind, Some(ErrorKind::BrokenPipe | ErrorKind::ConnectionReset))
        || error.downcast_ref::<hyper::Error>().is_some_and(|it| it.is_canceled() || it.is_incomplete_message())
        || error.downcast_ref::<h2::Error>().is_some_and(|it| it.reason() == Some(h2::Reason::FRAME_SIZE_ERROR))
}

/// True for an error of TLS that HTTP/2 has read. The crate h2 keeps only its kind and its text.
fn is_late_alert(error: &(dyn Error + 'static)) -> bool {
    let kind = |cause: &(dyn Error + 'static)| {
        let of_h2 = || cause.downcast_ref::<h2::Error>()?.get_io();
        cause.downcast_ref::<io::Error>().or_else(of_h2).map(io::Error::kind)
    };
    causes(error).any(|cause| kind(cause) == Some(ErrorKind::InvalidData))
        && !causes(error).any(|cause| cause.is::<rustls::Error>())
}

const WANTS_CERTIFICATE: &str = "the other end requires a certificate (set --peer-tls-cert at this end)";
const DOUBTS_CERTIFICATE: &str = "the other end does not accept the certificate in --peer-tls-cert of this end (check --peer-tls-ca at the other end)";

/// Explains why a call failed, if the reason is that the two ends do not trust each other.
pub fn of_trust(status: &tonic::Status) -> Option<String> {
    let Some(source) = status.source() else {
        let is_refusal = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
        return is_refusal.then(|| status.message().to_owned());
    };
    causes(source).any(|cause| cause.is::<rustls::Error>() || cause.is::<UnprovenNode>()).then(|| in_words(source))
}

/// The innermost cause of `error`, because tonic's own text only says that there was an error.
pub fn in_words(error: &(dyn Error + 'static)) -> String {
    match causes(error).find_map(|cause| cause.downcast_ref::<rustls::Error>()) {
        Some(error) => tls_in_words(error),
        None => causes(error).last().map(ToString::to_string).unwrap_or_default(),
    }
}

/// The error, and its causes from the outside in.
fn causes<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| cause(*error))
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
    fn the_type_of_an_error_selects_the_hint_and_its_text_does_not() {
        let explain = |kind, text: &str, has_tls| of(&unreachable(io::Error::new(kind, text).into()), has_tls);
        assert!(explain(ErrorKind::ConnectionReset, "any", false).contains("if the other end expects TLS"));
        assert!(explain(ErrorKind::BrokenPipe, "any", true).contains("one possible cause"));
        assert_eq!(explain(ErrorKind::InvalidData, "any", true), format!("any: {DOUBTS_CERTIFICATE}"));
        assert_eq!(explain(ErrorKind::Other, "connection closed", false), "connection closed");
        let not_http2 = unreachable(h2::Error::from(h2::Reason::FRAME_SIZE_ERROR).into());
        assert!(of(&not_http2, false).contains("if the other end expects TLS"));
    }

    #[test]
    fn the_innermost_cause_is_reported() {
        let tls = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let error = io::Error::other(io::Error::new(io::ErrorKind::InvalidData, tls));
        assert!(in_words(&error).contains("--peer-tls-ca"), "{}", in_words(&error));
        let refused = io::Error::other(io::Error::from(io::ErrorKind::ConnectionRefused));
        assert_eq!(in_words(&refused), "connection refused");
    }
}
