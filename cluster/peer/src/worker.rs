//! Worker threads with their own connections to other nodes.
//!
//! A worker thread serves clients, and forwards some of their requests to other nodes. If another
//! thread sent these requests, each request would wake that thread, and each reply would wake the
//! worker thread again. On the sending and on the receiving node, these wake-ups would cost several
//! times as much as the rest of the forwarding. So each worker thread has its own connection to
//! each other node. It also serves some of the connections that other nodes have opened.

use std::cell::RefCell;
use std::future::Future;
use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::rc::Rc;

use tokio::io::{AsyncRead, AsyncWrite};

/// The tasks and sockets of one worker thread.
pub trait WorkerThread {
    /// Runs a task on this thread until the task or the thread ends.
    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()>>>);

    /// Registers a non-blocking socket with this thread's event loop.
    ///
    /// # Errors
    /// When the operating system refuses to watch the socket.
    fn register_socket(&self, stream: std::net::TcpStream) -> io::Result<Box<dyn WorkerSocket>>;
}

/// A socket that belongs to one thread. All tasks of this thread can use it.
pub trait WorkerSocket: AsyncRead + AsyncWrite + Unpin + AsFd {}

impl<S: AsyncRead + AsyncWrite + Unpin + AsFd> WorkerSocket for S {}

thread_local! {
    static HERE: RefCell<Option<Here>> = const { RefCell::new(None) };
}

/// This thread's number and its tasks and sockets, if it is a worker thread.
#[derive(Clone)]
struct Here {
    number: usize,
    worker: Rc<dyn WorkerThread>,
}

/// While this value exists, its thread counts as a worker thread.
pub struct Entered(());

/// Makes this thread a worker thread. `number` counts from 0, and is below the number of worker
/// threads that [`Peers`](super::Peers) was created for.
pub fn enter(number: usize, worker: Rc<dyn WorkerThread>) -> Entered {
    HERE.set(Some(Here { number, worker }));
    Entered(())
}

impl Drop for Entered {
    fn drop(&mut self) {
        HERE.set(None);
    }
}

/// The number of this thread, if it is a worker thread.
#[inline]
pub fn number() -> Option<usize> {
    HERE.with_borrow(|here| here.as_ref().map(|here| here.number))
}

/// The tasks and sockets of this thread, if it is a worker thread.
pub fn here() -> Option<Rc<dyn WorkerThread>> {
    HERE.with_borrow(|here| here.as_ref().map(|here| Rc::clone(&here.worker)))
}

/// Runs the background tasks of an HTTP/2 connection on a worker thread.
#[derive(Clone)]
pub(crate) struct WorkerExecutor(pub(crate) Rc<dyn WorkerThread>);

impl<F: Future<Output = ()> + 'static> hyper::rt::Executor<F> for WorkerExecutor {
    fn execute(&self, task: F) {
        self.0.spawn(Box::pin(task));
    }
}

/// Starts the tasks of a gRPC connection as [inline](crate::inline) tasks.
#[derive(Clone)]
pub(crate) struct InlineExecutor;

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for InlineExecutor {
    fn execute(&self, future: F) {
        tokio::spawn(crate::inline::task(future));
    }
}
