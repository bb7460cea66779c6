//! Decides whether a history of transactions is strictly serializable: whether a total order of the
//! transactions exists that explains all replies, and in which a transaction that ended before
//! another one began comes first.
//!
//! Each transaction reads all keys of a set, and may write one unique number to all of them. So it
//! must read the same number from every key, and this number identifies its predecessor: the
//! transaction that wrote it.
//!
//! 1. No two transactions may replace the same number. Otherwise one of them has not read what the
//!    other one wrote.
//! 2. So the transactions form chains, in which each one replaces the number of the one before. A
//!    chain begins with the missing keys, or with a transaction of unknown outcome, because it is
//!    unknown what that one read. The order within a chain is fixed, and must agree with the times.
//! 3. No write takes effect between two transactions of a chain. So a chain is like one value of a
//!    register: its first transaction writes the value, and the others read it. Then
//!    [`linearizability`] decides whether the chains can be ordered.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::time::Duration;

use super::history::{self, Call, Event, History};
use super::linearizability;

/// A transaction on all keys of a set.
#[derive(Clone, Debug)]
pub struct Transaction {
    pub client: u32,
    /// The number of the set.
    pub set: u32,
    /// The number that it writes to all keys. `None` if it only reads.
    pub written: Option<u64>,
    /// True if it reads from replicas, which may be behind. Then it may see an older state, but not
    /// a part of a transaction.
    pub may_be_old: bool,
    pub outcome: Outcome,
    /// When it was sent, since the start of the history.
    pub began: Duration,
    /// When its outcome was known.
    pub ended: Duration,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The number that it read from each key; `None` for a missing key.
    Committed(Vec<Option<u64>>),
    /// The reply shows that it has changed nothing.
    Refused(String),
    /// It may have changed the keys, or may do so at any later time.
    Unknown(String),
}

/// The reason why a history is not strictly serializable, with the transactions that prove it.
#[derive(Clone, Debug)]
pub enum Violation<'t> {
    /// The keys had different numbers.
    Mixed(&'t Transaction),
    /// Both replaced the same number.
    SamePredecessor(&'t Transaction, &'t Transaction),
    /// The second one must come after the first one, but it ended before the first one began.
    AgainstTime(&'t Transaction, &'t Transaction),
    /// It has read a number of a circle of transactions, in which each one has replaced the number
    /// of the one before.
    Loop(&'t Transaction),
    /// The chains cannot be ordered. Each value stands for the chain that begins with this number.
    Chains(linearizability::Violation),
}

impl Transaction {
    /// The number that it read. `None` without a reply.
    fn seen(&self) -> Option<Option<u64>> {
        match &self.outcome {
            Outcome::Committed(seen) => seen.first().copied(),
            Outcome::Refused(_) | Outcome::Unknown(_) => None,
        }
    }

    fn is_mixed(&self) -> bool {
        matches!(&self.outcome, Outcome::Committed(seen) if seen.iter().any(|number| *number != seen[0]))
    }
}

/// The violations: the first one of each set. At the start, all keys are missing.
pub fn violations(transactions: &[Transaction]) -> Vec<Violation<'_>> {
    let mut sets: HashMap<u32, Vec<&Transaction>> = HashMap::new();
    for transaction in transactions {
        sets.entry(transaction.set).or_default().push(transaction);
    }
    sets.values().filter_map(|set| violation_of_set(set).err()).collect()
}

fn violation_of_set<'t>(all: &[&'t Transaction]) -> Result<(), Violation<'t>> {
    if let Some(mixed) = all.iter().find(|transaction| transaction.is_mixed()) {
        return Err(Violation::Mixed(mixed));
    }
    let chains = Chains::new(all)?;
    let events = all.iter().map(|transaction| chains.event(transaction)).collect::<Result<_, _>>()?;
    match linearizability::violations(&History { events }).pop() {
        None => Ok(()),
        Some(violation) => Err(Violation::Chains(violation)),
    }
}

/// The chains of a set.
struct Chains<'t> {
    /// The transactions that read a number and wrote none.
    readers: HashMap<Option<u64>, Vec<&'t Transaction>>,
    /// The transaction that replaced each number.
    successors: HashMap<Option<u64>, &'t Transaction>,
    /// The first number of the chain to which each number belongs.
    heads: HashMap<Option<u64>, Option<u64>>,
}

