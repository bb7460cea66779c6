//! A proxy in front of each node's ports that delays packets, loses them, or cuts the links.
//!
//! The node listens on one address of the loopback interface and advertises another one, where the
//! proxy listens on the same ports. For the proxy, a packet is a chunk: the bytes of one read. TCP
//! sends a lost packet again after a delay, so the proxy represents a lost packet by a pause of the
//! connection.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The most chunks of bytes in transit in one direction of a connection.
const CHUNKS_IN_TRANSIT: usize = 1024;

/// Time limit for the connection from the proxy to the node.
const CONNECTING: Duration = Duration::from_secs(5);

/// The pause between two checks for the end of a cut.
const POLL: Duration = Duration::from_millis(5);

/// The state of the links to a node.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkConditions {
    /// The delay of every chunk.
    pub delay: Duration,
    /// The largest random addition to the delay.
    pub jitter: Duration,
    /// The number of chunks in a million that are delayed by `pause`. All later chunks in the same
    /// direction of the connection wait, too.
    pub lost_per_million: u32,
    pub pause: Duration,
    /// True if the links are cut. Bytes that are sent or should arrive during a cut are lost, and
    /// their connection is closed when the cut ends.
    pub is_cut: bool,
    /// The bandwidth of each connection in each direction.
    pub bytes_per_second: Option<u32>,
}

/// The proxies in front of one node's ports; they stop on drop.
pub struct LinkProxy {
    shared: Arc<Shared>,
    listening: Vec<(SocketAddr, JoinHandle<()>)>,
}

struct Shared {
    conditions: Mutex<LinkConditions>,
    should_stop: AtomicBool,
    /// Both ends of each proxied connection, to be closed on drop.
    streams: Mutex<Vec<TcpStream>>,
    connections: AtomicU64,
    /// The number of chunks that arrived at the proxy during a cut.
    held_up: AtomicU64,
    seed: u64,
}

impl LinkProxy {
    /// Listens on `ports` at `outside` and forwards to the same ports at `inside`.
    ///
    /// # Panics
    /// When a port is in use.
    pub fn between(outside: Ipv4Addr, inside: Ipv4Addr, ports: &[u16], seed: u64) -> Self {
        let shared = Arc::new(Shared {
            conditions: Mutex::default(),
            should_stop: AtomicBool::new(false),
            streams: Mutex::default(),
            connections: AtomicU64::new(0),
            held_up: AtomicU64::new(0),
            seed,
        });
        let listen = |port: &u16| {
            let (from, to) = (SocketAddr::from((outside, *port)), SocketAddr::from((inside, *port)));
            let listener = TcpListener::bind(from).unwrap_or_else(|error| panic!("{from}: {error}"));
            let shared = Arc::clone(&shared);
            (from, thread::spawn(move || shared.accept(&listener, to)))
        };
        Self { listening: ports.iter().map(listen).collect(), shared }
    }

    /// Sets the conditions from now on.
    pub fn set(&self, conditions: LinkConditions) {
        *self.shared.conditions.lock().expect("no thread panics while it holds the lock") = conditions;
    }
}

impl Drop for LinkProxy {
    fn drop(&mut self) {
        self.shared.should_stop.store(true, Ordering::SeqCst);
        for (address, accepting) in self.listening.drain(..) {
            // Wakes the accepting thread, which ends before it uses the connection.
            drop(TcpStream::connect(address));
            let _ = accepting.join();
        }
        if let Ok(streams) = self.shared.streams.lock() {
            // The forwarding threads end when their streams are closed.
            streams.iter().for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
        }
    }
}

impl Shared {
    fn accept(self: Arc<Self>, listener: &TcpListener, to: SocketAddr) {
        while let Ok((from, _)) = listener.accept() {
            if self.should_stop.load(Ordering::SeqCst) {
                return;
            }
            let shared = Arc::clone(&self);
            // If the node is down, the proxy closes the connection that it has accepted.
            thread::spawn(move || drop(shared.forward(&from, to)));
        }
    }

    fn forward(self: Arc<Self>, outside: &TcpStream, to: SocketAddr) -> io::Result<()> {
        let inside = TcpStream::connect_timeout(&to, CONNECTING)?;
        for stream in [outside, &inside] {
            stream.set_nodelay(true)?;
            self.streams.lock().expect("no thread panics while it holds the lock").push(stream.try_clone()?);
        }
        for (from, to) in [(outside, &inside), (&inside, outside)] {
            let (source, sink, shared) = (from.try_clone()?, to.try_clone()?, Arc::clone(&self));
            let (sender, chunks) = mpsc::sync_channel(CHUNKS_IN_TRANSIT);
            let receiving = Arc::clone(&shared);
            thread::spawn(move || receiving.receive(source, &sender));
            thread::spawn(move || shared.deliver(sink, &chunks));
        }
        Ok(())
    }

