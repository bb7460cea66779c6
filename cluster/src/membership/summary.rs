//! The file `raft.redb.summary`: the facts of the Raft log that a node needs if the log is damaged
//! ([`recovery`](super::recovery)). They change rarely, so the file is written as a whole.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tracing::warn;

use super::disk::{self, seal, unseal};
use crate::files::{self, ReadError};
use crate::state::{ClusterId, ClusterState, Facts, GroupsText};
use crate::topology::NodeId;

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) id: NodeId,
    pub(super) cluster: ClusterId,
    /// The epoch of the state that this summary describes.
    pub(super) epoch: u64,
    /// The peer addresses of the other members.
    pub(super) others: Vec<String>,
    pub(super) groups: Option<GroupsText>,
    /// True from the moment at which the log was found damaged until the node is a member again.
    pub(super) is_log_lost: bool,
    /// The users and the functions. They follow the other fields in the file, where earlier
    /// versions ignore them. `None` if such a version has written the file.
    #[serde(skip)]
    pub(super) versioned: Option<Facts>,
}

impl Summary {
    /// The summary of a node that gives up its cluster. It lists no other members, so the node does
    /// not wait for them.
    pub(super) fn abandoned(id: &NodeId, state: &ClusterState) -> Summary {
        let (cluster, epoch, groups) = (state.cluster(), state.epoch(), state.groups().cloned());
        let versioned = Some(state.facts().only_versioned());
        Summary { id: id.clone(), cluster, epoch, others: Vec::new(), groups, is_log_lost: true, versioned }
    }

    pub(super) fn path(directory: &Path) -> PathBuf {
        files::with_suffix(&directory.join(disk::FILE), "summary")
    }

    /// Reads the file. `None` if it is missing. Blocks.
    ///
    /// # Errors
    /// When the file cannot be read. If it is damaged, the kind is [`ErrorKind::InvalidData`].
    pub(super) fn read(directory: &Path) -> io::Result<Option<Summary>> {
        let content = match fs::read(Summary::path(directory)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let whole = unseal(&content).map(|(summary, versioned)| Summary { versioned, ..summary });
        whole.or_else(|_| unseal(&content)).map(Some).map_err(|problem| io::Error::new(ErrorKind::InvalidData, problem))
    }

    /// Returns when the file is on disk. Blocks.
    pub(super) fn store(&self, directory: &Path) -> io::Result<()> {
        files::store(&Summary::path(directory), &seal(&(self, &self.versioned)))
    }

    /// True if the summary must be written again for this state.
    fn is_outdated_by(&self, state: &ClusterState) -> bool {
        if self.cluster != state.cluster() {
            return true;
        }
        let version = |groups: Option<&GroupsText>| groups.map(|groups| groups.version);
        // After a restart, the node applies earlier states again.
        let Some(versioned) = &self.versioned else { return state.epoch() >= self.epoch };
        state.epoch() > self.epoch
            && (self.is_log_lost
                || !versioned.all_versioned().eq(state.facts().all_versioned())
                || version(self.groups.as_ref()) != version(state.groups())
                || self.others != others(state, &self.id))
    }
}

/// Keeps the file up to date.
pub(super) struct SummaryWriter {
    directory: PathBuf,
    id: NodeId,
    written: Option<Summary>,
}

impl SummaryWriter {
    pub(super) fn new(directory: PathBuf, id: NodeId, written: Option<Summary>) -> SummaryWriter {
        SummaryWriter { directory, id, written }
    }

    /// Writes the file if the state has changed its content, and waits for the disk.
    pub(super) async fn follow(&mut self, state: &ClusterState) {
        let is_member = state.member_by_id(&self.id).is_some();
        if !is_member || self.written.as_ref().is_some_and(|written| !written.is_outdated_by(state)) {
            return;
        }
        let summary = Summary {
            id: self.id.clone(),
            cluster: state.cluster(),
            epoch: state.epoch(),
            others: others(state, &self.id),
            groups: state.groups().cloned(),
            is_log_lost: false,
            versioned: Some(state.facts().only_versioned()),
        };
        self.written = Some(summary.clone());
        let directory = self.directory.clone();
        let _shutting_down = forebay_platform::spawn_blocking(move || store_or_remove(&summary, &directory)).await;
    }
}

/// An outdated summary could say that the node has no other members. So no summary is better.
fn store_or_remove(summary: &Summary, directory: &Path) {
    if let Err(error) = summary.store(directory) {
        let path = Summary::path(directory);
        let _missing = fs::remove_file(&path);
        warn!(
            "{} cannot be written, so this node will not start by itself if its Raft log is damaged; the next start \
             writes the file: {error}",
            path.display()
        );
    }
}

fn others(state: &ClusterState, me: &NodeId) -> Vec<String> {
    let others = state.members().filter(|member| member.description.id != *me);
    others.map(|member| member.description.peer_address()).collect()
}

/// The id of the node that has written the Raft log in this directory. `None` without a log, or
/// without an intact summary.
///
/// # Errors
/// When the disk fails.
pub fn id_of_log(directory: &Path) -> Result<Option<NodeId>, ReadError> {
    let has_log = || directory.join(disk::FILE).try_exists().unwrap_or(true);
    Ok(intact(directory)?.filter(|summary| summary.is_log_lost || has_log()).map(|summary| summary.id))
}

/// True if the Raft log of this directory belongs to a cluster of several members. True also if the
/// disk fails.
pub fn log_has_other_members(directory: &Path) -> bool {
    intact(directory).map_or(true, |summary| summary.is_some_and(|summary| !summary.others.is_empty()))
}

fn intact(directory: &Path) -> Result<Option<Summary>, ReadError> {
    match Summary::read(directory) {
        Err(error) if files::is_disk_error(&error) => Err(ReadError::of(&Summary::path(directory))(error)),
        read => Ok(read.ok().flatten()),
    }
}

/// The applied groups in the Raft log of this directory, if it has any. `None` without a readable
/// summary.
pub fn groups_of_log(directory: &Path) -> Option<Option<GroupsText>> {
    Some(Summary::read(directory).ok()??.groups)
}
