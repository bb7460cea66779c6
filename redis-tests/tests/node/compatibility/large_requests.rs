//! Requests that are at least ten times as large as usual.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use forebay_redis_tests::connection::encode;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

/// Time limit for each read and write.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Some clients send a whole pipeline before they read the first reply. If the node read no
/// requests while replies are unsent, both sides would wait for ever.
#[test]
fn a_client_can_send_a_whole_pipeline_before_it_reads_a_reply() {
    const REQUESTS: usize = 100_000;
    let server = Forebay::start(ForebayOptions::default()).unwrap_or_else(|error| panic!("{error}"));
    let value = "v".repeat(100);
    assert_eq!(server.connect().command(&format!("SET key {value}")), Reply::ok());
    let mut client = TcpStream::connect(server.address()).expect("it accepts connections");
    client.set_write_timeout(Some(TIMEOUT)).expect("a socket");
    client.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    client.write_all(&encode(&["GET", "key"]).repeat(REQUESTS)).expect("the node reads the whole pipeline");
    let reply = format!("$100\r\n{value}\r\n").into_bytes();
    let mut replies = vec![0; reply.len() * REQUESTS];
    client.read_exact(&mut replies).expect("the node answers the whole pipeline");
    assert!(replies.chunks(reply.len()).all(|one| one == reply));
}

/// A client reads no replies until the buffers of both sockets are full, and the node waits in the
/// middle of its last reply. A request that arrives then must be answered although the client sends
/// nothing more.
#[test]
fn a_request_that_arrives_while_a_reply_is_written_is_answered() {
    const SIZE: usize = 100_000;
    let server = Forebay::start(ForebayOptions::default()).unwrap_or_else(|error| panic!("{error}"));
    let mut other = server.connect();
    other.command(&format!("SET key {}", "v".repeat(SIZE)));
    let mut client = TcpStream::connect(server.address()).expect("it accepts connections");
    client.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    let mut state = || {
        let clients = other.command("CLIENT LIST").words();
        let line = clients.lines().find(|line| line.contains(" cmd=get ")).unwrap_or_default().to_owned();
        let field = |name: &str| line.split(' ').find_map(|field| field.strip_prefix(name)?.parse().ok()).unwrap_or(0);
        let run: usize = other
            .command("INFO commandstats")
            .words()
            .split("cmdstat_get:calls=")
            .nth(1)
            .map_or(0, |calls| calls.split(',').next().and_then(|calls| calls.parse().ok()).expect("a number"));
        (field("obl="), field("qbuf="), run)
    };
    let (get, ping, mut sent) = (encode(&["GET", "key"]), encode(&["PING"]), 0);
    // One request at a time, because the replies to many would be written before the last one runs.
    while state().0 == 0 {
        client.write_all(&get).expect("the node reads");
        sent += 1;
        assert!(eventually(TIMEOUT, || matches!(state(), (unsent, _, run) if unsent > 0 || run == sent)));
    }
    client.write_all(&ping).expect("the node reads");
    // A GET may have been read ahead, too.
    let has_ping = || state().1 % get.len() == ping.len();
    assert!(eventually(TIMEOUT, has_ping), "the node does not read ahead");
    let reply = format!("${SIZE}\r\n").len() + SIZE + 2;
    let mut replies = vec![0; sent * reply + "+PONG\r\n".len()];
    client.read_exact(&mut replies).expect("the node answers all requests");
    assert!(replies.ends_with(b"\r\n+PONG\r\n"));
}

/// The keys of one request are loaded together, in shared queries.
#[test]
fn one_request_loads_twenty_thousand_missing_keys() {
    const KEYS: usize = 20_000;
    const GROUPS: &str = r#"
[[group]]
name = "item"
key = "item:{id}"
load = "SELECT name FROM items WHERE id = $1"
as = "string"
"#;
    let database = Database::start(
        "CREATE TABLE items AS SELECT n AS id, 'item ' || n AS name FROM generate_series(1, 20000) AS n; \
         ALTER TABLE items ADD PRIMARY KEY (id)",
    );
    let server = Forebay::with_database(&database, GROUPS, &["--origin-load-timeout", "60s"]);
    let mut client = server.connect();
    // A key that occurs twice gets its value twice.
    let keys = (1..=KEYS).chain([7]).map(|id| format!("item:{id}"));
    let request: Vec<String> = ["MGET".to_owned()].into_iter().chain(keys).collect();
    let raw = client.call(&request).expect("there is a reply");
    let Reply::Array(values) = Reply::parse(&raw) else { panic!("no array") };
    let expected = (1..=KEYS).chain([7]).map(|id| Reply::bulk(&format!("item {id}")));
    assert!(values.into_iter().eq(expected));
    assert_eq!(database.loaded_rows("FROM items"), KEYS as u64);
}
