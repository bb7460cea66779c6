//! Opens the Raft log at the start, and replaces it if it is damaged.
//!
//! # Why an empty log is safe
//!
//! 1. Raft needs each number to remember its votes and entries. The number is stored in the log, so
//!    it is lost with it. The leader removes the former member, and gives the node a new number.
//!    A log that has lost its latest commits counts as damaged too ([`disk`]).
//! 2. A node with an empty log could form a second cluster. So if the [`Summary`] lists other
//!    members, the node only joins their cluster. It forms a cluster only if it was the only
//!    member, and then applies the summary's groups, users and functions again.
//! 3. The summary notes the loss before the log is moved. So both rules hold after a crash, too.
//! 4. Without a summary, the node cannot know which rule applies. It then refuses to start.
//!
//! A missing log is not damage: an operator removes the log to start the node as a new one. If that
//! node forms a cluster, it still keeps the users, because its snapshot and journal need their protection.
//!
//! An operator can also let a node give up its cluster ([`Succession`]). The node then forms a new
//! cluster, as an only member does after its log was damaged. The new cluster has another id, so it
//! refuses nodes with a log of the former one.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use tracing::{error, warn};

use super::disk::{self, Contents, Disk, DiskError};
use super::summary::Summary;
use crate::files::{self, LengthMark};
use crate::state::{ClusterId, ClusterState, Fact};
use crate::topology::NodeId;

/// The groups of a lost log are saved as `raft.redb.groups-TIME`.
pub const SAVED_GROUPS: &str = "groups";

/// The parts of a cluster that a new one takes over.
#[derive(Debug)]
pub struct Succession {
    /// The new cluster gets the groups, the placement and the number of copies of this state.
    pub former: Arc<ClusterState>,
    /// The facts to keep, so that the change feeds go on with their replication slots.
    pub facts: Vec<Fact>,
}

impl Succession {
    pub(super) fn summary(&self, id: &NodeId) -> Summary {
        Summary::abandoned(id, &self.former)
    }
}

/// The open log, and its summary.
pub(super) struct Opened {
    pub(super) disk: Disk,
    pub(super) contents: Contents,
    pub(super) summary: Option<Summary>,
    /// The cluster of the log or of the summary, even if they are replaced now.
    pub(super) former_cluster: Option<ClusterId>,
}

/// Opens or creates the log of the node `id`. Without a directory, the log is in memory. With
/// `abandoned`, an existing log is removed first, and this summary takes its place. Blocks.
pub(super) fn open(directory: Option<&Path>, id: &NodeId, abandoned: Option<Summary>) -> Result<Opened, DiskError> {
    let Some(directory) = directory else {
        return Disk::open(None).map(|(disk, contents)| Opened {
            disk,
            contents,
            summary: abandoned,
            former_cluster: None,
        });
    };
    let path = directory.join(disk::FILE);
    if let Some(summary) = abandoned {
        summary.store(directory).map_err(failure(&Summary::path(directory)))?;
        remove(&path)?;
    }
    let mut summary = read_summary(directory)?;
    let of_summary = summary.as_ref().map(|summary| summary.cluster);
    if !path.try_exists().map_err(failure(&path))? {
        if let Some(former) = summary.take_if(|summary| !summary.is_log_lost) {
            summary = forget(directory, former)?;
        }
        remove_length_mark(&path)?;
    }
    let (disk, contents) = match (open_log(directory, summary.as_ref()), &mut summary) {
        (Err(DiskError::Damaged { path, problem }), Some(summary)) if summary.id == *id => {
            if summary.others.is_empty() && summary.versioned.is_none() {
                let problem = format!("{problem}; the summary is of an earlier version");
                return Err(DiskError::Damaged { path, problem });
            }
            keep_aside(directory, summary, &problem)?;
            Disk::open(Some(directory))?
        }
        (opened, _) => opened?,
    };
    let former_cluster = contents.identity.as_ref().map(|identity| identity.cluster).or(of_summary);
    Ok(Opened { disk, contents, summary, former_cluster })
}

