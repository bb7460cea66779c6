//! Checks the `Host` of HTTP requests, against DNS rebinding: a web page lets its own name point to
//! this node, so that the visitor's browser reads and writes keys for it. The browser then sends
//! the page's name as the host. An IP address as the host is always safe.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::core::identity::HttpHosts;
use crate::engine::Engine;
use crate::node::Node;

/// Refuses requests for a host that is not this node's.
pub(super) async fn require(State(engine): State<Arc<Engine>>, request: Request, next: Next) -> Response {
    match refusal(engine.node(), &request) {
        None => next.run(request).await,
        Some(response) => response,
    }
}

/// The response to a request for a host that is not this node's.
pub(super) fn refusal(node: &Node, request: &Request) -> Option<Response> {
    let hosts = &node.identity.http_hosts;
    if matches!(hosts, HttpHosts::Local(_)) && node.users.needs_password() {
        return None;
    }
    // Browsers always send a host.
    let host = request.headers().get(header::HOST)?.as_bytes();
    let text = "this node does not answer under this host name: add the name with --http-host\n";
    (!is_allowed(host, hosts)).then(|| (StatusCode::FORBIDDEN, text).into_response())
}

fn is_allowed(host: &[u8], hosts: &HttpHosts) -> bool {
    let (HttpHosts::Local(names) | HttpHosts::Only(names)) = hosts else { return true };
    let Ok(authority) = Authority::try_from(host) else { return false };
    // No public DNS answers for a name without a dot, such as the machine's own.
    let is_of_this_network = matches!(hosts, HttpHosts::Local(_)) && !authority.host().contains('.');
    let name = authority.host().trim_end_matches('.').to_ascii_lowercase();
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let is_named = names.iter().any(|allowed| allowed.trim_end_matches('.').eq_ignore_ascii_case(&name));
    is_of_this_network || is_address || is_named || name == "localhost" || name.ends_with(".localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_local_names_and_named_hosts_are_allowed() {
        let names = HttpHosts::Only(vec!["Cache.internal".to_owned()]);
        for host in ["localhost", "LOCALHOST.:9999", "a.localhost", "10.0.0.5:80", "[::1]:9999", "cache.INTERNAL:1"] {
            assert!(is_allowed(host.as_bytes(), &names), "{host}");
        }
        for host in ["", "evil.test", "localhost.evil.test", "127.0.0.1.evil.test", "notlocalhost", "a.cache.internal"]
        {
            assert!(!is_allowed(host.as_bytes(), &names), "{host}");
        }
    }

    #[test]
    fn names_without_a_dot_count_as_local() {
        let local = HttpHosts::Local(Vec::new());
        assert_eq!(
            [&b"laptop:9999"[..], b"laptop.", b"evil.test"].map(|host| is_allowed(host, &local)),
            [true, false, false]
        );
    }
}
