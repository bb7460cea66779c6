//! The groups of one node. A group says which keys are loaded from the database, and by which
//! query. This module takes over the groups that the cluster has agreed on, and drops the entries
//! that former groups have loaded.
//!
//! Until its cluster has agreed on groups, a node uses those of the members' [newest file]. From
//! then on it uses the agreed ones, also after a restart. The groups of `--tables` come after
//! either ([`tables`]). A node that cannot use the agreed groups logs their errors and keeps its
//! former groups. [`follow`] applies the groups of a cluster state before the slots of that state.
//! So when a node gets a slot, it already uses the groups of the same state, unless it cannot use
//! them.
//!
//! **Invariant.** *Once a node uses new groups, it answers no request from an entry that was loaded
//! by a former definition of its group (key, query, shape).*
//!
//! 1. Every loaded entry carries the fingerprint of its definition.
//! 2. When the groups change, the node marks every slot for revalidation, under the lock of the
//!    slot's shard. Then it replaces all groups at once, and marks the slots again, which restarts
//!    the search of step 4. No mark is removed in between.
//! 3. Before a request uses a marked slot, the slot's owner drops the entries of the request's keys
//!    that carry another fingerprint than the present one ([`look_through_keys`]). A replica that
//!    has such an entry forwards the request to the owner ([`may_be_former`]).
//! 4. Meanwhile the first worker searches the whole slot ([`sweep`]). It removes the mark when no
//!    entry of a former definition is left.
//! 5. From the replacement on, the result of a load by a former definition is not stored
//!    (`engine/flight.rs`).
//! 6. A slot that comes from another node is marked too, because that node may have had other
//!    groups.
//!
//! Nearly all requests use slots without a mark, so this costs them nothing.
//!
//! A value that a client has written is not dropped when its group gets another definition. A
//! loaded entry keeps its ttl when the group's ttl changes. A group can also be invalidated because
//! its rows have changed ([`crate::cache::freshness`]). Then the values that clients had written
//! for its keys are dropped as well ([`invalidated`]), except writes that the database does not
//! have yet. When the database reports a change of a single key, a value that a client has written
//! for it is dropped, too.
//!
//! [newest file]: crate::cache::groups::file
//! [`look_through_keys`]: crate::cache::freshness::sweep::look_through_keys
//! [`may_be_former`]: crate::cache::freshness::sweep::may_be_former
//! [`sweep`]: crate::cache::freshness::sweep
//! [`invalidated`]: crate::cache::groups::invalidated

mod apply;
pub(super) mod derived;
pub mod feed_facts;
mod file;
mod follow;
pub mod foreign;
pub mod held;
pub mod history;
mod invalidated;
pub mod key_types;
pub mod saved_tables;
mod service;
pub mod sets;
pub mod tables;
pub mod unfollowed;
pub mod warm;
pub mod withheld;

pub(crate) use file::shared_file;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};

use arc_swap::ArcSwap;
use forebay_advisor::{TableSelection, WithheldTable};
use forebay_origin::{Diagnostic, GroupConfig, Groups, KeyKind, PatternIndex, Rules};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinError;

use invalidated::InvalidatedGroups;
use saved_tables::SavedTables;

use super::Cache;

pub use apply::differences;
pub(super) use follow::replace;
pub use follow::{Follower, invalidate_alone};
pub use service::GroupsService;

/// The agreed groups at one node.
#[derive(Default)]
pub struct Agreement {
    agreed: ArcSwap<AgreedGroups>,
    /// Notified when slots were marked for revalidation.
    pub(super) has_marks: Notify,
    pub(super) dropped: AtomicU64,
    /// A loaded entry with an earlier deadline may have expired at its slot's former owner.
    pub(super) expired_before: AtomicI64,
    /// The generation of each group ([`invalidated`]), on a node without a cluster.
    generations: Mutex<HashMap<String, u16>>,
    pub(super) invalidated: InvalidatedGroups,
    /// The groups are replaced under this lock.
    pub(super) sources: tokio::sync::Mutex<Sources>,
    /// The value of `--tables`. The tables are listed under this lock.
    tables: Option<tokio::sync::Mutex<TableSelection>>,
    saved_tables: Option<SavedTables>,
    /// The groups of tables that the feed leader has announced ([`crate::cache::groups::tables`]).
    announced: watch::Sender<String>,
    /// The lines that the log has about the tables.
    reported: Mutex<Vec<String>>,
    pub(crate) file: file::OwnFile,
    pub(crate) foreign: foreign::ForeignKeys,
    pub(crate) withheld: withheld::WithheldRows,
    /// The groups that are unfollowed because the feed leader lacks them.
    pub(crate) lacked_by_leader: Mutex<BTreeSet<String>>,
    pub(super) suspensions: Mutex<unfollowed::SuspendedGroups>,
    /// The groups whose keys were kept at an invalidation, because their types were unknown.
    spared: Mutex<BTreeSet<String>>,
    /// Notified when the groups have changed, or one was spared.
    needs_key_types: Notify,
    /// The tables' groups that are not used ([`crate::cache::groups::held`]), each with a key that
    /// it would delete.
    pub(crate) held: Mutex<BTreeMap<String, String>>,
    /// The same for groups that a snapshot has keys of, until they are held back.
    pub(crate) contested: Mutex<BTreeMap<String, String>>,
}

