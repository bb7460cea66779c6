//! Sends random commands to two servers, in short conversations. Compares every reply, and after
//! each conversation also everything that the servers have stored.
//!
//! There are few keys, so that many commands use the same key. Values are edge cases: the limits of
//! 64 bits, numbers in unusual spellings, empty, binary and long strings. Commands are left out if
//! their replies are random (RANDOMKEY, HRANDFIELD, SPOP) or describe the server itself.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use crate::connection::{Connection, Protocol};
use crate::reply::Reply;
use crate::text;

/// The number of commands in one conversation. The servers are emptied before each conversation.
const CONVERSATION: usize = 150;

/// The servers get each command one after the other, so times in their replies may differ by this
/// many milliseconds.
const CLOCK_SLACK_MS: u64 = 2_000;

/// A command with its arguments.
pub type Command = Vec<Vec<u8>>;

/// The size of a comparison.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub seed: u64,
    /// The number of random commands after which no further conversation starts.
    pub commands: usize,
    /// The time after which no further conversation starts.
    pub limit: Duration,
}

/// A conversation to which the servers reply differently. Commands that do not matter for the
/// difference are left out.
#[derive(Debug)]
pub struct Difference {
    pub seed: u64,
    pub protocol: Protocol,
    pub conversation: Vec<Command>,
    /// The command whose replies differed.
    pub question: String,
    pub expected: Reply,
    pub found: Reply,
}

/// Runs random conversations until the plan is done or the servers differ. Returns the number of
/// random commands.
///
/// # Panics
/// When a server does not reply.
pub fn compare(plan: Plan, pair: &mut Pair) -> Result<usize, Box<Difference>> {
    let started = Instant::now();
    let mut sent = 0;
    for seed in plan.seed.. {
        if sent >= plan.commands || started.elapsed() > plan.limit {
            break;
        }
        let mut random = StdRng::seed_from_u64(seed);
        pair.speak(if random.random() { Protocol::Resp3 } else { Protocol::Resp2 });
        let conversation: Vec<Command> = (0..CONVERSATION).map(|_| command(&mut random)).collect();
        sent += conversation.len();
        if pair.disagree(&conversation).is_some() {
            return Err(Box::new(shortest(seed, conversation, pair)));
        }
    }
    Ok(sent)
}

/// Shortens a conversation: removes each run of commands without which the replies still differ.
/// It tries half of the commands first, and single commands last.
fn shortest(seed: u64, mut conversation: Vec<Command>, pair: &mut Pair) -> Difference {
    let mut run = conversation.len() / 2;
    while run > 0 {
        let mut start = 0;
        while start < conversation.len() {
            let mut shorter = conversation.clone();
            shorter.drain(start..(start + run).min(shorter.len()));
            if pair.disagree(&shorter).is_some() {
                conversation = shorter;
            } else {
                start += run;
            }
        }
        run /= 2;
    }
    let Disagreement { question, expected, found } =
        pair.disagree(&conversation).expect("the servers disagreed over this conversation before");
    Difference { seed, protocol: pair.protocol, conversation, question, expected, found }
}

/// The two servers.
pub struct Pair {
    /// The reference.
    pub redis: Connection,
    /// The server under test.
    pub forebay: Connection,
    protocol: Protocol,
    /// The commands since MULTI.
    queued: Vec<Command>,
}

struct Disagreement {
    question: String,
    expected: Reply,
    found: Reply,
}

impl Pair {
    /// Takes one connection to each server.
    pub fn new(redis: Connection, forebay: Connection) -> Self {
        Self { redis, forebay, protocol: Protocol::Resp2, queued: Vec::new() }
    }

    fn speak(&mut self, protocol: Protocol) {
        self.redis.speak(protocol);
        self.forebay.speak(protocol);
        self.protocol = protocol;
    }

