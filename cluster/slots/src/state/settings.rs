//! The settings that each member announces, so that the others can compare and respect them. They
//! are checkpoints.

use std::sync::Arc;

use super::invalidations::MAX_CHECKPOINT;
use super::{ClusterState, Refusal};
use crate::release::Release;
use crate::slots::NodeNumber;

/// The level from which members announce their settings.
pub const SETTINGS_SINCE: Release = Release::new(0, 11);

/// The prefix of the stored names. The member's number and the setting's name follow.
pub(super) const PREFIX: &str = "settings/";

const GROUPS: &str = "settings/groups";

impl ClusterState {
    /// The value that a member has announced last.
    pub fn setting(&self, number: NodeNumber, name: &str) -> Option<&str> {
        self.invalidations.checkpoint(&format!("{PREFIX}{number}/{name}"))
    }

    /// The groups file that a member has shared last. [`Self::groups`] take precedence.
    pub fn groups_file(&self) -> Option<&str> {
        self.invalidations.checkpoint(GROUPS)
    }

    /// Returns true if anything has changed.
    pub(super) fn describe(
        &mut self,
        number: NodeNumber,
        settings: Vec<(String, String)>,
        groups: Option<String>,
    ) -> Result<bool, Refusal> {
        let named = settings.into_iter().map(|(name, value)| (format!("{PREFIX}{number}/{name}"), value));
        let mut changed: Vec<_> = named.chain(groups.map(|text| (GROUPS.to_owned(), text))).collect();
        changed.retain(|(name, value)| self.invalidations.checkpoint(name) != Some(value));
        if changed.iter().any(|(_, value)| value.len() > MAX_CHECKPOINT) {
            return Err(Refusal::Other(format!("a setting has at most {MAX_CHECKPOINT} bytes")));
        }
        let has_effect = !changed.is_empty();
        for (name, value) in changed {
            Arc::make_mut(&mut self.invalidations).insert(name, value);
        }
        Ok(has_effect)
    }

    pub(super) fn forget_settings(&mut self, number: NodeNumber) {
        Arc::make_mut(&mut self.invalidations).remove_with_prefix(&format!("{PREFIX}{number}/"));
    }
}
