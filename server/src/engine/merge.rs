//! Merges the replies to the parts of a request into one reply.

use bytes::{Buf, Bytes};
use forebay_resp::Reply;

use super::forward;
use crate::call::spec::Merge;
use crate::error::CommandError;

/// The replies of the parts so far.
pub(super) enum Merged {
    /// One element for each key.
    Elements(Vec<Bytes>),
    /// The elements of all parts, in the order in which the parts were added.
    Appended {
        count: i64,
        elements: Vec<Bytes>,
    },
    Sum(i64),
    Least(i64),
    /// The last status.
    AllOk(Option<Bytes>),
}

impl Merged {
    pub(super) fn of(merge: Merge, keys: usize) -> Merged {
        match merge {
            Merge::Elements => Merged::Elements(vec![Bytes::new(); keys]),
            Merge::Append => Merged::Appended { count: 0, elements: Vec::new() },
            Merge::Sum => Merged::Sum(0),
            Merge::Least => Merged::Least(i64::MAX),
            // `Any` and `Scan` write their replies themselves, so this value is never used for
            // them.
            Merge::AllOk | Merge::Any | Merge::Scan => Merged::AllOk(None),
        }
    }

    /// Merges in the reply of one part. `keys` identifies the part's keys by their indexes among
    /// the request's keys.
    ///
    /// # Errors
    /// When the reply is an error, or does not have the form of the command's replies.
    pub(super) fn add(&mut self, keys: &[usize], mut content: Bytes) -> Result<(), CommandError> {
        forward::error_in(&content)?;
        let understood = match self {
            Merged::AllOk(status) => status.insert(content).first() == Some(&b'+'),
            Merged::Least(least) => number(&mut content, b':').map(|part| *least = part.min(*least)).is_some(),
            Merged::Appended { count, elements } => {
                let more = number(&mut content, b'*');
                elements.push(content);
                more.map(|more| *count += more).is_some()
            }
            Merged::Sum(sum) => number(&mut content, b':').map(|part| *sum += part).is_some(),
            Merged::Elements(elements) => {
                number(&mut content, b'*') == Some(keys.len() as i64)
                    && keys.iter().all(|&key| take_reply(&mut content).map(|found| elements[key] = found).is_some())
            }
        };
        understood.then_some(()).ok_or_else(unexpected_reply)
    }

    pub(super) fn write(self, reply: &mut Reply) {
        match self {
            Merged::AllOk(None) => reply.ok(),
            Merged::AllOk(Some(status)) => forward::conclude(reply, status),
            Merged::Sum(number) | Merged::Least(number) => reply.integer(number),
            Merged::Appended { count, elements } => {
                reply.array(usize::try_from(count).unwrap_or_default());
                elements.into_iter().for_each(|part| forward::conclude(reply, part));
            }
            Merged::Elements(elements) => {
                reply.array(elements.len());
                elements.into_iter().for_each(|element| forward::conclude(reply, element));
            }
        }
    }
}

/// The error for a part's reply of an unexpected form.
pub(super) fn unexpected_reply() -> CommandError {
    CommandError::text("ERR a node has sent an unexpected reply to a part of this request")
}

/// Takes a line with a number, such as `:7` or `*2`.
pub fn number(content: &mut Bytes, kind: u8) -> Option<i64> {
    let end = content.windows(2).position(|window| window == b"\r\n")?;
    let line = content.split_to(end);
    content.advance(2);
    let (first, digits) = line.split_first()?;
    if *first != kind {
        return None;
    }
    forebay_store::parse_integer(digits)
}

/// The elements of an array of bulk strings.
pub fn bulks(mut content: Bytes) -> Option<Vec<Bytes>> {
    let count = number(&mut content, b'*')?;
    let bulk = |_| {
        let mut element = take_reply(&mut content)?;
        let length = usize::try_from(number(&mut element, b'$')?).ok()?;
        Some(element.split_to(length))
    };
    (0..count).map(bulk).collect()
}

/// Takes one reply of any type, as raw RESP.
pub fn take_reply(content: &mut Bytes) -> Option<Bytes> {
    let (mut end, mut left) = (0, 1usize);
    while left > 0 {
        let rest = content.get(end..)?;
        let line = rest.windows(2).position(|window| window == b"\r\n")?;
        end += line + 2;
        left -= 1;
        let count = || usize::try_from(forebay_store::parse_integer(&rest[1..line])?).ok();
        match rest.first()? {
            b'$' | b'=' | b'!' => end += count().map_or(0, |length| length + 2),
            b'*' | b'~' | b'>' => left += count().unwrap_or(0),
            b'%' => left += 2 * count()?,
            // The attributes stand before the reply that they belong to.
            b'|' => left += 2 * count()? + 1,
            _ => {}
        }
    }
    (end <= content.len()).then(|| content.split_to(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_are_merged_in_the_order_of_the_keys() {
        let mut merged = Merged::of(Merge::Elements, 3);
        merged.add(&[2, 0], Bytes::from_static(b"*2\r\n$1\r\nc\r\n$-1\r\n")).expect("understood");
        merged.add(&[1], Bytes::from_static(b"*1\r\n$3\r\nb\r\n\r\n")).expect("understood");
        let mut reply = Reply::new();
        merged.write(&mut reply);
        assert_eq!(&reply.copy_to_bytes(reply.remaining())[..], b"*3\r\n$-1\r\n$3\r\nb\r\n\r\n$1\r\nc\r\n");
    }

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

    #[test]
    fn sums_of_parts_are_added_and_their_errors_are_returned() {
        let mut merged = Merged::of(Merge::Sum, 3);
        merged.add(&[0, 2], Bytes::from_static(b":2\r\n")).expect("understood");
        merged.add(&[1], Bytes::from_static(b":1\r\n")).expect("understood");
        assert!(merged.add(&[1], Bytes::from_static(b"-OOM no\r\n")).is_err_and(|error| error.to_string() == "OOM no"));
        assert!(merged.add(&[1], Bytes::from_static(b"+OK\r\n")).is_err());
        let mut reply = Reply::new();
        merged.write(&mut reply);
        assert_eq!(&reply.copy_to_bytes(reply.remaining())[..], b":3\r\n");
    }
}
