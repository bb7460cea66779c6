//! Hands a message to its subscribers.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_origin::is_query_key;
use smallvec::SmallVec;
use tracing::warn;

use super::wire::Publication;
use super::{Audience, ChannelKind, Channels, Reach, Registry};
use crate::base::events::{Classes, HeldMessage, KeyEvent, RunEvents};
use crate::base::glob;
use crate::redis::clients::Client;

/// The result of [`Channels::publish`].
pub struct Published {
    /// The number of subscriptions in the cluster that match.
    pub receivers: usize,
    /// True if another process gets the message.
    pub is_forwarded: bool,
}

impl Channels {
    /// Sends a message to this node's subscribers, and queues it for each listener that has some.
    pub fn publish(&self, kind: ChannelKind, channel: &[u8], payload: &[u8]) -> Published {
        let (registry, mut receivers, mut listeners) = (self.registry.read(), 0, SmallVec::<&Arc<_>, 8>::new());
        for (pattern, audience) in registry.audiences_of(kind, channel) {
            self.send_to_clients(audience, kind, pattern, channel, payload);
            receivers += audience.count(Reach::Cluster);
            listeners.extend(audience.listeners.iter().map(|(listener, _)| listener));
        }
        if let Some(backlog) = &registry.backlog {
            backlog.lock().add(kind, channel, payload);
        }
        if !listeners.is_empty() {
            listeners.sort_unstable_by_key(|listener| listener.token);
            listeners.dedup_by_key(|listener| listener.token);
            let message = Publication::new(kind, channel, payload);
            for listener in &listeners {
                listener.push(&message);
            }
            self.forwarded.fetch_add(listeners.len() as u64, Relaxed);
        }
        Published { receivers, is_forwarded: !listeners.is_empty() }
    }

    /// True if a message on this channel may reach a subscriber of any process.
    pub fn has_audience(&self, kind: ChannelKind, channel: &[u8]) -> bool {
        let registry = self.registry.read();
        registry.backlog.is_some() || registry.audiences_of(kind, channel).next().is_some()
    }

    /// Sends a message of another node to this process' subscribers.
    pub fn deliver(&self, message: &Publication) {
        for (pattern, audience) in self.registry.read().audiences_of(message.kind(), &message.channel) {
            self.send_to_clients(audience, message.kind(), pattern, &message.channel, &message.payload);
        }
    }

    /// Publishes a keyspace event, if its class is selected. Only the key's owner calls this.
    pub fn notify(&self, class: Classes, name: &str, db: u16, key: &[u8]) {
        let (classes, name, mut digits) = (self.classes(), name.as_bytes(), itoa::Buffer::new());
        for (form, prefix, subject, payload) in
            [(Classes::BY_KEY, "__keyspace@", key, name), (Classes::BY_EVENT, "__keyevent@", name, key)]
        {
            if classes.contains(class | form) && !is_query_key(key) {
                let channel = [prefix.as_bytes(), digits.format(db).as_bytes(), b"__:", subject].concat();
                self.publish(ChannelKind::Plain, &channel, payload);
            }
        }
    }

    /// Publishes the events and messages of a run. True if another process gets one of the
    /// messages.
    #[cold]
    pub fn notify_all(&self, events: &RunEvents) -> bool {
        for KeyEvent { class, name, db, key } in &events.of_keys {
            self.notify(*class, name, *db, key);
        }
        let publish = |HeldMessage { is_sharded, channel, payload }: &HeldMessage| {
            self.publish(if *is_sharded { ChannelKind::Sharded } else { ChannelKind::Plain }, channel, payload)
        };
        events.messages.iter().map(publish).filter(|published| published.is_forwarded).count() > 0
    }

    /// The number of subscriptions in the cluster that match a channel.
    pub fn receivers(&self, kind: ChannelKind, channel: &[u8]) -> usize {
        self.registry.read().audiences_of(kind, channel).map(|(_, audience)| audience.count(Reach::Cluster)).sum()
    }

    /// Sends an encoded status line to the clients that have called `MONITOR`.
    pub fn send_to_monitors(&self, reach: Reach, line: &Bytes) {
        self.send(&self.monitors.clients(reach), line);
    }

    /// Puts an encoded message into the clients' mailboxes.
    pub fn send<'c>(&self, clients: impl IntoIterator<Item = &'c Arc<Client>>, frame: &Bytes) {
        let limits = self.limits.of_subscribers();
        for client in clients {
            if client.send_message(frame, limits).is_err() {
                self.too_slow.fetch_add(1, Relaxed);
                warn!(id = client.id, address = %client.peer, "a subscriber is disconnected, because its unread messages exceed client-output-buffer-limit");
            }
        }
    }

    fn send_to_clients(
        &self,
        audience: &Audience,
        kind: ChannelKind,
        pattern: Option<&Bytes>,
        channel: &[u8],
        payload: &[u8],
    ) {
        let frame = match (pattern, kind) {
            _ if audience.clients.is_empty() => return,
            (Some(pattern), _) => frame(b"*4\r\n$8\r\npmessage\r\n", &[pattern, channel, payload]),
            (None, ChannelKind::Sharded) => frame(b"*3\r\n$8\r\nsmessage\r\n", &[channel, payload]),
            (None, _) => frame(b"*3\r\n$7\r\nmessage\r\n", &[channel, payload]),
        };
        self.send(audience.clients.values(), &frame);
    }
}

impl Registry {
    /// The subscribers of a channel, and those of each pattern that matches it.
    pub(super) fn audiences_of<'r>(
        &'r self,
        kind: ChannelKind,
        channel: &[u8],
    ) -> impl Iterator<Item = (Option<&'r Bytes>, &'r Audience)> {
        let exact = self.audiences[kind as usize].get(channel).map(|audience| (None, audience));
        let patterns =
            self.audiences[ChannelKind::Pattern as usize].iter().take_while(move |_| kind == ChannelKind::Plain);
        let matching = patterns.filter(move |(pattern, _)| glob::matches(pattern, channel));
        exact.into_iter().chain(matching.map(|(pattern, audience)| (Some(pattern), audience)))
    }
}

/// Encodes a message once for all of its subscribers.
fn frame(head: &[u8], strings: &[&[u8]]) -> Bytes {
    /// Enough for the length and the line ends of a string.
    const AROUND: usize = 16;
    let mut frame = Vec::with_capacity(head.len() + strings.iter().map(|string| string.len() + AROUND).sum::<usize>());
    frame.extend_from_slice(head);
    for string in strings {
        frame.push(b'$');
        frame.extend_from_slice(itoa::Buffer::new().format(string.len()).as_bytes());
        frame.extend_from_slice(b"\r\n");
        frame.extend_from_slice(string);
        frame.extend_from_slice(b"\r\n");
    }
    frame.into()
}
