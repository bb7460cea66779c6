//! Reads replies. Each value begins with a line, its [`ReplyHead`]. A string's bytes or a
//! collection's elements follow. Nothing here recurses, or allocates for an announced length.

use bytes::{Buf, Bytes};

use crate::number;

const LINE_END: &[u8] = b"\r\n";

/// The first line of a value.
#[derive(Clone, Copy, Debug)]
pub struct ReplyHead<'b> {
    /// The byte that names the type, such as `$`.
    pub kind: u8,
    pub text: &'b [u8],
}

impl<'b> ReplyHead<'b> {
    /// `None` unless `line` has a type and a line end.
    #[inline]
    pub fn of(line: &'b [u8]) -> Option<Self> {
        let (&kind, text) = line.strip_suffix(LINE_END)?.split_first()?;
        Some(ReplyHead { kind, text })
    }

    /// Takes a head, and the string that follows it, if any. `None` if they are incomplete.
    #[inline]
    pub fn take(bytes: &mut &'b [u8]) -> Option<(Self, Option<&'b [u8]>)> {
        let head = ReplyHead::of(bytes.split_off(..=bytes.iter().position(|byte| *byte == b'\n')?)?)?;
        let Some(length) = head.string_length() else { return Some((head, None)) };
        Some((head, Some(&bytes.split_off(..length + LINE_END.len())?[..length])))
    }

    #[inline]
    pub fn number(self) -> Option<i64> {
        number::canonical(self.text)
    }

    /// The length of the string that follows, without its line end.
    #[inline]
    pub fn string_length(self) -> Option<usize> {
        matches!(self.kind, b'$' | b'=' | b'!').then(|| self.count())?
    }

    /// The number of values that follow as parts of this one.
    pub fn elements(self) -> usize {
        match (self.kind, self.count().unwrap_or(0)) {
            (b'*' | b'~' | b'>', count) => count,
            (b'%', pairs) => 2 * pairs,
            // Attributes precede the value that they belong to.
            (b'|', pairs) => 2 * pairs + 1,
            _ => 0,
        }
    }

    fn count(self) -> Option<usize> {
        self.number()?.try_into().ok()
    }
}

/// Takes one reply of any type, as raw RESP.
pub fn take_reply(content: &mut Bytes) -> Option<Bytes> {
    let (mut rest, mut left) = (&content[..], 1_usize);
    while left > 0 {
        left = (left - 1).checked_add(ReplyHead::take(&mut rest)?.0.elements())?;
    }
    Some(content.split_to(content.len() - rest.len()))
}

/// Takes a line with a number, such as `:7` or `*2`.
pub fn take_number(content: &mut Bytes, kind: u8) -> Option<i64> {
    let end = content.iter().position(|byte| *byte == b'\n')? + 1;
    let number = ReplyHead::of(&content[..end]).filter(|head| head.kind == kind).and_then(ReplyHead::number);
    content.advance(end);
    number
}

/// The elements of an array of bulk strings.
pub fn bulks(mut content: Bytes) -> Option<Vec<Bytes>> {
    let (count, mut rest) = (take_number(&mut content, b'*')?, &content[..]);
    (0..count).map(|_| Some(content.slice_ref(ReplyHead::take(&mut rest)?.1?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_of_any_type_are_taken_one_by_one() {
        let replies = [
            "+OK\r\n",
            "$-1\r\n",
            "*2\r\n*1\r\n:1\r\n$2\r\n\r\n\r\n",
            "%1\r\n+a\r\n*0\r\n",
            "_\r\n",
            "|1\r\n+a\r\n+b\r\n,1.5\r\n",
        ];
        let mut content = Bytes::from(replies.concat());
        for reply in replies {
            assert_eq!(take_reply(&mut content).expect("a whole reply"), reply);
        }
        assert_eq!(take_reply(&mut content), None);
        assert_eq!(take_reply(&mut Bytes::from_static(b"*2\r\n:1\r\n")), None, "an element is missing");
    }

    proptest::proptest! {
        #[test]
        fn a_reply_ends_at_its_last_byte(text in r"([*$%|:+](-1|[0-3]|9223372036854775807|a)?\r?\n){0,12}") {
            let _no_panic = bulks(text.clone().into());
            if let Some(reply) = take_reply(&mut text.into()) {
                assert_eq!(take_reply(&mut reply.slice(..reply.len() - 1)), None);
                assert_eq!(take_reply(&mut reply.clone()), Some(reply));
            }
        }
    }
}
