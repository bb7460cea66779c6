//! Invalid requests and failing loads return a clear error. Neither they nor slow clients affect
//! other clients.

use std::env;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::load::herd::Herd;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

/// Time limit for each wait.
const TIMEOUT: Duration = Duration::from_secs(20);

const MIB: u64 = 1024 * 1024;

/// The default number of incomplete requests; `FOREBAY_HERD` overrides it.
const INCOMPLETE: usize = 2_000;

/// Protocol errors with the beginning of their error reply. The server closes the connection after
/// each.
const VIOLATIONS: &[(&[u8], &str)] = &[
    (b"*1\r\n$-5\r\n", "ERR Protocol error: invalid bulk length"),
    (b"*1\r\n$abc\r\n", "ERR Protocol error: invalid bulk length"),
    (b"*2\r\n$3\r\nGET\r\n$536870913\r\n", "ERR Protocol error: invalid bulk length"),
    (b"*2\r\n$3\r\nGET\r\n$99999999999999999999\r\n", "ERR Protocol error: invalid bulk length"),
    (b"*2147483648\r\n", "ERR Protocol error: invalid multibulk length"),
    (b"*x\r\n", "ERR Protocol error: invalid multibulk length"),
    (b"*1\r\n*1\r\n*1\r\n", "ERR Protocol error: expected '$', got '*'"),
    (b"*1\r\n:5\r\n", "ERR Protocol error: expected '$', got ':'"),
    (b"GET 'unbalanced\r\n", "ERR Protocol error: unbalanced quotes in request"),
];

/// Invalid commands with the beginning of their error reply. The connection stays open.
const MISTAKES: &[(&str, &str)] = &[
    ("NOSUCHCOMMAND a b", "ERR unknown command 'NOSUCHCOMMAND', with args beginning with: 'a' 'b'"),
    ("GET", "ERR wrong number of arguments for 'get' command"),
    ("GET a b", "ERR wrong number of arguments for 'get' command"),
    ("MGET", "ERR wrong number of arguments for 'mget' command"),
    ("SET k v EX 0", "ERR invalid expire time in 'set' command"),
    ("SET k v EX abc", "ERR value is not an integer or out of range"),
    ("SET k v NX XX", "ERR syntax error"),
    ("SELECT 99", "ERR DB index is out of range"),
    ("CLIENT NOSUCH", "ERR unknown subcommand 'NOSUCH'"),
    ("INCR text", "ERR value is not an integer or out of range"),
    ("HGET text f", "WRONGTYPE Operation against a key holding the wrong kind of value"),
    ("APPEND hash x", "WRONGTYPE Operation against a key holding the wrong kind of value"),
];

/// Only `--insecure` opens the ports between nodes to other hosts.
#[test]
fn a_warning_names_node_ports_that_are_open_to_other_hosts() {
    let start = |args: &str| {
        let args = args.split_whitespace().map(str::to_owned).collect();
        let options = ForebayOptions { args, bind: Some("0.0.0.0".to_owned()), ..ForebayOptions::default() };
        let mut server = Forebay::start(options).unwrap_or_else(|error| panic!("{error}"));
        let has_started = || server.process().output().contains("accepting connections");
        assert!(eventually(TIMEOUT, has_started), "the node does not log its start");
        server.process().output()
    };
    for (args, warnings) in [("--requirepass secret", 0), ("--requirepass secret --insecure", 1)] {
        let output = start(args);
        assert_eq!(output.matches("demand no proof").count(), warnings, "{output}");
    }
}

#[test]
fn invalid_requests_get_errors_and_do_not_affect_other_clients() {
    let server = Forebay::start(ForebayOptions::default()).unwrap_or_else(|error| panic!("{error}"));
    let mut neighbour = server.connect();
    let mut client = server.connect();
    client.command("SET text words");
    client.command("HSET hash f v");
    for (line, expected) in MISTAKES {
        assert_error(&client.command(line), expected, line);
        assert_eq!(neighbour.command("GET text"), Reply::bulk("words"));
    }
    for (bytes, expected) in VIOLATIONS {
        let shown = bytes.escape_ascii().to_string();
        let mut client = server.connect();
        client.send(bytes).expect("the server reads");
        let raw = client.read_raw().unwrap_or_else(|error| panic!("{shown}: {error}"));
        assert_error(&Reply::parse(&raw), expected, &shown);
        assert!(client.is_closed(), "{shown}: the connection stays open");
        assert_eq!(neighbour.command("GET text"), Reply::bulk("words"));
    }
}

