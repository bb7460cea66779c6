//! The freshness meter checks a sample of the changed keys, each of them several times: 0.1, 1, 10
//! and 60 seconds after its change ([`AGES`]). In one round, it asks all nodes about the keys that
//! are due.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_cluster::{MemberStatus as MemberStanding, NodeNumber, Topology, TopologyNode as Member};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tracing::warn;

use super::message::{question, reports};
use super::report::KeyReport;
use super::samples::sampler::{SAMPLE_PERIOD, SampledChange};
use super::samples::{AGES, Place, Verdict};
use super::verdict::{judge_differing_replica, judge_owner, judge_replica};
use crate::base::beat;
use crate::cache::Cache;

/// The interval at which the meter looks for samples that are due. So a check can be late by this
/// much.
const TICK_INTERVAL: Duration = Duration::from_millis(50);

/// A check may wait for one part in this many of its age, so that it shares the messages of another check.
const SLACK: u32 = 10;

/// The most keys in one question to a node.
const MAX_KEYS_PER_ROUND: usize = 64;

/// The most rounds under way at the same time. Further samples wait.
const MAX_ROUNDS: usize = 16;

/// How long to wait for a node's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The most rounds for one check, and the pause between them. The nodes are asked again if the
/// entries of an owner and a replica differ, because a change may still be on its way to the
/// replica.
const ATTEMPTS: usize = 3;
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The least time between two log lines about stale values.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// A change that is checked at each age in [`AGES`].
struct Sample {
    change: SampledChange,
    /// The index of the next age in [`AGES`].
    age: usize,
    /// The identity of the owner's entry when it was last found fresh.
    fresh: Option<u64>,
}

/// One round of questions: the replies of all members about the keys that are due for a check.
struct Round {
    topology: Arc<Topology>,
    replies: Vec<(NodeNumber, Option<Vec<KeyReport>>)>,
}

/// Takes samples of the changes that this node receives from the database, and checks them. This
/// runs only on the feed leader, because no other node receives these changes.
pub async fn measure(cache: Arc<Cache>) -> ! {
    let mut waiting: [VecDeque<Sample>; AGES.len()] = Default::default();
    let mut rounds = FuturesUnordered::new();
    let mut log = StaleLog::default();
    let (mut period_ends, mut now) = (Instant::now(), Instant::now());
    loop {
        let tick = beat::next(TICK_INTERVAL, now);
        let is_needed = rounds.len() < MAX_ROUNDS && has_urgent(&waiting, tick);
        tokio::select! {
            () = tokio::time::sleep_until(if is_needed { tick } else { period_ends }.into()) => {
                now = Instant::now();
                if now >= period_ends {
                    period_ends = beat::next(SAMPLE_PERIOD, now);
                    let rate = cache.core.settings.freshness_samples.load(Relaxed);
                    let changes = cache.freshness.meter.take_samples(rate);
                    waiting[0].extend(changes.into_iter().map(|change| Sample { change, age: 0, fresh: None }));
                }
                while rounds.len() < MAX_ROUNDS && has_urgent(&waiting, now) {
                    rounds.push(check(&cache, take_due(&mut waiting, now)));
                }
            }
            Some((checked, stale)) = rounds.next(), if !rounds.is_empty() => {
                stale.iter().for_each(|stale| log.log(stale));
                for sample in checked {
                    if let Some(further) = waiting.get_mut(sample.age) {
                        further.push_back(sample);
                    }
                }
            }
        }
    }
}

/// True if a check cannot wait for the next tick.
fn has_urgent(waiting: &[VecDeque<Sample>], now: Instant) -> bool {
    waiting.iter().zip(AGES).any(|(samples, (age, _))| {
        let latest = age + (age / SLACK).saturating_sub(TICK_INTERVAL);
        samples.front().is_some_and(|sample| now.saturating_duration_since(sample.change.known) >= latest)
    })
}

