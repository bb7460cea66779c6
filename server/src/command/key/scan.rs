//! SCAN, KEYS, HSCAN, SSCAN and ZSCAN, and FOREBAY.SCAN, which lists one node's keys for a SCAN of
//! the whole cluster. SCAN and KEYS list only the keys in the cache, and not those that exist only
//! at the origin.

use std::sync::LazyLock;

use forebay_cluster::SLOT_COUNT;
use forebay_origin::is_query_key;
use forebay_resp::{Reply, format_double};
use forebay_store::{Keyspace, ObjectType};

use super::databases::READS_ALL_KEYS;
use crate::base::error::CommandError;
use crate::base::glob;
use crate::command::call::spec::{Categories, Flags, Merge, Spec};
use crate::command::call::{Call, Flow};
use crate::command::elements::Elements;

/// The number of elements that a step visits if the client does not set `COUNT`.
const DEFAULT_COUNT: usize = 10;

/// The number of bits in [`PROCESS`].
pub(crate) const PROCESS_BITS: u32 = 10;

/// Identifies this process in cursors. A position within a slot is valid only for the process that
/// returned it, because every process has the keys in another order. Two processes have the same
/// number with a probability of one in a thousand.
static PROCESS: LazyLock<u16> = LazyLock::new(|| rand::random::<u16>() & ((1 << PROCESS_BITS) - 1));

