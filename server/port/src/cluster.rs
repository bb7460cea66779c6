//! The port's requests to the cluster. They are the subcommands of [`COMMAND`], at a node and at a
//! sidecar.
//!
//! | Request | Reply |
//! |---|---|
//! | `READ key [holder]` | a [`WireResult`](forebay_origin::WireResult), after a load if necessary; or a bypass. A result that a holder may not keep comes in an array |
//! | `OFFER key definition refusal cost` | `OK` if the query is cached; or a bypass. It counts towards the query's admission. `cost` is the microseconds of a relayed run |
//! | `SYNC server [holder]` | the position up to which all commits have taken effect, after a barrier, and the holder's lease in milliseconds |
//! | `COMMIT server` | that position; or 0 if the feed is behind, and the nodes bypass their entries |
//! | `FACTS version mode status` | the [`ClusterFacts`](facts::ClusterFacts) as JSON. `status` is a [`PortStatus`](crate::PortStatus) as JSON |
//! | `ASIDE json` | 1 if the feed has stepped aside for an [`AsideRequest`](forebay_origin::AsideRequest), 0 if it need not |
//! | `HOLD` | the name of a new holder of [local copies](crate::local) |
//! | `CHANGES holder confirmed hits` | the holder's invalidations after the first `confirmed` ones. `hits` is JSON |
//! | `RELEASE holder` | `OK` |
//!
//! A *bypass* is that of `FOREBAY.QUERY`: four strings, of which the third is a pause in
//! milliseconds. The second one may have the [`SessionInputs`] that the query lacks, as JSON. `server` is
//! empty unless the port knows the server of its connections. A request for a holder that has ended gets the error `NOHOLDER`, and one at another node than
//! the holder's gets `ELSEWHERE`.
//!
//! | module | content |
//! |---|---|
//! | `facts` | keeps the facts about the database up to date, and finds out whether the cluster answers |
//! | `remote` | the link of a sidecar |

pub(crate) mod facts;
pub(crate) mod remote;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use forebay_origin::SessionInputs;
use forebay_resp::ReplyHead;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub const COMMAND: &[u8] = b"FOREBAY.PORT";

const ELSEWHERE: &[u8] = b"ELSEWHERE";

/// The most links that are kept while nothing uses them.
const MAX_IDLE_LINKS: usize = 64;

/// The most offers that wait for the cluster at one time.
const MAX_OFFERS: usize = 16;

/// The time limit of an offer. A lost one only delays an admission.
pub(crate) const OFFER_TIMEOUT: Duration = Duration::from_secs(1);

/// The rest of a request that has to wait.
pub type Pending<'a> = BoxFuture<'a, io::Result<()>>;

/// A way to the cluster for one request at a time.
pub trait Link: Send {
    /// Sends a request, and appends its reply in RESP2. Returns `None` if the reply is complete, so
    /// that a hit at a node neither awaits nor allocates. A link is not used again after a failure,
    /// or after its future was dropped.
    fn call<'a>(&'a mut self, request: &'a [&'a [u8]], urgency: Urgency, reply: &'a mut Vec<u8>)
    -> Option<Pending<'a>>;
}

/// The behaviour of a request while the nodes are silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// It fails, because Postgres can answer instead.
    Optional,
    /// It keeps trying until its caller gives up.
    Needed,
    /// The node delays its answer on purpose, so only the caller's time limit shows a silence.
    LongPoll,
}

pub(crate) struct Cluster {
    open: Box<dyn Fn() -> Box<dyn Link> + Send + Sync>,
    idle: Mutex<Vec<Box<dyn Link>>>,
    /// Limits the offers that run in the background.
    pub(crate) offers: Arc<Semaphore>,
}

/// A reply of the cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answer<'r> {
    Ok,
    Value(&'r [u8]),
    Number(u64),
    Strings(BulkStrings<'r>),
    Bypass(Duration, Option<SessionInputs>),
    /// The request's holder has ended, or its node was not found.
    NoHolder,
    Error(&'r [u8]),
}

/// The elements of an array.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BulkStrings<'r>(&'r [u8]);

impl Cluster {
    pub(crate) fn new(open: Box<dyn Fn() -> Box<dyn Link> + Send + Sync>) -> Cluster {
        Cluster { open, idle: Mutex::default(), offers: Arc::new(Semaphore::new(MAX_OFFERS)) }
    }

    /// # Errors
    /// If no node has answered within `limit`.
    pub(crate) async fn call<'r>(
        &self,
        request: &[&[u8]],
        urgency: Urgency,
        limit: Duration,
        reply: &'r mut Vec<u8>,
    ) -> io::Result<Answer<'r>> {
        let mut link = self.idle.lock().pop().unwrap_or_else(&self.open);
        reply.clear();
        if let Some(pending) = link.call(request, urgency, reply) {
            let late = |_| io::Error::other(format!("no answer within {limit:?}"));
            Box::pin(tokio::time::timeout(limit, pending)).await.map_err(late)??;
        }
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE_LINKS {
            idle.push(link);
        }
        Answer::read(reply).ok_or_else(|| io::Error::other("its reply has an unknown form"))
    }
}

impl<'r> Answer<'r> {
    #[inline]
    pub(crate) fn read(mut reply: &'r [u8]) -> Option<Answer<'r>> {
        let (head, string) = ReplyHead::take(&mut reply)?;
        Some(match head.kind {
            b'$' => Answer::Value(string?),
            b'+' => Answer::Ok,
            b':' => Answer::Number(head.number()?.try_into().ok()?),
            b'-' if head.text.starts_with(b"NOHOLDER") || head.text.starts_with(ELSEWHERE) => Answer::NoHolder,
            b'-' => Answer::Error(head.text),
            _ if BulkStrings(reply).next() == Some(b"bypass") => {
                let inputs = serde_json::from_slice(BulkStrings(reply).nth(1)?).ok().filter(SessionInputs::is_valid);
                Answer::Bypass(Duration::from_millis(number_in(BulkStrings(reply).nth(2)?)?), inputs)
            }
            _ => Answer::Strings(BulkStrings(reply)),
        })
    }
}

impl<'r> Iterator for BulkStrings<'r> {
    type Item = &'r [u8];

    fn next(&mut self) -> Option<&'r [u8]> {
        ReplyHead::take(&mut self.0)?.1
    }
}

pub(crate) fn number_in(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.parse().ok()
}
