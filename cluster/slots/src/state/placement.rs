//! How the slots are placed: spread over all nodes, or together on one owner.
//!
//! As with the feature level ([`super::level`]), the cluster stores the choice as a fact. It has an
//! effect only from feature level 0.4 on, so that stored Raft logs give the same states.

use super::{ClusterState, StateChange, Subject};
use crate::release::{Release, levels};

/// How the slots are placed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Placement {
    /// Each node owns its share of the slots.
    #[default]
    Spread,
    /// All slots have the same owner and the same replicas. So a client can use any keys in one
    /// command or transaction, as with a single Redis server.
    Together,
}

impl Placement {
    /// The name in settings and commands.
    pub fn as_str(self) -> &'static str {
        match self {
            Placement::Spread => "spread",
            Placement::Together => "together",
        }
    }

    /// The placement with this name.
    pub fn of(name: &str) -> Option<Placement> {
        [Placement::Spread, Placement::Together].into_iter().find(|placement| placement.as_str() == name)
    }
}

impl ClusterState {
    /// How the slots are placed, or will be as soon as the present moves have ended.
    pub fn placement(&self) -> Placement {
        let stored = self.facts.get(Subject::Placement).and_then(Placement::of).unwrap_or_default();
        if stored != Placement::Spread && self.level() >= levels::PLACEMENT_TOGETHER {
            stored
        } else {
            Placement::Spread
        }
    }
}

impl StateChange {
    /// Places the slots in this way from now on.
    pub fn place(placement: Placement) -> StateChange {
        StateChange::record([Subject::Placement.fact(placement.as_str())])
    }

    /// True if this change sets the placement.
    pub fn is_placement(&self) -> bool {
        matches!(self, StateChange::Record { facts, .. } if facts.iter().any(|fact| fact.is_about(Subject::Placement)))
    }

    /// The first change of a new cluster: it may use the formats of `release`.
    pub fn begin(release: Release, placement: Placement) -> StateChange {
        let is_default = placement == Placement::default();
        let facts = std::iter::once(Subject::Level.fact_about(release, ""))
            .chain((!is_default).then(|| Subject::Placement.fact(placement.as_str())));
        StateChange::record(facts)
    }
}
