//! The data directory: the node's identity, which must survive a restart, and the release that is
//! needed to read the data.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::{fs, io};

use forebay_cluster::membership::{LOG_FILE, id_of_log};
use forebay_cluster::{NodeId, Release, files};
use tracing::warn;

use super::data_files;
use super::data_files::{NODE_ID_FILE, RELEASE_FILE};

/// A node id that differs from that of the Raft log in at most so many digits is damaged. The ids
/// of two nodes differ in about 37 of their 40 digits.
const MAX_DAMAGED_DIGITS: usize = 8;

/// The reason why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error(
        "{path}: {source}\n  hint: this user must be able to read and write the data directory (--data-dir) and its files, and the disk must have room"
    )]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Read(#[from] files::ReadError),
    #[error(
        "{path} has no valid node id ({problem})\n  hint: nothing was changed. Start with --node-id and the id that \
         `forebay cluster status` or this node's earlier log shows. Or move this file and {LOG_FILE} away, to start as \
         a new node"
    )]
    Corrupt { path: PathBuf, problem: String },
    #[error(
        "{path} belongs to the node {kept}, but --node-id is {given}\n  hint: leave out --node-id to start as the \
         node that this directory belongs to, or set --data-dir to another directory"
    )]
    Another { path: PathBuf, kept: NodeId, given: NodeId },
    #[error(
        "{path} has data of format {theirs}, and this is version {ours}\n  hint: nothing was changed. Install version \
         {theirs} or a later one, or set --data-dir to an empty directory to join as a new node. If no such \
         version has run here, the file `{RELEASE_FILE}` is damaged: remove it"
    )]
    Newer { path: PathBuf, theirs: Release, ours: Release },
}

/// Reads the node id from `directory`. On the first start, this creates the directory and stores an
/// id: the `given` one, or else the result of `new`.
///
/// # Errors
/// If the directory cannot be used or has data of a later release, if the file has another id than
/// the given one, or if it is damaged and the id of the Raft log is unknown.
pub fn node_id(directory: &Path, given: Option<&NodeId>, new: impl FnOnce() -> NodeId) -> Result<NodeId, DataDirError> {
    check_release(directory)?;
    files::create_directory(directory).map_err(failure(directory))?;
    data_files::make_private(directory);
    let (path, of_log) = (directory.join(NODE_ID_FILE), id_of_log(directory)?);
    let id = match (read(&path)?.map(|bytes| parse(&bytes, of_log.as_ref())), of_log) {
        (Some(Ok(kept)), _) => return check(path, kept, given),
        (None, None) => return store_new(directory, given.cloned().unwrap_or_else(new)),
        (None, Some(of_log)) => {
            let id = check(path.clone(), of_log, given)?;
            warn!("{} is missing, and is written again with the id of the Raft log", path.display());
            id
        }
        (Some(Err(problem)), of_log) => {
            let id = match (of_log, given) {
                (Some(of_log), _) => check(path.clone(), of_log, given)?,
                (None, Some(given)) => given.clone(),
                // No other file belongs to the lost id.
                (None, None) if !directory.join(LOG_FILE).exists() => new(),
                (None, None) => return Err(DataDirError::Corrupt { path, problem }),
            };
            keep_aside(&path, &problem, &format!("the id {id}"))?;
            id
        }
    };
    if let Err(error) = store(directory, NODE_ID_FILE, &id) {
        warn!("the node id is stored at the next start: {error}");
    }
    Ok(id)
}

fn store_new(directory: &Path, id: NodeId) -> Result<NodeId, DataDirError> {
    store(directory, NODE_ID_FILE, &id).map(|()| id)
}

/// The stored id must equal the given one, if there is one.
fn check(path: PathBuf, kept: NodeId, given: Option<&NodeId>) -> Result<NodeId, DataDirError> {
    match given.filter(|given| **given != kept) {
        Some(given) => Err(DataDirError::Another { path, kept, given: given.clone() }),
        None => Ok(kept),
    }
}

/// The file has no checksum, and a flipped bit can turn a digit into another one. So the id is
/// compared with that of the Raft log.
fn parse(bytes: &[u8], of_log: Option<&NodeId>) -> Result<NodeId, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not text".to_owned())?;
    let id = NodeId::parse(text.trim_end()).map_err(|_| "it does not have 40 hexadecimal digits".to_owned())?;
    let different = |other: &NodeId| id.as_str().bytes().zip(other.as_str().bytes()).filter(|(a, b)| a != b).count();
    match of_log.map_or(0, different) {
        1..=MAX_DAMAGED_DIGITS => Err("it differs from the id of the Raft log".to_owned()),
        _ => Ok(id),
    }
}

/// Refuses the data of a later release. Must be called before anything else reads the directory.
fn check_release(directory: &Path) -> Result<(), DataDirError> {
    let (theirs, ours) = (release(directory)?, Release::current());
    if theirs > ours { Err(DataDirError::Newer { path: directory.to_owned(), theirs, ours }) } else { Ok(()) }
}