    /// Empties both servers and runs the conversation. Returns the first difference between the
    /// replies, or else between the stored data.
    fn disagree(&mut self, conversation: &[Command]) -> Option<Disagreement> {
        self.queued.clear();
        for clean in ["DISCARD", "UNWATCH", "FLUSHALL", "SELECT 0"] {
            self.redis.command(clean);
            self.forebay.command(clean);
        }
        let end = line(&["EXEC"]);
        let mut conversation = conversation.iter().chain([&end]);
        conversation.find_map(|command| self.disagree_on(command)).or_else(|| self.disagree_on_contents())
    }

    fn disagree_on(&mut self, command: &Command) -> Option<Disagreement> {
        let expected = ask(&mut self.redis, command);
        let found = ask(&mut self.forebay, command);
        if expected == Reply::Simple(b"QUEUED".to_vec()) {
            self.queued.push(command.clone());
        }
        let queued = match &command[0][..] {
            b"EXEC" | b"DISCARD" => std::mem::take(&mut self.queued),
            _ => Vec::new(),
        };
        let is_same = expected == found
            || self.is_same_but_for_order_or_time(command, &expected, &found)
            || self.is_same_transaction(&queued, &expected, &found);
        if is_same {
            return None;
        }
        Some(Disagreement { question: text::command_line(command), expected, found })
    }

    /// True if both are replies to EXEC, and the replies to each of its commands may differ in this
    /// way.
    fn is_same_transaction(&mut self, queued: &[Command], expected: &Reply, found: &Reply) -> bool {
        let (Reply::Array(expected), Reply::Array(found)) = (expected, found) else { return false };
        queued.len() == expected.len()
            && expected.len() == found.len()
            && queued.iter().zip(expected.iter().zip(found)).all(|(command, (expected, found))| {
                expected == found || self.is_same_but_for_order_or_time(command, expected, found)
            })
    }

    fn is_same_but_for_order_or_time(&mut self, command: &Command, expected: &Reply, found: &Reply) -> bool {
        match AllowedDifference::of(command) {
            AllowedDifference::None => false,
            AllowedDifference::Clock { slack } => is_close(expected, found, slack),
            AllowedDifference::Order { items } => {
                sorted(expected, items) == sorted(found, items) || have_same_scores(expected, found)
            }
            AllowedDifference::Digits => have_same_scores(expected, found),
            AllowedDifference::Encoding => {
                let names = [expected.text(), found.text()].map(Option::unwrap_or_default);
                matches!(names, [b"quicklist" | b"hashtable" | b"skiplist", b"listpack"])
            }
            // A small hash keeps the order of insertion, a large one has no order.
            AllowedDifference::OrderOfLargeHash { items } => {
                let encoding = self.redis.command(&format!("OBJECT ENCODING {}", text::quote(&command[1])));
                encoding.text() == Some(b"hashtable") && sorted(expected, items) == sorted(found, items)
            }
        }
    }

    /// Compares type, value, encoding and expiry of every key in every database in use.
    fn disagree_on_contents(&mut self) -> Option<Disagreement> {
        DATABASES.iter().find_map(|database| {
            self.disagree_on(&line(&["SELECT", database]))
                .or_else(|| self.disagree_on(&line(&["KEYS", "*"])))
                .or_else(|| KEYS.iter().find_map(|key| self.disagree_on_key(key)))
        })
    }

    fn disagree_on_key(&mut self, key: &str) -> Option<Disagreement> {
        let questions = [
            line(&["TYPE", key]),
            line(&["GET", key]),
            line(&["HGETALL", key]),
            line(&["LRANGE", key, "0", "-1"]),
            line(&["SMEMBERS", key]),
            line(&["ZRANGE", key, "0", "-1", "WITHSCORES"]),
            line(&["XRANGE", key, "-", "+"]),
            line(&["XPENDING", key, "g"]),
            line(&["OBJECT", "ENCODING", key]),
            line(&["PEXPIRETIME", key]),
        ];
        questions.iter().find_map(|question| self.disagree_on(question))
    }
}

