//! Reads the changes of one connection, and answers barriers.
//!
//! A poll of the change table is a barrier for its triggers. The triggers of formats before 0.12 send their
//! rows by NOTIFY. Postgres delivers notifications in the order of the commits, so for these, the feed
//! waits for a notification of its own.

use std::time::Instant;

use forebay_origin::Snapshot;
use forebay_origin::internals::{SessionError, session_error};
use futures_util::FutureExt;
use sqlx::postgres::{PgConnection, PgListener, PgNotification};

use super::listen::Listener;
use super::probe::probe;
use super::reader::Reader;
use super::triggers::{Sources, UNRECORDED};
use crate::catalog::tables::{CatalogSnapshot, Scope};
use crate::catalog::watch::CatalogWatch;
use crate::change::FeedEvent;
use crate::runtime::context::{End, FeedContext};
use crate::runtime::open_transactions::OpenTransactions;
use crate::runtime::server_state::ask;

/// After this many notifications in a row, the feed sends their keys, and turns to its checks and
/// barriers.
const MAX_MERGED: usize = 256;

const CROWDED: &str = "Postgres' queue of notifications fills up, because a listening session does not read: see \
                       pg_notification_queue_usage()";

/// SQLSTATE "read-only SQL transaction".
const READ_ONLY: &str = "25006";

const MISSED: &str = "the change table was full, locked, read-only or emptied, or was not read in time";

/// The state of one connection.
pub(super) struct Listening {
    pub(super) control: PgConnection,
    pub(super) open_transactions: Option<OpenTransactions>,
    pub(super) catalog: CatalogWatch,
    reader: Option<Reader>,
    /// True if a table has triggers that send their rows by NOTIFY.
    has_notifying: bool,
    /// True if the last probe has found the queue of notifications crowded.
    is_crowded: bool,
    next_check: Instant,
    /// The time of the last notification, or of the start of a wait for one.
    last_received: Instant,
    /// The payload of the feed's own notification, and the event that follows it.
    awaited: Option<(String, CaughtUp)>,
    /// The transactions whose notifications come before the last one of the feed.
    synced: Option<Snapshot>,
}

/// The event for the moment when the feed has caught up.
enum CaughtUp {
    /// With the time of its start.
    Barrier {
        number: u64,
        began: Instant,
        position: u64,
    },
    Mark(Instant),
}

impl Listening {
    pub(super) fn new(
        control: PgConnection,
        catalog: &CatalogSnapshot,
        sources: Sources,
        context: &FeedContext,
    ) -> Listening {
        let config = &context.config;
        Listening {
            control,
            open_transactions: None,
            catalog: CatalogWatch::new(catalog, context),
            reader: sources.changes.map(|table| Reader::new(&config.name, table)),
            has_notifying: sources.has_notifying,
            is_crowded: false,
            next_check: Instant::now() + config.check_interval,
            last_received: Instant::now(),
            awaited: None,
            synced: None,
        }
    }

    /// # Errors
    /// If the feed must start again.
    pub(super) fn take_sources(&mut self, sources: Sources) -> Result<(), End> {
        self.has_notifying = sources.has_notifying;
        if sources.changes.map(|table| table.oid) != self.reader.as_ref().map(|reader| reader.table.oid) {
            return Err(End::Lost("the triggers have another change table".to_owned()));
        }
        Ok(())
    }
}

impl Listener {
    pub(super) async fn pump(&mut self, mut listener: PgListener, mut listening: Listening) -> Result<!, End> {
        let mut merged = 0;
        loop {
            let Some(first) = self.work_until_notified(&mut listener, &mut listening, &mut merged).await? else {
                return Err(SessionError::Unreachable("the listening connection was lost".to_owned()).into());
            };
            let mut next = Some(first);
            while let Some(notification) = next {
                self.take(notification.payload(), &mut listening).await?;
                next = listener.next_buffered();
            }
            listening.last_received = Instant::now();
        }
    }

    async fn work_until_notified(
        &mut self,
        listener: &mut PgListener,
        listening: &mut Listening,
        merged: &mut usize,
    ) -> Result<Option<PgNotification>, End> {
        // This future must run to its end. If it were dropped, a part of a notification could be lost.
        let mut receiving = std::pin::pin!(listener.try_recv().map(|received| Ok(received.map_err(session_error)?)));
        // The rows of a transaction that have arrived together become one event.
        if !self.collector.is_empty()
            && *merged < MAX_MERGED
            && let Some(received) = (&mut receiving).now_or_never()
        {
            *merged += 1;
            return received;
        }
        self.collector.send(&self.context).await?;
        (*merged, listening.last_received) = (0, Instant::now());
        loop {
            tokio::select! {
                () = until(Some(listening.next_check)) => self.check(listening).await?,
                () = until(listening.reader.as_ref().and_then(|reader| reader.due)) => drop(self.poll(listening).await?),
                changed = self.context.groups.changed() => {
                    changed.map_err(|_| End::Closed)?;
                    let scope = self.context.ask(listening.catalog.scope(&mut listening.control)).await?;
                    Box::pin(self.refresh_groups(listening, scope)).await?;
                }
                number = self.context.barriers.next(), if listening.awaited.is_none() => {
                    self.begin_barrier(listening, number).await?;
                }
                received = &mut receiving => return received,
            }
        }
    }

