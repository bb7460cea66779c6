//! Valkey's conditional writes of strings: DELIFEQ and MSETEX.

use forebay_resp::Args;
use forebay_store::{Expiry, Keyspace, parse_integer};

use super::{Condition, GROW, SetOptions, WRITE_FAST, need_current_value, notify_with_deadline};
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::Call;
use crate::command::call::spec::{Begin, Categories, Find, Flags, KeySpec, KeyUse, Load, Spec};

pub(crate) static TABLE: &[Spec] = &[
    Spec::new("delifeq", 3, WRITE_FAST, Categories::STRING)
        .keys(&[KeySpec::one(KeyUse::RM.union(KeyUse::ACCESS).union(KeyUse::DELETE))])
        .load(Load::Before)
        .on_keys(delifeq)
        .differs("From Valkey 9.0.")
        .docs("string", "9.0.0", "O(1)", "Removes a key if its value equals the given string.", "key value"),
    Spec::new("msetex", -4, GROW.union(Flags::MOVABLE_KEYS), Categories::STRING)
        .keys(&[KeySpec {
            uses: KeyUse::OW.union(KeyUse::UPDATE),
            begin: Begin::Index(1),
            find: Find::Count { at: 0, first: 1, step: 2 },
            notes: None,
        }])
        .load(Load::AllBeforeWhen(msetex_needs_current_values))
        .event(Classes::STRING, "set")
        .on_keys(msetex)
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .differs("From Valkey 9.1. With several keys, refused if a group [writes](writes.md) one of them to the SQL database.")
        .docs(
            "string",
            "9.1.0",
            "O(N), N being the number of keys",
            "Sets all of several keys to strings with one TTL, or none of them.",
            "numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
             PXAT unix-time-milliseconds | KEEPTTL]",
        ),
];

fn delifeq(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let key = &call.keys[0];
    let removed = Condition::Equal(call.arg(2)).holds(keyspace, key)? && keyspace.remove(key);
    call.reply.integer(i64::from(removed));
    Ok(())
}

fn msetex(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let options = SetOptions::parse(call.args, first_option(call.args)?)?;
    if options.get || matches!(options.condition, Some(Condition::Equal(_))) {
        return Err(CommandError::Syntax);
    }
    let expiry = options.expiry(call)?;
    for key in call.keys {
        if options.condition.map(|condition| condition.holds(keyspace, key)).transpose()? == Some(false) {
            call.reply.integer(0);
            return Ok(());
        }
    }
    for (pair, key) in call.keys.iter().enumerate() {
        call.set_string(keyspace, key, 2 * pair + 3, expiry);
        if matches!(expiry, Expiry::At(_)) {
            notify_with_deadline(call, keyspace, key);
        }
    }
    call.reply.integer(1);
    Ok(())
}

fn msetex_needs_current_values(args: Args<'_>) -> bool {
    first_option(args).is_ok_and(|at| need_current_value(args.skip(at)))
}

/// The position after the last value of MSETEX.
fn first_option(args: Args<'_>) -> Result<usize, CommandError> {
    let pairs = parse_integer(&args[1]).filter(|pairs| (1..=i64::from(i32::MAX)).contains(pairs));
    let pairs = pairs.ok_or(CommandError::text("ERR invalid numkeys value or out of range"))?;
    Some(2 + 2 * pairs as usize).filter(|at| *at <= args.len()).ok_or(CommandError::Syntax)
}