/// The difference that is allowed between two correct replies to a command.
enum AllowedDifference {
    None,
    /// Both replies are times, which may differ by `slack`, in the unit of the replies.
    Clock {
        slack: u64,
    },
    /// `items` is the number of items that belong together: 2 if the reply has members and scores.
    Order {
        items: usize,
    },
    /// Redis 7.2 prints scores with as few digits as possible, and redis-server 7.0 with 17.
    Digits,
    /// Redis 7.2 stores small lists and sets as `listpack`, and redis-server 7.0 does not. In
    /// redis-server, SORT changes the encoding of a sorted set for good.
    Encoding,
    /// `items` is the number of items for each field of the hash: 2 if the reply has fields and
    /// values.
    OrderOfLargeHash {
        items: usize,
    },
}

impl AllowedDifference {
    fn of(command: &Command) -> Self {
        match &command[0][..] {
            // A set has no order.
            b"SORT" if command.iter().any(|word| word == b"nosort") => Self::Order { items: 1 },
            b"TTL" | b"EXPIRETIME" => Self::Clock { slack: CLOCK_SLACK_MS / 1000 },
            b"PTTL" | b"PEXPIRETIME" => Self::Clock { slack: CLOCK_SLACK_MS },
            b"KEYS" | b"SCAN" | b"SMEMBERS" | b"SINTER" | b"SUNION" | b"SDIFF" | b"SSCAN" => Self::Order { items: 1 },
            b"ZSCAN" => Self::Order { items: 2 },
            b"OBJECT" => Self::Encoding,
            name if name.starts_with(b"Z") || name.starts_with(b"BZ") => Self::Digits,
            b"HGETALL" | b"HSCAN" => Self::OrderOfLargeHash { items: 2 },
            b"HKEYS" | b"HVALS" => Self::OrderOfLargeHash { items: 1 },
            _ => Self::None,
        }
    }
}

/// True if both replies are times that differ by at most `slack`. -1 and -2 are codes, not times.
fn is_close(expected: &Reply, found: &Reply, slack: u64) -> bool {
    match (expected, found) {
        (Reply::Integer(a), Reply::Integer(b)) => *a >= 0 && *b >= 0 && a.abs_diff(*b) <= slack,
        _ => false,
    }
}

/// True if the replies differ only in the spelling of numbers.
fn have_same_scores(expected: &Reply, found: &Reply) -> bool {
    match (expected, found) {
        (Reply::Array(expected), Reply::Array(found)) => {
            expected.len() == found.len()
                && expected.iter().zip(found).all(|(expected, found)| have_same_scores(expected, found))
        }
        (Reply::Bulk(one), Reply::Bulk(other)) | (Reply::Double(one), Reply::Double(other)) => {
            let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<f64>().ok();
            one == other || number(one).is_some_and(|one| Some(one) == number(other))
        }
        _ => expected == found,
    }
}

/// The parts of a reply, sorted. In an array, `together` items in a row are one part, such as a
/// field and its value.
fn sorted(reply: &Reply, together: usize) -> Vec<String> {
    let mut parts: Vec<String> = match reply {
        Reply::Map(pairs) => pairs.iter().map(|(key, value)| format!("{key}: {value}")).collect(),
        // SCAN and HSCAN: a cursor and the array.
        Reply::Array(items) if matches!(items.last(), Some(Reply::Array(_))) => {
            items.iter().flat_map(|item| sorted(item, together)).collect()
        }
        Reply::Array(items) | Reply::Set(items) => items.chunks(together).map(|part| format!("{part:?}")).collect(),
        other => vec![other.to_string()],
    };
    parts.sort();
    parts
}

fn ask(connection: &mut Connection, command: &Command) -> Reply {
    let raw = connection.call(command).unwrap_or_else(|error| panic!("{}: {error}", text::command_line(command)));
    Reply::parse(&raw)
}

// ---- the generator ------------------------------------------------------------------------------

const KEYS: [&str; 12] = ["a", "b", "c", "h", "i", "l", "m", "s", "t", "x", "y", "z"];
const LISTS: [&str; 2] = ["l", "m"];
const SETS: [&str; 2] = ["s", "t"];
const SORTED_SETS: [&str; 2] = ["y", "z"];
const MEMBERS: [&str; 9] = ["f", "g", "7", "", "a field", "12", "-3", "zz", "a"];
const FIELDS: [&str; 5] = ["f", "g", "7", "", "a field"];
const DATABASES: [&str; 2] = ["0", "1"];

