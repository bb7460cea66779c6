//! The groups of this node's configuration. All members use the file that has changed last, so that
//! they serve the same groups during a rolling restart, and the feed leader follows them.

use std::collections::HashMap;
use std::time::Instant;

use crc::{CRC_64_XZ, Crc};
use forebay_cluster::membership::Timing;
use forebay_cluster::state::UNSET;
use forebay_cluster::{ClusterState, MemberStatus, NodeNumber};
use forebay_origin::{GroupConfig, to_toml};
use parking_lot::Mutex;

/// The number of replaced files that the cluster recognizes when a new node brings one.
const FORMER_FILES: usize = 8;

#[derive(Default)]
pub(crate) struct OwnFile {
    pub groups: Vec<GroupConfig>,
    /// [`UNSET`] without groups.
    pub hash: String,
    lost_since: Mutex<HashMap<NodeNumber, Instant>>,
}

impl OwnFile {
    pub(super) fn of(groups: Vec<GroupConfig>) -> OwnFile {
        let hash = Crc::<u64>::new(&CRC_64_XZ).checksum(to_toml(&groups).as_bytes());
        OwnFile {
            hash: if groups.is_empty() { UNSET.to_owned() } else { format!("{hash:x}") },
            groups,
            ..OwnFile::default()
        }
    }

    /// The text to store, if this file should replace the shared one: it has changed since the node's
    /// last start, or no member has the shared one any more. A new node with a replaced file changes
    /// nothing, and neither does a single node without a file.
    pub(crate) fn to_share(&self, state: &ClusterState, here: NodeNumber) -> Option<String> {
        let shared = shared(state).map_or(UNSET, |(hash, _)| hash);
        if shared == self.hash || state.groups().is_some() {
            return None;
        }
        let mut lost_since = self.lost_since.lock();
        let is_lost = |number| state.member(number).is_some_and(|member| member.status == MemberStatus::Lost);
        lost_since.retain(|number, _| is_lost(*number));
        // With `--min-acks`, a member can be lost during its restart.
        let mut is_gone = |number| {
            is_lost(number)
                && lost_since.entry(number).or_insert_with(Instant::now).elapsed() > Timing::default().lose_after
        };
        let others =
            state.members().filter(|it| it.number != here && it.status != MemberStatus::Drained && !is_gone(it.number));
        let others: Vec<&str> =
            others.filter_map(|member| state.announced(member.number).groups_hash.as_deref()).collect();
        let replaces = match state.announced(here).groups_hash.as_deref() {
            _ if self.groups.is_empty() => others.iter().all(|hash| *hash == UNSET),
            _ if shared == UNSET || !others.contains(&shared) => true,
            Some(former) => former != self.hash,
            None => !others.iter().copied().chain(hashes(state)).any(|hash| hash == self.hash),
        };
        let hashes = Vec::from_iter(std::iter::once(&*self.hash).chain(hashes(state).take(FORMER_FILES)));
        replaces.then(|| format!("{}\n{}", hashes.join(" "), to_toml(&self.groups)))
    }
}

/// The groups of the nodes' configuration, as a text.
pub(crate) fn shared_file(state: &ClusterState) -> Option<&str> {
    shared(state).map(|(_, text)| text)
}

/// The hash and the text of the shared file.
pub(super) fn shared(state: &ClusterState) -> Option<(&str, &str)> {
    Some((hashes(state).next()?, state.groups_file()?.split_once('\n')?.1))
}

/// The hashes of the shared file, and of the files before it.
fn hashes(state: &ClusterState) -> impl Iterator<Item = &str> {
    state.groups_file().and_then(|text| text.lines().next()).unwrap_or_default().split_whitespace()
}
