//! Bytes that wait to be written: one buffer of text, with large shared values linked in between.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

/// Shared values of at least this many bytes are linked into the output. Copying a smaller one is
/// cheaper than keeping it alive and writing it as a slice of its own.
pub const LINK_MIN: usize = 16 * 1024;

/// [`Output::advance`] moves the rest of the buffer to its front only if at least this many bytes
/// have been written out.
const COMPACT_MIN: usize = 64 * 1024;

#[derive(Debug, Default)]
pub(crate) struct Output {
    text: Vec<u8>,
    /// Bytes at the front of `text` that have been written out.
    written: usize,
    links: VecDeque<Link>,
    /// Unwritten bytes in `links`.
    linked: usize,
    /// Bytes that have been removed from the front of `text`. A mark counts them too, so that it
    /// stays valid.
    dropped_text: u64,
    /// Links that have been removed from the front of `links`.
    dropped_links: u64,
    /// The beginnings of the messages that answer no request. In RESP2 they look like replies.
    messages: Vec<Mark>,
}

/// A shared value that belongs at offset `at` of `text`.
#[derive(Debug)]
struct Link {
    at: usize,
    value: Bytes,
}

/// A position in a [`Reply`](crate::Reply), for [`rewind`](crate::Reply::rewind). The default is its start.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    text: u64,
    links: u64,
}

impl Output {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.text.len() - self.written + self.linked
    }

    /// The buffer to append to. The caller must not remove bytes from it.
    #[inline]
    pub(crate) fn text(&mut self) -> &mut Vec<u8> {
        &mut self.text
    }

    /// Appends `value`: a copy of a small one, a link to a large one.
    #[inline]
    pub(crate) fn link(&mut self, value: Bytes) {
        if value.len() < LINK_MIN {
            return self.text.extend_from_slice(&value);
        }
        self.linked += value.len();
        self.links.push_back(Link { at: self.text.len(), value });
    }

    #[inline]
    pub(crate) fn buffered(&self) -> usize {
        self.text.len()
    }

    pub(crate) fn detach(&mut self, mark: Mark) -> usize {
        let marked = mark.text.saturating_sub(self.dropped_text) as usize;
        let start = marked.max(self.written).max(self.links.back().map_or(0, |link| link.at));
        let piece = Bytes::copy_from_slice(&self.text[start..]);
        let len = piece.len();
        self.text.truncate(start);
        self.link(piece);
        len
    }

    pub(crate) fn clear(&mut self) {
        self.dropped_text += self.text.len() as u64;
        self.dropped_links += self.links.len() as u64;
        self.text.clear();
        self.written = 0;
        self.links.clear();
        self.linked = 0;
        self.messages.clear();
    }

    #[inline]
    pub(crate) fn mark(&self) -> Mark {
        Mark { text: self.dropped_text + self.text.len() as u64, links: self.dropped_links + self.links.len() as u64 }
    }

    /// Takes the whole output. Marks of the output stay valid.
    pub(crate) fn take_all(&mut self) -> Output {
        let Mark { text, links } = self.mark();
        std::mem::replace(self, Output { dropped_text: text, dropped_links: links, ..Output::default() })
    }

    /// Notes that a message begins at the end of the output.
    pub(crate) fn begin_message(&mut self) {
        self.messages.push(self.mark());
    }

    /// True if the first unwritten byte begins a message.
    pub(crate) fn is_at_message(&self) -> bool {
        let at = Mark { text: self.dropped_text + self.written as u64, links: self.dropped_links };
        self.messages.binary_search(&at).is_ok()
    }

    pub(crate) fn rewind(&mut self, mark: Mark) {
        self.messages.truncate(self.messages.partition_point(|message| *message < mark));
        let links = mark.links.saturating_sub(self.dropped_links) as usize;
        for link in self.links.drain(links.min(self.links.len())..) {
            self.linked -= link.value.len();
        }
        let text = mark.text.saturating_sub(self.dropped_text) as usize;
        self.text.truncate(text.max(self.written));
    }

    /// The unwritten bytes in order, in slices that are not empty.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(self.written).chain(self.links.iter().map(|link| link.at));
        let ends = self.links.iter().map(|link| link.at).chain(std::iter::once(self.text.len()));
        let values = self.links.iter().map(|link| &link.value[..]).chain(std::iter::once(&[][..]));
        starts
            .zip(ends)
            .zip(values)
            .flat_map(|((start, end), value)| [&self.text[start..end], value])
            .filter(|chunk| !chunk.is_empty())
    }

    /// Takes all unwritten bytes, in order. Linked values are not copied.
    pub(crate) fn take_parts(&mut self) -> Vec<Bytes> {
        let mut parts = Vec::with_capacity(2 * self.links.len() + 1);
        let (mut start, links) = (self.written, std::mem::take(&mut self.links));
        self.dropped_links += links.len() as u64;
        for Link { at, value } in links {
            parts.push(Bytes::copy_from_slice(&self.text[start..at]));
            parts.push(value);
            start = at;
        }
        parts.push(Bytes::copy_from_slice(&self.text[start..]));
        self.clear();
        parts.retain(|part| !part.is_empty());
        parts
    }

    pub(crate) fn shrink_to(&mut self, capacity: usize) {
        self.drop_written();
        self.text.shrink_to(capacity);
        self.links.shrink_to(0);
        self.messages.shrink_to(0);
    }

    pub(crate) fn allocated(&self) -> usize {
        let messages = self.messages.capacity() * size_of::<Mark>();
        self.text.capacity() + self.links.capacity() * size_of::<Link>() + messages
    }

    /// Removes the written bytes from the front of `text`.
    fn drop_written(&mut self) {
        self.dropped_text += self.written as u64;
        self.text.drain(..self.written);
        for link in &mut self.links {
            link.at -= self.written;
        }
        self.written = 0;
    }

    /// Drops the written bytes if nothing is left to write, or if they are at least [`COMPACT_MIN`]
    /// bytes and half of `text`. A client that reads slowly never lets the output become empty, so
    /// the rest must be moved at times. At that point the rest is at most as long as the written
    /// part, so moving it costs no more than writing did.
    fn drop_written_if_worthwhile(&mut self) {
        if self.len() == 0 {
            self.clear();
        } else if self.written >= COMPACT_MIN && self.written >= self.text.len() / 2 {
            self.drop_written();
        }
    }
}

