//! The clients' connections.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use forebay::base::guards::Guard;
use forebay_redis_tests::checker::history::Outcome;
use forebay_redis_tests::connection::encode;
use forebay_redis_tests::reply::Reply;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use turmoil::net::TcpStream;

use crate::run::{REPORT, fail};
use crate::system::now;
use crate::trace;

pub(crate) const OPEN_PORT: u16 = 6379;
pub(crate) const CLUSTER_PORT: u16 = 6380;

/// A node answers or refuses a request within this time, unless it is paused.
const TIMEOUT: Duration = Duration::from_secs(10);

/// With this many requests under way, a node gets few new ones.
const CROWD: usize = 16;

/// A value with this prefix is sent with padding, and fills a frame of replication. Replies come
/// without the padding.
pub(crate) const PADDED: &str = "large:";
const PADDING: usize = 70_000;

type Idle = Rc<RefCell<Vec<TcpStream>>>;

pub(super) struct Pool {
    idle: RefCell<BTreeMap<&'static str, Idle>>,
    without: Option<Guard>,
    expects_answers: Cell<bool>,
}

/// A connection in use. It returns to the pool unless it has failed.
pub(super) struct Connection<'p> {
    pool: &'p Pool,
    node: &'static str,
    stream: Option<TcpStream>,
    idle: Idle,
}

/// A connection outside the pool, for requests that give it a state.
pub(crate) struct Session(TcpStream);

impl Pool {
    pub(super) fn new(without: Option<Guard>) -> Pool {
        Pool { idle: RefCell::default(), without, expects_answers: Cell::new(false) }
    }

    /// Makes each further error a violation.
    pub(super) fn expect_answers(&self) {
        self.idle.take();
        self.expects_answers.set(true);
    }

    pub(super) fn is_crowded(&self, node: &str) -> bool {
        self.idle.borrow().get(node).is_some_and(|idle| Rc::strong_count(idle) > CROWD)
    }

    pub(super) fn take(&self, node: &'static str) -> Connection<'_> {
        let idle = Rc::clone(self.idle.borrow_mut().entry(node).or_default());
        let stream = idle.borrow_mut().pop();
        Connection { pool: self, node, stream, idle }
    }

    pub(super) async fn call(&self, node: &'static str, request: &str) -> Reply {
        self.take(node).pipeline(request).await.remove(0)
    }
}

impl Connection<'_> {
    /// Semicolons separate the requests. A missing reply becomes the error `UNSURE`.
    pub(super) async fn pipeline(&mut self, requests: &str) -> Vec<Reply> {
        let (began, mut replies) = (now(), Vec::new());
        if !matches!(timeout(TIMEOUT, self.exchange(requests, &mut replies)).await, Ok(Ok(()))) {
            self.idle.take();
            replies.resize(requests.split(';').count(), Reply::Error(b"UNSURE no reply".to_vec()));
        }
        let shown = Vec::from_iter(replies.iter().map(Reply::to_string)).join("; ");
        let line = format!("{requests} at {} since {:.3} -> {shown}", self.node, began.as_secs_f64());
        trace::request(&line);
        let answered = replies.iter().filter(|reply| !matches!(reply, Reply::Error(_))).count();
        REPORT.with_borrow_mut(|report| report.requests += answered as u64);
        let is_final = |reply: &Reply| ["ERR", "CROSSSLOT", "ORIGINERR"].iter().any(|code| reply.is_error(code));
        if answered < replies.len() && self.pool.expects_answers.get() || replies.iter().any(is_final) {
            fail(format!("an unexpected error: {line}"));
        }
        replies
    }

    async fn exchange(&mut self, requests: &str, replies: &mut Vec<Reply>) -> io::Result<()> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.connect().await?,
        };
        exchange(&mut stream, requests, replies).await?;
        self.stream = Some(stream);
        Ok(())
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        let mut stream = TcpStream::connect((self.node, OPEN_PORT)).await?;
        if let Some(guard) = self.pool.without.map(Guard::as_str) {
            exchange(&mut stream, &format!("DEBUG GUARD {guard} 0"), &mut Vec::new()).await?;
        }
        Ok(stream)
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.idle.borrow_mut().extend(self.stream.take());
    }
}

impl Session {
    pub(crate) async fn open(node: &str, port: u16) -> Session {
        Session(TcpStream::connect((node, port)).await.expect("the node runs"))
    }

    pub(crate) async fn call(&mut self, request: &str) -> Reply {
        self.0.write_all(&encode_words(request)).await.expect("the node runs");
        self.next_reply().await
    }

    pub(crate) async fn next_reply(&mut self) -> Reply {
        let mut replies = Vec::new();
        let read = timeout(TIMEOUT, read_replies(&mut self.0, 1, &mut replies)).await;
        read.expect("the node replies in time").expect("the node runs");
        replies.remove(0)
    }
}

async fn exchange(stream: &mut TcpStream, requests: &str, replies: &mut Vec<Reply>) -> io::Result<()> {
    let requests = Vec::from_iter(requests.split(';').map(encode_words));
    stream.write_all(&requests.concat()).await?;
    read_replies(stream, requests.len(), replies).await
}

fn encode_words(request: &str) -> Vec<u8> {
    encode(&Vec::from_iter(request.split_whitespace().map(pad)))
}

async fn read_replies(stream: &mut TcpStream, count: usize, replies: &mut Vec<Reply>) -> io::Result<()> {
    let mut input = Vec::new();
    while replies.len() < count {
        if let Some((reply, length)) = Reply::read(&input).expect("a valid reply") {
            replies.push(unpad(reply));
            input.drain(..length);
        } else if stream.read_buf(&mut input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

fn pad(word: &str) -> String {
    word.strip_prefix(PADDED).map_or_else(|| word.to_owned(), |value| "0".repeat(PADDING) + value)
}

fn unpad(reply: Reply) -> Reply {
    match reply {
        Reply::Bulk(value) if value.len() > PADDING => Reply::Bulk(value[PADDING..].to_vec()),
        Reply::Array(items) => Reply::Array(items.into_iter().map(unpad).collect()),
        other => other,
    }
}

/// The outcome of a GET or a SET.
pub(super) fn outcome(reply: &Reply) -> Outcome {
    match reply {
        Reply::Error(words) => Outcome::of_error(&String::from_utf8_lossy(words)),
        Reply::Simple(_) => Outcome::Written,
        _ => Outcome::Seen(number(reply)),
    }
}

pub(super) fn number(reply: &Reply) -> Option<u64> {
    (!reply.is_nil()).then(|| reply.words().parse().unwrap_or_else(|_| fail(format!("no client has written {reply}"))))
}
