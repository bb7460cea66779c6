//! The link of a sidecar: a RESP connection to any node.
//!
//! A slow load is no failure of the cache. So a request has no short time limit. While it waits,
//! another connection asks the same node for a sign of life, and only a silent node is left for the
//! next one.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_origin::ByteStream;
use forebay_platform::net::NetStream;
use forebay_resp::{Reply, ReplyHead};
use futures_util::future::join_all;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

use super::{ELSEWHERE, Link, Pending, Urgency};

/// The time after which a waiting request asks for a sign of life, and the time that the node has
/// for it.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const CHECK_TIMEOUT: Duration = Duration::from_millis(200);

/// The time limit of a lookup, and the time for which its addresses are used.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
const ADDRESS_LIFETIME: Duration = Duration::from_secs(5);

/// The most connections, and the longest time, for finding the node of a holder. Behind a load balancer, each
/// connection reaches a random node.
const MAX_SEARCHES: usize = 32;
const SEARCH_TIME: Duration = Duration::from_millis(250);

/// The most bytes of a reply. A node loads no larger value by default.
const MAX_REPLY: usize = 512 << 20;

/// One URL of `--cache`.
#[derive(Clone)]
pub struct CacheUrl {
    /// A name may resolve to several nodes.
    pub host: String,
    pub port: u16,
    /// The arguments of AUTH. Empty without a password.
    pub credentials: Vec<Vec<u8>>,
    pub tls: Option<Arc<ClientConfig>>,
}

/// The nodes that a sidecar can ask.
pub struct Remote {
    urls: Vec<CacheUrl>,
    /// The results of the last lookup, the preferred node first.
    nodes: Mutex<(Option<Instant>, Vec<Node>)>,
    /// The last check of a node, and its result. Waiting requests share it.
    check: tokio::sync::Mutex<Option<(Node, Instant, bool)>>,
}

/// An address, and the index of its URL.
type Node = (SocketAddr, usize);

struct RemoteLink {
    remote: Arc<Remote>,
    connection: Option<(Node, Box<dyn ByteStream>)>,
}

impl Remote {
    pub fn new(urls: Vec<CacheUrl>) -> Arc<Remote> {
        Arc::new(Remote { urls, nodes: Mutex::default(), check: tokio::sync::Mutex::default() })
    }

    pub fn link(self: &Arc<Self>) -> Box<dyn Link> {
        Box::new(RemoteLink { remote: Arc::clone(self), connection: None })
    }

    /// The nodes to try, in order. The former addresses stay if a lookup fails.
    async fn nodes(&self) -> io::Result<Vec<Node>> {
        let (looked_up_at, former) = self.nodes.lock().clone();
        if looked_up_at.is_some_and(|at| at.elapsed() < ADDRESS_LIFETIME) && !former.is_empty() {
            return Ok(former);
        }
        let look_up = async |(index, url): (usize, &CacheUrl)| {
            let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((url.host.as_str(), url.port)));
            Vec::from_iter(found.await.into_iter().flatten().flatten().map(|address| (address, index)))
        };
        let mut found = join_all(self.urls.iter().enumerate().map(look_up)).await.concat();
        // Sidecars spread over the nodes, and each keeps its order.
        found.sort_by_cached_key(|node| (former.iter().position(|known| known == node), rand::random::<u32>()));
        let nodes = if found.is_empty() { former } else { found };
        *self.nodes.lock() = (Some(Instant::now()), nodes.clone());
        Some(nodes).filter(|nodes| !nodes.is_empty()).ok_or_else(|| io::Error::other("its name cannot be resolved"))
    }

    fn put_last(&self, node: Node) {
        self.nodes.lock().1.sort_by_key(|known| *known == node);
    }

    async fn connect(&self, (address, url): Node) -> io::Result<Box<dyn ByteStream>> {
        let (stream, url) = (NetStream::connect(&address.to_string()).await?, &self.urls[url]);
        stream.set_nodelay()?;
        let mut socket: Box<dyn ByteStream> = match &url.tls {
            Some(tls) => {
                let name = ServerName::try_from(url.host.clone()).map_err(io::Error::other)?;
                Box::new(TlsConnector::from(Arc::clone(tls)).connect(name, stream).await?)
            }
            None => Box::new(stream),
        };
        if !url.credentials.is_empty() {
            let request = Vec::from_iter([&b"AUTH"[..]].into_iter().chain(url.credentials.iter().map(Vec::as_slice)));
            let mut reply = Vec::new();
            exchange(&mut socket, &request, &mut reply).await?;
            if let Some(error) = reply.strip_prefix(b"-") {
                return Err(io::Error::other(String::from_utf8_lossy(error).trim_end().to_owned()));
            }
        }
        Ok(socket)
    }

    /// Returns when the node has failed a check.
    async fn silence_of(&self, node: Node) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let mut last = self.check.lock().await;
            if !last.is_some_and(|(checked, at, _)| checked == node && at.elapsed() < CHECK_INTERVAL) {
                let ping = async { exchange(&mut self.connect(node).await?, &[b"PING"], &mut Vec::new()).await };
                let is_alive = matches!(tokio::time::timeout(CHECK_TIMEOUT, ping).await, Ok(Ok(())));
                *last = Some((node, Instant::now(), is_alive));
            }
            if last.is_some_and(|(.., is_alive)| !is_alive) {
                return;
            }
        }
    }
}

