//! Random commands of every family. They change the size of the keys by a few percent at most, and never
//! the length of a collection.

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::reply::Reply;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

pub(super) struct Collection {
    name: &'static str,
    /// Adds the element `$n` to `$key`.
    add: &'static str,
    length: &'static str,
}

pub(super) const COLLECTIONS: &[Collection] = &[
    Collection { name: "hash", add: "HSET $key $n $text", length: "HLEN" },
    Collection { name: "list", add: "RPUSH $key $n$text", length: "LLEN" },
    Collection { name: "set", add: "SADD $key $n$text", length: "SCARD" },
    Collection { name: "zset", add: "ZADD $key $n $n$text", length: "ZCARD" },
    Collection { name: "stream", add: "XADD $key * field $text", length: "XLEN" },
];

/// In these patterns, `@` begins a key, `$type` is a collection, `$n` a number below 100, `$row` the number of
/// a row, `$text` has 400 bytes, and `$large` a megabyte. Commands with `; ` between them run in turn.
const SMALL: &[&str] = &[
    "GET row:$row",
    "MGET row:$row row:1$row row:2$row",
    "SET @page:$n $text PX 500; GETEX @page:$n PX 200; APPEND @page:$n more; PEXPIRE @page:$n 100",
    "MSET @one $text @other $text; LCS @one @other LEN; GETRANGE @one 0 -1; UNLINK @one @other",
    "INCR @counter; EXPIRE session:$n 9000; TOUCH session:$n; RANDOMKEY; SCAN $n COUNT 1000",
    "HSET @hash $n $text; HEXPIRE @hash 9000 FIELDS 1 $n; HRANDFIELD @hash 100 WITHVALUES; HSCAN @hash 0",
    "LMOVE @list @list LEFT RIGHT; LRANGE @list $n 500; LPUSH @queue $text; BRPOP @queue 0.01",
    "SADD @set $n$text; SRANDMEMBER @set 100; SISMEMBER @set $n; SSCAN @set 0",
    "ZADD @zset XX INCR 1 $n$text; ZRANGE @zset $n 500 WITHSCORES; ZRANDMEMBER @zset 100",
    "XADD @events MAXLEN 100 * field $text; XREAD COUNT 500 STREAMS @stream 0; XREVRANGE @stream + - COUNT 9",
    "SETBIT @bits $row 1; BITCOUNT @bits; BITOP NOT @inverse @bits; BITFIELD @bits INCRBY u8 $n 1",
    "PFADD @visitors $row; PFMERGE @all-visitors @visitors; PFCOUNT @all-visitors",
    "GEOADD @places 13.$n 52.$n $n; GEOSEARCHSTORE @near @places FROMLONLAT 13 52 BYRADIUS 90 km",
    "SET @json [$n,$row]; JSON.GET @json .[0]",
    "PUBLISH news $text; INFO everything; CLIENT LIST; MEMORY USAGE @$type; FOREBAY.INVALIDATE row:$row",
    "MULTI; INCR @counter; LMOVE @list @list RIGHT LEFT; HSET @hash $n $text; EXEC",
    // If the second command is lost, the collection stays at `moved` until the next time.
    "RENAMENX @$type @moved:$type; RENAME @moved:$type @$type",
    "MULTI; RENAMENX @$type @moved:$type; RENAME @moved:$type @$type; EXEC",
];

const LARGE_READS: &[&str] = &[
    "HGETALL @hash",
    "LRANGE @list 0 -1",
    "SMEMBERS @set",
    "ZRANGE @zset 0 -1 WITHSCORES",
    "XRANGE @stream - +",
    "DUMP @$type",
    "SUNION @mid:set @mid:set",
    "ZUNION 2 @mid:zset @mid:set",
    "SORT @mid:list ALPHA",
    "KEYS session:1*",
];