/// Each client sends the same requests, but stops at a different byte. Another client is served
/// meanwhile, and then all requests are completed.
#[test]
fn clients_that_stall_within_a_request_do_not_delay_others() {
    let server = Forebay::start(ForebayOptions::default()).unwrap_or_else(|error| panic!("{error}"));
    let requests = [encode(&["SET", "stalled", "value\r\n with $3\r\n in it"]), encode(&["GET", "stalled"])].concat();
    let mut stalled: Vec<(usize, Connection)> = (1..requests.len()).map(|at| (at, server.connect())).collect();
    for (at, client) in &mut stalled {
        client.send(&requests[..*at]).expect("the server reads");
    }
    let mut worker = server.connect();
    for n in 0..1_000 {
        assert_eq!(worker.command(&format!("SET worked {n}")), Reply::Simple(b"OK".to_vec()));
        assert_eq!(worker.command("GET worked"), Reply::bulk(&n.to_string()));
    }
    for (at, client) in &mut stalled {
        client.send(&requests[*at..]).expect("the server reads");
        let replies = [(); 2].map(|()| Reply::parse(&client.read_raw().expect("a reply")));
        assert_eq!(
            replies,
            [Reply::Simple(b"OK".to_vec()), Reply::bulk("value\r\n with $3\r\n in it")],
            "stopped at {at}"
        );
    }
    println!("{} clients stalled, each at a different byte, while another client made 2,000 requests", stalled.len());
}

/// A header can announce 512 MiB. The server must allocate memory only for bytes that have arrived.
#[test]
fn announced_lengths_allocate_no_memory() {
    let mut server = Forebay::start(ForebayOptions::default()).unwrap_or_else(|error| panic!("{error}"));
    server.connect().command("PING");
    let before = server.process().resident_bytes();
    let arrived = [b"*1000000\r\n$536870912\r\n".as_slice(), &[b'x'; 4096]].concat();
    let mut strangers: Vec<Connection> = (0..100).map(|_| server.connect()).collect();
    for stranger in &mut strangers {
        stranger.send(&arrived).expect("the server reads");
    }
    await_clients(&server, strangers.len() + 1);
    let grown = server.process().resident_bytes().saturating_sub(before);
    println!("100 clients that each announce an argument of 512 MiB: {} KiB more", grown / 1024);
    assert!(grown < 24 * MIB, "{grown} bytes more");
}

#[test]
fn incomplete_requests_use_little_memory() {
    let size = env::var("FOREBAY_HERD").ok().and_then(|size| size.parse().ok()).unwrap_or(INCOMPLETE);
    let mut server = start_with(&["--maxclients", "15000"]);
    let mut herd = Herd::gather(server.address(), size);
    let idle = server.process().resident_bytes();
    herd.send(b"*2\r\n$3\r\nGET\r\n$4\r\nhal");
    let mut worker = server.connect();
    for n in 0..100 {
        worker.command(&format!("SET half {n}"));
    }
    let grown = server.process().resident_bytes().saturating_sub(idle);
    println!("{size} incomplete requests: {} bytes more for each", grown / size as u64);
    herd.send(b"f\r\n");
    let right = herd.read().into_iter().filter(|reply| *reply == Reply::bulk("99")).count();
    assert_eq!(right, size, "correct replies after the requests were completed");
    assert!(grown / (size as u64) < 4 * 1024, "{grown} bytes more");
}

/// If a client does not read its replies, they fill its socket and one buffer. Then the server
/// stops reading requests from this client.
#[test]
fn unread_replies_use_bounded_memory() {
    const DEAF: usize = 20;
    const REQUESTS: usize = 2_000;
    let mut server = Forebay::start(ForebayOptions::default()).unwrap_or_else(|error| panic!("{error}"));
    let mut worker = server.connect();
    let value = "v".repeat(MIB as usize);
    worker.call(&["SET", "large", &value]).expect("a reply");
    let before = server.process().resident_bytes();
    let deaf: Vec<Connection> = (0..DEAF)
        .map(|_| {
            let mut client = server.connect();
            client.send(&encode(&["GET", "large"]).repeat(REQUESTS)).expect("the server reads some of it");
            client
        })
        .collect();
    for _ in 0..50 {
        assert_eq!(worker.call(&["STRLEN", "large"]).expect("a reply"), format!(":{MIB}\r\n").into_bytes());
    }
    let grown = server.process().resident_bytes().saturating_sub(before);
    println!("{DEAF} clients that do not read {} GiB of replies: {} KiB more", DEAF * REQUESTS / 1024, grown / 1024);
    assert!(grown < 64 * MIB, "{grown} bytes more");
    drop(deaf);
    assert!(eventually(TIMEOUT, || clients(&mut worker) == 1), "closed connections are still listed");
}