impl Link for RemoteLink {
    fn call<'a>(
        &'a mut self,
        request: &'a [&'a [u8]],
        urgency: Urgency,
        reply: &'a mut Vec<u8>,
    ) -> Option<Pending<'a>> {
        Some(Box::pin(self.search(request, urgency, reply)))
    }
}

impl RemoteLink {
    /// Leaves each node that refers the request to another one.
    async fn search(&mut self, request: &[&[u8]], urgency: Urgency, reply: &mut Vec<u8>) -> io::Result<()> {
        let began = Instant::now();
        for _ in 0..MAX_SEARCHES {
            self.try_all(request, urgency, reply).await?;
            let is_referred = reply.strip_prefix(b"-").is_some_and(|error| error.starts_with(ELSEWHERE));
            match self.connection.take_if(|_| is_referred && began.elapsed() < SEARCH_TIME) {
                Some((node, _)) => self.remote.put_last(node),
                None => break,
            }
        }
        Ok(())
    }

    /// All requests of the port can be repeated.
    async fn try_all(&mut self, request: &[&[u8]], urgency: Urgency, reply: &mut Vec<u8>) -> io::Result<()> {
        let mut error = None;
        if let Some((node, socket)) = self.connection.take() {
            match self.try_node(node, Some(socket), (request, urgency), reply).await {
                Ok(()) => return Ok(()),
                Err(failure) => error = Some((node, failure)),
            }
        }
        loop {
            let mut has_silent_node = false;
            let silent = error.as_ref().filter(|(_, error)| is_silence(error)).map(|(node, _)| *node);
            for node in self.remote.nodes().await? {
                if Some(node) != silent || urgency == Urgency::Needed {
                    let Err(failure) = self.try_node(node, None, (request, urgency), reply).await else {
                        return Ok(());
                    };
                    has_silent_node |= is_silence(&failure);
                    error = Some((node, failure));
                }
            }
            if !has_silent_node || urgency != Urgency::Needed {
                return Err(error.map_or_else(|| io::ErrorKind::NotConnected.into(), |(_, error)| error));
            }
        }
    }

    async fn try_node(
        &mut self,
        node: Node,
        socket: Option<Box<dyn ByteStream>>,
        (request, urgency): (&[&[u8]], Urgency),
        reply: &mut Vec<u8>,
    ) -> io::Result<()> {
        let remote = &self.remote;
        let asking = async {
            let mut socket = if let Some(socket) = socket { socket } else { remote.connect(node).await? };
            exchange(&mut socket, request, reply).await.map(|()| socket)
        };
        let outcome = tokio::select! {
            biased;
            outcome = asking => outcome,
            () = remote.silence_of(node), if urgency != Urgency::LongPoll => Err(io::Error::new(io::ErrorKind::TimedOut, "the node is silent")),
        };
        self.connection = Some((node, outcome.inspect_err(|_| remote.put_last(node))?));
        Ok(())
    }
}

fn is_silence(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::TimedOut
}

/// Sends a request, and replaces `reply` by its reply.
async fn exchange(socket: &mut Box<dyn ByteStream>, request: &[&[u8]], reply: &mut Vec<u8>) -> io::Result<()> {
    // A request has the form of a reply with strings.
    let mut encoded = Reply::new();
    encoded.bulk_array(request);
    socket.write_all_buf(&mut encoded).await?;
    socket.flush().await?;
    reply.clear();
    while !is_complete(reply) {
        reply.reserve(4096);
        if reply.len() > MAX_REPLY || socket.read_buf(reply).await? == 0 {
            return Err(io::Error::other("the node has closed the connection, or its reply is too large"));
        }
    }
    Ok(())
}

/// The port's replies have no nested arrays.
fn is_complete(mut reply: &[u8]) -> bool {
    let elements = ReplyHead::take(&mut reply).map(|(head, _)| head.elements());
    elements.is_some_and(|elements| (0..elements).all(|_| ReplyHead::take(&mut reply).is_some()))
}
