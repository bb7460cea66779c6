//! Transactions on two keys. They must be strictly serializable within an era, and atomic as long as
//! no slot is lost.

use forebay_redis_tests::checker::history;
use forebay_redis_tests::checker::transaction_order::{self, Outcome, Transaction};
use forebay_redis_tests::reply::Reply;

use super::Clients;
use super::pool::{number, outcome};
use crate::run::fail;
use crate::system::now;
use crate::trace;

impl Clients {
    pub(super) async fn transact(&self, node: &'static str) {
        let (set, value, began) = (self.era(), self.next_value(), now());
        let [one, other] = ["a", "b"].map(|name| self.beside(&format!("t{set}"), name));
        let word = self.sized(value);
        let (read, write) = (format!("MGET {one} {other}"), format!("SET {one} {word}; SET {other} {word}"));
        let mut connection = self.pool.take(node);
        let outcome = if rand::random() {
            let replies = connection.pipeline(&format!("MULTI; {read}; {write}; EXEC")).await;
            outcome_of_exec(&replies[4], None)
        } else {
            let watched = connection.pipeline(&format!("WATCH {one} {other}; {read}")).await;
            if watched.iter().any(|reply| matches!(reply, Reply::Error(_))) {
                connection.pipeline("UNWATCH").await;
                return;
            }
            outcome_of_exec(&connection.pipeline(&format!("MULTI; {write}; EXEC")).await[3], Some(&watched[1]))
        };
        if matches!(&outcome, Outcome::Committed(seen) if seen[0] != seen[1]) && !trace::has_loss() {
            fail(format!("a transaction at {node} since {began:.3?} saw only a part of another one: {outcome:?}"));
        }
        let outcome = if self.lasts(set) { outcome } else { Outcome::Unknown("its era has ended".to_owned()) };
        let transaction =
            Transaction { client: 0, set, written: Some(value), may_be_old: false, outcome, began, ended: now() };
        self.transactions.borrow_mut().push(transaction);
    }

    pub(super) fn check_transactions(&self) {
        if let Some(violation) = transaction_order::violations(&self.transactions.borrow()).first() {
            fail(violation);
        }
    }
}

/// `watched` is the reply to a read before MULTI.
fn outcome_of_exec(reply: &Reply, watched: Option<&Reply>) -> Outcome {
    match reply.items().and_then(|replies| watched.unwrap_or(&replies[0]).items()) {
        Some(values) => Outcome::Committed(values.iter().map(number).collect()),
        None if matches!(outcome(reply), history::Outcome::Unknown(_)) => Outcome::Unknown(reply.to_string()),
        None => Outcome::Refused(reply.to_string()),
    }
}
