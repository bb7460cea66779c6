//! A passing error while a starting node reads its files is no damage.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use forebay_redis_tests::disk_node::{DiskNode, DiskNodeOptions};
use forebay_redis_tests::faulty_disk::FaultyDisk;
use forebay_redis_tests::reply::Reply;
use tempfile::TempDir;

/// The content of the snapshot and the log, and the names of all other files.
fn files(data: &Path) -> BTreeMap<String, Vec<u8>> {
    let names = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let has_keys = |name: &str| name.starts_with("snapshot.rdb") || name.starts_with("appendonly.log");
    let content = |name: &str| if has_keys(name) { fs::read(data.join(name)).unwrap() } else { Vec::new() };
    names.map(|name| (name.clone(), content(&name))).collect()
}

/// Fails the reads of a file one at a time, each in a start of its own. `next` selects the following read.
fn fail_reads_of(file: &str, next: fn(usize) -> usize) {
    let (data, disk, value) = (TempDir::new().unwrap(), FaultyDisk::build(), "v".repeat(5000));
    let args = ["--appendonly", "yes", "--appendfsync", "always"].map(str::to_owned).to_vec();
    let options = DiskNodeOptions { args, env: disk.environment(), ..DiskNodeOptions::default() };
    let node = DiskNode::start(data.path(), &options);
    for command in ["SET saved 1", "SAVE", &format!("SET first {value}"), &format!("SET last {value}")] {
        assert_eq!(node.connect().command(command), Reply::ok());
    }
    drop(node);
    // As on a member of a larger cluster, damage would not stop the node.
    let _missing_in_earlier_releases = fs::remove_file(data.path().join("snapshot.rdb.required"));
    let before = files(data.path());
    for read in std::iter::successors(Some(1), |read| Some(next(*read))) {
        disk.fail_read(&data.path().join(file), read);
        let mut node = DiskNode::start(data.path(), &options);
        if disk.has_fault() {
            assert!(read > 1, "{file} is never read");
            return assert_eq!(node.connect().command("DBSIZE"), Reply::Integer(3));
        }
        assert!(node.has_ended(), "the node starts although read {read} of {file} has failed");
        assert!(node.output().contains("Input/output error"), "{}", node.output());
        let after = files(data.path());
        assert!(after == before, "read {read} of {file} has changed the files: {:?}", after.keys());
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn a_read_error_of_the_log_stops_the_start_and_changes_nothing() {
    fail_reads_of("appendonly.log", |read| read + 1);
    fail_reads_of("appendonly.log.mark", |read| read + 1);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn a_read_error_of_the_snapshot_stops_the_start_and_changes_nothing() {
    fail_reads_of("snapshot.rdb", |read| read + 1);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn a_read_error_of_the_raft_log_stops_the_start_and_sets_nothing_aside() {
    fail_reads_of("raft.redb", |read| read + read.div_ceil(4));
    fail_reads_of("raft.redb.mark", |read| read + 1);
    fail_reads_of("raft.redb.summary", |read| read + 1);
}
