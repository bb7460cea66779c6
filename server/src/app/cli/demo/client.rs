//! A minimal Redis client, so that the demo's requests take the same path as a user's.

use std::io;
use std::net::SocketAddr;

use forebay_resp::ReplyHead;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The open port of a node.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) address: SocketAddr,
    pub(super) password: Option<String>,
}

pub(super) struct Client {
    stream: BufReader<TcpStream>,
}

/// The text of a reply, or of an error reply.
type Answer = Result<String, String>;

impl Client {
    /// Opens `count` connections, spread over the nodes.
    pub(super) async fn connect(nodes: &[Endpoint], count: usize) -> io::Result<Vec<Client>> {
        let mut clients = Vec::with_capacity(count);
        for node in nodes.iter().cycle().take(count) {
            #[expect(clippy::disallowed_methods, reason = "this is a client, not a node")]
            let stream = TcpStream::connect(node.address).await?;
            stream.set_nodelay(true)?;
            let mut client = Client { stream: BufReader::new(stream) };
            if let Some(password) = &node.password {
                client.call(&["AUTH", password]).await?.map_err(io::Error::other)?;
            }
            clients.push(client);
        }
        Ok(clients)
    }

    pub(super) async fn get(&mut self, key: &str) -> io::Result<Answer> {
        self.call(&["GET", key]).await
    }

    /// Runs a command whose reply is not an array.
    pub(super) async fn call(&mut self, args: &[&str]) -> io::Result<Answer> {
        let bulks: Vec<String> = args.iter().map(|arg| format!("${}\r\n{arg}\r\n", arg.len())).collect();
        self.stream.write_all(format!("*{}\r\n{}", args.len(), bulks.concat()).as_bytes()).await?;
        let mut head = String::new();
        self.stream.read_line(&mut head).await?;
        let head = ReplyHead::of(head.as_bytes()).ok_or(io::ErrorKind::UnexpectedEof)?;
        match (head.kind, head.string_length()) {
            (_, Some(length)) => self.bulk(length).await.map(Ok),
            (b'$', _) => Ok(Ok("(nil)".to_owned())),
            (b'-', _) => Ok(Err(String::from_utf8_lossy(head.text).into_owned())),
            _ => Ok(Ok(String::from_utf8_lossy(head.text).into_owned())),
        }
    }

    async fn bulk(&mut self, length: usize) -> io::Result<String> {
        let mut value = vec![0; length + "\r\n".len()];
        self.stream.read_exact(&mut value).await?;
        Ok(String::from_utf8_lossy(&value[..length]).into_owned())
    }
}
