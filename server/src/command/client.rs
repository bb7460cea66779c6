//! CLIENT: commands about connections.

mod kill;
pub(super) mod list;
mod pause;
mod tracking;

use std::sync::atomic::Ordering::Relaxed;

use super::table::help;
use crate::base::error::CommandError;
use crate::command::call::spec::{Categories, Flags, Spec};
use crate::command::call::{Call, Flow};
use crate::command::session::Replies;

pub(super) use tracking::end as end_tracking;

const ANY_TIME: Flags = Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE);
const ADMIN: Flags = ANY_TIME.union(Flags::ADMIN);
const OF_OTHERS: Flags = ADMIN.union(Flags::ALL_PROCESSES);
const O_OF_CLIENTS: &str = "O(N) where N is the number of client connections";

pub(super) const TABLE: &[Spec] = &[Spec::new("client", -2, Flags::KEEPS_CACHING, Categories::empty())
    .subcommands(&[
        Spec::new("caching", 3, ANY_TIME.union(Flags::SPLITS_TRANSACTION), Categories::CONNECTION)
            .on_node(tracking::caching)
            .docs(
                "connection",
                "6.0.0",
                "O(1)",
                "Sets whether the keys of the next command are tracked.",
                "<YES | NO>",
            ),
        // A server ignores the capabilities that it has no use for. Valkey's only one, `redirect`,
        // is about replicas outside a cluster.
        Spec::new("capa", -3, ANY_TIME.union(Flags::ALLOW_BUSY), Categories::CONNECTION)
            .on_node(|call| call.reply_ok())
            .differs("From Valkey 8. No effect: only the port decides whether a node redirects or forwards.")
            .docs(
                "connection",
                "8.0.0",
                "O(1)",
                "Announces capabilities of the client.",
                "capability [capability ...]",
            ),
        Spec::new("getname", 2, ANY_TIME, Categories::CONNECTION).on_node(getname).docs(
            "connection",
            "2.6.9",
            "O(1)",
            "Returns the name of the connection.",
            "",
        ),
        Spec::new("getredir", 2, ANY_TIME, Categories::CONNECTION).on_node(tracking::getredir).docs(
            "connection",
            "6.0.0",
            "O(1)",
            "Returns the id of the connection that receives the invalidations for this one.",
            "",
        ),
        help::row(Categories::CONNECTION, "connection", "5.0.0"),
        Spec::new("id", 2, ANY_TIME, Categories::CONNECTION).on_node(id).docs(
            "connection",
            "5.0.0",
            "O(1)",
            "Returns the id of the connection.",
            "",
        ),
        Spec::new("info", 2, ANY_TIME, Categories::CONNECTION)
            .on_node(list::info)
            .tips(&["nondeterministic_output"])
            .docs("connection", "6.2.0", "O(1)", "Returns the details of the connection.", ""),
        Spec::new("kill", -3, OF_OTHERS, Categories::CONNECTION).on_node(kill::kill).docs(
            "connection",
            "2.4.0",
            O_OF_CLIENTS,
            "Closes connections.",
            "<ip:port | <ID client-id | TYPE <NORMAL | MASTER | SLAVE | REPLICA | PUBSUB> | USER username | \
             ADDR ip:port | LADDR ip:port | SKIPME <YES | NO>> ...>",
        ),
        Spec::new("list", -2, OF_OTHERS, Categories::CONNECTION)
            .on_node(list::list)
            .tips(&["nondeterministic_output"])
            .docs(
                "connection",
                "2.4.0",
                O_OF_CLIENTS,
                "Lists connections with their details.",
                "[TYPE <NORMAL | MASTER | REPLICA | PUBSUB>] [ID client-id [client-id ...]]",
            ),
        Spec::new("no-evict", 3, ADMIN, Categories::CONNECTION)
            .on_node(no_evict)
            .differs("No effect: connections are never closed to free memory.")
            .docs(
                "connection",
                "7.0.0",
                "O(1)",
                "Protects the connection from being closed to free memory.",
                "<ON | OFF>",
            ),
        Spec::new("no-touch", 3, ANY_TIME.union(Flags::SPLITS_TRANSACTION), Categories::CONNECTION)
            .on_node(no_touch)
            .docs(
                "connection",
                "7.2.0",
                "O(1)",
                "With ON, commands of the connection do not change the LRU and LFU data of keys.",
                "<ON | OFF>",
            ),
        Spec::new("pause", -3, OF_OTHERS, Categories::CONNECTION).on_node(pause::pause).docs(
            "connection",
            "2.9.50",
            "O(1)",
            "Suspends the commands of all connections for some time.",
            "timeout [WRITE | ALL]",
        ),
        Spec::new("reply", 3, ANY_TIME, Categories::CONNECTION).on_node(reply).docs(
            "connection",
            "3.2.0",
            "O(1)",
            "Switches the replies to the connection on or off.",
            "<ON | OFF | SKIP>",
        ),
        Spec::new("setinfo", 4, ANY_TIME, Categories::CONNECTION)
            .on_node(setinfo)
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .docs(
                "connection",
                "7.2.0",
                "O(1)",
                "Sets the name or the version of the client library.",
                "<LIB-NAME libname | LIB-VER libver>",
            ),
        Spec::new("setname", 3, ANY_TIME, Categories::CONNECTION).on_node(setname).docs(
            "connection",
            "2.6.9",
            "O(1)",
            "Sets the name of the connection.",
            "connection-name",
        ),
        Spec::new("tracking", -3, ANY_TIME.union(Flags::SPLITS_TRANSACTION), Categories::CONNECTION)
            .on_node(tracking::tracking)
            .differs("Also reports changes in the database. See [client-side caching](pubsub.md#client-side-caching).")
            .docs(
                "connection",
                "6.0.0",
                "O(1). Some options may introduce additional complexity.",
                "Sends invalidations to the connection when keys that it has read change.",
                "<ON | OFF> [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
            ),
        Spec::new("trackinginfo", 2, ANY_TIME, Categories::CONNECTION).on_node(tracking::trackinginfo).docs(
            "connection",
            "6.2.0",
            "O(1)",
            "Returns the tracking options of the connection.",
            "",
        ),
        Spec::new("unblock", -3, OF_OTHERS, Categories::CONNECTION)
            .on_node(pause::unblock)
            .differs("Does not interrupt `WAIT`.")
            .docs(
                "connection",
                "5.0.0",
                "O(log N) where N is the number of client connections",
                "Ends the wait of a connection for an element of a list or sorted set.",
                "client-id [TIMEOUT | ERROR]",
            ),
        Spec::new("unpause", 2, OF_OTHERS.union(Flags::IGNORES_PAUSE), Categories::CONNECTION)
            .on_node(pause::unpause)
            .docs("connection", "6.2.0", "O(N) Where N is the number of paused clients", "Ends a CLIENT PAUSE.", ""),
    ])
    .docs("connection", "2.4.0", "Depends on subcommand.", "Manages connections.", "")];

