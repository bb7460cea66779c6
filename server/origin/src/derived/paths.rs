//! Finds the *path* from each use of a table to the captures. It is the use's rule.
//!
//! **Invariant.** *If a changed row affects the value of a key, some reported change names the key.*
//!
//! 1. The row affects the value only if the edges of its use hold, before or after the change. So
//!    each join on its path has a matching row, which affects the value, too.
//! 2. If those rows are still there when the reverse query runs, it finds the key.
//! 3. Otherwise one of them has changed, and the feed reports its old values. Its path is the rest of
//!    the first one, so the argument repeats with a shorter path.
//!
//! Step 3 needs paths without cycles: two deleted rows must not wait to be found through each other.
//! So the uses get their paths one after the other, the best first, and join only earlier uses.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::keying::Form;
use super::term::{Capture, Edge, Term, Value};
use super::walk::Walked;

/// The most combinations of the alternatives of ORs. Further ORs narrow nothing.
const MAX_COMBINATIONS: usize = 16;

/// The most joins of a reverse query. `FOREBAY.SYNC` may need a barrier for each.
const MAX_JOINS: usize = 6;

/// The way from a row to the keys that it affects.
#[derive(Debug, Clone, Default)]
pub(super) struct Path {
    pub(super) usage: usize,
    /// The captures that the row itself gives, by their indexes.
    pub(super) own: BTreeMap<usize, (Value, BTreeSet<Form>)>,
    /// The use that gives further captures.
    pub(super) join: Option<Join>,
}

#[derive(Debug, Clone)]
pub(super) struct Join {
    /// Equal columns of the row, and of the rows of `to`.
    pub(super) on: BTreeSet<(String, String)>,
    pub(super) to: Rc<Path>,
}

/// The edges that hold in one combination of alternatives.
pub(super) struct Edges<'w>(Vec<&'w Edge>);

/// The edges of each combination of alternatives. A row that affects the result meets those of one.
pub(super) fn combinations(walked: &Walked) -> Vec<Edges<'_>> {
    let mut all = vec![Vec::from_iter(&walked.edges)];
    for alternatives in &walked.choices {
        if all.len() * alternatives.len() <= MAX_COMBINATIONS {
            let with = |edges| {
                alternatives.iter().map(move |more| Vec::<&Edge>::clone(edges).into_iter().chain(more).collect())
            };
            all = all.iter().flat_map(with).collect();
        }
    }
    all.into_iter().map(Edges).collect()
}

impl<'w> Edges<'w> {
    /// A path for each use, in the order of the uses.
    pub(super) fn paths(&self, walked: &Walked) -> Vec<Rc<Path>> {
        let reached: Vec<Vec<Edge>> = (0..walked.uses.len()).map(|usage| self.reached_from(usage)).collect();
        let mut open: Vec<Path> = reached.iter().enumerate().map(|(usage, edges)| Path::direct(usage, edges)).collect();
        let mut done = Vec::with_capacity(open.len());
        while let Some(best) = (0..open.len()).min_by_key(|place| open[*place].rank()) {
            let best = Rc::new(open.remove(best));
            // A reverse query would not see the rows that row-level security hides.
            if !walked.uses[best.usage].is_secured && best.joins() < MAX_JOINS {
                for path in &mut open {
                    path.try_join(&best, &reached[path.usage]);
                }
            }
            done.push(best);
        }
        done.sort_by_key(|path| path.usage);
        done
    }

    /// The same edges, and `more`.
    pub(super) fn with(&self, more: &'w [Edge]) -> Edges<'w> {
        Edges(self.0.iter().copied().chain(more).collect())
    }

    /// The edges of a use, including those that follow from `a = b` and `b = c`.
    pub(super) fn reached_from(&self, usage: usize) -> Vec<Edge> {
        let mut reached: Vec<Edge> = self.0.iter().filter(|edge| edge.from.usage == usage).copied().cloned().collect();
        let mut next = 0;
        while let Some(Edge { from, to }) = reached.get(next).cloned() {
            next += 1;
            let Term::Column(via) = to else { continue };
            let continues = |edge: &&&Edge| edge.from.usage == via.usage && edge.from.column == via.column;
            for edge in self.0.iter().filter(continues).filter(|edge| edge.from.is_plain()) {
                let edge = Edge { from: from.clone(), to: edge.to.clone() };
                if !reached.contains(&edge) {
                    reached.push(edge);
                }
            }
        }
        reached
    }
}

impl Path {
    fn direct(usage: usize, edges: &[Edge]) -> Path {
        let mut own: BTreeMap<usize, (Value, BTreeSet<Form>)> = BTreeMap::new();
        for Edge { from, to } in edges {
            let Term::Capture(Capture { index, forms, .. }) = to else { continue };
            // More keys can be cached without forms, and a plain column needs no query.
            let is_better = |(value, known): &(Value, BTreeSet<Form>)| {
                (forms.len(), !from.is_plain()) < (known.len(), !value.is_plain())
            };
            if own.get(index).is_none_or(is_better) {
                own.insert(*index, (from.clone(), forms.clone()));
            }
        }
        Path { usage, own, join: None }
    }

    /// Continues with `other` if that gives a better path.
    fn try_join(&mut self, other: &Rc<Path>, edges: &[Edge]) {
        let pair = |edge: &Edge| match &edge.to {
            Term::Column(to) if to.usage == other.usage => Some((edge.from.column.clone(), to.column.clone())),
            _ => None,
        };
        let on: BTreeSet<(String, String)> = edges.iter().filter_map(pair).collect();
        if on.is_empty() {
            return;
        }
        let joined = Path { join: Some(Join { on, to: Rc::clone(other) }), ..self.clone() };
        if joined.rank() < self.rank() {
            *self = joined;
        }
    }

    /// Lower is better.
    fn rank(&self) -> (Reverse<usize>, usize) {
        (Reverse(self.captures().len()), self.joins())
    }

    /// The path itself, and its rest after each join.
    pub(super) fn stages(&self) -> impl Iterator<Item = &Path> {
        std::iter::successors(Some(self), |path| path.join.as_ref().map(|join| &*join.to))
    }

    pub(super) fn joins(&self) -> usize {
        self.stages().count() - 1
    }

    /// For each capture that the path gives, the number of the first stage that has it, and its value.
    pub(super) fn captures(&self) -> BTreeMap<usize, (usize, &(Value, BTreeSet<Form>))> {
        let mut captures = BTreeMap::new();
        for (stage, path) in self.stages().enumerate() {
            for (index, value) in &path.own {
                captures.entry(*index).or_insert((stage, value));
            }
        }
        captures
    }
}
