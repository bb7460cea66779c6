//! Finds the types of the groups' keys, which tell rows from the application's own keys.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use forebay_origin::Origin;

use crate::freshness::sweep::revalidate_all;
use crate::node::Node;

/// The pause after a failed attempt. It doubles each time. A group's first load finds its types, too.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The longest delay of a start with a snapshot.
const AT_START: Duration = Duration::from_secs(2);

/// Lets the load of a snapshot leave out rows, if the database answers soon.
pub async fn find_at_start(node: &Node) {
    if let Some(origin) = node.origin.as_ref().filter(|_| node.snapshots.file.lock().is_some()) {
        let _late = tokio::time::timeout(AT_START, origin.find_key_types()).await;
    }
}

/// Never returns.
pub async fn find(node: Arc<Node>) -> Infallible {
    let Some(origin) = &node.origin else { return std::future::pending().await };
    let mut pause = FIRST_PAUSE;
    loop {
        let has_all = origin.find_key_types().await;
        invalidate_spared(&node, origin);
        tokio::select! {
            () = node.groups.needs_key_types.notified() => pause = FIRST_PAUSE,
            () = tokio::time::sleep(pause), if !has_all => pause = LONGEST_PAUSE.min(2 * pause),
        }
    }
}

/// Drops the clients' values of rows that were kept while their types were unknown.
fn invalidate_spared(node: &Node, origin: &Origin) {
    let groups = origin.groups();
    let known = groups.with_key_types().filter(|(_, types)| types.is_some());
    let spared: Vec<String> = known.filter_map(|(group, _)| node.groups.spared.lock().take(&group.name)).collect();
    if !spared.is_empty() {
        let _change = node.groups.invalidated.keep_marks();
        node.groups.invalidated.begin(spared);
        revalidate_all(node);
    }
}
