use std::ops::Range;

use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

// ---- fixed histories: `start..end`, in microseconds ---------------------------------------------

fn transaction(times: Range<u64>, written: Option<u64>, outcome: Outcome) -> Transaction {
    let [began, ended] = [times.start, times.end].map(Duration::from_micros);
    Transaction { client: 0, set: 0, written, may_be_old: false, outcome, began, ended }
}

/// Replaces `seen` by `written` in both keys of the set. 0 stands for missing keys.
fn replace(times: Range<u64>, seen: u64, written: u64) -> Transaction {
    Transaction { written: Some(written), ..read(times, seen) }
}

fn read(times: Range<u64>, seen: u64) -> Transaction {
    transaction(times, None, Outcome::Committed(vec![Some(seen).filter(|seen| *seen > 0); 2]))
}

fn read_at_replica(times: Range<u64>, seen: u64) -> Transaction {
    Transaction { may_be_old: true, ..read(times, seen) }
}

fn lost(times: Range<u64>, written: u64) -> Transaction {
    transaction(times, Some(written), Outcome::Unknown("closed".to_owned()))
}

fn refused(times: Range<u64>, written: u64) -> Transaction {
    transaction(times, Some(written), Outcome::Refused("CLUSTERDOWN".to_owned()))
}

#[test]
fn good_histories_are_accepted() {
    let good = [
        vec![],
        vec![replace(1..2, 0, 1), replace(3..4, 1, 2), read(5..6, 2)],
        // Concurrent transactions may run in any order.
        vec![replace(1..9, 2, 1), replace(2..8, 0, 2), read(3..7, 0), read(10..11, 1)],
        // A transaction of unknown outcome may run late, or never.
        vec![lost(1..2, 1), replace(3..4, 0, 2), read(5..6, 2), replace(7..8, 1, 3), read(9..10, 3)],
        vec![lost(1..2, 1), refused(1..2, 3), replace(3..4, 0, 2), read(5..6, 2)],
        vec![replace(1..2, 0, 1), replace(3..4, 1, 2), read_at_replica(5..6, 1)],
    ];
    for history in good {
        let found = violations(&history);
        assert!(found.is_empty(), "{}", found[0]);
    }
}

#[test]
fn bad_histories_are_refused() {
    let mixed = transaction(3..4, None, Outcome::Committed(vec![Some(1), None]));
    let bad = [
        (vec![replace(1..2, 0, 1), mixed], "only a part"),
        (vec![replace(1..2, 0, 1), replace(3..4, 0, 2)], "replaced the same number"),
        (vec![replace(1..2, 0, 1), read(3..4, 0)], "ended before it began"),
        (vec![replace(1..2, 1, 2), replace(3..4, 0, 1)], "ended before it began"),
        (vec![replace(1..9, 1, 2), replace(1..9, 2, 1)], "its own result"),
        (vec![read(1..2, 7)], "never written"),
        (vec![read_at_replica(1..2, 7)], "never written"),
        (vec![refused(1..2, 1), read(3..4, 1)], "refused write"),
        // A transaction of unknown outcome has run, and its result is gone later.
        (vec![replace(1..2, 0, 1), lost(3..4, 2), read(5..6, 2), read(7..8, 1)], "have no order"),
    ];
    for (history, words) in bad {
        let found = violations(&history).pop().unwrap_or_else(|| panic!("accepted: {history:#?}")).to_string();
        assert!(found.contains(words), "{found}");
    }
}

// ---- random histories ---------------------------------------------------------------------------

/// Simulates transactions that take effect at one moment each, between start and end. Those of
/// unknown outcome may take effect later or never.
fn simulated(random: &mut StdRng, count: u64) -> Vec<Transaction> {
    let mut effects: Vec<(u64, Transaction)> = (1..=count)
        .map(|number| {
            let began = random.random_range(1..10 * count);
            let effect = began + random.random_range(0..30);
            let times = began..effect + random.random_range(0..30);
            match random.random_range(0..10) {
                0 => (u64::MAX, lost(times, number)),
                1 => (effect + random.random_range(0..100), lost(times, number)),
                2..5 => (effect, read(times, 0)),
                _ => (effect, replace(times, 0, number)),
            }
        })
        .collect();
    effects.sort_by_key(|(effect, _)| *effect);
    let mut state = None;
    for (effect, transaction) in &mut effects {
        if let Outcome::Committed(seen) = &mut transaction.outcome {
            seen.fill(state);
        }
        if *effect < u64::MAX {
            state = transaction.written.or(state);
        }
    }
    effects.into_iter().map(|(_, transaction)| transaction).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn histories_of_atomic_transactions_are_accepted(seed: u64, count in 1..300u64) {
        let history = simulated(&mut StdRng::seed_from_u64(seed), count);
        let found = violations(&history);
        prop_assert!(found.is_empty(), "{}", found[0]);
    }

    /// One transaction gets a random result. Then [`violations`] and the search over all orders
    /// must agree whether an order exists.
    #[test]
    fn the_search_over_all_orders_agrees(seed: u64, count in 1..9u64) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut history = simulated(&mut random, count);
        let committed: Vec<usize> = (0..history.len()).filter(|at| history[*at].seen().is_some()).collect();
        if let Some(at) = committed.choose(&mut random) {
            let seen = Some(random.random_range(0..=count)).filter(|seen| *seen > 0);
            history[*at].outcome = Outcome::Committed(vec![seen; 2]);
        }
        prop_assert_eq!(has_order(&history), violations(&history).is_empty(), "{:#?}", history);
    }
}

/// True if some order of the transactions agrees with their times and results. Tries all orders.
fn has_order(history: &[Transaction]) -> bool {
    let is_definite = |at: usize| history[at].seen().is_some();
    let definite: u64 = (0..history.len()).filter(|at| is_definite(*at)).map(|at| 1 << at).sum();
    let end = |at: usize| if is_definite(at) { history[at].ended } else { Duration::MAX };
    let (mut tried, mut open) = (HashSet::new(), vec![(0u64, None)]);
    while let Some((done, state)) = open.pop() {
        if done & definite == definite {
            return true;
        }
        if !tried.insert((done, state)) {
            continue;
        }
        let left = || (0..history.len()).filter(|at| done & (1 << at) == 0);
        let first_end = left().map(end).min().expect("something is left");
        let can_be_next = |at: &usize| history[*at].began <= first_end && history[*at].seen().unwrap_or(state) == state;
        open.extend(left().filter(can_be_next).map(|at| (done | 1 << at, history[at].written.or(state))));
    }
    false
}
