//! Runs requests. Every request enters by `Batch::begin`, from all listeners. [`Engine::begin`]
//! calls it for a single request.
//!
//! A request passes its user's rules ([`crate::redis::users`]) and the gates ([`local::gates`]). The
//! engine decides which node runs it ([`remote::route`]). If that is this node, the request runs under the
//! locks of its slots. If a run finds a loadable key missing, the engine discards the run, which
//! has changed nothing. It loads the keys outside any lock, and runs the request again
//! ([`Engine::finish`]). So a hit never awaits, and `Batch::begin` is not async.
//!
//! A hit stays in [`local`]. A miss goes on in [`database`], and a key of another node in [`remote`].

mod batch;
pub mod commands;
pub mod database;
mod finish;
pub mod local;
pub mod remote;

use std::sync::Arc;

use forebay_cluster::Topology;
use forebay_resp::{Args, Reply};
use forebay_store::Key;

use crate::base::clock::Instant;
use crate::command::acl::screen;
use crate::command::call::command::Command;
use crate::command::call::spec::InvalidKeyCount;
use crate::command::session::Session;
use crate::command::session::ahead::RequestState;
use crate::command::table::Table;
use crate::node::Node;
use crate::redis::clients::Client;
use crate::replication::read_leases::LeaseTime;
use database::flight::Flights;

pub use batch::{BATCH_REQUESTS, Keys as BatchKeys, Requests};
pub use finish::{Loads, SleepTime, Wait};
pub use local::release::Withheld;

/// The most runs of one request, unless each further run loads a new key. Each run after the first
/// follows a load of the keys that the run before it missed. If the last run misses a key, too, the
/// client gets the error `TRYAGAIN`.
const MAX_RUNS: usize = 5;

/// The longest time that replies wait for replicas, and for the end of older copies on other
/// nodes ([`Engine::acknowledged`]).
pub(crate) const ACK_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Runs requests.
pub struct Engine {
    node: Node,
    table: &'static Table,
    flights: Flights,
    frontends: commands::processes::Frontends,
    /// Stands for the node's own tasks.
    own_client: Arc<Client>,
}

/// A request whose command is known.
struct Request<'r> {
    command: &'static Command,
    args: Args<'r>,
    /// The keys that the command's `Spec` declares, in the order of the arguments.
    keys: Result<&'r [Key<'r>], InvalidKeyCount>,
    /// The topology that the whole request sees.
    topology: &'r Topology,
    turn: FirstRun,
}

/// Only the first run of a request may use replicas, or be forwarded with its pipeline. After a
/// wait, the request goes to the owner of its keys by itself.
#[derive(Clone, Copy, Default)]
struct FirstRun {
    /// A time after the request's arrival, if replicas may answer it.
    began: Option<LeaseTime>,
    /// True if the batch forwards the request, together with later ones. The run then ends with
    /// [`Wait::Ahead`].
    is_in_pipeline: bool,
}

impl<'r> Request<'r> {
    /// The key of a command that has exactly one, or of a request such as DEL that names only one.
    #[inline]
    fn single_key(&self) -> Option<&'r Key<'r>> {
        match self.keys {
            Ok([key]) if self.command.has_one_key || self.command.spec.split.is_some() => Some(key),
            _ => None,
        }
    }
}

/// The state of a request after a run.
#[must_use]
pub enum Step {
    /// The reply is written.
    Done,
    /// The reply, if any, is written; close the connection after sending it.
    Close,
    /// The request has to wait. Pass this to [`Engine::finish`] to go on.
    Wait(Wait),
    /// No reply is written, and the command did not run. Another node sent the request here because
    /// it considers this node the owner of the keys. In the topology of this epoch, this node does
    /// not own them.
    Misplaced { epoch: u64 },
}

impl Engine {
    /// Creates the engine of `node`. Loads run on the runtime `background`.
    pub fn new(node: Node, background: tokio::runtime::Handle) -> Engine {
        let flights = Flights::new(node.clone(), background);
        let own_client = Arc::new(Client::of_peers(node.clock.unix_millis()));
        Engine { node, own_client, table: Table::get(), flights, frontends: Default::default() }
    }

    /// The node that requests run on.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Waits for the loads under way, and closes the connections to the origin. Call it when no
    /// request is under way.
    pub async fn close(&self) {
        self.flights.close().await;
        if let Some(origin) = &self.node.cache.origin {
            origin.close().await;
        }
    }

    /// Runs a request until it is done or has to wait. Appends the reply, if any, to `reply`.
    pub fn begin(&self, session: &mut Session, args: Args<'_>, reply: &mut Reply) -> Step {
        let (mut requests, mut keys) = (Requests::new(), BatchKeys::new());
        let mut batch = self.batch(&mut requests, &mut keys);
        let _full = batch.add(session, args);
        batch.begin(0, session, reply, &mut self.node.clock.instant())
    }

    /// Runs a request, unless a gate refuses or delays it.
    #[inline(always)]
    fn admit(&self, session: &mut Session, request: &Request<'_>, reply: &mut Reply, clock: &mut Instant) -> Step {
        // The compiler does not inline the closure of an `and_then` here.
        let passed = match screen::request(&self.node, session, request.command, request.args) {
            Ok(()) => local::gates::pass(&self.node, session, request.command),
            Err(error) => Err(error),
        };
        match passed.map(|may_run| may_run || local::gates::spares_script(&self.node, session, request)) {
            Ok(true) if session.is_queueing => self.queue(session, request, reply, clock),
            Ok(true) => match local::gates::refusal_in_cluster(session, request.command, request.args) {
                None => self.run(session, request, reply, &[], clock),
                Some(error) => {
                    self.reject(session, request.command, &error, reply);
                    Step::Done
                }
            },
            // This node's pause or long script must not hold up reads that their owners can answer.
            _ if session.caller.is_relayed => Step::Misplaced { epoch: 0 },
            Ok(false) => {
                // The request begins again after the wait, and must not take the next one's state.
                if let Some(ahead) = &mut session.ahead {
                    ahead.order.push_front(RequestState::Local);
                }
                Step::Wait(Wait::Gate)
            }
            Err(error) => {
                self.reject(session, request.command, &error, reply);
                session.abort_transaction();
                Step::Done
            }
        }
    }

    /// Answers a request that does not resolve to a command, such as an unknown name.
    #[cold]
    fn refuse(&self, session: &mut Session, args: Args<'_>, reply: &mut Reply) -> Step {
        match self.table.resolve(args) {
            _ if is_http(args) => return Step::Close,
            Ok(command) => unreachable!("{command:?} could not be resolved before"),
            Err(unresolved) => self.answer_unresolved(session, &unresolved, reply),
        }
        session.abort_transaction();
        Step::Done
    }

    /// Runs a request to its end.
    pub async fn execute(&self, session: &mut Session, args: Args<'_>, reply: &mut Reply) -> Step {
        match self.begin(session, args, reply) {
            Step::Wait(wait) => self.finish(session, args, reply, wait).await,
            done => done,
        }
    }

    /// From now on, the loads that this thread's requests need wait for [`Engine::send_loads`].
    pub fn gather_loads_on_this_thread(&self) {
        self.flights.gather_on_this_thread();
    }

    /// Sends the loads that this thread has gathered. The thread must call this before it sleeps.
    #[inline]
    pub fn send_loads(&self) {
        self.flights.send_gathered();
    }
}

/// True if this is HTTP from a browser: a web page may try to reach this server through its
/// visitor's browser. The lines of the HTTP body must not run as commands.
fn is_http(args: Args<'_>) -> bool {
    let name = args.name();
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}
