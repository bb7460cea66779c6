//! Fetches the [transcripts](crate::redis::pubsub::channels::monitors) of all processes for this
//! process' monitors. If lines may be missing, the monitors are disconnected.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tracing::warn;

use super::wire::{Findings, Question, Topic};
use crate::engine::Engine;
use crate::redis::clients::Client;
use crate::redis::pubsub::channels::Reach;
use crate::redis::pubsub::channels::monitors::IDLE_TIMEOUT;

/// The pause between two rounds of fetches.
const FETCH_INTERVAL: Duration = Duration::from_millis(20);

impl Engine {
    /// Returns when all processes record their commands for this new monitor.
    pub(super) async fn begin_transcripts(&self, client: &Client) -> Findings {
        let monitors = &self.node.pubsub.channels.monitors;
        let findings = ask_all(self, Topic::BeginTranscript, monitors.watcher().unwrap_or_default()).await;
        if findings.failure.is_some() {
            monitors.remove(client);
        }
        findings
    }
}

/// The task of each process.
pub(super) async fn watch(engine: Arc<Engine>) -> ! {
    let monitors = &engine.node.pubsub.channels.monitors;
    loop {
        while let Some(watcher) = monitors.watcher() {
            if let Err(reason) = relay(&engine, watcher).await {
                cut_off(&engine, &reason);
            }
            ask_all(&engine, Topic::EndTranscript, watcher).await;
        }
        monitors.has_begun.notified().await;
    }
}

/// Disconnects the monitors of the whole cluster.
pub(super) fn cut_off(engine: &Engine, reason: &str) {
    for client in engine.node.pubsub.channels.monitors.clients(Reach::Cluster) {
        warn!(address = %client.peer, reason, "a monitor is disconnected, because it would miss commands");
        engine.node.pubsub.channels.monitors.remove(&client);
        engine.node.clients.kill(&client);
    }
}

/// Runs until the last monitor has left.
async fn relay(engine: &Engine, watcher: u64) -> Result<(), String> {
    let (channels, mut held, mut last_round) = (&engine.node.pubsub.channels, Vec::new(), Instant::now());
    loop {
        tokio::time::sleep(FETCH_INTERVAL).await;
        let round_before = std::mem::replace(&mut last_round, Instant::now());
        let fetched = ask_all(engine, Topic::FetchTranscript, watcher).await;
        if channels.monitors.watcher() != Some(watcher) {
            return Ok(());
        }
        if round_before.elapsed() >= IDLE_TIMEOUT {
            return Err("this process has paused".to_owned());
        }
        for line in in_order(&mut held, fetched.complete()?) {
            channels.send_to_monitors(Reach::Cluster, &line);
        }
    }
}

async fn ask_all(engine: &Engine, topic: Topic, watcher: u64) -> Findings {
    let question = Question { topic: topic.into(), watcher, args: Vec::new() };
    engine.answer_question(&question).and(engine.ask_other_processes(&question).await)
}

/// The processes answer at different moments. So a line is held for one round, in which earlier
/// lines can still arrive.
fn in_order(held: &mut Vec<Bytes>, fetched: Vec<Bytes>) -> Vec<Bytes> {
    let last = held.last().cloned().unwrap_or_default();
    held.extend(fetched);
    held.sort_by(|one, other| time_of(one).cmp(time_of(other)));
    held.drain(..held.partition_point(|line| time_of(line) <= time_of(&last))).collect()
}

/// All times have the same number of digits.
fn time_of(line: &[u8]) -> &[u8] {
    line.split(|byte| *byte == b' ').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_is_one_round_late_gets_its_place() {
        let (mut held, rounds) = (Vec::new(), [&["+2 b", "+2 a"][..], &["+3 c", "+1 d"], &[]]);
        let sent = rounds.map(|lines| in_order(&mut held, lines.iter().copied().map(Bytes::from).collect()));
        assert_eq!(sent, [&[][..], &["+1 d", "+2 b", "+2 a"], &["+3 c"]]);
    }
}