/// The groups that a node uses, by their sources.
#[derive(Clone, Default)]
pub(crate) struct Sources {
    /// The groups of the configuration, or the agreed ones.
    pub(super) own: Vec<GroupConfig>,
    /// The version of the agreed groups, or 0.
    pub(crate) version: u64,
    pub(crate) tables: Vec<GroupConfig>,
    pub(super) withheld: Vec<WithheldTable>,
    pub(super) learned: Vec<GroupConfig>,
    /// As [`Agreement::held`], also for tables that do not exist now.
    pub(crate) held: BTreeMap<String, String>,
}

impl Sources {
    pub(crate) fn groups(&self) -> Vec<GroupConfig> {
        let names = BTreeSet::from_iter(self.own.iter().map(|own| &own.name));
        let patterns = PatternIndex::new(self.own.iter().map(|own| &own.key));
        let is_replaced =
            |table: &&GroupConfig| names.contains(&table.name) || patterns.first_covering(&table.key).is_some();
        let tables = self.tables.iter().filter(|table| !is_replaced(table) && !self.held.contains_key(&table.name));
        self.own.iter().chain(tables).chain(&self.learned).take(forebay_origin::MAX_GROUPS).cloned().collect()
    }
}

/// The latest groups that this node has received from the cluster. If it cannot use them, it keeps
/// its former groups.
#[derive(Clone, Default)]
pub struct AgreedGroups {
    /// The version of these groups; 0 if the cluster has agreed on none.
    pub version: u64,
    /// The reasons why this node cannot use these groups, or why their loads will fail.
    pub diagnostics: Vec<Diagnostic>,
}

impl Agreement {
    /// `groups` are those of the node's start, and `reported` are the lines about its tables.
    pub fn new(
        groups: &[GroupConfig],
        tables: Option<TableSelection>,
        withheld: Vec<WithheldTable>,
        reported: Vec<String>,
        saved_tables: Option<SavedTables>,
    ) -> Agreement {
        let (of_tables, own): (_, Vec<_>) = groups.iter().cloned().partition(|group| group.kind.is_of_table());
        let file = file::OwnFile::of(own.clone());
        let sources = Sources { own, tables: of_tables, withheld, ..Sources::default() };
        let withheld = withheld::WithheldRows::default();
        withheld.follow(&sources);
        Agreement {
            sources: sources.into(),
            withheld,
            file,
            saved_tables,
            tables: tables.map(Into::into),
            reported: reported.into(),
            ..Agreement::default()
        }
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
    /// The error of a group, if it has one.
    pub fn diagnostic_of(&self, group: &str) -> Option<String> {
        self.diagnostics.iter().find(|diagnostic| diagnostic.group() == Some(group)).map(one_line)
    }
}

/// Runs work whose time grows with the number of groups. It would delay the other tasks of its runtime.
async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match forebay_platform::spawn_computation(work).await.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime shuts down.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// An error in one line, for logs, INFO and `forebay groups list`.
pub fn one_line(diagnostic: &Diagnostic) -> String {
    diagnostic.to_string().replace(['\r', '\n'], " ")
}

/// The most bytes of the agreed groups as text. The text is limited, because it is in the Raft log
/// and in every cluster state.
pub const MAX_TEXT: usize = 1 << 20;

/// The known problems of a group's query and rules.
pub fn warnings(cache: &Cache, rules: &Rules) -> Vec<String> {
    let remarks = rules.derived.iter().flat_map(|derived| derived.remarks.iter().cloned());
    remarks
        .chain(
            cache
                .warnings
                .of(&rules.group)
                .iter()
                .map(|diagnostic| format!("{}; {}", diagnostic.problem, diagnostic.hint)),
        )
        .collect()
}
