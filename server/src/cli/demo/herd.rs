//! Many clients that read the same keys at the same moment, over ordinary connections.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The number of clients.
const CLIENTS: usize = 100;

/// The time between two waves.
const PAUSE: Duration = Duration::from_millis(250);

/// Sends waves of requests until the future is dropped or a connection fails. In a wave every
/// client reads the same city, which is probably not cached yet. The clients are spread over the
/// nodes.
pub(super) async fn run(addresses: &[SocketAddr], cities: usize) -> io::Result<()> {
    let mut herd = Vec::with_capacity(CLIENTS);
    for address in addresses.iter().cycle().take(CLIENTS) {
        herd.push(Client::connect(*address).await?);
    }
    let mut interval = tokio::time::interval(PAUSE);
    loop {
        interval.tick().await;
        let rank = rand::random_range(1..=cities);
        let wave = herd.iter_mut().map(|client| client.get(format!("rank:{rank}")));
        futures_util::future::try_join_all(wave).await?;
    }
}

struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    async fn connect(address: SocketAddr) -> io::Result<Client> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Client { stream: BufReader::new(stream) })
    }

    /// Sends a GET, and reads the reply without looking at it.
    async fn get(&mut self, key: String) -> io::Result<()> {
        self.stream.write_all(format!("*2\r\n$3\r\nGET\r\n${}\r\n{key}\r\n", key.len()).as_bytes()).await?;
        let mut head = String::new();
        if self.stream.read_line(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let length = head.strip_prefix('$').and_then(|length| length.trim_end().parse::<u64>().ok());
        if let Some(length) = length {
            // Reads the line end after the value as well.
            let mut value = Vec::new();
            (&mut self.stream).take(length + 2).read_to_end(&mut value).await?;
        }
        Ok(())
    }
}
