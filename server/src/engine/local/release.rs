//! Decides when replies may leave the node. Every listener, and the node's own writes, ask here.

use crate::base::guards::Guard;
use crate::command::session::{Session, Unacknowledged};
use crate::engine::remote::unsure;
use crate::engine::{ACK_TIMEOUT, Engine};
use crate::replication::aof::Fsync;

/// The reason why the replies of requests that have run must not be sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Withheld {
    TooFewReplicas,
    /// As [`Self::TooFewReplicas`], and a reply confirms a subscription. No error can replace that.
    Subscription,
    /// A reply came from this node's slots, and another node may own them by now.
    NoLease,
    /// Too few disks have the append-only log.
    NotSynced,
}

impl Withheld {
    pub fn error(self) -> &'static str {
        match self {
            Withheld::TooFewReplicas | Withheld::Subscription => unsure::TOO_FEW_REPLICAS,
            Withheld::NoLease => unsure::NO_LEASE,
            Withheld::NotSynced => unsure::NOT_SYNCED,
        }
    }
}

impl Engine {
    /// Waits for the acknowledgements that the session's replies need, and then checks the lease.
    pub(crate) async fn release(&self, session: &mut Session) -> Result<(), Withheld> {
        let held = match session.take_unacknowledged() {
            Some(conditions) => match self.fulfilled(&conditions).await {
                Err(_) if conditions.subscriptions => return Err(Withheld::Subscription),
                held => held,
            },
            None => Ok(()),
        };
        self.check_lease(session).and(held)
    }

    async fn fulfilled(&self, conditions: &Unacknowledged) -> Result<(), Withheld> {
        let (is_synced, is_held) = if conditions.disks {
            Box::pin(futures_util::future::join(self.synced(conditions), self.acknowledged(conditions))).await
        } else {
            (true, self.acknowledged(conditions).await)
        };
        match (is_held, is_synced) {
            (false, _) => Err(Withheld::TooFewReplicas),
            (true, false) => Err(Withheld::NotSynced),
            (true, true) => Ok(()),
        }
    }

    /// Waits until this node's disk has the session's writes. With `appendfsync always`, also waits for the
    /// disks of the replicas that `--min-acks` demands. False if that takes too long. The wait for a bad disk
    /// [can end early](crate::replication::aof::LogHealth).
    async fn synced(&self, conditions: &Unacknowledged) -> bool {
        let member = self.node.member().filter(|_| self.node.guards.has(Guard::Syncs));
        let Some((member, aof)) = member.and_then(|it| Some((it, it.replication.aof()?))) else { return true };
        let (replication, recorded) = (&member.replication, &conditions.recorded);
        let is_always = aof.settings.fsync.load() == Fsync::Always;
        let needs_replicas = is_always && replication.needed_replicas() > 0;
        let at_replicas = async { !needs_replicas || replication.synced(recorded, false).await };
        let without_own_disk = async {
            aof.troubled().await;
            replication.synced(recorded, true).await
        };
        let limit = ACK_TIMEOUT.max(2 * member.settings.node_timeout);
        tokio::select! {
            biased;
            ((), at_replicas) = futures_util::future::join(aof.durable(aof.ticket()), at_replicas) => at_replicas,
            () = aof.turned_bad(), if !is_always => true,
            true = without_own_disk, if needs_replicas && !recorded.is_empty() => true,
            () = tokio::time::sleep(limit) => false,
        }
    }

    /// As [`Self::release`], but `None` if that would wait. So a hit needs no future.
    #[inline]
    pub(crate) fn release_now(&self, session: &mut Session) -> Option<Result<(), Withheld>> {
        (!session.has_unacknowledged()).then(|| self.check_lease(session))
    }

    #[inline]
    fn check_lease(&self, session: &mut Session) -> Result<(), Withheld> {
        if std::mem::take(&mut session.by_lease) && !self.node.has_lease() { Err(Withheld::NoLease) } else { Ok(()) }
    }

    /// Waits until enough replicas hold all that the session's requests wrote or read, and until no
    /// other node answers from an older copy. False if that takes too long, or if this node no
    /// longer owns the keys: then the replies must not be sent. Also waits until other nodes have
    /// the session's messages and subscriptions.
    pub(in crate::engine) async fn acknowledged(&self, replicated: &Unacknowledged) -> bool {
        if replicated.messages {
            self.node.pubsub.channels.delivered().await;
        }
        if replicated.subscriptions
            && tokio::time::timeout(ACK_TIMEOUT, crate::redis::pubsub::subscriptions_known(&self.node.pubsub))
                .await
                .is_err()
        {
            return false;
        }
        let Some(member) = self.node.member() else { return true };
        let held = async {
            let guards = &self.node.guards;
            if guards.has(Guard::Suspensions) {
                replicated.revocations.over().await;
            }
            if replicated.by_all
                && guards.has(Guard::Replicas)
                && !member.replication.held_by_all(&replicated.recorded).await
            {
                return false;
            }
            member.replication.acknowledged(&replicated.recorded, member.replication.needed_replicas()).await
        };
        tokio::time::timeout(ACK_TIMEOUT.max(2 * member.settings.node_timeout), held).await.unwrap_or(false)
    }
}
