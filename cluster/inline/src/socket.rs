//! A socket whose replies wake the thread that has sent the request.
//!
//! A socket of tokio wakes a thread of its runtime. If a worker has sent the request and waits for
//! the reply, that is a detour over two more wake-ups. So each write moves a [`Socket`] to the
//! event queue of the writing thread: a worker's own queue, or else the runtime's.
//!
//! **Invariant.** *A reader misses no bytes.* Exactly one queue watches the socket. A queue reports
//! bytes that arrived before the socket was added. A worker that stops wakes the readers of its
//! sockets, and a reader that finds nothing to read moves the socket to its own thread.

use std::cell::RefCell;
use std::io;
use std::net::Shutdown;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::task::{Context, Poll, ready};

use futures_util::task::AtomicWaker;
use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use parking_lot::Mutex;
use slab::Slab;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The token of a worker's first [`Socket`]. The worker's own tokens are lower.
const FIRST_TOKEN: usize = usize::MAX / 2;

thread_local! {
    /// `None` unless this thread is a worker.
    static QUEUE: RefCell<Option<Arc<Queue>>> = const { RefCell::new(None) };
}

/// A connected stream socket. If worker threads use it, one task must do all reads and writes.
pub struct Socket {
    /// It is dropped first, because a queue can remove only an open socket.
    watcher: Watcher,
    socket: socket2::Socket,
    is_urgent: bool,
}

enum Watcher {
    Runtime(AsyncFd<RawFd>),
    Worker(Registration),
}

/// The event queue of a worker, and the sockets that it watches for other tasks.
struct Queue {
    registry: Registry,
    signals: Mutex<Slab<Arc<Signal>>>,
}

/// A socket's place in a [`Queue`].
struct Registration {
    queue: Arc<Queue>,
    key: usize,
    descriptor: RawFd,
    signal: Arc<Signal>,
}

/// The events of one socket.
#[derive(Default)]
struct Signal {
    is_urgent: bool,
    is_readable: AtomicBool,
    /// The system reports the end of a stream only once, and maybe together with its last bytes.
    has_ended: AtomicBool,
    reader: AtomicWaker,
}

/// While this value exists, its thread watches the sockets to which it writes.
pub struct Watching(Arc<Queue>);

/// Lets this worker thread watch sockets with `registry`. It must [`report`] their events.
pub fn watch_sockets(registry: Registry) -> Watching {
    let queue = Arc::new(Queue { registry, signals: Mutex::default() });
    QUEUE.set(Some(Arc::clone(&queue)));
    Watching(queue)
}

/// Wakes the reader of the event's socket, and [collects](crate::collect) its task. Events of other
/// sources are ignored.
pub fn report(event: &Event) {
    let Some(key) = event.token().0.checked_sub(FIRST_TOKEN) else { return };
    let Some(signal) = QUEUE.with_borrow(|queue| queue.as_ref()?.signals.lock().get(key).cloned()) else { return };
    if event.is_read_closed() || event.is_error() {
        signal.has_ended.store(true, Release);
    }
    signal.is_readable.store(true, Release);
    let wake = || signal.reader.wake();
    if signal.is_urgent { crate::run_now(wake) } else { crate::collect(wake) }
}

impl Drop for Watching {
    fn drop(&mut self) {
        QUEUE.set(None);
        let signals: Vec<Arc<Signal>> = self.0.signals.lock().iter().map(|(_, signal)| Arc::clone(signal)).collect();
        for signal in signals {
            signal.reader.wake();
        }
    }
}

impl Socket {
    /// `socket` must be non-blocking. Every thread that uses the result needs a tokio runtime.
    ///
    /// # Errors
    /// When the system cannot watch the socket.
    pub fn new(socket: OwnedFd) -> io::Result<Socket> {
        Ok(Socket { watcher: Watcher::runtime(socket.as_raw_fd())?, socket: socket.into(), is_urgent: false })
    }

    /// Lets even a busy worker run the reader, because that is cheaper than waking its thread.
    #[must_use]
    pub fn urgent(self) -> Socket {
        Socket { is_urgent: true, ..self }
    }

    fn is_watched_here(&self) -> bool {
        QUEUE.with_borrow(|here| match (&self.watcher, here) {
            (Watcher::Worker(registration), Some(here)) => Arc::ptr_eq(&registration.queue, here),
            (Watcher::Runtime(_), None) => true,
            _ => false,
        })
    }