/// The release that is needed to read the directory's data. A damaged file is moved away.
fn release(directory: &Path) -> Result<Release, DataDirError> {
    let path = directory.join(RELEASE_FILE);
    let Some(bytes) = read(&path)? else { return Ok(Release::OLDEST) };
    let text = String::from_utf8_lossy(&bytes);
    let release = Release::of(&text);
    if release == Release::OLDEST && text.trim() != release.to_string() {
        keep_aside(&path, "it names no format", "the feature level of the cluster")?;
    }
    Ok(release)
}

/// Stores the release that is needed to read the directory's data, unless it is stored already.
///
/// # Errors
/// If the file cannot be read or written.
pub fn require_release(directory: &Path, needed: Release) -> Result<(), DataDirError> {
    if release(directory)? >= needed { Ok(()) } else { store(directory, RELEASE_FILE, needed) }
}

/// `None` if the file is missing.
fn read(path: &Path) -> Result<Option<Vec<u8>>, DataDirError> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(failure(path)),
    }
}

fn store(directory: &Path, name: &str, value: impl Display) -> Result<(), DataDirError> {
    let path = directory.join(name);
    files::store(&path, format!("{value}\n").as_bytes()).map_err(failure(&path))
}

fn keep_aside(path: &Path, problem: &str, content: &str) -> Result<(), DataDirError> {
    let aside = files::move_aside(path).map_err(failure(path))?;
    warn!(
        "{} is damaged ({problem}), and is written again with {content}; it is kept as {}",
        path.display(),
        aside.display()
    );
    Ok(())
}

fn failure(path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    move |source| DataDirError::Io { path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_node_id_survives_restarts() {
        let directory = tempfile::tempdir().expect("a directory");
        let inner = directory.path().join("deep/er");
        let [first, second] = [1, 2].map(|byte| NodeId::from_bytes([byte; 20]));
        assert_eq!(node_id(&inner, None, || first.clone()).expect("created"), first);
        assert_eq!(node_id(&inner, None, || second.clone()).expect("read"), first);
        assert_eq!(node_id(&inner, Some(&first), || second.clone()).expect("the same"), first);
    }

    #[test]
    fn a_given_node_id_is_stored_and_a_different_one_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let [first, second] = [1, 2].map(|byte| NodeId::from_bytes([byte; 20]));
        let at = |given: Option<&NodeId>| node_id(directory.path(), given, || unreachable!("an id is given or stored"));
        assert_eq!(at(Some(&first)).expect("created"), first);
        assert_eq!(at(None).expect("read"), first);
        let error = at(Some(&second)).expect_err("another one").to_string();
        assert!([first.as_str(), second.as_str(), "hint:"].iter().all(|word| error.contains(word)), "{error}");
        assert_eq!(at(None).expect("as it was"), first);
    }

    #[test]
    fn a_corrupt_file_of_a_node_without_raft_log_is_kept_aside() {
        let directory = tempfile::tempdir().expect("a directory");
        fs::write(directory.path().join(NODE_ID_FILE), "not an id").expect("written");
        let id = NodeId::from_bytes([1; 20]);
        assert_eq!(node_id(directory.path(), None, || id.clone()).expect("a new id"), id);
        assert_eq!(node_id(directory.path(), None, || unreachable!("it is stored")).expect("read"), id);
        assert_eq!(data_files::count_damaged(directory.path()), 1);
    }

    #[test]
    fn a_corrupt_file_is_refused_and_not_changed_if_the_id_of_the_raft_log_is_unknown() {
        let directory = tempfile::tempdir().expect("a directory");
        fs::write(directory.path().join(LOG_FILE), "").expect("written");
        for content in [&b"not an id"[..], b"", b"\xff\xfe", &[b'a'; 39]] {
            fs::write(directory.path().join(NODE_ID_FILE), content).expect("written");
            let error =
                node_id(directory.path(), None, || unreachable!("there is a file")).expect_err("corrupt").to_string();
            assert!(error.contains("node-id") && error.contains("hint:"), "{error}");
            assert_eq!(fs::read(directory.path().join(NODE_ID_FILE)).expect("still there"), content);
        }
    }

    /// The error names the release of the data and the release of this program.
    #[test]
    fn data_of_a_later_release_is_refused_and_not_changed() {
        let directory = tempfile::tempdir().expect("a directory");
        let id = NodeId::from_bytes([1; 20]);
        let open = || node_id(directory.path(), None, || id.clone());
        require_release(directory.path(), Release::OLDEST).expect("nothing to store");
        assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 0);
        require_release(directory.path(), Release::current()).expect("stored");
        assert_eq!(open().expect("this release can read it"), id);

        require_release(directory.path(), Release::new(9, 3)).expect("stored");
        require_release(directory.path(), Release::current()).expect("already stored");
        let content = || {
            let entries =
                fs::read_dir(directory.path()).expect("a directory").map(|entry| entry.expect("a file").path());
            entries.map(|path| (path.clone(), fs::read(path).expect("its content"))).collect::<BTreeMap<_, _>>()
        };
        let before = content();
        let error = open().expect_err("data of format 9.3").to_string();
        let parts = ["format 9.3", &format!("version {}", Release::current()), "hint:"];
        assert!(parts.iter().all(|part| error.contains(part)), "{error}");
        assert_eq!(content(), before);
    }
}