    async fn take(&mut self, payload: &str, listening: &mut Listening) -> Result<(), End> {
        if payload.starts_with('{') {
            self.collector.add(payload, None, &self.context).await?;
        } else if let Some((_, caught)) = listening.awaited.take_if(|(own, _)| own == payload) {
            self.collector.send(&self.context).await?;
            // A check sends no mark while a barrier waits, and barriers can follow each other without a pause.
            if let CaughtUp::Barrier { began, .. } = caught {
                self.announce(CaughtUp::Mark(began), None).await?;
            }
            self.announce(caught, None).await?;
        } else if let Some(reader) = &mut listening.reader {
            reader.has_missed |= payload == UNRECORDED;
            reader.wake();
        }
        Ok(())
    }

    /// Sends the changes in the change table, and returns the present snapshot.
    async fn poll(&mut self, listening: &mut Listening) -> Result<Snapshot, End> {
        match &mut listening.reader {
            Some(reader) => reader.poll(&mut listening.control, &mut self.collector, &self.context).await,
            None => Ok(self.context.ask(ask(&mut listening.control)).await?.snapshot),
        }
    }

    pub(super) async fn poll_and_tidy(&mut self, listening: &mut Listening) -> Result<Snapshot, End> {
        let now = self.poll(listening).await?;
        if let Some(reader) = &mut listening.reader {
            match self.context.ask(reader.tidy(&mut listening.control)).await {
                // The change table of a read-only server does not grow.
                Err(SessionError::Statement { code, .. }) if code == READ_ONLY => {}
                tidied => tidied?,
            }
        }
        Ok(now)
    }

    /// Checks the server and the tables, and that notifications arrive.
    async fn check(&mut self, listening: &mut Listening) -> Result<(), End> {
        let (began, timeout, confirmed) =
            (Instant::now(), self.context.config.timeout, *self.context.confirmed.borrow());
        self.context.health.update(|status| status.confirmed = confirmed);
        if listening.awaited.is_some() && listening.last_received.elapsed() > timeout {
            return Err(SessionError::Unreachable(format!("no notification arrived for {timeout:?}")).into());
        }
        let now = self.poll_and_tidy(listening).await?;
        if self.context.ask(listening.catalog.is_due(&mut listening.control, &now)).await? {
            Box::pin(self.refresh_groups(listening, Scope::AllGroups)).await?;
        }
        if listening.awaited.is_none() {
            self.catch_up(listening, now, CaughtUp::Mark(began)).await?;
        }
        // A check that takes longer than the interval must leave time for changes.
        listening.next_check = Instant::now() + self.context.config.check_interval;
        Ok(())
    }

    async fn begin_barrier(&mut self, listening: &mut Listening, number: u64) -> Result<(), End> {
        let began = Instant::now();
        let state = self.context.ask(listening.catalog.probe(&mut listening.control)).await?;
        let now = state.snapshot.clone();
        if self.context.ask(listening.catalog.is_due_at(&mut listening.control, state)).await? {
            Box::pin(self.refresh_groups(listening, Scope::AllGroups)).await?;
        }
        if listening.reader.as_ref().is_some_and(|reader| !reader.covers(&now)) {
            self.poll(listening).await?;
        }
        let position = now.position();
        self.catch_up(listening, now, CaughtUp::Barrier { number, began, position }).await
    }

    /// Reports the gaps of the commits that `now` sees, and sends `caught` after their notifications.
    async fn catch_up(&mut self, listening: &mut Listening, now: Snapshot, caught: CaughtUp) -> Result<(), End> {
        if listening.reader.as_mut().is_some_and(|reader| std::mem::take(&mut reader.has_missed)) {
            self.report_loss(listening, MISSED).await?;
        }
        let is_synced = !listening.is_crowded && listening.synced.as_ref().is_some_and(|synced| synced.covers(&now));
        if let Some(gap) = OpenTransactions::advance(&mut listening.open_transactions, now) {
            self.report_gap(gap, listening.open_transactions.is_none()).await?;
        }
        if is_synced || !listening.has_notifying {
            return self.announce(caught, None).await;
        }
        // Random, because a former feed leader sends such notifications, too.
        let payload = format!("barrier {:016x}", rand::random::<u64>());
        let probed = match self.context.ask(probe(&mut listening.control, &self.context.config.name, &payload)).await {
            Err(refusal @ SessionError::Statement { .. }) => return self.announce(caught, Some(refusal)).await,
            probed => probed?,
        };
        (listening.awaited, listening.synced) = (Some((payload, caught)), Some(probed.with_own));
        listening.last_received = Instant::now();
        // The queue may have stayed crowded until just before this probe. So the first probe that
        // does not find it crowded reports one more gap.
        if std::mem::replace(&mut listening.is_crowded, probed.is_crowded) || probed.is_crowded {
            self.report_loss(listening, CROWDED).await?;
        }
        Ok(())
    }

    async fn announce(&mut self, caught: CaughtUp, refusal: Option<SessionError>) -> Result<(), End> {
        let room = self.context.room_in_time(0).await?;
        match (caught, refusal) {
            (CaughtUp::Barrier { number, position, .. }, refusal) => {
                room.send(FeedEvent::Barrier(self.context.barriers.answer(number, position, refusal)))
            }
            (CaughtUp::Mark(_), Some(refusal)) => return Err(refusal.into()),
            (CaughtUp::Mark(at), None) => self.context.send_mark(room, at),
        }
        Ok(())
    }
}

/// Unlike a timer, this takes no millisecond for a time that has passed.
async fn until(time: Option<Instant>) {
    match time {
        Some(time) if time <= Instant::now() => {}
        Some(time) => tokio::time::sleep_until(time.into()).await,
        None => std::future::pending().await,
    }
}
