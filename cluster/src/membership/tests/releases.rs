//! Members and stored levels of earlier releases.

use super::*;
use crate::release::Release;

async fn of_version(node: u8, version: &str) -> NodeSetup {
    let mut setup = NodeSetup::new(node).await;
    setup.description.version = version.to_owned();
    setup
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_refuses_a_node_of_an_outdated_release() {
    let first = of_version(1, "0.9.0").await.start(&[], 1).await;
    first.joined().await;
    let outdated = of_version(2, "0.4.1").await.join_through(&first).await;
    eventually("the node gives up", || outdated.membership.failure().borrow().is_some()).await;
    let reason = outdated.membership.failure().borrow().clone().expect("there is a reason");
    assert!(reason.contains("has version 0.4.1") && reason.contains("0.9 or 0.14 first"), "{reason}");
    assert_eq!(first.state().members().count(), 1);
    for node in [first, outdated] {
        node.crash().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_level_of_a_format_without_a_release_rises_to_the_next_release() {
    for (version, level) in [("0.9.0", "0.9"), ("0.11.0", "0.14"), ("0.14.0", "0.14")] {
        let directory = tempfile::tempdir().expect("a directory");
        let node = of_version(1, version).await.on_disk(&directory).start(&[], 1).await;
        node.joined().await;
        node.crash().await;
        let node = NodeSetup::new(1).await.on_disk(&directory).start(&[], 1).await;
        node.joined().await;
        assert_eq!(node.state().level(), Release::of(level), "the data of version {version}");
        node.crash().await;
    }
}
