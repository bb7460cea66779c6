//! Scripts on one node: atomicity, limits and messages. `cases/scripts.cases` has the commands.

use std::thread;

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, Target};

fn start(args: &[&str]) -> Forebay {
    let args = args.iter().map(ToString::to_string).collect();
    Forebay::start(ForebayOptions { args, ..ForebayOptions::default() }).expect("the node starts")
}

#[test]
fn undeclared_keys_change_atomically_also_in_a_transaction() {
    let node = start(&["--threads", "4"]);
    let increment = "EVAL \"for i = 1, 9 do redis.call('set', i, (redis.call('get', i) or 0) + 1) end\" 0";
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut client = node.connect();
                for _ in 0..200 {
                    for command in [increment, "MULTI", "GET 1", increment, "GET 9"] {
                        client.command(command);
                    }
                    let replies = client.command("EXEC");
                    let [before, _, after] = replies.items().expect("replies") else { panic!("{replies}") };
                    assert_eq!(before.words().parse::<u32>().map(|before| before + 1), after.words().parse());
                }
            });
        }
    });
    assert_eq!(node.connect().command("MGET 1 5 9").to_string(), r#"["1600", "1600", "1600"]"#);
}

#[test]
fn busy_node_answers_old_and_new_clients_under_load() {
    let node = start(&["--threads", "3"]);
    let mut operator = node.connect();
    operator.command("CONFIG SET busy-reply-threshold 10");
    let mut waiting = node.connect();
    waiting.begin("BLPOP jobs 0");
    assert!(eventually(TIMEOUT, || operator.figure("clients", "blocked_clients") == 1));
    for _ in 0..5 {
        let mut writers: Vec<_> = (0..12).map(|_| node.connect()).collect();
        let mut script = node.connect();
        operator.command("DEL n");
        for (number, writer) in writers.iter_mut().enumerate() {
            if number == 4 {
                script.begin("EVAL 'while true do pcall(function() while true do end end) end' 0");
            }
            writer.begin("INCR n");
        }
        assert!(eventually(TIMEOUT, || operator.command("PING").is_error("BUSY")));
        assert!((0..6).all(|_| node.connect().command("GET k").is_error("BUSY")));
        assert!(operator.command("WATCH k").is_error("BUSY"));
        assert_eq!(node.http_status("/api?key=k"), Some(503));
        assert!(operator.command("FUNCTION KILL").is_error("BUSY"));
        assert_eq!(operator.command("SCRIPT KILL"), Reply::ok());
        assert!(script.next_reply().words().contains("killed by user"));
        let written =
            writers.iter_mut().map(|writer| writer.next_reply()).filter(|reply| !reply.is_error("BUSY")).count();
        assert_eq!(operator.command("INCRBY n 0"), Reply::Integer(written as i64), "a refused write has run");
    }
    operator.command("EVAL \"redis.call('rpush', 'jobs', 'one')\" 0");
    assert_eq!(waiting.next_reply().to_string(), r#"["jobs", "one"]"#);
}

/// The requests arrive early in the stall. Later, each worker gets stuck, because its keys expire.
#[test]
fn request_that_waits_for_a_script_gets_busy_although_its_worker_is_stuck() {
    let node = start(&["--threads", "3"]);
    let mut clients = [(); 3].map(|()| node.connect());
    let mut script = node.connect();
    script.command("CONFIG SET busy-reply-threshold 1000");
    script.command("EVAL \"for i = 1, 999 do redis.call('set', i, i, 'px', 500) end\" 0");
    script.begin("EVAL 'while true do end' 0");
    thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| assert!(eventually(TIMEOUT, || client.command("PING").is_error("BUSY"))));
        }
    });
    assert_eq!(clients[0].command("SCRIPT KILL"), Reply::ok());
}

#[test]
fn greedy_scripts_get_an_error_and_evict_no_key() {
    let node = start(&["--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = node.connect();
    client.command("SET kept 1");
    for greedy in [
        "local t = {} while true do t[#t + 1] = string.rep('x', 1000) .. #t end",
        "local s = string.rep('x', 1e5) while true do redis.call('publish', 'news', s) end",
        "local t = {} t[1], t[2] = t, t return t",
        "redis.call('setrange', 'big', 5e6, 'x') local t = {} for i = 1, 7000 do t[i] = 'big' end redis.call('mget', unpack(t))",
    ] {
        let reply = client.command(&format!("EVAL \"{greedy}\" 0"));
        assert!(reply.words().contains("not enough memory"), "{greedy}: {reply}");
        assert_eq!(client.command("GET kept"), Reply::bulk("1"));
    }
    let reply =
        client.command("EVAL \"local s = string.rep('x', 1e5) while true do redis.call('rpush', 'l', s) end\" 0");
    assert!(reply.words().contains("Its writes so far are kept"), "{reply}");
}

#[test]
fn scripts_cannot_call_disabled_or_internal_commands() {
    let node = start(&["--disable-commands", "keys"]);
    for (command, words) in [
        ("'keys', '*'", "--disable-commands"),
        ("'forebay.exec', 1, 'k', 'r', ''", "Unknown Redis command"),
        ("'forebay.sync'", "not allowed from script"),
        ("'swapdb', 0, 1", "not allowed from script"),
    ] {
        let reply = node.connect().command(&format!("EVAL \"return redis.call({command})\" 0"));
        assert!(reply.words().contains(words), "{command}: {reply}");
    }
}

#[test]
fn commands_of_a_script_have_their_own_events() {
    for target in [Target::Redis, Target::Forebay] {
        let server = target.start();
        let (mut client, mut subscriber) = (server.connect(), server.connect().subscribed("PSUBSCRIBE *"));
        client.command("CONFIG SET notify-keyspace-events EA");
        client.command(
            "EVAL \"redis.call('set', 'a', 1) redis.call('del', 'a') redis.call('publish', 'the', 'end')\" 1 b",
        );
        for message in ["__keyevent@0__:set a", "__keyevent@0__:del a", "the end"] {
            assert_eq!(subscriber.next_message(), message);
        }
    }
}

#[test]
fn unpack_has_the_limit_of_redis_by_default() {
    let node = start(&["--threads", "1"]);
    let unpack = |count: i64| {
        let script = "local t = {} for i = 1, tonumber(ARGV[1]) do t[i] = i end return select('#', unpack(t))";
        node.connect().command(&format!("EVAL \"{script}\" 0 {count}"))
    };
    assert_eq!(unpack(7999), Reply::Integer(7999));
    assert!(unpack(8000).words().contains("too many results to unpack"));
    assert_eq!(node.connect().command("CONFIG SET lua-unpack-limit 0"), Reply::ok());
    assert_eq!(unpack(20_000), Reply::Integer(20_000));
}

#[test]
fn a_variable_named_arg_keeps_its_value_and_a_long_fraction_gets_a_hint() {
    let node = start(&[]);
    let run = |script: &str| node.connect().command(&format!("EVAL \"{script}\" 0"));
    assert_eq!(run("local arg = {arg = 7} return (function(...) return arg.arg end)('arg')"), Reply::Integer(7));
    assert_eq!(run("return (function(arg, ...) return arg.arg end)({arg = 7}, 1)"), Reply::Integer(7));
    assert!(run("return redis.call('incrby', 'n', '' .. 4.35 * 100)").words().contains("write tostring(number)"));
    assert!(!run("return redis.call('incrby', 'n', '4.35')").words().contains("tostring"));
    assert_eq!(run("return redis.call('incrby', 'n', tostring(4.35 * 100))"), Reply::Integer(435));
}
