//! Clusters in which disks are full or hang while their processes live.

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::faulty_disk::FaultyDisk;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::small_disk::SmallDisk;

const JOBS: i64 = 20_000;

/// The view of the console that lists the problems.
const PROBLEMS: &str = "/api/console/overview";

/// Three nodes with a disk each, and a list of jobs.
fn start<Disk>(add_disk: impl FnMut(&mut NodeProcess) -> Disk) -> (Cluster, Vec<Disk>) {
    let mut cluster = Cluster::prepare(ClusterOptions::with("--appendonly yes --min-acks 2 --placement together"));
    let disks = cluster.nodes.iter_mut().map(add_disk).collect();
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    let mut client = cluster.nodes[0].connect();
    let jobs = String::from_iter((1..=JOBS).map(|job| format!(" {job}")));
    assert_eq!(client.command(&format!("RPUSH jobs{jobs}")), Reply::Integer(JOBS));
    assert_eq!(client.command("WAITAOF 1 2 0"), Reply::Array(vec![Reply::Integer(1), Reply::Integer(2)]));
    (cluster, disks)
}

fn faulty_disk(node: &mut NodeProcess) -> FaultyDisk {
    let disk = FaultyDisk::build();
    node.use_disk(&disk);
    disk
}

/// A client that takes the jobs from the end, and fails if one is missing.
struct Worker {
    client: Connection,
    left: i64,
}

impl Worker {
    /// True if it has got a job.
    fn take(&mut self) -> bool {
        let reply = self.client.command("BRPOP jobs 1");
        if reply.is_error("MISCONF") || reply.is_error("CLUSTERDOWN") || reply.is_error("NOREPLICAS") {
            return false;
        }
        assert_eq!(reply, Reply::Array(vec![Reply::bulk("jobs"), Reply::bulk(&self.left.to_string())]));
        self.left -= 1;
        true
    }

    /// Takes jobs until the condition holds.
    fn work_until(&mut self, event: &str, mut has_happened: impl FnMut() -> bool) {
        let is_done = || {
            self.take();
            has_happened()
        };
        assert!(eventually(TIMEOUT, is_done), "in vain until {event}");
    }
}

fn has_bad_disk(node: &NodeProcess) -> bool {
    node.info("persistence", "disk_status").as_deref() == Some("err")
}

fn assert_own_views(node: &NodeProcess, reason: &str) {
    assert!(node.page("/ready").contains(reason), "{}", node.page("/ready"));
    assert!(node.info("persistence", "disk_fault").is_some_and(|fault| fault.contains(reason)));
    assert!(node.page("/metrics").contains("\nforebay_disk_failing 1\n"));
}

/// Call it when the disk of the node `owner` has just turned bad.
fn assert_slots_leave(cluster: &mut Cluster, owner: usize, reason: &str, repair: impl FnOnce()) {
    let other = cluster.others(owner)[0];
    let mut worker = Worker { client: cluster.nodes[other].connect(), left: JOBS };
    let warning = "has a bad disk, and owns 0 slots";
    worker.work_until("the slots have moved", || {
        cluster.command(other, &["status"]).is_ok_and(|it| it.contains(warning))
    });
    assert!(eventually(TIMEOUT, || worker.take()), "the new owner takes no writes");

    let status = cluster.command(other, &["status"]).unwrap();
    assert!(status.contains(reason) && !status.contains("all slots are in place"), "{status}");
    assert!(cluster.nodes[other].page(PROBLEMS).contains("has a bad disk"));
    assert!(eventually(TIMEOUT, || !cluster.nodes[owner].is_ready()) && cluster.nodes[other].is_ready());
    assert_own_views(&cluster.nodes[owner], reason);

    repair();
    assert!(eventually(TIMEOUT, || cluster.command(other, &["status"]).is_ok_and(|it| !it.contains("bad disk"))));
    cluster.await_settled();
    let mut client = cluster.nodes[owner].connect();
    assert_eq!(client.command("RPUSH jobs last"), Reply::Integer(worker.left + 1));
    assert_eq!(client.command("WAITAOF 1 2 0"), Reply::Array(vec![Reply::Integer(1), Reply::Integer(2)]));
}

/// The Raft log has a reserve, so the owner hands its slots over.
#[test]
fn slots_leave_a_full_disk_and_no_job_is_lost() {
    let (mut cluster, disks) = start(|node| SmallDisk::mount(&node.data()));
    let owner = cluster.owner_of("jobs");
    disks[owner].fill();
    assert_slots_leave(&mut cluster, owner, "No space left on device", || disks[owner].empty());
}

/// The Raft log hangs, too.
#[test]
fn slots_leave_a_disk_that_hangs_and_no_job_is_lost() {
    let (mut cluster, disks) = start(faulty_disk);
    let owner = cluster.owner_of("jobs");
    disks[owner].hang(&cluster.nodes[owner].data().join(""));
    assert_slots_leave(&mut cluster, owner, "the disk hangs", || disks[owner].repair());
}

#[test]
fn a_write_for_several_owners_that_only_some_refuse_has_an_unknown_result() {
    let (mut cluster, disk) =
        (Cluster::prepare(ClusterOptions::with("--appendonly yes --copies 1")), FaultyDisk::build());
    cluster.nodes[0].use_disk(&disk);
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    let names = Vec::from_iter((0..50).map(|at| format!("key:{at}")));
    let [bad, good] = [0, 1].map(|owner| &names[cluster.owned_of(owner, &names)[0]]);
    let mut client = cluster.nodes[1].connect();
    disk.fill(&cluster.nodes[0].data().join(""));
    assert!(eventually(TIMEOUT, || client.command(&format!("SET {bad} old")).is_error("MISCONF")));
    assert!(client.command(&format!("MSET {bad} new {good} new")).is_error("UNSURE"));
    assert_eq!(client.command(&format!("GET {good}")), Reply::bulk("new"));
    assert_ne!(client.command(&format!("GET {bad}")), Reply::bulk("new"));
}

#[test]
fn slots_stay_and_serve_reads_while_all_disks_hang() {
    let (mut cluster, disks) = start(faulty_disk);
    let owner = cluster.owner_of("jobs");
    let mut worker = Worker { client: cluster.nodes[cluster.others(owner)[0]].connect(), left: JOBS };
    cluster.nodes.iter().zip(&disks).for_each(|(node, disk)| disk.hang(&node.data().join("")));
    worker.work_until("all nodes know", || cluster.nodes.iter().all(has_bad_disk));
    assert!(!worker.take());
    for node in &cluster.nodes {
        assert_eq!(node.connect().command("LLEN jobs"), Reply::Integer(worker.left));
        assert!(node.is_ready() && node.page(PROBLEMS).contains("has a bad disk"));
        assert_own_views(node, "the disk hangs");
    }
    assert_eq!(cluster.owner_of("jobs"), owner);
    assert!(cluster.command(owner, &["status"]).unwrap().contains("with a bad disk"));
    disks.iter().for_each(FaultyDisk::repair);
    assert!(eventually(TIMEOUT, || worker.take()));
}
