//! Before a node ends, it answers the requests under way. If another node replaces it under load,
//! every reply that a client gets is complete, and no connection is reset.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use forebay_redis_tests::connection::encode;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

/// Time limit for a condition.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Clients of each [`Pace`].
const CLIENTS: usize = 4;

/// Requests that a client sends at once.
const BATCH: usize = 64;

/// Bytes of the value that every second request reads: large enough for a reply to be written in
/// parts.
const BLOB: usize = 8 * 1024;

/// Batches that must be answered before and after the restart.
const ENOUGH: u64 = 200;

/// The number in a key is the duration of its query in seconds.
const GROUPS: &str = r#"
[[group]]
name = "long"
key = "long:{seconds}"
load = "SELECT 'slept ' || $1::float8::text || coalesce(pg_sleep($1::float8)::text, '')"
as = "string"
"#;

#[test]
fn a_restart_under_load_cuts_no_reply() {
    let mut server = start(ForebayOptions::default());
    let counts = Arc::new(Counts::default());
    let should_stop = Arc::new(AtomicBool::new(false));
    let clients: Vec<_> = (0..CLIENTS * 2)
        .map(|id| {
            let pace = if id % 2 == 0 { Pace::BatchByBatch } else { Pace::Streaming };
            let (address, counts, should_stop) = (server.address(), Arc::clone(&counts), Arc::clone(&should_stop));
            thread::spawn(move || send_until_stopped(address, pace, &counts, &should_stop))
        })
        .collect();
    let answered = |at_least: u64| eventually(TIMEOUT, || counts.batches.load(Ordering::Relaxed) >= at_least);
    assert!(answered(ENOUGH), "no client is served");

    server.process().terminate();
    assert!(server.process().ends(), "the node does not end");
    assert_eq!(server.process().exit_code(), Some(0));
    let before = counts.batches.load(Ordering::Relaxed);
    let _successor = Forebay::start_on(server.ports(), ForebayOptions::default()).unwrap_or_else(|e| panic!("{e}"));
    assert!(answered(before + ENOUGH), "the successor serves no client");
    should_stop.store(true, Ordering::Relaxed);
    clients.into_iter().for_each(|client| client.join().expect("a client does not panic"));

    println!(
        "{} clients, {} batches of {BATCH} answered, {before} of them before the restart; {} connections ended by the node, \
         {} replies truncated, {} connections reset, {} never served",
        CLIENTS * 2,
        counts.batches.load(Ordering::Relaxed),
        counts.ended.load(Ordering::Relaxed),
        counts.truncated.load(Ordering::Relaxed),
        counts.reset.load(Ordering::Relaxed),
        counts.not_served.load(Ordering::Relaxed),
    );
    assert_eq!(counts.ended.load(Ordering::Relaxed), (CLIENTS * 2) as u64, "each connection ends once");
    assert_eq!(counts.truncated.load(Ordering::Relaxed), 0, "replies were truncated");
    assert_eq!(counts.reset.load(Ordering::Relaxed), 0, "connections were reset");
}

#[test]
fn requests_under_way_are_answered_before_the_node_ends() {
    let database = Database::start("");
    let mut server = start(in_front_of(&database, "60s"));
    assert_eq!(server.http_status("/health"), Some(200));
    assert_eq!(server.connect().command("GET long:0"), Reply::bulk("slept 0"));
    let mut idle = server.connect();
    idle.command("GET long:0");
    let mut busy = server.connect();
    let request = thread::spawn(move || {
        let reply = busy.command("GET long:1.5");
        (reply, busy.is_closed())
    });
    database.await_asleep("pg_sleep");

    server.process().terminate();
    assert!(eventually(TIMEOUT, || server.http_status("/health") == Some(503)), "/health does not return 503");
    assert!(idle.is_closed(), "a connection without a request stays open");
    assert!(TcpStream::connect(server.address()).is_err(), "new connections are accepted");
    assert_eq!(request.join().expect("the client does not panic"), (Reply::bulk("slept 1.5"), true));
    assert!(server.process().ends(), "the node does not end");
    assert_eq!(server.process().exit_code(), Some(0));
}

