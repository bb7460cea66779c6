//! Connections that each send a batch, wait for all its replies, and then send the next one.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use super::replies::{Arrived, Replies, Wire};
use super::tape::Tape;
use crate::interrupt;

/// The size of the read buffer.
const READ_BYTES: usize = 256 * 1024;

/// The most events of one poll.
const EVENTS_MAX: usize = 1024;

/// How long all connections may wait without any reply before the load fails.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// Longer latencies are recorded with this value.
const LATENCY_MAX_NANOS: u64 = 60_000_000_000;

/// Significant digits of latencies.
const LATENCY_DIGITS: u8 = 2;

/// Connections that send the requests of a [`Tape`], which are encoded in advance.
pub(crate) struct Driver<'t> {
    poll: Poll,
    events: Events,
    connections: Vec<Connection>,
    feed: Feed<'t>,
    input: Box<[u8]>,
    /// True if the driver polls for replies instead of sleeping.
    spins: bool,
    /// The time of the last event of any connection: a reply, or room to send more.
    last_event_at: Instant,
    sample: Sample,
    /// The counts of all replies since the connections were opened.
    total: Arrived,
}

/// The results of a measurement.
pub(crate) struct Sample {
    /// The number of replies.
    pub(crate) requests: u64,
    /// The duration of the measurement.
    pub(crate) elapsed: Duration,
    /// The time from sending a batch to receiving each reply, in nanoseconds.
    pub(crate) latency: Histogram<u64>,
}

/// The reasons why a load can fail.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    #[error("the server has closed a connection")]
    Closed,
    #[error("the server has sent no reply for {} s", STALLED_AFTER.as_secs())]
    Stalled,
    #[error("{errors} of {requests} requests returned an error")]
    Refused { errors: u64, requests: u64 },
    #[error("{requests} requests returned {values} values instead of {expected}")]
    Missing { requests: u64, values: u64, expected: u64 },
    #[error("the run was interrupted")]
    Interrupted,
}

struct Connection {
    stream: TcpStream,
    replies: Replies,
    /// The part of the batch that is not sent yet.
    unsent: Range<usize>,
    sent_at: Instant,
    /// The number of replies of the batch that have not arrived yet.
    awaited: u64,
}

/// Supplies the requests of the tape.
struct Feed<'t> {
    tape: &'t Tape,
    pipeline: usize,
    next: usize,
    mode: Mode,
    /// The number of values in the replies to all requests so far.
    expected_values: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Repeats the tape without end.
    Endless,
    /// Sends each request once.
    Once,
    /// Sends no further requests.
    Stopped,
}

impl<'t> Driver<'t> {
    /// Opens the connections.
    pub(crate) fn connect(
        address: SocketAddr,
        wire: Wire,
        connections: usize,
        pipeline: usize,
        tape: &'t Tape,
    ) -> Result<Driver<'t>, LoadError> {
        Driver::connect_to_all(&[address], wire, connections, pipeline, tape)
    }

    /// As [`Self::connect`], with the connections spread over several servers.
    pub(crate) fn connect_to_all(
        addresses: &[SocketAddr],
        wire: Wire,
        connections: usize,
        pipeline: usize,
        tape: &'t Tape,
    ) -> Result<Driver<'t>, LoadError> {
        let poll = Poll::new()?;
        let mut driver = Driver {
            poll,
            events: Events::with_capacity(EVENTS_MAX),
            connections: Vec::with_capacity(connections),
            feed: Feed { tape, pipeline, next: 0, mode: Mode::Endless, expected_values: 0 },
            input: vec![0; READ_BYTES].into(),
            spins: false,
            last_event_at: Instant::now(),
            sample: Sample::new(),
            total: Arrived::default(),
        };
        for number in 0..connections {
            let stream = std::net::TcpStream::connect(addresses[number % addresses.len()])?;
            stream.set_nodelay(true)?;
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            driver.poll.registry().register(&mut stream, Token(number), Interest::READABLE | Interest::WRITABLE)?;
            driver.connections.push(Connection::new(stream, wire));
        }
        Ok(driver)
    }

    /// Makes the driver poll for replies instead of sleeping. A server spends time on waking a
    /// client that sleeps on the same machine, but not on waking one on another machine.
    pub(crate) fn spin(&mut self) {
        self.spins = true;
    }

    /// Sends requests for `duration`, and until about two batches for each connection have been
    /// answered. So a later measurement does not include the cost of accepting connections.
    pub(crate) fn warm_up(&mut self, duration: Duration) -> Result<(), LoadError> {
        self.run(duration)?;
        let each = (self.connections.len() * self.feed.pipeline) as u64;
        while self.total.replies < 2 * each {
            self.turn()?;
        }
        Ok(())
    }

    /// Sends requests for `duration`.
    pub(crate) fn run(&mut self, duration: Duration) -> Result<Sample, LoadError> {
        self.run_then(duration, |_| Ok(()))
    }

    /// As [`Self::run`] and [`Self::drain`]. The sample includes the replies to the last batches.
    pub(crate) fn run_and_drain(&mut self, duration: Duration) -> Result<Sample, LoadError> {
        self.run_then(duration, Self::drain)
    }

    fn run_then(
        &mut self,
        duration: Duration,
        end: fn(&mut Self) -> Result<(), LoadError>,
    ) -> Result<Sample, LoadError> {
        self.sample = Sample::new();
        let start = Instant::now();
        self.start()?;
        while start.elapsed() < duration {
            self.turn()?;
        }
        end(self)?;
        let mut sample = std::mem::replace(&mut self.sample, Sample::new());
        sample.elapsed = start.elapsed();
        Ok(sample)
    }

    /// Sends every request of the tape once, waits for the replies, and checks them.
    pub(crate) fn run_through(mut self) -> Result<(), LoadError> {
        self.feed.mode = Mode::Once;
        self.start()?;
        self.settle()
    }

    /// Sends no further batches, waits for the outstanding replies, and checks all replies since
    /// the connections were opened.
    pub(crate) fn finish(mut self) -> Result<(), LoadError> {
        self.drain()
    }

    /// As [`Self::finish`], but the connections stay open for another run.
    pub(crate) fn drain(&mut self) -> Result<(), LoadError> {
        self.feed.mode = Mode::Stopped;
        self.settle()?;
        self.feed.mode = Mode::Endless;
        Ok(())
    }

    /// Waits for the outstanding replies, and checks that no reply was an error or lacked a value.
    fn settle(&mut self) -> Result<(), LoadError> {
        while self.connections.iter().any(|connection| connection.awaited > 0) {
            self.turn()?;
        }
        let Arrived { replies: requests, values, errors } = self.total;
        let expected = self.feed.expected_values;
        match (errors, values) {
            (1.., _) => Err(LoadError::Refused { errors, requests }),
            (0, _) if values != expected => Err(LoadError::Missing { requests, values, expected }),
            (0, _) => Ok(()),
        }
    }

    fn start(&mut self) -> Result<(), LoadError> {
        let now = Instant::now();
        for connection in self.connections.iter_mut().filter(|connection| connection.awaited == 0) {
            connection.begin(&mut self.feed, now)?;
        }
        Ok(())
    }

    /// Waits for events and handles them.
    fn turn(&mut self) -> Result<(), LoadError> {
        let Driver { poll, events, connections, feed, input, sample, total, .. } = self;
        let timeout = if self.spins { Duration::ZERO } else { STALLED_AFTER };
        match poll.poll(events, Some(timeout)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => events.clear(),
            outcome => outcome?,
        }
        if interrupt::requested() {
            return Err(LoadError::Interrupted);
        }
        if events.is_empty() {
            return if self.last_event_at.elapsed() < STALLED_AFTER { Ok(()) } else { Err(LoadError::Stalled) };
        }
        self.last_event_at = Instant::now();
        for event in events.iter() {
            let connection = &mut connections[event.token().0];
            if event.is_writable() && !connection.unsent.is_empty() {
                connection.send(feed)?;
            }
            if event.is_readable() {
                connection.receive(feed, input, |arrived, latency| {
                    *total += arrived;
                    sample.note(arrived.replies, latency);
                })?;
            }
        }
        Ok(())
    }
}

