//! The channels on which the feed leader announces the database's commits. It publishes after the
//! old values have left all nodes, so a subscriber that reads the key gets the new value.

use std::time::Duration;

use bytes::Bytes;

use super::PubSub;
use super::channels::ChannelKind;

/// With a group's name: each message is a key that a commit has changed.
pub const CHANGED: &str = "__forebay__:changed:";

/// With a group's name: any key of the group may have changed. The message is the group's name.
pub const RELOAD: &str = "__forebay__:reload:";

/// A slow listener delays the feed by at most this time. It still gets the messages later.
const LONGEST_WAIT: Duration = Duration::from_millis(250);

/// True if a subscriber may wait for the group's changes.
pub fn is_awaited(pubsub: &PubSub, group: &str) -> bool {
    [CHANGED, RELOAD]
        .iter()
        .any(|prefix| pubsub.channels.has_audience(ChannelKind::Plain, [prefix, group].concat().as_bytes()))
}

/// Announces changed keys.
pub async fn changed(pubsub: &PubSub, group: &str, keys: &[Bytes]) {
    announce(pubsub, &[CHANGED, group].concat(), keys).await;
}

/// Announces a change whose keys are not all known.
pub async fn reload(pubsub: &PubSub, group: &str) {
    announce(pubsub, &[RELOAD, group].concat(), &[group]).await;
}

/// Waits for the listeners before the feed confirms the change. If this node crashes earlier, the
/// next feed leader announces the change again.
async fn announce(pubsub: &PubSub, channel: &str, payloads: &[impl AsRef<[u8]>]) {
    let mut is_forwarded = false;
    for payload in payloads {
        is_forwarded |= pubsub.channels.publish(ChannelKind::Plain, channel.as_bytes(), payload.as_ref()).is_forwarded;
    }
    if is_forwarded {
        let _is_late = tokio::time::timeout(LONGEST_WAIT, pubsub.channels.delivered()).await;
    }
}
