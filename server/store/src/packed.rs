//! A sequence of byte strings (items) in one buffer that can be read from both ends.
//!
//! ```text
//! link item link item … item link
//! ```
//!
//! A *link* is the XOR of the lengths of the two items beside it. At both ends, the missing item
//! counts as 0. A reader knows the length of the item that it has just passed, so the link gives it
//! the length of the next one, in either direction. So a short item needs one byte for its length,
//! and not one on each side. An empty sequence has no bytes, or one link.
//!
//! Lists use this format, and small sorted sets, because they are read in both directions. The
//! format in [`crate::compact`] is simpler, but can only be read forwards.

use std::ops::Range;

use crate::compact::Buffer;

/// Iterates over the items, from either end.
#[derive(Clone, Copy, Default)]
pub(crate) struct Packed<'a> {
    /// From the link before the first item that is left, to the link behind the last one.
    bytes: &'a [u8],
    /// The length of the item before `bytes`.
    before: usize,
    /// The length of the item behind `bytes`.
    behind: usize,
}

/// The place of a link: before an item, or at the end of the sequence.
#[derive(Clone, Copy)]
pub(crate) struct Boundary {
    offset: usize,
    /// The length of the item before the link.
    before: usize,
}

impl<'a> Packed<'a> {
    /// `bytes` must be a complete sequence.
    #[inline]
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Packed { bytes, before: 0, behind: 0 }
    }

    /// The items behind a boundary of a complete sequence.
    #[inline]
    pub(crate) fn behind(bytes: &'a [u8], from: Boundary) -> Self {
        Packed { bytes: &bytes[from.offset..], before: from.before, behind: 0 }
    }

    /// The items between two boundaries of a complete sequence.
    #[inline]
    pub(crate) fn between(bytes: &'a [u8], between: Range<Boundary>) -> Self {
        let (end, behind) = between.end.next_item(bytes);
        Packed { bytes: &bytes[between.start.offset..end], before: between.start.before, behind }
    }

    /// The boundary before the next item. The iterator must reach to the end of `bytes`.
    #[inline]
    pub(crate) fn boundary_in(&self, bytes: &[u8]) -> Boundary {
        Boundary { offset: bytes.len() - self.bytes.len(), before: self.before }
    }
}

impl<'a> Iterator for Packed<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let (link, rest) = split_first_link(self.bytes).filter(|(_, rest)| !rest.is_empty())?;
        let item;
        (item, self.bytes) = rest.split_at(self.before ^ link);
        self.before = item.len();
        Some(item)
    }
}

impl DoubleEndedIterator for Packed<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let (rest, link) = split_last_link(self.bytes).filter(|(rest, _)| !rest.is_empty())?;
        let item;
        (self.bytes, item) = rest.split_at(rest.len() - (self.behind ^ link));
        self.behind = item.len();
        Some(item)
    }
}

impl Boundary {
    /// The boundary before the first item.
    pub(crate) const FIRST: Boundary = Boundary { offset: 0, before: 0 };

    /// The boundary before item `at` of a sequence of `count` items. For `at == count`, the one at
    /// the end. The search begins at the nearer end.
    #[inline]
    pub(crate) fn at(bytes: &[u8], count: usize, at: usize) -> Boundary {
        let mut items = Packed::new(bytes);
        if at <= count / 2 {
            items.by_ref().take(at).for_each(drop);
            return items.boundary_in(bytes);
        }
        items.by_ref().rev().take(count - at).for_each(drop);
        let (rest, link) = split_last_link(items.bytes).expect("the sequence has items");
        Boundary { offset: rest.len(), before: items.behind ^ link }
    }

    /// The boundaries around the items with these numbers, in a sequence of `count` items.
    #[inline]
    pub(crate) fn around(bytes: &[u8], count: usize, items: Range<usize>) -> Range<Boundary> {
        let start = Boundary::at(bytes, count, items.start);
        if count - items.end < items.len() {
            return start..Boundary::at(bytes, count, items.end);
        }
        let mut rest = Packed::behind(bytes, start);
        rest.by_ref().take(items.len()).for_each(drop);
        start..rest.boundary_in(bytes)
    }

    /// The offset and the length of the item behind the link. At the end, the length is 0.
    #[inline]
    fn next_item(self, bytes: &[u8]) -> (usize, usize) {
        let (link, rest) = split_first_link(&bytes[self.offset..]).unwrap_or_default();
        (bytes.len() - rest.len(), self.before ^ link)
    }
}

/// Replaces the items between two boundaries by one item, which has two parts. The sequence begins
/// at byte `start` of the buffer.
pub(crate) fn put(buffer: &mut impl Buffer, start: usize, between: Range<Boundary>, item: [&[u8]; 2]) {
    let (end, behind) = between.end.next_item(&buffer.bytes()[start..]);
    let len = item[0].len() + item[1].len();
    let links = [Link::new(between.start.before ^ len), Link::new(len ^ behind)];
    buffer.splice(start + between.start.offset..start + end, &[links[0].bytes(), item[0], item[1], links[1].bytes()]);
}