const LARGE_WRITES: &[&str] = &[
    "COPY @mid:$type @result REPLACE; MOVE @result 1",
    "SUNIONSTORE @result @mid:set @mid:set",
    "SINTERSTORE @result @mid:set @set",
    "ZUNIONSTORE @result 2 @mid:zset @mid:set",
    "ZRANGESTORE @result @mid:zset 0 -1",
    "SORT @mid:list ALPHA STORE @result",
    "SET @result $large; APPEND @result $large; GETDEL @result",
    "EVAL return(#redis.call('LRANGE',KEYS[1],0,-1)) 1 @mid:list",
    "PUBLISH news $large",
];

pub(super) struct Commands {
    /// Gives all keys one owner, if the placement does not.
    prefix: &'static str,
}

impl Commands {
    pub(super) fn for_placement(placement: &str) -> Commands {
        Commands { prefix: if placement == "together" { "" } else { "{all}" } }
    }

    /// Grows the collection with each prefix to its bytes.
    pub(super) fn fill(&self, client: &mut Connection, collection: &Collection, prefixes: [&str; 2], bytes: [u64; 2]) {
        for (prefix, bytes) in prefixes.into_iter().zip(bytes) {
            let key = format!("{}{prefix}{}", self.prefix, collection.name);
            let (add, usage) = (collection.add.replace("$key", &key), format!("MEMORY USAGE {key}"));
            for first in (0..).step_by(500) {
                client
                    .run_all((first..first + 500).map(|n| add.replace("$n", &n.to_string()).replace("$text", &text())));
                if matches!(client.command(&usage), Reply::Integer(used) if used as u64 >= bytes) {
                    break;
                }
            }
        }
    }

    /// The length of each collection, under either of its names.
    pub(super) fn lengths(&self, client: &mut Connection) -> Vec<Reply> {
        let length_of = |Collection { name, length, .. }: &Collection| {
            let key = |place: &str| format!("{}{place}{name}", self.prefix);
            client.command(&format!("RENAME {} {}", key("moved:"), key("")));
            client.command(&format!("{length} {}", key("")))
        };
        COLLECTIONS.iter().map(length_of).collect()
    }

    /// Runs each pattern once, so that no mistake in it goes unnoticed among the errors of failovers.
    pub(super) fn assert_valid(&self, client: &mut Connection) {
        let mut random = StdRng::seed_from_u64(0);
        for pattern in [SMALL, LARGE_READS, LARGE_WRITES].concat() {
            client.run_all(self.expand(pattern, &mut random).iter().map(|args| args.join(" ")));
        }
    }

    /// A few commands that belong together.
    pub(super) fn choose(&self, random: &mut StdRng) -> Vec<Vec<String>> {
        let patterns = match random.random_range(0..100) {
            0 => LARGE_READS,
            1..4 => LARGE_WRITES,
            _ => SMALL,
        };
        self.expand(patterns.choose(random).expect("a pattern"), random)
    }

    /// A command with a large reply, or with many.
    pub(super) fn choose_large_read(&self, random: &mut StdRng) -> Vec<String> {
        let patterns = if random.random_ratio(1, 4) { &["SUBSCRIBE news"] } else { LARGE_READS };
        self.expand(patterns.choose(random).expect("a pattern"), random).remove(0)
    }

    fn expand(&self, pattern: &str, random: &mut StdRng) -> Vec<Vec<String>> {
        let mut line = pattern
            .replace('@', self.prefix)
            .replace("$type", COLLECTIONS.choose(random).expect("a collection").name)
            .replace("$n", &random.random_range(0..100).to_string())
            .replace("$row", &random.random_range(0..5000).to_string())
            .replace("$text", &text());
        if line.contains("$large") {
            line = line.replace("$large", &"l".repeat(1 << 20));
        }
        line.split("; ").map(|command| command.split(' ').map(str::to_owned).collect()).collect()
    }
}

fn text() -> String {
    "t".repeat(400)
}
