//! Runs the checker for stale values ([`checker`]) on a cluster. It must find none while faults are
//! injected. When a guard, a protection against stale values, is switched off, it must find one.

use std::time::Duration;

use forebay_redis_tests::checker::ages::{self, Strain};
use forebay_redis_tests::checker::faults::Fault;
use forebay_redis_tests::checker::guard::{MUTATIONS, Mutation};
use forebay_redis_tests::checker::{self, Check, cache_aside};
use forebay_redis_tests::sizes;

/// The least number of sessions that change rows.
const WRITERS: u64 = 8;

/// The transactions that one session makes per second, at most. A session waits for each of its
/// commits. So if the check needs more commits than [`WRITERS`] sessions can make, it starts more
/// sessions.
const COMMITS_OF_A_WRITER: f64 = 10.0;

/// The time within which the checker must find a stale value when a guard is off.
const MUST_SHOW: Duration = Duration::from_secs(120);

fn default_check() -> Check {
    Check {
        seed: sizes::seed(),
        duration: sizes::check_time(20),
        keys: 300,
        readers: sizes::check_readers(),
        writers: WRITERS.max((sizes::check_commits() / COMMITS_OF_A_WRITER) as u64),
        committers: sizes::check_committers(),
        rate: sizes::check_commits(),
        faults: faults(),
        first_faults: faults()
            .into_iter()
            .filter(|it| matches!(it, Fault::Kill | Fault::Pause | Fault::Partition))
            .collect(),
        mutation: None,
    }
}

/// The faults that `FOREBAY_FAULTS` names, or all by default.
fn faults() -> Vec<Fault> {
    match std::env::var("FOREBAY_FAULTS").as_deref() {
        Err(_) | Ok("all") => Fault::ALL.to_vec(),
        Ok(named) => named.split(',').map(fault).collect(),
    }
}

/// Panics for an unknown name, because a check without faults would pass.
fn fault(name: &str) -> Fault {
    let found = Fault::ALL.into_iter().find(|fault| name == format!("{fault:?}"));
    found.unwrap_or_else(|| panic!("FOREBAY_FAULTS names {name:?}, which is none of {:?}", Fault::ALL))
}

/// The guards to switch off, one after the other: the one that `FOREBAY_GUARD` names, or all by
/// default.
fn mutations() -> Vec<Mutation> {
    let Ok(name) = std::env::var("FOREBAY_GUARD") else { return MUTATIONS.to_vec() };
    let found = MUTATIONS.iter().find(|mutation| mutation.guard == name);
    let guards = || MUTATIONS.iter().map(|mutation| mutation.guard).collect::<Vec<_>>();
    vec![*found.unwrap_or_else(|| panic!("FOREBAY_GUARD names {name:?}, which is none of {:?}", guards()))]
}

#[test]
fn no_value_is_older_than_the_limit_and_the_audit_raises_no_alarm() {
    let report = ages::check(&Strain::ALL, sizes::check_time(0), "PING");
    println!("{report:?}");
    assert!(report.oldest.0 <= ages::LIMIT && report.audit_alarms == 0);
    assert!(report.reads > 1000 && report.audited > 10, "too few reads for a check");
}

#[test]
fn the_checker_finds_values_beyond_the_limit_when_no_node_enforces_it() {
    let report = ages::check(&[Strain::ThrottledFeed], Duration::ZERO, "DEBUG GUARD horizon 0");
    assert!(report.oldest.0 > ages::LIMIT, "{report:?}");
}

#[test]
#[ignore = "long: run it by make test-long"]
fn cache_aside_leaves_stale_keys_behind() {
    let check = default_check();
    println!("seed {}", check.seed);
    let report = cache_aside::check(&check);
    println!("redis-server with cache-aside: {report}");
    assert!(report.has_faults(), "seed {}: cache-aside served no stale value in this run", check.seed);
}

#[test]
#[ignore = "long: run it by make test-long"]
fn the_checker_finds_stale_values_when_one_guard_is_off() {
    let mut undetected = Vec::new();
    println!("| guard switched off | faults | stale value found after | finding |\n| --- | --- | ---: | --- |");
    for mutation in mutations() {
        let report = checker::check(&without(mutation));
        let found = report.faults.iter().chain(&report.different).next();
        let by = found.map_or("NOT FOUND", String::as_str);
        println!("| {} | {:?} | {:.0?} | {by} |", mutation.guard, mutation.faults, report.took);
        if found.is_none() {
            undetected.push(mutation.guard);
        }
    }
    assert!(undetected.is_empty(), "the checker found no stale value without these guards: {undetected:?}");
}

fn without(mutation: Mutation) -> Check {
    // With many keys, the time between two changes of a key is long. So the next change does not
    // remove a stale value before the checker reads it.
    Check {
        keys: 1000,
        // Only FOREBAY.SYNC promises that an invalidated group is gone.
        committers: if mutation.guard == "revalidations" { sizes::check_committers() } else { 0 },
        faults: mutation.faults.to_vec(),
        first_faults: Vec::new(),
        mutation: Some(mutation),
        duration: MUST_SHOW,
        ..default_check()
    }
}

mod alone {
    use super::*;

    #[test]
    fn no_stale_value_is_served_under_faults() {
        let check = default_check();
        println!("seed {}", check.seed);
        let report = checker::check(&check);
        println!("Forebay: {report}");
        assert!(!report.has_faults(), "seed {}", check.seed);
        assert!(report.reads > 1_000 && report.commits > 100, "too few reads or commits for a check");
        assert!(report.replica_reads > 0, "no replica has answered a read");
        assert!(report.own_reads.are_enough(), "too few reads of own commits");
    }

    #[test]
    fn the_checker_finds_stale_values_when_changes_remove_no_keys() {
        let mutation = *MUTATIONS.iter().find(|mutation| mutation.guard == "drop").expect("a known guard");
        let report = checker::check(&Check { duration: Duration::from_secs(3), ..without(mutation) });
        assert!(report.has_faults(), "{report}");
    }
}