/// Removes the closed log of a node that its cluster has removed. As after damage, the node then
/// joins only that cluster, under a new number. Blocks.
///
/// # Errors
/// When the files cannot be changed.
pub fn discard_log(directory: &Path) -> Result<(), DiskError> {
    if let Some(summary) = read_summary(directory)? {
        Summary { is_log_lost: true, ..summary }.store(directory).map_err(failure(&Summary::path(directory)))?;
    }
    remove(&directory.join(disk::FILE))
}

/// Opens the log. redb takes a file without content for a new one, but the summary knows better.
fn open_log(directory: &Path, summary: Option<&Summary>) -> Result<(Disk, Contents), DiskError> {
    let (disk, contents) = Disk::open(Some(directory))?;
    if contents.identity.is_none() && summary.is_some_and(|summary| !summary.is_log_lost) {
        Err(DiskError::Damaged { path: disk.path().to_owned(), problem: "it is empty".to_owned() })
    } else {
        Ok((disk, contents))
    }
}

fn read_summary(directory: &Path) -> Result<Option<Summary>, DiskError> {
    let path = Summary::path(directory);
    match Summary::read(directory) {
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            let aside = files::move_aside(&path).map_err(failure(&path))?;
            warn!("{} is damaged, and is written again; it is kept as {}", path.display(), aside.display());
            Ok(None)
        }
        read => read.map_err(failure(&path)),
    }
}

/// Moves the damaged log away, and reports what happens next.
fn keep_aside(directory: &Path, summary: &mut Summary, problem: &str) -> Result<(), DiskError> {
    let path = directory.join(disk::FILE);
    let groups = save_groups(&path, summary)?;
    summary.is_log_lost = true;
    summary.store(directory).map_err(failure(&Summary::path(directory)))?;
    let aside = files::move_aside(&path).map_err(failure(&path))?;
    remove_length_mark(&path)?;
    let next = if summary.others.is_empty() {
        "This node was the only member of its cluster, so it forms the cluster again, with the same groups and users"
    } else {
        "This node joins its cluster under a new number, and receives the log from the other members"
    };
    error!(
        "{} is damaged ({problem}), and is kept as {}. {next}{groups}. Check the disk",
        path.display(),
        aside.display()
    );
    Ok(())
}

/// Reports the loss of a log that is missing. Reduces its summary to the users and functions, or
/// removes it if there are none.
fn forget(directory: &Path, summary: Summary) -> Result<Option<Summary>, DiskError> {
    let (path, summary_path) = (directory.join(disk::FILE), Summary::path(directory));
    let groups = save_groups(&path, &summary)?;
    let lost = if summary.versioned.is_some() { "members and groups" } else { "members, groups and users" };
    warn!(
        "{} is missing, so this node starts as a new one, without the {lost} of cluster {}{groups}",
        path.display(),
        summary.cluster
    );
    if summary.versioned.as_ref().is_none_or(|versioned| versioned.all_versioned().next().is_none()) {
        return remove(&summary_path).map(|()| None);
    }
    let reduced = Summary { others: Vec::new(), groups: None, is_log_lost: true, ..summary };
    reduced.store(directory).map(|()| Some(reduced)).map_err(failure(&summary_path))
}

/// Saves the groups as a file for `forebay groups apply`, and returns a sentence that says so.
fn save_groups(log: &Path, summary: &Summary) -> Result<String, DiskError> {
    let Some(groups) = &summary.groups else { return Ok(String::new()) };
    let saved = files::save_beside(log, SAVED_GROUPS, &[&groups.text]).map_err(failure(log))?;
    Ok(format!(". The groups of the last `forebay groups apply` are saved in {}", saved.display()))
}

fn remove_length_mark(log: &Path) -> Result<(), DiskError> {
    remove(&LengthMark::path_of(log))
}

fn remove(path: &Path) -> Result<(), DiskError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| files::sync_directory_of(path)).map_err(failure(path)),
    }
}

fn failure(path: &Path) -> impl FnOnce(io::Error) -> DiskError {
    move |error| DiskError::Io { path: path.display().to_string(), problem: error.to_string() }
}
