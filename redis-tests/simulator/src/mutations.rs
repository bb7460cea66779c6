//! The guards that the simulator notices when they are off. The other guards belong to derived
//! rules, which need SQL.

use forebay::base::guards::Guard;

use crate::clients::Request;
use crate::faults::Fault::{self, *};
use crate::plan::Plan;
use crate::scenes::Scene;

const STALE_ROW: &[&str] = &["a read of item"];
const STALE_QUERY: &[&str] = &["a query of item"];
const STALE_READ: &[&str] = &["a read of item", "not linearizable", "after its expiry"];
const DIVERGED: &[&str] =
    &["copies of slot", "had diverged", "not linearizable", "has lost", "only a part", "a read of item"];

/// A replica serves a row that has expired at the owner, and that the owner has loaded again.
const EXPIRED_ROW: &str = "after a read or a FOREBAY.SYNC has shown";

/// A guard to switch off.
pub(crate) struct Mutation {
    pub(crate) guard: Guard,
    /// Each of these fails without the guard.
    pub(crate) scenes: &'static [Scene],
    /// A search skips the seeds with other plans.
    pub(crate) matters_in: fn(&Plan) -> bool,
    /// A violation without any of these words is a bug of its own.
    symptoms: &'static [&'static str],
}

pub(crate) static MUTATIONS: [Mutation; 28] = [
    Mutation::new(Guard::Drop, &[Scene::ChangedRow], STALE_ROW, keeps_rows),
    Mutation::new(Guard::Changes, &[Scene::OvertakenLoad], STALE_ROW, keeps_rows),
    Mutation::new(Guard::Floor, &[Scene::ForgottenChange], STALE_ROW, |plan| {
        plan.read_replicas > 0 && has(plan, &[LaggingReplica])
    }),
    Mutation::new(Guard::Loads, &[Scene::LaggingReadReplica], STALE_ROW, |plan| {
        plan.read_replicas > 1 && !keeps_rows(plan) && has(plan, &[LaggingReplica])
    }),
    Mutation::new(Guard::Replicas, &[Scene::MissedRemoval], &["a read of item", "a pending write"], |plan| {
        keeps_rows(plan) && plan.min_acks < plan.copies && has(plan, &[GradualIsolation])
    }),
    Mutation::new(Guard::Redelivery, &[Scene::FailedReport], STALE_ROW, keeps_rows),
    Mutation::new(Guard::Gaps, &[Scene::DroppedSlot], STALE_ROW, |plan| keeps_rows(plan) && has(plan, &[DroppedSlot])),
    Mutation::new(Guard::Lease, &[Scene::IsolatedOwner], STALE_READ, |plan| has(plan, &[Isolation, GradualIsolation])),
    Mutation::new(Guard::Record, &[Scene::TornTransaction], &["only a part"], |plan| {
        plan.has_large_values && plan.copies > 1 && transacts(plan) && has(plan, &[GradualIsolation])
    }),
    Mutation::new(Guard::Watch, &[Scene::WatchedKey], &["replaced the same number"], transacts),
    Mutation::new(
        Guard::Suspensions,
        &[Scene::ReadAfterWrite, Scene::ReadAfterMessage, Scene::ReadAfterListing],
        STALE_READ,
        reads_replicas,
    ),
    Mutation::new(Guard::Resumes, &[Scene::ReadAfterRead], STALE_READ, |plan| reads_replicas(plan) && plan.copies > 2),
    Mutation::new(
        Guard::WriteOrder,
        &[Scene::ReadAfterLaterWrite, Scene::ReadAfterLaterTransaction],
        STALE_READ,
        |plan| plan.is_together && plan.requests.contains(&Request::Register),
    ),
    Mutation::new(Guard::ReadLease, &[Scene::ReadWhileCutOff], STALE_READ, reads_replicas),
    Mutation::new(Guard::Handovers, &[Scene::ReadAfterHandover], STALE_READ, |plan| {
        reads_replicas(plan) && plan.min_acks < plan.copies && plan.has_glitches && has(plan, &[Terminate, Drain])
    }),
    Mutation::new(Guard::Revalidations, &[Scene::ReadAfterTruncate], STALE_ROW, |plan| {
        reads_replicas(plan) && keeps_rows(plan) && has(plan, &[Truncate]) && plan.requests.contains(&Request::Sync)
    }),
    Mutation::new(Guard::Clocks, &[Scene::ReadAfterExpiry], &["after its expiry", EXPIRED_ROW], expires_at_replicas),
    Mutation::new(Guard::Lacking, &[Scene::ReadOfLostEntry], &["its expiry", EXPIRED_ROW], expires_at_replicas),
    Mutation::new(Guard::Watermark, &[Scene::StalledFeed], &["was replaced at"], |plan| {
        keeps_rows(plan) && has(plan, &[LaggingFeed])
    }),
    Mutation::new(Guard::Syncs, &[Scene::Blackout], &["has lost"], |plan| {
        plan.appendfsync == Some("always") && has(plan, &[PowerLosses, Blackout])
    }),
    Mutation::new(Guard::CommitPoints, &[Scene::TornLog, Scene::TornSnapshot], &["only a part"], |plan| {
        plan.appendfsync.is_some() && plan.is_together && plan.copies > 1 && has(plan, &[PowerLosses, Blackout])
    }),
    Mutation::new(Guard::Histories, &[Scene::DivergedLog], DIVERGED, |plan| {
        plan.appendfsync.is_some() && plan.copies > 2 && has(plan, &[Kill, PowerLoss, PowerLosses])
    }),
    Mutation::new(Guard::Batches, &[Scene::LastBatch], &["the last batch", "copies of slot"], |plan| {
        plan.copies > 2 && plan.min_acks == 1
    }),
    Mutation::new(Guard::CommitWaits, &[Scene::QueryAfterCommit], STALE_QUERY, has_sidecars),
    Mutation::new(Guard::Bypass, &[Scene::QueryAfterLateCommit], STALE_QUERY, sidecars_see_lag),
    Mutation::new(Guard::Signs, &[Scene::QueryAfterSign], STALE_QUERY, sidecars_see_lag),
    Mutation::new(Guard::Positions, &[Scene::QueryAfterLoad], STALE_QUERY, sidecars_see_lag),
    Mutation::new(Guard::LocalCopies, &[Scene::QueryWhileCutOff], STALE_QUERY, has_sidecars),
];

impl Mutation {
    const fn new(
        guard: Guard,
        scenes: &'static [Scene],
        symptoms: &'static [&'static str],
        matters_in: fn(&Plan) -> bool,
    ) -> Mutation {
        assert!(!scenes.is_empty(), "each guard needs a scene");
        Mutation { guard, scenes, matters_in, symptoms }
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

fn has_sidecars(plan: &Plan) -> bool {
    plan.sidecars > 0
}

fn sidecars_see_lag(plan: &Plan) -> bool {
    has_sidecars(plan) && has(plan, &[LaggingFeed])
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
