//! MULTI, EXEC, DISCARD, WATCH and UNWATCH. Between MULTI and EXEC, the engine queues the commands
//! ([`crate::engine`]).

pub(crate) mod atomic;
pub(crate) mod packed;

use std::sync::atomic::Ordering::Relaxed;

use crate::base::error::CommandError;
use crate::base::stall;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Spec};
use crate::command::call::{Call, Flow};

const ALWAYS: Flags = Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::ALLOW_BUSY);
const FAST: Flags = ALWAYS.union(Flags::FAST);
const MULTI: Flags = FAST.union(Flags::IN_TRANSACTION).union(Flags::CONTINUES_BATCH).union(Flags::BEGINS_TRANSACTION);
const EXEC: Flags = ALWAYS
    .difference(Flags::ALLOW_BUSY)
    .union(Flags::SKIP_SLOWLOG)
    .union(Flags::IN_TRANSACTION)
    .union(Flags::CONTINUES_BATCH)
    .union(Flags::ENDS_TRANSACTION);

pub(super) const TABLE: &[Spec] = &[
    Spec::new("discard", 1, FAST.union(Flags::IN_TRANSACTION), Categories::TRANSACTION).on_node(discard).docs(
        "transactions",
        "2.0.0",
        "O(N), N being the number of queued commands",
        "Ends a transaction without running its commands.",
        "",
    ),
    Spec::new("exec", 1, EXEC, Categories::TRANSACTION)
        .on_node(exec)
        .differs(
            "Some commands divide a transaction, so that other clients may see the result of the first part before \
             the second part runs: `SELECT`, `SORT`, `HELLO`, `CONFIG SET`, `CLIENT TRACKING`, `CLIENT CACHING`, `CLIENT NO-TOUCH`, \
             and commands about all keys, such as `FLUSHALL`. The commands of a transaction may have 64 MiB. \
             Above `maxmemory`, a transaction is refused only if one of its commands needs memory.",
        )
        .docs(
            "transactions",
            "1.2.0",
            "Depends on the commands",
            "Runs the commands since MULTI, and no others in between.",
            "",
        ),
    Spec::new("multi", 1, MULTI, Categories::TRANSACTION).on_node(multi).docs(
        "transactions",
        "1.2.0",
        "O(1)",
        "Begins a transaction: the next commands wait for EXEC.",
        "",
    ),
    Spec::new("unwatch", 1, FAST, Categories::TRANSACTION).on_node(unwatch).docs(
        "transactions",
        "2.2.0",
        "O(1)",
        "Forgets all watched keys.",
        "",
    ),
    Spec::new("watch", -2, FAST.union(Flags::IN_TRANSACTION), Categories::TRANSACTION)
        .keys(&[KeySpec::range(KeyUse::RO, 1, -1, 1)])
        .on_node(watch)
        .differs("EXEC also fails if a key has moved to another node. It can fail if more than 28,000 keys with one hash tag are watched at a time, or if many other keys were watched and ten seconds have passed.")
        .docs(
            "transactions",
            "2.2.0",
            "O(1) for each key, and O(N) for strings, N being the length",
            "Makes the next EXEC run nothing if one of these keys changes before.",
            "key [key ...]",
        ),
];

fn multi(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if call.session.is_queueing {
        return Err(CommandError::text("ERR MULTI calls can not be nested"));
    }
    call.session.is_queueing = true;
    call.session.client.queued.store(0, Relaxed);
    call.session.transaction.get_or_insert_default();
    call.reply_ok()
}

fn discard(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if !call.session.is_queueing {
        return Err(CommandError::text("ERR DISCARD without MULTI"));
    }
    call.session.end_transaction();
    call.reply_ok()
}

fn exec(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if call.session.is_queueing { Ok(Flow::Transaction) } else { Err(CommandError::text("ERR EXEC without MULTI")) }
}

fn watch(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if call.session.is_queueing {
        return Err(CommandError::text("ERR WATCH inside MULTI is not allowed"));
    }
    // Redis allows it, but the versions of the keys are behind the script's locks.
    if stall::is_overdue() { Err(call.node.scripts.long.refusal()) } else { Ok(Flow::Transaction) }
}

fn unwatch(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.session.transaction = None;
    call.reply_ok()
}
