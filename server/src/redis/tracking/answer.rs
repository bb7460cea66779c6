//! Answers nodes that listen to changes of this node's keys
//! ([`crate::redis::tracking::subscribers`]).

use std::time::Instant;

use bytes::{Bytes, BytesMut};

use super::drain::{DRAIN_LIMIT, await_removals};
use super::message::{Drained, SubscriptionRequest};
use super::{Tracking, holders, message, notify};

/// Answers a message of a listening node.
pub(crate) async fn answer_listener(tracking: &Tracking, request: Bytes) -> BytesMut {
    let subscribers = &tracking.subscribers;
    match SubscriptionRequest::read(request) {
        None => BytesMut::new(),
        Some(SubscriptionRequest::Begin { prefixes }) => {
            let token = subscribers.begin(prefixes, Instant::now());
            notify::decide(tracking);
            token.map_or_else(message::unknown, message::begun)
        }
        Some(SubscriptionRequest::Prefixes { token, prefixes }) => {
            if subscribers.set_prefixes(token, prefixes) {
                message::known()
            } else {
                message::unknown()
            }
        }
        Some(SubscriptionRequest::Change { token }) => {
            let answer = match subscribers.find(token) {
                Some(one) => one.fetch().await,
                None => None,
            };
            // The client may read the key again by a connection that does not track.
            if let Some(member) = tracking.core.member() {
                member.older_copies_ended().await;
            }
            answer.unwrap_or_else(message::unknown)
        }
        Some(SubscriptionRequest::Drain { token, has_groups }) => {
            let is_done = !has_groups || tokio::time::timeout(DRAIN_LIMIT, await_removals(tracking)).await.is_ok();
            drop(tracking.in_transit.write());
            match subscribers.find(token).filter(|_| is_done) {
                Some(one) => Drained { queued: one.queued(), epoch: tracking.core.topology.load().epoch() }.write(),
                None => message::unknown(),
            }
        }
    }
}

/// Removes the subscribers and holders that have ended. If no subscriber is left and no client tracks,
/// the store stops its reports of changes.
pub fn clear_up(tracking: &Tracking) {
    holders::clear_up(tracking);
    let subscribers = &tracking.subscribers;
    if !subscribers.is_empty() && subscribers.clear_up(Instant::now()) {
        notify::decide(tracking);
    }
}
