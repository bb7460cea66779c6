//! Negotiates TLS with a client, and relays its login to Postgres.
//!
//! **Invariant.** *The port never lends its own identity.* Postgres sees the port's address and its
//! user of the operating system. So a login that Postgres grants without a challenge is refused,
//! unless the client would have looked the same: both hops are on the loopback, or are Unix sockets
//! of one user. No request of the client reaches Postgres before that decision.

mod startup;

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Buf;
use forebay_origin::{ByteStream, Hop, UpstreamSocket};
use sha2::{Digest, Sha256};

use crate::Shared;
use crate::cancel::Registration;
use crate::connection::Connection;
use crate::connection::side::Side;
use crate::conversation::Conversation;
use crate::message::{self, Fields, HEADER};
use crate::session::Session;
use startup::Startup;

/// The most bytes of a message during the login. Postgres has the same limit for a token.
const MAX_MESSAGE: usize = 64 << 10;

/// The most parameters that a server may report at the login. Postgres has about 15.
const MAX_PARAMETERS: usize = 256;

/// The codes of the authentication messages.
const OK: i32 = 0;
const CLEAR_PASSWORD: i32 = 3;
const SASL: i32 = 10;
const SASL_FINAL: i32 = 12;

const WITH_CHANNEL_BINDING: &[u8] = b"-PLUS";

/// A client's end of its connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Peer {
    pub(crate) hop: Hop,
    /// True on a Unix socket, if the client runs as the port's user.
    pub(crate) is_same_user: bool,
}

/// The host of the URL that is tried first.
#[derive(Default)]
pub(crate) struct Hosts {
    preferred: AtomicUsize,
}

/// The reason why the port ends a login, as the SQLSTATE, the message and the hint of an error.
struct Refusal(&'static str, String, &'static str);

/// The reason why there is no connection. `None` if the client needs no message, or has Postgres'
/// own.
type Failure = Option<Refusal>;

struct Login<'l> {
    client: &'l mut Side,
    peer: Peer,
    is_client_encrypted: bool,
    server: Side,
    server_hop: Hop,
    is_server_encrypted: bool,
    is_challenged: bool,
    /// True until the client has chosen a mechanism, if Postgres has offered channel binding.
    may_bind: bool,
}

/// The parameters and the cancel key of a new session.
#[derive(Default)]
struct Welcome {
    /// The bodies of its `ParameterStatus` messages.
    parameters: Vec<Vec<u8>>,
    key: Vec<u8>,
}

/// `None` if the connection has ended. With `is_full`, only a cancel request is served.
pub(crate) async fn log_in(
    shared: &Arc<Shared>,
    socket: Box<dyn ByteStream>,
    peer: Peer,
    is_full: bool,
) -> Option<Connection> {
    let (socket, startup) = startup::read(shared, socket, peer).await?;
    let mut client = Side::new(socket);
    let outcome = match startup {
        Ok(_) if is_full => Err(Some(Refusal("53300", "too many clients".to_owned(), "Raise --maxclients."))),
        Ok(startup) => open(shared, &mut client, peer, &startup).await,
        Err(refusal) => Err(Some(refusal)),
    };
    match outcome {
        Ok((server, conversation, cancel)) => {
            return Some(Connection::new(Arc::clone(shared), [client, server], conversation, cancel));
        }
        Err(Some(Refusal(code, text, hint))) => message::put_fatal(&mut client.output, code, &text, hint),
        Err(None) => {}
    }
    client.close().await;
    None
}