/// Removes the items between two boundaries. The sequence begins at byte `start` of the buffer.
pub(crate) fn remove(buffer: &mut impl Buffer, start: usize, between: Range<Boundary>) {
    let (end, behind) = between.end.next_item(&buffer.bytes()[start..]);
    let link = Link::new(between.start.before ^ behind);
    buffer.splice(start + between.start.offset..start + end, &[link.bytes()]);
}

/// About the number of bytes by which a sequence grows with this item. The exact number depends on
/// the item's neighbours.
#[inline]
pub(crate) fn packed_len(item: &[u8]) -> usize {
    item.len() + Link::new(item.len()).len
}

/// A link below this number is one byte. A larger one is a `u16` between two of these bytes.
const TWO_BYTES: u8 = 0xfe;
/// Stands before and behind a link that is a `u32`.
const FOUR_BYTES: u8 = 0xff;

/// An encoded link.
struct Link {
    bytes: [u8; 6],
    len: usize,
}

impl Link {
    #[inline]
    fn new(link: usize) -> Link {
        let number = u32::try_from(link).expect("an item is far shorter than 4 GiB");
        match number.to_le_bytes() {
            [low, 0, 0, 0] if low < TWO_BYTES => Link { bytes: [low, 0, 0, 0, 0, 0], len: 1 },
            [low, high, 0, 0] => Link { bytes: [TWO_BYTES, low, high, TWO_BYTES, 0, 0], len: 4 },
            [a, b, c, d] => Link { bytes: [FOUR_BYTES, a, b, c, d, FOUR_BYTES], len: 6 },
        }
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

#[inline]
fn split_first_link(bytes: &[u8]) -> Option<(usize, &[u8])> {
    match *bytes {
        [link @ ..TWO_BYTES, ref rest @ ..] => Some((usize::from(link), rest)),
        [TWO_BYTES, low, high, _, ref rest @ ..] => Some((usize::from(u16::from_le_bytes([low, high])), rest)),
        [_, a, b, c, d, _, ref rest @ ..] => Some((u32::from_le_bytes([a, b, c, d]) as usize, rest)),
        _ => None,
    }
}

#[inline]
fn split_last_link(bytes: &[u8]) -> Option<(&[u8], usize)> {
    match *bytes {
        [ref rest @ .., link @ ..TWO_BYTES] => Some((rest, usize::from(link))),
        [ref rest @ .., _, low, high, TWO_BYTES] => Some((rest, usize::from(u16::from_le_bytes([low, high])))),
        [ref rest @ .., _, a, b, c, d, _] => Some((rest, u32::from_le_bytes([a, b, c, d]) as usize)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::sample::Index;

    /// Items with links of all sizes. Their bytes look like the marks of long links.
    fn items() -> impl Strategy<Value = Vec<u8>> {
        let len = prop_oneof![8 => 0..4usize, 8 => 250..260usize, 1 => 65_530..65_540usize];
        (len, TWO_BYTES - 1..=FOUR_BYTES).prop_map(|(len, byte)| vec![byte; len])
    }

    fn range_of(ends: [Index; 2], count: usize) -> Range<usize> {
        let [first, second] = ends.map(|end| end.index(count + 1));
        first.min(second)..first.max(second)
    }

    proptest! {
        #[test]
        fn a_sequence_agrees_with_a_vector_and_can_be_read_from_both_ends(
            edits in prop::collection::vec((any::<[Index; 2]>(), prop::option::weighted(0.8, items()), 0..4u8), 0..30),
            read: [Index; 2],
            ends: Vec<bool>,
        ) {
            let (mut bytes, mut model) = (Vec::new(), Vec::<Vec<u8>>::new());
            for (place, item, chance) in edits {
                let mut range = range_of(place, model.len());
                if chance > 0 && item.is_some() {
                    range.end = range.start;
                }
                let between = Boundary::around(&bytes, model.len(), range.clone());
                match &item {
                    Some(item) => put(&mut bytes, 0, between, [&item[..item.len() / 2], &item[item.len() / 2..]]),
                    None => remove(&mut bytes, 0, between),
                }
                model.splice(range, item);
                prop_assert!(Packed::new(&bytes).eq(model.iter().map(Vec::as_slice)));
            }
            let range = range_of(read, model.len());
            let rest = Packed::behind(&bytes, Boundary::at(&bytes, model.len(), range.start));
            prop_assert!(rest.eq(model[range.start..].iter().map(Vec::as_slice)));
            let mut items = Packed::between(&bytes, Boundary::around(&bytes, model.len(), range.clone()));
            let mut expected = model[range].iter().map(Vec::as_slice);
            for from_front in ends {
                let (found, wanted) = if from_front {
                    (items.next(), expected.next())
                } else {
                    (items.next_back(), expected.next_back())
                };
                prop_assert_eq!(found, wanted);
            }
            prop_assert!(items.eq(expected));
        }
    }

    #[test]
    fn a_short_item_needs_one_byte_for_its_length() {
        let mut bytes = Vec::new();
        for count in 0..100 {
            let end = Boundary::around(&bytes, count, count..count);
            put(&mut bytes, 0, end, [&[7; 16], &[]]);
        }
        assert_eq!(bytes.len(), 100 * 17 + 1);
    }
}
