//! The groups whose changes no feed reports. [`crate::feed::unfollowed`] finds them.

use std::collections::BTreeSet;

use forebay_cluster::state::ClusterState;
use forebay_origin::{Origin, Rules, Unfollowed, length};

/// The names under which the cluster stores the fields of [`Unfollowed`], beside the feeds'
/// checkpoints.
const CHECKPOINTS: [&str; 2] = ["unfollowed", "suspended"];

/// The feed leader's state of the groups that cache nothing for the sake of `FOREBAY.SYNC`.
#[derive(Default)]
pub(crate) struct Suspensions {
    /// The groups that a caller has waited for since the last check.
    pub(crate) wanted: BTreeSet<String>,
    /// The groups whose suspension and invalidation all members have applied.
    pub(crate) agreed: BTreeSet<String>,
}

/// The unfollowed groups in a state of the cluster.
pub fn agreed(state: &ClusterState) -> Unfollowed {
    let read = |name| state.invalidations().checkpoint(name).unwrap_or_default().lines().map(str::to_owned).collect();
    let [groups, suspended] = CHECKPOINTS.map(read);
    Unfollowed { groups, suspended }
}

/// The names and the texts by which the cluster stores these groups.
pub(crate) fn checkpoints(Unfollowed { groups, suspended }: &Unfollowed) -> impl Iterator<Item = (String, String)> {
    let texts = [groups, suspended].map(|names| Vec::from_iter(names.iter().map(String::as_str)).join("\n"));
    CHECKPOINTS.map(str::to_owned).into_iter().zip(texts)
}

/// Says which groups are unfollowed at this node. `None` if there are none.
pub fn notice(origin: &Origin) -> Option<String> {
    let groups = origin.groups();
    let name = |rules: &Rules| {
        format!("{}{}", rules.group.name, if rules.is_suspended { " (suspended: it caches nothing)" } else { "" })
    };
    let names = Vec::from_iter(groups.rules().filter(|rules| rules.unfollowed_ttl.is_some()).map(name)).join(", ");
    let ttl = length(origin.unfollowed_ttl());
    (!names.is_empty()).then(|| {
        format!(
            "no feed reports the changes of these groups, so their values can be {ttl} old (--feed-down-ttl): {names}"
        )
    })
}
