//! The data directory: the node's identity, which must survive a restart, and the release that is
//! needed to read the data.

use std::fmt::Display;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use forebay_cluster::{NodeId, Release};

/// The file with the node id: 40 hexadecimal digits and a line end.
const NODE_ID_FILE: &str = "node-id";

/// The file with the cluster's feature level, such as 0.2. Earlier releases cannot read all data of
/// the directory. Without the file, every release can read it.
const RELEASE_FILE: &str = "release";

/// The reason why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("{path}: {source}\n  hint: set --data-dir to a directory that this user can write to")]
    Io { path: PathBuf, source: io::Error },
    #[error("{path} has no valid node id ({problem})\n  hint: restore the file, or remove it to start as a new node")]
    Corrupt { path: PathBuf, problem: String },
    #[error(
        "{path} belongs to the node {kept}, but --node-id is {given}\n  hint: leave out --node-id to start as the \
         node that this directory belongs to, or set --data-dir to another directory"
    )]
    Another { path: PathBuf, kept: NodeId, given: NodeId },
    #[error(
        "{path} has data of release {theirs}, and this is release {ours}\n  hint: nothing was changed. Install release \
         {theirs} or a later one, or set --data-dir to an empty directory to join as a new node"
    )]
    Newer { path: PathBuf, theirs: Release, ours: Release },
}

/// Reads the node id from `directory`. On the first start, this creates the directory and stores an
/// id: the `given` one, or else the result of `new`.
///
/// # Errors
/// If the directory cannot be used or has data of a later release, or if the file is invalid or has
/// another id than the given one.
pub fn node_id(directory: &Path, given: Option<&NodeId>, new: impl FnOnce() -> NodeId) -> Result<NodeId, DataDirError> {
    check_release(directory)?;
    create(directory)?;
    let path = directory.join(NODE_ID_FILE);
    match fs::read(&path) {
        Ok(bytes) => check(path, &bytes, given),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let id = given.cloned().unwrap_or_else(new);
            store(directory, NODE_ID_FILE, &id)?;
            Ok(id)
        }
        Err(source) => Err(DataDirError::Io { path, source }),
    }
}

/// Creates the directory if it does not exist.
fn create(directory: &Path) -> Result<(), DataDirError> {
    fs::create_dir_all(directory).map_err(|source| DataDirError::Io { path: directory.to_owned(), source })
}

/// Checks the content of the file. The node id in it must equal the given one, if there is one.
fn check(path: PathBuf, bytes: &[u8], given: Option<&NodeId>) -> Result<NodeId, DataDirError> {
    match (parse(bytes), given) {
        (Err(problem), _) => Err(DataDirError::Corrupt { path, problem }),
        (Ok(kept), Some(given)) if kept != *given => Err(DataDirError::Another { path, kept, given: given.clone() }),
        (Ok(kept), _) => Ok(kept),
    }
}

fn parse(bytes: &[u8]) -> Result<NodeId, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not text".to_owned())?;
    NodeId::parse(text.trim_end()).map_err(|error| error.to_string())
}

/// Refuses the data of a later release. Must be called before anything else reads the directory.
fn check_release(directory: &Path) -> Result<(), DataDirError> {
    let (theirs, ours) = (release(directory)?, Release::current());
    match theirs > ours {
        false => Ok(()),
        true => Err(DataDirError::Newer { path: directory.to_owned(), theirs, ours }),
    }
}

/// The release that is needed to read the directory's data.
fn release(directory: &Path) -> Result<Release, DataDirError> {
    let path = directory.join(RELEASE_FILE);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(Release::of(&text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Release::OLDEST),
        Err(source) => Err(DataDirError::Io { path, source }),
    }
}

/// Stores the release that is needed to read the directory's data, unless it is stored already.
///
/// # Errors
/// If the file cannot be read or written.
pub fn require_release(directory: &Path, needed: Release) -> Result<(), DataDirError> {
    match release(directory)? >= needed {
        true => Ok(()),
        false => store(directory, RELEASE_FILE, needed),
    }
}

/// Writes a value to a temporary file and renames it, so that a crash leaves either the former file
/// or a complete one.
fn store(directory: &Path, name: &str, value: impl Display) -> Result<(), DataDirError> {
    let (path, temporary) = (directory.join(name), directory.join(format!("{name}.new")));
    let write = || -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).open(&temporary)?;
        writeln!(file, "{value}")?;
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        File::open(directory)?.sync_all()
    };
    write().map_err(|source| DataDirError::Io { path, source })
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
    fn a_corrupt_file_is_reported_and_not_changed() {
        let directory = tempfile::tempdir().expect("a directory");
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
        let error = open().expect_err("data of release 9.3").to_string();
        let parts = ["release 9.3", &format!("release {}", Release::current()), "hint:"];
        assert!(parts.iter().all(|part| error.contains(part)), "{error}");
        assert_eq!(content(), before);
    }
}
