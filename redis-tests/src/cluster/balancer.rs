//! A load balancer for clients that know only one address. Each connection goes to the next node
//! that accepts it. With one server, it stands for a host name that can be moved.
//!
//! It forwards the bytes and the end of each direction. If a node resets a connection, the client
//! sees a normal close, so tests that count resets must not use the balancer.

use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Time limit for connecting to a node.
const CONNECTING: Duration = Duration::from_secs(1);

/// Accepts connections until it is dropped. Existing connections continue until either side closes
/// them.
pub struct Balancer {
    address: SocketAddr,
    nodes: Arc<Mutex<Vec<SocketAddr>>>,
    should_stop: Arc<AtomicBool>,
    accepting: Option<JoinHandle<()>>,
}

impl Balancer {
    /// Listens on a free port and balances over `nodes`.
    ///
    /// # Panics
    /// When no port is free.
    pub fn before(nodes: Vec<SocketAddr>) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let should_stop = Arc::<AtomicBool>::default();
        let over = Arc::clone(&should_stop);
        let nodes = Arc::new(Mutex::new(nodes));
        let shared = Arc::clone(&nodes);
        let accepting = Some(thread::spawn(move || accept(&listener, &shared, &over)));
        Self { address, nodes, should_stop, accepting }
    }

    /// Sends new connections to `server`. Open ones stay where they are.
    pub fn lead_to(&self, server: SocketAddr) {
        *self.nodes.lock().expect("no thread panics while it holds the lock") = vec![server];
    }

    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::SeqCst);
        // Wakes the accepting thread, which ends before it uses the connection.
        drop(TcpStream::connect(self.address));
        if let Some(accepting) = self.accepting.take() {
            let _ = accepting.join();
        }
    }
}

fn accept(listener: &TcpListener, nodes: &Mutex<Vec<SocketAddr>>, over: &AtomicBool) {
    let next = Arc::<AtomicUsize>::default();
    while let Ok((client, _)) = listener.accept() {
        if over.load(Ordering::SeqCst) {
            return;
        }
        let (nodes, next) =
            (nodes.lock().expect("no thread panics while it holds the lock").clone(), Arc::clone(&next));
        // The client's connection is closed if no node accepts it.
        thread::spawn(move || drop(carry(&client, &nodes, &next)));
    }
}

fn carry(client: &TcpStream, nodes: &[SocketAddr], next: &AtomicUsize) -> io::Result<()> {
    let mut turns = (0..nodes.len()).map(|_| &nodes[next.fetch_add(1, Ordering::Relaxed) % nodes.len()]);
    let node = turns.find_map(|node| TcpStream::connect_timeout(node, CONNECTING).ok());
    let node = node.ok_or(io::ErrorKind::ConnectionRefused)?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    thread::scope(|scope| {
        scope.spawn(|| copy_until_end(client, &node));
        copy_until_end(&node, client);
    });
    Ok(())
}

/// Forwards bytes until `from` ends, and then closes `to` for writing.
fn copy_until_end(mut from: &TcpStream, mut to: &TcpStream) {
    let _ = io::copy(&mut from, &mut to);
    let _ = to.shutdown(Shutdown::Write);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::Connection;
    use crate::reply::Reply;
    use crate::server::Target;

    #[test]
    fn each_connection_goes_to_the_next_node_that_accepts_it() {
        let (first, second) = (Target::Forebay.start(), Target::Forebay.start());
        // This open connection occupies its local port, so no server can listen there.
        let client = TcpStream::connect(first.address()).expect("it accepts");
        let unreachable = client.local_addr().expect("it is bound");
        let balancer = Balancer::before(vec![first.address(), unreachable, second.address()]);
        for node in [&first, &second, &first] {
            let mut connection = Connection::open(balancer.address()).expect("it accepts");
            assert_eq!(connection.command("INCR n"), Reply::Integer(1));
            assert_eq!(node.connect().command("DEL n"), Reply::Integer(1));
        }
        let mut connection = Connection::open(balancer.address()).expect("it accepts");
        connection.command("PING");
        drop((first, second));
        assert!(connection.is_closed(), "the balancer does not forward the close of a node");
    }
}
