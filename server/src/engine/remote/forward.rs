//! Requests for keys that other nodes own: how they are packed, sent and answered.
//!
//! A *bundle* is some requests of one client for one node, in order, sent as one message. That node
//! owns the keys, or has replicas for the reads. It runs them in that order, and answers them in
//! one message. After a request that it does not run, it runs none of the rest, so that no request
//! overtakes another of the same client.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use forebay_cluster::peer::{CallError, MAX_CALL, MAX_CONTENT, PeerCall};
use forebay_cluster::{Topology, TopologyNode as Member};
use forebay_resp::{Args, Protocol, Reply};
use forebay_store::Key;

use super::unsure;
use crate::base::budget;
use crate::base::error::CommandError;
use crate::command::call::command::Command;
use crate::command::call::spec::Flags;
use crate::command::session::Session;
use crate::node::Node;

/// Flags in the first byte of a bundle. `RESP3`: the replies must be in RESP3. `NO_TOUCH`: reads do
/// not count as use of a key. Flag 4 is reserved.
const RESP3: u8 = 1;
const NO_TOUCH: u8 = 2;
/// The client uses `CLIENT TRACKING`. Two numbers follow the header: the token by which the owner
/// knows the sender ([`crate::redis::tracking`]), and the client's id if it uses NOLOOP, otherwise
/// 0.
const TRACKS: u8 = 8;
/// The owner remembers the keys that this bundle reads, to send the client invalidations. Not set
/// with `CLIENT TRACKING … BCAST`, for example.
const REMEMBERS: u8 = 16;
/// The client is not the default user. The length of its user's name follows in one byte, behind the
/// numbers of [`TRACKS`], and then the name.
const NAMES_USER: u8 = 32;
/// The requests are reads for the receiver's replicas. The receiver forwards those that it cannot
/// answer. Only a node that has named its read leases gets such a bundle ([`crate::core::reads`]).
const FOR_REPLICAS: u8 = 64;

/// The length of the header: the flags, the database, and reserved bytes.
const REQUESTS_HEADER: usize = 1 + size_of::<u16>() + UNUSED;
const UNUSED: usize = 6;
/// The length of the numbers that [`TRACKS`] adds.
const TRACKS_HEADER: usize = 2 * size_of::<u64>();

/// The header of an answer to one request: its kind and its length. Kind 2 is reserved, too.
const ANSWER_HEADER: usize = 1 + size_of::<u32>();
const REPLY: u8 = 0;
const MISPLACED: u8 = 1;
/// From this length on, sharing an answer's memory is cheaper than copying it.
pub(super) const SHARE_FROM: usize = 16 << 10;

/// Replies of at least this many bytes are sent without a copy. Shorter ones are copied, because
/// each part that is not copied needs a message of its own.
const NOT_COPIED: usize = 64 << 10;

/// The largest reply that is forwarded, in bytes.
const MAX_REPLY: usize = 1 << 30;

/// When the replies to a bundle take more bytes than this or than their budget, its remaining requests
/// are not run. The client's node holds these replies for as long as its client does not read.
const STOP_AFTER: usize = 4 << 20;

// The rest of the message is small: a note for each request that was not run.
const _: () = assert!(STOP_AFTER + MAX_REPLY + (32 << 20) <= MAX_CALL);

/// If packed requests take more bytes than this, their buffer is not reused.
const MAX_SPARE: usize = 64 << 10;

thread_local! {
    static SPARE: Cell<BytesMut> = Cell::new(BytesMut::new());
}

/// The node that a request is forwarded to.
#[derive(Clone, Copy)]
pub(in crate::engine) struct Target<'t> {
    pub(in crate::engine) node: &'t Member,
    /// True if the node answers from its replicas, too. Otherwise it must own the keys.
    pub(in crate::engine) has_replicas: bool,
}

impl<'t> Target<'t> {
    pub(in crate::engine) fn owner(node: &'t Member) -> Self {
        Target { node, has_replicas: false }
    }

