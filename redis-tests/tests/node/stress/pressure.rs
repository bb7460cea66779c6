//! Thousands of idle connections, values of many MiB, and clients that read slowly. Memory stays
//! bounded, and small requests are still answered.
//!
//! `FOREBAY_HERD=10000` sets the number of idle connections, `FOREBAY_READERS=1000` the number of
//! slow readers, `FOREBAY_LARGE=64` the size of a large value in MiB. Latencies are printed but not
//! checked, because they are meaningful only on a quiet machine.

use std::env;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::load::herd::Herd;
use forebay_redis_tests::load::probe::{Latencies, Probe, ProbeRequests};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};
use tokio::net::TcpSocket;

const MIB: usize = 1024 * 1024;

/// Time limit for each wait.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The most bytes that an idle connection may use.
const IDLE_BYTES: u64 = 2048;

/// Tolerance when two measurements of resident memory are compared: four huge pages of 2 MiB. A
/// huge page counts as a whole, even if the server uses only a part of it.
const HUGE_PAGES: u64 = 4 * 2 * MIB as u64;

/// The size of a slow reader's receive buffer in bytes.
const RECEIVE_BYTES: u32 = 16 * 1024;

/// How often a large value is written and read.
const ROUNDS: usize = 8;

/// How long the processor time of an idle server is measured.
const IDLE: Duration = Duration::from_secs(2);

#[test]
fn idle_connections_are_cheap() {
    let size = setting("FOREBAY_HERD", 4_000);
    let mut server = start();
    // The first connections also allocate shared buffers and tables, so they are opened before the
    // measurement.
    let mut few = Herd::gather(server.address(), 100);
    let mut client = server.connect();
    client.command("SET key value");
    few.ask(&["GET", "key"]);
    let before = (server.process().resident_bytes(), used(&mut client));
    let mut herd = Herd::gather(server.address(), size);
    let each = |now: u64, before: u64| now.saturating_sub(before) / size as u64;
    let resident = each(server.process().resident_bytes(), before.0);
    println!("{size} connections: {resident} bytes each resident, {} allocated", each(used(&mut client), before.1));

    let answers = herd.ask(&["GET", "key"]);
    assert!(answers.iter().all(|answer| answer.reply == Reply::Bulk(b"value".to_vec())));
    let (after, allocated) = (server.process().resident_bytes(), each(used(&mut client), before.1));
    println!("  after a request: {} bytes each resident, {allocated} allocated", each(after, before.0));
    assert!(after < before.0 + IDLE_BYTES * size as u64 + HUGE_PAGES, "{} bytes each", each(after, before.0));
    assert!(allocated <= IDLE_BYTES, "{allocated} bytes each are allocated");
    drop(few);
}

#[test]
fn an_idle_server_uses_little_processor_time() {
    let mut server = start();
    server.connect().command("PING");
    let before = server.process().processor_time();
    std::thread::sleep(IDLE);
    let spent = server.process().processor_time() - before;
    println!(
        "an idle server uses {:.2} ms of processor time a second",
        spent.as_secs_f64() * 1000.0 / IDLE.as_secs_f64()
    );
    // A spinning thread would use the whole time.
    assert!(spent < IDLE / 2, "{spent:?} of processor time within {IDLE:?}: a thread is spinning");
}

