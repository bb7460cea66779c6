//! Scripts on the keys of groups: which keys are loaded, and when a script starts again.

use forebay_redis_tests::database::Database;
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

use crate::postgres::feeds::sync::SYNC;

#[test]
fn keys_are_loaded_before_the_first_write_and_never_after_it() {
    let database = Database::start(&products::table(200));
    let node = Forebay::with_database(&database, &products::group(""), &[]);
    let (mut client, mut subscriber) = (node.connect(), node.connect().subscribed("SUBSCRIBE runs"));
    let mut eval = |script: &str, keys: &str| client.command(&format!("EVAL \"{script}\" {keys}"));

    let count_and_read = "redis.call('incr', 'runs') return redis.call('get', ARGV[1])";
    assert_eq!(eval(count_and_read, "1 product:1 product:1"), Reply::bulk("product 1"));
    assert_eq!(eval(count_and_read, "0 product:1"), Reply::bulk("product 1"), "the key is cached");
    let refused = eval(count_and_read, "0 product:2");
    assert!(refused.words().contains("product:2") && refused.words().contains("after a write"), "{refused}");

    let read_and_count = "redis.call('publish', 'runs', ARGV[1]) local n = 0 \
                          for id = ARGV[1], ARGV[2] do n = n + #select(2, pcall(redis.call, 'get', 'product:' .. id)) end \
                          return {n, redis.call('incr', 'runs')}";
    assert_eq!(eval(read_and_count, "0 10 29").to_string(), "[:200, :4]");
    assert_eq!(eval(read_and_count, "0 30 30").to_string(), "[:10, :5]");
    assert_eq!(
        [subscriber.next_message(), subscriber.next_message()],
        ["runs 10", "runs 30"],
        "a discarded run has published"
    );

    assert!(eval("return redis.call('get', 'product:999')", "0").is_nil());
    let look_and_read = "redis.call('object', 'encoding', ARGV[1]) return redis.call('get', ARGV[1])";
    assert_eq!(eval(look_and_read, "0 product:4"), Reply::bulk("product 4"), "OBJECT loads nothing");
    let too_many = eval("for id = 40, 200 do redis.call('get', 'product:' .. id) end", "0");
    assert!(too_many.words().contains("at most 128 undeclared keys"), "{too_many}");

    for command in ["MULTI", "GET runs", "EVAL \"return redis.call('get', 'product:3')\" 0", "INCR runs"] {
        client.command(command);
    }
    assert_eq!(client.command("EXEC").to_string(), r#"["5", "product 3", :6]"#);

    client.command("SELECT 1");
    let refused = client.command("EVAL \"redis.call('select', 0) return redis.call('get', KEYS[1])\" 1 product:5");
    assert!(refused.words().contains("call the script in database 0"), "{refused}");
}

#[test]
fn undeclared_key_with_current_reads_has_each_commit() {
    let database = Database::start(&products::table(1));
    let node = Forebay::with_database(&database, &products::invalidated_group("reads = \"current\""), &[]);
    let mut client = node.connect();
    client.await_reply(SYNC, &Reply::ok());
    for turn in 0..50 {
        database.sql(&format!("UPDATE products SET name = '{turn}'"));
        assert_eq!(client.command("EVAL \"return redis.call('get', 'product:1')\" 0"), Reply::bulk(&turn.to_string()));
    }
    let refused = client.command("EVAL \"redis.call('set', 'k', 1) return redis.call('get', 'product:1')\" 0");
    assert!(refused.words().contains("must declare the key"), "{refused}");
}

#[test]
fn keys_that_are_written_to_the_database_can_only_be_read() {
    let database = Database::start(&products::table(2));
    let group = products::group("write = \"through\"\nsave = \"UPDATE products SET name = $2 WHERE id = $1\"");
    let node = Forebay::with_database(&database, &group, &[]);
    let mut client = node.connect();
    for keys in ["1 product:1", "0"] {
        assert_eq!(
            client.command(&format!("EVAL \"return redis.call('get', 'product:1')\" {keys}")),
            Reply::bulk("product 1")
        );
        let refused = client.command(&format!("EVAL \"return redis.call('set', 'product:1', 'lost')\" {keys}"));
        assert!(refused.words().contains("whose group is written to the origin"), "{refused}");
    }
    assert_eq!(client.command("GET product:1"), Reply::bulk("product 1"));
}