impl Connection {
    fn new(stream: TcpStream, wire: Wire) -> Connection {
        Connection { stream, replies: Replies::new(wire), unsent: 0..0, sent_at: Instant::now(), awaited: 0 }
    }

    /// Sends the next batch, if there is one.
    fn begin(&mut self, feed: &mut Feed<'_>, now: Instant) -> Result<(), LoadError> {
        let batch = feed.take();
        if batch.is_empty() {
            return Ok(());
        }
        self.awaited = feed.tape.replies(batch.clone());
        feed.expected_values += feed.tape.values(batch.clone());
        self.unsent = feed.tape.span(batch);
        self.sent_at = now;
        self.send(feed)
    }

    fn send(&mut self, feed: &Feed<'_>) -> Result<(), LoadError> {
        while !self.unsent.is_empty() {
            match self.stream.write(feed.tape.bytes(self.unsent.clone())) {
                Ok(written) => self.unsent.start += written,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Reads the received replies. The events are edge-triggered, so the socket must be read until
    /// it is empty. It is empty after a read that does not fill the buffer.
    fn receive(
        &mut self,
        feed: &mut Feed<'_>,
        input: &mut [u8],
        mut note: impl FnMut(Arrived, Duration),
    ) -> Result<(), LoadError> {
        loop {
            let read = match self.stream.read(input) {
                Ok(0) => return Err(LoadError::Closed),
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            };
            let arrived = self.replies.feed(&input[..read]);
            let now = Instant::now();
            note(arrived, now - self.sent_at);
            if self.awaited > 0 {
                self.awaited = self.awaited.saturating_sub(arrived.replies);
                if self.awaited == 0 {
                    self.begin(feed, now)?;
                }
            }
            if read < input.len() {
                return Ok(());
            }
        }
    }
}

impl Feed<'_> {
    fn take(&mut self) -> Range<usize> {
        if self.mode == Mode::Endless && self.next + self.pipeline > self.tape.len() {
            self.next = 0;
        }
        let end = match self.mode {
            Mode::Stopped => self.next,
            Mode::Endless | Mode::Once => (self.next + self.pipeline).min(self.tape.len()),
        };
        std::mem::replace(&mut self.next, end)..end
    }
}

impl Sample {
    fn new() -> Sample {
        let latency = Histogram::new_with_max(LATENCY_MAX_NANOS, LATENCY_DIGITS).expect("the bounds are in order");
        Sample { requests: 0, elapsed: Duration::ZERO, latency }
    }

    fn note(&mut self, replies: u64, latency: Duration) {
        self.requests += replies;
        self.latency.saturating_record_n(latency.as_nanos() as u64, replies);
    }
}
