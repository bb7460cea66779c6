//! `/api?key=` reads, writes and deletes one key over HTTP.
//!
//! | request | answer |
//! |---|---|
//! | `GET /api?key=K` | 200 and the value; a hash as a JSON object. 404 `K not exist` |
//! | `GET /api?key=K&sync=1` | the same, after `FOREBAY.SYNC` |
//! | `PUT /api?key=K` | 200 `OK`: the body is the string value, as `SET` would write it |
//! | `DELETE /api?key=K` | 200 and how many keys were removed, 0 or 1 |
//!
//! Errors have these statuses:
//!
//! | status | reason |
//! |---|---|
//! | 400 | the request has no key, an invalid `sync`, or an incomplete body |
//! | 401 | the login is missing or wrong |
//! | 403 | the `Host` is not allowed, or the user may not call the command |
//! | 403 | a page of another site has sent the request |
//! | 408 | the body did not arrive in time |
//! | 409 | the value is neither a string nor a hash |
//! | 413 | the body is larger than `proto-max-bulk-len` |
//! | 503 | the node cannot answer now, for example because the database is down |
//! | 503 | the result of the command is uncertain (`UNSURE`) |
//! | 500 | any other error |
//!
//! If a command fails, the body is its error line.
//!
//! A hash or a value of a `json` group is `application/json`. Any other value is `text/plain` if it
//! is UTF-8, and `application/octet-stream` if not.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, to_bytes};
use axum::extract::{RawQuery, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use forebay_origin::Shape;
use forebay_resp::{Args, Reply};

use super::parsed_reply::{Fields, ParsedReply};
use super::serve::Connection;
use crate::cache::freshness::watermark;
use crate::command::acl::screen;
use crate::command::call::permission;
use crate::command::session;
use crate::command::session::Session;
use crate::command::table::Table;
use crate::engine::Engine;
use crate::redis::clients::Client;

/// How long a client may take to send a value.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// The most requests that run at the same time, which mostly means that they wait for the database.
pub(super) const MAX_RUNNING: usize = 8192;

pub(super) const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";
const BYTES: &str = "application/octet-stream";

type EngineState = State<Arc<Engine>>;

pub(super) async fn get(
    State(engine): EngineState,
    connection: Extension<Connection>,
    RawQuery(query): RawQuery,
) -> Response {
    let Some(key) = key_of(query.as_deref()) else {
        return no_key();
    };
    match parameter(query.as_deref(), "sync") {
        None | Some("0" | "false") => {}
        Some("1" | "true") => match run(&engine, &connection, &[b"FOREBAY.SYNC"]).await {
            ParsedReply::Status(_) => {}
            other => return unexpected(other),
        },
        Some(_) => return text(StatusCode::BAD_REQUEST, "write sync=1 to wait for the database's commits\n"),
    }
    let mut answer = run(&engine, &connection, &[b"GET", &key]).await;
    if answer.is_wrong_type() {
        answer = run(&engine, &connection, &[b"HGETALL", &key]).await;
    }
    match answer {
        ParsedReply::Value(value) => {
            let kind = content_type(&engine, &connection, &key, &value).await;
            body(kind, value)
        }
        ParsedReply::Array(items) if !items.is_empty() => match serde_json::to_vec(&Fields(&items)) {
            Ok(json) => body(JSON, json.into()),
            Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
        },
        // A hash that was deleted after the first command is an empty array.
        ParsedReply::Null | ParsedReply::Array(_) => {
            text(StatusCode::NOT_FOUND, format!("{} not exist", String::from_utf8_lossy(&key)))
        }
        other => unexpected(other),
    }
}

pub(super) async fn put(
    State(engine): EngineState,
    connection: Extension<Connection>,
    RawQuery(query): RawQuery,
    content: Body,
) -> Response {
    let Some(key) = key_of(query.as_deref()) else {
        return no_key();
    };
    let limit = engine.node().settings.proto_max_bulk_len.load(Relaxed);
    let value = match tokio::time::timeout(BODY_TIMEOUT, to_bytes(content, limit)).await {
        Ok(Ok(value)) => value,
        Ok(Err(error)) => return bad_body(&error, limit),
        Err(_) => return text(StatusCode::REQUEST_TIMEOUT, "the value did not arrive in time\n"),
    };
    match run(&engine, &connection, &[b"SET", &key, &value]).await {
        ParsedReply::Status(_) => text(StatusCode::OK, "OK\n"),
        other => unexpected(other),
    }
}

pub(super) async fn delete(
    State(engine): EngineState,
    connection: Extension<Connection>,
    RawQuery(query): RawQuery,
) -> Response {
    let Some(key) = key_of(query.as_deref()) else {
        return no_key();
    };
    match run(&engine, &connection, &[b"DEL", &key]).await {
        ParsedReply::Integer(removed) => text(StatusCode::OK, format!("{removed}\n")),
        other => unexpected(other),
    }
}

/// Runs a command in a session of its own.
async fn run(engine: &Engine, connection: &Connection, arguments: &[&[u8]]) -> ParsedReply {
    let Some(_busy) = connection.admitted.busy(MAX_RUNNING) else {
        return ParsedReply::Error(format!("TRYAGAIN {MAX_RUNNING} HTTP requests are under way already"));
    };
    run_in(engine, session(engine, connection), arguments).await
}

pub(super) fn session(engine: &Engine, connection: &Connection) -> Session {
    let node = engine.node();
    let now = node.clock.unix_millis();
    let client = Arc::new(Client::unlisted(connection.peer, connection.local, now));
    // The HTTP layer has checked the login.
    let mut session = Session::new(client, node.http_worker(), true, session::EntryPort::Open);
    session.set_account(connection.account.clone());
    session.now = now;
    watermark::check(&node.cache, now);
    session
}

/// True if the user of the session may send this request.
pub(super) fn permits(engine: &Engine, session: &Session, request: &[&[u8]]) -> bool {
    let args = Args::from(request);
    Table::get().named(args).is_ok_and(|command| screen::denial(engine.node(), session, command, args).is_none())
}

/// Refuses a response that shows what this request would, unless the user may send the request.
pub(super) fn permit(engine: &Engine, connection: &Connection, request: &[&[u8]]) -> Result<(), (StatusCode, String)> {
    let (args, session) = (Args::from(request), session(engine, connection));
    let command = Table::get().named(args).ok();
    match command.and_then(|command| screen::note_denial(engine.node(), &session, command, args)) {
        Some(error) => Err((StatusCode::FORBIDDEN, error.to_string())),
        None => Ok(()),
    }
}

/// True if the user may GET any key, and so may see the errors of the database, which quote keys
/// and values.
pub(super) fn reads_all_keys(engine: &Engine, connection: &Connection) -> bool {
    let request: &[&[u8]] = &[b"GET", b""];
    let (args, session) = (Args::from(request), session(engine, connection));
    Table::get().named(args).is_ok_and(|get| permission::reads_all_keys(engine.node(), &session, get, args))
}

/// The response to a user that may not see the node's state as text, which quotes such errors.
pub(super) fn refusal_of_text(engine: &Engine, connection: &Connection) -> Option<(StatusCode, String)> {
    let lacks_keys = || (StatusCode::FORBIDDEN, "NOPERM this page needs a user that may read all keys".to_owned());
    let refusal = permit(engine, connection, &[b"INFO"]).err();
    let refusal = refusal.or_else(|| (!reads_all_keys(engine, connection)).then(lacks_keys));
    refusal.map(|(status, line)| (status, format!("{line}\n")))
}

pub(super) async fn run_in(engine: &Engine, mut session: Session, arguments: &[&[u8]]) -> ParsedReply {
    let mut reply = Reply::new();
    // The step only says whether to close the client's RESP connection, and there is none.
    let _step = engine.execute(&mut session, Args::from(arguments), &mut reply).await;
    if let Err(withheld) = engine.release(&mut session).await {
        return ParsedReply::Error(withheld.error().to_owned());
    }
    let is_disabled = |command| permission::check_enabled(engine.node(), command).is_err();
    match ParsedReply::read(reply) {
        ParsedReply::Error(line) if Table::get().named(Args::from(arguments)).is_ok_and(is_disabled) => {
            ParsedReply::Disabled(line)
        }
        parsed => parsed,
    }
}

/// The key of a query string, percent-decoded. It may have any bytes, but not be empty.
fn key_of(query: Option<&str>) -> Option<Vec<u8>> {
    decoded_parameter(query, "key")
}

/// `None` if the parameter is missing or empty.
pub(super) fn decoded_parameter(query: Option<&str>, name: &str) -> Option<Vec<u8>> {
    let spaced = parameter(query, name)?.replace('+', " ");
    let value: Cow<'_, [u8]> = percent_encoding::percent_decode_str(&spaced).into();
    (!value.is_empty()).then(|| value.into_owned())
}

pub(super) fn parameter<'q>(query: Option<&'q str>, name: &str) -> Option<&'q str> {
    let mut pairs = query?.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.find(|(known, _)| *known == name).map(|(_, value)| value)
}