    pub(in crate::engine) fn is_same(&self, other: &Target<'_>) -> bool {
        (self.node.number, self.has_replicas) == (other.node.number, other.has_replicas)
    }
}

/// A bundle that is being packed: requests of one client for one owner.
pub(in crate::engine) struct PackedRequests {
    packed: BytesMut,
    /// A large request, which is not copied. It is behind `packed`, and no other request follows.
    large: Option<Bytes>,
    requests: u16,
    /// True if a second run of the requests does no harm.
    can_repeat: bool,
}

impl PackedRequests {
    pub(in crate::engine) fn of(session: &Session, protocol: Protocol) -> PackedRequests {
        let mut packed = SPARE.take();
        let resp3 = if protocol == Protocol::Resp3 { RESP3 } else { 0 };
        packed.put_u8(resp3 | if session.no_touch { NO_TOUCH } else { 0 });
        packed.put_u16_le(session.db);
        packed.put_bytes(0, UNUSED);
        if let Some(tracks) = &session.tracks {
            packed[0] |= TRACKS | if tracks.remembers() { REMEMBERS } else { 0 };
            // Room for the token by which the owner knows this node. [`Self::send`] fills it in,
            // because the owner is not known here.
            packed.put_u64_le(0);
            packed.put_u64_le(tracks.quiet);
        }
        if let Some(account) = session.account.as_ref().filter(|account| !account.is_default()) {
            packed[0] |= NAMES_USER;
            packed.put_u8(account.name.len() as u8);
            packed.put_slice(account.name.as_bytes());
        }
        PackedRequests { packed, large: None, requests: 0, can_repeat: true }
    }

    /// Lets the target use its replicas.
    pub(in crate::engine) fn to(mut self, target: Target<'_>) -> PackedRequests {
        self.packed[0] |= if target.has_replicas { FOR_REPLICAS } else { 0 };
        self
    }

    /// Adds a request. If it came as one RESP frame, its bytes are taken as they are.
    #[inline]
    pub(in crate::engine) fn add_args(&mut self, command: &Command, args: Args<'_>) {
        debug_assert!(self.large.is_none(), "a large request is the last one of its bundle");
        self.can_repeat &= command.can_repeat();
        match args.frame() {
            Some(frame) => {
                self.requests += 1;
                self.packed.extend_from_slice(frame);
            }
            None => match args.shared_frame() {
                Some(large) => {
                    self.requests += 1;
                    self.large = Some(large);
                }
                None => self.add(command, args.iter()),
            },
        }
    }

    pub(in crate::engine) fn add(
        &mut self,
        command: &Command,
        arguments: impl ExactSizeIterator<Item = impl AsRef<[u8]>>,
    ) {
        self.requests += 1;
        self.can_repeat &= command.can_repeat();
        put_header(&mut self.packed, b'*', arguments.len());
        for argument in arguments {
            let argument = argument.as_ref();
            self.packed.reserve(argument.len() + 32);
            put_header(&mut self.packed, b'$', argument.len());
            self.packed.put_slice(argument);
            self.packed.put_slice(b"\r\n");
        }
    }

    pub(in crate::engine) fn send(mut self, node: &Node, topology: &Topology, owner: &str) -> Option<PeerCall> {
        let cluster = node.cluster.as_ref()?;
        if self.packed[0] & TRACKS != 0 {
            let token = node.tracking.subscriptions.token(owner).unwrap_or_default();
            (&mut self.packed[REQUESTS_HEADER..]).put_u64_le(token);
        }
        cluster.forwarded.fetch_add(u64::from(self.requests), Relaxed);
        if let Some(large) = self.large {
            return Some(cluster.peers.call_parts(
                owner,
                topology.epoch(),
                vec![self.packed.freeze(), large],
                self.can_repeat,
            ));
        }
        let call = cluster.peers.call(owner, topology.epoch(), &self.packed, self.can_repeat);
        let mut packed = self.packed;
        if packed.capacity() <= MAX_SPARE {
            packed.clear();
            SPARE.set(packed);
        }
        Some(call)
    }
}

