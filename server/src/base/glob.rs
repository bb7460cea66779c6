//! Glob patterns, for `KEYS`, `PSUBSCRIBE`, `SCAN … MATCH` and `CONFIG GET`.
//!
//! `?` matches any byte, and `*` any number of bytes. `[a-f]` matches a byte in a class, and
//! `[^a-f]` a byte outside it. A backslash makes the next byte literal. Malformed patterns and
//! special cases match as in Redis:
//!
//! - The empty text matches only the empty pattern, not `*`.
//! - A class without its `]` extends to the end of the pattern. A backslash at the end is literal.
//! - The ends of a range may be in any order.
//!
//! Bytes are compared as unsigned numbers, as Redis does on ARM. On x86, Redis reads bytes from
//! 0x80 on as negative numbers in ranges.

/// The most runs of `*` in a pattern, not counting one at its end. A pattern with more of them
/// matches nothing, as in Redis.
const MAX_STARS: usize = 1000;

/// True if `pattern` matches all of `text`. The time is at most proportional to the product of
/// their lengths. After a mismatch, only the last `*` has to match more bytes, because the match of
/// everything before it remains valid.
pub(crate) fn matches(pattern: &[u8], text: &[u8]) -> bool {
    if text.is_empty() {
        return pattern.is_empty();
    }
    let mut pattern = pattern;
    let mut rest = text;
    let mut last_star: Option<Star<'_>> = None;
    let mut stars = 0;
    while !rest.is_empty() {
        if pattern.starts_with(b"*") {
            pattern = without_stars(pattern);
            if pattern.is_empty() {
                return true;
            }
            stars += 1;
            if stars > MAX_STARS {
                return false;
            }
            last_star = Some(Star { pattern, rest });
        } else if let Some(after) = match_one(pattern, rest[0]) {
            pattern = after;
            rest = &rest[1..];
        } else if let Some(star) = &mut last_star {
            star.rest = &star.rest[1..];
            (pattern, rest) = (star.pattern, star.rest);
        } else {
            return false;
        }
    }
    without_stars(pattern).is_empty()
}

/// The pattern after the run of `*` at its start.
fn without_stars(pattern: &[u8]) -> &[u8] {
    let stars = pattern.iter().take_while(|&&byte| byte == b'*').count();
    &pattern[stars..]
}

/// The last `*` that was reached. It matches no bytes at first, and one more after each mismatch.
struct Star<'a> {
    /// The pattern after it.
    pattern: &'a [u8],
    /// The text after the bytes that it matches.
    rest: &'a [u8],
}

/// The rest of the pattern, if its first element matches `byte`. That element must not be a `*`.
fn match_one(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', after @ ..] => Some(after),
        [b'[', b'^', class @ ..] => class_after(class, byte, false),
        [b'[', class @ ..] => class_after(class, byte, true),
        [b'\\', literal, after @ ..] | [literal, after @ ..] => (*literal == byte).then_some(after),
    }
}

