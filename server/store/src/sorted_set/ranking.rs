//! A sequence of records that finds each record by its position: a B+ tree in which each node knows
//! how many records are below it.

use std::ops::Range;
use std::sync::Arc;

/// The most records of a leaf.
const LEAF: usize = 64;
/// The most children of an inner node.
const FANOUT: usize = 32;

/// The sequence. The caller decides the order: it inserts each record at a position. A clone shares
/// the inner nodes, and a change copies only those on its path.
#[derive(Clone)]
pub(super) struct Ranking<R> {
    root: Node<R>,
}

#[derive(Clone)]
enum Node<R> {
    Leaf(Vec<R>),
    Inner(Arc<Vec<Child<R>>>),
}

/// A child of an inner node. It has at least one record.
#[derive(Clone)]
struct Child<R> {
    /// The number of records below it.
    len: usize,
    first: R,
    node: Node<R>,
}

impl<R: Copy> Ranking<R> {
    pub(super) fn new() -> Self {
        Ranking { root: Node::Leaf(Vec::new()) }
    }

    pub(super) fn len(&self) -> usize {
        self.root.len()
    }

    /// Inserts a record before the one at position `at`.
    pub(super) fn insert(&mut self, at: usize, record: R) {
        let is_last = at == self.len();
        if let Some(right) = self.root.insert(at, record, is_last) {
            let left = std::mem::replace(&mut self.root, Node::Leaf(Vec::new()));
            self.root = Node::Inner(Arc::new(vec![Child::of(left), Child::of(right)]));
        }
    }

    /// Removes the record at position `at`, which must exist.
    pub(super) fn remove(&mut self, at: usize) -> R {
        let removed = self.root.remove(at);
        while let Node::Inner(children) = &mut self.root
            && children.len() < 2
        {
            self.root = Arc::make_mut(children).pop().map_or(Node::Leaf(Vec::new()), |only| only.node);
        }
        removed
    }

    /// The number of records at the start for which `precedes` returns true. It must return false
    /// for all records behind the first one for which it does.
    pub(super) fn partition_point(&self, mut precedes: impl FnMut(&R) -> bool) -> usize {
        let (mut node, mut before) = (&self.root, 0);
        loop {
            match node {
                Node::Leaf(records) => return before + records.partition_point(precedes),
                Node::Inner(children) => {
                    let Some(last) = children.partition_point(|child| precedes(&child.first)).checked_sub(1) else {
                        return before;
                    };
                    before += children[..last].iter().map(|child| child.len).sum::<usize>();
                    node = &children[last].node;
                }
            }
        }
    }

    /// The records with these positions, which must exist.
    pub(super) fn range(&self, range: Range<usize>) -> RecordRange<'_, R> {
        RecordRange { ranking: self, range, front: &[], back: &[] }
    }

    /// The leaf that has the record at position `at`, and the record's position in it.
    fn leaf(&self, mut at: usize) -> (&[R], usize) {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(records) => return (records, at),
                Node::Inner(children) => {
                    let child = place(children, &mut at, |at, len| at < len);
                    node = &children[child].node;
                }
            }
        }
    }
}

/// Finds the child for position `at`, by a condition on the position within the child and on the
/// child's number of records. Subtracts the records of the children before it from `at`.
fn place<R>(children: &[Child<R>], at: &mut usize, is_in: impl Fn(usize, usize) -> bool) -> usize {
    let found = children.iter().position(|child| {
        let found = is_in(*at, child.len);
        *at -= if found { 0 } else { child.len };
        found
    });
    found.expect("the position is within the sequence")
}

impl<R: Copy> Child<R> {
    fn of(node: Node<R>) -> Child<R> {
        Child { len: node.len(), first: node.first(), node }
    }
}

impl<R: Copy> Node<R> {
    fn len(&self) -> usize {
        match self {
            Node::Leaf(records) => records.len(),
            Node::Inner(children) => children.iter().map(|child| child.len).sum(),
        }
    }

