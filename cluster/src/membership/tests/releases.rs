//! Members of earlier releases.

use super::*;

async fn of_version(node: u8, version: &str) -> NodeSetup {
    let mut setup = NodeSetup::new(node).await;
    setup.description.version = version.to_owned();
    setup
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_refuses_a_node_of_an_outdated_release() {
    let first = of_version(1, "0.15.0").await.start(&[], 1).await;
    first.joined().await;
    let outdated = of_version(2, "0.14.0").await.join_through(&first).await;
    eventually("the node gives up", || outdated.membership.failure().borrow().is_some()).await;
    let reason = outdated.membership.failure().borrow().clone().expect("there is a reason");
    assert!(reason.contains("has version 0.14.0") && reason.contains("0.15 first"), "{reason}");
    assert_eq!(first.state().members().count(), 1);
    for node in [first, outdated] {
        node.crash().await;
    }
}