/// The rest of the pattern after a class. With `wanted`, `None` if the class lacks `byte`. Without
/// it, `None` if the class contains `byte`.
fn class_after(class: &[u8], byte: u8, wanted: bool) -> Option<&[u8]> {
    let mut class = class;
    let mut contains = false;
    loop {
        class = match class {
            [] => break,
            [b'\\', literal, after @ ..] => {
                contains |= *literal == byte;
                after
            }
            [b']', after @ ..] => {
                class = after;
                break;
            }
            [start, b'-', end, after @ ..] => {
                contains |= (*start.min(end)..=*start.max(end)).contains(&byte);
                after
            }
            [literal, after @ ..] => {
                contains |= *literal == byte;
                after
            }
        };
    }
    (contains == wanted).then_some(class)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The expected results come from redis-server 7.0.15.
    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text, matched) in [
            ("", "", true),
            ("*", "", false),
            ("**", "", false),
            ("?", "", false),
            ("", "a", false),
            ("*", "a", true),
            ("a**", "a", true),
            ("a?", "a", false),
            ("?*", "a", true),
            ("*?", "abc", true),
            ("h?llo", "hello", true),
            ("h*llo", "heeeello", true),
            ("h*llo", "hllo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("[a-c]", "b", true),
            ("[c-a]", "b", true),
            ("[a-]", "a", true),
            ("[a-]", "-", false),
            ("[a-]", "]", true),
            ("[]", "a", false),
            ("[]a]", "a]", false),
            ("[^]", "a", true),
            ("[", "[", false),
            ("[^", "a", true),
            ("[a", "a", true),
            ("[ab", "b", true),
            ("[\\]]", "]", true),
            ("[\\", "\\", true),
            ("[a\\-z]", "-", true),
            ("[a\\-z]", "c", false),
            ("\\", "\\", true),
            ("a\\", "a\\", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("\\a", "a", true),
            ("*a*b", "xaxxb", true),
            ("*a*b", "xbxxa", false),
            ("*aab", "aaaab", true),
            ("foo*bar*", "foobarbaz", true),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), matched, "{pattern:?} and {text:?}");
        }
    }

    #[test]
    fn bytes_are_unsigned() {
        assert!(matches(b"[\x00-\xff]", b"\x80"));
        assert!(!matches(b"[\x7f-\xff]", b"\x00"));
    }

    /// The text can be divided among the stars in countless ways, and all of them fail at its end.
    #[test]
    fn many_stars_do_not_take_exponential_time() {
        let text = vec![b'a'; 5_000];
        let mut pattern = b"a*".repeat(MAX_STARS);
        pattern.push(b'b');
        assert!(!matches(&pattern, &text));
        pattern.pop();
        assert!(matches(&pattern, &text));
    }

    #[test]
    fn a_pattern_with_too_many_stars_matches_nothing() {
        let text = vec![b'a'; MAX_STARS + 1];
        assert!(matches(&b"*?".repeat(MAX_STARS), &text));
        assert!(!matches(&b"*?".repeat(MAX_STARS + 1), &text));
        assert!(matches(&b"*".repeat(MAX_STARS + 1), &text));
    }

    /// A simple model of [`matches`], for a pattern that is split into its elements. It tries every
    /// length for every star.
    fn model_matches(elements: &[Element], text: &[u8]) -> bool {
        match (elements, text) {
            ([], text) => text.is_empty(),
            ([Element::Star, rest @ ..], text) => (0..=text.len()).any(|taken| model_matches(rest, &text[taken..])),
            ([one, rest @ ..], [byte, text @ ..]) => one.contains(*byte) && model_matches(rest, text),
            (_, []) => false,
        }
    }

    #[derive(Clone, Debug)]
    enum Element {
        Star,
        Any,
        Literal(u8),
        Class { negated: bool, members: Vec<u8>, range: Option<(u8, u8)> },
    }

    impl Element {
        fn contains(&self, byte: u8) -> bool {
            match self {
                Element::Star => unreachable!("a star is no single byte"),
                Element::Any => true,
                Element::Literal(literal) => *literal == byte,
                Element::Class { negated, members, range } => {
                    let ranged = range.is_some_and(|(a, b)| (a.min(b)..=a.max(b)).contains(&byte));
                    (members.contains(&byte) || ranged) != *negated
                }
            }
        }

        fn write(&self, pattern: &mut Vec<u8>) {
            match self {
                Element::Star => pattern.push(b'*'),
                Element::Any => pattern.push(b'?'),
                Element::Literal(byte) => pattern.extend([b'\\', *byte]),
                Element::Class { negated, members, range } => {
                    pattern.extend_from_slice(if *negated { b"[^" } else { b"[" });
                    members.iter().for_each(|member| pattern.extend([b'\\', *member]));
                    if let Some((start, end)) = range {
                        pattern.extend([*start, b'-', *end]);
                    }
                    pattern.push(b']');
                }
            }
        }
    }

    fn element() -> impl Strategy<Value = Element> {
        let byte = || b'a'..=b'd';
        let class = (any::<bool>(), prop::collection::vec(byte(), 0..3), prop::option::of((byte(), byte())));
        prop_oneof![
            2 => Just(Element::Star),
            1 => Just(Element::Any),
            4 => byte().prop_map(Element::Literal),
            1 => class.prop_map(|(negated, members, range)| Element::Class { negated, members, range }),
        ]
    }

    proptest! {
        #[test]
        fn matching_agrees_with_the_model(
            elements in prop::collection::vec(element(), 0..8),
            text in prop::collection::vec(b'a'..=b'd', 1..12),
        ) {
            let mut pattern = Vec::new();
            elements.iter().for_each(|element| element.write(&mut pattern));
            prop_assert_eq!(matches(&pattern, &text), model_matches(&elements, &text));
        }

        #[test]
        fn no_pattern_panics(pattern: Vec<u8>, text: Vec<u8>) {
            let _ = matches(&pattern, &text);
        }
    }
}
