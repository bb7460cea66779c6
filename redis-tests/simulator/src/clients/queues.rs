//! A job queue for each era. An error other than an unknown result neither adds nor removes a job.

use std::collections::BTreeSet;

use forebay_redis_tests::reply::Reply;

use super::Clients;
use super::pool::number;
use crate::run::fail;

/// The results of the requests for one queue.
#[derive(Default)]
pub(super) struct Queue {
    added: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    delivered: Vec<u64>,
    /// Each of these pops may have removed a job.
    unknown_pops: usize,
}

impl Clients {
    pub(super) async fn use_queue(&self, node: &'static str) {
        if rand::random_bool(0.6) {
            self.add_job(node).await
        } else {
            self.take_job(node).await
        };
    }

    pub(crate) async fn add_job(&self, node: &'static str) -> Reply {
        let (era, job) = (self.era(), self.next_value());
        let reply = self.pool.call(node, &format!("LPUSH jobs{era} {job}")).await;
        let mut queues = self.queues.borrow_mut();
        let queue = queues.entry(era).or_default();
        match &reply {
            Reply::Integer(_) => queue.added.extend([job]),
            refusal if refusal.is_error("MISCONF") => queue.refused.extend([job]),
            _ => {}
        }
        reply
    }

    pub(crate) async fn take_job(&self, node: &'static str) -> Reply {
        let era = self.era();
        let reply = self.pool.call(node, &format!("BRPOP jobs{era} 0.01")).await;
        let mut queues = self.queues.borrow_mut();
        let queue = queues.entry(era).or_default();
        queue.delivered.extend(reply.items().and_then(|items| number(items.get(1)?)));
        queue.unknown_pops += usize::from(reply.is_error("UNSURE"));
        reply
    }

    pub(super) async fn check_queues(&self) {
        for (era, queue) in self.queues.take() {
            let left = self.pool.call(self.world.any_member().name, &format!("LRANGE jobs{era} 0 -1")).await;
            let mut jobs = queue.delivered;
            jobs.extend(left.items().unwrap_or_default().iter().filter_map(number));
            if let Some(job) = jobs.iter().find(|job| queue.refused.contains(job)) {
                fail(format!("queue {era} has got job {job}, which was refused because of a bad disk"));
            }
            let distinct = BTreeSet::from_iter(jobs.iter().copied());
            let lost = Vec::from_iter(queue.added.difference(&distinct));
            if self.lasts(era) && lost.len() > queue.unknown_pops {
                fail(format!(
                    "queue {era} has lost {lost:?}, but only {} pops had an unknown result",
                    queue.unknown_pops
                ));
            }
            if self.lasts(era) && distinct.len() < jobs.len() {
                fail(format!("queue {era} has delivered a job twice"));
            }
        }
    }
}