#[test]
fn a_client_beyond_maxclients_gets_an_error() {
    let server = start_with(&["--maxclients", "10"]);
    // The connection by which `Forebay::start` waited for the server may still count as a client.
    let mut admitted: Vec<Connection> = Vec::new();
    let ten_are_in = || {
        let mut client = server.connect();
        if client.call(&["PING"]).is_ok_and(|raw| raw == b"+PONG\r\n") {
            admitted.push(client);
        }
        admitted.len() == 10
    };
    assert!(eventually(TIMEOUT, ten_are_in), "fewer than ten clients are accepted");
    let mut refused = server.connect();
    let raw = refused.read_raw().unwrap_or_else(|error| panic!("no error reply: {error}"));
    assert_eq!(Reply::parse(&raw), Reply::Error(b"ERR max number of clients reached".to_vec()));
    assert!(refused.is_closed());
    admitted.pop();
    let is_admitted = || server.connect().call(&["PING"]).is_ok_and(|raw| raw == b"+PONG\r\n");
    assert!(eventually(TIMEOUT, is_admitted), "no client is accepted although one has left");
}

/// The load of `slow:N` takes N seconds.
const SLOW_GROUP: &str = r#"
[[group]]
name = "slow"
key = "slow:{seconds}"
load = "SELECT 'slept ' || $1::float8::text || coalesce(pg_sleep($1::float8)::text, '')"
as = "string"
"#;

/// The setting `timeout`, in seconds.
const IDLE_TIMEOUT: usize = 2;

#[test]
fn timeout_closes_idle_clients_but_not_subscribed_or_waiting_ones() {
    let database = Database::start("");
    let server = Forebay::with_database(&database, SLOW_GROUP, &["--origin-load-timeout", "20s"]);
    let [mut admin, mut idle, mut subscribed, mut waiting] = [(); 4].map(|()| server.connect());
    let value = "v".repeat(32 * MIB as usize);
    assert_eq!(admin.call(&["SET", "large", &value]).expect("a reply"), b"+OK\r\n");
    assert_eq!(idle.command("PING"), Reply::Simple(b"PONG".to_vec()));
    subscribed.command("SUBSCRIBE __redis__:invalidate");
    waiting.send(&encode(&["GET", &format!("slow:{}", 2 * IDLE_TIMEOUT)])).expect("the server reads it");
    let mut reading = TcpStream::connect(server.address()).expect("a connection");
    reading.write_all(&encode(&["GET", "large"])).expect("the server reads it");
    assert_eq!(admin.command(&format!("CONFIG SET timeout {IDLE_TIMEOUT}")), Reply::ok());

    // This client reads its reply for longer than the timeout.
    let mut part = vec![0; MIB as usize];
    for _ in 0..32 {
        reading.read_exact(&mut part).expect("a client that reads is not idle");
        thread::sleep(Duration::from_secs(2 * IDLE_TIMEOUT as u64) / 32);
    }
    let slept = Reply::parse(&waiting.read_raw().expect("a client that waits for a load is not idle"));
    assert_eq!(slept, Reply::bulk(&format!("slept {}", 2 * IDLE_TIMEOUT)));
    assert!(idle.is_closed());
    assert!(!subscribed.has_been_closed(), "a subscribed client is not idle");
}

const SCHEMA: &str = "
CREATE TABLE things (id int PRIMARY KEY, body text, raw bytea);
INSERT INTO things VALUES (1, 'one', '\\x00ff0d0a'), (2, NULL, NULL), (3, E'three\\r\\nlines', '\\x');
CREATE TABLE twins (id int, body text);
INSERT INTO twins VALUES (1, 'a'), (1, 'b'), (2, 'alone');
CREATE TABLE vanishing (id int, body text);
CREATE FUNCTION refuse(id int) RETURNS text LANGUAGE plpgsql AS
    $$ BEGIN IF id = 13 THEN RAISE EXCEPTION E'bad\\r\\n+OK\\r\\nluck'; END IF; RETURN 'fine ' || id; END $$;
";

const GROUPS: &str = r#"
[[group]]
name = "text"
key = "text:{id}"
load = "SELECT body FROM things WHERE id = $1"
as = "string"

[[group]]
name = "raw"
key = "raw:{id}"
load = "SELECT raw FROM things WHERE id = $1"
as = "string"

[[group]]
name = "fields"
key = "fields:{id}"
load = "SELECT body, raw FROM things WHERE id = $1"
as = "hash"

[[group]]
name = "document"
key = "document:{id}"
load = "SELECT * FROM things WHERE id = $1"
as = "json"

[[group]]
name = "twin"
key = "twin:{id}"
read_only = false
load = "SELECT body FROM twins WHERE id = $1"
as = "string"

[[group]]
name = "named"
key = "named:{name}"
load = "SELECT 'name ' || body FROM things WHERE body = $1"
as = "string"

[[group]]
name = "refused"
key = "refused:{id}"
load = "SELECT refuse($1)"
as = "string"

