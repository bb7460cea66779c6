//! Messages between nodes for client tracking (CLIENT TRACKING). The clients of a *listening node*
//! track keys that another node owns. The listening node asks this owner for the changes of the
//! keys. The messages are sent in the same way as forwarded requests.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::base::peer_topic::PeerTopic;
use crate::redis::clients::id::ClientId;

const BEGIN: u8 = 1;
const PREFIXES: u8 = 2;
const CHANGES: u8 = 3;
const DRAIN: u8 = 4;
const DRAIN_KEYS: u8 = 5;

/// The first byte of an answer. It says whether the listening node has a valid token.
const KNOWN: u8 = 1;
const UNKNOWN: u8 = 0;

const KEY: u8 = 1;
const OF_PREFIX: u8 = 2;
const EVERYTHING: u8 = 3;

/// A request of a listening node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SubscriptionRequest {
    /// Asks for a token, which identifies the listening node in its later messages. Also subscribes
    /// to the changes of all keys with these prefixes.
    Begin { prefixes: Vec<Bytes> },
    /// Replaces the prefixes.
    Prefixes { token: u64, prefixes: Vec<Bytes> },
    /// Asks for changes. The owner answers as soon as there is a change, or after
    /// [`SIGN_OF_LIFE`](super::subscribers::SIGN_OF_LIFE) without changes.
    Change { token: u64 },
    /// Asks for the owner's progress ([`mod@super::drain`]). With `has_groups`, the owner first removes the
    /// entries of invalidated groups.
    Drain { token: u64, has_groups: bool },
}

/// The answer to [`SubscriptionRequest::Drain`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Drained {
    /// The number of changes that the owner has queued for the token since it began.
    pub(crate) queued: u64,
    pub(crate) epoch: u64,
}

/// A change that an owner reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TrackedChange {
    pub(super) what: ChangedKeys,
    /// The id of the client that has made the change, if it is connected to the listening node and
    /// uses NOLOOP. This client gets no invalidation for the change. 0 if there is no such client.
    pub(crate) quiet: ClientId,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ChangedKeys {
    /// A key that was read through the listening node.
    Key(Bytes),
    /// A key that begins with one of the prefixes that the listening node has sent.
    OfPrefix(Bytes),
    Everything,
}

impl SubscriptionRequest {
    pub(crate) fn write(&self) -> BytesMut {
        let mut out = BytesMut::with_capacity(64);
        out.put_u8(PeerTopic::Tracking as u8);
        match self {
            SubscriptionRequest::Begin { prefixes } => {
                out.put_u8(BEGIN);
                put_all(&mut out, prefixes);
            }
            SubscriptionRequest::Prefixes { token, prefixes } => {
                out.put_u8(PREFIXES);
                out.put_u64_le(*token);
                put_all(&mut out, prefixes);
            }
            SubscriptionRequest::Change { token } => {
                out.put_u8(CHANGES);
                out.put_u64_le(*token);
            }
            SubscriptionRequest::Drain { token, has_groups } => {
                out.put_u8(if *has_groups { DRAIN } else { DRAIN_KEYS });
                out.put_u64_le(*token);
            }
        }
        out
    }

    /// `None` if the message does not have the format of this version.
    pub(crate) fn read(mut content: Bytes) -> Option<SubscriptionRequest> {
        if content.len() < 2 || content.get_u8() != PeerTopic::Tracking as u8 {
            return None;
        }
        match content.get_u8() {
            BEGIN => Some(SubscriptionRequest::Begin { prefixes: take_all(content)? }),
            PREFIXES => {
                Some(SubscriptionRequest::Prefixes { token: take_u64(&mut content)?, prefixes: take_all(content)? })
            }
            CHANGES => Some(SubscriptionRequest::Change { token: take_u64(&mut content)? }),
            kind @ (DRAIN | DRAIN_KEYS) => {
                Some(SubscriptionRequest::Drain { token: take_u64(&mut content)?, has_groups: kind == DRAIN })
            }
            _ => None,
        }
    }
}

impl Drained {
    pub(crate) fn write(self) -> BytesMut {
        let mut out = known();
        out.put_u64_le(self.queued);
        out.put_u64_le(self.epoch);
        out
    }

    pub(crate) fn read(mut answer: Bytes) -> Option<Drained> {
        Some(Drained { queued: take_u64(&mut answer)?, epoch: take_u64(&mut answer)? })
    }
}

/// The answer to [`SubscriptionRequest::Begin`].
pub(crate) fn begun(token: u64) -> BytesMut {
    let mut out = known();
    out.put_u64_le(token);
    out
}

