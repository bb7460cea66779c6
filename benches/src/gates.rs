//! Budgets for the instructions and allocations of a request, and for the memory of a key. These
//! figures depend little on the machine and its load, so CI checks them.
//!
//! The tests measure the binary that `make test` builds (`.config/quick.toml`), so the counts are
//! not those of a release build. But a change that makes requests more expensive does so in both.
//! If a change is worth its cost, raise the budget and give the reason. If a change makes requests
//! cheaper, lower the budget, so that the gain is kept.

use crate::callgrind::{Cost, Counter, Setup};
use crate::contender::{Contender, Groups, Kind};
use crate::load::workload::{self, Dataset, Workload};
use crate::memory::Footprint;
use forebay_redis_tests::server::forebay_binary;

/// Instructions of a GET with a hit and of a SET, in pipelines of 16 with values of 64 bytes. An
/// eighth is added for other compilers and processors.
const GET_INSTRUCTIONS: f64 = 2_285.0 * 1.125;
const SET_INSTRUCTIONS: f64 = 2_675.0 * 1.125;

/// The most bytes of overhead for a key of 15 bytes with a value of 8 bytes.
const KEY_OVERHEAD: f64 = 32.0;

/// The number of keys over which [`KEY_OVERHEAD`] is averaged.
const KEYS: usize = 1_000_000;

/// The most instructions of a hit with groups configured, relative to a hit without groups.
const GROUPS_RATIO: f64 = 1.05;

/// Allocations of a hit. The limit allows a single one in a whole run.
const ALLOCATIONS: f64 = 0.001;

const REQUESTS: usize = 2000;

fn setup(workload: Workload) -> Setup {
    Setup { workload, pipeline: 16, value_bytes: 64, requests: REQUESTS }
}

fn forebay(groups: Groups) -> Kind {
    Kind::Forebay { binary: forebay_binary(), threads: 1, groups }
}

/// The cost of each workload.
fn costs<const N: usize>(groups: Groups, workloads: [Workload; N]) -> [Cost; N] {
    let has_valgrind = std::process::Command::new("valgrind").arg("--version").output().is_ok();
    assert!(has_valgrind, "valgrind is missing: run make test-ecosystem");
    let mut counter = Counter::start(&forebay(groups)).unwrap_or_else(|failure| panic!("{failure}"));
    workloads.map(|workload| {
        let cost = counter.cost(&setup(workload)).unwrap_or_else(|failure| panic!("{failure}"));
        println!("{workload}, {groups:?}: {cost:?}");
        cost
    })
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: valgrind and /proc")]
fn requests_stay_within_their_budget_and_a_hit_allocates_nothing() {
    let [get, set] = costs(Groups::None, [Workload::Get, Workload::Set]);
    assert!(get.allocations < ALLOCATIONS, "a hit makes {} allocations", get.allocations);
    for (cost, budget) in [(get, GET_INSTRUCTIONS), (set, SET_INSTRUCTIONS)] {
        assert!(cost.instructions <= budget, "{} instructions are more than {budget}", cost.instructions);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: valgrind and /proc")]
fn groups_add_almost_nothing_to_a_hit() {
    const WORKLOADS: [Workload; 3] = [Workload::Get, Workload::Incr, Workload::Hset];
    let [plain, grouped] = [Groups::None, Groups::Matching].map(|groups| costs(groups, WORKLOADS));
    for ((workload, plain), grouped) in WORKLOADS.into_iter().zip(plain).zip(grouped) {
        let ratio = grouped.instructions / plain.instructions;
        println!("{workload}: {ratio:.3} times the cost without groups");
        assert!(ratio <= GROUPS_RATIO, "a hit of {workload} costs {ratio:.3} times the cost without groups");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: valgrind and /proc")]
fn the_memory_overhead_of_a_key_stays_within_its_budget() {
    let dataset = Dataset { kind: workload::Kind::Strings, value_bytes: 8, keys: KEYS };
    let mut server = Contender::start("forebay", &forebay(Groups::None)).unwrap_or_else(|error| panic!("{error}"));
    let before = Footprint::of(&server).unwrap_or_else(|failure| panic!("{failure}"));
    server.load_dataset(&dataset).unwrap_or_else(|error| panic!("{error}"));
    let after = Footprint::of(&server).unwrap_or_else(|failure| panic!("{failure}"));
    let over = (after.used - before.used) as f64 / KEYS as f64 - dataset.bytes_each() as f64;
    println!("{over:.1} bytes of overhead");
    assert!(over <= KEY_OVERHEAD, "a key has {over:.1} bytes of overhead");
}
