//! The mailbox of a connection: messages that are not replies, such as invalidations. They wait
//! here until the connection can write them between its replies.

use std::time::Instant;

use bytes::Bytes;
use forebay_resp::{LINK_MIN, Protocol, Reply};

use super::clients::id::ClientId;
use crate::core::output_limits::Class;

/// The most invalidations that may wait in a mailbox. If it is full, an invalidation of everything
/// replaces them.
const MAX_WAITING: usize = 16 * 1024;

/// The channel on which a RESP2 connection gets the invalidations that were redirected to it.
pub(super) const CHANNEL: &str = "__redis__:invalidate";

/// A message for a connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Push {
    Key {
        key: Bytes,
        /// True if another connection has read the key, and redirects its invalidations to the
        /// receiver of this message.
        is_redirected: bool,
    },
    /// A changed key that begins with `prefix`, for a connection with BCAST.
    OfPrefix {
        prefix: Bytes,
        key: Bytes,
        is_redirected: bool,
    },
    Everything {
        is_redirected: bool,
    },
    /// The connection with this id has ended. The receiver of this message had redirected its
    /// invalidations to that connection.
    Broken(ClientId),
}

impl Push {
    pub(crate) fn is_redirected(&self) -> bool {
        match self {
            Push::Key { is_redirected, .. }
            | Push::OfPrefix { is_redirected, .. }
            | Push::Everything { is_redirected } => *is_redirected,
            Push::Broken(_) => false,
        }
    }
}

/// The waiting messages of one connection, the oldest first.
#[derive(Default)]
pub(super) struct Mailbox {
    pushes: Vec<Push>,
    /// `None` until the first message of a channel arrives.
    messages: Option<Box<Messages>>,
}

/// Messages of channels and lines of MONITOR, encoded in RESP2. Subscribers share their memory.
#[derive(Default)]
struct Messages {
    frames: Vec<Bytes>,
    bytes: usize,
    above_soft_limit_since: Option<Instant>,
    /// No message may follow one that was dropped.
    has_overflowed: bool,
}

/// A subscriber has just exceeded `client-output-buffer-limit`.
pub(crate) struct Overflow;

impl Mailbox {
    pub(crate) fn put(&mut self, push: Push) {
        if matches!(push, Push::Everything { .. }) && self.pushes.last() == Some(&push) {
            return;
        }
        if self.pushes.len() >= MAX_WAITING {
            let is_redirected = self.pushes.iter().any(Push::is_redirected);
            let is_own = self.pushes.iter().any(|push| !push.is_redirected());
            self.pushes = Vec::new();
            self.pushes.extend(is_redirected.then_some(Push::Everything { is_redirected: true }));
            self.pushes.extend(is_own.then_some(Push::Everything { is_redirected: false }));
        }
        self.pushes.push(push);
    }

    /// Returns true if no other message waits. `unsent` bytes have left the mailbox, but not the
    /// node.
    pub(super) fn put_message(
        &mut self,
        frame: &Bytes,
        unsent: usize,
        [hard, soft, seconds]: Class,
    ) -> Result<bool, Overflow> {
        let messages = self.messages.get_or_insert_default();
        if messages.has_overflowed {
            return Ok(false);
        }
        messages.bytes += frame.len();
        let (total, since) = ((messages.bytes + unsent) as u64, &mut messages.above_soft_limit_since);
        *since = (soft > 0 && total >= soft).then(|| since.unwrap_or_else(Instant::now));
        if hard > 0 && total >= hard || since.is_some_and(|since| since.elapsed().as_secs() > seconds) {
            **messages = Messages { has_overflowed: true, ..Messages::default() };
            return Err(Overflow);
        }
        messages.frames.push(frame.clone());
        Ok(messages.frames.len() == 1)
    }

    pub(super) fn take_messages(&mut self) -> Vec<Bytes> {
        let Some(messages) = &mut self.messages else { return Vec::new() };
        messages.bytes = 0;
        std::mem::take(&mut messages.frames)
    }

    pub(super) fn message_bytes(&self) -> usize {
        self.messages.as_ref().map_or(0, |messages| messages.bytes)
    }

    pub(crate) fn take(&mut self) -> Vec<Push> {
        std::mem::take(&mut self.pushes)
    }
}

/// Writes encoded messages. In RESP3, an array gets the header of a push instead.
pub(super) fn write_messages(frames: Vec<Bytes>, reply: &mut Reply) {
    for frame in frames {
        let mut rest = &frame[..];
        if let [b'*', digit, b'\r', b'\n', elements @ ..] = rest {
            reply.push(usize::from(digit - b'0'));
            rest = elements;
        }
        if rest.len() < LINK_MIN { reply.raw(rest) } else { reply.raw_shared(frame.slice_ref(rest)) }
    }
}

/// Writes invalidations to a connection.
pub(super) fn write_pushes(mut pushes: Vec<Push>, is_subscribed: bool, reply: &mut Reply) {
    if reply.protocol() == Protocol::Resp2 {
        // The connection may have changed from RESP3 to RESP2 since these messages arrived. With
        // RESP2, it can receive only redirected invalidations, and only while it is subscribed.
        pushes.retain(|push| push.is_redirected() && is_subscribed);
    }
    let mut rest = &pushes[..];
    while let Some((push, behind)) = rest.split_first() {
        rest = behind;
        match push {
            Push::Broken(id) => {
                reply.push(2);
                reply.bulk(b"tracking-redir-broken");
                reply.integer(*id as i64);
            }
            Push::Everything { .. } => {
                begin(reply);
                reply.null();
            }
            Push::Key { key, .. } => write_keys(reply, std::iter::once(&key[..])),
            Push::OfPrefix { .. } => {
                let others = behind.iter().take_while(|push| matches!(push, Push::OfPrefix { .. })).count();
                let (together, behind) = pushes[pushes.len() - behind.len() - 1..].split_at(others + 1);
                rest = behind;
                write_prefixes(reply, together);
            }
        }
    }
}

