//! Asks a broker which partitions the topics have, and which brokers lead them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use forebay_origin::{Diagnostic, KafkaConfig};

use crate::sources::kafka::broker::Broker;
use crate::sources::kafka::offsets::TopicPartition;
use crate::sources::kafka::requests::{Metadata, MetadataRequest, NOT_ALLOWED, TopicMetadata, UNKNOWN_TOPIC, in_words};

/// The largest number of partitions of all topics.
const MAX_PARTITIONS: usize = 4096;

/// The topics, and the brokers that lead their partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Layout {
    /// `None` if the partition has no leader.
    pub(super) leaders: BTreeMap<TopicPartition, Option<Leader>>,
    /// The ids of the topics that exist.
    pub(super) ids: BTreeMap<String, String>,
    /// The topics that do not exist.
    pub(super) missing: BTreeSet<String>,
    /// The topics that the broker does not describe, although they may exist.
    pub(super) hidden: BTreeSet<String>,
    /// `host:port` of all brokers.
    pub(super) brokers: BTreeSet<String>,
    /// The reasons why topics or partitions cannot be read.
    pub(super) diagnostics: Vec<Diagnostic>,
}

/// The leader of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Leader {
    /// `host:port`.
    pub(super) address: String,
    pub(super) epoch: i32,
}

impl Layout {
    pub(super) async fn ask(broker: &mut Broker, config: &KafkaConfig) -> Result<Layout, Diagnostic> {
        Layout::of(&broker.request(&MetadataRequest(&config.topics), Duration::ZERO).await?, config)
    }

    fn of(metadata: &Metadata, config: &KafkaConfig) -> Result<Layout, Diagnostic> {
        let mut layout = Layout { brokers: metadata.brokers.values().map(address).collect(), ..Layout::default() };
        for name in &config.topics {
            match metadata.topics.iter().find(|topic| topic.name == *name) {
                Some(topic) if topic.error == 0 => layout.add(topic, metadata),
                Some(topic) if topic.error == UNKNOWN_TOPIC => layout.add_missing(name, config),
                topic => {
                    layout.hidden.insert(name.clone());
                    let error = topic.map_or(UNKNOWN_TOPIC, |topic| topic.error);
                    layout.diagnostics.push(refusal(&format!("the topic `{name}`"), name, error));
                }
            }
        }
        if layout.leaders.len() > MAX_PARTITIONS {
            let problem = format!("the topics have {} partitions", layout.leaders.len());
            return Err(Diagnostic::unplaced(
                "feed-topic",
                problem,
                format!("at most {MAX_PARTITIONS} are read: name fewer topics"),
            ));
        }
        Ok(layout)
    }

    fn add(&mut self, topic: &TopicMetadata, metadata: &Metadata) {
        self.ids.insert(topic.name.clone(), topic.id.clone());
        let name: Arc<str> = topic.name.as_str().into();
        for partition in &topic.partitions {
            let leader = metadata.brokers.get(&partition.leader);
            let leader = leader.map(|broker| Leader { address: address(broker), epoch: partition.epoch });
            self.leaders.insert(TopicPartition { topic: Arc::clone(&name), partition: partition.number }, leader);
        }
        if let Some((place, _)) = self.leaders.iter().find(|(place, leader)| place.topic == name && leader.is_none()) {
            let hint = "start a broker that has a replica of it; the feed reads the other partitions meanwhile";
            self.diagnostics.push(Diagnostic::unplaced("feed-topic", format!("{place} has no leader now"), hint));
        }
    }

    fn add_missing(&mut self, name: &str, config: &KafkaConfig) {
        self.missing.insert(name.to_owned());
        let broker = config.brokers.first().map_or("", String::as_str);
        let hint = format!(
            "check its spelling. Debezium creates a topic at the first row of its table, and the feed then reads it from \
             its beginning. To create it now: kafka-topics.sh --bootstrap-server {broker} --create --topic {name}"
        );
        self.diagnostics.push(Diagnostic::unplaced("feed-topic", format!("there is no topic `{name}`"), hint));
    }
}

/// Describes a broker's error for `subject`, which is the topic or one of its partitions.
pub(super) fn refusal(subject: &str, topic: &str, error: i16) -> Diagnostic {
    let hint = if NOT_ALLOWED.contains(&error) {
        format!("allow it: kafka-acls.sh --add --allow-principal User:NAME --operation Read --topic {topic}")
    } else {
        "if this lasts, see the broker's log".to_owned()
    };
    Diagnostic::unplaced("feed-topic", format!("{subject}: {}", in_words(error)), hint)
}

fn address((host, port): &(String, u16)) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::kafka::requests::PartitionMetadata;

    /// The layout of the topic `t`, whose partitions have these leaders. Only broker 7 is up.
    fn layout(error: i16, leaders: &[i32]) -> Result<Layout, Diagnostic> {
        let config = KafkaConfig { brokers: vec!["b:1".into()], topics: vec!["t".into()], ..KafkaConfig::default() };
        let of = |(number, leader): (i32, &i32)| PartitionMetadata { number, leader: *leader, epoch: 3 };
        let partitions = (0..).zip(leaders).map(of).collect();
        let topic = TopicMetadata { error, name: "t".into(), id: "ab".into(), partitions };
        Layout::of(&Metadata { topics: vec![topic], brokers: [(7, ("::1".to_owned(), 9092))].into() }, &config)
    }

    #[test]
    fn topics_and_partitions_that_cannot_be_read_are_listed_with_the_reason() {
        let partly_led = layout(0, &[7, -1]).unwrap();
        let leader = Leader { address: "[::1]:9092".to_owned(), epoch: 3 };
        assert_eq!(partly_led.leaders.into_values().collect::<Vec<_>>(), [Some(leader), None]);
        assert_eq!(partly_led.diagnostics[0].problem, "partition 1 of `t` has no leader now");
        let missing = layout(UNKNOWN_TOPIC, &[]).unwrap();
        assert!(missing.missing.contains("t") && missing.hidden.is_empty());
        assert!(missing.diagnostics[0].hint.contains("--bootstrap-server b:1 --create --topic t"), "{missing:?}");
        let hidden = layout(NOT_ALLOWED[0], &[]).unwrap();
        assert!(hidden.hidden.contains("t") && hidden.diagnostics[0].hint.contains("--operation Read"), "{hidden:?}");
    }

    #[test]
    fn too_many_partitions_are_refused() {
        assert_eq!(layout(0, &[7; MAX_PARTITIONS + 1]).unwrap_err().problem, "the topics have 4097 partitions");
    }
}
