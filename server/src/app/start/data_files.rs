//! Recognizes a node's files in the data directory, and takes other users' rights to them away.
//! The directory may be shared with other programs, as `.` and `/tmp` are.

use std::fs::{DirEntry, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::{fs, io};

use forebay_cluster::files::{DAMAGED, DIRECTORY_MODE, FILE_MODE};
use forebay_cluster::membership::{LOG_FILE, SAVED_GROUPS};
use forebay_journal::{dead_letters, segments};
use tracing::warn;

use crate::keyspace::snapshot;
use crate::writes::behind::CLUSTER_SUFFIX;

/// The file with the node id: 40 hexadecimal digits and a line end.
pub const NODE_ID_FILE: &str = "node-id";

/// The file with the cluster's feature level, such as 0.2. Earlier releases cannot read all data of
/// the directory. Without the file, every release can read it.
pub const RELEASE_FILE: &str = "release";

/// The name of each file of a node is one of these, with or without suffixes.
const NAMES: [&str; 7] =
    [NODE_ID_FILE, RELEASE_FILE, LOG_FILE, forebay_journal::FILE, dead_letters::FILE, snapshot::FILE, segments::FILE];

/// The root of a volume has this directory, and is not shared because of it.
const LOST_AND_FOUND: &str = "lost+found";

/// The bits of a mode with the rights of the group and of other users.
const OF_OTHERS: u32 = 0o077;

/// Marks a directory that is meant for several users.
const STICKY: u32 = 0o1000;

/// Lets only their owner use the node's files, and the directory unless it is shared. A failure is
/// only logged, because a mounted volume may belong to another user.
pub fn make_private(directory: &Path) {
    let entries = entries(directory);
    let (ours, others): (Vec<_>, Vec<_>) = entries.iter().partition(|entry| is_ours(&name(entry)));
    // A link may lead to any file.
    for file in ours.iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file())) {
        restrict(&file.path(), FILE_MODE);
    }
    let mode = mode(directory).unwrap_or_default();
    if mode & STICKY == 0 && others.iter().all(|entry| name(entry) == LOST_AND_FOUND) {
        restrict(directory, DIRECTORY_MODE);
    } else if mode & OF_OTHERS != 0 {
        warn!(
            "the data directory {} is shared with other files or users, so its mode stays {mode:04o}: set --data-dir \
             to a directory for this node alone",
            directory.display()
        );
    }
}

/// Counts the files with damaged content that starts have kept aside, and reminds of them.
pub fn count_damaged(directory: &Path) -> usize {
    let is_damaged = |name: &String| is_ours(name) && name.split('.').any(|suffix| has_time(suffix, DAMAGED));
    let count = entries(directory).iter().map(name).filter(is_damaged).count();
    if count > 0 {
        warn!(
            "{} has {count} of the files *.{DAMAGED}-TIME: remove them when you have dealt with the damage",
            directory.display()
        );
    }
    count
}

fn restrict(path: &Path, allowed: u32) {
    let restricted = mode(path).and_then(|mode| match mode & OF_OTHERS {
        0 => Ok(()),
        _ => fs::set_permissions(path, Permissions::from_mode(mode & allowed)),
    });
    if let Err(error) = restricted {
        let path = path.display();
        warn!("other users keep their access to {path} ({error}): as its owner, run `chmod {allowed:o} {path}`");
    }
}

fn mode(path: &Path) -> io::Result<u32> {
    Ok(fs::metadata(path)?.permissions().mode() & 0o7777)
}

fn entries(directory: &Path) -> Vec<DirEntry> {
    fs::read_dir(directory).into_iter().flatten().flatten().collect()
}

fn name(entry: &DirEntry) -> String {
    entry.file_name().to_string_lossy().into_owned()
}

fn is_ours(name: &str) -> bool {
    let is_suffix = |suffix: &str| {
        matches!(suffix, "new" | "mark" | "summary" | CLUSTER_SUFFIX | snapshot::UNUSED | snapshot::ONLY_COPY)
            || has_time(suffix, DAMAGED)
            || has_time(suffix, SAVED_GROUPS)
            || has_time(suffix, snapshot::UNUSED)
    };
    let are_suffixes = |rest: &str| rest.strip_prefix('.').is_some_and(|rest| rest.split('.').all(is_suffix));
    let behind_number = name.strip_prefix(segments::FILE).and_then(|rest| rest.strip_prefix('.'));
    let behind_number = behind_number.map(|rest| rest.trim_start_matches(|it: char| it.is_ascii_digit()));
    NAMES
        .iter()
        .filter_map(|ours| name.strip_prefix(ours))
        .chain(behind_number)
        .any(|rest| rest.is_empty() || are_suffixes(rest))
}

/// True for `LABEL-TIME`.
fn has_time(suffix: &str, label: &str) -> bool {
    suffix.split_once('-').is_some_and(|(first, time)| first == label && time.parse::<u64>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_other_programs_are_not_taken_for_ours() {
        for name in
            ["release", "node-id.new", "raft.redb.summary.damaged-17", "raft.redb.groups-5", "pending-writes.mark"]
        {
            assert!(is_ours(name), "{name}");
        }
        for name in ["release.sh", "releases", "release.", "node-id.damaged-x", "groups.toml", "new"] {
            assert!(!is_ours(name), "{name}");
        }
    }
}
