//! Pub/sub commands. [`crate::redis::pubsub`] explains how messages reach the subscribers of other
//! nodes.

use bytes::{Buf, Bytes};
use forebay_resp::{Protocol, Reply};

use super::acl::agreed::has_lost_channel;
use super::table::help;
use crate::base::error::CommandError;
use crate::base::events::HeldMessage;
use crate::base::glob;
use crate::command::call::command::Command;
use crate::command::call::spec::{Categories, ChannelArguments, Flags, KeySpec, KeyUse, Spec};
use crate::command::call::{AsyncAction, Call, Flow};
use crate::command::session::{EntryPort, Replies};
use crate::redis::pubsub::channels::ChannelKind::{Pattern, Plain, Sharded};
use crate::redis::pubsub::channels::{ChannelKind, Reach};

const ANY_TIME: Flags = Flags::PUBSUB.union(Flags::LOADING).union(Flags::STALE).union(Flags::IN_SCRIPTS);
const SUBSCRIBES: Flags = ANY_TIME.union(Flags::NOSCRIPT).union(Flags::WHILE_SUBSCRIBED);
const PUBLISHES: Flags = ANY_TIME.union(Flags::FAST).union(Flags::MAY_REPLICATE).union(Flags::CONTINUES_BATCH);
const SHARDED: &[KeySpec] = &[KeySpec::range(KeyUse::NOT_KEY, 1, -1, 1)];

pub(super) const TABLE: &[Spec] = &[
    Spec::new("psubscribe", -2, SUBSCRIBES, Categories::empty())
        .on_node(|call| subscribe(call, Pattern))
        .channels(ChannelArguments::Patterns)
        .docs(
            "pubsub",
            "2.0.0",
            "O(N), N being the number of names",
            "Subscribes to the channels that match patterns.",
            "pattern [pattern ...]",
        ),
    Spec::new("publish", 3, PUBLISHES, Categories::empty())
        .on_node(|call| publish(call, Plain))
        .channels(ChannelArguments::First)
        .docs(
            "pubsub",
            "2.0.0",
            "O(N+M), N being the number of subscribers and M the number of patterns",
            "Sends a message, and returns the number of its receivers in the cluster.",
            "channel message",
        ),
    Spec::new("pubsub", -2, Flags::empty(), Categories::empty()).subcommands(PUBSUB).docs(
        "pubsub",
        "2.8.0",
        "Depends on subcommand.",
        "Describes the subscriptions.",
        "",
    ),
    Spec::new("punsubscribe", -1, SUBSCRIBES, Categories::empty()).on_node(|call| unsubscribe(call, Pattern)).docs(
        "pubsub",
        "2.0.0",
        "O(N), N being the number of names",
        "Unsubscribes from some patterns, or from all.",
        "[pattern [pattern ...]]",
    ),
    Spec::new("spublish", 3, PUBLISHES, Categories::empty())
        .on_node(|call| publish(call, Sharded))
        .channels(ChannelArguments::First)
        .keys(&[KeySpec::one(KeyUse::NOT_KEY)])
        .docs(
            "pubsub",
            "7.0.0",
            "O(N), N being the number of subscribers",
            "Sends a message to a sharded channel.",
            "shardchannel message",
        ),
    Spec::new("ssubscribe", -2, SUBSCRIBES, Categories::empty())
        .on_node(|call| subscribe(call, Sharded))
        .channels(ChannelArguments::All)
        .keys(SHARDED)
        .differs("Any node accepts any sharded channel, and a subscription stays when its slot moves.")
        .docs(
            "pubsub",
            "7.0.0",
            "O(N), N being the number of names",
            "Subscribes to sharded channels.",
            "shardchannel [shardchannel ...]",
        ),
    Spec::new("subscribe", -2, SUBSCRIBES, Categories::empty())
        .on_node(|call| subscribe(call, Plain))
        .channels(ChannelArguments::All)
        .docs(
            "pubsub",
            "2.0.0",
            "O(N), N being the number of names",
            "Subscribes to channels.",
            "channel [channel ...]",
        ),
    Spec::new("sunsubscribe", -1, SUBSCRIBES, Categories::empty())
        .on_node(|call| unsubscribe(call, Sharded))
        .keys(SHARDED)
        .docs(
            "pubsub",
            "7.0.0",
            "O(N), N being the number of names",
            "Unsubscribes from some sharded channels, or from all.",
            "[shardchannel [shardchannel ...]]",
        ),
    Spec::new("unsubscribe", -1, SUBSCRIBES, Categories::empty()).on_node(|call| unsubscribe(call, Plain)).docs(
        "pubsub",
        "2.0.0",
        "O(N), N being the number of names",
        "Unsubscribes from some channels, or from all.",
        "[channel [channel ...]]",
    ),
];

