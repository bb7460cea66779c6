//! Decides whether a history is linearizable. A history has all reads and writes of some keys. It
//! is linearizable if every call can have taken effect at one moment between its start and its end,
//! so that each read saw the write just before it (Herlihy and Wing, "Linearizability: A
//! Correctness Condition for Concurrent Objects", 1990).
//!
//! In general this needs a search over all orders of the calls (Wing and Gong 1993, Lowe 2017;
//! Knossos and Porcupine do it), which takes too long for large histories. Here every value is
//! written once, so each read identifies its write. Then sorting decides the question (Gibbons and
//! Korach, "Testing Shared Memories", 1997) for histories of any size, and yields the contradicting
//! events if the answer is no. The tests of this module compare its verdicts with those of a search
//! over all orders.
//!
//! No other write takes effect between a write and the reads that saw it. So the calls of one value
//! are a block, and the blocks follow one another. Block `u` must come before block `v` if a call
//! of `u` ended before a call of `v` began, that is, if `first_end(u) < last_begin(v)`. All blocks
//! can be ordered unless two of them must each come before the other.
//!
//! A longer cycle contains such a pair, too. Let `u` be its block with the smallest `first_end`.
//! Each block `v` of the cycle has a predecessor `p` with `first_end(p) < last_begin(v)`, so
//! `first_end(u) < last_begin(v)` holds as well: `u` must come before *all* others. One of them is
//! the predecessor of `u`, which must come before `u`.
//!
//! A write is left out if it was refused or its outcome is unknown, and no read saw it. It may
//! never have taken effect. If a read saw a write of unknown outcome, the write took effect at an
//! unknown time, so it counts as never ending.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::history::{Call, Event, History, Outcome};

/// The most events of one value that a message shows. A value may have thousands of reads.
const SHOWN_EVENTS: usize = 6;

/// The reason why a history is not linearizable, with the events that prove it.
#[derive(Clone, Debug)]
pub struct Violation {
    pub kind: Kind,
    pub events: Vec<Event>,
}

/// The kind of violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A read saw a value that was never written.
    Invented,
    /// A read saw a write that the server had refused.
    RefusedSeen,
    /// A read saw a write that began after the read had ended.
    FromTheFuture,
    /// Each of two values must have come before the other.
    Cycle,
}

/// The violations of linearizability: the first one of each key. Every key begins without a value.
pub fn violations(history: &History) -> Vec<Violation> {
    let mut of_keys: BTreeMap<u32, Vec<&Event>> = BTreeMap::new();
    for event in &history.events {
        of_keys.entry(event.key).or_default().push(event);
    }
    of_keys.values().filter_map(|events| violation_of_key(events)).collect()
}

fn violation_of_key(events: &[&Event]) -> Option<Violation> {
    let blocks = match blocks(events) {
        Ok(blocks) => blocks,
        Err(violation) => return Some(violation),
    };
    let (u, v) = cycle(&blocks)?;
    let mut shown = [u.witnesses(), v.witnesses()].concat();
    shown.sort_by_key(|event| event.began);
    Some(Violation { kind: Kind::Cycle, events: shown })
}

/// The calls of one value.
struct Block<'a> {
    /// `None` for the initial state without a value.
    write: Option<&'a Event>,
    reads: Vec<&'a Event>,
    first_end: Duration,
    last_begin: Duration,
}

fn blocks<'a>(events: &[&'a Event]) -> Result<Vec<Block<'a>>, Violation> {
    let mut blocks: BTreeMap<Option<u64>, Block<'a>> = BTreeMap::new();
    blocks.insert(None, Block::new(None));
    for event in events {
        if let Call::Write(value) = event.call {
            let before = blocks.insert(Some(value), Block::new(Some(event)));
            assert!(before.is_none(), "a value is written once: {event}");
        }
    }
    for event in events {
        if let Outcome::Seen(value) = &event.outcome {
            let block = blocks
                .get_mut(value)
                .ok_or_else(|| Violation { kind: Kind::Invented, events: vec![(*event).clone()] })?;
            block.add(event)?;
        }
    }
    Ok(blocks.into_values().filter(Block::is_certain).collect())
}

