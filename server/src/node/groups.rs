//! The groups that a node uses, and their sources. [`crate::groups`] changes them.

pub mod file;
pub mod foreign;
pub(crate) mod invalidated;
pub mod unfollowed;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use arc_swap::ArcSwap;
use forebay_origin::{Fault, GroupConfig, Groups, KeyKind, Rules, TableSelection};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use invalidated::InvalidatedGroups;

/// The agreed groups at one node.
#[derive(Default)]
pub struct Agreement {
    agreed: ArcSwap<AgreedGroups>,
    /// Notified when slots were marked for revalidation.
    pub(crate) has_marks: Notify,
    pub(crate) dropped: AtomicU64,
    /// The generation of each group ([`invalidated`]), on a node without a cluster.
    generations: Mutex<HashMap<String, u16>>,
    pub(crate) invalidated: InvalidatedGroups,
    /// The groups are replaced under this lock.
    pub(crate) sources: tokio::sync::Mutex<Sources>,
    /// The value of `--tables`. The tables are listed under this lock.
    pub(crate) tables: Option<tokio::sync::Mutex<TableSelection>>,
    /// The groups of tables that the feed leader has announced ([`crate::groups::tables`]).
    pub(crate) announced: watch::Sender<String>,
    /// The lines that the log has about the tables.
    pub(crate) reported: Mutex<Vec<String>>,
    pub(crate) file: file::OwnFile,
    pub(crate) foreign: foreign::ForeignKeys,
    /// The groups that are unfollowed because the feed leader lacks them.
    pub(crate) lacked_by_leader: Mutex<BTreeSet<String>>,
    pub(crate) suspensions: Mutex<unfollowed::Suspensions>,
    /// The groups whose keys were kept at an invalidation, because their types were unknown.
    pub(crate) spared: Mutex<BTreeSet<String>>,
    /// Notified when the groups have changed, or one was spared.
    pub(crate) needs_key_types: Notify,
    /// The tables' groups that are not used ([`crate::groups::held`]), each with a key that it
    /// would delete.
    pub(crate) held: Mutex<BTreeMap<String, String>>,
    /// The same for groups that a snapshot has keys of, until they are held back.
    pub(crate) contested: Mutex<BTreeMap<String, String>>,
}

/// The groups that a node uses, by their sources.
#[derive(Clone, Default)]
pub(crate) struct Sources {
    /// The groups of the configuration, or the agreed ones.
    pub(crate) own: Vec<GroupConfig>,
    /// The version of the agreed groups, or 0.
    pub(crate) version: u64,
    pub(crate) tables: Vec<GroupConfig>,
    /// True while a member of an earlier release may be the feed leader. It would not follow some
    /// tables, and none beside agreed groups.
    pub(crate) has_older_members: bool,
    /// As [`Agreement::held`], also for tables that do not exist now.
    pub(crate) held: BTreeMap<String, String>,
}

impl Sources {
    pub(crate) fn groups(&self) -> Vec<GroupConfig> {
        let is_replaced =
            |table: &&GroupConfig| self.own.iter().any(|own| own.name == table.name || own.key.covers(&table.key));
        let is_unfollowed =
            |table: &GroupConfig| self.has_older_members && (self.version > 0 || table.is_unknown_to_0_4);
        let tables = self
            .tables
            .iter()
            .filter(|table| !is_replaced(table) && !is_unfollowed(table) && !self.held.contains_key(&table.name));
        self.own.iter().chain(tables).take(forebay_origin::MAX_GROUPS).cloned().collect()
    }
}

/// The latest groups that this node has received from the cluster. If it cannot use them, it keeps
/// its former groups.
#[derive(Clone, Default)]
pub struct AgreedGroups {
    /// The version of these groups; 0 if the cluster has agreed on none.
    pub version: u64,
    /// The reasons why this node cannot use these groups, or why their loads will fail.
    pub faults: Vec<Fault>,
}

impl Agreement {
    /// `groups` are those of the node's start, and `reported` are the lines about its tables.
    pub fn new(groups: &[GroupConfig], tables: Option<TableSelection>, reported: Vec<String>) -> Agreement {
        let (of_tables, own): (_, Vec<_>) = groups.iter().cloned().partition(|group| group.is_of_table);
        let file = file::OwnFile::of(own.clone());
        let sources = Sources { own, tables: of_tables, ..Sources::default() }.into();
        Agreement { sources, file, tables: tables.map(Into::into), reported: reported.into(), ..Agreement::default() }
    }

    pub fn agreed(&self) -> Arc<AgreedGroups> {
        self.agreed.load_full()
    }

    /// The number of entries that were dropped because their group was changed or invalidated.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }

    /// The rules of the key's group, if a client's value of the key may be dropped in favour of a
    /// row. If that is unknown, the group is invalidated again when it is known.
    pub(crate) fn rules_of_row<'g>(&self, groups: &'g Groups, key: &[u8]) -> Option<&'g Rules> {
        let (rules, kind) = groups.classify(key)?;
        if kind == KeyKind::Unknown && self.spared.lock().insert(rules.group.name.clone()) {
            self.needs_key_types.notify_one();
        }
        (kind == KeyKind::Row).then_some(rules)
    }

    /// Begins a new generation of each of these groups.
    pub(crate) fn next_generations(&self, groups: &BTreeSet<String>) -> HashMap<String, u16> {
        let mut generations = self.generations.lock();
        for group in groups {
            let generation = generations.entry(group.clone()).or_default();
            *generation = generation.wrapping_add(1);
        }
        generations.clone()
    }

    pub(crate) fn publish(&self, agreed: AgreedGroups) {
        self.agreed.store(Arc::new(agreed));
    }
}

impl AgreedGroups {
    /// The fault of a group, if it has one.
    pub fn fault_of(&self, group: &str) -> Option<String> {
        let place = format!("group \"{group}\".");
        self.faults.iter().find(|fault| fault.place.starts_with(&place)).map(one_line)
    }
}

/// A fault in one line, for logs, INFO and `forebay groups list`.
pub fn one_line(fault: &Fault) -> String {
    fault.to_string().replace(['\r', '\n'], " ")
}