const PUBSUB: &[Spec] = &[
    Spec::new("channels", -2, ANY_TIME, Categories::empty()).on_node(|call| channels(call, Plain)).docs(
        "pubsub",
        "2.8.0",
        "O(N), N being the number of names",
        "Lists the channels that have subscribers.",
        "[pattern]",
    ),
    help::row(Categories::empty(), "pubsub", "6.2.0"),
    Spec::new("numpat", 2, ANY_TIME, Categories::empty()).on_node(numpat).docs(
        "pubsub",
        "2.8.0",
        "O(N), N being the number of names",
        "Returns the number of patterns that have subscribers.",
        "",
    ),
    Spec::new("numsub", -2, ANY_TIME, Categories::empty()).on_node(|call| numsub(call, Plain)).docs(
        "pubsub",
        "2.8.0",
        "O(N), N being the number of names",
        "Returns the number of subscribers of each channel.",
        "[channel [channel ...]]",
    ),
    Spec::new("shardchannels", -2, ANY_TIME, Categories::empty()).on_node(|call| channels(call, Sharded)).docs(
        "pubsub",
        "7.0.0",
        "O(N), N being the number of names",
        "Lists the sharded channels that have subscribers.",
        "[pattern]",
    ),
    Spec::new("shardnumsub", -2, ANY_TIME, Categories::empty()).on_node(|call| numsub(call, Sharded)).docs(
        "pubsub",
        "7.0.0",
        "O(N), N being the number of names",
        "Returns the number of subscribers of each sharded channel.",
        "[shardchannel [shardchannel ...]]",
    ),
];

/// Refuses commands that a subscribed connection may not call.
///
/// # Errors
/// When the command is refused.
pub fn check_while_subscribed(speaks_resp2: bool, command: &Command) -> Result<(), CommandError> {
    if speaks_resp2 && !command.spec.flags.contains(Flags::WHILE_SUBSCRIBED) {
        let allowed = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";
        return Err(format!("ERR Can't execute '{}': {allowed}", command.full_name).into());
    }
    Ok(())
}

fn publish(call: &mut Call<'_>, kind: ChannelKind) -> Result<Flow, CommandError> {
    if call.node.is_frontend() {
        return Ok(Flow::AsyncAction(AsyncAction::AtMember));
    }
    if !call.node.has_lease() {
        return Ok(Flow::Unsettled);
    }
    if call.session.run.is_in_script {
        let message =
            HeldMessage { is_sharded: kind == Sharded, channel: call.arg(1).into(), payload: call.arg(2).into() };
        call.session.run.events.get_or_insert_default().messages.push(message);
        call.reply.integer(call.node.pubsub.channels.receivers(kind, call.arg(1)) as i64);
        return Ok(Flow::Continue);
    }
    let published = call.node.pubsub.channels.publish(kind, call.arg(1), call.arg(2));
    if published.is_forwarded {
        call.session.replicated.get_or_insert_default().unacknowledged.messages = true;
    }
    call.reply.integer(published.receivers as i64);
    Ok(Flow::Continue)
}