impl Buf for Output {
    fn remaining(&self) -> usize {
        self.len()
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        if self.links.is_empty() { &self.text[self.written..] } else { self.chunks().next().unwrap_or_default() }
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut filled = 0;
        for (slice, chunk) in slices.iter_mut().zip(self.chunks()) {
            *slice = IoSlice::new(chunk);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, count: usize) {
        assert!(count <= self.len(), "advanced by {count} bytes where {} are waiting", self.len());
        let mut left = count;
        while let Some(link) = self.links.front_mut() {
            let text = left.min(link.at - self.written);
            self.written += text;
            left -= text;
            let value = left.min(link.value.len());
            link.value.advance(value);
            self.linked -= value;
            left -= value;
            if !link.value.is_empty() {
                break;
            }
            self.links.pop_front();
            self.dropped_links += 1;
        }
        self.written += left;
        self.drop_written_if_worthwhile();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The operations of a connection on its output.
    #[derive(Debug, Clone)]
    enum Step {
        Append(usize),
        Link(usize),
        /// A share of the unwritten bytes, in 255ths.
        Advance(u8),
        Mark,
        Rewind,
        Detach,
        Shrink,
        Clear,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (0usize..40_000).prop_map(Step::Append),
            2 => (LINK_MIN - 2..LINK_MIN + 2).prop_map(Step::Link),
            4 => any::<u8>().prop_map(Step::Advance),
            2 => Just(Step::Mark),
            2 => Just(Step::Rewind),
            2 => Just(Step::Detach),
            1 => Just(Step::Shrink),
            1 => Just(Step::Clear),
        ]
    }

    /// Bytes that differ from position to position, so that a wrong order is noticed.
    fn pattern(len: usize, seed: usize) -> Vec<u8> {
        (0..len).map(|index| (index * 7 + index / 251 + seed) as u8).collect()
    }

    /// The model: all bytes that were appended and not rewound, and the number of them that have
    /// left the output.
    #[derive(Default)]
    struct Model {
        all: Vec<u8>,
        gone: usize,
        mark: Option<(Mark, usize)>,
    }

    fn apply(step: &Step, seed: usize, output: &mut Output, model: &mut Model) {
        match *step {
            Step::Append(len) => {
                output.text().extend_from_slice(&pattern(len, seed));
                model.all.extend(pattern(len, seed));
            }
            Step::Link(len) => {
                output.link(pattern(len, seed).into());
                model.all.extend(pattern(len, seed));
            }
            Step::Advance(share) => {
                let count = output.len() * usize::from(share) / 255;
                output.advance(count);
                model.gone += count;
            }
            Step::Mark => model.mark = Some((output.mark(), model.all.len())),
            Step::Rewind => {
                if let Some((mark, len)) = model.mark.take() {
                    output.rewind(mark);
                    model.all.truncate(len.max(model.gone));
                }
            }
            Step::Detach => drop(model.mark.map(|(mark, _)| output.detach(mark))),
            Step::Shrink => output.shrink_to(0),
            Step::Clear => {
                output.clear();
                model.gone = model.all.len();
            }
        }
    }

    proptest! {
        #[test]
        fn output_agrees_with_a_byte_vector(steps in prop::collection::vec(step(), 0..40)) {
            let (mut output, mut model) = (Output::default(), Model::default());
            for (seed, step) in steps.iter().enumerate() {
                apply(step, seed, &mut output, &mut model);
                let waiting: Vec<u8> = output.chunks().flatten().copied().collect();
                prop_assert!(waiting == model.all[model.gone..], "after step {seed}, {step:?}");
                prop_assert_eq!(output.len(), waiting.len());
                prop_assert!(output.has_remaining() != output.chunk().is_empty());
            }
        }
    }

    #[test]
    fn a_slow_reader_does_not_make_written_bytes_pile_up() {
        let mut output = Output::default();
        for round in 0..10_000 {
            output.text().extend_from_slice(&[0; 1024]);
            output.advance(if round == 0 { 1 } else { 1024 });
        }
        assert_eq!(output.len(), 1023);
        assert!(output.allocated() <= 4 * COMPACT_MIN, "{}", output.allocated());
    }

    #[test]
    fn large_values_are_linked_and_not_copied() {
        let value = Bytes::from(vec![b'x'; LINK_MIN]);
        let mut output = Output::default();
        output.text().extend_from_slice(b"head");
        output.link(value.clone());
        output.text().extend_from_slice(b"tail");
        let mut slices = [IoSlice::new(&[]); 8];
        assert_eq!(output.chunks_vectored(&mut slices), 3);
        assert_eq!(&*slices[0], b"head");
        assert_eq!(slices[1].as_ptr(), value.as_ptr());
        assert_eq!(&*slices[2], b"tail");
        assert!(output.allocated() < LINK_MIN);
    }

    #[test]
    fn all_parts_are_taken_in_order() {
        let value = Bytes::from(vec![b'x'; LINK_MIN]);
        let mut output = Output::default();
        output.text().extend_from_slice(b"written head");
        output.advance(8);
        output.link(value.clone());
        output.link(value.clone());
        output.text().extend_from_slice(b"tail");
        let parts = output.take_parts();
        assert_eq!(parts, [Bytes::from_static(b"head"), value.clone(), value.clone(), Bytes::from_static(b"tail")]);
        assert_eq!((parts[1].as_ptr(), output.len()), (value.as_ptr(), 0));
    }

    #[test]
    fn only_the_given_slices_are_filled() {
        let mut output = Output::default();
        output.link(vec![1; LINK_MIN].into());
        output.link(vec![2; LINK_MIN].into());
        let mut slices = [IoSlice::new(&[])];
        assert_eq!(output.chunks_vectored(&mut slices), 1);
        assert_eq!(slices[0][0], 1);
    }
}
