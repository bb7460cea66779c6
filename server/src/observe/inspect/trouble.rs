//! The view with slow commands, hot and large keys, errors and dead letters.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use forebay_cluster::NodeNumber;
use forebay_journal::dead_letters;
use forebay_journal::dead_letters::LetterSummary;
use forebay_origin::JsonText;
use forebay_store::UnixMillis;
use serde::{Deserialize, Serialize};

use super::{Answers, Question, SilentMember, ask_all};
use crate::keyspace::census;
use crate::keyspace::census::LargeKey;
use crate::node::Node;

/// The length of the lists of events.
const EVENTS: usize = 25;

const HOTTEST: usize = 10;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TroubleView {
    slow: Vec<SlowCommand>,
    hot_keys: Vec<HotKey>,
    large_keys: Vec<LargeKey>,
    /// The least share of its entries that a node has searched for `large_keys` in this pass.
    coverage: f64,
    errors: Vec<LatestError>,
    error_replies: BTreeMap<String, u64>,
    dead_letters: Vec<DeadLetter>,
    /// The lists that the user may not see.
    #[serde(skip_deserializing)]
    hidden: BTreeSet<&'static str>,
    #[serde(skip_deserializing)]
    silent: Vec<SilentMember>,
}

#[derive(Serialize, Deserialize)]
struct SlowCommand {
    node: Option<NodeNumber>,
    at_ms: UnixMillis,
    duration_us: u64,
    arguments: Vec<JsonText>,
    client: String,
}

#[derive(Serialize, Deserialize)]
struct HotKey {
    db: u16,
    key: JsonText,
    per_second: f32,
}

/// The latest error of a database, a group or a feed.
#[derive(Serialize, Deserialize)]
struct LatestError {
    node: Option<NodeNumber>,
    at_ms: UnixMillis,
    source: String,
    message: String,
    count: u64,
}

#[derive(Serialize, Deserialize)]
struct DeadLetter {
    node: Option<NodeNumber>,
    #[serde(flatten)]
    letter: LetterSummary,
}

impl TroubleView {
    pub async fn gather(node: &Node) -> TroubleView {
        let Answers::<TroubleView> { given, silent } = ask_all(node, Question::Trouble).await;
        let mut view = TroubleView { silent, coverage: 1.0, ..TroubleView::default() };
        if node.is_frontend() {
            view.add(TroubleView::here(node));
        }
        for (_, own) in given {
            view.add(own);
        }
        view.shortened()
    }

    pub fn hide_slow_log(&mut self) {
        self.slow.clear();
        self.hidden.insert("slow");
    }

    /// Removes the keys that only SCAN would show.
    pub fn hide_key_lists(&mut self) {
        self.hot_keys.clear();
        self.large_keys.clear();
        self.dead_letters.clear();
        self.hidden.extend(["hot_keys", "large_keys", "dead_letters"]);
    }

    /// Removes all lists that name keys, and the errors, which may quote keys and values.
    pub fn hide_keys(&mut self) {
        self.hide_slow_log();
        self.hide_key_lists();
        self.errors.clear();
        self.hidden.insert("errors");
    }

    pub(super) fn here(node: &Node) -> TroubleView {
        let (here, census) = (node.topology.load().number_here(), census::advanced(&node.census, &node.cache));
        let mut view = TroubleView { large_keys: census.largest.clone(), coverage: census.coverage, ..Self::default() };
        drop(census);
        view.slow.extend(node.telemetry.slowlog.newest(EVENTS).into_iter().map(|slow| SlowCommand {
            node: here,
            at_ms: slow.at * 1000,
            duration_us: slow.micros,
            arguments: slow.arguments.iter().map(|argument| JsonText::of(argument)).collect(),
            client: slow.peer,
        }));
        let top_keys = &node.telemetry.top_keys;
        top_keys.for_each(|db, key, per_second| view.hot_keys.push(HotKey { db, key: JsonText::of(key), per_second }));
        view.error_replies.extend(node.telemetry.errors.all());
        view.add_origin_errors(node);
        match node.writes.behind.directory.as_deref().map_or(Ok(Vec::new()), dead_letters::newest) {
            Ok(letters) => {
                view.dead_letters.extend(letters.into_iter().map(|letter| DeadLetter { node: here, letter }))
            }
            Err(error) => view.add_error(node, dead_letters::FILE.to_owned(), error.to_string(), Duration::ZERO, 1),
        }
        view.shortened()
    }

    fn add_origin_errors(&mut self, node: &Node) {
        let Some(status) = node.cache.origin.as_ref().map(|origin| origin.status()) else { return };
        for target in status.targets {
            if let Some(ago) = target.last_failure_ago {
                self.add_error(node, format!("database {}", target.url), target.last_failure, ago, target.failures);
            }
        }
        for group in status.groups {
            if let Some(error) = group.last_error {
                self.add_error(node, format!("group {}", group.name), error.message, error.ago, group.errors);
            }
        }
        for (feed, status) in node.cache.freshness.feeds() {
            if let Some((at, message)) = status.last_failure {
                self.add_error(
                    node,
                    format!("feed {}", feed.as_str()),
                    message,
                    at.elapsed(),
                    status.counts.interruptions,
                );
            }
        }
    }

    fn add_error(&mut self, node: &Node, source: String, message: String, ago: Duration, count: u64) {
        let at_ms = node.clock.unix_millis() - ago.as_millis() as i64;
        self.errors.push(LatestError { node: node.topology.load().number_here(), at_ms, source, message, count });
    }

    fn add(&mut self, other: TroubleView) {
        self.slow.extend(other.slow);
        self.large_keys.extend(other.large_keys);
        self.coverage = self.coverage.min(other.coverage);
        self.errors.extend(other.errors);
        self.dead_letters.extend(other.dead_letters);
        for (code, count) in other.error_replies {
            *self.error_replies.entry(code).or_default() += count;
        }
        // Replicas serve a hot key, too.
        for hot in other.hot_keys {
            match self.hot_keys.iter_mut().find(|known| (known.db, &known.key) == (hot.db, &hot.key)) {
                Some(known) => known.per_second += hot.per_second,
                None => self.hot_keys.push(hot),
            }
        }
    }

    fn shortened(mut self) -> TroubleView {
        keep_highest(&mut self.slow, EVENTS, |slow| slow.at_ms);
        keep_highest(&mut self.errors, EVENTS, |error| error.at_ms);
        keep_highest(&mut self.dead_letters, EVENTS, |dead| dead.letter.at_ms);
        keep_highest(&mut self.hot_keys, HOTTEST, |hot| (hot.per_second * 100.0) as i64);
        keep_highest(&mut self.large_keys, census::LARGEST, |large| large.bytes as i64);
        self
    }
}

fn keep_highest<T>(list: &mut Vec<T>, count: usize, rank: fn(&T) -> i64) {
    list.sort_by_key(|item| Reverse(rank(item)));
    list.truncate(count);
}
