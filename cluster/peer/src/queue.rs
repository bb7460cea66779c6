//! The send queue of a stream. A stream has requests in one direction, and the replies to them in
//! the other. Both are named *calls* here. All queued calls form one batch, as long as they fit
//! into a message.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use futures_util::Stream;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

use super::MAX_PIECE;
use super::batch::{self, HEADER};

/// A queue with this many bytes refuses further requests. It still takes replies.
pub(crate) const MAX_QUEUED: usize = 64 << 20;

/// Shorter parts of a call are copied, because a batch of their own would cost more.
const COPIED: usize = 16 << 10;

/// The most bytes that are reserved for the next batch.
const RESERVED: usize = 64 << 10;

/// A thread with an event loop sends its calls at the end of each round. With this many bytes, a
/// batch is sent earlier, so that the other node can begin with it.
const EARLY_SEND: usize = 16 << 10;

thread_local! {
    /// The queues that this thread has added to since the last [`send_gathered`]. `None` if the
    /// thread sends each call immediately.
    static GATHERED: RefCell<Option<Vec<Arc<Queue>>>> = const { RefCell::new(None) };
}

/// From now on, calls that this thread sends to other nodes are queued until it calls
/// [`send_gathered`], or until they reach `EARLY_SEND`. The thread must call [`send_gathered`]
/// before it sleeps. So all calls that one round sends to a node form one batch, and
/// the task that sends them is woken only once.
pub fn gather_on_this_thread() {
    GATHERED.set(Some(Vec::new()));
}

/// Sends the calls that this thread has queued.
#[inline]
pub fn send_gathered() {
    GATHERED.with_borrow_mut(|gathered| {
        if let Some(queues) = gathered {
            queues.drain(..).for_each(|queue| queue.announce());
        }
    });
}

/// As [`send_gathered`], for replies alone. Returns true if requests are left.
#[inline]
pub fn send_gathered_replies() -> bool {
    GATHERED.with_borrow_mut(|gathered| {
        let Some(queues) = gathered.as_mut().filter(|queues| !queues.is_empty()) else { return false };
        queues.extract_if(.., |queue| !queue.has_requests).for_each(|queue| queue.announce());
        !queues.is_empty()
    })
}

/// The sending end of a stream. Any thread may add calls. One task, the *sender*, takes them out in
/// batches ([`Batches`]).
#[derive(Default)]
pub(crate) struct Queue {
    waiting: Mutex<Waiting>,
    /// Wakes the sender.
    reader: AtomicWaker,
    /// False if the calls are replies.
    has_requests: bool,
}

#[derive(Default)]
struct Waiting {
    /// Batches to be sent before `batch`.
    full: VecDeque<Full>,
    /// The total length of `full`.
    full_bytes: usize,
    /// The latest calls. Together they fit into a message.
    batch: BytesMut,
    /// The number of the latest call.
    last: u64,
    /// The number of the latest call of which at least a part was taken for sending.
    last_taken: u64,
    is_closed: bool,
    /// True if the sender was woken for the queued calls, or is taking them out already.
    is_announced: bool,
}

/// A batch that takes no more calls. If it is too large for one message, it is sent in parts.
struct Full {
    rest: Bytes,
    last: u64,
}

impl Waiting {
    fn len(&self) -> usize {
        self.full_bytes + self.batch.len()
    }

    #[inline]
    fn add(&mut self, number: u64, content: &[u8]) {
        let is_full = self.batch.len() + HEADER + content.len() > MAX_PIECE;
        if is_full {
            self.set_aside();
        }
        batch::put(&mut self.batch, number, content);
        self.last = number;
        if is_full && self.batch.len() > MAX_PIECE {
            self.set_aside();
        }
    }

    /// As [`Self::add`], with the parts of a large content. Large parts are not copied: each
    /// becomes a batch of its own.
    fn add_parts(&mut self, number: u64, parts: Vec<Bytes>) {
        batch::put_header(&mut self.batch, number, parts.iter().map(Bytes::len).sum());
        self.last = number;
        for part in parts {
            if part.len() < COPIED {
                self.batch.extend_from_slice(&part);
            } else {
                self.set_aside();
                self.full_bytes += part.len();
                self.full.push_back(Full { rest: part, last: number });
            }
            if self.batch.len() > MAX_PIECE - COPIED {
                self.set_aside();
            }
        }
    }

