//! The guards that the simulator notices when they are off. The other guards belong to derived
//! rules, which need SQL.

use forebay::base::guards::Guard;

use crate::clients::Request;
use crate::faults::Fault::{self, *};
use crate::plan::Plan;

const STALE_ROW: &[&str] = &["a read of item"];
const STALE_READ: &[&str] = &["a read of item", "not linearizable", "after its expiry"];

/// A replica serves a row that has expired at the owner, and that the owner has loaded again.
const EXPIRED_ROW: &str = "after a read or a FOREBAY.SYNC has shown";

/// A guard to switch off.
pub(crate) struct Mutation {
    pub(crate) guard: Guard,
    /// A search skips the seeds with other plans.
    pub(crate) matters_in: fn(&Plan) -> bool,
    /// A violation without any of these words is a bug of its own.
    symptoms: &'static [&'static str],
}

pub(crate) static MUTATIONS: [Mutation; 19] = [
    Mutation::new(Guard::Drop, STALE_ROW, keeps_rows),
    Mutation::new(Guard::Changes, STALE_ROW, keeps_rows),
    Mutation::new(Guard::Floor, STALE_ROW, |plan| plan.read_replicas > 0 && has(plan, &[LaggingReplica])),
    Mutation::new(Guard::Loads, STALE_ROW, |plan| {
        plan.read_replicas > 1 && !keeps_rows(plan) && has(plan, &[LaggingReplica])
    }),
    Mutation::new(Guard::Replicas, &["a read of item", "a pending write"], |plan| {
        keeps_rows(plan) && plan.min_acks < plan.copies && has(plan, &[GradualIsolation])
    }),
    Mutation::new(Guard::Redelivery, STALE_ROW, keeps_rows),
    Mutation::new(Guard::Gaps, STALE_ROW, |plan| keeps_rows(plan) && has(plan, &[DroppedSlot])),
    Mutation::new(Guard::Lease, STALE_READ, |plan| has(plan, &[Isolation, GradualIsolation])),
    Mutation::new(Guard::Record, &["only a part"], |plan| {
        plan.has_large_values && plan.copies > 1 && transacts(plan) && has(plan, &[GradualIsolation])
    }),
    Mutation::new(Guard::Watch, &["replaced the same number"], transacts),
    Mutation::new(Guard::Suspensions, STALE_READ, reads_replicas),
    Mutation::new(Guard::Resumes, STALE_READ, |plan| reads_replicas(plan) && plan.copies > 2),
    Mutation::new(Guard::WriteOrder, STALE_READ, |plan| plan.is_together && plan.requests.contains(&Request::Register)),
    Mutation::new(Guard::ReadLease, STALE_READ, reads_replicas),
    Mutation::new(Guard::Handovers, STALE_READ, |plan| {
        reads_replicas(plan) && plan.min_acks < plan.copies && plan.has_glitches && has(plan, &[Terminate, Drain])
    }),
    Mutation::new(Guard::Revalidations, STALE_ROW, |plan| {
        reads_replicas(plan) && keeps_rows(plan) && has(plan, &[Truncate]) && plan.requests.contains(&Request::Sync)
    }),
    Mutation::new(Guard::Clocks, &["after its expiry", EXPIRED_ROW], expires_at_replicas),
    Mutation::new(Guard::Lacking, &["its expiry", EXPIRED_ROW], expires_at_replicas),
    Mutation::new(Guard::Horizon, &["was replaced at"], |plan| keeps_rows(plan) && has(plan, &[LaggingFeed])),
];

impl Mutation {
    const fn new(guard: Guard, symptoms: &'static [&'static str], matters_in: fn(&Plan) -> bool) -> Mutation {
        Mutation { guard, matters_in, symptoms }
    }

    pub(crate) fn explains(&self, violation: &str) -> bool {
        self.symptoms.iter().any(|symptom| violation.contains(symptom))
    }
}

fn has(plan: &Plan, any_of: &[Fault]) -> bool {
    any_of.iter().any(|fault| plan.faults.contains(fault))
}

fn keeps_rows(plan: &Plan) -> bool {
    plan.has_database && plan.row_ttl == "1h"
}

fn transacts(plan: &Plan) -> bool {
    plan.requests.contains(&Request::Transaction)
}

fn reads_replicas(plan: &Plan) -> bool {
    plan.copies > 1 && plan.replica_reads != "off"
}

fn expires_at_replicas(plan: &Plan) -> bool {
    reads_replicas(plan) && has(plan, &[ClockJump]) && plan.requests.contains(&Request::Expiry)
}