const INTEGERS: [&str; 22] = [
    "0",
    "1",
    "-1",
    "2",
    "7",
    "8",
    "10",
    "15",
    "16",
    "31",
    "63",
    "64",
    "100",
    "-5",
    "-100",
    "255",
    "256",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775806",
    "4611686018427387904",
    "2147483648",
];

/// Strings that are not valid integers.
const ODD_NUMBERS: [&str; 16] = [
    "",
    " 1",
    "1 ",
    "01",
    "+1",
    "-0",
    "1.5",
    "abc",
    "9223372036854775808",
    "-9223372036854775809",
    "1e3",
    "0x10",
    "nan",
    "inf",
    "99999999999999999999",
    "0.1",
];

/// Expiry times that are invalid or in the past.
const ODD_TIMES: [&str; 10] =
    ["0", "-1", "-9223372036854775808", "9223372036854775807", "9223372036854775808", "", "abc", "1.5", " 1", "+1"];

const FLOATS: [&str; 12] =
    ["0", "0.1", "0.2", "-1.5", "3.0e3", "1e-7", "1e15", "123456789.123456789", "-0.0", "5e-1", "17179869184", "1e300"];

/// The templates of commands, separated by `|`. A single capital letter is a placeholder: K key, J
/// mostly a list, W mostly a set, Y mostly a sorted set, E element or member, G a score, R a range
/// of scores, H a range of members, S a small number, F field, V value, I integer, N valid or
/// invalid number, L float, O offset in a string, B bit, X invalid bit offset, T time to live in
/// seconds, M time to live in milliseconds, A absolute expiry time, Z invalid or past time, D
/// database, P pattern, U type of BITFIELD, C cursor 0 or an invalid one, because the other cursors
/// differ between the servers. All members of the sorted set `q` have the same score, because
/// otherwise the result of ZRANGEBYLEX is unspecified. Q is a valid or invalid id in the stream
/// `x`.
const SHAPES: &str = "
SET K V|SET K V NX|SET K V XX|SET K V GET|SET K V NX GET|SET K V XX GET|SET K V EX T|SET K V PX M|SET K V KEEPTTL
SET K V EXAT 33177117420|SET K V PXAT 33177117420123|SET K V EX Z|SET K V NX XX|SET K V EX T KEEPTTL|SET K V NOSUCH
SETNX K V|SETEX K T V|PSETEX K M V|SETEX K Z V|GET K|GET K|GETSET K V|GETDEL K|GETEX K|GETEX K EX T|GETEX K PERSIST
GETEX K PXAT 33177117420123|GETEX K EX Z|MGET K K K|MSET K V K V|MSETNX K V K V|MSET K V K|APPEND K V|APPEND K V|STRLEN K
SETRANGE K O V|GETRANGE K I I|GETRANGE K N I|SUBSTR K I I|SETRANGE K N V
INCR K|DECR K|INCRBY K I|DECRBY K I|INCRBY K N|DECRBY K N|INCRBYFLOAT K L|INCRBYFLOAT K N|INCR K|DECR K
LCS K K|LCS K K LEN|LCS K K IDX|LCS K K IDX MINMATCHLEN I WITHMATCHLEN
SETBIT K O B|SETBIT K X B|GETBIT K O|GETBIT K N|BITCOUNT K|BITCOUNT K I I|BITCOUNT K I I BIT|BITCOUNT K I I BYTE
BITCOUNT K N I|BITCOUNT K I|BITPOS K B N|BITPOS K B I I NOSUCH
BITPOS K B|BITPOS K B I|BITPOS K B I I|BITPOS K B I I BIT|BITPOS K I
BITOP AND K K K|BITOP OR K K K|BITOP XOR K K K|BITOP NOT K K|BITOP NOT K K K
BITFIELD K GET U O|BITFIELD K SET U O I|BITFIELD K INCRBY U O I|BITFIELD K OVERFLOW SAT INCRBY U O I
BITFIELD K OVERFLOW FAIL INCRBY U O I SET U O I|BITFIELD K GET U N|BITFIELD_RO K GET U O GET U O|BITFIELD_RO K SET U O I
HSET K F V|HSET K F V|HSET K F V F V|HSET K F V F|HSETNX K F V|HMSET K F V F V|HGET K F|HMGET K F F|HDEL K F|HDEL K F F
HLEN K|HSTRLEN K F|HEXISTS K F|HGETALL K|HKEYS K|HVALS K|HINCRBY K F I|HINCRBY K F N|HINCRBYFLOAT K F L|HINCRBYFLOAT K F N
HSCAN K 0 COUNT 1000|HSCAN K 0 MATCH P COUNT 1000|HSCAN K C
DEL K|DEL K K|UNLINK K|EXISTS K K|TOUCH K K|TYPE K|RENAME K K|RENAMENX K K|COPY K K|COPY K K REPLACE|COPY K K DB D REPLACE
MOVE K D|KEYS P|SCAN 0 COUNT 1000|SCAN 0 COUNT 1000 MATCH P|SCAN 0 COUNT 1000 TYPE hash|DBSIZE|SELECT D|SELECT N
SWAPDB D D|OBJECT ENCODING K|OBJECT ENCODING K|EXPIRE K T|PEXPIRE K M|EXPIREAT K 33177117420|PEXPIREAT K A
EXPIRE K T NX|EXPIRE K T XX|PEXPIREAT K A GT|PEXPIREAT K A LT|EXPIRE K T NX GT|EXPIRE K Z|PEXPIRE K Z|EXPIREAT K Z
TTL K|PTTL K|EXPIRETIME K|PEXPIRETIME K|PERSIST K|PERSIST K
PING|PING V|ECHO V|NOSUCH V|GET K K|HGET K|SETEX K T|FLUSHDB
LPUSH J E|LPUSH J E E E|RPUSH J E E|RPUSH J V|LPUSHX J E|RPUSHX J E E|LPOP J|RPOP J|LPOP J S|RPOP J N|LLEN J|LINDEX J S
LINDEX J N|LSET J S E|LSET J N V|LINSERT J BEFORE E E|LINSERT J AFTER E E|LINSERT J NEAR E E|LREM J S E|LREM J abc E
LRANGE J S S|LRANGE J 0 -1|LTRIM J S S|LTRIM J 0 S|LPOS J E|LPOS J E RANK S|LPOS J E COUNT S|LPOS J E RANK S COUNT S MAXLEN S
RPOPLPUSH J J|LMOVE J J LEFT RIGHT|LMOVE J J RIGHT LEFT|LMOVE J J UP LEFT|LMPOP 2 J J LEFT|LMPOP 1 J RIGHT COUNT S|LMPOP N J LEFT
BLPOP J J 0.001|BRPOPLPUSH J J 0.001
SADD W E|SADD W E E E|SADD W I I|SADD W V|SREM W E|SREM W E E|SISMEMBER W E|SMISMEMBER W E E E|SCARD W|SMEMBERS W|SMOVE W W E
SINTER W W|SUNION W W|SDIFF W W|SINTERSTORE W W W|SUNIONSTORE W W W|SDIFFSTORE W W W|SINTERCARD 2 W W|SINTERCARD 2 W W LIMIT S
SINTERCARD N W|SSCAN W 0 COUNT 1000|SSCAN W 0 MATCH P COUNT 1000
ZADD Y G E|ZADD Y G E G E G E|ZADD Y G V|ZADD Y NX G E|ZADD Y XX CH G E|ZADD Y GT G E G E|ZADD Y LT CH G E|ZADD Y INCR G E|ZADD Y NX GT G E
ZADD Y N E|ZADD Y INCR G E G E|ZINCRBY Y G E|ZINCRBY Y N E|ZREM Y E E|ZSCORE Y E|ZMSCORE Y E E|ZCARD Y|ZRANK Y E|ZREVRANK Y E
ZCOUNT Y R R|ZLEXCOUNT q H H|ZRANGE Y S S|ZRANGE Y S S WITHSCORES|ZRANGE Y S S REV|ZRANGE Y R R BYSCORE|ZRANGE Y R R BYSCORE LIMIT S S
ZRANGE q H H BYLEX|ZRANGE Y R R BYSCORE REV WITHSCORES|ZRANGE Y N S|ZREVRANGE Y S S WITHSCORES|ZRANGEBYSCORE Y R R WITHSCORES LIMIT S S
ZREVRANGEBYSCORE Y R R|ZRANGEBYLEX q H H|ZREVRANGEBYLEX q H H|ZRANGESTORE Y Y S S|ZRANGESTORE Y Y R R BYSCORE|ZREMRANGEBYRANK Y S S
ZREMRANGEBYSCORE Y R R|ZREMRANGEBYLEX q H H|ZPOPMIN Y|ZPOPMAX Y S|ZMPOP 2 Y Y MIN COUNT S|ZUNION 2 Y Y WITHSCORES|ZINTER 2 Y W WITHSCORES
ZDIFF 2 Y Y WITHSCORES|ZUNIONSTORE Y 2 Y W|ZINTERSTORE Y 2 Y Y AGGREGATE MAX|ZUNIONSTORE Y 2 Y Y WEIGHTS G G AGGREGATE MIN|ZDIFFSTORE Y 2 Y Y
ZINTERCARD 2 Y Y|ZADD q 0 E 0 E|ZADD q 0 E|ZSCAN q 0 COUNT 1000|ZADD Y G|ZUNIONSTORE Y 1 W|ZUNIONSTORE Y N Y
SORT J ALPHA|SORT J|SORT J DESC LIMIT S S|SORT W ALPHA DESC|SORT Y ALPHA|SORT J ALPHA STORE J|SORT_RO J ALPHA|SORT J BY nosort GET # GET K
XADD x Q F V|XADD x Q F V F V|XADD x 3-* F V|XADD x 7-* F V|XADD x 7-* f V|XADD K Q F V|XADD x NOMKSTREAM Q F|XADD x MAXLEN S 7-* F V
XLEN x|XLEN K|XRANGE x Q Q|XRANGE x - + COUNT S|XREVRANGE x + Q|XDEL x Q Q|XTRIM x MINID Q|XTRIM x MAXLEN ~ S LIMIT S|XTRIM x MAXLEN N
XGROUP CREATE x g 0 MKSTREAM|XGROUP CREATE x g Q MKSTREAM|XGROUP SETID x g Q|XGROUP DESTROY x F|XGROUP DELCONSUMER x g F|RENAME x K
XREAD COUNT S STREAMS x AFTER_ID|XREAD STREAMS x K 0 AFTER_ID|XREADGROUP GROUP g F COUNT S STREAMS x >|XREADGROUP GROUP g F STREAMS x >|XPENDING x g
XREADGROUP GROUP g F STREAMS x AFTER_ID|XACK x g Q Q|XCLAIM x g F 0 Q Q|XCLAIM x g F 0 Q FORCE JUSTID|XAUTOCLAIM x g F 0 Q COUNT S|COPY x K REPLACE
MULTI|MULTI|MULTI|EXEC|EXEC|EXEC|EXEC|EXEC|DISCARD|UNWATCH";

