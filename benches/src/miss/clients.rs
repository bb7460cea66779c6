//! The clients of all routes: one thread, in which each exchange costs one write, one read and a
//! share of one poll.
//!
//! [`crate::load::driver`] cannot do this job, because it does not speak Postgres' protocol, and
//! the SET of cache-aside depends on a reply.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token};

use super::database::WRITTEN;
use super::keys::KeyType;
use super::link::{Link, READ_BYTES, TIMEOUT};
use super::plan::Case;
use crate::load::replies::{Replies, Wire};
use crate::postgres_wire::{Response, Statement};

/// The keys of the cache are this prefix and the primary key.
pub(super) const KEY_PREFIX: &str = "row:";

/// How many bytes of an unexpected reply an error quotes.
const QUOTED_BYTES: usize = 300;

/// The exchanges of one request.
#[derive(Clone, Copy)]
pub(super) enum Script<'s> {
    /// A GET that returns a value.
    Get,
    Set,
    Select(&'s Statement),
    Update(&'s Statement),
    /// A GET that returns nil, the query, and a SET of its result.
    CacheAside(&'s Statement),
}

/// The clients of a route. Each has the connections with its index; a slice is empty if the script
/// does not use it.
pub(super) struct Clients<'c> {
    pub(super) script: Script<'c>,
    pub(super) key: KeyType,
    pub(super) cache: &'c mut [Link],
    pub(super) postgres: &'c mut [Link],
}

/// The results of a run.
pub(super) struct Answered {
    pub(super) elapsed: Duration,
    /// For each request: the time from sending its pipeline to its last reply.
    pub(super) latencies: Vec<Duration>,
}

impl Clients<'_> {
    /// Asks for `rows` until they end or `duration` has passed, and waits for all replies.
    pub(super) fn run(
        &mut self,
        case: Case,
        rows: impl Iterator<Item = usize>,
        duration: Duration,
    ) -> io::Result<Answered> {
        let mut poll = Poll::new()?;
        for (index, link) in self.cache.iter().enumerate().chain(self.postgres.iter().enumerate()) {
            link.register(&poll, Token(index))?;
        }
        let start = Instant::now();
        let mut run = Run {
            script: self.script,
            key: self.key,
            cache: self.cache,
            postgres: self.postgres,
            states: (0..case.clients()).map(|_| State::idle()).collect(),
            rows,
            pipeline: case.pipeline(),
            end: start + duration,
            output: Vec::new(),
            buffer: vec![0; READ_BYTES],
            latencies: Vec::new(),
        };
        run.until_idle(&mut poll)?;
        Ok(Answered { elapsed: start.elapsed(), latencies: run.latencies })
    }
}

struct Run<'r, Rows> {
    script: Script<'r>,
    key: KeyType,
    cache: &'r mut [Link],
    postgres: &'r mut [Link],
    states: Vec<State>,
    rows: Rows,
    pipeline: usize,
    /// No request begins after this time.
    end: Instant,
    output: Vec<u8>,
    buffer: Vec<u8>,
    latencies: Vec<Duration>,
}

/// The state of one client.
struct State {
    awaits: Awaited,
    /// The number of requests that have not ended yet.
    open: u64,
    /// The primary key of the last request.
    id: String,
    sent_at: Instant,
    replies: Replies,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Value,
    Nil,
    Ok,
    Row,
}

