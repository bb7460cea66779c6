//! The views of keys. They run as commands, so that the engine finds the owners.

use axum::http::StatusCode;
use bytes::Bytes;
use forebay_origin::{JsonText, KeyPattern};
use serde::Serialize;

use super::views::{Refusal, ViewRequest};
use crate::front::http::api;
use crate::front::http::api::decoded_parameter;
use crate::front::http::parsed_reply::ParsedReply;
use crate::observe::inspect::groups;

/// A page ends as soon as it has this many keys.
const PAGE_KEYS: usize = 50;

/// A page also ends after this many calls of SCAN, so that a rare prefix costs a bounded time.
const MAX_SCANS: usize = 100;

/// The COUNT of SCAN begins at a page, and doubles up to this number while few keys match.
const MAX_COUNT: usize = 1000;

#[derive(Serialize)]
pub(super) struct Page {
    keys: Vec<JsonText>,
    /// `None` after the last page.
    cursor: Option<String>,
}

/// The value and the explanation of one key.
pub(super) async fn look(request: &ViewRequest<'_>) -> Result<Bytes, Refusal> {
    request.require("get").and(request.require("forebay.explain"))?;
    let key = decoded_parameter(request.query, "key");
    let key = key.ok_or((StatusCode::BAD_REQUEST, "name a key: /api/console/key?key=…".to_owned()))?;
    request.permit(&[b"GET", &key]).and_then(|()| request.permit(&[b"FOREBAY.EXPLAIN", &key]))?;
    if request.number::<u8>("load")? > 0 {
        run(request, &[b"EXISTS", &key]).await?;
    }
    match run(request, &[b"FOREBAY.PEEK", &key]).await? {
        ParsedReply::Value(json) => permit_value(request, &key, &json).map(|()| json),
        other => Err(api::refusal(other)),
    }
}

/// Refuses a collection unless the user may call the command that reads it.
fn permit_value(request: &ViewRequest<'_>, key: &[u8], peeked: &[u8]) -> Result<(), Refusal> {
    let peeked: serde_json::Value = serde_json::from_slice(peeked).unwrap_or_default();
    let (command, range): (&str, &[&[u8]]) = match peeked["explain"]["type"].as_str() {
        Some("hash") => ("hgetall", &[]),
        Some("list") => ("lrange", &[b"0", b"-1"]),
        Some("set") => ("smembers", &[]),
        Some("zset") => ("zrange", &[b"0", b"-1"]),
        Some("stream") => ("xrange", &[b"-", b"+"]),
        _ => return Ok(()),
    };
    request.require(command).and_then(|()| request.permit(&[&[command.as_bytes(), key], range].concat()))
}

/// The next cached keys that have a prefix, belong to a group, and may be read by the user.
pub(super) async fn browse(request: &ViewRequest<'_>) -> Result<Page, Refusal> {
    request.require("scan").and_then(|()| request.permit(&[b"SCAN", b"0"]))?;
    let session = api::session(request.engine, request.connection);
    let (prefix, patterns) = (decoded_parameter(request.query, "prefix").unwrap_or_default(), patterns(request).await?);
    let is_wanted = |key: &&Bytes| {
        let first_match = patterns.iter().position(|pattern| pattern.matches(key).is_some());
        let is_readable = || api::permits(request.engine, &session, &[b"GET", key]);
        key.starts_with(&prefix) && first_match == patterns.len().checked_sub(1) && is_readable()
    };
    let glob = glob(patterns.last().map(KeyPattern::prefix).filter(|own| own.len() > prefix.len()).unwrap_or(&prefix));
    let (mut cursor, mut keys) = (request.number::<u64>("cursor")?.to_string(), Vec::new());
    for count in std::iter::successors(Some(PAGE_KEYS), |count| Some(MAX_COUNT.min(2 * count))).take(MAX_SCANS) {
        let count = count.to_string();
        let reply = run(request, &[b"SCAN", cursor.as_bytes(), b"MATCH", &glob, b"COUNT", count.as_bytes()]).await?;
        let ParsedReply::Page(next, found) = reply else { return Err(api::refusal(reply)) };
        keys.extend(found.iter().filter(is_wanted).map(|key| JsonText::key(key)));
        cursor = String::from_utf8_lossy(&next).into_owned();
        if cursor == "0" || keys.len() >= PAGE_KEYS {
            break;
        }
        tokio::task::yield_now().await;
    }
    Ok(Page { keys, cursor: Some(cursor).filter(|cursor| cursor != "0") })
}

/// The patterns of all groups up to the requested one, because the first matching group has a key.
async fn patterns(request: &ViewRequest<'_>) -> Result<Vec<KeyPattern>, Refusal> {
    let Some(name) = decoded_parameter(request.query, "group") else { return Ok(Vec::new()) };
    let groups = groups::definitions(request.engine.node()).await;
    let groups = groups.ok_or((StatusCode::SERVICE_UNAVAILABLE, "no node answers; try again later".to_owned()))?;
    let place = groups.iter().position(|group| group.name.as_bytes() == name);
    let place = place.ok_or((StatusCode::NOT_FOUND, "no such group; /api/console/groups lists them".to_owned()))?;
    let parsed: Result<_, _> = groups[..=place].iter().map(|group| KeyPattern::parse(&group.key)).collect();
    parsed.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

fn glob(prefix: &[u8]) -> Vec<u8> {
    prefix.iter().flat_map(|byte| [b'\\', *byte]).chain(*b"*").collect()
}

/// Runs a command as the node's own, so that it stays out of INFO and the slow log.
async fn run(request: &ViewRequest<'_>, arguments: &[&[u8]]) -> Result<ParsedReply, Refusal> {
    let mut session = api::session(request.engine, request.connection);
    session.caller.is_internal = true;
    session.db = request.number("db")?;
    let databases = request.engine.node().identity.databases;
    if session.db >= databases {
        return Err((StatusCode::BAD_REQUEST, format!("`db` must be below {databases}")));
    }
    if session.db != 0 {
        request.require("select").and_then(|()| request.permit(&[b"SELECT", session.db.to_string().as_bytes()]))?;
    }
    match api::run_in(request.engine, session, arguments).await {
        error @ (ParsedReply::Error(_) | ParsedReply::Disabled(_)) => Err(api::refusal(error)),
        reply => Ok(reply),
    }
}