pub(crate) const TABLE: &[Spec] = &[
    Spec::new("forebay.scan", -5, Flags::READONLY.union(Flags::INTERNAL).union(Flags::GETS_BUSY), Categories::empty())
        .on_node(scan_own)
        .docs(
            "generic",
            "7.2.0",
            "O(N) for a call, N being the number of slots and keys that it visits",
            "Lists keys of the node's own slots, as its part of a scan of the whole cluster.",
            "slot position life share [MATCH pattern] [COUNT count] [TYPE type]",
        ),
    Spec::new("keys", 2, READS_ALL_KEYS, Categories::KEYSPACE.union(Categories::DANGEROUS))
        .on_node(keys)
        .everywhere(Merge::Append)
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"])
        .differs("Lists only keys in the cache.")
        .docs(
            "generic",
            "1.0.0",
            "O(N), N being the number of keys in the database",
            "Lists the keys of the database that match a pattern.",
            "pattern",
        ),
    Spec::new("scan", -2, READS_ALL_KEYS, Categories::KEYSPACE)
        .on_node(scan)
        .everywhere(Merge::Scan)
        .tips(&["nondeterministic_output", "request_policy:special"])
        .differs("Lists only keys in the cache.")
        .docs(
            "generic",
            "2.8.0",
            "O(1) for a call, O(N) for a scan from beginning to end, N being the number of keys in the database",
            "Iterates over the keys of the database, a few in each call.",
            "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        ),
];

fn keys(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let pattern = Pattern::new(call.arg(1));
    let (mut found, mut room, mut fits) = (Elements::default(), call.room(), Ok(()));
    if !call.node.roles.owns_none() {
        call.node.store.for_each_key(call.session.db, call.now, &mut |key, _| {
            if fits.is_ok() && pattern.matches(key) && call.node.lists(key) {
                fits = room.take(key.len());
                found.push(key);
            }
        });
    }
    fits?;
    found.write_to(call.reply);
    Ok(Flow::Continue)
}

fn scan(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let cursor = parse_cursor(call.arg(1))?;
    let filter = Filter::parse(call, 2, ScanSource::Keys)?;
    let mut found = Elements::default();
    let next = call.node.store.scan(call.session.db, cursor, filter.count, call.now, &mut |key, object_type| {
        if filter.admits_type(object_type) && filter.pattern.matches(key) && call.node.lists(key) {
            found.push(key);
        }
    });
    write_step(call.reply, next, found);
    Ok(Flow::Continue)
}

/// Lists keys of the slots that this node owns. It starts at a given position within a given slot.
/// `life` is the [`PROCESS`] that returned the position. If that was another process, the position
/// is ignored, and the slot is listed from its start. `share` is the number of nodes that list keys
/// at the same time, so each lists only its share of `COUNT`.
///
/// The reply has five elements: the epoch of the topology that lists the node's slots, the slot at
/// which the node stopped, the position within that slot, the node's [`PROCESS`], and the keys. The
/// node stops in one of its own slots, or after the last slot.
fn scan_own(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let (slot, position, life) = (call.integer(1)?, call.integer(2)?, call.integer(3)?);
    let share = usize::try_from(call.integer(4)?).unwrap_or_default().max(1);
    let filter = Filter::parse(call, 5, ScanSource::Keys)?;
    let count = filter.count.div_ceil(share);
    let topology = call.node.topology.load_full();
    let mut slot = u16::try_from(slot).ok().filter(|_| topology.count_here() > 0).unwrap_or(SLOT_COUNT);
    let mut position = if life == i64::from(*PROCESS) && slot < SLOT_COUNT { position.unsigned_abs() } else { 0 };
    let mut found = Elements::default();
    let mut seen = 0;
    let (store, db) = (&call.node.store, call.session.db);
    while slot < SLOT_COUNT {
        let mut next = slot + 1;
        if topology.is_here(slot) {
            if seen >= count {
                break;
            }
            let visit = &mut |key: &[u8], object_type| {
                if filter.admits_type(object_type) && filter.pattern.matches(key) && !is_query_key(key) {
                    found.push(key);
                }
            };
            let before = seen;
            position = store.scan_slot(db, slot, position, count, &mut seen, call.now, visit);
            if position != 0 {
                break;
            }
            if seen == before {
                next = store.first_occupied(db, next).unwrap_or(SLOT_COUNT).min(SLOT_COUNT);
            }
        }
        (slot, position) = (next, 0);
    }
    // A slot that has left this node may be empty here, although the topology still lists it.
    // Without a lease, other nodes may own the slots by now.
    if call.node.roles.moved_after(topology.epoch()).is_some() || !call.node.has_lease() {
        return Ok(Flow::Unsettled);
    }
    call.reply.array(5);
    for number in [topology.epoch() as i64, slot.into(), position as i64, i64::from(*PROCESS)] {
        call.reply.integer(number);
    }
    found.write_to(call.reply);
    Ok(Flow::Continue)
}

pub(crate) fn hscan(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let cursor = parse_cursor(call.arg(2))?;
    let hash = keyspace.read_hash(&call.keys[0])?;
    scan_collection(call, hash, ScanSource::Fields, |hash, filter, found| {
        hash.scan(cursor, filter.count, &mut |field, value| {
            if filter.pattern.matches(field) {
                found.push(field);
                if filter.has_values {
                    found.push(value);
                }
            }
        })
    })
}

pub(crate) fn sscan(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let cursor = parse_cursor(call.arg(2))?;
    let set = keyspace.read_set(&call.keys[0])?;
    scan_collection(call, set, ScanSource::Members, |set, filter, found| {
        set.scan(cursor, filter.count, &mut |member| {
            if filter.pattern.matches(member) {
                found.push(member);
            }
        })
    })
}

pub(crate) fn zscan(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let cursor = parse_cursor(call.arg(2))?;
    let set = keyspace.read_sorted_set(&call.keys[0])?;
    scan_collection(call, set, ScanSource::Members, |set, filter, found| {
        set.scan(cursor, filter.count, &mut |member, score| {
            if filter.pattern.matches(member) {
                found.push(member);
                found.push(format_double(score).as_bytes());
            }
        })
    })
}

/// Makes one step of a scan of a collection. `scan` collects the elements, and returns the next
/// cursor.
fn scan_collection<C>(
    call: &mut Call<'_>,
    collection: Option<C>,
    over: ScanSource,
    scan: impl FnOnce(C, &Filter<'_>, &mut Elements) -> u64,
) -> Result<(), CommandError> {
    let mut found = Elements::default();
    let next = match collection {
        // As in Redis, the options are checked only if there is a collection.
        Some(collection) => scan(collection, &Filter::parse(call, 3, over)?, &mut found),
        None => 0,
    };
    write_step(call.reply, next, found);
    Ok(())
}

/// The elements that a scan lists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ScanSource {
    Keys,
    Fields,
    Members,
}

/// The options of a scan.
struct Filter<'c> {
    pattern: Pattern<'c>,
    count: usize,
    /// The name of the wanted type. If there is no such type, no key matches.
    type_name: Option<&'c [u8]>,
    /// False with `NOVALUES`.
    has_values: bool,
}

