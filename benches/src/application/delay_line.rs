//! A TCP proxy that adds a round trip, as the network between two zones does.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// The pieces that may be under way in one direction.
const PIECES: usize = 4096;

/// Returns the address that leads to `server`. Replies take the whole delay, so that a round trip needs
/// only one timer. The proxy runs until the process exits.
pub(super) fn start(server: SocketAddr, delay: Duration) -> io::Result<SocketAddr> {
    if delay.is_zero() {
        return Ok(server);
    }
    let listener = TcpListener::bind((server.ip(), 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || relay(&client, &TcpStream::connect(server)?, delay));
        }
    });
    Ok(address)
}

fn relay(client: &TcpStream, server: &TcpStream, delay: Duration) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (sender, pieces) = mpsc::sync_channel(PIECES);
    thread::scope(|scope| {
        scope.spawn(|| {
            read_all(client, |piece| { server }.write_all(piece).is_ok());
            server.shutdown(Shutdown::Both)
        });
        scope.spawn(move || read_all(server, |piece| sender.send((Instant::now() + delay, piece.to_vec())).is_ok()));
        for (due, piece) in pieces {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            { client }.write_all(&piece)?;
        }
        client.shutdown(Shutdown::Both)
    })
}

fn read_all(mut from: &TcpStream, forward: impl Fn(&[u8]) -> bool) {
    let mut buffer = [0; 1 << 16];
    while from.read(&mut buffer).is_ok_and(|length| length > 0 && forward(&buffer[..length])) {}
}