    /// Reads chunks and assigns to each the time of its delivery. The order of the chunks does not
    /// change.
    fn receive(&self, mut source: TcpStream, chunks: &SyncSender<(Instant, Vec<u8>)>) {
        let number = self.connections.fetch_add(1, Ordering::Relaxed);
        let mut random = StdRng::seed_from_u64(self.seed ^ (number << 32));
        let mut last = Instant::now();
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(length) = source.read(&mut buffer) {
            if length == 0 {
                return;
            }
            if self.waited_for_a_cut() {
                let _ = source.shutdown(Shutdown::Both);
                return;
            }
            last = last.max(Instant::now() + self.transit_time(&mut random));
            if chunks.send((last, buffer[..length].to_vec())).is_err() {
                return;
            }
            let bandwidth = self.conditions.lock().expect("no thread panics while it holds the lock").bytes_per_second;
            if let Some(bandwidth) = bandwidth {
                thread::sleep(Duration::from_secs(length as u64) / bandwidth);
            }
        }
    }

    /// Waits until the cut ends or the proxy stops. Returns true if the links were cut at the call.
    fn waited_for_a_cut(&self) -> bool {
        let is_cut = || self.conditions.lock().expect("no thread panics while it holds the lock").is_cut;
        let was_cut = is_cut();
        self.held_up.fetch_add(u64::from(was_cut), Ordering::SeqCst);
        while is_cut() && !self.should_stop.load(Ordering::SeqCst) {
            thread::sleep(POLL);
        }
        was_cut
    }

    /// Writes each chunk at its delivery time, unless the links are cut then. After the last chunk,
    /// closes the stream for writing.
    fn deliver(&self, mut sink: TcpStream, chunks: &Receiver<(Instant, Vec<u8>)>) {
        while let Ok((moment, bytes)) = chunks.recv() {
            thread::sleep(moment.saturating_duration_since(Instant::now()));
            if self.waited_for_a_cut() || sink.write_all(&bytes).is_err() {
                // Closing the stream also ends the thread that reads from this connection.
                let _ = sink.shutdown(Shutdown::Both);
                return;
            }
        }
        let _ = sink.shutdown(Shutdown::Write);
    }

    fn transit_time(&self, random: &mut StdRng) -> Duration {
        let conditions = *self.conditions.lock().expect("no thread panics while it holds the lock");
        let jitter = conditions.jitter.mul_f64(random.random());
        let is_lost = random.random_range(0..1_000_000) < conditions.lost_per_million;
        conditions.delay + jitter + if is_lost { conditions.pause } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::network::{Network, NetworkKind};
    use crate::cluster::node::PORTS;
    use crate::connection::Connection;
    use crate::process::eventually;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
    fn bytes_sent_during_a_cut_are_lost() {
        let network = Network::take(NetworkKind::Loopback);
        let (inside, outside) = (network.address(0), network.address(1));
        let silent = TcpListener::bind((inside, PORTS.resp)).expect("the address is ours");
        let receiving = thread::spawn(move || {
            let (mut stream, _) = silent.accept()?;
            let mut received = Vec::new();
            stream.read_to_end(&mut received).map(|_| received)
        });
        let proxy = LinkProxy::between(outside, inside, &[PORTS.resp], 1);
        let mut connection = Connection::open(SocketAddr::from((outside, PORTS.resp))).expect("the proxy accepts");
        proxy.set(LinkConditions { is_cut: true, ..LinkConditions::default() });
        connection.send(b"never received").expect("the system takes it");
        let is_held_up = || proxy.shared.held_up.load(Ordering::SeqCst) > 0;
        assert!(eventually(CONNECTING, is_held_up), "no bytes arrived at the proxy");
        drop(connection);
        proxy.set(LinkConditions::default());
        assert_eq!(receiving.join().expect("no panic").expect("the close is forwarded"), b"");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
    fn bytes_arrive_late_and_complete() {
        let network = Network::take(NetworkKind::Loopback);
        let (inside, outside) = (network.address(0), network.address(1));
        let echo = TcpListener::bind((inside, PORTS.resp)).expect("the address is ours");
        let answering = thread::spawn(move || {
            let (mut stream, _) = echo.accept()?;
            io::copy(&mut stream.try_clone()?, &mut stream)
        });
        let proxy = LinkProxy::between(outside, inside, &[PORTS.resp], 1);
        let mut connection = Connection::open(SocketAddr::from((outside, PORTS.resp))).expect("the proxy accepts");
        let large = "x".repeat(1 << 20);
        let delay = Duration::from_millis(30);
        proxy.set(LinkConditions {
            delay,
            jitter: delay,
            lost_per_million: 100_000,
            pause: delay,
            is_cut: false,
            bytes_per_second: None,
        });
        let began = Instant::now();
        let echoed = connection.call(&["SET", &large]).expect("the request comes back");
        assert!(began.elapsed() >= delay * 2, "a direction had no delay");
        assert_eq!(echoed.len(), large.len() + "*2\r\n$3\r\nSET\r\n$1048576\r\n\r\n".len());
        drop(connection);
        answering.join().expect("no panic").expect("the close is forwarded");
    }
}
