//! The view with each group's definition and activity.

use std::collections::HashMap;

use forebay_origin::{Rules, UsageCounts};
use serde::{Deserialize, Serialize};

use super::{Answers, Question, SilentMember, ask_all, ask_any};
use crate::cache::Cache;
use crate::cache::groups::warnings;
use crate::keyspace::census;
use crate::keyspace::census::CachedEntries;
use crate::node::Node;

#[derive(Serialize)]
pub struct GroupsView {
    groups: Vec<Row>,
    /// The least share of its entries that a node has counted. Below 1, `cached` is an estimate.
    coverage: f64,
    silent: Vec<SilentMember>,
}

#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    definition: GroupDefinition,
    #[serde(flatten)]
    activity: Activity,
}

/// The settings of a group that the console shows.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupDefinition {
    pub name: String,
    pub key: String,
    #[serde(rename = "as")]
    shape: String,
    load: String,
    load_many: Option<String>,
    write: String,
    save: Option<String>,
    remove: Option<String>,
    ttl_ms: Option<u64>,
    feed: Option<String>,
    rules: Vec<String>,
    warnings: Vec<String>,
}

/// One member's answer.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeActivity {
    coverage: f64,
    groups: Vec<(String, Activity)>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Activity {
    cached: CachedEntries,
    usage: UsageCounts,
    failures: u64,
    is_failing: bool,
    hiding_writes: u64,
    refused_writes: u64,
}

impl GroupsView {
    pub async fn gather(node: &Node) -> GroupsView {
        let (definitions, answers) = tokio::join!(definitions(node), ask_all(node, Question::Groups));
        let Answers::<NodeActivity> { given, silent } = answers;
        let coverage = given.iter().map(|(_, own)| own.coverage).fold(1.0, f64::min);
        let mut sums: HashMap<String, Activity> = HashMap::new();
        for (name, activity) in given.into_iter().flat_map(|(_, own)| own.groups) {
            sums.entry(name).or_default().add(&activity);
        }
        let row = |definition: GroupDefinition| Row {
            activity: sums.remove(&definition.name).unwrap_or_default(),
            definition,
        };
        GroupsView { groups: definitions.into_iter().flatten().map(row).collect(), coverage, silent }
    }
}

/// The groups in their order. `None` if no member answers.
pub async fn definitions(node: &Node) -> Option<Vec<GroupDefinition>> {
    ask_any(node, Question::Definitions).await
}

pub(super) fn definitions_here(node: &Node) -> Vec<GroupDefinition> {
    let Some(origin) = &node.cache.origin else { return Vec::new() };
    origin.groups().rules().map(|rules| GroupDefinition::of(&node.cache, rules)).collect()
}

pub(super) fn activity_here(node: &Node) -> NodeActivity {
    let Some(origin) = &node.cache.origin else { return NodeActivity { coverage: 1.0, groups: Vec::new() } };
    let (census, mut groups) = (census::advanced(&node.census, &node.cache), Vec::new());
    for (_, status) in origin.groups().with_status() {
        let mut cached = CachedEntries::default();
        cached.add(census.groups.get(&status.name).copied().unwrap_or_default(), census.coverage.recip());
        let activity = Activity {
            cached,
            usage: status.usage,
            failures: status.errors,
            is_failing: status.failing_for.is_some(),
            hiding_writes: status.hiding_writes,
            refused_writes: status.refused_hiding_writes,
        };
        groups.push((status.name, activity));
    }
    NodeActivity { coverage: census.coverage, groups }
}

impl GroupDefinition {
    fn of(cache: &Cache, rules: &Rules) -> GroupDefinition {
        let group = &rules.group;
        GroupDefinition {
            name: group.name.clone(),
            key: group.key.to_string(),
            shape: group.as_.as_str().to_owned(),
            load: group.load.clone(),
            load_many: group.load_many.clone(),
            write: group.write.as_str().to_owned(),
            save: group.save.clone(),
            remove: group.remove.clone(),
            ttl_ms: rules.ttl().map(|ttl| ttl.as_millis() as u64),
            feed: group.change_feed().map(|feed| feed.as_str().to_owned()),
            rules: rules.sentences(),
            warnings: warnings(cache, rules),
        }
    }
}

impl Activity {
    fn add(&mut self, other: &Activity) {
        self.cached.add(other.cached, 1.0);
        self.usage += other.usage;
        self.failures += other.failures;
        self.is_failing |= other.is_failing;
        self.hiding_writes += other.hiding_writes;
        self.refused_writes += other.refused_writes;
    }
}
