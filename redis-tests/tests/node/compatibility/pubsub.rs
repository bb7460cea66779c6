//! Keyspace notifications, and the limits of pub/sub on one node. `cases/pubsub.cases` has the
//! commands.

use forebay_redis_tests::connection::{Connection, Protocol};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Target;

/// Each command that writes, with and without an effect.
const COMMANDS: &str = "\
SET a 1|SET a 2 NX|SET a 2 EX 100|SETEX b 100 1|PSETEX b 100000 1|SETNX c 1|GETSET c 2|MSET a 1 d 2|MSETNX e 1 f 2|APPEND a 1
SETRANGE a 0 2|INCR a|DECR a|INCRBY a 2|DECRBY a 2|INCRBYFLOAT a 1|GETEX a|GETEX a EX 100|GETEX a PERSIST|GETDEL f|GETEX e PXAT 1
SETBIT bits 1 1|BITFIELD bits SET u8 0 7|BITFIELD bits GET u8 0|BITOP NOT e bits|GET none|MGET a none|EXISTS none|LLEN a
EXPIRE a 100|PEXPIRE a 100000|EXPIREAT a 33177117420|PERSIST a|PERSIST a|PEXPIREAT a 1|DEL b none c|UNLINK e|RENAME d e|COPY e f
HSET h a 1|HMSET h b 1|HSETNX h c 1|HSETNX h c 2|HINCRBY h a 1|HINCRBYFLOAT h a 1|HDEL h none|HDEL h a b c
RPUSH l 1 2 3 4 5 6 7|LPUSH l 0|LPUSHX l 0|RPUSHX l 8|LPOP l|RPOP l 1|LSET l 0 9|LINSERT l BEFORE 9 8|LREM l 0 8|LTRIM l 1 -1
SORT l STORE sorted|RPOPLPUSH l m|LMOVE m l LEFT RIGHT|LMPOP 1 l RIGHT|BLPOP l 0|BLMOVE l m LEFT LEFT 0|LTRIM l 1 0
SADD s a b c|SADD s a|SADD t z|SMOVE s t a|SREM s b|SUNIONSTORE u s t|SDIFFSTORE u t s|SINTERSTORE u s t|SPOP s
ZADD z 1 a 2 b 3 c 4 d 5 e 6 f 7 g 8 h|ZADD z 1 a|ZADD z INCR 1 h|ZINCRBY z 1 h|ZUNIONSTORE y 1 z|ZINTERSTORE y 1 z|ZRANGESTORE y z 0 1
ZDIFFSTORE y 2 z z|ZREM z a|ZPOPMIN z|ZPOPMAX z|ZMPOP 1 z MIN|BZPOPMAX z 0|ZREMRANGEBYRANK z 0 0|ZREMRANGEBYSCORE z 5 5|ZREMRANGEBYLEX z - +
XADD x 1 f v|XADD x MAXLEN 1 2 f v|XADD x 3 f v|XGROUP CREATE x g 0|XREADGROUP GROUP g one STREAMS x >|XCLAIM x g two 0 2|XACK x g 2
XGROUP CREATECONSUMER x g three|XGROUP DELCONSUMER x g one|XGROUP SETID x g 0|XGROUP DESTROY x g|XDEL x 2|XTRIM x MAXLEN 0|XSETID x 9
PFADD p|PFADD p a|PFADD p a|PFCOUNT p|PFCOUNT none|PFADD q|PFMERGE q p|PFDEBUG TODENSE q|PFADD q b|GEOADD g 1 1 a|GEOADD g 1 1 a|GEOPOS none a
GEORADIUS g 1 1 1 km|GEORADIUS g 1 1 1 km STORE near|GEOSEARCHSTORE near g FROMMEMBER a BYBOX 1 1 m|GEORADIUS g 0 0 1 m STORE near
MULTI|SET a 1|DEL a|EXEC|CONFIG SET notify-keyspace-events KEA|MOVE e 1|COPY f f DB 1";

#[test]
fn expired_and_evicted_keys_are_announced() {
    let server = Target::Forebay.start();
    let (mut client, mut subscriber) = (server.connect(), server.connect().subscribed("PSUBSCRIBE *"));
    client.command("CONFIG SET notify-keyspace-events Exe");
    client.command("SET session 1 PX 1");
    assert_eq!(subscriber.next_message(), "__keyevent@0__:expired session");
    client.command("SET page 1");
    assert_eq!(client.command("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1"), Reply::ok());
    assert_eq!(subscriber.next_message(), "__keyevent@0__:evicted page");
}

#[test]
fn subscriber_that_never_reads_is_disconnected_and_costs_only_itself() {
    let server = Target::Forebay.start();
    let mut publisher = server.connect();
    publisher.command(r#"CONFIG SET client-output-buffer-limit "pubsub 1mb 0 0""#);
    let [mut reading, _idle] = [(); 2].map(|()| server.connect().subscribed("SUBSCRIBE news"));
    let mut blocked = server.connect();
    blocked.speak(Protocol::Resp3);
    let mut blocked = blocked.subscribed("SUBSCRIBE news");
    blocked.begin("BLPOP none 0");
    // The kernel's buffers take some megabytes first.
    for number in 0..400 {
        let message = format!("{number} {}", "x".repeat(100_000));
        publisher.call(&["PUBLISH", "news", &message]).expect("a reply");
        assert!(reading.next_message() == format!("news {message}"));
    }
    publisher.await_reply("PUBLISH news last", &Reply::Integer(1));
}

#[test]
fn many_channels_and_a_pattern_that_backtracks_leave_nothing_behind() {
    const CHANNELS: usize = 50_000;
    let server = Target::Forebay.start();
    let (mut client, mut subscriber) =
        (server.connect(), server.connect().subscribed(&format!("PSUBSCRIBE {}b", "a*".repeat(500))));
    subscribe_to_numbers(&mut subscriber, CHANNELS);
    assert_eq!(client.figure("stats", "pubsub_channels"), CHANNELS as u64);
    assert_eq!(client.command(&format!("PUBLISH {} hello", "a".repeat(10_000))), Reply::Integer(0));
    assert_eq!(client.command("PUBLISH 49999 hello"), Reply::Integer(1));
    drop(subscriber);
    client.await_reply("PUBSUB NUMPAT", &Reply::Integer(0));
    assert_eq!(client.figure("stats", "pubsub_channels"), 0);
}

fn subscribe_to_numbers(subscriber: &mut Connection, count: usize) {
    let requests: Vec<_> = (0..count).map(|number| vec!["SUBSCRIBE".to_owned(), number.to_string()]).collect();
    subscriber.pipeline(&requests).expect("all confirmations");
}

mod ecosystem {
    use super::*;

    #[test]
    fn each_command_has_the_keyspace_events_of_redis_server() {
        let [expected, found] = [Target::Redis, Target::Forebay].map(|target| {
            let server = target.start();
            let (mut client, mut subscriber) = (server.connect(), server.connect().subscribed("PSUBSCRIBE *"));
            assert_eq!(client.command("CONFIG SET notify-keyspace-events KEAnm"), Reply::ok());
            let events_of = |command| {
                client.command(command);
                server.connect().command("PUBLISH the end");
                let events =
                    std::iter::repeat_with(|| subscriber.next_message()).take_while(|event| event != "the end");
                (command, events.collect::<Vec<_>>())
            };
            COMMANDS.split(['|', '\n']).map(events_of).collect::<Vec<_>>()
        });
        let different: Vec<_> = expected.iter().zip(&found).filter(|(expected, found)| expected != found).collect();
        assert!(different.is_empty(), "redis-server and Forebay: {different:#?}");
    }
}
