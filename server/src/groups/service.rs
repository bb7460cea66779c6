//! Serves the requests of `forebay groups`.

use std::collections::HashMap;
use std::sync::Arc;

use forebay_cluster::membership::groups::{
    AppliedGroups, ApplyGroups, AuditedGroups, GroupsError, GroupsHandler, ListedGroup, ListedGroups, VerifyGroups,
    WarmGroup, Warming,
};
use forebay_origin::{Derived, GroupConfig, length, parse_groups};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::follow::AGREED;
use super::sets::sets_in;
use super::warm::Warmings;
use crate::engine::Engine;
use crate::freshness::audit::verify::verify;
use crate::member::level::{HORIZONS, require_release};
use crate::node::Node;
use crate::node::groups::one_line;

/// The groups service of one node.
pub struct GroupsService {
    engine: Arc<Engine>,
    warmings: Warmings,
    pub(super) node: Arc<Node>,
}

impl GroupsHandler for GroupsService {
    fn apply(&self, wanted: ApplyGroups) -> BoxFuture<'_, Result<AppliedGroups, GroupsError>> {
        self.apply_checked(wanted).boxed()
    }

    fn warm(&self, WarmGroup { name, begins }: WarmGroup) -> Result<Warming, GroupsError> {
        if begins {
            let groups = self.node.origin.as_ref().map(|origin| origin.groups());
            let rules = groups.iter().flat_map(|groups| groups.rules()).find(|rules| rules.group.name == name);
            self.warmings.begin(&self.engine, rules.ok_or_else(|| no_group(&name))?.clone());
        }
        self.warmings.progress(&name).ok_or_else(|| refused("the node has restarted", "run the command again"))
    }

    fn verify(&self, wanted: VerifyGroups) -> BoxFuture<'_, Result<AuditedGroups, GroupsError>> {
        async move {
            if let Some(name) = wanted.name.as_ref().filter(|name| self.present().iter().all(|it| it.name != **name)) {
                return Err(no_group(name));
            }
            if let Some(member) = self.node.member() {
                let required = require_release(&member.membership.state().borrow(), HORIZONS, "groups verify");
                required.map_err(|error| GroupsError::Refused(error.to_string()))?;
            }
            let hint = "run the command again when `forebay cluster status` says that all slots are in place";
            verify(&self.node, wanted).await.map_err(|problem| refused(&problem, hint))
        }
        .boxed()
    }

    fn list(&self) -> ListedGroups {
        let used = self.node.groups.agreed();
        let state = self.node.cluster.as_ref().map(|cluster| Arc::clone(&cluster.state().borrow()));
        let agreed = state.as_ref().and_then(|state| state.groups());
        let sets = agreed.map(|agreed| sets_in(&agreed.text)).unwrap_or_default();
        let served = self.node.origin.as_ref().map(|origin| origin.groups());
        let rules = served.iter().flat_map(|groups| groups.rules());
        let derived: HashMap<&str, &Derived> =
            rules.filter_map(|it| Some((&*it.group.name, it.derived.as_deref()?))).collect();
        ListedGroups {
            agreed: agreed.map_or(0, |agreed| agreed.version),
            used: self.node.origin.as_ref().map_or(0, |origin| origin.groups().version()),
            groups: self.present().iter().map(|group| listed(group, derived.get(&*group.name).copied())).collect(),
            knows_sets: true,
            sets,
            faults: used.faults.iter().map(one_line).collect(),
        }
    }
}

impl GroupsService {
    pub fn new(engine: Arc<Engine>) -> GroupsService {
        GroupsService { node: Arc::clone(engine.node()), engine, warmings: Warmings::default() }
    }

    /// The groups that this node uses. A node without an origin returns the agreed ones.
    pub(super) fn present(&self) -> Vec<GroupConfig> {
        if let Some(origin) = &self.node.origin {
            return origin.groups().iter().cloned().collect();
        }
        let Some(cluster) = &self.node.cluster else { return Vec::new() };
        let state = Arc::clone(&cluster.state().borrow());
        state.groups().and_then(|agreed| parse_groups(&agreed.text, AGREED).ok()).unwrap_or_default()
    }
}

fn listed(group: &GroupConfig, derived: Option<&Derived>) -> ListedGroup {
    let lines = derived.iter().flat_map(|derived| derived.sentences.iter().chain(&derived.remarks));
    let comments: String = lines.map(|line| format!("# {}\n", line.replace(char::is_control, " "))).collect();
    ListedGroup {
        name: group.name.clone(),
        key: group.key.to_string(),
        shape: group.as_.as_str().to_owned(),
        ttl: group.ttl.map_or_else(|| "none".to_owned(), length),
        toml: group.to_toml() + &comments,
        is_of_table: group.is_of_table,
    }
}

fn no_group(name: &str) -> GroupsError {
    refused(&format!("there is no group \"{name}\""), "`forebay groups list` shows their names")
}

pub(super) fn refused(problem: &str, hint: &str) -> GroupsError {
    GroupsError::Refused(format!("{problem}\n  hint: {hint}"))
}
