//! The console at `/`: an application for a browser, and the node's state as text for a terminal.
//!
//! The files in `console/web/` are served as they are, without a build step. They contain no data, and
//! read the JSON API in [`mod@views`].

mod keys;
mod views;

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::map_response;
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};

use super::api;
use super::serve::Connection;
use crate::engine::Engine;
use crate::observe::report::overview;

/// The browser runs only the console's own scripts, connects only to this process, and refuses to
/// parse any string as HTML. `/api` serves stored values, but never with the type of a script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($kind:literal: $($name:literal),+;)+) => {
        &[$($(($name, $kind, include_str!(concat!("console/web/", $name)))),+),+]
    };
}

/// The name, the content type and the content of each file.
const FILES: &[(&str, &str, &str)] = files! {
    "image/svg+xml": "icon.svg";
    "text/css; charset=utf-8": "style.css";
    "text/javascript; charset=utf-8": "api.mjs", "browse.mjs", "changes.mjs", "chart.mjs", "cluster.mjs", "dom.mjs",
        "format.mjs", "groups.mjs", "key.mjs", "main.mjs", "overview.mjs", "parts.mjs", "queries.mjs", "trouble.mjs",
        "value.mjs";
};

pub(super) fn pages() -> Router<Arc<Engine>> {
    Router::new().route("/", get(page)).route("/console/{name}", get(file)).route_layer(map_response(with_policies))
}

pub(super) fn views() -> Router<Arc<Engine>> {
    Router::new().route("/api/console/{view}", get(views::get)).route_layer(map_response(with_policies))
}

async fn page(State(engine): State<Arc<Engine>>, connection: Extension<Connection>, headers: HeaderMap) -> Response {
    if wants_html(&headers) {
        return Html(include_str!("console/web/index.html")).into_response();
    }
    if let Some(refusal) = api::refusal_of_text(&engine, &connection) {
        return refusal.into_response();
    }
    text(&overview::headline(engine.node()), &overview::all(engine.node())).into_response()
}

async fn file(Path(name): Path<String>) -> Response {
    match FILES.iter().find(|(known, ..)| *known == name) {
        Some((_, kind, content)) => ([(header::CONTENT_TYPE, *kind)], *content).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// The headline and the sections as text.
pub(super) fn text(headline: &str, sections: &[overview::Section]) -> String {
    let sections: String = sections.iter().map(|section| format!("\n{section}")).collect();
    format!("{headline}\n{sections}")
}

async fn with_policies(response: Response) -> impl IntoResponse {
    let policies = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (policies, response)
}

fn wants_html(headers: &HeaderMap) -> bool {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    accept.is_some_and(|accept| accept.contains("text/html"))
}
