//! The details of a command in the replies to `COMMAND` and `COMMAND INFO`.

use forebay_resp::Reply;

use crate::command::call::command::Command;
use crate::command::call::spec::{Begin, Categories, Find, Flags, KeySpec, KeyUse};

/// Redis' names of the flags, in Redis' order.
const FLAGS: &[(Flags, &str)] = &[
    (Flags::WRITE, "write"),
    (Flags::READONLY, "readonly"),
    (Flags::DENYOOM, "denyoom"),
    (Flags::ADMIN, "admin"),
    (Flags::PUBSUB, "pubsub"),
    (Flags::NOSCRIPT, "noscript"),
    (Flags::BLOCKING, "blocking"),
    (Flags::LOADING, "loading"),
    (Flags::STALE, "stale"),
    (Flags::SKIP_MONITOR, "skip_monitor"),
    (Flags::SKIP_SLOWLOG, "skip_slowlog"),
    (Flags::ASKING, "asking"),
    (Flags::FAST, "fast"),
    (Flags::NO_AUTH, "no_auth"),
    (Flags::NO_MANDATORY_KEYS, "no_mandatory_keys"),
    (Flags::NO_ASYNC_LOADING, "no_async_loading"),
    (Flags::NO_MULTI, "no_multi"),
    (Flags::MOVABLE_KEYS, "movablekeys"),
    (Flags::ALLOW_BUSY, "allow_busy"),
];

const KEY_USES: &[(KeyUse, &str)] = &[
    (KeyUse::RO, "RO"),
    (KeyUse::RW, "RW"),
    (KeyUse::OW, "OW"),
    (KeyUse::RM, "RM"),
    (KeyUse::ACCESS, "access"),
    (KeyUse::UPDATE, "update"),
    (KeyUse::INSERT, "insert"),
    (KeyUse::DELETE, "delete"),
    (KeyUse::NOT_KEY, "not_key"),
    (KeyUse::INCOMPLETE, "incomplete"),
    (KeyUse::VARIABLE_FLAGS, "variable_flags"),
];

/// The ACL category with this name, in upper or lower case.
pub(crate) fn category(name: &[u8]) -> Option<Categories> {
    Categories::from_name(&str::from_utf8(name).ok()?.to_ascii_uppercase())
}

/// The names that clients use for these categories: those of the constants, in lower case.
pub(crate) fn category_names(categories: Categories) -> impl Iterator<Item = String> {
    categories.iter_names().map(|(name, _)| name.to_ascii_lowercase())
}

/// Writes all details of a command.
pub(super) fn describe(reply: &mut Reply, command: &Command) {
    let spec = command.spec;
    let (first, last, step) = spec.legacy_range();
    reply.array(10);
    reply.bulk(command.full_name.as_bytes());
    reply.integer(i64::from(spec.arity));
    statuses(
        reply,
        FLAGS.iter().filter(|(flag, _)| spec.public_flags().contains(*flag)).map(|(_, word)| (*word).to_owned()),
    );
    [first, last, step].into_iter().for_each(|number| reply.integer(number));
    statuses(reply, category_names(spec.listed_categories()).map(|name| format!("@{name}")));
    reply.set(spec.tips.len());
    spec.tips.iter().for_each(|tip| reply.bulk(tip.as_bytes()));
    reply.set(spec.keys.len());
    spec.keys.iter().for_each(|keys| key_spec(reply, keys));
    if command.subcommands.is_empty() {
        reply.set(0)
    } else {
        reply.array(command.subcommands.len())
    }
    command.subcommands.iter().for_each(|subcommand| describe(reply, subcommand));
}

/// Writes Redis' words for the use of a key.
pub(super) fn key_uses(reply: &mut Reply, uses: KeyUse) {
    statuses(reply, KEY_USES.iter().filter(|(known, _)| uses.contains(*known)).map(|(_, word)| (*word).to_owned()));
}

pub(super) fn statuses(reply: &mut Reply, words: impl Iterator<Item = String>) {
    let words: Vec<_> = words.collect();
    reply.set(words.len());
    words.iter().for_each(|word| reply.simple(word));
}

fn key_spec(reply: &mut Reply, keys: &KeySpec) {
    reply.map(3 + usize::from(keys.notes.is_some()));
    if let Some(notes) = keys.notes {
        reply.field("notes").bulk(notes.as_bytes());
    }
    reply.bulk(b"flags");
    key_uses(reply, keys.uses);
    reply.bulk(b"begin_search");
    begin(reply, keys.begin);
    reply.bulk(b"find_keys");
    match keys.begin {
        Begin::Index(_) | Begin::Keyword { .. } => find(reply, keys.find),
        Begin::Search(_) => typed(reply, "unknown", 0),
    }
}

fn begin(reply: &mut Reply, begin: Begin) {
    match begin {
        Begin::Keyword { word, from, .. } => {
            typed(reply, "keyword", 2);
            reply.field("keyword").bulk(word.as_bytes());
            reply.field("startfrom").integer(i64::from(from));
        }
        Begin::Index(index) => {
            typed(reply, "index", 1);
            reply.field("index").integer(i64::from(index));
        }
        Begin::Search(_) => typed(reply, "unknown", 0),
    }
}

fn find(reply: &mut Reply, find: Find) {
    match find {
        Find::Range { last, step, limit } => {
            typed(reply, "range", 3);
            reply.field("lastkey").integer(i64::from(last));
            reply.field("keystep").integer(i64::from(step));
            reply.field("limit").integer(i64::from(limit));
        }
        Find::Count { at, first, step } => {
            typed(reply, "keynum", 3);
            reply.field("keynumidx").integer(i64::from(at));
            reply.field("firstkey").integer(i64::from(first));
            reply.field("keystep").integer(i64::from(step));
        }
    }
}

/// Writes the type, and starts the `spec`: a map with this number of fields, which the caller
/// writes.
fn typed(reply: &mut Reply, kind: &str, fields: usize) {
    reply.map(2);
    reply.field("type").bulk(kind.as_bytes());
    reply.field("spec").map(fields);
}
