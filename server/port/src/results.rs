//! Gets the result for a key: from a local copy, or from the cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use forebay_origin::WireResult;

use crate::Shared;
use crate::clock::{Coverage, ReadTimes};
use crate::cluster::facts::PortSwitches;
use crate::cluster::{Answer, COMMAND, Urgency};
use crate::local::Holder;

/// The longest wait for a load. The nodes' own limit is usually shorter (`--origin-load-timeout`).
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why the cluster has returned no result.
pub(crate) enum NoResult {
    NotCached,
    /// No node has answered, or the load of this key has failed. Postgres gives the client its own error.
    Failed,
    /// The node has returned another error.
    Refused,
}

impl Shared {
    #[inline]
    pub(crate) fn local_copy(self: &Arc<Self>, holder: &Holder, key: &[u8], times: &ReadTimes) -> Option<Bytes> {
        let mut copies = self.has_lease(holder).then(|| holder.copies.lock())?;
        let copy = copies.get(key)?;
        if times.coverage(WireResult::split(&copy)?.interval) == Coverage::Ended {
            copies.remove(key);
            return None;
        }
        Some(copy)
    }

    #[inline]
    pub(crate) fn has_lease(self: &Arc<Self>, holder: &Holder) -> bool {
        if holder.needs_renewal() {
            self.request_barrier(0);
        }
        holder.has_lease()
    }

    /// Gets the result from the cluster, and lets the holder keep it.
    #[inline]
    pub(crate) async fn fetch<'r>(
        &self,
        key: &[u8],
        mut holder: Option<Arc<Holder>>,
        reply: &'r mut Vec<u8>,
    ) -> Result<&'r [u8], NoResult> {
        let claim = holder.as_ref().and_then(|holder| holder.copies.lock().claim(key));
        loop {
            let request = [COMMAND, b"READ", key, holder.as_ref().map_or(&[], |holder| &holder.name)];
            let request = &request[..3 + usize::from(holder.is_some())];
            let answer = self.cluster.call(request, Urgency::Optional, READ_TIMEOUT, reply).await;
            let answer = answer.inspect_err(|_| self.facts.note_silence()).or(Err(NoResult::Failed))?;
            let has_lost_holder = answer == Answer::NoHolder;
            match holder.take_if(|_| has_lost_holder) {
                Some(lost) => lost.fail(),
                None => break,
            }
        }
        match Answer::read(reply).ok_or(NoResult::Failed)? {
            Answer::Value(result) => {
                if let Some((holder, claim)) = holder.zip(claim) {
                    holder.copies.lock().store(key, claim, result);
                }
                Ok(result)
            }
            Answer::Strings(mut passing) => passing.next().ok_or(NoResult::Failed),
            Answer::Bypass(..) => Err(NoResult::NotCached),
            Answer::Error(text) if text.starts_with(b"ORIGINERR") => Err(NoResult::Failed),
            _ => Err(NoResult::Refused),
        }
    }

    /// Call it before a client gets the result, which can be a [sign](crate::freshness).
    #[inline]
    pub(crate) fn note_hit(self: &Arc<Self>, result: &WireResult<'_>, switches: PortSwitches) {
        if !self.freshness.has_reached(result.position) && !switches.ignores_positions {
            self.note_sign(true);
        }
        self.counters.hits.fetch_add(1, Relaxed);
    }
}