/// A random command.
fn command(random: &mut StdRng) -> Command {
    static ALL: LazyLock<Vec<&str>> =
        LazyLock::new(|| SHAPES.split(['|', '\n']).filter(|shape| !shape.is_empty()).collect());
    let shape = ALL.choose(random).expect("there are shapes");
    shape.split(' ').map(|word| argument(word, random)).collect()
}

fn argument(word: &str, random: &mut StdRng) -> Vec<u8> {
    match word {
        "K" => mostly(&KEYS[..5], random),
        "J" => mostly(&LISTS, random),
        "W" => mostly(&SETS, random),
        "Y" => mostly(&SORTED_SETS, random),
        "E" => pick(&MEMBERS, random),
        "G" => pick(&["0", "1", "2", "-1.5", "3.25", "1e3", "inf", "-inf", "0.5"], random),
        "R" => pick(&["-inf", "+inf", "0", "1", "(1", "2", "(3.25", "-1.5", "nan", "("], random),
        "H" => pick(&["-", "+", "[a", "(a", "[g", "[zz", "(", "[", "b"], random),
        "S" => pick(&["0", "1", "2", "3", "-1", "-2", "-3", "100", "-100"], random),
        // Redis 7.0 refuses `+` here. `cases/valkey.cases` compares it with Valkey.
        "AFTER_ID" => pick(&["0", "1", "3", "3-1", "7-0", "7-1", "7-2", "(3", "-", "++", "$", "1-", "007"], random),
        "Q" => pick(&["0", "1", "3", "3-1", "7-0", "7-1", "7-2", "(3", "-", "+", "$", "1-", "007"], random),
        "F" => pick(&FIELDS, random),
        "I" => pick(&INTEGERS, random),
        "N" => {
            if random.random() {
                pick(&INTEGERS, random)
            } else {
                pick(&ODD_NUMBERS, random)
            }
        }
        "L" => pick(&FLOATS, random),
        "O" => pick(&["0", "1", "7", "8", "20", "100", "1000", "#3"], random),
        "B" => pick(&["0", "1", "1", "0", "2"], random),
        "U" => pick(&["u1", "u8", "i8", "i5", "u16", "i64", "u63", "i32", "u64", "x8"], random),
        "C" => pick(&["0", "", "-0", "+0", "00", "abc", " 0", "0 ", "1.5", "0x10", "99999999999999999999"], random),
        "T" => pick(&["100", "1000", "100000"], random),
        "M" => pick(&["100000", "1000000"], random),
        "A" => pick(&["33177117420123", "33177117420124", "33177117420999"], random),
        "X" => pick(&["-1", "", "abc", "4294967296", "9223372036854775807", "1.5"], random),
        "Z" => pick(&ODD_TIMES, random),
        "D" => pick(&DATABASES, random),
        "P" => pick(&["*", "a*", "?", "[a-h]", "[^a]", "nosuch*", "\\a", "*f*"], random),
        "V" => value(random),
        word => word.as_bytes().to_vec(),
    }
}

