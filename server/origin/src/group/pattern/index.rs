//! Finds the patterns that cover another one, without comparing it with all of them.

use foldhash::HashMap;

use super::KeyPattern;

/// Patterns by their prefixes, each with its place.
pub struct PatternIndex<'p>(HashMap<&'p [u8], Vec<(usize, &'p KeyPattern)>>);

impl<'p> PatternIndex<'p> {
    pub fn new(patterns: impl IntoIterator<Item = &'p KeyPattern>) -> Self {
        let mut by_prefix: HashMap<_, Vec<_>> = HashMap::default();
        for (place, pattern) in patterns.into_iter().enumerate() {
            by_prefix.entry(pattern.prefix()).or_default().push((place, pattern));
        }
        PatternIndex(by_prefix)
    }

    /// The place of the first pattern that [covers](KeyPattern::covers) `other`.
    pub fn first_covering(&self, other: &KeyPattern) -> Option<usize> {
        let sample = other.sample(b"\x01");
        let candidates = (0..=sample.len()).filter_map(|length| self.0.get(&sample[..length]));
        candidates
            .filter_map(|all| all.iter().find(|(_, pattern)| pattern.covers(other)))
            .map(|(place, _)| *place)
            .min()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_finds_the_first_covering_pattern(
            texts in proptest::collection::vec("[ab:\\[]{0,3}(\\{x\\}|\\{x\\}:a|\\{x\\*\\}|\\{\\[x\\]\\}|)", 0..8)
        ) {
            let patterns: Vec<KeyPattern> = texts.iter().filter_map(|text| KeyPattern::parse(text).ok()).collect();
            let index = PatternIndex::new(&patterns);
            for other in &patterns {
                prop_assert_eq!(index.first_covering(other), patterns.iter().position(|it| it.covers(other)));
            }
        }
    }
}