    #[cold]
    fn set_aside(&mut self) {
        if !self.batch.is_empty() {
            let rest = std::mem::take(&mut self.batch).freeze();
            self.full_bytes += rest.len();
            self.full.push_back(Full { rest, last: self.last });
        }
    }

    /// The content of the next message.
    #[inline]
    fn take(&mut self) -> Option<Bytes> {
        if !self.full.is_empty() {
            return self.take_full();
        }
        if self.batch.is_empty() {
            return None;
        }
        self.last_taken = self.last;
        let batch = std::mem::take(&mut self.batch);
        self.batch.reserve(batch.len().min(RESERVED));
        Some(batch.freeze())
    }

    #[cold]
    fn take_full(&mut self) -> Option<Bytes> {
        let Full { rest, last } = self.full.front_mut()?;
        let content = rest.split_to(rest.len().min(MAX_PIECE));
        self.last_taken = *last;
        self.full_bytes -= content.len();
        if rest.is_empty() {
            self.full.pop_front();
        }
        Some(content)
    }
}

impl Queue {
    pub(crate) fn for_requests() -> Queue {
        Queue { has_requests: true, ..Queue::default() }
    }

    /// Adds a call. Returns false if the queue is full, or the stream has ended.
    pub(crate) fn push(self: &Arc<Self>, number: u64, content: &[u8]) -> bool {
        self.push_if(|waiting| waiting.len() < MAX_QUEUED, |waiting| waiting.add(number, content))
    }

    /// Adds a reply, even if the queue is full. The number of replies is limited nevertheless,
    /// because no further requests are read while the queue is full.
    pub(crate) fn push_anyway(self: &Arc<Self>, number: u64, content: &[u8]) -> bool {
        self.push_if(|_| true, |waiting| waiting.add(number, content))
    }

    /// As [`Self::push`], with the parts of a large request, which are not copied.
    pub(crate) fn push_parts(self: &Arc<Self>, number: u64, parts: Vec<Bytes>) -> bool {
        self.push_if(|waiting| waiting.len() < MAX_QUEUED, |waiting| waiting.add_parts(number, parts))
    }

    /// As [`Self::push_anyway`], with the parts of a large reply, which are not copied.
    pub(crate) fn push_parts_anyway(self: &Arc<Self>, number: u64, parts: Vec<Bytes>) -> bool {
        self.push_if(|_| true, |waiting| waiting.add_parts(number, parts))
    }

    fn push_if(self: &Arc<Self>, may: impl FnOnce(&Waiting) -> bool, add: impl FnOnce(&mut Waiting)) -> bool {
        let mut waiting = self.waiting.lock();
        if waiting.is_closed || !may(&waiting) {
            return false;
        }
        add(&mut waiting);
        // The sender takes everything in the queue, so it has to be woken only once.
        if waiting.is_announced || waiting.len() < EARLY_SEND && self.register_for_round() {
            return true;
        }
        waiting.is_announced = true;
        drop(waiting);
        self.reader.wake();
        true
    }

    /// Registers the queue, so that its sender is woken at the end of this thread's round. Returns
    /// false if the thread does not work in rounds. Unless the sender is awake already, every
    /// thread that adds a call registers the queue or wakes the sender. So no call depends on
    /// another thread's round.
    fn register_for_round(self: &Arc<Self>) -> bool {
        GATHERED.with_borrow_mut(|gathered| {
            let Some(queues) = gathered else { return false };
            if !queues.iter().any(|queue| Arc::ptr_eq(queue, self)) {
                queues.push(Arc::clone(self));
            }
            true
        })
    }

    /// Wakes the sender if it was not woken for the queued calls yet.
    fn announce(&self) {
        let mut waiting = self.waiting.lock();
        if waiting.len() == 0 || std::mem::replace(&mut waiting.is_announced, true) {
            return;
        }
        drop(waiting);
        self.reader.wake();
    }

