//! The configuration of a feed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use forebay_origin::QueriesConfig;
use forebay_origin::{KafkaConfig, Origin, OriginConfig, ReplicaIdentity};

use super::change::Checkpoint;
use crate::objects::aside::AsideTables;
use crate::runtime::verifier::Endpoints;
use crate::sources::wal::temporary::TemporarySlots;

/// The configuration of a feed, and its limits.
#[derive(Debug, Clone)]
pub struct FeedConfig {
    /// The name of the publication and of the NOTIFY channel, and the first part of the names of
    /// slots, triggers and their functions. Two clusters that share a database need two names.
    pub name: String,
    /// The term of the feed leader, the node that reads the feed. Each new leader has a higher one,
    /// and the leader with the highest term takes over the slot.
    pub term: u64,
    /// The last checkpoint of the feed, if there is one.
    pub checkpoint: Option<Checkpoint>,
    /// The largest number of events that wait to be taken. At this limit the feed stops reading.
    pub max_events: usize,
    /// The same limit for their memory, in bytes. A larger event waits until it is the only one.
    pub max_bytes: usize,
    /// The largest size of the write-ahead log that the feed has not confirmed, in bytes.
    /// Above it, the feed replaces its slot. Changes that it had not read yet are lost, so it
    /// reports a [`Gap`](super::Gap).
    pub max_retained: u64,
    /// Whether the feed `wal` may alter the replica identity of tables.
    pub replica_identity: ReplicaIdentity,
    /// The brokers and topics of the feed `kafka`.
    pub kafka: KafkaConfig,
    /// The interval at which the feed checks the server, and whether a table was altered.
    pub check_interval: Duration,
    /// The time limit for a response of the server.
    pub timeout: Duration,
    /// The pause after the first failure. It doubles with each further failure.
    pub first_pause: Duration,
    /// The longest pause between two attempts.
    pub longest_pause: Duration,
    /// The URL at which the feed analyses queries. [`crate::follow`] sets it.
    pub url_of_loads: String,
    /// The settings of learned queries. [`crate::follow`] sets them.
    pub queries: QueriesConfig,
    /// The URLs that must lead to the feed's server. [`crate::follow`] sets them.
    pub endpoints: Option<Endpoints>,
    /// True while the feed has no groups because an operator has paused it.
    pub is_paused: Arc<AtomicBool>,
    /// The tables that the feed `wal` leaves to migrations.
    pub aside: Arc<AsideTables>,
    /// True if the feed `wal` may use a temporary slot.
    pub is_upgraded: Arc<AtomicBool>,
    /// Counts this feed's slot while it is temporary.
    pub temporary_slots: TemporarySlots,
    /// True if the feed sends [marks](super::FeedEvent::Mark).
    pub sends_marks: bool,
}

impl FeedConfig {
    /// The configuration of the feeds, for a node that is the feed leader with this term: see
    /// [`crate::follow`].
    pub fn of(origin: &Origin, term: u64, checkpoint: Option<Checkpoint>) -> FeedConfig {
        let OriginConfig { feed_name, feed_max_retained, kafka, .. } = origin.config();
        let (name, kafka) = (feed_name.clone(), kafka.clone());
        FeedConfig {
            name,
            max_retained: *feed_max_retained,
            kafka,
            replica_identity: origin.config().replica_identity,
            is_upgraded: Arc::clone(origin.is_upgraded()),
            is_paused: Arc::clone(origin.feeds_paused()),
            ..FeedConfig::new(term, checkpoint)
        }
    }

    /// The default configuration for a feed leader of this term.
    pub fn new(term: u64, checkpoint: Option<Checkpoint>) -> Self {
        FeedConfig {
            name: "forebay".to_owned(),
            term,
            checkpoint,
            max_events: 1024,
            max_bytes: 64 << 20,
            max_retained: 4 << 30,
            replica_identity: ReplicaIdentity::Keep,
            kafka: KafkaConfig::default(),
            check_interval: Duration::from_secs(1),
            timeout: Duration::from_secs(30),
            first_pause: Duration::from_millis(50),
            longest_pause: Duration::from_secs(5),
            url_of_loads: String::new(),
            queries: QueriesConfig::default(),
            endpoints: None,
            is_paused: Arc::default(),
            aside: Arc::default(),
            is_upgraded: Arc::default(),
            temporary_slots: TemporarySlots::default(),
            sends_marks: false,
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused.load(Relaxed)
    }
}