impl<'a> Block<'a> {
    fn new(write: Option<&'a Event>) -> Self {
        let (first_end, last_begin) = match write {
            None => (Duration::ZERO, Duration::ZERO),
            Some(write) if write.outcome == Outcome::Written => (write.ended, write.began),
            Some(write) => (Duration::MAX, write.began),
        };
        Self { write, reads: Vec::new(), first_end, last_begin }
    }

    fn add(&mut self, read: &'a Event) -> Result<(), Violation> {
        if let Some(write) = self.write {
            let fault = |kind| Violation { kind, events: vec![write.clone(), read.clone()] };
            if matches!(write.outcome, Outcome::Refused(_)) {
                return Err(fault(Kind::RefusedSeen));
            }
            if read.ended < write.began {
                return Err(fault(Kind::FromTheFuture));
            }
        }
        self.reads.push(read);
        self.first_end = self.first_end.min(read.ended);
        self.last_begin = self.last_begin.max(read.began);
        Ok(())
    }

    /// True if the write certainly took effect.
    fn is_certain(&self) -> bool {
        let is_acknowledged = self.write.is_none_or(|write| write.outcome == Outcome::Written);
        is_acknowledged || !self.reads.is_empty()
    }

    /// True if a call of this block ended before another call of it began. Then the key had this
    /// value during the whole time between these two calls. All other blocks are called backward.
    fn is_forward(&self) -> bool {
        self.first_end < self.last_begin
    }

    /// The events that determine the block's position in time, and a few more.
    fn witnesses(&self) -> Vec<Event> {
        let all: Vec<&Event> = self.write.into_iter().chain(self.reads.iter().copied()).collect();
        let first = all.iter().find(|event| event.ended == self.first_end);
        let last = all.iter().find(|event| event.began == self.last_begin);
        let mut shown: Vec<Event> = self.write.iter().chain(first).chain(last).map(|event| (*event).clone()).collect();
        shown.extend(self.reads.iter().take(SHOWN_EVENTS.saturating_sub(shown.len())).map(|event| (*event).clone()));
        shown.sort_by_key(|event| (event.began, event.client));
        shown.dedup();
        shown
    }
}

/// Two blocks that must each come before the other, if there are any.
fn cycle<'a, 'b>(blocks: &'b [Block<'a>]) -> Option<(&'b Block<'a>, &'b Block<'a>)> {
    let (mut forward, backward): (Vec<&Block>, Vec<&Block>) = blocks.iter().partition(|block| block.is_forward());
    forward.sort_by_key(|block| block.first_end);
    if let Some(pair) = forward.windows(2).find(|pair| pair[1].first_end < pair[0].last_begin) {
        return Some((pair[0], pair[1]));
    }
    // Two blocks conflict if each must come before the other. No two forward blocks conflict, so
    // their intervals from `first_end` to `last_begin` do not overlap. A forward block conflicts
    // with a backward block only if the interval of the forward block contains the `last_begin` and
    // the `first_end` of the backward block. So each backward block conflicts with at most one
    // forward block. Two backward blocks never conflict.
    backward.into_iter().find_map(|block| {
        let at = forward.partition_point(|other| other.first_end < block.last_begin);
        let around = forward[..at].last()?;
        (block.first_end < around.last_begin).then_some((*around, block))
    })
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.kind {
            Kind::Invented => "a read saw a value that was never written:",
            Kind::RefusedSeen => "a read saw a refused write:",
            Kind::FromTheFuture => "a read saw a later write:",
            Kind::Cycle => "each of two values must have come before the other:",
        })?;
        self.events.iter().try_for_each(|event| write!(f, "\n{event}"))
    }
}

#[cfg(test)]
mod tests;
