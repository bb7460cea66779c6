//! The workloads: their requests in each protocol, and the data that they need.

use std::fmt;
use std::io::Write;

use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::replies::Wire;

/// The number of keys in an MGET.
const MGET_KEYS: usize = 10;

/// The number of fields in a hash.
const FIELDS: usize = 5;

/// The number of elements in each list, set and sorted set of a workload.
const ELEMENTS: usize = 100;

/// The number of members that ZRANGE and ZRANGEBYSCORE return.
const RANGE: usize = 10;

/// The number of SETs between MULTI and EXEC.
const QUEUED: usize = 5;

/// The size of an element in bytes.
pub(crate) const ELEMENT_BYTES: usize = 16;

/// A ttl in seconds that exceeds every measurement. It is below 30 days, because memcached reads a
/// larger value as a Unix time.
const FAR_AWAY: &[u8] = b"1000000";

/// The command that a run repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    Get,
    Set,
    /// MGET of ten keys.
    Mget,
    Incr,
    /// Replaces one field of a hash with five fields.
    Hset,
    /// Reads a hash with five fields.
    Hgetall,
    /// Adds an element to a list that has 100 at first.
    Lpush,
    /// Reads 100 elements of a list.
    Lrange,
    /// Adds a member to a set that has 100 at first. When the load repeats, the set has it already.
    Sadd,
    /// Looks for a member of a set of 100.
    Sismember,
    /// Changes the score of a member of a sorted set of 100.
    Zadd,
    /// Reads ten members by rank.
    Zrange,
    /// Reads ten members by score.
    Zrangebyscore,
    /// A transaction of five SETs. Each of its seven commands counts as a request.
    Multi,
}

/// The data of a server during a workload. Workloads change only the values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dataset {
    pub(crate) kind: Kind,
    pub(crate) value_bytes: usize,
    pub(crate) keys: usize,
}

/// The type of all keys in a dataset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Strings,
    Counters,
    /// Strings with a ttl that does not expire during a measurement.
    ExpiringStrings,
    /// Hashes of five fields. Each field has a value of [`Dataset::value_bytes`] bytes.
    Hashes,
    /// Lists with this number of elements.
    Lists(usize),
    Sets(usize),
    SortedSets(usize),
}

/// Encodes requests.
pub(crate) struct Writer {
    wire: Wire,
    value: Vec<u8>,
}

impl Workload {
    pub(crate) const ALL: [Workload; 14] = [
        Workload::Get,
        Workload::Set,
        Workload::Mget,
        Workload::Incr,
        Workload::Hset,
        Workload::Hgetall,
        Workload::Lrange,
        Workload::Lpush,
        Workload::Sismember,
        Workload::Sadd,
        Workload::Zrange,
        Workload::Zrangebyscore,
        Workload::Zadd,
        Workload::Multi,
    ];

    /// True if the protocol has the workload's command.
    pub(crate) fn is_on(self, wire: Wire) -> bool {
        self.kind().is_on(wire) && (wire == Wire::Resp || self != Workload::Multi)
    }

    pub(crate) fn kind(self) -> Kind {
        match self {
            Workload::Get | Workload::Set | Workload::Mget | Workload::Multi => Kind::Strings,
            Workload::Incr => Kind::Counters,
            Workload::Hset | Workload::Hgetall => Kind::Hashes,
            Workload::Lpush | Workload::Lrange => Kind::Lists(ELEMENTS),
            Workload::Sadd | Workload::Sismember => Kind::Sets(ELEMENTS),
            Workload::Zadd | Workload::Zrange | Workload::Zrangebyscore => Kind::SortedSets(ELEMENTS),
        }
    }

    /// The number of keys in a request.
    pub(crate) fn keys(self) -> usize {
        match self {
            Workload::Mget => MGET_KEYS,
            Workload::Multi => QUEUED,
            _ => 1,
        }
    }

