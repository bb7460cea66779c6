//! Commands about parts of strings: length, range, append and overwrite.

use std::sync::atomic::Ordering::Relaxed;

use forebay_store::{Expiry, Keyspace, StringRef, StringView};

use super::current;
use crate::base::error::CommandError;
use crate::command::argument::index_range::IndexRange;
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Spec};
use crate::node::Node;

const READ: KeyUse = KeyUse::RO.union(KeyUse::ACCESS);
const GROW: Flags = Flags::WRITE.union(Flags::DENYOOM);

/// For GETRANGE, and for its old name SUBSTR.
const COPY_COMPLEXITY: &str = "O(N), N being the length of the reply";

pub(crate) static TABLE: &[Spec] = &[
    Spec::new("append", 3, GROW.union(Flags::FAST), Categories::STRING)
        .keys(&[KeySpec::one(KeyUse::RW.union(KeyUse::INSERT))])
        .load(Load::Before)
        .on_keys(append)
        .docs(
            "string",
            "2.0.0",
            "O(1), amortized, for an appended value of constant length",
            "Appends to the string value of a key. Creates the key if it does not exist.",
            "key value",
        ),
    Spec::new("getrange", 4, Flags::READONLY, Categories::STRING)
        .keys(&[KeySpec::one(READ)])
        .load(Load::OnMiss)
        .on_keys(getrange)
        .docs("string", "2.4.0", COPY_COMPLEXITY, "Returns a part of the string value of a key.", "key start end"),
    Spec::new("setrange", 4, GROW, Categories::STRING)
        .keys(&[KeySpec::one(KeyUse::RW.union(KeyUse::UPDATE))])
        .load(Load::Before)
        .on_keys(setrange)
        .docs(
            "string",
            "2.2.0",
            "O(N), N being the length of the value, or of the whole string if it must grow",
            "Overwrites a part of the string value of a key. The string grows as needed.",
            "key offset value",
        ),
    Spec::new("strlen", 2, Flags::READONLY.union(Flags::FAST), Categories::STRING)
        .keys(&[KeySpec::one(KeyUse::RO)])
        .load(Load::OnMiss)
        .on_keys(strlen)
        .docs("string", "2.2.0", "O(1)", "Returns the length of the string value of a key.", "key"),
    Spec::new("substr", 4, Flags::READONLY, Categories::STRING)
        .keys(&[KeySpec::one(READ)])
        .load(Load::OnMiss)
        .on_keys(getrange)
        .deprecated("2.0.0", "`GETRANGE`")
        .docs("string", "1.0.0", COPY_COMPLEXITY, "Returns a part of the string value of a key.", "key start end"),
];

fn strlen(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let length = keyspace.read_string(&call.keys[0])?.map_or(0, |value| value.len());
    call.reply.integer(length as i64);
    Ok(())
}

fn append(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (key, value) = (&call.keys[0], call.arg(2));
    let appended = keyspace.update_string(key, false, |string| {
        check_length(call.node, string.len(), value)?;
        string.append(value);
        Ok::<_, CommandError>(string.len())
    })?;
    let length = match appended {
        Some(length) => length?,
        None => {
            keyspace.set_string(key, value, Expiry::None);
            value.len()
        }
    };
    call.reply.integer(length as i64);
    Ok(())
}

fn setrange(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (key, value) = (&call.keys[0], call.arg(3));
    let offset = usize::try_from(call.integer(2)?).map_err(|_| CommandError::text("ERR offset is out of range"))?;
    let present = match current(keyspace, key)? {
        Some(string) => string.len(),
        None => keyspace.expect_known(key).map(|()| 0)?,
    };
    let length = if value.is_empty() {
        present
    } else {
        check_length(call.node, offset, value)?;
        let mut room = call.room();
        room.take((offset + value.len()).saturating_sub(present))?;
        keyspace.update_string(key, true, |string| string.write_at(offset, value))?;
        present.max(offset + value.len())
    };
    call.reply.integer(length as i64);
    Ok(())
}

/// Refuses a string that would be longer than `proto-max-bulk-len`, the limit of an argument.
fn check_length(node: &Node, before: usize, value: &[u8]) -> Result<(), CommandError> {
    let most = node.settings.proto_max_bulk_len.load(Relaxed);
    match before.checked_add(value.len()) {
        Some(length) if length <= most => Ok(()),
        _ => Err(CommandError::text("ERR string exceeds maximum allowed size (proto-max-bulk-len)")),
    }
}

fn getrange(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let range = IndexRange::parse(call, 2)?;
    match keyspace.read_string(&call.keys[0])? {
        Some(value) if !range.is_reversed_from_the_end() => write_part(call, value, range),
        _ => call.reply.bulk(b""),
    }
    Ok(())
}

fn write_part(call: &mut Call<'_>, value: StringRef<'_>, range: IndexRange) {
    let positions = range.within(value.len()).unwrap_or_default();
    match value.view() {
        StringView::Integer(number) => call.reply.bulk(&number.to_string().as_bytes()[positions]),
        StringView::Bytes(bytes) => call.reply.bulk(&bytes[positions]),
        StringView::Shared(bytes) => call.reply.bulk_shared(bytes.slice(positions)),
        // These bytes were decompressed for this reply only. The part is copied, so that they are
        // freed at once.
        StringView::Unpacked(bytes) => call.reply.bulk(&bytes[positions]),
    }
}
