//! Redis' fields about replication in INFO, which monitoring tools read.

use forebay_redis_tests::cluster::link_proxy::LinkConditions;
use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

/// The backlog keeps no effect of this many bytes.
const TOO_LARGE_FOR_THE_BACKLOG: usize = 2 << 20;

#[test]
fn info_counts_full_and_partial_syncs_and_shows_the_backlog() {
    let options = ClusterOptions::with("--placement together --replica-reads off --node-timeout 10s");
    let cluster = Cluster::start(ClusterOptions { has_link_proxies: true, ..options });
    let owner = cluster.owner_of("key");
    let (node, replica) = (&cluster.nodes[owner], cluster.others(owner)[0]);
    let field = |section, name| node.info(section, name).expect(name).parse::<u64>().expect(name);
    let syncs = || ["sync_full", "sync_partial_ok", "sync_partial_err"].map(|name| field("stats", name));
    let mut client = node.connect();
    assert_eq!(client.command("SET key first"), Reply::ok());
    assert_eq!(client.command("WAIT 2 30000"), Reply::Integer(2));
    assert!(syncs()[0] > 0, "the replicas of a new cluster get full syncs");

    // Returns the additional syncs. If the link is back before its proxy has read the change, there are none.
    let mut miss_a_value = |length: usize| {
        let before = syncs();
        eventually(TIMEOUT, || {
            cluster.set_links_to(replica, LinkConditions { is_cut: true, ..LinkConditions::default() });
            assert_eq!(client.command(&format!("SET key {}", "v".repeat(length))), Reply::ok());
            assert_ne!(client.command("WAIT 2 100"), Reply::Integer(2));
            cluster.set_links(LinkConditions::default());
            assert_eq!(client.command("WAIT 2 30000"), Reply::Integer(2));
            syncs() != before
        });
        let after = syncs();
        [0, 1, 2].map(|at| after[at] - before[at])
    };
    assert_eq!(miss_a_value(1), [0, 1, 0]);
    assert_eq!(miss_a_value(TOO_LARGE_FOR_THE_BACKLOG), [1, 0, 1]);

    let backlog = node.counter("replication_backlog_bytes");
    assert!(backlog > 0 && backlog < field("replication", "repl_backlog_size"), "{backlog}");
    assert_eq!(field("replication", "repl_backlog_active"), 1);
    assert_eq!(field("replication", "repl_backlog_histlen"), backlog);
    assert_eq!(field("memory", "mem_replication_backlog"), backlog);
    assert!(field("memory", "mem_total_replication_buffers") >= backlog);
}