/// Takes the samples that are old enough for their next check, but at most [`MAX_KEYS_PER_ROUND`].
fn take_due(waiting: &mut [VecDeque<Sample>], now: Instant) -> Vec<Sample> {
    let mut due = Vec::new();
    for (samples, (age, _)) in waiting.iter_mut().zip(AGES) {
        while due.len() < MAX_KEYS_PER_ROUND {
            let is_due = |sample: &Sample| now.duration_since(sample.change.known) >= age;
            if !samples.front().is_some_and(is_due) {
                break;
            }
            due.extend(samples.pop_front());
        }
    }
    due
}

/// Checks samples and counts the results. Returns the samples for the check at the next age, and
/// the stale values that were found.
async fn check(cache: &Cache, due: Vec<Sample>) -> (Vec<Sample>, Vec<Stale>) {
    let (mut left, mut checked, mut stale) = (due, Vec::new(), Vec::new());
    for attempts_left in (0..ATTEMPTS).rev() {
        let round = Round::ask(cache, &left).await;
        let mut differing = Vec::new();
        for (index, mut sample) in left.into_iter().enumerate() {
            let Some(found) = round.judge(index, &mut sample, attempts_left == 0) else {
                differing.push(sample);
                continue;
            };
            let missed = cache.freshness.meter.verdict_before_arrival(sample.change.xid, sample.age);
            for (place, number, verdict) in found {
                let is_over = verdict != Verdict::Stale;
                let verdict = missed.filter(|_| is_over).unwrap_or(verdict);
                cache.freshness.meter.count(sample.age, place, verdict);
                if verdict == Verdict::Stale {
                    let (change, age, owner_knows) =
                        (sample.change.clone(), AGES[sample.age].1, round.owner_knows(index, &sample));
                    stale.push(Stale { change, age, place, number, owner_knows, is_over });
                }
            }
            sample.age += 1;
            checked.push(sample);
        }
        left = differing;
        if left.is_empty() {
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    (checked, stale)
}

impl Round {
    async fn ask(cache: &Cache, samples: &[Sample]) -> Round {
        let topology = cache.core.topology.load_full();
        let asked = question(&cache.freshness.meter.totals(), samples.iter().map(|sample| &sample.change));
        let members = topology.nodes().iter().filter(|member| is_asked(member));
        let replies = join_all(members.map(|member| ask(cache, &topology, member, &asked, samples))).await;
        Round { topology, replies }
    }

    /// The results for one sample. `None` if the nodes must be asked again, because a replica's
    /// entry differs from the owner's.
    fn judge(
        &self,
        index: usize,
        sample: &mut Sample,
        is_last: bool,
    ) -> Option<Vec<(Place, Option<NodeNumber>, Verdict)>> {
        let slot = forebay_cluster::slot_of(&sample.change.key);
        let owner = self.topology.owner_of(slot).map(|owner| owner.number);
        let owner_report = owner.and_then(|owner| self.reply_of(owner, index));
        let owner_verdict = judge_owner(owner_report, sample.fresh);
        let mut found = vec![(Place::Owner, owner, owner_verdict)];
        for replica in self.topology.replicas(slot) {
            let report = self.reply_of(replica.number, index);
            let verdict = match judge_replica(report, (owner_report, owner_verdict), sample.fresh) {
                Some(verdict) => verdict,
                None if is_last => judge_differing_replica(report, owner_report),
                None => return None,
            };
            found.push((Place::Replica, Some(replica.number), verdict));
        }
        if owner_verdict == Verdict::Fresh {
            sample.fresh = owner_report.and_then(|report| report.entry?.identity);
        }
        Some(found)
    }

    /// True if the owner reports that it has applied the change, and no later change of the key.
    /// False if the owner has not replied, or does not remember the change.
    fn owner_knows(&self, index: usize, sample: &Sample) -> bool {
        let owner = self.topology.owner_of(forebay_cluster::slot_of(&sample.change.key));
        owner.and_then(|owner| self.reply_of(owner.number, index)).is_some_and(|report| report.changed.is_some())
    }

    fn reply_of(&self, number: NodeNumber, index: usize) -> Option<&KeyReport> {
        let (_, reply) = self.replies.iter().find(|(known, _)| *known == number)?;
        reply.as_ref()?.get(index)
    }
}

/// True if the member is asked. A member that is down serves nothing, and the state of its entries
/// counts as unknown.
fn is_asked(member: &Member) -> bool {
    !matches!(member.status, MemberStanding::Down | MemberStanding::Lost)
}

async fn ask(
    cache: &Cache,
    topology: &Topology,
    member: &Member,
    question: &Bytes,
    samples: &[Sample],
) -> (NodeNumber, Option<Vec<KeyReport>>) {
    let reports = match &cache.core.cluster {
        Some(cluster) if topology.number_here() != Some(member.number) => {
            let call = cluster.peers.call(&member.peer_address, topology.epoch(), question, true);
            let answer = tokio::time::timeout(REPLY_TIMEOUT, call).await.ok().and_then(Result::ok);
            answer.and_then(|answer| reports(answer, samples.len()))
        }
        _ => Some(samples.iter().map(|sample| KeyReport::of(cache, &sample.change.key, sample.change.xid)).collect()),
    };
    (member.number, reports)
}

/// A value that the database had replaced, and where it was found.
struct Stale {
    change: SampledChange,
    age: &'static str,
    place: Place,
    number: Option<NodeNumber>,
    /// The result of [`Round::owner_knows`].
    owner_knows: bool,
    /// True if the change came late, and has removed the value of one of its keys by now.
    is_over: bool,
}

/// Logs stale values, at a limited rate.
#[derive(Default)]
struct StaleLog {
    last_logged: Option<Instant>,
    suppressed: u64,
}

impl StaleLog {
    fn log(&mut self, stale: &Stale) {
        let now = Instant::now();
        if self.last_logged.is_some_and(|last| now.duration_since(last) < LOG_INTERVAL) {
            self.suppressed += 1;
            return;
        }
        self.last_logged = Some(now);
        let Stale { change: SampledChange { key, xid, .. }, age, place, number, owner_knows, is_over } = stale;
        let others = std::mem::take(&mut self.suppressed);
        if *is_over {
            warn!(transaction = %xid, age, others, "an old value was still cached at this age, because the feed lagged");
            return;
        }
        warn!(
            key = %String::from_utf8_lossy(key),
            transaction = %xid,
            age,
            place = place.as_str(),
            node = number.map(|number| number.0),
            owner_has_change = owner_knows,
            others,
            "a node would still serve a value that the database has replaced"
        );
    }
}

#[cfg(test)]
mod tests {
    use forebay_origin::Xid;

    use super::*;

    fn sample(xid: u64, known: Instant) -> Sample {
        Sample { change: SampledChange { key: Bytes::from_static(b"k"), xid: Xid(xid), known }, age: 0, fresh: None }
    }

    #[test]
    fn due_samples_are_taken_in_order_up_to_the_limit_of_a_round() {
        let known = Instant::now();
        let mut waiting: [VecDeque<Sample>; AGES.len()] = Default::default();
        waiting[0].extend((0..100).map(|xid| sample(xid, known + Duration::from_millis(xid))));
        waiting[1].push_back(sample(1000, known));
        let mut take = |after| {
            let due = take_due(&mut waiting, known + Duration::from_millis(after));
            due.into_iter().map(|sample| sample.change.xid.0).collect::<Vec<_>>()
        };
        assert!(take(99).is_empty());
        assert_eq!(take(102), [0, 1, 2]);
        assert_eq!(take(500), (3..3 + MAX_KEYS_PER_ROUND as u64).collect::<Vec<_>>());
        assert_eq!(take(999), (3 + MAX_KEYS_PER_ROUND as u64..100).collect::<Vec<_>>());
        assert_eq!(take(1000), [1000]);
    }
}