fn put_header(packed: &mut BytesMut, kind: u8, number: usize) {
    packed.put_u8(kind);
    packed.put_slice(itoa::Buffer::new().format(number).as_bytes());
    packed.put_slice(b"\r\n");
}

/// A bundle that another node has sent, unpacked.
pub(in crate::engine) struct ReceivedBundle {
    pub(in crate::engine) protocol: Protocol,
    pub(in crate::engine) no_touch: bool,
    /// See [`FOR_REPLICAS`].
    pub(super) is_for_replicas: bool,
    pub(in crate::engine) db: u16,
    /// With [`TRACKS`]: its two numbers, and true if [`REMEMBERS`] is set.
    pub(in crate::engine) tracks: Option<(u64, u64, bool)>,
    /// `None` for the default user.
    pub(super) user: Option<Bytes>,
    pub(in crate::engine) requests: Bytes,
}

impl ReceivedBundle {
    /// Unpacks a message. `None` if it does not have the format of this version.
    pub(in crate::engine) fn read(mut content: Bytes) -> Option<ReceivedBundle> {
        if content.len() < REQUESTS_HEADER {
            return None;
        }
        let flags = content.get_u8();
        let protocol = if flags & RESP3 == 0 { Protocol::Resp2 } else { Protocol::Resp3 };
        let (no_touch, db) = (flags & NO_TOUCH != 0, content.get_u16_le());
        content.advance(UNUSED);
        let has_tracks = flags & TRACKS != 0;
        if has_tracks && content.len() < TRACKS_HEADER {
            return None;
        }
        let tracks = has_tracks.then(|| (content.get_u64_le(), content.get_u64_le(), flags & REMEMBERS != 0));
        let mut user = None;
        if flags & NAMES_USER != 0 {
            let length = usize::from(content.try_get_u8().ok()?);
            user = Some((length <= content.len()).then(|| content.split_to(length))?);
        }
        let is_for_replicas = flags & FOR_REPLICAS != 0;
        Some(ReceivedBundle { protocol, no_touch, is_for_replicas, db, tracks, user, requests: content })
    }
}

/// The packed answers to a bundle.
#[derive(Default)]
pub(in crate::engine) struct PackedAnswers {
    /// Large replies, which are not copied, and the answers before them.
    parts: Vec<Bytes>,
    /// The bytes in `parts`.
    set_aside: usize,
    /// The answers after `parts`.
    packed: BytesMut,
}

impl PackedAnswers {
    /// Adds a reply. A reply that is too large is replaced by an error.
    pub(in crate::engine) fn reply(&mut self, reply: &mut Reply) {
        let length = reply.remaining();
        if length > MAX_REPLY {
            return self.too_large(reply, length);
        }
        self.packed.put_u8(REPLY);
        self.packed.put_u32_le(length as u32);
        match reply.chunk() {
            _ if length >= NOT_COPIED => {
                let before = std::mem::take(&mut self.packed).freeze();
                for part in std::iter::once(before).chain(reply.take_parts()) {
                    self.set_aside += part.len();
                    self.parts.push(part);
                }
            }
            // Most replies are one chunk.
            whole if whole.len() == length => self.packed.put_slice(whole),
            _ => self.packed.put(&mut *reply),
        }
        reply.clear();
    }

    /// Adds an error instead of a reply that is too large. The command has already run.
    #[cold]
    fn too_large(&mut self, reply: &mut Reply, length: usize) {
        reply.clear();
        reply.shrink_to(0);
        reply.error(format!(
            "ERR the command was carried out, but its reply of {length} bytes is too large to forward (at most {MAX_REPLY}): ask for less at a time, or use a cluster client, which connects to the key's owner"
        ));
        self.reply(reply);
    }

    /// True if the answers take so many bytes that the rest of the bundle must not run.
    pub(super) fn is_enough(&self) -> bool {
        self.set_aside + self.packed.len() > budget::FORWARDED_REPLIES.up_to(STOP_AFTER)
    }