    fn first(&self) -> R {
        match self {
            Node::Leaf(records) => records[0],
            Node::Inner(children) => children[0].first,
        }
    }

    /// The number of records or children of this node itself.
    fn width(&self) -> usize {
        match self {
            Node::Leaf(records) => records.len(),
            Node::Inner(children) => children.len(),
        }
    }

    /// Inserts a record. If the node is full, it is split, and the right part is returned.
    /// `is_last` is true if the record comes behind all others of the whole sequence. Then the
    /// right part begins with this record, so that records that are added in order fill all nodes.
    fn insert(&mut self, mut at: usize, record: R, is_last: bool) -> Option<Node<R>> {
        match self {
            Node::Leaf(records) if records.len() < LEAF => {
                records.insert(at, record);
                None
            }
            Node::Leaf(records) => {
                let cut = if is_last { LEAF } else { LEAF / 2 };
                let mut right = records.split_off(cut);
                match at.checked_sub(cut) {
                    Some(behind) if behind > 0 || is_last => right.insert(behind, record),
                    _ => records.insert(at, record),
                }
                Some(Node::Leaf(right))
            }
            Node::Inner(children) => {
                let children = Arc::make_mut(children);
                let child = place(children, &mut at, |at, len| at <= len);
                let split = children[child].node.insert(at, record, is_last);
                match split {
                    None => {
                        children[child].len += 1;
                        children[child].first = children[child].node.first();
                        return None;
                    }
                    Some(right) => {
                        let left = std::mem::replace(&mut children[child].node, Node::Leaf(Vec::new()));
                        children[child] = Child::of(left);
                        children.insert(child + 1, Child::of(right));
                    }
                }
                let cut = if is_last { FANOUT } else { FANOUT / 2 };
                (children.len() > FANOUT).then(|| Node::Inner(Arc::new(children.split_off(cut))))
            }
        }
    }

    fn remove(&mut self, mut at: usize) -> R {
        match self {
            Node::Leaf(records) => records.remove(at),
            Node::Inner(children) => {
                let children = Arc::make_mut(children);
                let number = place(children, &mut at, |at, len| at < len);
                let child = &mut children[number];
                let removed = child.node.remove(at);
                child.len -= 1;
                if child.len == 0 {
                    children.remove(number);
                } else {
                    child.first = child.node.first();
                    merge(children, number);
                }
                removed
            }
        }
    }
}

/// Joins a child with a neighbour, if both together are at most half full. So the next insertions
/// do not split them again.
fn merge<R: Copy>(children: &mut Vec<Child<R>>, number: usize) {
    for left in [number, number.wrapping_sub(1)] {
        let Some([first, second]) = children.get(left..).and_then(|rest| rest.first_chunk::<2>()) else { continue };
        let most = if matches!(first.node, Node::Leaf(_)) { LEAF } else { FANOUT };
        if first.node.width() + second.node.width() > most / 2 {
            continue;
        }
        let right = children.remove(left + 1);
        let child = &mut children[left];
        child.len += right.len;
        match (&mut child.node, right.node) {
            (Node::Leaf(records), Node::Leaf(more)) => records.extend(more),
            (Node::Inner(below), Node::Inner(more)) => Arc::make_mut(below).extend(Arc::unwrap_or_clone(more)),
            _ => unreachable!("all leaves have the same depth"),
        }
        return;
    }
}

/// Iterates over some records, from either end.
#[derive(Clone)]
pub(super) struct RecordRange<'a, R> {
    ranking: &'a Ranking<R>,
    /// The positions that are left.
    range: Range<usize>,
    /// Records from the start of `range` on.
    front: &'a [R],
    /// Records up to the end of `range`.
    back: &'a [R],
}

impl<'a, R: Copy> Iterator for RecordRange<'a, R> {
    type Item = &'a R;