async fn content_type(engine: &Engine, connection: &Connection, key: &[u8], value: &[u8]) -> &'static str {
    let node = engine.node();
    let is_json = if node.is_frontend() {
        // A frontend, a process that only forwards requests, has no groups. So it asks a node for
        // the group, unless the value cannot be JSON.
        may_be_json(value) && is_of_a_json_group(&explain(engine, connection, key).await)
    } else {
        let origin = node.cache.origin.as_ref();
        let shape = origin.and_then(|origin| Some(origin.groups().rules_of(key)?.group.as_));
        shape.is_some_and(Shape::is_json)
    };
    if is_json {
        JSON
    } else if std::str::from_utf8(value).is_ok() {
        TEXT
    } else {
        BYTES
    }
}

/// Asks as a part of the request, because a user that may read a key may not be allowed to explain it.
async fn explain(engine: &Engine, connection: &Connection, key: &[u8]) -> ParsedReply {
    let mut session = session(engine, connection);
    session.caller.is_part = true;
    run_in(engine, session, &[b"FOREBAY.EXPLAIN", key]).await
}

/// True if the value's first character can begin a JSON document.
fn may_be_json(value: &[u8]) -> bool {
    value.trim_ascii_start().first().is_some_and(|first| b"{[\"-0123456789tfn".contains(first))
}