    /// Adds a note that the other node must send the request again when its topology has reached
    /// `epoch`. Usually this node does not own the request's keys in that topology.
    pub(super) fn misplaced(&mut self, epoch: u64) {
        self.packed.put_u8(MISPLACED);
        self.packed.put_u32_le(size_of::<u64>() as u32);
        self.packed.put_u64_le(epoch);
    }

    /// All answers, unless some are large ([`Self::take_large`]).
    pub(in crate::engine) fn as_bytes(&self) -> &[u8] {
        &self.packed
    }

    /// Takes all answers in parts if they are large, so that they can be sent without a copy.
    pub(super) fn take_large(&mut self) -> Option<Vec<Bytes>> {
        (!self.parts.is_empty() || self.packed.len() > MAX_CONTENT).then(|| {
            self.set_aside = 0;
            let mut parts = std::mem::take(&mut self.parts);
            parts.push(std::mem::take(&mut self.packed).freeze());
            parts
        })
    }

    pub(in crate::engine) fn clear(&mut self) {
        *self = PackedAnswers { packed: std::mem::take(&mut self.packed), ..PackedAnswers::default() };
        self.packed.clear();
    }
}

/// The outcome of a forwarded request.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::engine) enum ForwardOutcome {
    Replied(Bytes),
    /// The request can be sent again when the topology has reached this epoch, or after a short
    /// time. It was not run, or a second run does no harm.
    Again {
        epoch: u64,
    },
    /// It is unknown whether the request was run.
    Uncertain,
    /// The request was not run, and a second attempt would fail, too.
    Refused(CommandError),
}

/// Takes the first answer. `None` if it does not have the format of this version.
pub(in crate::engine) fn take(answers: &mut Bytes) -> Option<ForwardOutcome> {
    if answers.len() < ANSWER_HEADER {
        return None;
    }
    let (kind, length) = (answers.get_u8(), answers.get_u32_le() as usize);
    if length > answers.len() {
        return None;
    }
    // The last answer takes over the buffer, so that its memory is not shared.
    let mut content = if length == answers.len() { std::mem::take(answers) } else { answers.split_to(length) };
    match kind {
        REPLY => Some(ForwardOutcome::Replied(content)),
        MISPLACED if length == size_of::<u64>() => Some(ForwardOutcome::Again { epoch: content.get_u64_le() }),
        _ => None,
    }
}

/// Writes the first answer, if it is a short reply, and returns true if it is an error. `None` for
/// any other answer, which stays in `answers`.
#[inline]
pub(in crate::engine) fn take_plain(answers: &mut Bytes, reply: &mut Reply) -> Option<bool> {
    let (header, rest) = answers.split_at_checked(ANSWER_HEADER)?;
    let length = u32::from_le_bytes(header[1..].try_into().ok()?) as usize;
    if header[0] != REPLY || length >= SHARE_FROM {
        return None;
    }
    let content = rest.get(..length)?;
    reply.raw(content);
    let failed = content.first() == Some(&b'-');
    answers.advance(ANSWER_HEADER + length);
    Some(failed)
}

/// The outcome of a request that got no answer. The request can be sent again if it is a read, or
/// if it has not reached the owner. Before that it waits for a topology after `epoch`, or for a
/// moment, because retrying at once would keep a processor busy while a node is down.
pub(in crate::engine) fn unanswered(error: &CallError, command: &Command, epoch: u64) -> ForwardOutcome {
    match error {
        CallError::Unreachable(_) | CallError::Busy => ForwardOutcome::Again { epoch: epoch + 1 },
        CallError::Broken if command.spec.flags.contains(Flags::READONLY) => ForwardOutcome::Again { epoch: epoch + 1 },
        CallError::Broken => ForwardOutcome::Uncertain,
        CallError::TooLarge(size) => ForwardOutcome::Refused(too_large(*size)),
    }
}