    /// The number of replies to a request. A transaction has several.
    pub(crate) fn replies(self) -> u64 {
        if self == Workload::Multi { QUEUED as u64 + 2 } else { 1 }
    }

    /// The number of values in a reply. The fields in a reply to HGETALL count as values, too.
    pub(crate) fn values(self) -> u64 {
        match self {
            Workload::Get => 1,
            Workload::Mget => MGET_KEYS as u64,
            Workload::Hgetall => 2 * FIELDS as u64,
            Workload::Lrange => ELEMENTS as u64,
            Workload::Zrange | Workload::Zrangebyscore => RANGE as u64,
            Workload::Set | Workload::Incr | Workload::Hset | Workload::Multi => 0,
            Workload::Lpush | Workload::Sadd | Workload::Sismember | Workload::Zadd => 0,
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Workload::Get => "GET",
            Workload::Set => "SET",
            Workload::Mget => "MGET 10",
            Workload::Incr => "INCR",
            Workload::Hset => "HSET",
            Workload::Hgetall => "HGETALL",
            Workload::Lpush => "LPUSH",
            Workload::Lrange => "LRANGE 100",
            Workload::Sadd => "SADD",
            Workload::Sismember => "SISMEMBER",
            Workload::Zadd => "ZADD",
            Workload::Zrange => "ZRANGE 10",
            Workload::Zrangebyscore => "ZRANGEBYSCORE 10",
            Workload::Multi => "MULTI of 5",
        })
    }
}

impl Kind {
    /// The number of values in a key.
    pub(crate) fn values(self) -> usize {
        match self {
            Kind::Hashes => FIELDS,
            Kind::Lists(elements) | Kind::Sets(elements) | Kind::SortedSets(elements) => elements,
            Kind::Strings | Kind::Counters | Kind::ExpiringStrings => 1,
        }
    }

    /// True if servers of this protocol have the type.
    pub(crate) fn is_on(self, wire: Wire) -> bool {
        wire == Wire::Resp || matches!(self, Kind::Strings | Kind::Counters | Kind::ExpiringStrings)
    }

    /// True for lists, sets and sorted sets. Their elements have a size of their own.
    pub(crate) fn is_collection(self) -> bool {
        matches!(self, Kind::Lists(_) | Kind::Sets(_) | Kind::SortedSets(_))
    }
}

impl Dataset {
    /// The size in bytes of a key with its fields and values.
    pub(crate) fn bytes_each(&self) -> usize {
        let fields = if self.kind == Kind::Hashes { FIELDS * fields()[0].len() } else { 0 };
        name(self.kind, 0).len() + fields + self.kind.values() * self.value_bytes
    }
}

impl Writer {
    /// Encodes for `wire`. Every value has the same `value_bytes` random characters.
    pub(crate) fn new(wire: Wire, value_bytes: usize) -> Writer {
        let mut random = SmallRng::seed_from_u64(value_bytes as u64);
        let value = (0..value_bytes).map(|_| random.random_range(b'!'..=b'~')).collect();
        Writer { wire, value }
    }

    /// Appends a request of `workload` for `keys`.
    pub(crate) fn request(&self, workload: Workload, keys: &[usize], out: &mut Vec<u8>) {
        match self.wire {
            Wire::Resp => self.resp(workload, keys, out),
            Wire::Memcached => self.memcached(workload, keys, out),
        }
    }

