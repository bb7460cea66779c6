//! Elements of a reply that are collected until their number is known.

use forebay_resp::{Mark, Reply};

use crate::command::call::room::PIECE;

/// Bulk strings for an array or a set.
#[derive(Default)]
pub(super) struct Elements {
    count: usize,
    written: Reply,
}

impl Elements {
    pub(super) fn push(&mut self, element: &[u8]) {
        self.count += 1;
        self.written.bulk(element);
        if self.written.buffered() >= PIECE {
            self.written.detach(Mark::default());
        }
    }

    fn append_to(mut self, reply: &mut Reply) {
        if self.written.len() < PIECE {
            self.written.chunks().for_each(|chunk| reply.raw(chunk));
        } else {
            self.written.take_parts().into_iter().for_each(|part| reply.raw_shared(part));
        }
    }

    /// Writes the elements as an array.
    pub(super) fn write_to(self, reply: &mut Reply) {
        reply.array(self.count);
        self.append_to(reply);
    }

    /// Writes the elements as a set.
    pub(super) fn write_set_to(self, reply: &mut Reply) {
        reply.set(self.count);
        self.append_to(reply);
    }
}