    #[inline]
    fn next(&mut self) -> Option<&'a R> {
        if self.range.is_empty() {
            return None;
        }
        if self.front.is_empty() {
            let (leaf, at) = self.ranking.leaf(self.range.start);
            self.front = &leaf[at..];
        }
        self.range.start += 1;
        let (first, rest) = self.front.split_first()?;
        self.front = rest;
        Some(first)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.range.len(), Some(self.range.len()))
    }
}

impl<R: Copy> DoubleEndedIterator for RecordRange<'_, R> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.range.is_empty() {
            return None;
        }
        self.range.end -= 1;
        if self.back.is_empty() {
            let (leaf, at) = self.ranking.leaf(self.range.end);
            self.back = &leaf[..=at];
        }
        let (last, rest) = self.back.split_last()?;
        self.back = rest;
        Some(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check<R: Copy>(node: &Node<R>, is_root: bool) -> usize {
        assert!(is_root || node.width() > 0, "an empty node");
        match node {
            Node::Leaf(records) => {
                assert!(records.len() <= LEAF);
                0
            }
            Node::Inner(children) => {
                assert!(children.len() <= FANOUT && (!is_root || children.len() > 1));
                let depths: Vec<usize> = children
                    .iter()
                    .map(|child| {
                        assert_eq!(child.len, child.node.len());
                        check(&child.node, false)
                    })
                    .collect();
                assert!(depths.iter().all(|depth| *depth == depths[0]), "leaves of different depths");
                depths[0] + 1
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_ranking_agrees_with_a_vector(
            initial in 0..5_000u32,
            edits in prop::collection::vec((any::<prop::sample::Index>(), 0..4u8), 0..3_000),
            (from, to) in any::<(prop::sample::Index, prop::sample::Index)>(),
        ) {
            let (mut ranking, mut model) = (Ranking::new(), Vec::new());
            for number in 0..initial {
                ranking.insert(model.len(), number);
                model.push(number);
            }
            let clone = ranking.clone();
            // Of each four edits, `removals` remove a record. So some rankings shrink to nothing.
            let removals = initial as u8 % 4 + 1;
            for (number, (place, edit)) in edits.into_iter().enumerate() {
                if edit < removals && !model.is_empty() {
                    let at = place.index(model.len());
                    prop_assert_eq!(ranking.remove(at), model.remove(at));
                } else {
                    let at = place.index(model.len() + 1);
                    ranking.insert(at, number as u32);
                    model.insert(at, number as u32);
                }
            }
            check(&ranking.root, true);
            prop_assert_eq!(ranking.len(), model.len());
            prop_assert!(clone.range(0..clone.len()).copied().eq(0..initial));
            let ends = [from, to].map(|end| end.index(model.len() + 1));
            let range = ends[0].min(ends[1])..ends[0].max(ends[1]);
            prop_assert!(ranking.range(range.clone()).eq(&model[range.clone()]));
            prop_assert!(ranking.range(range.clone()).rev().eq(model[range].iter().rev()));
        }

        #[test]
        fn a_position_is_found_by_a_condition(len in 0..10_000usize, wanted in 0..10_000usize) {
            let mut ranking = Ranking::new();
            (0..len).for_each(|number| ranking.insert(number, number));
            prop_assert_eq!(ranking.partition_point(|number| *number < wanted), wanted.min(len));
        }
    }

    fn allocated(node: &Node<u64>) -> usize {
        match node {
            Node::Leaf(records) => records.capacity() * size_of::<u64>(),
            Node::Inner(children) => {
                let own = children.capacity() * size_of::<Child<u64>>();
                own + children.iter().map(|child| allocated(&child.node)).sum::<usize>()
            }
        }
    }

    #[test]
    fn records_that_are_added_in_order_fill_the_leaves() {
        let mut ranking = Ranking::new();
        (0..100_000u64).for_each(|number| ranking.insert(number as usize, number));
        let bytes = allocated(&ranking.root) as f64 / 100_000.0;
        assert!(bytes < 10.0, "{bytes} bytes for each record of 8 bytes");
    }
}
