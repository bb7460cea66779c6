//! No process of an earlier release is a way around a user's rules.

use forebay_redis_tests::cluster::node::NodeProcess;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{RELEASE_0_4, forebay_binary, release_binary};

#[test]
fn an_old_node_prevents_users_and_an_old_frontend_forwards_nothing_once_they_exist() {
    let mut cluster = Cluster::prepare(ClusterOptions::default());
    cluster.nodes.iter_mut().for_each(|node| node.set_program(&release_binary(RELEASE_0_4)));
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    upgrade(&mut cluster, 0);
    let mut admin = cluster.nodes[0].connect();
    assert!(admin.command("ACL SETUSER default -get").words().contains("upgrade it first"));

    upgrade(&mut cluster, 1);
    upgrade(&mut cluster, 2);
    let frontend = cluster.prepare_frontend(&[0, 1]);
    cluster.frontends[frontend].set_program(&release_binary(RELEASE_0_4));
    cluster.frontends[frontend].restart();
    let mut client = cluster.frontends[frontend].connect();
    assert_eq!(client.command("SET k v"), Reply::ok());
    assert_eq!(admin.command("ACL SETUSER default -get"), Reply::ok());
    assert!(client.command("GET k").is_error("CLUSTERDOWN"));
}

fn upgrade(cluster: &mut Cluster, node: usize) {
    cluster.nodes[node].kill();
    cluster.nodes[node].set_program(&forebay_binary());
    cluster.nodes[node].restart();
    cluster.nodes.iter().for_each(NodeProcess::await_ready);
}