[[group]]
name = "vanishing"
key = "vanishing:{id}"
load = "SELECT body FROM vanishing WHERE id = $1"
as = "string"
"#;

#[test]
fn a_failing_load_returns_its_error_and_affects_no_other_key() {
    let database = Database::start(SCHEMA);
    let server = Forebay::with_database(&database, GROUPS, &[]);
    let mut client = server.connect();
    let lines = [
        ("GET text:1", Reply::bulk("one")),
        ("GET text:2", Reply::NilBulk),
        ("GET text:3", Reply::bulk("three\r\nlines")),
        ("GET raw:1", Reply::Bulk(b"\x00\xff\r\n".to_vec())),
        ("GET raw:2", Reply::NilBulk),
        ("GET raw:3", Reply::bulk("")),
        ("HGET fields:1 raw", Reply::Bulk(b"\x00\xff\r\n".to_vec())),
        ("GET document:1", Reply::bulk(r#"{"id":1,"body":"one","raw":"AP8NCg=="}"#)),
        ("HLEN fields:2", Reply::Integer(0)),
        ("GET twin:2", Reply::bulk("alone")),
        ("GET named:one", Reply::bulk("name one")),
        (r#"GET "named:\xff\xfe""#, Reply::NilBulk),
        (r#"GET "named:one\x00""#, Reply::NilBulk),
        ("GET \"named:one' OR 'a' = 'a\"", Reply::NilBulk),
        ("GET refused:1", Reply::bulk("fine 1")),
    ];
    for (line, expected) in lines {
        assert_eq!(client.command(line), expected, "{line}");
    }
    for (line, words) in [
        ("GET twin:1", "ORIGINERR group 'twin': "),
        ("GET refused:13", "ORIGINERR group 'refused': "),
        ("INCR twin:1", "ORIGINERR group 'twin': "),
        ("EXISTS twin:1", "ORIGINERR group 'twin': "),
    ] {
        // Twice, because an error must not be cached. A line break in the database's message must
        // not end the reply early.
        for _ in 0..2 {
            let reply = client.command(line);
            println!("{line} -> {reply}");
            assert_error(&reply, words, line);
        }
    }
    a_bad_key_of_a_batch_fails_alone(&server);
    a_table_that_goes_and_comes_back(&database, &mut client);
}

/// Several keys are loaded by one query. Only the key that makes the query fail returns an error.
fn a_bad_key_of_a_batch_fails_alone(server: &Forebay) {
    let asking: Vec<_> = (10..20)
        .map(|id| {
            let mut client = server.connect();
            thread::spawn(move || (id, client.command(&format!("GET refused:{id}"))))
        })
        .collect();
    for client in asking {
        match client.join().expect("a client does not panic") {
            (13, reply) => assert_error(&reply, "ORIGINERR ", "the bad key"),
            (id, reply) => assert_eq!(reply, Reply::bulk(&format!("fine {id}"))),
        }
    }
}

fn a_table_that_goes_and_comes_back(database: &Database, client: &mut Connection) {
    assert_eq!(client.command("GET vanishing:1"), Reply::NilBulk);
    database.sql("DROP TABLE vanishing");
    assert_error(&client.command("GET vanishing:2"), "ORIGINERR group 'vanishing': ", "a dropped table");
    database.sql("CREATE TABLE vanishing (id int, body varchar(20)); INSERT INTO vanishing VALUES (3, 'back')");
    let is_back = || client.command("GET vanishing:3") == Reply::bulk("back");
    assert!(eventually(TIMEOUT, is_back), "the table that was created again is not used");
}

fn start_with(args: &[&str]) -> Forebay {
    let args = args.iter().map(ToString::to_string).collect();
    Forebay::start(ForebayOptions { args, ..ForebayOptions::default() }).unwrap_or_else(|error| panic!("{error}"))
}

fn assert_error(reply: &Reply, beginning: &str, of: &str) {
    let is_expected = matches!(reply, Reply::Error(words) if words.starts_with(beginning.as_bytes()));
    assert!(is_expected, "{of}: expected -{beginning}…, got {reply}");
}

/// Waits until this many clients are connected and the server has read their input.
fn await_clients(server: &Forebay, count: usize) {
    let mut observer = server.connect();
    let is_taken_in = |line: &&str| line.contains("name=") && !line.contains("qbuf=0 ");
    assert!(
        eventually(TIMEOUT, || {
            let reply = observer.command("CLIENT LIST");
            let text = String::from_utf8_lossy(reply.text().unwrap_or_default()).into_owned();
            text.lines().filter(is_taken_in).count() >= count
        }),
        "the server has not read the input of {count} clients"
    );
}

fn clients(observer: &mut Connection) -> usize {
    let reply = observer.command("CLIENT LIST");
    String::from_utf8_lossy(reply.text().unwrap_or_default()).lines().count()
}
