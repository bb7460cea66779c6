//! Only the node's user can use the data directory and its files.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use forebay_redis_tests::disk_node::{DiskNode, DiskNodeOptions, is_root};
use tempfile::TempDir;

/// Files of write-behind are checked by the tests of `damaged_disks`.
#[test]
fn new_files_and_directories_are_private_whatever_the_umask() {
    for umask in [0o000, 0o777] {
        let root = TempDir::new().expect("a directory");
        let data = root.path().join("deep/data");
        drop(start(&data, umask));
        assert_eq!([mode(&data), mode(&root.path().join("deep"))], [0o700; 2], "umask {umask:o}");
        // The kill may have interrupted the creation of a temporary file.
        assert_private(files(&data).into_iter().filter(|file| file.extension() != Some("new".as_ref())));
    }
}

#[test]
fn a_start_makes_the_directory_of_an_earlier_release_private() {
    let data = TempDir::new().expect("a directory");
    drop(start(data.path(), 0o022));
    for name in ["pending-writes", "dead-letters.jsonl"] {
        fs::write(data.path().join(name), "").expect("a file");
    }
    files(data.path()).iter().for_each(|file| set_mode(file, 0o644));
    set_mode(data.path(), 0o755);
    let _node = start(data.path(), 0o022);
    assert_eq!(mode(data.path()), 0o700);
    assert_private(files(data.path()));
}

#[test]
fn a_shared_directory_and_the_files_of_other_programs_keep_their_modes() {
    let data = TempDir::new().expect("a directory");
    let script = data.path().join("release.sh");
    fs::write(&script, "").expect("a file");
    symlink(&script, data.path().join("raft.redb.damaged-1")).expect("a link");
    set_mode(&script, 0o755);
    set_mode(data.path(), 0o755);
    let node = start(data.path(), 0o022);
    assert_eq!([mode(data.path()), mode(&script), mode(&data.path().join("raft.redb"))], [0o755, 0o755, 0o600]);
    assert!(node.output().contains("is shared with other files or users"));
}

fn start(data: &Path, umask: u32) -> DiskNode {
    let mut node = DiskNode::start(data, &DiskNodeOptions { umask, ..DiskNodeOptions::default() });
    assert!(!node.has_ended(), "the node does not start");
    node
}

fn assert_private(files: impl IntoIterator<Item = PathBuf>) {
    let modes: Vec<_> = files.into_iter().filter(|file| file.exists()).map(|file| (mode(&file), file)).collect();
    assert!(modes.len() >= 4 && modes.iter().all(|(mode, _)| *mode == 0o600), "{modes:?}");
}

fn files(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("a file").path()).collect()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("it exists").permissions().mode() & 0o7777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("it is ours");
}

mod ecosystem {
    use super::*;

    #[test]
    fn a_node_starts_and_warns_on_a_volume_of_another_user() {
        assert!(is_root(), "only root can give a directory to another user");
        let data = TempDir::new().expect("a directory");
        set_mode(data.path(), 0o777);
        chown(data.path(), Some(12345), None).expect("root may do this");
        let node = start(data.path(), 0o022);
        assert!(node.output().contains("other users keep their access"));
        assert_eq!([mode(data.path()), mode(&data.path().join("raft.redb"))], [0o777, 0o600]);
    }
}
