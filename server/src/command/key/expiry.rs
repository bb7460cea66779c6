//! Commands that set, remove and return the deadline of a key.

use forebay_store::{Key, Keyspace, NotLoaded, UnixMillis};

use super::expire_condition::ExpireCondition;
use super::look;
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::argument::expire_options::TimeForm;
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, Load, Spec};
use crate::command::key_specs::{READ_OUT, UPDATED};

const FAST_READ: Flags = Flags::READONLY.union(Flags::FAST);
/// Deadlines apply to the cache only. An expired key is removed from the cache, and its row stays
/// in the database.
const FAST_WRITE: Flags = Flags::WRITE.union(Flags::FAST).union(Flags::CACHE_ONLY);
/// A hint for clients: the replies to TTL and PTTL change with time. EXPIRETIME and PEXPIRETIME
/// lack the hint, because a deadline does not change by itself.
const CHANGING: &[&str] = &["nondeterministic_output"];

pub(crate) const TABLE: &[Spec] =
    &[
        Spec::new("expire", -3, FAST_WRITE, Categories::KEYSPACE)
            .keys(UPDATED)
            .load(Load::Before)
            .on_keys(|call, keyspace| expire(call, keyspace, TimeForm::SECONDS))
            .docs(
                "generic",
                "1.0.0",
                "O(1)",
                "Sets a key to expire after some seconds.",
                "key seconds [NX | XX | GT | LT]",
            ),
        Spec::new("expireat", -3, FAST_WRITE, Categories::KEYSPACE)
            .keys(UPDATED)
            .load(Load::Before)
            .event(Classes::GENERIC, "expire")
            .on_keys(|call, keyspace| expire(call, keyspace, TimeForm::UNIX_SECONDS))
            .docs(
                "generic",
                "1.2.0",
                "O(1)",
                "Sets a key to expire at a Unix time in seconds.",
                "key unix-time-seconds [NX | XX | GT | LT]",
            ),
        Spec::new("expiretime", 2, FAST_READ, Categories::KEYSPACE)
            .keys(READ_OUT)
            .load(Load::OnMiss)
            .on_keys(|call, keyspace| write_deadline(call, keyspace, TimeForm::UNIX_SECONDS))
            .docs("generic", "7.0.0", "O(1)", "Returns the Unix time in seconds when a key expires.", "key"),
        Spec::new("persist", 2, FAST_WRITE, Categories::KEYSPACE)
            .keys(UPDATED)
            .load(Load::Before)
            .on_keys(persist)
            .docs("generic", "2.2.0", "O(1)", "Removes the TTL of a key.", "key"),
        Spec::new("pexpire", -3, FAST_WRITE, Categories::KEYSPACE)
            .keys(UPDATED)
            .load(Load::Before)
            .event(Classes::GENERIC, "expire")
            .on_keys(|call, keyspace| expire(call, keyspace, TimeForm::MILLISECONDS))
            .docs(
                "generic",
                "2.6.0",
                "O(1)",
                "Sets a key to expire after some milliseconds.",
                "key milliseconds [NX | XX | GT | LT]",
            ),
        Spec::new("pexpireat", -3, FAST_WRITE, Categories::KEYSPACE)
            .keys(UPDATED)
            .load(Load::Before)
            .event(Classes::GENERIC, "expire")
            .on_keys(|call, keyspace| expire(call, keyspace, TimeForm::UNIX_MILLISECONDS))
            .docs(
                "generic",
                "2.6.0",
                "O(1)",
                "Sets a key to expire at a Unix time in milliseconds.",
                "key unix-time-milliseconds [NX | XX | GT | LT]",
            ),
        Spec::new("pexpiretime", 2, FAST_READ, Categories::KEYSPACE)
            .keys(READ_OUT)
            .load(Load::OnMiss)
            .on_keys(|call, keyspace| write_deadline(call, keyspace, TimeForm::UNIX_MILLISECONDS))
            .docs("generic", "7.0.0", "O(1)", "Returns the Unix time in milliseconds when a key expires.", "key"),
        Spec::new("pttl", 2, FAST_READ, Categories::KEYSPACE)
            .keys(READ_OUT)
            .load(Load::OnMiss)
            .on_keys(|call, keyspace| write_deadline(call, keyspace, TimeForm::MILLISECONDS))
            .tips(CHANGING)
            .docs("generic", "2.6.0", "O(1)", "Returns the remaining time of a key in milliseconds.", "key"),
        Spec::new("ttl", 2, FAST_READ, Categories::KEYSPACE)
            .keys(READ_OUT)
            .load(Load::OnMiss)
            .on_keys(|call, keyspace| write_deadline(call, keyspace, TimeForm::SECONDS))
            .tips(CHANGING)
            .docs("generic", "1.0.0", "O(1)", "Returns the remaining time of a key in seconds.", "key"),
    ];

/// The replies for a key without a deadline, and for a missing key.
const NEVER: i64 = -1;
const NO_KEY: i64 = -2;

fn expire(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, form: TimeForm) -> Result<(), CommandError> {
    let condition = ExpireCondition::parse(call, 3)?;
    let deadline =
        form.deadline(call.integer(2)?, call.now).ok_or(CommandError::InvalidExpire(call.command.full_name))?;
    let key = &call.keys[0];
    let admitted = known_deadline(keyspace, key)?.is_some_and(|current| condition.admits(deadline, current));
    let changed = admitted
        && if deadline <= call.now { keyspace.remove(key) } else { keyspace.set_deadline(key, Some(deadline)) };
    call.reply.integer(i64::from(changed));
    Ok(())
}

/// The deadline that a command is about to change. `None` if the key does not exist, `Some(None)`
/// if it has no deadline.
fn known_deadline(keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Result<Option<Option<UnixMillis>>, NotLoaded> {
    let deadline = keyspace.deadline(key);
    if deadline.is_none() {
        keyspace.expect_known(key)?;
    }
    Ok(deadline)
}

fn write_deadline(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, form: TimeForm) -> Result<(), CommandError> {
    let key = &call.keys[0];
    let deadline = look(keyspace, key).and_then(|_| keyspace.deadline(key));
    call.reply.integer(match deadline {
        None => NO_KEY,
        Some(None) => NEVER,
        Some(Some(deadline)) => form.amount(deadline, call.now),
    });
    Ok(())
}

fn persist(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let key = &call.keys[0];
    let had_one = known_deadline(keyspace, key)?.flatten().is_some();
    let removed = had_one && keyspace.set_deadline(key, None);
    call.reply.integer(i64::from(removed));
    Ok(())
}