async fn open(
    shared: &Arc<Shared>,
    client: &mut Side,
    peer: Peer,
    startup: &Startup,
) -> Result<(Side, Conversation, Registration), Failure> {
    let is_cached = startup.database() == Some(shared.upstream.database().as_bytes()) && !startup.replicates();
    if is_cached && shared.facts.note_use() {
        shared.facts.refresh(false).await;
    }
    let epoch = shared.facts.knowledge().as_ref().map(|knowledge| shared.sessions.epoch(knowledge));
    let (host, UpstreamSocket { socket, hop, is_encrypted, address }) = dial(shared, peer.hop).await?;
    let mut login = Login {
        client,
        peer,
        is_client_encrypted: startup.is_encrypted,
        server: Side::new(socket),
        server_hop: hop,
        is_server_encrypted: is_encrypted,
        is_challenged: false,
        may_bind: false,
    };
    login.server.output.extend_from_slice(&startup.message);
    login.authenticate().await?;
    let welcome = login.welcome(shared, host).await?;
    // Without an epoch, the defaults of this session are those of no other one.
    let mut digest = Sha256::new().chain_update(epoch.unwrap_or_else(rand::random).to_ne_bytes()).chain_update(address);
    let reported = welcome.parameters.iter().filter_map(|body| startup::pair(&mut Fields(body)));
    for (name, value) in startup.parameters().chain(reported).filter(|(name, _)| *name != b"application_name") {
        digest.update([b"\0", name, b"\0", value].concat());
    }
    let session = Session::new(digest.finalize().into(), epoch.unwrap_or_default());
    let mut conversation =
        Conversation::new(Arc::clone(shared), session, startup.user(), is_cached, &welcome.parameters);
    conversation.announced_pid = Fields(&welcome.key).int();
    Ok((login.server, conversation, Registration::new(Arc::clone(shared), welcome.key, host)))
}

async fn dial(shared: &Shared, client: Hop) -> Result<(usize, UpstreamSocket), Failure> {
    let (first, count, mut problems) = (shared.hosts.preferred(), shared.upstream.hosts(), Vec::new());
    for host in (first..count).chain(0..first) {
        match shared.upstream.dial(host, client).await {
            Ok(socket) => {
                shared.hosts.preferred.store(host, Relaxed);
                return Ok((host, socket));
            }
            Err(problem) => problems.push(problem),
        }
    }
    Err(Some(Refusal("08006", format!("Postgres cannot be reached: {}", problems.join("; ")), "")))
}

impl Hosts {
    pub(crate) fn preferred(&self) -> usize {
        self.preferred.load(Relaxed)
    }

    /// Notes that one of the `count` hosts is a standby, so that the next login tries another one.
    fn skip(&self, host: usize, count: usize) {
        self.preferred.store((host + 1) % count, Relaxed);
    }
}