impl<'c> Filter<'c> {
    /// Parses the arguments from `at` on. If an option is repeated, the last one counts.
    fn parse(call: &Call<'c>, mut at: usize, over: ScanSource) -> Result<Filter<'c>, CommandError> {
        let mut filter = Filter { pattern: Pattern::All, count: DEFAULT_COUNT, type_name: None, has_values: true };
        while at < call.args.len() {
            if call.is(at, "NOVALUES") {
                if over != ScanSource::Fields {
                    return Err(CommandError::text("ERR NOVALUES option can only be used in HSCAN"));
                }
                filter.has_values = false;
                at += 1;
                continue;
            }
            let value = call.args.get(at + 1).ok_or(CommandError::Syntax)?;
            if call.is(at, "COUNT") {
                filter.count = parse_count(call.integer(at + 1)?)?;
            } else if call.is(at, "MATCH") {
                filter.pattern = Pattern::new(value);
            } else if call.is(at, "TYPE") && over == ScanSource::Keys {
                filter.type_name = Some(value);
            } else {
                return Err(CommandError::Syntax);
            }
            at += 2;
        }
        Ok(filter)
    }

    fn admits_type(&self, object_type: ObjectType) -> bool {
        self.type_name.is_none_or(|name| name.eq_ignore_ascii_case(object_type.as_str().as_bytes()))
    }
}

/// Selects keys, or elements of a collection.
enum Pattern<'c> {
    /// `*`. It matches the empty name, too, but `**` does not.
    All,
    Glob(&'c [u8]),
}

impl<'c> Pattern<'c> {
    fn new(pattern: &'c [u8]) -> Pattern<'c> {
        match pattern {
            b"*" => Pattern::All,
            glob => Pattern::Glob(glob),
        }
    }

    fn matches(&self, name: &[u8]) -> bool {
        match self {
            Pattern::All => true,
            Pattern::Glob(glob) => glob::matches(glob, name),
        }
    }
}

/// Writes the reply to one step of a scan.
fn write_step(reply: &mut Reply, next: u64, found: Elements) {
    reply.array(2);
    reply.bulk_text(format_args!("{next}"));
    found.write_to(reply);
}

fn parse_count(count: i64) -> Result<usize, CommandError> {
    usize::try_from(count).ok().filter(|&count| count > 0).ok_or(CommandError::Syntax)
}

/// Parses a cursor like C's `strtoul`, because Redis does. The empty text is 0, a sign is allowed,
/// and negative numbers wrap around.
pub(crate) fn parse_cursor(text: &[u8]) -> Result<u64, CommandError> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] | digits => (false, digits),
    };
    let is_number = digits.iter().all(u8::is_ascii_digit) && (!digits.is_empty() || text.is_empty());
    let magnitude = digits
        .iter()
        .try_fold(0u64, |sum, digit| sum.checked_mul(10)?.checked_add(u64::from(digit.wrapping_sub(b'0'))));
    match magnitude {
        Some(magnitude) if is_number && negative => Ok(magnitude.wrapping_neg()),
        Some(magnitude) if is_number => Ok(magnitude),
        _ => Err(CommandError::text("ERR invalid cursor")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From redis-server 7.0.15.
    #[test]
    fn cursors_are_parsed_as_in_redis() {
        for (text, cursor) in [
            ("", Some(0)),
            ("0", Some(0)),
            ("007", Some(7)),
            ("+7", Some(7)),
            ("-0", Some(0)),
            ("-1", Some(u64::MAX)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            ("-18446744073709551615", Some(1)),
            ("-18446744073709551616", None),
            ("-", None),
            ("+", None),
            ("+-1", None),
            (" 1", None),
            ("1 ", None),
            ("1.0", None),
            ("0x1", None),
            ("abc", None),
        ] {
            assert_eq!(parse_cursor(text.as_bytes()).ok(), cursor, "{text:?}");
        }
    }
}
