//! The requests that wait for the reserve.
//!
//! **Invariant.** *A later request cannot take the memory that the first one waits for, unless it is much
//! smaller.* Otherwise a few clients that ask for much and read nothing would get all memory that is freed.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// A request may pass the first one if it needs less than one part in this many of that one's bytes. So a
/// request that never fits holds up no ordinary ones.
const PASSING_PART: u64 = 4;

#[derive(Default)]
pub(super) struct Queue(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    requests: VecDeque<(MemoryTicket, u64)>,
    issued: u64,
    served: u64,
}

/// Names a request in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryTicket(u64);

impl MemoryTicket {
    /// For a request that has waited in vain. It may take any memory that is free.
    pub(super) const LAST_TRY: MemoryTicket = MemoryTicket(0);
}

impl Queue {
    pub(super) fn join_back(&self) -> MemoryTicket {
        self.join_at(usize::MAX)
    }

    pub(super) fn join_front(&self) -> MemoryTicket {
        self.join_at(0)
    }

    fn join_at(&self, place: usize) -> MemoryTicket {
        let Waiting { requests, issued, .. } = &mut *self.0.lock();
        *issued += 1;
        requests.insert(place.min(requests.len()), (MemoryTicket(*issued), 0));
        MemoryTicket(*issued)
    }

    pub(super) fn set_need(&self, ticket: MemoryTicket, bytes: u64) {
        if let Some((_, need)) = self.0.lock().requests.iter_mut().find(|(other, _)| *other == ticket) {
            *need = bytes;
        }
    }

    /// `is_served` is true if the request has got its memory in its turn.
    pub(super) fn leave(&self, ticket: MemoryTicket, is_served: bool) {
        let mut waiting = self.0.lock();
        waiting.served += u64::from(is_served && waiting.requests.front().is_some_and(|(first, _)| *first == ticket));
        waiting.requests.retain(|(other, _)| *other != ticket);
    }

    /// The bytes that a request must leave free, if it needs `bytes` in all.
    pub(super) fn kept_from(&self, ticket: Option<MemoryTicket>, bytes: u64) -> u64 {
        match self.0.lock().requests.front() {
            Some(&(first, need)) if Some(first) != ticket && bytes >= need / PASSING_PART => need,
            _ => 0,
        }
    }

    /// Rises whenever the first request has got its memory.
    pub(super) fn progress(&self) -> u64 {
        self.0.lock().served
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().requests.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue_of<const N: usize>(needs: [u64; N]) -> (Queue, [MemoryTicket; N]) {
        let queue = Queue::default();
        let tickets = needs.map(|need| {
            let ticket = queue.join_back();
            queue.set_need(ticket, need);
            ticket
        });
        (queue, tickets)
    }

    #[test]
    fn only_the_first_request_and_much_smaller_ones_may_take_its_memory() {
        let (queue, [first, second]) = queue_of([100, 60]);
        assert_eq!([Some(first), Some(second), None].map(|ticket| queue.kept_from(ticket, 60)), [0, 100, 100]);
        assert_eq!([24, 25].map(|bytes| queue.kept_from(None, bytes)), [0, 100]);
        let urgent = queue.join_front();
        queue.set_need(urgent, 70);
        assert_eq!([first, urgent].map(|ticket| queue.kept_from(Some(ticket), 100)), [70, 0]);
    }

    #[test]
    fn only_a_first_request_that_is_served_counts_as_progress() {
        let (queue, [refused, served, passing]) = queue_of([100, 60, 1]);
        queue.leave(passing, true);
        queue.leave(refused, false);
        assert_eq!(queue.progress(), 0);
        queue.leave(served, true);
        assert_eq!((queue.progress(), queue.is_empty()), (1, true));
    }
}