impl<'t> Chains<'t> {
    fn new(all: &[&'t Transaction]) -> Result<Self, Violation<'t>> {
        let mut chains = Self { readers: HashMap::new(), successors: HashMap::new(), heads: HashMap::new() };
        let mut writers: HashMap<Option<u64>, &'t Transaction> = HashMap::new();
        for transaction in all {
            if transaction.written.is_some() {
                writers.insert(transaction.written, transaction);
            }
            match transaction.seen() {
                Some(seen) if transaction.written.is_some() => {
                    if let Some(other) = chains.successors.insert(seen, transaction) {
                        return Err(Violation::SamePredecessor(other, transaction));
                    }
                }
                Some(seen) if !transaction.may_be_old => chains.readers.entry(seen).or_default().push(transaction),
                _ => {}
            }
        }
        // A number without a writer also begins a chain. The check of the chains reports it.
        let seen = all.iter().filter_map(|transaction| transaction.seen());
        let is_head = |number: &Option<u64>| writers.get(number).is_none_or(|writer| writer.seen().is_none());
        let heads: HashSet<_> = seen.chain(writers.keys().copied()).chain([None]).filter(is_head).collect();
        for head in heads {
            chains.follow(head, writers.get(&head).copied())?;
        }
        Ok(chains)
    }

    /// Follows a chain from its first number, and compares its order with the times.
    fn follow(&mut self, head: Option<u64>, writer: Option<&'t Transaction>) -> Result<(), Violation<'t>> {
        let (mut number, mut last_begun) = (head, writer);
        loop {
            self.heads.insert(number, head);
            let readers = self.readers.get(&number).map_or(&[][..], Vec::as_slice);
            last_begun = in_time(last_begun, readers)?;
            let Some(next) = self.successors.get(&number) else { return Ok(()) };
            last_begun = in_time(last_begun, &[next])?;
            number = next.written;
        }
    }

    /// The transaction as a call of a register whose values are the chains.
    fn event(&self, transaction: &'t Transaction) -> Result<Event, Violation<'t>> {
        let Transaction { client, set, written, may_be_old, ref outcome, began, ended } = *transaction;
        let head = |number| self.heads.get(&number).ok_or(Violation::Loop(transaction));
        let call = |number: Option<u64>| number.map_or(Call::Read, Call::Write);
        let (call, outcome) = match outcome {
            Outcome::Committed(seen) => (Call::Read, history::Outcome::Seen(*head(seen[0])?)),
            Outcome::Refused(words) => (call(written), history::Outcome::Refused(words.clone())),
            Outcome::Unknown(words) => (call(written), history::Outcome::Unknown(words.clone())),
        };
        // A replica may be behind, so an old state that it returns is seen in time.
        let began = if may_be_old { Duration::ZERO } else { began };
        let ended = if may_be_old { Duration::MAX } else { ended };
        Ok(Event { client, key: set, call, outcome, began, ended })
    }
}

/// Checks that none of these transactions ended before `earlier` began. Returns the one that began
/// last.
fn in_time<'t>(
    earlier: Option<&'t Transaction>,
    these: &[&'t Transaction],
) -> Result<Option<&'t Transaction>, Violation<'t>> {
    if let Some(earlier) = earlier
        && let Some(late) = these.iter().find(|transaction| transaction.ended < earlier.began)
    {
        return Err(Violation::AgainstTime(earlier, late));
    }
    Ok(these.iter().copied().chain(earlier).max_by_key(|transaction| transaction.began))
}

impl fmt::Display for Violation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mixed(one) => write!(f, "a transaction saw only a part of another one:\n{one}"),
            Self::SamePredecessor(one, other) => {
                write!(f, "two transactions replaced the same number:\n{one}\n{other}")
            }
            Self::AgainstTime(one, other) => {
                write!(
                    f,
                    "the second transaction must follow the first one, but ended before it began:\n{one}\n{other}"
                )
            }
            Self::Loop(one) => write!(f, "a transaction has read a result of its own result:\n{one}"),
            Self::Chains(violation) => write!(f, "the transactions have no order. {violation}"),
        }
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, set, written, may_be_old, outcome, began, ended } = self;
        let [began, ended] = [began, ended].map(Duration::as_secs_f64);
        let source = if *may_be_old { " at a replica" } else { "" };
        write!(
            f,
            "{began:>12.6} – {ended:>12.6} s  client {client}, set {set}{source}: writes {written:?}, {outcome:?}"
        )
    }
}

#[cfg(test)]
mod tests;