impl<Rows: Iterator<Item = usize>> Run<'_, Rows> {
    fn until_idle(&mut self, poll: &mut Poll) -> io::Result<()> {
        let mut events = Events::with_capacity(2 * self.states.len());
        (0..self.states.len()).try_for_each(|client| self.begin(client))?;
        while self.states.iter().any(|state| state.open > 0) {
            match poll.poll(&mut events, Some(TIMEOUT)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                outcome => outcome?,
            }
            if events.is_empty() {
                return Err(io::Error::other(format!("no reply for {} s", TIMEOUT.as_secs())));
            }
            for Token(client) in events.iter().map(|event| event.token()) {
                match self.states.get(client).map(|state| state.awaits) {
                    Some(Awaited::Row) => self.receive_row(client)?,
                    Some(_) => self.receive_replies(client)?,
                    None => return Err(io::Error::other("the server has closed an idle connection")),
                }
            }
        }
        Ok(())
    }

    /// Sends the client's next pipeline, unless the run is over.
    fn begin(&mut self, client: usize) -> io::Result<()> {
        let state = &mut self.states[client];
        state.sent_at = Instant::now();
        if state.sent_at >= self.end {
            return Ok(());
        }
        for row in self.rows.by_ref().take(self.pipeline) {
            state.id = self.key.id(row);
            state.open += 1;
            state.awaits = self.script.first_request(&state.id, &mut self.output)?;
        }
        self.send(client)
    }

    /// Sends the output to the server whose reply the client awaits.
    fn send(&mut self, client: usize) -> io::Result<()> {
        let links = if self.states[client].awaits == Awaited::Row { &mut *self.postgres } else { &mut *self.cache };
        links[client].send(&self.output)?;
        self.output.clear();
        Ok(())
    }

    fn receive_replies(&mut self, client: usize) -> io::Result<()> {
        let (state, link) = (&mut self.states[client], &mut self.cache[client]);
        link.receive(&mut self.buffer)?;
        let arrived = state.replies.feed(&link.input);
        let values = if state.awaits == Awaited::Value { arrived.replies } else { 0 };
        if arrived.errors > 0 || arrived.values != values || arrived.replies > state.open {
            return Err(unexpected(&link.input));
        }
        link.input.clear();
        match (self.script, state.awaits) {
            _ if arrived.replies == 0 => Ok(()),
            (Script::CacheAside(query), Awaited::Nil) => {
                query.execute(&[&state.id], &mut self.output);
                state.awaits = Awaited::Row;
                self.send(client)
            }
            _ => self.finish(client, arrived.replies),
        }
    }

    fn receive_row(&mut self, client: usize) -> io::Result<()> {
        let (state, link) = (&mut self.states[client], &mut self.postgres[client]);
        link.receive(&mut self.buffer)?;
        let Some(response) = Response::parse(&link.input)? else { return Ok(()) };
        if !response.has_one_row {
            return Err(unexpected(&link.input));
        }
        if matches!(self.script, Script::CacheAside(_)) {
            set(&state.id, response.value, &mut self.output)?;
            state.awaits = Awaited::Ok;
        }
        link.input.clear();
        if state.awaits == Awaited::Ok { self.send(client) } else { self.finish(client, 1) }
    }

    /// Records requests that have ended.
    fn finish(&mut self, client: usize, requests: u64) -> io::Result<()> {
        let state = &mut self.states[client];
        self.latencies.extend(std::iter::repeat_n(state.sent_at.elapsed(), requests as usize));
        state.open -= requests;
        if state.open == 0 { self.begin(client) } else { Ok(()) }
    }
}

impl Script<'_> {
    fn first_request(self, id: &str, output: &mut Vec<u8>) -> io::Result<Awaited> {
        match self {
            Script::Get | Script::CacheAside(_) => get(id, output)?,
            Script::Set => set(id, WRITTEN.as_bytes(), output)?,
            Script::Select(statement) => statement.execute(&[id], output),
            Script::Update(statement) => statement.execute(&[id, WRITTEN], output),
        }
        Ok(match self {
            Script::Get => Awaited::Value,
            Script::CacheAside(_) => Awaited::Nil,
            Script::Set => Awaited::Ok,
            Script::Select(_) | Script::Update(_) => Awaited::Row,
        })
    }
}

impl State {
    fn idle() -> State {
        let replies = Replies::new(Wire::Resp);
        State { awaits: Awaited::Value, open: 0, id: String::new(), sent_at: Instant::now(), replies }
    }
}

fn get(id: &str, output: &mut Vec<u8>) -> io::Result<()> {
    write!(output, "*2\r\n$3\r\nGET\r\n${}\r\n{KEY_PREFIX}{id}\r\n", KEY_PREFIX.len() + id.len())
}

fn set(id: &str, value: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
    write!(output, "*3\r\n$3\r\nSET\r\n${}\r\n{KEY_PREFIX}{id}\r\n${}\r\n", KEY_PREFIX.len() + id.len(), value.len())?;
    output.write_all(value)?;
    output.write_all(b"\r\n")
}

/// Quotes the replies from the first error on, or from their start.
fn unexpected(replies: &[u8]) -> io::Error {
    let error = replies.windows(2).position(|pair| pair == b"\n-").filter(|_| !replies.starts_with(b"-"));
    let quoted = &replies[error.map_or(0, |line_end| line_end + 1)..];
    io::Error::other(format!("unexpected reply: {}", quoted[..quoted.len().min(QUOTED_BYTES)].escape_ascii()))
}