/// Writes one message for each prefix, with all changed keys of the prefix.
fn write_prefixes(reply: &mut Reply, pushes: &[Push]) {
    let mut keys: Vec<(&Bytes, &Bytes)> = pushes
        .iter()
        .filter_map(|push| match push {
            Push::OfPrefix { prefix, key, .. } => Some((prefix, key)),
            _ => None,
        })
        .collect();
    keys.sort_unstable();
    keys.dedup();
    for of_prefix in keys.chunk_by(|(one, _), (other, _)| one == other) {
        write_keys(reply, of_prefix.iter().map(|(_, key)| &key[..]));
    }
}

fn write_keys<'k>(reply: &mut Reply, keys: impl ExactSizeIterator<Item = &'k [u8]>) {
    begin(reply);
    reply.array(keys.len());
    keys.for_each(|key| reply.bulk(key));
}

fn begin(reply: &mut Reply) {
    match reply.protocol() {
        Protocol::Resp3 => {
            reply.push(2);
            reply.bulk(b"invalidate");
        }
        Protocol::Resp2 => {
            reply.push(3);
            reply.bulk(b"message");
            reply.bulk(CHANNEL.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;
    use crate::redis::clients::Client;
    use crate::redis::pubsub::channels::{ChannelKind, Channels};

    fn client(protocol: u8) -> Arc<Client> {
        let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
        let client = Client::unlisted(nowhere, nowhere, 0);
        client.protocol.store(protocol, Relaxed);
        Arc::new(client)
    }

    fn key(key: &'static str) -> Push {
        Push::Key { key: Bytes::from(key), is_redirected: false }
    }

    fn of_prefix(prefix: &'static str, key: &'static str) -> Push {
        Push::OfPrefix { prefix: Bytes::from(prefix), key: Bytes::from(key), is_redirected: false }
    }

    fn written(client: &Client, protocol: Protocol) -> String {
        let mut reply = Reply::new();
        reply.set_protocol(protocol);
        client.write_pushes(&mut reply);
        reply.chunks().map(|chunk| String::from_utf8_lossy(chunk).replace("\r\n", " ")).collect()
    }

    #[test]
    fn messages_have_the_same_form_as_in_redis() {
        let speaks_resp3 = client(3);
        for push in [
            key("b"),
            key("a"),
            of_prefix("p", "p2"),
            of_prefix("o", "o1"),
            of_prefix("p", "p1"),
            of_prefix("p", "p2"),
            Push::Everything { is_redirected: false },
            Push::Everything { is_redirected: false },
            Push::Broken(7),
        ] {
            speaks_resp3.push(push);
        }
        assert!(speaks_resp3.has_pushes());
        assert_eq!(
            written(&speaks_resp3, Protocol::Resp3),
            ">2 $10 invalidate *1 $1 b >2 $10 invalidate *1 $1 a >2 $10 invalidate *1 $2 o1 \
             >2 $10 invalidate *2 $2 p1 $2 p2 >2 $10 invalidate _ >2 $21 tracking-redir-broken :7 "
        );
        assert!(!speaks_resp3.has_pushes());
    }

    #[test]
    fn a_resp2_connection_gets_only_redirected_invalidations_on_its_channel() {
        let subscribed = client(2);
        Channels::default().subscribe(&subscribed, ChannelKind::Plain, CHANNEL.as_bytes());
        for push in [key("own"), Push::Key { key: Bytes::from("theirs"), is_redirected: true }, Push::Broken(7)] {
            subscribed.push(push);
        }
        assert_eq!(written(&subscribed, Protocol::Resp2), "*3 $7 message $20 __redis__:invalidate *1 $6 theirs ");
        let other = client(2);
        other.push(Push::Key { key: Bytes::from("theirs"), is_redirected: true });
        assert!(!other.has_pushes());
    }

    #[test]
    fn a_connection_that_changes_to_resp2_gets_only_redirected_invalidations() {
        let subscribed = client(3);
        Channels::default().subscribe(&subscribed, ChannelKind::Plain, CHANNEL.as_bytes());
        let theirs = Push::OfPrefix { prefix: Bytes::from("p"), key: Bytes::from("p1"), is_redirected: true };
        for push in [theirs, of_prefix("p", "p2"), of_prefix("o", "o1")] {
            subscribed.push(push);
        }
        subscribed.protocol.store(2, Relaxed);
        assert_eq!(written(&subscribed, Protocol::Resp2), "*3 $7 message $20 __redis__:invalidate *1 $2 p1 ");
    }

    #[test]
    fn too_many_messages_become_one() {
        let mut mailbox = Mailbox::default();
        for _ in 0..=MAX_WAITING {
            mailbox.put(key("a"));
        }
        assert_eq!(mailbox.take(), [Push::Everything { is_redirected: false }, key("a")]);
    }
}
