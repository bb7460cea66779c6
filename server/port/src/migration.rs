//! Asks the cluster to step aside before Postgres gets DDL that could fail because of Forebay.
//!
//! A transaction has one *lease*. A task renews it until the transaction or the connection has
//! ended. If the cluster does not answer, the statement goes to Postgres anyway.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use forebay_origin::{AsideRequest, Conflict, ConflictScanner};
use tokio::sync::watch;

use crate::Shared;
use crate::cluster::{Answer, COMMAND, Urgency};

/// The longest time for which a statement is held back. The feed leader gives up a little earlier.
const LONGEST_WAIT: Duration = Duration::from_secs(5);

/// A lease lasts three times as long.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

/// The most earlier conflicts that a request repeats. The feed leader remembers their tables, so
/// only a new leader needs them.
const MAX_REPEATED: usize = 256;

/// The DDL of one connection's present transaction.
pub(crate) struct Migration {
    /// The client's login.
    role: String,
    /// False for a connection to another database, whose tables no feed follows.
    has_tables: bool,
    transaction: Option<Box<Transaction>>,
}

#[derive(Default)]
struct Transaction {
    scanner: ConflictScanner,
    /// The conflicts that the cluster has not been asked about.
    new: BTreeSet<Conflict>,
    /// Dropping it ends the lease.
    lease: Option<watch::Sender<AsideRequest>>,
}

impl Migration {
    pub(crate) fn new(role: &[u8], has_tables: bool) -> Migration {
        Migration { role: String::from_utf8_lossy(role).into_owned(), has_tables, transaction: None }
    }

    /// Notes a statement that is about to run.
    #[cold]
    pub(crate) fn note(&mut self, sql: &str) {
        let transaction = self.transaction.get_or_insert_default();
        let conflicts = transaction.scanner.scan(sql).into_iter();
        transaction.new.extend(conflicts.filter(|conflict| self.has_tables || conflict.kind.is_of_database()));
    }

    /// True if the requests for Postgres must wait for [`Self::step_aside`].
    #[inline]
    pub(crate) fn must_ask(&self) -> bool {
        self.transaction.as_ref().is_some_and(|transaction| !transaction.new.is_empty())
    }

    pub(crate) async fn step_aside(&mut self, shared: &Arc<Shared>) {
        let Some(Transaction { new, lease, .. }) = self.transaction.as_deref_mut() else { return };
        let mut request = match lease {
            Some(lease) => lease.borrow().clone(),
            None => AsideRequest { lease: rand::random(), role: self.role.clone(), conflicts: Vec::new() },
        };
        request.conflicts.truncate(MAX_REPEATED);
        request.conflicts.extend(std::mem::take(new));
        // Without an answer, the cluster may have stepped aside, or may do so at a renewal.
        if shared.ask_aside(&request).await == Some(false) {
            return;
        }
        match lease {
            Some(lease) => drop(lease.send_replace(request)),
            None => {
                drop(tokio::spawn(renew(Arc::clone(shared), lease.insert(watch::Sender::new(request)).subscribe())))
            }
        }
    }

    #[inline]
    pub(crate) fn end_transaction(&mut self) {
        self.transaction = None;
    }
}

/// Renews a lease until its sender is dropped, and then ends it.
async fn renew(shared: Arc<Shared>, mut lease: watch::Receiver<AsideRequest>) {
    let last = loop {
        let outcome = tokio::time::timeout(RENEWAL_INTERVAL, lease.changed()).await;
        let request = lease.borrow().clone();
        match outcome {
            Err(_due) => _ = shared.ask_aside(&request).await,
            Ok(Ok(())) => {}
            Ok(Err(_ended)) => break request,
        }
    };
    shared.ask_aside(&AsideRequest { conflicts: Vec::new(), ..last }).await;
}

impl Shared {
    /// True if the cluster has stepped aside. `None` if that is unknown.
    async fn ask_aside(&self, request: &AsideRequest) -> Option<bool> {
        if self.facts.is_unreachable() {
            return None;
        }
        let json = serde_json::to_vec(request).ok()?;
        match self.cluster.call(&[COMMAND, b"ASIDE", &json], Urgency::Optional, LONGEST_WAIT, &mut Vec::new()).await {
            Ok(Answer::Number(is_aside)) => Some(is_aside == 1),
            _ => None,
        }
    }
}
