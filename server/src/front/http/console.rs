//! The page at `/` with the state of the node: HTML for a browser, which reloads it regularly, and
//! text for a terminal.

mod html;

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, header};
use axum::response::{Html, IntoResponse, Response};

use crate::engine::Engine;
use crate::report::overview;

pub(super) async fn page(State(engine): State<Arc<Engine>>, headers: HeaderMap) -> Response {
    let node = engine.node();
    match wants_html(&headers) {
        true => (policies(), Html(html::page(node))).into_response(),
        false => text(&overview::headline(node), &overview::all(node)).into_response(),
    }
}

/// The headline and the sections as text.
pub(super) fn text(headline: &str, sections: &[overview::Section]) -> String {
    let sections: String = sections.iter().map(|section| format!("\n{section}")).collect();
    format!("{headline}\n{sections}")
}

fn policies() -> [(HeaderName, &'static str); 3] {
    [
        (header::CONTENT_SECURITY_POLICY, html::POLICY.as_str()),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
    ]
}

fn wants_html(headers: &HeaderMap) -> bool {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    accept.is_some_and(|accept| accept.contains("text/html"))
}
