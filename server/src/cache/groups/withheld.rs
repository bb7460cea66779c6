//! The tables that `--tables` selects, and that this node does not serve. A read of one of their
//! rows fails, because nil would tell the client that the row does not exist.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use arc_swap::ArcSwap;
use forebay_advisor::WithheldTable;
use forebay_origin::KeyPattern;

use super::Sources;

const HELD_BACK: &str = "its table is held back, because existing keys could be its rows; see `forebay groups release`";

/// The name of a table is the part of its keys before the first colon.
type TablesByName = HashMap<Vec<u8>, (KeyPattern, WithheldTable)>;

#[derive(Default)]
pub struct WithheldRows {
    exist: AtomicBool,
    tables: ArcSwap<TablesByName>,
}

impl WithheldRows {
    #[inline]
    pub fn exist(&self) -> bool {
        self.exist.load(Relaxed)
    }

    /// The reason why the row with this key is not served. `None` if no such row can have the key.
    pub fn reason(&self, key: &[u8]) -> Option<String> {
        let tables = self.tables.load();
        let (pattern, table) = tables.get(key.split(|byte| *byte == b':').next()?)?;
        table.key_types.admit(key, &pattern.matches(key)?).then(|| table.reason.clone())
    }

    /// Adds the tables that `sources` withholds. Call it before their groups go, so that no read
    /// gets nil.
    pub(super) fn add(&self, sources: &Sources) {
        self.store(HashMap::clone(&self.tables.load()), sources);
    }

    /// Withholds only the tables of `sources`.
    pub(super) fn follow(&self, sources: &Sources) {
        self.store(HashMap::new(), sources);
    }

    fn store(&self, mut tables: TablesByName, sources: &Sources) {
        let held = sources.tables.iter().filter(|group| sources.held.contains_key(&group.name));
        let all = held.map(|group| WithheldTable::new(group, HELD_BACK.to_owned())).chain(sources.withheld.clone());
        let entry =
            |table: WithheldTable| Some((table.name.clone().into(), (KeyPattern::parse(&table.key).ok()?, table)));
        tables.extend(all.filter_map(entry));
        let exist = !tables.is_empty();
        self.tables.store(Arc::new(tables));
        self.exist.store(exist, Relaxed);
    }
}
