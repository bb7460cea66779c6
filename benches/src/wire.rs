//! Single requests for setup and statistics, outside the measured load.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::load::replies::Wire;

/// Time limit for a reply. Emptying a server with gigabytes of data takes seconds.
const DEADLINE: Duration = Duration::from_secs(60);

/// How error replies begin: the first one in RESP, the others in memcached's protocol.
const ERRORS: [&str; 4] = ["-", "ERROR", "CLIENT_ERROR", "SERVER_ERROR"];

/// True if a server replies at this address, and not with an error.
pub(crate) fn answers(address: SocketAddr, wire: Wire) -> bool {
    let request = match wire {
        Wire::Resp => "PING",
        Wire::Memcached => "version",
    };
    ask(address, request).is_ok()
}

/// Removes all keys.
pub(crate) fn empty(address: SocketAddr, wire: Wire) -> io::Result<()> {
    let request = match wire {
        Wire::Resp => "FLUSHALL",
        Wire::Memcached => "flush_all",
    };
    ask(address, request).map(|_reply| ())
}

/// Sends CONFIG RESETSTAT. Whenever Forebay's worker thread runs this command, callgrind writes the
/// counts of this thread (`callgrind.rs`).
pub(crate) fn reset_statistics(address: SocketAddr) -> io::Result<()> {
    ask(address, "CONFIG RESETSTAT").map(|_reply| ())
}

/// Disables the slow log.
pub(crate) fn disable_slow_log(address: SocketAddr) -> io::Result<()> {
    ask(address, "CONFIG SET slowlog-log-slower-than -1").map(|_reply| ())
}

/// Disables active defragmentation. Under valgrind, far more memory is resident than allocated, and
/// Forebay would try to free it.
pub(crate) fn disable_defragmentation(address: SocketAddr) -> io::Result<()> {
    ask(address, "CONFIG SET activedefrag no").map(|_reply| ())
}

/// The server's statistics as pairs of name and value. From a RESP server, only those about memory.
pub(crate) fn statistics(address: SocketAddr, wire: Wire) -> io::Result<Vec<(String, String)>> {
    let (request, last) = match wire {
        Wire::Resp => ("INFO memory persistence\r\nPING", "+PONG"),
        Wire::Memcached => ("stats", "END"),
    };
    let mut lines = Vec::new();
    let mut reader = send(address, request)?;
    loop {
        let line = read_line(&mut reader)?;
        if line == last {
            return Ok(lines.iter().filter_map(|line: &String| statistic(line, wire)).collect());
        }
        lines.push(no_error(line)?);
    }
}

fn statistic(line: &str, wire: Wire) -> Option<(String, String)> {
    let (name, value) = match wire {
        Wire::Resp => line.split_once(':')?,
        Wire::Memcached => line.strip_prefix("STAT ")?.split_once(' ')?,
    };
    Some((name.to_owned(), value.to_owned()))
}

/// Sends a command and returns the text of its reply.
pub(crate) fn text(address: SocketAddr, request: &str) -> io::Result<String> {
    let mut reader = send(address, request)?;
    let header = read_line(&mut reader)?;
    let length = header.strip_prefix('$').and_then(|length| length.parse().ok());
    let mut text = vec![0; length.ok_or_else(|| io::Error::other(header))?];
    reader.read_exact(&mut text)?;
    String::from_utf8(text).map_err(io::Error::other)
}

/// A field in a section of INFO.
pub(crate) fn info(address: SocketAddr, section: &str, name: &str) -> io::Result<String> {
    let info = text(address, &format!("INFO {section}"))?;
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.map(str::to_owned).ok_or_else(|| io::Error::other(format!("INFO lacks {name}")))
}

/// Sends a command and returns the first line of its reply. Fails if the reply is an error.
pub(crate) fn ask(address: SocketAddr, request: &str) -> io::Result<String> {
    read_line(&mut send(address, request)?).and_then(no_error)
}

/// Returns the line, or fails if it is an error reply.
fn no_error(line: String) -> io::Result<String> {
    if ERRORS.iter().any(|error| line.starts_with(error)) { Err(io::Error::other(line)) } else { Ok(line) }
}

fn send(address: SocketAddr, request: &str) -> io::Result<BufReader<TcpStream>> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    write!(stream, "{request}\r\n")?;
    Ok(BufReader::new(stream))
}

fn read_line(reader: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut line = String::new();
    match reader.read_line(&mut line)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(line.trim_end().to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// Sends PING to a server that replies with `reply`.
    fn ask_server(reply: &'static [u8]) -> io::Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        std::thread::scope(|threads| {
            threads.spawn(move || {
                let (stream, _) = listener.accept().expect("the client connects");
                let mut stream = BufReader::new(stream);
                read_line(&mut stream).expect("the client sends a request");
                stream.get_mut().write_all(reply).expect("the client reads the reply");
            });
            ask(address, "PING")
        })
    }

    #[test]
    fn an_error_reply_is_a_failure() {
        assert_eq!(ask_server(b"+PONG\r\n").unwrap(), "+PONG");
        for error in ["-LOADING the dataset", "ERROR", "CLIENT_ERROR bad", "SERVER_ERROR out of memory"] {
            let reply = format!("{error}\r\n").leak().as_bytes();
            assert_eq!(ask_server(reply).unwrap_err().to_string(), error);
        }
    }
}