    /// True if the queue is below its limit.
    pub(crate) fn has_room(&self) -> bool {
        self.waiting.lock().len() < MAX_QUEUED
    }

    /// True if the stream has ended.
    pub(crate) fn is_closed(&self) -> bool {
        self.waiting.lock().is_closed
    }

    /// Ends the stream and drops the queued calls.
    pub(crate) fn close(&self) {
        let mut waiting = self.waiting.lock();
        *waiting = Waiting { is_closed: true, last_taken: waiting.last_taken, ..Waiting::default() };
        drop(waiting);
        self.reader.wake();
    }

    /// The number of the latest call that may have been sent, at least in part.
    pub(crate) fn last_taken(&self) -> u64 {
        self.waiting.lock().last_taken
    }

    fn poll_batch(&self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        // Registers the waker before looking into the queue. Otherwise a call that arrives in
        // between would not wake the sender.
        self.reader.register(context.waker());
        let mut waiting = self.waiting.lock();
        if waiting.is_closed {
            return Poll::Ready(None);
        }
        let Some(batch) = waiting.take() else {
            return Poll::Pending;
        };
        // A sender that received a batch polls again by itself.
        waiting.is_announced = waiting.len() > 0;
        drop(waiting);
        Poll::Ready(Some(batch))
    }
}

/// The batches of a queue, wrapped into messages.
pub(crate) struct Batches<M> {
    queue: Arc<Queue>,
    message: M,
}

impl<M> Batches<M> {
    pub(crate) fn new(queue: Arc<Queue>, message: M) -> Self {
        Batches { queue, message }
    }
}

impl<T, M: FnMut(Bytes) -> T + Unpin> Stream for Batches<M> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        let batch = std::task::ready!(self.queue.poll_batch(context));
        Poll::Ready(batch.map(|batch| (self.message)(batch)))
    }
}