/// One of these keys, and sometimes any key.
fn mostly(keys: &[&str], random: &mut StdRng) -> Vec<u8> {
    if random.random_range(0..12) == 0 { pick(&KEYS, random) } else { pick(keys, random) }
}

fn value(random: &mut StdRng) -> Vec<u8> {
    match random.random_range(0..8) {
        0 | 1 => pick(&INTEGERS, random),
        2 => pick(&ODD_NUMBERS, random),
        3 => pick(&FLOATS, random),
        // Lengths around the limits at which encodings change.
        4 => vec![b'x'; *[43, 44, 45, 63, 64, 65, 200].choose(random).expect("lengths")],
        5 => binary(random),
        _ => pick(&["", "abc", "hello world", "foobar", "\r\n"], random),
    }
}

/// The zero bytes are at the end, because `SORT … ALPHA` compares texts only up to the first one,
/// and the order of equal texts is unspecified.
fn binary(random: &mut StdRng) -> Vec<u8> {
    let mut bytes: Vec<u8> = (51..=255).step_by(51).chain([13, 10]).collect();
    bytes.shuffle(random);
    bytes.extend([0, 0]);
    bytes
}

fn pick(words: &[&str], random: &mut StdRng) -> Vec<u8> {
    words.choose(random).expect("there are words").as_bytes().to_vec()
}

fn line(words: &[&str]) -> Command {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "the replies differ (seed {}, {:?}); the shortest conversation found:", self.seed, self.protocol)?;
        for command in &self.conversation {
            writeln!(f, "  > {}", text::command_line(command))?;
        }
        writeln!(f, "command: {}\n  expected: {}\n  got:      {}", self.question, self.expected, self.found)
    }
}
