//! Connects to the brokers that lead the topics' partitions, and notices when they change.
//!
//! A partition is *stalled* if it cannot be read at the moment: it has no leader, its leader does
//! not answer, or the user may not read it. The feed reads the other partitions meanwhile.

mod layout;
mod reader;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use forebay_origin::{Diagnostic, KafkaConfig};
use forebay_tasks::Backoff;
use futures_util::future::join_all;

use super::broker::Broker;
use super::offsets::{ByPartition, Logs, OffsetRange, Ranges, TopicPartition};
use super::requests::NO_EPOCH;
use layout::Layout;
use reader::Trial;
pub(super) use reader::{PartitionReader, Responses};

/// The pause between two requests for the layout. A new topic or partition waits this long.
const LAYOUT_EVERY: Duration = Duration::from_secs(1);

/// The pause before stalled partitions are tried again doubles up to this time, because each
/// attempt connects to all leaders.
const LONGEST_RETRY: Duration = Duration::from_secs(4);

/// The Kafka cluster.
#[derive(Clone)]
pub(super) struct KafkaCluster {
    config: Arc<KafkaConfig>,
    timeout: Duration,
    /// The brokers to ask for the layout, in this order: the broker that answered last, the
    /// configured ones, and the others that the cluster has named.
    addresses: Vec<String>,
}

/// Connections to the brokers that lead the partitions.
pub(super) struct Attached {
    pub(super) readers: Vec<PartitionReader>,
    /// A topic that does not exist has an empty partition 0 here. So the checkpoint has the offset
    /// 0 for it, and the topic is read from its beginning when it appears.
    pub(super) ranges: Ranges,
    /// The topics' ids, and the epochs of the partitions that are read.
    pub(super) logs: Logs,
    pub(super) watcher: MetadataWatcher,
}

/// Notices when the feed has to attach again.
pub(super) struct MetadataWatcher {
    broker: Broker,
    layout: Layout,
    /// The reasons why topics or partitions cannot be read.
    pub(super) diagnostics: Vec<Diagnostic>,
    /// The number of stalled partitions.
    stalled: usize,
}

impl KafkaCluster {
    pub(super) fn new(config: &KafkaConfig, timeout: Duration) -> Self {
        KafkaCluster { config: Arc::new(config.clone()), timeout, addresses: config.brokers.clone() }
    }

    /// Connects to the leaders of all partitions that can be read. `read` and `known` describe the
    /// messages that were read so far.
    ///
    /// # Errors
    /// When no broker describes the topics.
    pub(super) async fn attach(&mut self, read: &ByPartition, known: &Logs) -> Result<Attached, Diagnostic> {
        let (broker, layout) = self.look_up().await?;
        let mut by_leader: BTreeMap<&str, Vec<(TopicPartition, i32)>> = BTreeMap::new();
        for (place, leader) in layout.leaders.iter().filter_map(|(place, leader)| Some((place, leader.as_ref()?))) {
            by_leader.entry(&leader.address).or_default().push((place.clone(), leader.epoch));
        }
        let tried =
            join_all(by_leader.into_iter().map(|(address, places)| self.try_leader(address, places, known))).await;
        let (mut readers, mut ranges, mut diagnostics) =
            (Vec::new(), unread_ranges(&layout, read), layout.diagnostics.clone());
        for tried in tried {
            match tried {
                Ok((reader, trial)) => {
                    readers.extend((!trial.ranges.is_empty()).then_some(reader));
                    ranges.extend(trial.ranges.into_iter().map(|(place, range)| (place, Some(range))));
                    diagnostics.extend(trial.diagnostics.into_values());
                }
                Err(diagnostic) => diagnostics.push(diagnostic),
            }
        }
        let (logs, stalled) = (logs_of(&layout, &ranges), ranges.values().filter(|range| range.is_none()).count());
        Ok(Attached { readers, ranges, logs, watcher: MetadataWatcher { broker, layout, diagnostics, stalled } })
    }

