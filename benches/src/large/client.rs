//! A client that skips the content of replies, so that large ones cost it little time.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The time limit for a reply.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A client that can send before it reads.
pub(crate) struct Client {
    sending: TcpStream,
    replies: BufReader<TcpStream>,
}

impl Client {
    pub(crate) fn connect(address: SocketAddr) -> io::Result<Client> {
        let sending = TcpStream::connect(address)?;
        sending.set_nodelay(true)?;
        sending.set_read_timeout(Some(TIMEOUT))?;
        sending.set_write_timeout(Some(TIMEOUT))?;
        let replies = BufReader::with_capacity(1 << 20, sending.try_clone()?);
        Ok(Client { sending, replies })
    }

    pub(crate) fn ask(&mut self, request: &[u8]) -> io::Result<()> {
        self.send(request)?;
        self.skip_reply().map(drop)
    }

    /// Sends a pipeline of `count` requests.
    pub(crate) fn ask_all(&mut self, requests: &[u8], count: usize) -> io::Result<()> {
        self.send(requests)?;
        (0..count).try_for_each(|_| self.skip_reply().map(drop))
    }

    pub(super) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sending.write_all(bytes)
    }

    /// Reads one reply, and fails if it is an error. Returns true if it has a string.
    pub(super) fn skip_reply(&mut self) -> io::Result<bool> {
        let (mut left, mut has_string) = (1_i64, false);
        while left > 0 {
            left -= 1;
            let mut line = Vec::new();
            self.replies.read_until(b'\n', &mut line)?;
            let number =
                || std::str::from_utf8(&line[1..]).ok().and_then(|number| number.trim_end().parse().ok()).unwrap_or(0);
            match line.first() {
                Some(b'$') if number() >= 0 => {
                    has_string = true;
                    let length = number() as u64 + 2;
                    io::copy(&mut (&mut self.replies).take(length), &mut io::sink())?;
                }
                Some(b'*') => left += number(),
                Some(b'-') | None => return Err(io::Error::other(String::from_utf8_lossy(&line).into_owned())),
                Some(_) => {}
            }
        }
        Ok(has_string)
    }
}
