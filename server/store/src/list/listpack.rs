//! Sizes in a listpack, Redis' format of small lists. They decide the result of `OBJECT ENCODING`.

use crate::integer::parse_integer;

/// The bytes of an empty listpack.
pub(super) const HEADER: usize = 7;

/// The bytes that an element takes: its type and content, and then the length of these.
#[inline]
pub(super) fn size_of(element: &[u8]) -> usize {
    let content = match (parse_integer(element), element.len()) {
        (Some(0..128), _) => 1,
        (Some(-4096..4096), _) => 2,
        (Some(-0x8000..0x8000), _) => 3,
        (Some(-0x80_0000..0x80_0000), _) => 4,
        (Some(-0x8000_0000..0x8000_0000), _) => 5,
        (Some(_), _) => 9,
        (None, len @ ..64) => 1 + len,
        (None, len @ ..4096) => 2 + len,
        (None, len) => 5 + len,
    };
    content + content.ilog2() as usize / 7 + 1
}

pub(super) fn size_of_all<'e>(elements: impl Iterator<Item = &'e [u8]>) -> usize {
    elements.map(size_of).sum()
}
