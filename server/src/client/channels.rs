//! The subscribers of each channel.

use std::collections::{BTreeSet, HashMap};

use foldhash::fast::RandomState;
use parking_lot::RwLock;

use crate::client::clients::Client;
use crate::client::clients::id::ClientId;

/// The channels of a node that have subscribers. [`Client::subscriptions`] has the same data for
/// each connection.
#[derive(Default)]
pub struct Channels {
    subscribers: RwLock<HashMap<Box<[u8]>, BTreeSet<ClientId>, RandomState>>,
}

impl Channels {
    /// Subscribes the client to a channel, and returns the number of its channels.
    pub fn subscribe(&self, client: &Client, channel: &[u8]) -> usize {
        let mut own = client.subscriptions.lock();
        if own.insert(channel.into()) {
            self.subscribers.write().entry(channel.into()).or_default().insert(client.id);
        }
        own.len()
    }

    /// Unsubscribes the client from a channel, and returns the number of its remaining channels.
    pub fn unsubscribe(&self, client: &Client, channel: &[u8]) -> usize {
        let mut own = client.subscriptions.lock();
        if own.remove(channel) {
            let mut subscribers = self.subscribers.write();
            if let Some(others) = subscribers.get_mut(channel) {
                others.remove(&client.id);
                if others.is_empty() {
                    subscribers.remove(channel);
                }
            }
        }
        own.len()
    }

    /// Removes all subscriptions of a connection that has ended or has called RESET.
    pub fn leave(&self, client: &Client) {
        let own: Vec<_> = client.subscriptions.lock().iter().cloned().collect();
        for channel in own {
            self.unsubscribe(client, &channel);
        }
    }

    /// The number of channels with subscribers.
    pub fn len(&self) -> usize {
        self.subscribers.read().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    #[test]
    fn a_channel_exists_as_long_as_it_has_subscribers() {
        let (clients, channels) = (crate::client::clients::Clients::default(), Channels::default());
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let [one, other] = [0, 1].map(|_| clients.admit(9, address, address, 3, 0).expect("room"));
        assert_eq!(channels.subscribe(&one, b"a"), 1);
        assert_eq!(channels.subscribe(&one, b"a"), 1);
        assert_eq!(channels.subscribe(&one, b"b"), 2);
        assert_eq!(channels.subscribe(&other, b"a"), 1);
        assert_eq!(channels.unsubscribe(&one, b"c"), 2);
        assert_eq!(channels.unsubscribe(&other, b"a"), 0);
        assert_eq!(channels.len(), 2);
        channels.leave(&one);
        assert!(channels.is_empty() && !one.is_subscribed());
    }
}