#[test]
fn a_shutdown_that_has_begun_cannot_be_aborted() {
    let database = Database::start("");
    let mut server = start(in_front_of(&database, "60s"));
    let mut client = server.connect();
    client.send(b"SHUTDOWN ABORT\r\nGET long:1\r\nSHUTDOWN ABORT\r\n").expect("it reads");
    database.await_asleep("pg_sleep");
    server.process().terminate();
    for reply in [
        "-ERR No shutdown in progress.\r\n",
        "$7\r\nslept 1\r\n",
        "-ERR The shutdown has begun and cannot be aborted.\r\n",
    ] {
        assert_eq!(client.read_raw().expect("a reply"), reply.as_bytes());
    }
    assert!(server.process().ends(), "the node does not end");
}

#[test]
fn a_second_signal_ends_the_node_at_once() {
    let database = Database::start("");
    let mut server = start(in_front_of(&database, "10m"));
    let request = start_long_request(&database, &server);
    server.process().terminate();
    assert!(eventually(TIMEOUT, || server.http_status("/health") == Some(503)), "/health does not return 503");
    assert!(!server.process().has_ended(), "the node does not wait for the request under way");

    server.process().terminate();
    assert!(server.process().ends(), "the node does not end at once");
    assert_eq!(server.process().exit_code(), Some(0));
    request.join().expect("the client does not panic");
}

#[test]
fn the_node_ends_after_its_grace_period() {
    let database = Database::start("");
    let mut server = start(in_front_of(&database, "1s"));
    let request = start_long_request(&database, &server);
    server.process().terminate();
    assert!(server.process().ends(), "the node runs longer than its grace period");
    assert_eq!(server.process().exit_code(), Some(0));
    request.join().expect("the client does not panic");
}

fn start(options: ForebayOptions) -> Forebay {
    Forebay::start(options).unwrap_or_else(|error| panic!("{error}"))
}

fn in_front_of(database: &Database, grace: &str) -> ForebayOptions {
    let mut options = ForebayOptions::in_front_of(&database.url(), GROUPS);
    options.args.extend(["--grace", grace, "--origin-load-timeout", "10m"].map(str::to_owned));
    options
}

/// Sends a request that takes ten minutes. The returned thread ends when the node closes the
/// connection.
fn start_long_request(database: &Database, server: &Forebay) -> thread::JoinHandle<()> {
    let mut client = server.connect();
    let request = thread::spawn(move || {
        client.send(&encode(&["GET", "long:600"])).expect("the server reads");
        assert!(client.is_closed(), "the request got a reply");
        assert!(
            !client.ended_between_replies(),
            "the node closed the connection normally, so the client believes that its request was not executed"
        );
    });
    database.await_asleep("pg_sleep");
    request
}

/// When a client sends its next batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    /// After all replies to the last batch.
    BatchByBatch,
    /// While replies to earlier batches still arrive.
    Streaming,
}

/// The results of all clients.
#[derive(Default)]
struct Counts {
    /// Batches with a correct reply to each request.
    batches: AtomicU64,
    /// Connections that the server closed between two replies.
    ended: AtomicU64,
    /// Connections that the server closed in the middle of a reply.
    truncated: AtomicU64,
    /// Connections that were reset after the client had received data.
    reset: AtomicU64,
    /// Connections that were refused, or reset before the client had received data. In the second
    /// case, the operating system had accepted the connection, but the node had not.
    not_served: AtomicU64,
}

/// Sends requests until `should_stop` is set. Connects again whenever the connection ends.
fn send_until_stopped(address: SocketAddr, pace: Pace, counts: &Counts, should_stop: &AtomicBool) {
    while !should_stop.load(Ordering::Relaxed) {
        match TcpStream::connect(address) {
            Ok(stream) => ClientConnection::new(stream, pace).run(counts, should_stop),
            Err(_) => {
                counts.not_served.fetch_add(1, Ordering::Relaxed);
                // The port is closed between the end of one node and the start of the next.
                thread::sleep(Duration::from_millis(20));
            }
        }
    }
}

