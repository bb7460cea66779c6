//! The login over HTTP: Basic with a user and its password, or `Authorization: Bearer <password>`
//! for the default user.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use super::serve::Connection;
use super::{health, hosts};
use crate::command::acl::screen;
use crate::engine::Engine;
use crate::node::Node;
use crate::redis::clients::Client;
use crate::redis::users::Account;
use crate::redis::users::user::DEFAULT;

/// The name of a user, and a password.
type Login = (Vec<u8>, Vec<u8>);

/// Refuses requests without a valid login, if one is needed. Gives the others their user.
pub(super) async fn require(State(engine): State<Arc<Engine>>, mut request: Request, next: Next) -> Response {
    let node = engine.node();
    let given = request.headers().get(header::AUTHORIZATION).map(|value| login(value.as_bytes()));
    let name = given.iter().flatten().next().map(|(name, _)| &name[..]);
    if node.users.is_provisional() && name.is_some_and(|name| node.users.account(name).is_none()) {
        return (StatusCode::SERVICE_UNAVAILABLE, "this process does not know the cluster's users yet\n")
            .into_response();
    }
    let (account, connection) =
        (account(node, given.iter().flatten().next()), request.extensions_mut().get_mut::<Connection>());
    match (account, connection) {
        (Some(account), Some(connection)) => {
            connection.account = Some(account);
            return next.run(request).await;
        }
        // A request without credentials is no failed login, because a browser always begins with one.
        (None, Some(&mut Connection { peer, local, .. })) if given.is_some() => {
            node.telemetry.logins.failed_by_http(peer.ip());
            let client = Client::unlisted(peer, local, node.clock.unix_millis());
            screen::failed_login(node, &client, b"HTTP", name.unwrap_or_default());
        }
        _ => {}
    }
    let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"forebay\", charset=\"UTF-8\"")];
    (StatusCode::UNAUTHORIZED, challenge, "a password is required, or the given one is wrong\n").into_response()
}

/// A process without a password ignores a login of an unknown user, because it may be meant for a
/// proxy.
fn account(node: &Node, login: Option<&Login>) -> Option<Arc<Account>> {
    match login.filter(|(name, _)| node.users.account(name).is_some()) {
        Some((name, password)) => node.users.log_in(name, password),
        None => node.users.without_login(),
    }
}

/// Checks host and password only for `/ready?full`, which shows the database's address and errors.
pub(super) async fn require_for_full(state: State<Arc<Engine>>, request: Request, next: Next) -> Response {
    if !health::is_full(request.uri().query()) {
        return next.run(request).await;
    }
    match hosts::refusal(state.node(), &request) {
        None => require(state, request, next).await,
        Some(response) => response,
    }
}

/// The login in a header's value. An empty name stands for the default user.
fn login(value: &[u8]) -> Option<Login> {
    let at = value.iter().position(|byte| *byte == b' ')?;
    let (scheme, credentials) = (&value[..at], value[at..].trim_ascii());
    if scheme.eq_ignore_ascii_case(b"bearer") {
        return Some((DEFAULT.into(), credentials.to_vec()));
    }
    if !scheme.eq_ignore_ascii_case(b"basic") {
        return None;
    }
    let decoded = BASE64_STANDARD.decode(credentials).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let (user, password) = (&decoded[..colon], &decoded[colon + 1..]);
    Some((if user.is_empty() { DEFAULT.into() } else { user.to_vec() }, password.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_schemes_are_accepted() {
        let basic = |text: &str| format!("Basic {}", BASE64_STANDARD.encode(text));
        for (value, user, password) in [
            ("Bearer s3cret".to_owned(), "default", "s3cret"),
            ("bearer  s3cret ".to_owned(), "default", "s3cret"),
            (basic(":a:b"), "default", "a:b"),
            (basic("default:x"), "default", "x"),
            (basic("ann:x"), "ann", "x"),
        ] {
            assert_eq!(login(value.as_bytes()), Some((user.into(), password.into())));
        }
    }

    #[test]
    fn other_headers_have_no_login() {
        for value in [&b""[..], b"Bearer", b"Basic !!!", b"Basic eA==", b"Digest x", b"\xff \xff"] {
            assert_eq!(login(value), None, "{value:?}");
        }
    }
}