impl<M> Drop for Batches<M> {
    fn drop(&mut self) {
        self.queue.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use futures_util::StreamExt;

    fn next(batches: &mut Batches<impl FnMut(Bytes) -> Bytes + Unpin>) -> Option<Bytes> {
        batches.next().now_or_never().flatten()
    }

    /// The numbers of the calls in a batch. The batch must end with a complete call.
    fn numbers(mut batch: Bytes) -> Vec<u64> {
        let mut calls = batch::Calls::default();
        std::iter::from_fn(|| calls.next(&mut batch).expect("calls")).map(|(number, _)| number).collect()
    }

    #[test]
    fn a_large_call_is_sent_in_parts_and_small_ones_together() {
        let queue = Arc::new(Queue::default());
        let sizes = [10, MAX_PIECE - HEADER, MAX_PIECE / 2, MAX_PIECE / 2, 10, 2 * MAX_PIECE, 10, 10];
        let pushed: Vec<Vec<u8>> = (1..).zip(sizes).map(|(number, size)| vec![number; size]).collect();
        for (number, content) in (1..).zip(&pushed) {
            assert!(queue.push(number, content));
        }
        let mut batches = Batches::new(Arc::clone(&queue), |batch| batch);
        let (mut calls, mut found, mut ends) = (batch::Calls::default(), Vec::new(), Vec::new());
        while let Some(mut batch) = next(&mut batches) {
            assert!(batch.len() <= MAX_PIECE);
            let is_right = |waiting: &Waiting| waiting.is_announced == (waiting.len() > 0);
            assert!(is_right(&queue.waiting.lock()));
            while let Some((number, content)) = calls.next(&mut batch).expect("calls") {
                assert_eq!(number as usize, found.len() + 1);
                found.push(content.to_vec());
            }
            ends.push((found.len(), queue.last_taken()));
        }
        assert!(found == pushed);
        // After each message: the number of complete calls, and the latest call of which a part has
        // arrived.
        assert_eq!(ends, [(1, 1), (2, 2), (3, 3), (5, 5), (5, 6), (5, 6), (6, 6), (8, 8)]);
        assert!(queue.has_room() && queue.waiting.lock().full_bytes == 0);
    }

    #[test]
    fn a_large_call_makes_no_large_message() {
        let (queue, large) = (Arc::new(Queue::default()), Bytes::from(vec![7; 12 << 20]));
        assert!(queue.push(1, &large) && queue.push_parts(2, vec![large]));
        let mut batches = Batches::new(queue, |batch| batch);
        let largest = std::iter::from_fn(|| next(&mut batches)).map(|batch| batch.len()).max();
        assert!(largest.is_some_and(|largest| largest <= 128 << 10), "tonic would keep {largest:?} bytes");
    }

    #[test]
    fn a_large_reply_is_sent_without_a_copy() {
        let queue = Arc::new(Queue::default());
        let large = Bytes::from(vec![2; MAX_PIECE + 1]);
        let parts = vec![Bytes::from_static(b"head"), large.clone(), Bytes::from_static(b"tail")];
        assert!(queue.push(1, b"one") && queue.push_parts_anyway(2, parts) && queue.push(3, b"three"));
        let mut batches = Batches::new(Arc::clone(&queue), |batch| batch);
        let (mut calls, mut found) = (batch::Calls::default(), Vec::new());
        while let Some(mut batch) = next(&mut batches) {
            assert!(batch.len() < MAX_PIECE || batch.as_ptr() == large.as_ptr());
            while let Some(call) = calls.next(&mut batch).expect("calls") {
                found.push(call);
            }
        }
        let whole = Bytes::from([b"head", &large[..], b"tail"].concat());
        assert!(found == [(1, Bytes::from_static(b"one")), (2, whole), (3, Bytes::from_static(b"three"))]);
    }

    #[test]
    fn the_queue_has_a_limit_for_any_size_of_calls() {
        let queue = Arc::new(Queue::default());
        let taken = (1..).take_while(|number| queue.push(*number, &[0; MAX_PIECE / 2])).count();
        assert_eq!(taken, (MAX_QUEUED).div_ceil(HEADER + MAX_PIECE / 2));
        assert!(!queue.has_room());
        assert!(queue.push_anyway(taken as u64 + 1, b"a reply"));
        let mut batches = Batches::new(Arc::clone(&queue), |batch| batch);
        assert!(next(&mut batches).is_some_and(|batch| numbers(batch) == [1]));
        assert_eq!(queue.last_taken(), 1);
    }

    #[test]
    fn queued_calls_are_announced_at_the_end_of_a_round() {
        let queue = Arc::new(Queue::default());
        let announced = |queue: &Arc<Queue>| queue.waiting.lock().is_announced;
        std::thread::scope(|scope| {
            let gathering = || {
                gather_on_this_thread();
                assert!(queue.push(1, b"one") && queue.push(2, b"two"));
                assert!(!announced(&queue));
                send_gathered();
                assert!(announced(&queue));
            };
            scope.spawn(gathering).join().expect("no panic");
        });
        let mut batches = Batches::new(Arc::clone(&queue), |batch| batch);
        assert_eq!(next(&mut batches).map(numbers), Some(vec![1, 2]));
        assert!(!announced(&queue));
        assert!(queue.push(3, b"three"));
        assert!(announced(&queue), "a thread without rounds announces at once");
    }

    #[test]
    fn replies_can_be_announced_before_requests() {
        let [requests, replies] = [Queue::for_requests(), Queue::default()].map(Arc::new);
        let announced = || [&requests, &replies].map(|queue| queue.waiting.lock().is_announced);
        std::thread::scope(|scope| {
            let gathering = || {
                gather_on_this_thread();
                assert!(requests.push(1, b"request") && replies.push(1, b"reply"));
                assert_eq!((send_gathered_replies(), announced()), (true, [false, true]));
                send_gathered();
                assert_eq!((send_gathered_replies(), announced()), (false, [true, true]));
            };
            scope.spawn(gathering).join().expect("no panic");
        });
    }

    #[test]
    fn a_large_batch_is_announced_before_the_end_of_a_round() {
        let queue = Arc::new(Queue::default());
        std::thread::scope(|scope| {
            let gathering = || {
                gather_on_this_thread();
                assert!(queue.push(1, &[0; EARLY_SEND]));
                assert!(queue.waiting.lock().is_announced);
            };
            scope.spawn(gathering).join().expect("no panic");
        });
    }
}