/// A connection that sets a large value and reads it, by turns.
struct ClientConnection {
    stream: TcpStream,
    batch: Vec<u8>,
    blob_reply: Vec<u8>,
    unread: Vec<u8>,
    replies: u64,
    /// The number of batches that may wait for their replies.
    ahead: u64,
}

impl ClientConnection {
    fn new(stream: TcpStream, pace: Pace) -> Self {
        let key = format!("blob:{}", stream.local_addr().expect("a connected socket").port());
        let blob = "x".repeat(BLOB);
        let pair = [encode(&["SET", &key, &blob]), encode(&["GET", &key])].concat();
        let ahead = match pace {
            Pace::BatchByBatch => 1,
            Pace::Streaming => 4,
        };
        let blob_reply = format!("${BLOB}\r\n{blob}\r\n").into_bytes();
        Self { stream, batch: pair.repeat(BATCH / 2), blob_reply, unread: Vec::new(), replies: 0, ahead }
    }

    fn run(self, counts: &Counts, should_stop: &AtomicBool) {
        let (permits, permitted) = mpsc::sync_channel(self.ahead as usize);
        let mut writer = self.stream.try_clone().expect("a second handle to the socket");
        let batch = self.batch.clone();
        // A separate thread writes. If one thread did both, client and server would wait for each
        // other once all buffers are full.
        let sender = thread::spawn(move || {
            for () in permitted {
                // `read` sees the end of the connection, too, and counts it.
                if writer.write_all(&batch).is_err() {
                    return;
                }
            }
        });
        self.read(permits, counts, should_stop);
        sender.join().expect("the sender does not panic");
    }

    fn read(mut self, permits: mpsc::SyncSender<()>, counts: &Counts, should_stop: &AtomicBool) {
        let mut permitted = 0;
        let mut chunk = vec![0; 64 * 1024];
        loop {
            let answered = self.replies / BATCH as u64;
            let is_over = should_stop.load(Ordering::Relaxed);
            if is_over && permitted == answered {
                return;
            }
            while !is_over && permitted < answered + self.ahead && permits.send(()).is_ok() {
                permitted += 1;
            }
            match self.stream.read(&mut chunk) {
                Ok(0) => break self.ended(counts),
                Ok(length) => self.parse(&chunk[..length], counts),
                Err(error) => break self.failed(&error, counts),
            }
        }
        // Ends the sender, which may still be writing to a server that no longer reads.
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    fn parse(&mut self, bytes: &[u8], counts: &Counts) {
        self.unread.extend_from_slice(bytes);
        let mut at = 0;
        while let Some(length) = self.reply_length(&self.unread[at..]) {
            at += length;
            self.replies += 1;
            if self.replies.is_multiple_of(BATCH as u64) {
                counts.batches.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.unread.drain(..at);
    }

    /// The length of the next reply, once it is complete.
    fn reply_length(&self, bytes: &[u8]) -> Option<usize> {
        let expected: &[u8] = if self.replies.is_multiple_of(2) { b"+OK\r\n" } else { &self.blob_reply };
        let there = bytes.len().min(expected.len());
        assert_eq!(&bytes[..there], &expected[..there], "reply {} is wrong", self.replies);
        (there == expected.len()).then_some(there)
    }

    fn ended(&self, counts: &Counts) {
        let count = if self.unread.is_empty() { &counts.ended } else { &counts.truncated };
        count.fetch_add(1, Ordering::Relaxed);
    }

    fn failed(&self, error: &io::Error, counts: &Counts) {
        let is_reset = matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe);
        assert!(is_reset, "the connection failed: {error}");
        let count = if self.replies == 0 && self.unread.is_empty() { &counts.not_served } else { &counts.reset };
        count.fetch_add(1, Ordering::Relaxed);
    }
}
