//! The JSON API under `/api/console/`. docs/console.md describes its responses.

use std::str::FromStr;
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, RawQuery, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;

use super::keys;
use crate::command::call::permission;
use crate::command::table::Table;
use crate::engine::Engine;
use crate::front::http::api;
use crate::front::http::api::{JSON, MAX_RUNNING, parameter};
use crate::front::http::serve::Connection;
use crate::observe::inspect::changes::ChangesView;
use crate::observe::inspect::cluster::ClusterView;
use crate::observe::inspect::groups::GroupsView;
use crate::observe::inspect::overview::OverviewView;
use crate::observe::inspect::queries::QueriesView;
use crate::observe::inspect::trouble::TroubleView;

/// The status and the text of an error.
pub(super) type Refusal = (StatusCode, String);

/// A request for a view.
pub(super) struct ViewRequest<'r> {
    pub(super) engine: &'r Engine,
    pub(super) connection: &'r Connection,
    pub(super) query: Option<&'r str>,
}

pub(super) async fn get(
    State(engine): State<Arc<Engine>>,
    Extension(connection): Extension<Connection>,
    Path(view): Path<String>,
    RawQuery(query): RawQuery,
) -> Response {
    match (ViewRequest { engine: &engine, connection: &connection, query: query.as_deref() }).answer(&view).await {
        Ok(json) => api::body(JSON, json),
        Err((status, reason)) => (status, format!("{reason}\n")).into_response(),
    }
}

impl ViewRequest<'_> {
    async fn answer(&self, view: &str) -> Result<Bytes, Refusal> {
        let Some(_busy) = self.connection.admitted.busy(MAX_RUNNING) else {
            return Err((
                StatusCode::SERVICE_UNAVAILABLE,
                format!("{MAX_RUNNING} HTTP requests are under way already"),
            ));
        };
        let node = self.engine.node();
        let hides_keys = !api::reads_all_keys(self.engine, self.connection);
        let hides_names = hides_keys || !self.allows("scan", &[b"SCAN", b"0"]);
        if matches!(view, "overview" | "changes" | "cluster" | "trouble") {
            self.permit(&[b"INFO"])?;
        }
        match view {
            "overview" => {
                let mut overview = OverviewView::gather(node, self.number("since")?).await;
                if hides_keys {
                    overview.hide_keys();
                }
                json(&overview)
            }
            "groups" => {
                self.require("forebay.groups").and_then(|()| self.permit(&[b"FOREBAY.GROUPS"]))?;
                json(&GroupsView::gather(node).await)
            }
            "queries" => {
                self.require("forebay.queries").and_then(|()| self.permit(&[b"FOREBAY.QUERIES"]))?;
                let chosen = parameter(self.query, "query").map(|digits| digits.to_owned().try_into()).transpose();
                let chosen = chosen.map_err(|_| (StatusCode::BAD_REQUEST, "`query` must be a digest".to_owned()))?;
                let view = QueriesView::gather(node, chosen).await;
                json(&view.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?)
            }
            "key" => keys::look(self).await,
            "keys" => json(&keys::browse(self).await?),
            "changes" => {
                let mut changes = ChangesView::gather(node).await;
                if hides_keys {
                    changes.hide_gaps();
                }
                if hides_names {
                    changes.hide_keys();
                }
                if !self.allows("forebay.groups", &[b"FOREBAY.GROUPS"]) {
                    changes.hide_tables();
                }
                json(&changes)
            }
            "cluster" => {
                self.permit(&[b"CLUSTER", b"NODES"])?;
                json(&ClusterView::of(node))
            }
            "trouble" => {
                let mut trouble = TroubleView::gather(node).await;
                if !self.allows("slowlog|get", &[b"SLOWLOG", b"GET"]) {
                    trouble.hide_slow_log();
                }
                if hides_names {
                    trouble.hide_key_lists();
                }
                if hides_keys {
                    trouble.hide_keys();
                }
                json(&trouble)
            }
            _ => {
                let views = "the views are overview, queries, groups, key, keys, changes, cluster and trouble";
                Err((StatusCode::NOT_FOUND, views.to_owned()))
            }
        }
    }

    /// A parameter of the query string. 0 if it is missing.
    pub(super) fn number<N: FromStr>(&self, name: &str) -> Result<N, Refusal> {
        let parsed = parameter(self.query, name).unwrap_or("0").parse();
        parsed.map_err(|_| (StatusCode::BAD_REQUEST, format!("`{name}` must be a whole number within its range")))
    }

    /// Refuses a view that would show the reply to a request that the user may not send.
    pub(super) fn permit(&self, request: &[&[u8]]) -> Result<(), Refusal> {
        api::permit(self.engine, self.connection, request)
    }

    /// True if the user may send the request, and its command is not disabled.
    fn allows(&self, command: &str, request: &[&[u8]]) -> bool {
        self.require(command).is_ok() && api::permits(self.engine, &api::session(self.engine, self.connection), request)
    }

    /// Refuses a view that would show the reply of a disabled command.
    pub(super) fn require(&self, command: &str) -> Result<(), Refusal> {
        let known = Table::get().by_full_name(command.as_bytes());
        let checked = known.map_or(Ok(()), |known| permission::check_enabled(self.engine.node(), known));
        checked.map_err(|_| (StatusCode::FORBIDDEN, format!("this view needs {command}, but {}", permission::DISABLED)))
    }
}

fn json(view: &impl Serialize) -> Result<Bytes, Refusal> {
    serde_json::to_vec(view).map(Bytes::from).map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}