    /// Appends the request that creates `key` in a dataset.
    pub(crate) fn creation(&self, kind: Kind, key: usize, out: &mut Vec<u8>) {
        match (kind, self.wire) {
            (Kind::Strings, _) => self.request(Workload::Set, &[key], out),
            (Kind::Counters, Wire::Resp) => resp(out, &[b"SET", &name(Kind::Counters, key), b"0"]),
            (Kind::Counters, Wire::Memcached) => memcached_set(out, &name(Kind::Counters, key), b"0", b"0"),
            (Kind::ExpiringStrings, Wire::Resp) => resp(out, &[b"SET", &name(kind, key), &self.value, b"EX", FAR_AWAY]),
            (Kind::ExpiringStrings, Wire::Memcached) => memcached_set(out, &name(kind, key), FAR_AWAY, &self.value),
            (Kind::Hashes, _) => {
                let (key, fields) = (name(Kind::Hashes, key), fields());
                let mut words: Vec<&[u8]> = vec![b"HSET", &key];
                fields.iter().for_each(|field| words.extend([&field[..], &self.value]));
                resp(out, &words);
            }
            (Kind::Lists(elements), _) => create_collection(b"RPUSH", kind, key, elements, out),
            (Kind::Sets(elements), _) => create_collection(b"SADD", kind, key, elements, out),
            (Kind::SortedSets(elements), _) => create_collection(b"ZADD", kind, key, elements, out),
        }
    }

    fn resp(&self, workload: Workload, keys: &[usize], out: &mut Vec<u8>) {
        let key = &name(workload.kind(), keys[0]);
        match workload {
            Workload::Get => resp(out, &[b"GET", key]),
            Workload::Set => resp(out, &[b"SET", key, &self.value]),
            Workload::Incr => resp(out, &[b"INCR", key]),
            Workload::Hset => resp(out, &[b"HSET", key, &fields()[keys[0] % FIELDS], &self.value]),
            Workload::Hgetall => resp(out, &[b"HGETALL", key]),
            Workload::Lpush => resp(out, &[b"LPUSH", key, &element(keys[0])]),
            Workload::Lrange => resp(out, &[b"LRANGE", key, b"0", last(ELEMENTS).as_bytes()]),
            Workload::Sadd => resp(out, &[b"SADD", key, &element(ELEMENTS + varied(out))]),
            Workload::Sismember => resp(out, &[b"SISMEMBER", key, &element(varied(out))]),
            Workload::Zadd => {
                let score = varied(out).to_string();
                resp(out, &[b"ZADD", key, score.as_bytes(), &element(keys[0] % ELEMENTS)]);
            }
            Workload::Zrange => resp(out, &[b"ZRANGE", key, b"0", last(RANGE).as_bytes()]),
            Workload::Zrangebyscore => {
                resp(out, &[b"ZRANGEBYSCORE", key, b"20", b"+inf", b"LIMIT", b"0", RANGE.to_string().as_bytes()]);
            }
            Workload::Multi => {
                resp(out, &[b"MULTI"]);
                keys.iter().for_each(|&key| resp(out, &[b"SET", &name(Kind::Strings, key), &self.value]));
                resp(out, &[b"EXEC"]);
            }
            Workload::Mget => {
                let keys: Vec<_> = keys.iter().map(|&key| name(Kind::Strings, key)).collect();
                let words: Vec<&[u8]> = std::iter::once(&b"MGET"[..]).chain(keys.iter().map(|key| &key[..])).collect();
                resp(out, &words);
            }
        }
    }

    fn memcached(&self, workload: Workload, keys: &[usize], out: &mut Vec<u8>) {
        let kind = workload.kind();
        match workload {
            Workload::Set => memcached_set(out, &name(kind, keys[0]), b"0", &self.value),
            Workload::Incr => {
                out.extend_from_slice(b"incr ");
                out.extend_from_slice(&name(kind, keys[0]));
                out.extend_from_slice(b" 1\r\n");
            }
            Workload::Get | Workload::Mget => {
                out.extend_from_slice(b"get");
                for &key in keys {
                    out.push(b' ');
                    out.extend_from_slice(&name(kind, key));
                }
                out.extend_from_slice(b"\r\n");
            }
            _ => unreachable!("memcached has no such command"),
        }
    }
}

