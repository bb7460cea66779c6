//! Decides whether two patterns may have a key in common.

use std::collections::BTreeSet;

use super::{KeyPattern, SEPARATOR};

/// The bytes that one place of a pattern accepts.
#[derive(Clone, Copy, PartialEq)]
enum Class {
    Byte(u8),
    Capture,
    Rest,
}

impl KeyPattern {
    /// False only if no key matches both patterns.
    pub fn may_overlap(&self, other: &KeyPattern) -> bool {
        if self.prefix.iter().zip(&other.prefix).any(|(one, other)| one != other) {
            return false;
        }
        let (own, others) = (self.classes(), other.classes());
        let (mut open, mut seen) = (vec![(0, 0)], BTreeSet::new());
        while let Some((here, there)) = open.pop() {
            match (own.get(here), others.get(there)) {
                (None, None) => return true,
                (Some(one), Some(other)) if one.meets(*other) && seen.insert((here, there)) => {
                    open.push((here + 1, there + 1));
                    open.extend(one.repeats().then_some((here, there + 1)));
                    open.extend(other.repeats().then_some((here + 1, there)));
                }
                _ => {}
            }
        }
        false
    }

    fn classes(&self) -> Vec<Class> {
        let mut classes = Vec::from_iter(self.prefix.iter().copied().map(Class::Byte));
        if self.is_array {
            return [classes, vec![Class::Byte(b'['), Class::Rest]].concat();
        }
        for capture in &self.captures {
            classes.push(if capture.takes_rest { Class::Rest } else { Class::Capture });
            classes.extend(capture.until.iter().copied().map(Class::Byte));
        }
        classes
    }
}

impl Class {
    fn meets(self, other: Class) -> bool {
        match (self, other) {
            (Class::Byte(one), Class::Byte(other)) => one == other,
            (Class::Byte(byte), Class::Capture) | (Class::Capture, Class::Byte(byte)) => byte != SEPARATOR,
            _ => true,
        }
    }

    fn repeats(self) -> bool {
        !matches!(self, Class::Byte(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_overlap_if_one_key_can_match_both() {
        for (one, other, overlaps) in [
            ("pet:{id}", "pet:1{id}", true),
            ("q:{id}:{n}", "q:{[at]}", true),
            ("a:{x}:b", "a:c:{y}", true),
            ("a:{x*}", "a:b:c", true),
            ("a:{x}", "a:{x}:b", false),
            ("a:{[x]}", "a:v2:{[x]}", false),
            ("a:{x}", "a2:{x}", false),
        ] {
            let [one, other] = [one, other].map(|text| KeyPattern::parse(text).unwrap());
            assert_eq!([one.may_overlap(&other), other.may_overlap(&one)], [overlaps; 2], "{one} and {other}");
        }
    }
}