fn id(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.reply.integer(call.session.client.id as i64);
    Ok(Flow::Continue)
}

fn getname(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let name = call.session.client.labels.lock().name.clone();
    if name.is_empty() {
        call.reply.null()
    } else {
        call.reply.bulk(name.as_bytes())
    }
    Ok(Flow::Continue)
}

fn setname(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    set_name(call, call.arg(2))?;
    call.reply_ok()
}

/// Sets the name of the connection. An empty name removes it.
pub(super) fn set_name(call: &mut Call<'_>, name: &[u8]) -> Result<(), CommandError> {
    check_name(name)?;
    call.session.client.labels.lock().name = String::from_utf8_lossy(name).into_owned();
    Ok(())
}

/// `CLIENT LIST` shows the name within a line of fields, so it must not contain spaces or line
/// ends.
pub(super) fn check_name(name: &[u8]) -> Result<(), CommandError> {
    if is_printable(name) {
        Ok(())
    } else {
        Err(CommandError::text("ERR Client names cannot contain spaces, newlines or special characters."))
    }
}

fn is_printable(label: &[u8]) -> bool {
    label.iter().all(|byte| matches!(byte, b'!'..=b'~'))
}

fn setinfo(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let (option, value) = (call.text(2), call.arg(3));
    let (is_name, is_version) = (call.is(2, "lib-name"), call.is(2, "lib-ver"));
    if !is_name && !is_version {
        return Err(CommandError::from(format!("ERR Unrecognized option '{option}'")));
    }
    if !is_printable(value) {
        return Err(CommandError::from(format!("ERR {option} cannot contain spaces, newlines or special characters.")));
    }
    let mut labels = call.session.client.labels.lock();
    let label = if is_name { &mut labels.library_name } else { &mut labels.library_version };
    *label = String::from_utf8_lossy(value).into_owned();
    drop(labels);
    call.reply_ok()
}

fn reply(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if call.is(2, "on") {
        call.session.replies = Replies::On;
        call.reply.ok();
    } else if call.is(2, "off") {
        call.session.replies = Replies::Off;
    } else if call.is(2, "skip") {
        if call.session.replies != Replies::Off {
            call.session.replies = Replies::SkipAfterThis;
        }
    } else {
        return Err(CommandError::Syntax);
    }
    Ok(Flow::Continue)
}

fn no_evict(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let on = on_or_off(call)?;
    call.session.client.no_evict.store(on, Relaxed);
    call.reply_ok()
}

fn no_touch(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let on = on_or_off(call)?;
    call.session.no_touch = on;
    call.session.client.no_touch.store(on, Relaxed);
    call.reply_ok()
}

fn on_or_off(call: &Call<'_>) -> Result<bool, CommandError> {
    match (call.is(2, "on"), call.is(2, "off")) {
        (true, _) => Ok(true),
        (_, true) => Ok(false),
        _ => Err(CommandError::Syntax),
    }
}