/// The name of a key, which has 15 bytes.
pub(crate) fn name(kind: Kind, number: usize) -> [u8; 15] {
    let prefix = match kind {
        Kind::Strings => b"key:",
        Kind::Counters => b"ctr:",
        Kind::ExpiringStrings => b"ttl:",
        Kind::Hashes => b"hsh:",
        Kind::Lists(_) => b"lst:",
        Kind::Sets(_) => b"set:",
        Kind::SortedSets(_) => b"zst:",
    };
    let mut name = *b"....00000000000";
    name[..4].copy_from_slice(prefix);
    let mut rest = number;
    for digit in name[4..].iter_mut().rev() {
        *digit += (rest % 10) as u8;
        rest /= 10;
    }
    name
}

/// A number below [`ELEMENTS`] that differs between the requests of a key. `out` has the requests
/// so far.
fn varied(out: &[u8]) -> usize {
    out.len() / 7 % ELEMENTS
}

/// The index of the last of `count` elements.
fn last(count: usize) -> String {
    (count - 1).to_string()
}

fn element(number: usize) -> [u8; ELEMENT_BYTES] {
    let mut element = *b"element:00000000";
    let digits = format!("{number:08}");
    element[8..].copy_from_slice(&digits.as_bytes()[..8]);
    element
}

/// Appends the request that creates a collection. In a sorted set, the scores are 0, 1, 2 …
fn create_collection(command: &[u8], kind: Kind, key: usize, elements: usize, out: &mut Vec<u8>) {
    let has_scores = command == b"ZADD";
    number(out, b'*', 2 + elements * if has_scores { 2 } else { 1 });
    word(out, command);
    word(out, &name(kind, key));
    for at in 0..elements {
        if has_scores {
            word(out, at.to_string().as_bytes());
        }
        word(out, &element(at));
    }
}

fn fields() -> [[u8; 6]; FIELDS] {
    std::array::from_fn(|number| {
        let mut field = *b"field0";
        field[5] += number as u8;
        field
    })
}

/// Appends a command.
pub(crate) fn resp(out: &mut Vec<u8>, words: &[&[u8]]) {
    number(out, b'*', words.len());
    words.iter().for_each(|text| word(out, text));
}

fn word(out: &mut Vec<u8>, text: &[u8]) {
    number(out, b'$', text.len());
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

fn number(out: &mut Vec<u8>, kind: u8, number: usize) {
    out.push(kind);
    write!(out, "{number}\r\n").expect("writing to a vector cannot fail");
}

fn memcached_set(out: &mut Vec<u8>, key: &[u8], ttl: &[u8], value: &[u8]) {
    out.extend_from_slice(b"set ");
    out.extend_from_slice(key);
    out.extend_from_slice(b" 0 ");
    out.extend_from_slice(ttl);
    write!(out, " {}\r\n", value.len()).expect("writing to a vector cannot fail");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(wire: Wire, workload: Workload, keys: &[usize]) -> String {
        let mut out = Vec::new();
        let writer = Writer { wire, value: b"v".to_vec() };
        writer.request(workload, keys, &mut out);
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn requests_are_encoded_for_both_protocols() {
        assert_eq!(written(Wire::Resp, Workload::Get, &[42]), "*2\r\n$3\r\nGET\r\n$15\r\nkey:00000000042\r\n");
        assert_eq!(written(Wire::Memcached, Workload::Get, &[1, 2]), "get key:00000000001 key:00000000002\r\n");
        assert_eq!(written(Wire::Memcached, Workload::Set, &[7]), "set key:00000000007 0 0 1\r\nv\r\n");
        assert_eq!(written(Wire::Memcached, Workload::Incr, &[7]), "incr ctr:00000000007 1\r\n");
        let hset = "*4\r\n$4\r\nHSET\r\n$15\r\nhsh:00000000007\r\n$6\r\nfield2\r\n$1\r\nv\r\n";
        assert_eq!(written(Wire::Resp, Workload::Hset, &[7]), hset);
    }
}
