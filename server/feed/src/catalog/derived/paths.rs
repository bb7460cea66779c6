//! Finds the *path* from each use of a table to the captures. It is the use's rule.
//!
//! **Invariant.** *If a changed row affects the value of a key, some reported change names the
//! key.*
//!
//! 1. The row affects the value only if the edges of its use hold, before or after the change. So
//!    each join on its path has a matching row, which affects the value, too.
//! 2. If those rows are still there when the reverse query runs, it finds the key.
//! 3. Otherwise one of them has changed, and the feed reports its old values. Its path is the rest
//!    of the first one, so the argument repeats with a shorter path.
//!
//! Step 3 needs paths without cycles: two deleted rows must not wait to be found through each
//! other. So the uses get their paths one after the other, the best first, and join only earlier
//! uses.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use forebay_origin::internals::Filter;

use super::facts::{Edge, Fact};
use super::term::{Capture, Term, Value};
use super::walk::Walked;

/// The most joins of a reverse query. `FOREBAY.SYNC` may need a barrier for each.
const MAX_JOINS: usize = 6;

/// The way from a row to the keys that it affects.
#[derive(Debug, Clone, Default)]
pub(super) struct Path {
    pub(super) usage: usize,
    /// The captures that the row itself gives, by their indexes.
    pub(super) own: BTreeMap<usize, (Value, Capture)>,
    /// The captures that must match a constant, by their indexes.
    pins: BTreeMap<usize, (String, Capture)>,
    pub(super) filters: BTreeSet<Filter>,
    /// The uses to which it has an edge.
    pub(super) neighbours: BTreeSet<usize>,
    /// The use that gives further captures.
    pub(super) join: Option<Join>,
}

#[derive(Debug, Clone)]
pub(super) struct Join {
    /// Equal columns of the row, and of the rows of `to`.
    pub(super) on: BTreeSet<(String, String)>,
    pub(super) to: Rc<Path>,
}

/// The facts of one combination of alternatives.
pub(super) struct Combination<'w> {
    edges: Vec<&'w Edge>,
    facts: Vec<&'w Fact>,
}

pub(super) fn combinations<'w>(walked: &'w Walked) -> Vec<Combination<'w>> {
    let edge = |fact: &&'w Fact| if let Fact::Edge(edge) = *fact { Some(edge) } else { None };
    let all = walked.facts.combinations().into_iter();
    all.map(|facts| Combination { edges: facts.iter().filter_map(edge).collect(), facts }).collect()
}

impl<'w> Combination<'w> {
    /// A path for each use, in the order of the uses.
    pub(super) fn paths(&self, walked: &Walked) -> Vec<Rc<Path>> {
        let reached: Vec<Vec<Edge>> = (0..walked.uses.len()).map(|usage| self.reached_from(usage)).collect();
        let mut open: Vec<Path> =
            reached.iter().enumerate().map(|(usage, edges)| Path::direct(usage, edges, &self.facts)).collect();
        let mut done = Vec::with_capacity(open.len());
        while let Some(best) = (0..open.len()).min_by_key(|place| open[*place].rank(walked)) {
            let best = Rc::new(open.remove(best));
            // A reverse query would not see the rows that row-level security hides.
            if !walked.uses[best.usage].is_secured && best.joins() < MAX_JOINS {
                for path in &mut open {
                    path.try_join(&best, &reached[path.usage], walked);
                }
            }
            done.push(best);
        }
        done.sort_by_key(|path| path.usage);
        done
    }

    /// The edges of a use, including those that follow from `a = b` and `b = c`.
    pub(super) fn reached_from(&self, usage: usize) -> Vec<Edge> {
        let mut reached: Vec<Edge> =
            self.edges.iter().filter(|edge| edge.from.usage == usage).copied().cloned().collect();
        let mut next = 0;
        while let Some(Edge { from, to }) = reached.get(next).cloned() {
            next += 1;
            let Term::Column(via) = to else { continue };
            let continues = |edge: &&&Edge| edge.from.usage == via.usage && edge.from.column == via.column;
            for edge in self.edges.iter().filter(continues).filter(|edge| edge.from.is_plain()) {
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
    fn direct(usage: usize, edges: &[Edge], facts: &[&Fact]) -> Path {
        let mut path = Path { usage, ..Path::default() };
        // More keys can be cached without forms. A fold needs an index, and a function needs a
        // query.
        let cost = |value: &Value, capture: &Capture| (capture.forms.len(), capture.fold.is_some(), !value.is_plain());
        for Edge { from, to } in edges {
            path.neighbours.extend(to.values().iter().map(|value| value.usage).filter(|other| *other != usage));
            let Term::Capture(to) = to else { continue };
            if path.own.get(&to.index).is_none_or(|(value, known)| cost(from, to) < cost(value, known)) {
                path.own.insert(to.index, (from.clone(), to.clone()));
            }
        }
        for fact in facts.iter().filter(|fact| fact.usage() == usage) {
            match fact {
                Fact::Filter(_, filter) => drop(path.filters.insert(filter.clone())),
                Fact::Pin(_, capture, value) => drop(path.pins.insert(capture.index, (value.clone(), capture.clone()))),
                Fact::Edge(_) => {}
            }
        }
        path
    }

    /// Continues with `other` if that gives a better path.
    fn try_join(&mut self, other: &Rc<Path>, edges: &[Edge], walked: &Walked) {
        let pair = |edge: &Edge| match &edge.to {
            Term::Column(to) if to.usage == other.usage => Some((edge.from.column.clone(), to.column.clone())),
            _ => None,
        };
        let on: BTreeSet<(String, String)> = edges.iter().filter_map(pair).collect();
        if on.is_empty() {
            return;
        }
        let joined = Path { join: Some(Join { on, to: Rc::clone(other) }), ..self.clone() };
        if joined.rank(walked) < self.rank(walked) {
            *self = joined;
        }
    }

    /// Lower is better.
    fn rank(&self, walked: &Walked) -> (Reverse<[usize; 3]>, usize) {
        (Reverse([self.keys(walked), self.captures().len(), self.pins().len()]), self.joins())
    }

    /// The number of captures that unique or foreign keys give. These name fewer cached keys than a
    /// column such as `status`.
    pub(super) fn keys(&self, walked: &Walked) -> usize {
        let is_key = |value: &Value| walked.uses[value.usage].table().column(&value.column).is_some_and(|it| it.is_key);
        self.captures().values().filter(|(_, (value, _))| is_key(value)).count()
    }

    /// The path itself, and its rest after each join.
    pub(super) fn stages(&self) -> impl Iterator<Item = &Path> {
        std::iter::successors(Some(self), |path| path.join.as_ref().map(|join| &*join.to))
    }

    pub(super) fn joins(&self) -> usize {
        self.stages().count() - 1
    }

    /// The constants of the captures that no column gives.
    pub(super) fn pins(&self) -> BTreeMap<usize, &(String, Capture)> {
        let captures = self.captures();
        let pins = self.stages().flat_map(|path| &path.pins).filter(|(index, _)| !captures.contains_key(index));
        pins.map(|(index, pin)| (*index, pin)).collect()
    }

    /// For each capture that a column gives, the number of the first stage that has it, and its
    /// value.
    pub(super) fn captures(&self) -> BTreeMap<usize, (usize, &(Value, Capture))> {
        let mut captures = BTreeMap::new();
        for (stage, path) in self.stages().enumerate() {
            for (index, value) in &path.own {
                captures.entry(*index).or_insert((stage, value));
            }
        }
        captures
    }
}
