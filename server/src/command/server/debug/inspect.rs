//! Subcommands of DEBUG that show how a value is stored.

use forebay_store::{Encoding, EntryRef};

use crate::base::error::CommandError;
use crate::command::call::{Call, Flow};

/// As in Redis, `lru` has only the lowest 24 bits of the last use's Unix time in seconds.
const LRU_CLOCK_MASK: i64 = (1 << 24) - 1;

pub(super) fn object(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let now = call.now;
    let text = with_entry(call, |entry| {
        let idle = entry.idle_seconds().unwrap_or(0);
        format!(
            "Value at:{:#x} refcount:1 encoding:{} serializedlength:{} lru:{} lru_seconds_idle:{idle}",
            entry.address(),
            entry.encoding().as_str(),
            entry.value().content_bytes(usize::MAX),
            (now / 1000 - idle as i64) & LRU_CLOCK_MASK,
        )
    })?;
    call.reply.simple(&text);
    Ok(Flow::Continue)
}

pub(super) fn string_lengths(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let key = call.arg(2).len();
    let text = with_entry(call, |entry| match entry.encoding() {
        Encoding::EmbStr | Encoding::Raw => Some(format!(
            "key_sds_len:{key}, key_sds_avail:0, key_zmalloc: {key}, val_sds_len:{length}, val_sds_avail:0, val_zmalloc: {taken}",
            length = entry.value().size(),
            taken = entry.memory_usage(),
        )),
        _ => None,
    })?;
    call.reply.simple(&text.ok_or(CommandError::text("ERR Not an sds encoded string."))?);
    Ok(Flow::Continue)
}

pub(super) fn listpack(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if !with_entry(call, |entry| entry.encoding() == Encoding::Compact)? {
        return Err(CommandError::text("ERR Not a listpack encoded object."));
    }
    call.reply.simple("The value is compact");
    Ok(Flow::Continue)
}

pub(super) fn table_statistics(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let db = u16::try_from(call.integer(2)?)
        .ok()
        .filter(|&db| db < call.node.identity.databases)
        .ok_or(CommandError::text("ERR Out of range database"))?;
    let (keys, volatile) = (call.node.store.len(db), call.node.store.volatile_len(db));
    let text = format!("[Dictionary HT]\n number of elements: {keys}\n[Expires HT]\n number of elements: {volatile}\n");
    call.reply.verbatim("txt", text.as_bytes());
    Ok(Flow::Continue)
}

pub(super) fn table_statistics_of_key(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let elements = with_entry(call, |entry| (entry.encoding() == Encoding::Table).then(|| entry.value().size()))?;
    let elements = elements.ok_or(CommandError::text(
        "ERR The value stored at the specified key is not represented using an hash table",
    ))?;
    call.reply.verbatim("txt", format!(" number of elements: {elements}\n").as_bytes());
    Ok(Flow::Continue)
}

/// Passes the entry of the key in argument 2 to `look`. This does not count as a use of the entry.
fn with_entry<R>(call: &Call<'_>, look: impl FnOnce(&EntryRef<'_>) -> R) -> Result<R, CommandError> {
    let bytes = call.arg(2);
    let key = call.node.store.key(call.session.db, forebay_cluster::slot_of(bytes), bytes);
    let mut keyspace = call.node.store.lock(key.slot(), call.now);
    keyspace.peek(&key).map(|entry| look(&entry)).ok_or(CommandError::NoSuchKey)
}
