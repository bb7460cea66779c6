//! SUBSCRIBE and UNSUBSCRIBE. There is no PUBLISH yet. The only messages are the invalidations that
//! CLIENT TRACKING redirects to the connection.

use forebay_resp::Protocol;

use crate::call::spec::{Categories, Flags, Spec};
use crate::call::{Call, Flow};
use crate::client::mailbox::CHANNEL;
use crate::error::CommandError;

const ANY_TIME: Flags = Flags::PUBSUB.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE);

/// The commands that a subscribed connection may call in RESP2. There, a client could not
/// distinguish the replies to other commands from messages.
const WHILE_SUBSCRIBED: [&str; 5] = ["subscribe", "unsubscribe", "ping", "quit", "reset"];

/// StackExchange.Redis subscribes to this channel whenever it connects. Its clients use the channel
/// to report that they have reconfigured a server, which cannot happen here.
const RECONFIGURED: &[u8] = b"__Booksleeve_MasterChanged";

pub(super) const TABLE: &[Spec] = &[
    Spec::new("subscribe", -2, ANY_TIME, Categories::PUBSUB)
        .on_node(subscribe)
        .differs(
            "The only channel is `__redis__:invalidate`, for [client-side caching](client-caching.md). There is no \
             `PUBLISH` yet. The configuration channel of StackExchange.Redis is accepted, and has no messages.",
        )
        .docs(
            "pubsub",
            "2.0.0",
            "O(N) where N is the number of channels to subscribe to.",
            "Subscribes to channels.",
            "channel [channel ...]",
        ),
    Spec::new("unsubscribe", -1, ANY_TIME, Categories::PUBSUB).on_node(unsubscribe).docs(
        "pubsub",
        "2.0.0",
        "O(N) where N is the number of channels to unsubscribe.",
        "Unsubscribes from some channels, or from all.",
        "[channel [channel ...]]",
    ),
];

/// Refuses commands that a subscribed connection may not call.
///
/// # Errors
/// When the command is refused. The error has the words of Redis, so it also lists commands that
/// Forebay does not have.
pub fn check_while_subscribed(speaks_resp2: bool, command: &str) -> Result<(), CommandError> {
    match speaks_resp2 && !WHILE_SUBSCRIBED.contains(&command) {
        true => Err(CommandError::from(format!(
            "ERR Can't execute '{command}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
        ))),
        false => Ok(()),
    }
}

fn subscribe(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if let Some(other) = call.args.iter().skip(1).find(|channel| ![CHANNEL.as_bytes(), RECONFIGURED].contains(channel))
    {
        return Err(CommandError::from(format!(
            "ERR there is no channel '{}': the only one is '{CHANNEL}', because PUBLISH is not supported",
            String::from_utf8_lossy(other)
        )));
    }
    for channel in call.args.iter().skip(1) {
        let count = call.node.channels.subscribe(&call.session.client, channel);
        write_event(call, b"subscribe", Some(channel), count);
    }
    call.session.is_subscribed = true;
    Ok(Flow::Continue)
}

fn unsubscribe(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let own: Vec<Box<[u8]>> = match call.args.len() {
        1 => call.session.client.subscriptions.lock().iter().cloned().collect(),
        _ => call.args.iter().skip(1).map(Box::from).collect(),
    };
    for channel in &own {
        let count = call.node.channels.unsubscribe(&call.session.client, channel);
        write_event(call, b"unsubscribe", Some(channel), count);
    }
    if own.is_empty() {
        write_event(call, b"unsubscribe", None, 0);
    }
    call.session.is_subscribed = call.session.client.is_subscribed();
    Ok(Flow::Continue)
}

fn write_event(call: &mut Call<'_>, event: &[u8], channel: Option<&[u8]>, count: usize) {
    call.reply.push(3);
    call.reply.bulk(event);
    match channel {
        Some(channel) => call.reply.bulk(channel),
        None => call.reply.null(),
    }
    call.reply.integer(count as i64);
}

/// Replies to a PING in the form for subscribed connections in RESP2. Returns false for any other
/// connection.
pub(super) fn pong(call: &mut Call<'_>) -> bool {
    let applies = call.session.is_subscribed && call.reply.protocol() == Protocol::Resp2;
    if applies {
        call.reply.array(2);
        call.reply.bulk(b"pong");
        call.reply.bulk(call.args.get(1).unwrap_or_default());
    }
    applies
}
