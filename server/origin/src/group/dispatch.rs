//! Finds the group of a key. This takes nanoseconds, even if no group has the key.

use std::sync::Arc;

use crate::group::GroupId;
use crate::group::pattern::{Captures, KeyPattern};

/// The group of a key, and the positions of its captures in the key. The captures are the variable
/// parts, such as `7` in `user:7` for the pattern `user:{id}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupMatch<'k> {
    /// The group.
    pub group: GroupId,
    /// The captures, as ranges of the key.
    pub captures: Captures,
    key: &'k [u8],
}

impl<'k> GroupMatch<'k> {
    /// The match of a key with an array.
    pub(crate) fn without_captures(group: GroupId, key: &'k [u8]) -> Self {
        GroupMatch { group, captures: Captures::default(), key }
    }

    /// The bytes of the capture at `index`, from 0.
    pub fn capture(&self, index: usize) -> Option<&'k [u8]> {
        self.key.get(self.captures.range(index)?)
    }
}

/// A trie of the patterns' literal prefixes.
///
/// The lookup follows the key byte by byte and stops at the first byte that continues no prefix. So
/// the lookup of a key without a group takes one step for each byte that the key shares with a
/// prefix. If several groups match, the first one in the groups file wins.
#[derive(Debug)]
pub(crate) struct Dispatch {
    /// In the order of the file.
    patterns: Arc<[KeyPattern]>,
    /// The group of each pattern.
    ids: Vec<GroupId>,
    /// `nodes[0]` is the root.
    nodes: Arc<[TrieNode]>,
}

#[derive(Debug, Default)]
struct TrieNode {
    children: Vec<(u8, u32)>,
    /// The patterns whose prefix ends here, in the order of the file.
    ending: Vec<u16>,
}

impl Dispatch {
    /// Indexes the patterns of groups. If only their ids are new, it shares the trie.
    pub(crate) fn replaced_by<'p>(&self, groups: impl Iterator<Item = (GroupId, &'p KeyPattern)>) -> Dispatch {
        let (ids, patterns): (Vec<_>, Vec<_>) = groups.unzip();
        if self.patterns.iter().eq(patterns.iter().copied()) {
            return Dispatch { patterns: Arc::clone(&self.patterns), ids, nodes: Arc::clone(&self.nodes) };
        }
        let mut nodes = vec![TrieNode::default()];
        for (place, pattern) in (0..).zip(&patterns) {
            let node = grow(&mut nodes, pattern.prefix());
            nodes[node].ending.push(place);
        }
        Dispatch { patterns: patterns.into_iter().cloned().collect(), ids, nodes: nodes.into() }
    }

    /// The first group whose pattern matches `key`.
    #[inline]
    pub(crate) fn find<'k>(&self, key: &'k [u8]) -> Option<GroupMatch<'k>> {
        let mut best: Option<(u16, Captures)> = None;
        let mut node = &self.nodes[0];
        let mut rest = key.iter();
        loop {
            let limit = best.map_or(u16::MAX, |(place, _)| place);
            best = self.first_of(node, key, limit).or(best);
            let next = rest.next().and_then(|byte| node.child(*byte));
            match next {
                Some(child) => node = &self.nodes[child],
                None => break,
            }
        }
        best.map(|(place, captures)| GroupMatch { group: self.ids[usize::from(place)], captures, key })
    }

    #[inline]
    fn first_of(&self, node: &TrieNode, key: &[u8], below: u16) -> Option<(u16, Captures)> {
        node.ending
            .iter()
            .take_while(|place| **place < below)
            .find_map(|place| Some((*place, self.patterns[usize::from(*place)].matches(key)?)))
    }
}

impl Default for Dispatch {
    fn default() -> Dispatch {
        Dispatch { patterns: Arc::default(), ids: Vec::new(), nodes: Arc::new([TrieNode::default()]) }
    }
}

/// The first bytes that keys with this prefix can have, as a set in which four bytes share a bit.
#[inline]
pub(crate) fn initials(prefix: &[u8]) -> u64 {
    prefix.first().map_or(u64::MAX, |byte| 1 << (byte % 64))
}

/// The node at the end of `prefix`. Missing nodes are added.
fn grow(nodes: &mut Vec<TrieNode>, prefix: &[u8]) -> usize {
    prefix.iter().fold(0, |at, byte| {
        nodes[at].child(*byte).unwrap_or_else(|| {
            let child = nodes.len();
            nodes.push(TrieNode::default());
            nodes[at].children.push((*byte, child as u32));
            child
        })
    })
}

impl TrieNode {
    #[inline]
    fn child(&self, byte: u8) -> Option<usize> {
        self.children.iter().find(|(b, _)| *b == byte).map(|(_, child)| *child as usize)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The id of each group is its index.
    fn indexed(patterns: Vec<KeyPattern>) -> Dispatch {
        Dispatch::default().replaced_by((0..).map(GroupId).zip(&patterns))
    }

    fn dispatch(patterns: &[&str]) -> Dispatch {
        indexed(patterns.iter().map(|text| KeyPattern::parse(text).unwrap()).collect())
    }

    #[test]
    fn the_first_matching_group_in_the_file_wins() {
        let dispatch = dispatch(&["user:{id}:cart", "user:{rest*}", "user:me", "{any}"]);
        let group = |key: &'static str| dispatch.find(key.as_bytes()).map(|found| found.group.0);
        assert_eq!(group("user:7:cart"), Some(0));
        assert_eq!(group("user:7"), Some(1));
        assert_eq!(group("user:me"), Some(1));
        assert_eq!(group("x"), Some(3));
        assert_eq!(group("x:y"), None);
        assert_eq!(group(""), None);
    }

    #[test]
    fn the_initials_of_a_pattern_include_those_of_its_keys() {
        for (pattern, key) in [("user:{id}", "user:7"), ("{any}:cart", "7:cart"), ("é{id}", "é7")] {
            assert_ne!(initials(KeyPattern::parse(pattern).unwrap().prefix()) & initials(key.as_bytes()), 0, "{key}");
        }
        assert_eq!(initials(b"user:") & initials(b"session:7"), 0);
    }

    #[test]
    fn the_same_patterns_can_get_other_ids() {
        let (before, pattern) = (dispatch(&["a:{x}"]), KeyPattern::parse("a:{x}").unwrap());
        let after = before.replaced_by([(GroupId(7), &pattern)].into_iter());
        assert_eq!([before, after].map(|it| it.find(b"a:1").unwrap().group.0), [0, 7]);
    }

    #[test]
    fn a_match_has_the_captures() {
        let dispatch = dispatch(&["a:{x}:{y}"]);
        let found = dispatch.find(b"a:1:22").unwrap();
        assert_eq!((found.capture(0), found.capture(1), found.capture(2)), (Some(&b"1"[..]), Some(&b"22"[..]), None));
    }

    proptest! {
        #[test]
        fn it_finds_the_first_matching_pattern(
            texts in proptest::collection::vec("[ab]{0,3}(\\{x\\}|\\{x\\}:|\\{x\\*\\}|)", 0..8), key in "[ab:]{0,6}"
        ) {
            let patterns: Vec<KeyPattern> = texts.iter().filter_map(|text| KeyPattern::parse(text).ok()).collect();
            let first = patterns.iter().position(|pattern| pattern.matches(key.as_bytes()).is_some());
            let found = indexed(patterns).find(key.as_bytes()).map(|found| found.group.0 as usize);
            prop_assert_eq!(found, first);
        }
    }
}