/// True if the reply of FOREBAY.EXPLAIN names a group with `as = "json"`.
fn is_of_a_json_group(explanation: &ParsedReply) -> bool {
    let ParsedReply::Array(facts) = explanation else { return false };
    facts.as_chunks::<2>().0.iter().any(|fact| fact[0] == "as" && fact[1] == "json")
}

fn no_key() -> Response {
    text(StatusCode::BAD_REQUEST, "name a key: /api?key=…\n")
}

fn bad_body(error: &axum::Error, limit: usize) -> Response {
    use std::error::Error;
    let is_too_long = error.source().is_some_and(|source| source.is::<http_body_util::LengthLimitError>());
    if is_too_long {
        text(StatusCode::PAYLOAD_TOO_LARGE, format!("a value may have at most {limit} bytes\n"))
    } else {
        text(StatusCode::BAD_REQUEST, format!("the value did not arrive: {error}\n"))
    }
}

/// The response to an error, or to a reply that these commands never return.
fn unexpected(answer: ParsedReply) -> Response {
    let (status, line) = refusal(answer);
    text(status, format!("{line}\n"))
}

pub(super) fn refusal(answer: ParsedReply) -> (StatusCode, String) {
    let line = match answer {
        ParsedReply::Error(line) => line,
        ParsedReply::Disabled(line) => return (StatusCode::FORBIDDEN, line),
        _ => return (StatusCode::INTERNAL_SERVER_ERROR, "an unexpected reply".to_owned()),
    };
    let status = match line.split(' ').next() {
        Some(
            "ORIGINDOWN" | "ORIGINERR" | "CLUSTERDOWN" | "UNSURE" | "TRYAGAIN" | "OOM" | "NOREPLICAS" | "ORIGINBEHIND"
            | "BUSY",
        ) => StatusCode::SERVICE_UNAVAILABLE,
        Some("NOPERM" | "NOAUTH") => StatusCode::FORBIDDEN,
        Some("WRONGTYPE") => StatusCode::CONFLICT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, line)
}

pub(super) fn text(status: StatusCode, text: impl Into<Cow<'static, str>>) -> Response {
    (status, text.into()).into_response()
}

pub(super) fn body(kind: &'static str, value: Bytes) -> Response {
    // A browser must not interpret a stored value as a page.
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static(kind)),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    ];
    (headers, value).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_any_bytes_percent_encoded() {
        assert_eq!(key_of(Some("key=city%3A1")).as_deref(), Some(&b"city:1"[..]));
        assert_eq!(key_of(Some("a=1&key=%FF%00+x&b=2")).as_deref(), Some(&b"\xff\x00 x"[..]));
        assert_eq!(key_of(Some("key=a=b%26c")).as_deref(), Some(&b"a=b&c"[..]));
    }

    #[test]
    fn an_explanation_shows_a_json_group() {
        let facts = |texts: &[&'static str]| {
            ParsedReply::Array(texts.iter().map(|text| Bytes::from_static(text.as_bytes())).collect())
        };
        assert!(is_of_a_json_group(&facts(&["slot", "7", "group", "product", "as", "json"])));
        assert!(!is_of_a_json_group(&facts(&["slot", "7", "group", "as", "as", "hash"])));
        assert!(!is_of_a_json_group(&ParsedReply::Error("CLUSTERDOWN no".to_owned())));
        assert!([" {}", "[1]", "-1", "true", "\"x\""].iter().all(|json| may_be_json(json.as_bytes())));
        assert!(["", "Anvil", "\u{fffd}"].iter().all(|text| !may_be_json(text.as_bytes())));
    }

    #[test]
    fn a_query_string_without_a_key_is_refused() {
        for query in [None, Some(""), Some("key"), Some("key="), Some("akey=1"), Some("KEY=1")] {
            assert_eq!(key_of(query), None, "{query:?}");
        }
    }
}
