use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::task::{Wake, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// The event queue of this thread, as a worker has one.
struct Worker {
    poll: mio::Poll,
    _watching: Watching,
}

impl Worker {
    fn new() -> Worker {
        let poll = mio::Poll::new().unwrap();
        Worker { _watching: watch_sockets(poll.registry().try_clone().unwrap()), poll }
    }

    /// Reports the events that have arrived, and returns their number.
    fn round(&mut self) -> usize {
        let mut events = mio::Events::with_capacity(8);
        self.poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
        events.iter().map(report).count()
    }
}

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Release);
    }
}

/// A socket, and the server's end of it.
fn pair() -> (Socket, UnixStream) {
    let (own, server) = UnixStream::pair().unwrap();
    own.set_nonblocking(true).unwrap();
    (Socket::new(own.into()).unwrap(), server)
}

#[tokio::test]
async fn the_worker_that_has_written_gets_the_reply_and_the_end() {
    let (mut socket, mut server) = pair();
    let mut worker = Worker::new();
    socket.write_all(b"?").await.unwrap();
    server.read_exact(&mut [0]).unwrap();
    server.write_all(b"reply").unwrap();
    drop(server);
    let mut reply = Vec::new();
    assert!(socket.read_to_end(&mut reply).now_or_never().is_none());
    assert_eq!(worker.round(), 1);
    socket.read_to_end(&mut reply).now_or_never().expect("one event reports both").unwrap();
    assert_eq!(reply, b"reply");
}

#[tokio::test]
async fn a_reader_goes_on_when_its_worker_stops() {
    let (mut socket, mut server) = pair();
    let worker = Worker::new();
    socket.write_all(b"?").await.unwrap();
    let (wakes, mut reading) = (Arc::<Wakes>::default(), pin!(socket.read_u8()));
    assert!(reading.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(&wakes)))).is_pending());
    server.write_all(b"!").unwrap();
    drop(worker);
    assert_eq!(wakes.0.load(Acquire), 1);
    assert_eq!(reading.await.unwrap(), b'!');
}

#[tokio::test]
async fn a_write_of_another_thread_takes_the_socket_from_the_worker() {
    let (mut socket, mut server) = pair();
    let mut worker = Worker::new();
    socket.write_all(b"?").await.unwrap();
    let runtime = tokio::runtime::Handle::current();
    let mut socket =
        std::thread::spawn(move || runtime.block_on(socket.write_all(b"?")).map(|()| socket)).join().unwrap().unwrap();
    server.write_all(b"!").unwrap();
    assert_eq!((worker.round(), socket.read_u8().await.unwrap()), (0, b'!'));
}

#[tokio::test]
async fn a_worker_writes_more_than_the_socket_holds() {
    const BYTES: usize = 4 << 20;
    let (mut socket, mut server) = pair();
    let _worker = Worker::new();
    let reading = std::thread::spawn(move || server.read_to_end(&mut Vec::new()));
    socket.write_all(&vec![0; BYTES]).await.unwrap();
    drop(socket);
    assert_eq!(reading.join().unwrap().unwrap(), BYTES);
}

/// HTTP/2 reads before it writes.
#[tokio::test]
async fn a_write_that_moves_the_socket_keeps_its_waiting_reader() {
    let ((mut socket, mut server), mut worker, wakes) = (pair(), Worker::new(), Arc::<Wakes>::default());
    let waker = Waker::from(Arc::clone(&wakes));
    assert!(pin!(socket.read_u8()).poll(&mut Context::from_waker(&waker)).is_pending());
    assert!(pin!(socket.write_all(b"?")).poll(&mut Context::from_waker(&waker)).is_ready());
    server.write_all(b"!").unwrap();
    assert_eq!((worker.round(), wakes.0.load(Acquire)), (1, 1));
}