/// The error for a request that is too large for a message between nodes.
pub(super) fn too_large(size: usize) -> CommandError {
    CommandError::from(format!(
        "ERR a request of {size} bytes is too large to forward (at most {MAX_CALL}): send it in parts, or use a cluster client, which connects to the keys' owner"
    ))
}

/// The owner of all these keys, if it is one other node.
pub(in crate::engine) fn owner<'t>(topology: &'t Topology, keys: &[Key<'_>]) -> Option<&'t Member> {
    let (first, rest) = keys.split_first()?;
    let owner = topology.owner_of(first.slot())?;
    let is_owners = |key: &Key<'_>| topology.owner_of(key.slot()).is_some_and(|other| other.number == owner.number);
    (!topology.is_here(first.slot()) && rest.iter().all(is_owners)).then_some(owner)
}

/// Writes the reply to a forwarded request.
pub(in crate::engine) fn conclude(reply: &mut Reply, content: Bytes) {
    if content.len() >= SHARE_FROM { reply.raw_shared(content) } else { reply.raw(&content) }
}

/// Returns the error if a reply is one.
pub(in crate::engine) fn error_in(content: &[u8]) -> Result<(), CommandError> {
    match content.split_first() {
        Some((b'-', line)) => Err(CommandError::from(String::from_utf8_lossy(line).trim_end().to_owned())),
        _ => Ok(()),
    }
}

/// The error for a request that may or may not have been run.
pub(in crate::engine) fn uncertain() -> CommandError {
    CommandError::text(unsure::NO_ANSWER)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn answers_are_taken_in_order() {
        let mut answers = PackedAnswers::default();
        let mut reply = Reply::new();
        reply.simple("PONG");
        answers.reply(&mut reply);
        answers.misplaced(7);
        let mut packed = Bytes::copy_from_slice(answers.as_bytes());
        let (mut plain, mut written) = (packed.clone(), Reply::new());
        assert_eq!(take_plain(&mut plain, &mut written), Some(false));
        assert_eq!(take_plain(&mut plain, &mut written), None, "it is no reply");
        assert_eq!(written.chunk(), b"+PONG\r\n");
        assert_eq!(take(&mut packed), Some(ForwardOutcome::Replied(Bytes::from_static(b"+PONG\r\n"))));
        assert_eq!(take(&mut packed), Some(ForwardOutcome::Again { epoch: 7 }));
        assert_eq!(take(&mut packed), None);
    }

    #[test]
    fn only_the_reply_that_is_too_large_becomes_an_error() {
        let (mut answers, mut reply) = (PackedAnswers::default(), Reply::new());
        reply.simple("PONG");
        answers.reply(&mut reply);
        // The reply refers to this buffer eight times. It neither writes nor copies the buffer, so
        // the test needs little memory.
        let large = Bytes::from(vec![0; MAX_REPLY / 8]);
        (0..8).for_each(|_| reply.raw_shared(large.clone()));
        reply.raw(&[b'x'; 100_000]);
        answers.reply(&mut reply);
        assert!(reply.is_empty() && reply.allocated() < 100_000, "its memory is kept");
        reply.integer(1);
        answers.reply(&mut reply);
        assert!(!answers.is_enough());
        let mut packed = Bytes::copy_from_slice(answers.as_bytes());
        assert_eq!(take(&mut packed), Some(ForwardOutcome::Replied(Bytes::from_static(b"+PONG\r\n"))));
        let Some(ForwardOutcome::Replied(error)) = take(&mut packed) else { panic!("no reply") };
        let size = (MAX_REPLY + 100_000).to_string();
        assert!(error_in(&error).is_err_and(|error| error.to_string().contains(&size)), "{error:?}");
        assert_eq!(take(&mut packed), Some(ForwardOutcome::Replied(Bytes::from_static(b":1\r\n"))));
        assert!(packed.is_empty());
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let mut answers = Bytes::from(bytes.clone());
            while take(&mut answers).is_some() {}
            prop_assert!(ReceivedBundle::read(Bytes::from(bytes)).is_none_or(|received| received.requests.len() < 64));
        }
    }
}
