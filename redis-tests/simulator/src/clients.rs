//! The load. Requests begin at a steady rate at random nodes, even while earlier ones hang.

mod archive;
mod collections;
mod expiry;
mod ledger;
mod pool;
mod queries;
mod queues;
mod registers;
mod rows;
mod transactions;
mod write_behind;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use forebay::base::guards::Guard;
use forebay_redis_tests::checker::history::History;
use forebay_redis_tests::checker::transaction_order::Transaction;
use forebay_redis_tests::reply::Reply;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use crate::database::ITEMS;
use crate::faults::Fault;
use crate::run::World;
use crate::system::{millis, one_of};
use pool::Pool;
pub(crate) use pool::{CLUSTER_PORT, OPEN_PORT, PADDED, Session};

/// A kind of request, with its check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Register,
    Transaction,
    Expiry,
    Collection,
    Ledger,
    Queue,
    Row,
    Sync,
    WriteBehind,
    Query,
}

impl Request {
    pub(crate) const OF_KEYS: [Request; 5] =
        [Request::Register, Request::Register, Request::Transaction, Request::Expiry, Request::Collection];
    pub(crate) const OF_ROWS: [Request; 2] = [Request::Sync, Request::WriteBehind];
}

pub(crate) struct Clients {
    world: &'static World,
    pool: Pool,
    tasks: TaskTracker,
    last_value: Cell<u64>,
    registers: RefCell<History>,
    transactions: RefCell<Vec<Transaction>>,
    postings: RefCell<Vec<ledger::Posting>>,
    /// The values of the transactions that were refused because of a bad disk.
    refused_postings: RefCell<Vec<u64>>,
    /// By era.
    queues: RefCell<BTreeMap<u32, queues::Queue>>,
    notes: RefCell<History>,
    /// The acknowledged fields of hashes with write-behind, each with its key.
    fields: RefCell<Vec<(String, String)>>,
    /// For each row, the oldest version that a new read may return.
    floors: [Cell<Option<u64>>; ITEMS],
    /// The time of the last commit that a sidecar has confirmed.
    committed_at: Cell<Duration>,
}

impl Clients {
    /// `without` is a guard that each connection switches off.
    pub(crate) async fn start(world: &'static World, without: Option<Guard>) -> &'static Clients {
        let (tasks, last_value, registers, transactions, postings, notes, fields, floors) = Default::default();
        let clients = Clients {
            world,
            pool: Pool::new(without),
            tasks,
            last_value,
            registers,
            transactions,
            postings,
            refused_postings: RefCell::default(),
            queues: RefCell::default(),
            notes,
            fields,
            floors,
            committed_at: Cell::default(),
        };
        let clients: &Clients = Box::leak(Box::new(clients));
        // The first connection to a node switches the guard off.
        for machine in world.members() {
            clients.call(machine.name, "PING").await;
        }
        clients.write_archive().await;
        clients.tasks.spawn_local(async move {
            while !clients.tasks.is_closed() && !world.plan.requests.is_empty() {
                clients.tasks.spawn_local(clients.send(one_of(&world.plan.requests)));
                sleep(millis(0..8)).await;
            }
        });
        clients
    }

    /// Sends requests that semicolons separate, and returns the first reply when all have arrived.
    pub(crate) async fn call(&self, node: &'static str, requests: &str) -> Reply {
        self.pool.call(node, requests).await
    }

    pub(crate) async fn stop(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Checks the histories and the final values. The cluster must be whole.
    pub(crate) async fn check(&self, faults: &[Fault]) {
        if self.world.plan.has_database {
            self.await_feed().await;
        }
        self.pool.expect_answers();
        self.check_registers().await;
        self.check_transactions();
        self.check_ledgers(faults).await;
        self.check_queues().await;
        self.check_archive(faults).await;
        if self.world.plan.has_database {
            self.check_rows().await;
            self.check_sidecars().await;
            self.check_write_behind(faults).await;
        }
        self.check_copies().await;
        self.check_batches().await;
    }

    async fn send(&self, request: Request) {
        let node = self.world.any_member().name;
        match request {
            _ if self.pool.is_crowded(node) && rand::random_bool(0.95) => {}
            Request::Register => self.use_register(node).await,
            Request::Transaction if rand::random_bool(0.3) => self.transact(node).await,
            Request::Expiry if rand::random_bool(0.03) => _ = self.watch_expiry(node).await,
            Request::Collection if rand::random_bool(0.3) => self.change_collection(node).await,
            Request::Ledger if rand::random_bool(0.3) => _ = self.post(node).await,
            Request::Queue if rand::random_bool(0.3) => self.use_queue(node).await,
            Request::Query => self.use_sidecar().await,
            Request::Row => self.use_row(node).await,
            Request::Sync if rand::random_bool(0.2) => self.sync_and_read(node).await,
            Request::WriteBehind if rand::random_bool(0.5) => self.write_behind(node).await,
            _ => {}
        }
    }

    /// No value is written twice, so a read identifies the write that it saw.
    fn next_value(&self) -> u64 {
        self.last_value.replace(self.last_value.get() + 1)
    }

    /// The word for a value in a request, at times with the mark for padding.
    fn sized(&self, value: u64) -> String {
        let is_large = self.world.plan.has_large_values && rand::random_bool(0.3);
        format!("{}{value}", if is_large { PADDED } else { "" })
    }

    fn era(&self) -> u32 {
        self.world.promise.borrow().era()
    }

    fn lasts(&self, era: u32) -> bool {
        self.world.promise.borrow().lasts(era)
    }

    /// The name of a key that can share a transaction, and a pipeline's order, with the key `tag`.
    fn beside(&self, tag: &str, name: &str) -> String {
        if self.world.plan.is_together { format!("{tag}:{name}") } else { format!("{{{tag}}}:{name}") }
    }
}