fn subscribe(call: &mut Call<'_>, kind: ChannelKind) -> Result<Flow, CommandError> {
    if call.session.caller.is_internal {
        return Err(CommandError::text("ERR only a client's own connection can subscribe"));
    }
    for name in call.args.iter().skip(1) {
        let is_shared = call.node.pubsub.channels.subscribe(&call.session.client, kind, name);
        confirm(call, kind, Some(name), is_shared);
    }
    // A change of the user may have come after the request was screened, and have missed these.
    let is_restricted = call.node.users.restricts(call.session.account.as_deref());
    Ok(if is_restricted && has_lost_channel(call.node, &call.session.client) { Flow::Close } else { Flow::Continue })
}

fn unsubscribe(call: &mut Call<'_>, kind: ChannelKind) -> Result<Flow, CommandError> {
    let names = match call.args.len() {
        1 => call.session.client.subscriptions.lock().names(kind),
        _ => call.args.iter().skip(1).map(Bytes::copy_from_slice).collect(),
    };
    for name in &names {
        let is_shared = call.node.pubsub.channels.unsubscribe(&call.session.client, kind, name);
        // After the confirmation, a RESP2 client would take a message for its next reply.
        if call.session.replies == Replies::On && !call.session.run.is_in_exec {
            call.session.client.write_messages(call.reply);
        }
        confirm(call, kind, Some(name), is_shared);
    }
    if names.is_empty() {
        confirm(call, kind, None, false);
    }
    Ok(Flow::Continue)
}

/// Confirms a change of the subscriptions. If it `is_shared`, the reply waits for the other nodes.
fn confirm(call: &mut Call<'_>, kind: ChannelKind, name: Option<&[u8]>, is_shared: bool) {
    let session = &mut *call.session;
    if is_shared && call.node.cluster.is_some() {
        session.replicated.get_or_insert_default().unacknowledged.subscriptions = true;
    }
    let [plain, patterns, sharded] = ChannelKind::ALL.map(|kind| session.client.subscriptions.lock().count(kind));
    session.is_subscribed = plain + patterns + sharded > 0;
    // CLIENT REPLY does not suppress confirmations, so they go through the mailbox then.
    let mut message = Reply::new();
    let reply = if session.replies == Replies::On { &mut *call.reply } else { &mut message };
    reply.push(3);
    reply.bulk(call.command.full_name.as_bytes());
    reply.optional(name, Reply::bulk);
    reply.integer(if kind == Sharded { sharded } else { plain + patterns } as i64);
    if !message.is_empty() {
        call.node.pubsub.channels.send([&session.client], &message.copy_to_bytes(message.len()));
    }
}

fn channels(call: &mut Call<'_>, kind: ChannelKind) -> Result<Flow, CommandError> {
    if call.args.len() > 3 {
        return Err(call.subcommand_syntax());
    }
    describe(call, |call, reach| {
        let mut names = call.node.pubsub.channels.names(kind, reach);
        names.retain(|name| call.args.get(2).is_none_or(|pattern| glob::matches(pattern, name)));
        call.reply.bulk_array(names);
    })
}

fn numsub(call: &mut Call<'_>, kind: ChannelKind) -> Result<Flow, CommandError> {
    describe(call, |call, reach| {
        call.reply.array(2 * (call.args.len() - 2));
        for name in call.args.iter().skip(2) {
            call.reply.bulk(name);
            call.reply.integer(call.node.pubsub.channels.subscribers(kind, name, reach) as i64);
        }
    })
}

fn numpat(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    describe(call, |call, reach| call.reply.integer(call.node.pubsub.channels.names(Pattern, reach).len() as i64))
}

/// Cluster clients add up the replies of all nodes, so the cluster port reports only this node.
fn describe(call: &mut Call<'_>, write: impl FnOnce(&mut Call<'_>, Reach)) -> Result<Flow, CommandError> {
    if call.node.is_frontend() {
        return Ok(Flow::AsyncAction(AsyncAction::AtMember));
    }
    write(call, if call.session.entry_port == EntryPort::Direct { Reach::Process } else { Reach::Cluster });
    Ok(Flow::Continue)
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