/// The answer to [`SubscriptionRequest::Prefixes`], and to [`SubscriptionRequest::Change`] if there
/// are no changes.
pub(crate) fn known() -> BytesMut {
    BytesMut::from(&[KNOWN][..])
}

/// The answer to a message whose token is unknown or has ended. Also the answer to
/// [`SubscriptionRequest::Begin`] if the owner has too many listening nodes.
pub(crate) fn unknown() -> BytesMut {
    BytesMut::from(&[UNKNOWN][..])
}

pub(super) fn put_change(out: &mut BytesMut, change: &TrackedChange) {
    let (kind, key): (u8, &[u8]) = match &change.what {
        ChangedKeys::Key(key) => (KEY, key),
        ChangedKeys::OfPrefix(key) => (OF_PREFIX, key),
        ChangedKeys::Everything => (EVERYTHING, b""),
    };
    out.put_u8(kind);
    out.put_u64_le(change.quiet);
    put(out, key);
}

/// The content of an answer after its first byte. `None` if the listening node has no valid token.
/// Also `None` if the answer is empty, because then the owner could not read the message.
pub(crate) fn of_known(mut answer: Bytes) -> Option<Bytes> {
    (answer.has_remaining() && answer.get_u8() == KNOWN).then_some(answer)
}

pub(crate) fn take_token(mut answer: Bytes) -> Option<u64> {
    take_u64(&mut answer).filter(|_| answer.is_empty())
}

pub(crate) fn take_changes(mut answer: Bytes) -> Option<Vec<TrackedChange>> {
    let mut all = Vec::new();
    while answer.has_remaining() {
        let kind = answer.get_u8();
        let quiet = take_u64(&mut answer)?;
        let key = take(&mut answer)?;
        let what = match kind {
            KEY => ChangedKeys::Key(key),
            OF_PREFIX => ChangedKeys::OfPrefix(key),
            EVERYTHING => ChangedKeys::Everything,
            _ => return None,
        };
        all.push(TrackedChange { what, quiet });
    }
    Some(all)
}

fn put(out: &mut BytesMut, bytes: &[u8]) {
    out.reserve(size_of::<u32>() + bytes.len());
    // Messages between nodes are smaller than 4 GiB, so the length of a key or prefix fits into 32
    // bits.
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

fn put_all(out: &mut BytesMut, all: &[Bytes]) {
    all.iter().for_each(|bytes| put(out, bytes));
}

fn take_u64(content: &mut Bytes) -> Option<u64> {
    (content.len() >= size_of::<u64>()).then(|| content.get_u64_le())
}

fn take(content: &mut Bytes) -> Option<Bytes> {
    if content.len() < size_of::<u32>() {
        return None;
    }
    let length = content.get_u32_le() as usize;
    (length <= content.len()).then(|| content.split_to(length))
}

fn take_all(mut content: Bytes) -> Option<Vec<Bytes>> {
    let mut all = Vec::new();
    while content.has_remaining() {
        all.push(take(&mut content)?);
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn prefixes() -> Vec<Bytes> {
        vec![Bytes::new(), Bytes::from("a:"), Bytes::from("ö")]
    }

    #[test]
    fn messages_are_read_as_they_were_written() {
        let asks = [
            SubscriptionRequest::Begin { prefixes: prefixes() },
            SubscriptionRequest::Begin { prefixes: Vec::new() },
            SubscriptionRequest::Prefixes { token: 7, prefixes: prefixes() },
            SubscriptionRequest::Change { token: u64::MAX },
        ];
        for ask in asks {
            assert_eq!(SubscriptionRequest::read(ask.write().freeze()), Some(ask));
        }
        let all = [ChangedKeys::Key(Bytes::from("k")), ChangedKeys::OfPrefix(Bytes::new()), ChangedKeys::Everything];
        let all = all.map(|what| TrackedChange { what, quiet: 9 });
        let mut answer = known();
        all.iter().for_each(|change| put_change(&mut answer, change));
        let answer = of_known(answer.freeze()).expect("the token is valid");
        assert_eq!(take_changes(answer), Some(all.to_vec()));
        assert_eq!(of_known(begun(5).freeze()).and_then(take_token), Some(5));
        assert_eq!(of_known(unknown().freeze()), None);
        assert_eq!(of_known(Bytes::new()), None, "the owner could not read the message");
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ask = SubscriptionRequest::read(Bytes::from([&[PeerTopic::Tracking as u8], &bytes[..]].concat()));
            let _changes = take_changes(Bytes::from(bytes));
        }
    }
}
