//! Serves the requests of `forebay groups`.

use std::collections::HashMap;
use std::sync::Arc;

use forebay_cluster::membership::groups::{
    AppliedGroups, ApplyGroups, AuditedGroups, GroupsError, GroupsHandler, ListedGroup, ListedGroups, ListedQuery,
    VerifyGroups, WarmGroup, Warming,
};
use forebay_origin::{Derived, GroupConfig, length, parse_groups};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::follow::AGREED;
use super::one_line;
use super::sets::sets_in;
use super::warm::Warmings;
use crate::cache::freshness::audit::verify::verify;
use crate::cache::queries::report;
use crate::cache::{Cache, CacheDriver};

/// The groups service of one node.
pub struct GroupsService {
    driver: CacheDriver,
    warmings: Warmings,
    pub(super) cache: Arc<Cache>,
}

impl GroupsHandler for GroupsService {
    fn apply(&self, wanted: ApplyGroups) -> BoxFuture<'_, Result<AppliedGroups, GroupsError>> {
        self.apply_checked(wanted).boxed()
    }

    fn warm(&self, WarmGroup { name, begins }: WarmGroup) -> Result<Warming, GroupsError> {
        if begins {
            let groups = self.cache.served_groups();
            let rules = groups.as_ref().and_then(|groups| groups.rules_named(&name));
            self.warmings.begin(&self.driver, rules.ok_or_else(|| no_group(&name))?.clone());
        }
        self.warmings.progress(&name).ok_or_else(|| refused("the node has restarted", "run the command again"))
    }

    fn verify(&self, wanted: VerifyGroups) -> BoxFuture<'_, Result<AuditedGroups, GroupsError>> {
        async move {
            if let Some(name) = wanted.name.as_ref().filter(|name| self.present().iter().all(|it| it.name != **name)) {
                return Err(no_group(name));
            }
            let hint = "run the command again when `forebay cluster status` says that all slots are in place";
            verify(&self.cache, wanted).await.map_err(|problem| refused(&problem, hint))
        }
        .boxed()
    }

    fn list_queries(&self) -> BoxFuture<'_, Result<Vec<ListedQuery>, GroupsError>> {
        report::list(&self.cache).map(|listed| listed.map_err(|error| GroupsError::Refused(error.to_string()))).boxed()
    }

    fn list(&self) -> ListedGroups {
        let used = self.cache.groups.agreed();
        let state = self.cache.core.cluster.as_ref().map(|cluster| Arc::clone(&cluster.state().borrow()));
        let agreed = state.as_ref().and_then(|state| state.groups());
        let sets = agreed.map(|agreed| sets_in(&agreed.text)).unwrap_or_default();
        let served = self.cache.served_groups();
        let rules = served.iter().flat_map(|groups| groups.rules());
        let derived: HashMap<&str, &Derived> =
            rules.filter_map(|it| Some((&*it.group.name, it.derived.as_deref()?))).collect();
        ListedGroups {
            agreed: agreed.map_or(0, |agreed| agreed.version),
            used: self.cache.origin.as_ref().map_or(0, |origin| origin.groups().version()),
            groups: self.present().iter().map(|group| listed(group, derived.get(&*group.name).copied())).collect(),
            knows_sets: true,
            sets,
            diagnostics: used.diagnostics.iter().map(one_line).collect(),
        }
    }
}

impl GroupsService {
    pub fn new(driver: CacheDriver) -> GroupsService {
        GroupsService { cache: Arc::clone(&driver.cache), driver, warmings: Warmings::default() }
    }

    /// The groups that this node uses. A node without an origin returns the agreed ones.
    pub(super) fn present(&self) -> Vec<GroupConfig> {
        if let Some(origin) = &self.cache.origin {
            return origin.groups().iter().cloned().collect();
        }
        let Some(cluster) = &self.cache.core.cluster else { return Vec::new() };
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
        is_of_table: group.kind.is_of_table(),
    }
}

fn no_group(name: &str) -> GroupsError {
    refused(&format!("there is no group \"{name}\""), "`forebay groups list` shows their names")
}

pub(super) fn refused(problem: &str, hint: &str) -> GroupsError {
    GroupsError::Refused(format!("{problem}\n  hint: {hint}"))
}
