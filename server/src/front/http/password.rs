//! The password over HTTP: `Authorization: Bearer <password>`, or Basic with an empty user name or
//! `default`.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use super::serve::Connection;
use super::{health, hosts};
use crate::engine::Engine;
use crate::node::Node;

/// Refuses requests without the password, if one is set.
pub(super) async fn require(State(engine): State<Arc<Engine>>, request: Request, next: Next) -> Response {
    let Node { settings, telemetry, .. } = &**engine.node();
    let given = request.headers().get(header::AUTHORIZATION).map(|value| password(value.as_bytes()));
    let is_right = |given: &Option<Vec<u8>>| given.as_ref().is_some_and(|password| settings.admits(password));
    let admitted = !settings.needs_password() || given.as_ref().is_some_and(is_right);
    // A request without credentials is no failed login, because a browser always begins with one.
    if let Some(connection) = request.extensions().get::<Connection>().filter(|_| !admitted && given.is_some()) {
        telemetry.logins.failed_by_http(connection.peer.ip());
    }
    match admitted {
        true => next.run(request).await,
        false => {
            let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"forebay\", charset=\"UTF-8\"")];
            (StatusCode::UNAUTHORIZED, challenge, "a password is required\n").into_response()
        }
    }
}

/// Checks host and password only for `/ready?full`, which shows the database's address and errors.
pub(super) async fn require_for_full(state: State<Arc<Engine>>, request: Request, next: Next) -> Response {
    match health::is_full(request.uri().query()) {
        true => match hosts::refusal(state.node(), &request) {
            None => require(state, request, next).await,
            Some(response) => response,
        },
        false => next.run(request).await,
    }
}

/// The password in a header's value. The only user is `default`.
fn password(value: &[u8]) -> Option<Vec<u8>> {
    let at = value.iter().position(|byte| *byte == b' ')?;
    let (scheme, credentials) = (&value[..at], value[at..].trim_ascii());
    if scheme.eq_ignore_ascii_case(b"bearer") {
        return Some(credentials.to_vec());
    }
    if !scheme.eq_ignore_ascii_case(b"basic") {
        return None;
    }
    let decoded = BASE64_STANDARD.decode(credentials).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let (user, password) = (&decoded[..colon], &decoded[colon + 1..]);
    matches!(user, b"" | b"default").then(|| password.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_schemes_are_accepted() {
        let basic = |text: &str| format!("Basic {}", BASE64_STANDARD.encode(text)).into_bytes();
        assert_eq!(password(b"Bearer s3cret").as_deref(), Some(&b"s3cret"[..]));
        assert_eq!(password(b"bearer  s3cret ").as_deref(), Some(&b"s3cret"[..]));
        assert_eq!(password(&basic(":a:b")).as_deref(), Some(&b"a:b"[..]));
        assert_eq!(password(&basic("default:x")).as_deref(), Some(&b"x"[..]));
        assert_eq!(password(&basic("root:x")), None);
    }

    #[test]
    fn other_headers_have_no_password() {
        for value in [&b""[..], b"Bearer", b"Basic !!!", b"Basic eA==", b"Digest x", b"\xff \xff"] {
            assert_eq!(password(value), None, "{value:?}");
        }
    }
}
