//! Checks that a list of `invalidated_by` that a user has written covers the analysis of its query.

use forebay_origin::{GroupConfig, Invalidation};

use super::facts::Edge;
use super::paths::combinations;
use super::term::Term;
use super::walk::{Use, Walked};

/// One use of a table, in one combination of the query's alternatives.
struct Scan<'w> {
    usage: &'w Use,
    edges: Vec<Edge>,
}

/// True if the group's list covers each use of a table, and each column that the query reads. The
/// feeds themselves report a table that inherits from a named one.
pub(super) fn is_complete(group: &GroupConfig, walked: &Walked) -> bool {
    combinations(walked).iter().all(|edges| {
        let mut scans =
            walked.uses.iter().enumerate().map(|(index, usage)| Scan { usage, edges: edges.reached_from(index) });
        scans.all(|scan| scan.is_covered_by(&group.invalidated_by))
    })
}

impl Scan<'_> {
    fn is_covered_by(&self, list: &[Invalidation]) -> bool {
        let table = self.usage.table();
        let entries = Vec::from_iter(list.iter().filter(|it| table.is_within(&it.table) && self.is_selected_by(it)));
        let is_named = |name: &String| {
            entries.iter().any(|it| it.relevant.is_empty() || it.relevant.contains(name) || it.columns.contains(name))
        };
        let all = || table.columns.iter().map(|column| column.name.clone()).collect();
        !entries.is_empty() && self.usage.read.clone().unwrap_or_else(all).iter().all(is_named)
    }

    /// True if the entry names all keys that a row of this use affects. The feeds invalidate the whole
    /// group for a column without a certain spelling, and they report a missing column.
    fn is_selected_by(&self, entry: &Invalidation) -> bool {
        let is_whole = |name: &String| self.usage.table().column(name).is_none_or(|it| !it.spelling().is_exact());
        entry.columns.iter().any(is_whole) || entry.captures().all(|(capture, name)| self.spells(name, capture))
    }

    /// True if the column's value is the capture with this index.
    fn spells(&self, column: &str, capture: usize) -> bool {
        self.edges.iter().filter(|edge| edge.from.is_plain() && edge.from.column == column).any(|edge| {
            matches!(&edge.to, Term::Capture(to) if to.index == capture && to.forms.is_empty() && to.fold.is_none())
        })
    }
}
