//! The settings that all members share, and the change by which a member announces its own.

use super::claim::Claim;
use super::facts::MAX_FACT;
use super::{ClusterState, Refusal, Subject};
use crate::slots::NodeNumber;

impl ClusterState {
    /// The groups file that a member has shared last. [`Self::groups`] take precedence.
    pub fn groups_file(&self) -> Option<&str> {
        self.facts.get(Subject::GroupsFile)
    }

    /// The version and the encoded text of the users. Version 0 is empty.
    pub fn users(&self) -> (u64, &str) {
        self.facts.versioned(Subject::Users)
    }

    /// The version and the encoded text of the functions. Version 0 is empty.
    pub fn functions(&self) -> (u64, &str) {
        self.facts.versioned(Subject::Functions)
    }

    /// The value of `CONFIG SET notify-keyspace-events`.
    pub fn keyspace_events(&self) -> Option<&str> {
        self.facts.get(Subject::KeyspaceEvents)
    }

    /// Returns true if anything has changed.
    pub(super) fn describe(
        &mut self,
        number: NodeNumber,
        settings: Vec<(String, String)>,
        groups: Option<String>,
    ) -> Result<bool, Refusal> {
        let named = settings.into_iter().map(|(name, value)| Claim::Setting(number, &name).fact(value));
        let mut changed: Vec<_> = named.chain(groups.map(|text| Subject::GroupsFile.fact(text))).collect();
        changed.retain(|fact| !self.facts.has(fact));
        if changed.iter().any(|fact| fact.text.len() > MAX_FACT) {
            return Err(Refusal::Other(format!("a setting has at most {MAX_FACT} bytes")));
        }
        let has_effect = !changed.is_empty();
        for fact in changed {
            self.store(fact);
        }
        Ok(has_effect)
    }
}