    /// Gets the layout from the first broker that answers. The error is that of the first broker.
    async fn look_up(&mut self) -> Result<(Broker, Layout), Diagnostic> {
        let mut first_diagnostic = None;
        for address in self.addresses.clone() {
            match self.look_up_at(&address).await {
                Ok((broker, layout)) => {
                    self.addresses = vec![address];
                    for other in self.config.brokers.iter().chain(&layout.brokers) {
                        if !self.addresses.contains(other) {
                            self.addresses.push(other.clone());
                        }
                    }
                    return Ok((broker, layout));
                }
                Err(diagnostic) => first_diagnostic = first_diagnostic.or(Some(diagnostic)),
            }
        }
        Err(first_diagnostic.unwrap_or_else(|| Diagnostic::unplaced("feed-brokers", "no broker is given", "")))
    }

    async fn look_up_at(&self, address: &str) -> Result<(Broker, Layout), Diagnostic> {
        let mut broker = Broker::connect(&self.config, address, self.timeout).await?;
        match Layout::ask(&mut broker, &self.config).await {
            Ok(layout) => Ok((broker, layout)),
            Err(diagnostic) => Err(broker.missing_login().await.unwrap_or(diagnostic)),
        }
    }

    async fn try_leader(
        &self,
        address: &str,
        places: Vec<(TopicPartition, i32)>,
        known: &Logs,
    ) -> Result<(PartitionReader, Trial), Diagnostic> {
        let mut reader = PartitionReader::new(Broker::connect(&self.config, address, self.timeout).await?, places);
        let trial = reader.try_out(&known.epochs).await?;
        Ok((reader, trial))
    }
}

impl Attached {
    /// The partitions of all topics, except of those that do not exist.
    pub(super) fn existing_partitions(&self) -> impl Iterator<Item = TopicPartition> {
        self.ranges.keys().filter(|place| !self.watcher.layout.missing.contains(&*place.topic)).cloned()
    }
}

impl MetadataWatcher {
    pub(super) fn has_stalled(&self) -> bool {
        self.stalled > 0
    }

    /// Returns when the layout has changed, when the stalled partitions or their reasons have
    /// changed, or when the broker does not answer.
    pub(super) async fn until_change(mut self, mut cluster: KafkaCluster, read: ByPartition, known: Logs) {
        let mut backoff = Backoff::new(LAYOUT_EVERY, LONGEST_RETRY);
        loop {
            tokio::time::sleep(backoff.pause()).await;
            let is_same = if self.has_stalled() {
                backoff.advance();
                let now = cluster.attach(&read, &known).await.map(|attached| attached.watcher);
                now.is_ok_and(|now| {
                    (&now.layout, &now.diagnostics, now.stalled) == (&self.layout, &self.diagnostics, self.stalled)
                })
            } else {
                Layout::ask(&mut self.broker, &cluster.config).await.is_ok_and(|now| now == self.layout)
            };
            if !is_same {
                return;
            }
        }
    }
}

/// The ranges before the leaders are asked: all partitions are stalled, except for missing topics.
fn unread_ranges(layout: &Layout, read: &ByPartition) -> Ranges {
    let first_of = |topic: &String| TopicPartition { topic: topic.as_str().into(), partition: 0 };
    let hidden = read.keys().filter(|place| layout.hidden.contains(&*place.topic));
    let stalled = layout.leaders.keys().chain(hidden).cloned().chain(layout.hidden.iter().map(first_of));
    let missing = layout.missing.iter().map(|topic| (first_of(topic), Some(OffsetRange::default())));
    stalled.map(|place| (place, None)).chain(missing).collect()
}

fn logs_of(layout: &Layout, ranges: &Ranges) -> Logs {
    let missing = layout.missing.iter().map(|topic| (topic.clone(), String::new()));
    let read = ranges.iter().filter(|(_, range)| range.is_some());
    let epochs = read.filter_map(|(place, _)| Some((place.clone(), layout.leaders.get(place)?.as_ref()?.epoch)));
    Logs {
        ids: layout.ids.clone().into_iter().chain(missing).collect(),
        epochs: epochs.filter(|(_, epoch)| *epoch != NO_EPOCH).collect(),
    }
}