impl Login<'_> {
    /// Relays challenges and their answers. It leaves `AuthenticationOk` in the server's input.
    async fn authenticate(&mut self) -> Result<(), Failure> {
        let mut awaits_client = false;
        loop {
            self.server.flush().await.map_err(closed)?;
            self.client.flush().await.map_err(|_| None)?;
            tokio::select! {
                reply = self.server.next_message(MAX_MESSAGE) => {
                    let (tag, length) = reply.map_err(closed)?;
                    let code = Fields(&self.server.input[HEADER..length]).int().filter(|_| tag == b'R');
                    if code == Some(OK) {
                        return self.check_identity();
                    }
                    self.relay_challenge(tag, length)?;
                    awaits_client |= code.is_some_and(|code| code != SASL_FINAL);
                }
                request = self.client.next_message(MAX_MESSAGE), if awaits_client => {
                    let too_large = || Refusal("08P01", "a message of the login has an invalid length".to_owned(), "");
                    let (tag, length) = request.map_err(|it| (it.kind() == io::ErrorKind::InvalidData).then(too_large))?;
                    match tag {
                        b'p' => self.relay_answer(length)?,
                        b'X' => return Err(None),
                        _ => return Err(Some(Refusal("08P01", "the login needs a password first".to_owned(), ""))),
                    }
                    awaits_client = false;
                }
            }
        }
    }

    fn relay_challenge(&mut self, tag: u8, length: usize) -> Result<(), Failure> {
        let message = self.server.input.split_to(length);
        let mut fields = Fields(&message[HEADER..]);
        let is_private = |hop, is_encrypted| is_encrypted || hop != Hop::Network;
        let is_private = is_private(self.peer.hop, self.is_client_encrypted)
            && is_private(self.server_hop, self.is_server_encrypted);
        self.is_challenged |= tag == b'R';
        match fields.int().filter(|_| tag == b'R') {
            Some(CLEAR_PASSWORD) if !is_private => {
                let text = "Postgres asks for the password in clear text, and it would cross a network without TLS";
                return Err(Some(Refusal("28000", text.to_owned(), "Use TLS on both sides of the port.")));
            }
            Some(SASL) => {
                let mut mechanisms = Vec::from_iter(std::iter::from_fn(|| fields.string()));
                self.may_bind = mechanisms.iter().any(|name| name.ends_with(WITH_CHANNEL_BINDING));
                // libpq refuses a server that offers channel binding without TLS.
                mechanisms.retain(|name| self.is_client_encrypted || !name.ends_with(WITH_CHANNEL_BINDING));
                message::put(&mut self.client.output, b'R', &[&SASL.to_be_bytes(), &mechanisms.join(&0), b"\0"]);
            }
            _ => self.client.output.extend_from_slice(&message),
        }
        if tag == b'E' { Err(None) } else { Ok(()) }
    }

    fn relay_answer(&mut self, length: usize) -> Result<(), Failure> {
        let message = self.client.input.split_to(length);
        let mut fields = Fields(&message[HEADER..]);
        let first = fields.string().and_then(|_| fields.value()).flatten().unwrap_or_default();
        // With `y`, the client would bind if it could, and Postgres takes that for an attack.
        if std::mem::take(&mut self.may_bind) && matches!(first.first(), Some(b'p' | b'y')) {
            let text =
                "SCRAM's channel binding cannot cross a proxy: add channel_binding=disable to the connection's URL";
            return Err(Some(Refusal("28000", text.to_owned(), "For JDBC, the parameter is channelBinding=disable.")));
        }
        self.server.output.extend_from_slice(&message);
        Ok(())
    }

    fn check_identity(&self) -> Result<(), Failure> {
        match (self.peer.hop, self.server_hop) {
            _ if self.is_challenged => Ok(()),
            (Hop::Loopback, Hop::Loopback) => Ok(()),
            (Hop::Unix, Hop::Unix) if self.peer.is_same_user => Ok(()),
            _ => Err(Some(Refusal(
                "28000",
                "Postgres grants this login without a password, because it sees Forebay instead of the client"
                    .to_owned(),
                "Require a password in pg_hba.conf. Or use the loopback on both sides of the port, or Unix sockets of one user.",
            ))),
        }
    }

    /// Passes on the messages up to the first `ReadyForQuery`.
    async fn welcome(&mut self, shared: &Shared, host: usize) -> Result<Welcome, Failure> {
        let mut welcome = Welcome::default();
        loop {
            let (tag, length) = self.server.next_message(MAX_MESSAGE).await.map_err(closed)?;
            let body = &self.server.input[HEADER..length];
            match tag {
                b'S' if welcome.parameters.len() < MAX_PARAMETERS => welcome.parameters.push(body.to_vec()),
                b'K' => welcome.key = body.to_vec(),
                b'Z' => {
                    let is_standby = welcome.parameters.iter().any(|body| body == b"in_hot_standby\0on\0");
                    // A pool would keep such a connection, and its writes would fail after the
                    // failover.
                    if is_standby && shared.upstream.hosts() > 1 {
                        shared.hosts.skip(host, shared.upstream.hosts());
                        let text = "this host of --origin is a standby; the next connection goes to another one";
                        return Err(Some(Refusal("57P03", text.to_owned(), "Connect again.")));
                    }
                }
                _ => {}
            }
            self.client.output.extend_from_slice(&self.server.input[..length]);
            self.server.input.advance(length);
            match tag {
                b'Z' => return Ok(welcome),
                b'E' => return Err(None),
                _ if self.client.is_full() => self.client.flush().await.map_err(|_| None)?,
                _ => {}
            }
        }
    }
}

fn closed(error: io::Error) -> Failure {
    Some(Refusal("08006", format!("the connection to Postgres has failed during the login: {error}"), ""))
}