    fn watch_here(&mut self) -> io::Result<()> {
        let descriptor = self.socket.as_raw_fd();
        self.watcher = match QUEUE.with_borrow(Clone::clone) {
            Some(queue) => Watcher::Worker(Registration::new(queue, descriptor, self.is_urgent)?),
            None => Watcher::runtime(descriptor)?,
        };
        Ok(())
    }

    /// Call it after a write has moved the socket. The task may already wait for bytes, and only
    /// the former watcher had its waker.
    fn keep_reader(&self, context: &mut Context<'_>) {
        match &self.watcher {
            Watcher::Worker(registration) => registration.signal.reader.register(context.waker()),
            Watcher::Runtime(watched) if watched.poll_read_ready(context).is_ready() => context.waker().wake_by_ref(),
            Watcher::Runtime(_) => {}
        }
    }

    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        send: impl Fn(&socket2::Socket) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        if !self.is_watched_here() {
            self.watch_here()?;
            self.keep_reader(context);
        }
        loop {
            match send(&self.socket) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready!(self.poll_room(context))?,
                written => return Poll::Ready(written),
            }
        }
    }

    /// Waits for room in the socket. Only the runtime watches for that, because it is rare.
    fn poll_room(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match &self.watcher {
                Watcher::Runtime(watched) => {
                    return watched.poll_write_ready(context).map_ok(|mut room| room.clear_ready());
                }
                Watcher::Worker(_) => {
                    self.watcher = Watcher::runtime(self.socket.as_raw_fd())?;
                    self.keep_reader(context);
                }
            }
        }
    }

    /// Reads once. `None` if there are no bytes. Otherwise true if further bytes may be waiting.
    fn read(&self, buffer: &mut ReadBuf<'_>) -> io::Result<Option<bool>> {
        // SAFETY: `recv` writes only initialized bytes.
        let read = match self.socket.recv(unsafe { buffer.unfilled_mut() }) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            read => read?,
        };
        // SAFETY: `recv` has initialized this many bytes.
        unsafe { buffer.assume_init(read) };
        buffer.advance(read);
        Ok(Some(read == 0 || buffer.remaining() == 0))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let read = match &self.watcher {
                Watcher::Runtime(watched) => {
                    let mut readiness = ready!(watched.poll_read_ready(context))?;
                    let read = self.read(buffer)?;
                    if read != Some(true) {
                        readiness.clear_ready_matching(tokio::io::Ready::READABLE);
                    }
                    read
                }
                Watcher::Worker(Registration { signal, .. }) if signal.take(context) => {
                    let read = self.read(buffer)?;
                    if read == Some(true) {
                        signal.is_readable.store(true, Release);
                    }
                    read
                }
                Watcher::Worker(_) if self.is_watched_here() => return Poll::Pending,
                Watcher::Worker(_) => self.watch_here().map(|()| None)?,
            };
            if read.is_some() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_send(context, |socket| socket.send(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(context, |socket| socket.send_vectored(parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.socket.shutdown(Shutdown::Write))
    }
}

impl Watcher {
    /// `descriptor` is the socket of the [`Socket`] that gets the result.
    fn runtime(descriptor: RawFd) -> io::Result<Watcher> {
        // SAFETY: A `Socket` owns its descriptor, and drops its watcher first.
        Ok(Watcher::Runtime(unsafe { AsyncFd::register(descriptor) }?))
    }
}

impl Registration {
    fn new(queue: Arc<Queue>, descriptor: RawFd, is_urgent: bool) -> io::Result<Registration> {
        let signal = Arc::new(Signal { is_urgent, ..Signal::default() });
        let key = queue.signals.lock().insert(Arc::clone(&signal));
        let registration = Registration { queue, key, descriptor, signal };
        let token = Token(FIRST_TOKEN + key);
        registration.queue.registry.register(&mut SourceFd(&descriptor), token, Interest::READABLE)?;
        Ok(registration)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // This fails only if the socket could not be added.
        let _removed = self.queue.registry.deregister(&mut SourceFd(&self.descriptor));
        self.queue.signals.lock().remove(self.key);
    }
}

impl Signal {
    /// True if a read may succeed. Otherwise the next event wakes the task.
    fn take(&self, context: &Context<'_>) -> bool {
        self.reader.register(context.waker());
        self.is_readable.swap(false, AcqRel) || self.has_ended.load(Acquire)
    }
}

#[cfg(test)]
mod tests;
