//! `GET /api/changes?group=NAME`: the commits that change a group's keys, as server-sent events.
//!
//! The response begins with a `reload` event. So a browser that reconnects misses nothing.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use forebay_cluster::peer::Busy;
use forebay_resp::bulks;
use futures_util::{StreamExt, stream};
use tokio::time::timeout;

use super::api::{MAX_RUNNING, decoded_parameter, permit, text};
use super::serve::Connection;
use crate::engine::{ACK_TIMEOUT, Engine};
use crate::node::Node;
use crate::redis::clients::{Client, Order};
use crate::redis::pubsub::changes::{CHANGED, RELOAD};
use crate::redis::pubsub::channels::ChannelKind;
use crate::redis::pubsub::subscriptions_known;
use crate::redis::users::Account;

/// These responses last, so they must leave room for other requests.
const MAX_STREAMS: usize = MAX_RUNNING / 2;

/// After this long without events, a comment keeps proxies from closing the connection. A shutdown
/// is noticed within this time, too.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);

pub(super) async fn get(
    State(engine): State<Arc<Engine>>,
    connection: Extension<Connection>,
    RawQuery(query): RawQuery,
) -> Response {
    let node = engine.node().clone();
    let Some(group) = decoded_parameter(query.as_deref(), "group") else {
        return text(StatusCode::BAD_REQUEST, "name a group: /api/changes?group=NAME\n");
    };
    let channels = [CHANGED, RELOAD].map(|prefix| [prefix.as_bytes(), &group].concat());
    if let Err((status, line)) = permit(&engine, &connection, &[b"SUBSCRIBE", &channels[0], &channels[1]]) {
        return text(status, format!("{line}\n"));
    }
    if let Some((status, reason)) = refusal(&node, &group) {
        return text(status, reason);
    }
    let Some(_busy) = connection.admitted.busy(MAX_STREAMS) else {
        return text(StatusCode::SERVICE_UNAVAILABLE, format!("{MAX_STREAMS} HTTP requests are under way already\n"));
    };
    let client = Arc::new(Client::unlisted(connection.peer, connection.local, node.clock.unix_millis()));
    for channel in &channels {
        node.pubsub.channels.subscribe(&client, ChannelKind::Plain, channel);
    }
    let subscriber = Subscriber { node, client, account: connection.account.clone(), channels, _busy };
    if timeout(ACK_TIMEOUT, subscriptions_known(&subscriber.node.pubsub)).await.is_err() {
        return text(StatusCode::SERVICE_UNAVAILABLE, "the other nodes cannot be reached; try again later\n");
    }
    let events = stream::iter([event("reload", &group)]).chain(stream::unfold(subscriber, Subscriber::next_events));
    let headers = [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-store")];
    (headers, Body::from_stream(events.map(Ok::<_, !>))).into_response()
}

/// The reason why no events would arrive. A frontend does not know the groups.
fn refusal(node: &Node, group: &[u8]) -> Option<(StatusCode, &'static str)> {
    let groups = node.cache.origin.as_ref().map(|origin| origin.groups());
    let exists = groups.is_some_and(|groups| groups.iter().any(|known| known.name.as_bytes() == group));
    (!exists && !node.is_frontend()).then_some((StatusCode::NOT_FOUND, "no such group; FOREBAY.GROUPS lists them\n"))
}

struct Subscriber {
    node: Node,
    client: Arc<Client>,
    account: Option<Arc<Account>>,
    channels: [Vec<u8>; 2],
    _busy: Busy,
}

impl Subscriber {
    /// Waits for the next part of the response. `None` ends it.
    async fn next_events(self) -> Option<(String, Subscriber)> {
        let disturbed = std::future::poll_fn(|context| {
            self.client.register_waker(context.waker());
            if self.client.is_undisturbed() { Poll::Pending } else { Poll::Ready(()) }
        });
        let mut events = timeout(HEARTBEAT_INTERVAL, disturbed).await.map_or(":\n\n", |()| "").to_owned();
        if self.client.ordered() == Order::Kill || self.node.gates.is_draining() || !self.is_allowed() {
            return None;
        }
        for frame in self.client.take_mail().1 {
            let [_, channel, payload] = &bulks(frame)?[..] else { return None };
            events += &event(if channel.starts_with(CHANGED.as_bytes()) { "changed" } else { "reload" }, payload);
        }
        Some((events, self))
    }

    /// False once the user is removed, or has lost a channel.
    fn is_allowed(&self) -> bool {
        let user = self.node.users.user_of(self.account.as_deref());
        user.as_ref().is_some_and(|user| self.channels.iter().all(|channel| user.has_channel(channel, false)))
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.node.pubsub.channels.leave(&self.client);
    }
}

/// The data is a JSON string, so that a key with line breaks cannot forge an event.
fn event(name: &str, data: &[u8]) -> String {
    format!("event: {name}\ndata: {}\n\n", serde_json::Value::from(String::from_utf8_lossy(data)))
}