#[test]
fn the_only_member_of_a_cluster_leaves_maxmemory_to_the_data() {
    let server = Forebay::start(ForebayOptions::default()).unwrap_or_else(|error| panic!("{error}"));
    let allocated = used(&mut server.connect());
    assert!(allocated < 20 * MIB as u64, "{allocated} bytes are allocated without a key");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: the peak of resident memory")]
fn large_values_use_bounded_memory() {
    for mib in [1, setting("FOREBAY_LARGE", 16)] {
        let mut server = start();
        let mut client = server.connect();
        client.command("SET small value");
        let before = server.process().resident_bytes();
        server.process().reset_peak();
        let reference = probe_for(&server, Duration::from_millis(500));
        let request = encode(&[b"SET".to_vec(), b"large".to_vec(), vec![b'x'; mib * MIB]]);
        let reply = format!("${}\r\n", mib * MIB).len() + mib * MIB + 2;
        let mut stream = TcpStream::connect(server.address()).expect("the server accepts");

        let set = watched(&server, || {
            stream.write_all(&request).expect("the server reads");
            read_all(&mut stream, b"+OK\r\n".len());
        });
        let peak = server.process().peak_resident_bytes().saturating_sub(before);
        let got = watched(&server, || {
            stream.write_all(&encode(&["GET", "large"])).expect("the server reads");
            read_all(&mut stream, reply);
        });
        println!("a value of {mib} MiB is set {ROUNDS} times: at most {} KiB more resident memory", peak / 1024);
        println!("  small GETs while it is set:  {set}");
        println!("  small GETs while it is read: {got}");
        println!("  small GETs before:           {reference}");
        // At the peak, the server has the old value, the new one, the smaller buffer that the new
        // one has outgrown, and memory that the allocator returns only after a second.
        let most = (6 * mib * MIB) as u64 + HUGE_PAGES;
        assert!(peak <= most, "{peak} bytes for a value of {mib} MiB");
        client.command("DEL large");
        let falls = eventually(TIMEOUT, || used(&mut client) < 8 * MIB as u64);
        assert!(falls, "the memory of a deleted value is not freed");
    }
}

#[test]
fn slow_readers_share_one_copy_of_a_value() {
    let size = setting("FOREBAY_READERS", 100);
    let mut server = start();
    let mut client = server.connect();
    client.command("SET small value");
    client.call(&[b"SET".to_vec(), b"large".to_vec(), vec![b'x'; MIB]]).expect("a reply");
    let before = (server.process().resident_bytes(), used(&mut client));

    let probe = Probe::start(server.address(), small());
    let mut readers = slow_readers(server.address(), size);
    for reader in &mut readers {
        reader.write_all(&encode(&["GET", "large"]).repeat(8)).expect("the server reads");
    }
    await_stalled(&mut client, size);
    let stalled = (server.process().resident_bytes(), used(&mut client));
    let each = |now: u64, before: u64| now.saturating_sub(before) / size as u64;
    println!(
        "{size} readers of 8 times 1 MiB: {} KiB each resident, {} allocated",
        each(stalled.0, before.0) / 1024,
        each(stalled.1, before.1) / 1024
    );
    assert!(stalled.1 < before.1 + (size * 64 * 1024) as u64, "{} bytes each", each(stalled.1, before.1));

    // A write leaves the old value to the clients that still read it. They share one copy.
    for n in 0..16 {
        client.call(&[b"SET".to_vec(), b"large".to_vec(), vec![b'a' + n; MIB]]).expect("a reply");
    }
    let overwritten = used(&mut client);
    println!("  overwritten 16 times meanwhile: {} KiB more", overwritten.saturating_sub(stalled.1) / 1024);
    assert!(overwritten < stalled.1 + 4 * MIB as u64, "old values are not freed");
    for reader in &mut readers {
        read_all(reader, "$1048576\r\n".len() + MIB + 2);
    }
    println!("  small GETs meanwhile: {}", probe.end());
    drop(readers);
    assert!(
        eventually(TIMEOUT, || used(&mut client) < before.1 + 4 * MIB as u64),
        "closed connections leave memory allocated"
    );
}

/// Repeats an action while another client sends small requests, and returns that client's
/// latencies.
fn watched(server: &Forebay, mut act: impl FnMut()) -> Latencies {
    let probe = Probe::start(server.address(), small());
    (0..ROUNDS).for_each(|_| act());
    probe.end()
}

fn probe_for(server: &Forebay, time: Duration) -> Latencies {
    let probe = Probe::start(server.address(), small());
    std::thread::sleep(time);
    probe.end()
}

fn small() -> ProbeRequests {
    ProbeRequests::single(&["GET", "small"], "$5\r\nvalue\r\n".len())
}

/// Opens connections whose receive buffers are far smaller than a value. The test reads from them
/// only later.
fn slow_readers(address: SocketAddr, count: usize) -> Vec<TcpStream> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let connect = || async {
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(RECEIVE_BYTES)?;
        let stream = socket.connect(address).await?.into_std()?;
        stream.set_nonblocking(false)?;
        io::Result::Ok(stream)
    };
    (0..count).map(|_| runtime.block_on(connect()).expect("the server accepts")).collect()
}

/// Waits until this many clients have pending replies.
fn await_stalled(client: &mut Connection, count: usize) {
    let mut stalled = || {
        let reply = client.command("CLIENT LIST");
        let text = String::from_utf8_lossy(reply.text().unwrap_or_default()).into_owned();
        text.lines().filter(|line| line.contains(" cmd=get ") && !line.contains(" obl=0 ")).count()
    };
    assert!(eventually(TIMEOUT, || stalled() >= count), "fewer than {count} clients have pending replies");
}

fn read_all(stream: &mut TcpStream, mut left: usize) {
    let mut chunk = vec![0; 256 * 1024];
    while left > 0 {
        let most = chunk.len().min(left);
        match stream.read(&mut chunk[..most]).expect("the server answers") {
            0 => panic!("the server closed the connection with {left} bytes to come"),
            length => left -= length,
        }
    }
}

fn start() -> Forebay {
    let args = ["--maxclients", "15000"].map(str::to_owned).to_vec();
    Forebay::start(ForebayOptions { args, alone: true, ..ForebayOptions::default() })
        .unwrap_or_else(|error| panic!("{error}"))
}

fn setting(name: &str, otherwise: usize) -> usize {
    env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(otherwise)
}

fn used(client: &mut Connection) -> u64 {
    let reply = client.command("INFO memory");
    let text = String::from_utf8_lossy(reply.text().expect("a text")).into_owned();
    let line = text.lines().find_map(|line| line.strip_prefix("used_memory:")).expect("used_memory");
    line.trim().parse().expect("a number")
}
