//! OBJECT: shows how the cache stores a value.

use forebay_store::{EntryRef, Keyspace, ValueRef};

use crate::base::error::CommandError;
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Spec};
use crate::command::table::help;

const KEY: &[KeySpec] = &[KeySpec::at(KeyUse::RO, 2)];
const CHANGING: &[&str] = &["nondeterministic_output"];

/// Redis stores each integer from 0 to below this number only once, for all keys. REFCOUNT returns
/// [`SHARED_REFERENCES`] for such a value.
const SHARED_INTEGERS: i64 = 10_000;
const SHARED_REFERENCES: i64 = i32::MAX as i64;

pub(crate) const TABLE: &[Spec] = &[Spec::new("object", -2, Flags::empty(), Categories::empty())
    .subcommands(&[
        about_a_key("encoding").on_keys(encoding).differs("A collection gets the encoding for large ones when its size exceeds the limit. Redis already changes it if a single command names more elements than that, and back after an `SPOP` of nearly all members.").docs(
            "generic",
            "2.2.3",
            "O(1)",
            "Returns the internal encoding of a value.",
            "key",
        ),
        about_a_key("freq").on_keys(freq).docs(
            "generic",
            "4.0.0",
            "O(1)",
            "Returns how often a value has been used, on the logarithmic scale of the LFU policies.",
            "key",
        ),
        help::row(Categories::KEYSPACE, "generic", "6.2.0"),
        about_a_key("idletime").on_keys(idletime).docs(
            "generic",
            "2.2.3",
            "O(1)",
            "Returns the seconds since a value was last used.",
            "key",
        ),
        about_a_key("refcount").on_keys(refcount).docs(
            "generic",
            "2.2.3",
            "O(1)",
            "Returns the number of references to a value.",
            "key",
        ),
    ])
    .docs("generic", "2.2.3", "Depends on subcommand.", "Shows how the cache stores a value.", "")];

const fn about_a_key(name: &'static str) -> Spec {
    Spec::new(name, 3, Flags::READONLY, Categories::KEYSPACE).keys(KEY).tips(CHANGING)
}

fn encoding(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    call.reply.optional(keyspace.peek(&call.keys[0]), |reply, entry| reply.bulk(entry.encoding().as_str().as_bytes()));
    Ok(())
}

fn freq(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let Some(entry) = keyspace.peek(&call.keys[0]) else {
        call.reply.null();
        return Ok(());
    };
    let frequency = entry.frequency().ok_or(CommandError::text(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between \
         policies at runtime LRU and LFU data will take some time to adjust.",
    ))?;
    call.reply.integer(i64::from(frequency));
    Ok(())
}

fn idletime(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let Some(entry) = keyspace.peek(&call.keys[0]) else {
        call.reply.null();
        return Ok(());
    };
    let seconds = entry.idle_seconds().ok_or(CommandError::text(
        "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between policies at \
         runtime LRU and LFU data will take some time to adjust.",
    ))?;
    call.reply.integer(seconds as i64);
    Ok(())
}

fn refcount(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    call.reply.optional(keyspace.peek(&call.keys[0]), |reply, entry| reply.integer(references(&entry)));
    Ok(())
}

fn references(entry: &EntryRef<'_>) -> i64 {
    match entry.value() {
        ValueRef::String(string) if string.is_integer().is_some_and(|n| (0..SHARED_INTEGERS).contains(&n)) => {
            SHARED_REFERENCES
        }
        _ => 1,
    }
}
