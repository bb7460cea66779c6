//! Opens the sockets on which the Postgres port relays its clients' logins.
//!
//! Only the hosts and the encryption of the URL count. Its user, its password and its client
//! certificate are Forebay's own, and never reach these sockets.

use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::net::{TcpStream, UnixStream};

use super::encryption::Tls;
use super::parameters::{Host, Parameters};
use super::timelines::is_former_primary;
use super::tls::TlsFiles;
use super::wire::{ByteStream, DialError, negotiate};
use crate::session::SessionError;

/// The time limit for each host, unless the URL has `connect_timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A client's own keepalives end at the port. This time is below the idle limit of AWS' NAT
/// gateways.
const KEEPALIVE: Duration = Duration::from_secs(120);

/// The servers behind the Postgres port.
#[derive(Debug)]
pub struct Upstream {
    parameters: Parameters,
    files: TlsFiles,
}

/// The kind of a socket, which decides what Postgres' rules can tell about the other end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hop {
    Network,
    Loopback,
    Unix,
}

/// A socket on which nothing but the request for TLS was sent.
pub struct UpstreamSocket {
    pub socket: Box<dyn ByteStream>,
    pub hop: Hop,
    pub is_encrypted: bool,
    /// The server's address.
    pub address: String,
}

impl Upstream {
    /// Reads a `postgres://` URL.
    ///
    /// # Errors
    /// The URL's problem.
    pub fn parse(url: &str) -> Result<Upstream, String> {
        let parameters = Parameters::parse(url, &|name| std::env::var(name).ok())?;
        let files = TlsFiles { certificate: None, key: None, ..parameters.encryption.files.clone() };
        Ok(Upstream { parameters, files })
    }

    pub fn database(&self) -> &str {
        &self.parameters.database
    }

    pub fn hosts(&self) -> usize {
        self.parameters.hosts.len()
    }

    /// True if the first host is a Unix socket.
    pub fn is_unix(&self) -> bool {
        self.parameters.hosts[0].socket().is_some()
    }

    /// Connects to the host with this index. For a `client` on TCP, the server's port on the
    /// loopback replaces its Unix socket, so that the client meets the same rules as without
    /// Forebay.
    ///
    /// # Errors
    /// The host, and the reason why it cannot be reached.
    pub async fn dial(&self, host: usize, client: Hop) -> Result<UpstreamSocket, String> {
        let host = &self.parameters.hosts[host];
        if is_former_primary(host) {
            return Err(format!("{host}: the server is a former primary"));
        }
        let limit = self.parameters.connect_timeout.unwrap_or(CONNECT_TIMEOUT);
        let late = |_| Err(DialError::Socket(SessionError::Unreachable(format!("no answer within {limit:?}"))));
        let dialled = tokio::time::timeout(limit, self.dial_host(host, client)).await.unwrap_or_else(late);
        dialled.map_err(|(DialError::Socket(error) | DialError::Unfit(error) | DialError::Handshake(error))| {
            format!("{host}: {error}")
        })
    }

    async fn dial_host(&self, host: &Host, client: Hop) -> Result<UpstreamSocket, DialError> {
        let Some(path) = host.socket() else {
            // A client cannot log in twice, so `allow` cannot wait for a refusal before it asks for
            // TLS.
            let (tls, fallback) = match self.parameters.encryption.attempts {
                (first, None) => (first, false),
                (_, Some(_)) => (Tls::IfOffered, true),
            };
            return match self.dial_tcp(host, tls).await {
                Err(DialError::Handshake(_)) if fallback => self.dial_tcp(host, Tls::Off).await,
                dialled => dialled,
            };
        };
        let loopback = Host { address: Ipv4Addr::LOCALHOST.to_string(), ..host.clone() };
        if client == Hop::Loopback
            && let Ok(socket) = self.dial_tcp(&loopback, Tls::Off).await
        {
            return Ok(socket);
        }
        let socket = Box::new(UnixStream::connect(&path).await?);
        Ok(UpstreamSocket { socket, hop: Hop::Unix, is_encrypted: false, address: path.display().to_string() })
    }

    async fn dial_tcp(&self, host: &Host, tls: Tls) -> Result<UpstreamSocket, DialError> {
        #[expect(clippy::disallowed_methods, reason = "no simulation has a real Postgres")]
        let stream = TcpStream::connect((host.address.as_str(), host.port)).await?;
        stream.set_nodelay(true)?;
        socket2::SockRef::from(&stream).set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(KEEPALIVE))?;
        let address = stream.peer_addr()?;
        let hop = if address.ip().to_canonical().is_loopback() { Hop::Loopback } else { Hop::Network };
        let (socket, is_encrypted) =
            negotiate(stream, &host.name, tls, self.parameters.encryption.verify, &self.files).await?;
        Ok(UpstreamSocket { socket, hop, is_encrypted, address: address.to_string() })
    }
}
