//! The console's JSON API at a single node. `browser` has the tests with a browser.

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::http;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

const GROUP: &str = "[[group]]\nname = 'users'\nkey = 'users:{id}'\nload = 'SELECT $1'\nas = 'string'\n";

#[test]
fn a_look_at_a_key_neither_loads_it_nor_counts_as_a_use() {
    let node = start("--maxmemory-policy allkeys-lfu");
    let mut client = node.connect();
    assert!(view(&node, "key?key=users:1").contains("\"value\":null"));
    assert_eq!(number(&view(&node, "groups"), "queries"), 0);
    client.command("SET plain value");
    let frequency = client.command("OBJECT FREQ plain");
    client.command("CONFIG RESETSTAT");
    assert!(view(&node, "key?key=plain").contains("[[\"value\"]]"));
    assert_eq!(view(&node, "keys"), r#"{"keys":["plain"],"cursor":null}"#);
    assert_eq!(client.figure("stats", "total_commands_processed"), 1);
    assert_eq!(client.figure("stats", "keyspace_hits"), 0);
    // The first use always raises the counter. A new minute can lower it.
    let (Reply::Integer(before), Reply::Integer(after)) = (frequency, client.command("OBJECT FREQ plain")) else {
        panic!("the key has no counter");
    };
    assert!(after <= before, "{before} has become {after}");
    assert!(view(&node, "key?key=users:1&load=1").contains("[[\"1\"]]"));
}

#[test]
fn every_key_of_a_cold_pipeline_is_one_miss_of_its_group() {
    let node = start("");
    let reads: Vec<_> = (0..8).map(|id| vec!["GET".to_owned(), format!("users:{id}")]).collect();
    for _ in 0..2 {
        node.connect().pipeline(&reads).expect("replies");
    }
    let groups = view(&node, "groups");
    assert_eq!(["reads", "misses", "keys"].map(|name| number(&groups, name)), [16, 8, 8], "{groups}");
}

#[test]
fn many_keys_are_estimated_until_all_are_counted() {
    let node = start("");
    node.connect().command("DEBUG POPULATE 20000 users");
    node.connect().command("DEBUG POPULATE 10000 other");
    let first = view(&node, "groups");
    assert!(first.contains("\"coverage\":0.5") && number(&first, "keys").abs_diff(20_000) < 500, "{first}");
    let is_exact = |groups: String| groups.contains("\"coverage\":1.0") && number(&groups, "keys") == 20_000;
    assert!(eventually(TIMEOUT, || is_exact(view(&node, "groups"))));
}

#[test]
fn bad_requests_and_disabled_commands_are_refused() {
    let (open, strict) = (start(""), start("--disable-commands get,scan,slowlog,forebay.groups"));
    for (node, status, paths) in [
        (&open, 400, &["key", "key?key=a&db=999", "keys?cursor=x", "overview?since=now"][..]),
        (&open, 404, &["nothing", "keys?group=nothing"]),
        (&open, 200, &["overview?since=-9223372036854775808", "keys?cursor=18446744073709551615"]),
        (&strict, 403, &["key?key=a", "keys", "groups"]),
    ] {
        for path in paths {
            assert_eq!(node.http_status(&format!("/api/console/{path}")), Some(status), "{path}");
        }
    }
    let shows_slow_log = |node: &Forebay| {
        node.connect().command("CONFIG SET slowlog-log-slower-than 0");
        node.connect().command("ECHO private");
        view(node, "trouble").contains("private")
    };
    assert_eq!([&open, &strict].map(shows_slow_log), [true, false]);
}

#[test]
fn a_node_that_joins_without_the_database_is_reported() {
    let first = start("--copies 1");
    let args = vec![format!("--join=127.0.0.1:{}", first.ports().peer)];
    let mut second = Forebay::start(ForebayOptions { args, ..ForebayOptions::default() }).expect("it starts");
    let problem = "Node 2 has no groups, so it cannot serve the rows of its slots";
    assert!(eventually(TIMEOUT, || view(&first, "overview").contains(problem)));
    assert!(eventually(TIMEOUT, || second.process().output().contains(problem)));
}

fn start(args: &str) -> Forebay {
    let mut options = ForebayOptions::in_front_of("sqlite://users.db?mode=rwc", GROUP);
    options.args.extend(args.split_whitespace().map(str::to_owned));
    Forebay::start(options).expect("it starts")
}

fn view(node: &Forebay, path: &str) -> String {
    http::request(loopback(node.ports().http), "GET", &format!("/api/console/{path}"), "").expect("a response").body
}

/// The first field with this name.
fn number(json: &str, name: &str) -> u64 {
    let digits = json.split_once(&format!("\"{name}\":")).and_then(|(_, rest)| rest.split([',', '}']).next());
    digits.and_then(|digits| digits.parse().ok()).unwrap_or_else(|| panic!("no {name} in {json}"))
}
