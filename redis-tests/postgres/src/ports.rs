//! Free ports for the servers that tests start.
//!
//! A test chooses a port, and its server opens the port a moment later. In between, the operating
//! system could give the port to an outgoing connection, or another test could choose it. So these
//! ports are below the range of outgoing connections, and a test reserves each port by binding the
//! UDP port with the same number. The operating system frees that when the test process ends,
//! however it ends.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::process;
use std::sync::Mutex;

/// Linux gives ports from 32,768 on to outgoing connections, unless `ip_local_port_range` is set.
/// macOS begins at 49,152.
const PORTS: Range<u16> = 10_000..32_768;

/// The distance between the first ports of two processes with successive ids. Tests run in
/// processes of their own, and need about as many ports each.
const STEP: usize = 32;

/// The reservations of this process.
static RESERVED: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());

/// `N` different free TCP ports of the loopback interface, reserved until this process ends.
///
/// # Panics
/// When fewer ports are free.
pub fn free_ports<const N: usize>() -> [u16; N] {
    let mut reserved = RESERVED.lock().expect("no test panics while it reserves a port");
    let first = process::id() as usize * STEP + reserved.len();
    let mut candidates = PORTS.cycle().skip(first % PORTS.len()).take(PORTS.len());
    [(); N].map(|()| {
        let free = candidates.by_ref().find_map(|port| Some((port, reserve(port)?)));
        let (port, reservation) = free.expect("a free port");
        reserved.push(reservation);
        port
    })
}

/// Reserves a port. `None` if the port is reserved or in use.
fn reserve(port: u16) -> Option<UdpSocket> {
    let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
    Some(reservation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_given_only_once() {
        let mut ports = [free_ports::<50>(), free_ports::<50>()].concat();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 100);
    }

    #[test]
    fn a_port_in_use_cannot_be_reserved() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = listener.local_addr().expect("a bound address").port();
        assert!(reserve(port).is_none(), "the port is in use");
        drop(listener);
        assert!(reserve(port).is_some(), "the port is free again");
    }
}
