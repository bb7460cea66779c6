//! Sends a group's loads.
//!
//! **Invariant.** *A load's rows are used only if the group's queries still have the parameters and
//! the columns of the plan.* Otherwise a load could miss rows without an error. For example, a
//! `text` is compared with a citext as text, and the `float4` 0.1 is not the `float8` 0.1.
//!
//! 1. A load whose statement is not prepared lets Postgres describe the queries first. This locks
//!    their tables until the load has ended.
//! 2. Postgres analyses a prepared statement again after every change of its tables. The statement
//!    returns the time of its analysis.
//! 3. If this time is new, the queries are described after the load. If it is that of a load which
//!    has passed a check, nothing has changed since.
//! 4. A renamed label of an enum, or a new function that fits a call better, changes no table. The
//!    feed invalidates the group then, and each session prepares the group's statements again.

use std::sync::LazyLock;
use std::time::Instant;

use bytes::Bytes;
use smallvec::SmallVec;

use super::argument::SentAs;
use super::captures::Values;
use super::exchange::{ExchangeError, Reply, Step};
use super::plan::{Parameter, PostgresPlan, Wrapped};
use super::prepared::Statement;
use super::rows::{PLACE_BYTES, RowReader, place_of};
use super::session::{PostgresSession, milliseconds};
use crate::group::pattern::NULL;
use crate::load::results::{Found, KeyProblem, Results};
use crate::session::{MatchedKey, SessionError};

/// A key to load, and its index in the [`Results`].
pub(super) type Asked<'k> = (usize, &'k MatchedKey);

/// The most bytes of a pipeline. The node reads no reply until it has sent all of them, so they
/// must fit into the sockets' buffers.
const PIPELINE_BYTES: usize = 64 << 10;

/// The bytes of a key's messages, beside the key and the SQL.
const MESSAGE_BYTES: usize = 112;

/// Gives the next statement the rest of the transaction's `$1` milliseconds. Otherwise each
/// statement of a pipeline would get the whole time limit.
static REST_OF_TIME: LazyLock<Statement> = LazyLock::new(|| {
    Statement::new(
        "SELECT WHERE pg_catalog.set_config('statement_timeout', greatest(1, $1::text::int8 OPERATOR(pg_catalog.-) \
         (1000 OPERATOR(pg_catalog.*) pg_catalog.date_part('epoch', pg_catalog.clock_timestamp() OPERATOR(pg_catalog.-) \
         pg_catalog.now()))::int8)::text, true) IS NULL"
            .to_owned(),
    )
});

impl PostgresSession {
    /// Loads keys that the plan accepts.
    pub(crate) async fn load(
        &mut self,
        plan: &PostgresPlan,
        keys: &[&MatchedKey],
        results: &mut Results<'_>,
    ) -> Result<(), SessionError> {
        let mut asked: SmallVec<Asked<'_>, 1> = SmallVec::with_capacity(keys.len());
        for (index, key) in keys.iter().enumerate() {
            if plan.is_doubtful(key) && !Box::pin(self.reads(plan, key)).await? {
                results.keys[index] = Ok(Found { is_unfit: true, ..Found::default() });
            } else {
                asked.push((index, key));
            }
        }
        if let Some(many) = plan.many.as_ref().filter(|_| asked.len() > 1) {
            self.query(plan, many, &asked, results).await?;
            // A row of `load_many` belongs to the key that equals its column. But `load` may find
            // the row for other spellings of a text too, for example with citext or `lower()`.
            let has_text = plan.load.parameters.iter().any(|parameter| parameter.kind.is_text());
            asked.retain(|(index, _)| has_text && matches!(results.keys[*index], Ok(Found { value: None, .. })));
        }
        if let Some(batched) = plan.joined(asked.len()) {
            return self.query(plan, batched, &asked, results).await;
        }
        if plan.batched.is_some() && asked.len() > 1 {
            return Box::pin(self.pipelines(plan, &asked, results)).await;
        }
        for key in asked {
            match self.query(plan, plan.statement_for(key.1), &[key], results).await {
                Err(error) if error.may_concern_one_key() => results.keys[key.0] = Err(KeyProblem::of(&error)),
                loaded => loaded?,
            }
        }
        Ok(())
    }

    /// Step 4 of the invariant, for a group that was invalidated at `time`.
    pub(crate) fn prepare_again(&mut self, plan: &PostgresPlan, time: Instant) {
        let Some(prepared) = &mut self.prepared else { return };
        for wrapped in [&plan.single].into_iter().chain(&plan.of_short_lists).chain(&plan.batched).chain(&plan.many) {
            prepared.remove_unless_newer(wrapped.statement.id, time);
        }
    }

    async fn query(
        &mut self,
        plan: &PostgresPlan,
        wrapped: &Wrapped,
        asked: &[Asked<'_>],
        results: &mut Results<'_>,
    ) -> Result<(), SessionError> {
        let arguments = arguments(plan, wrapped, asked)?;
        let inputs = plan
            .inputs
            .as_ref()
            .map(|statement| plan.input_values(asked[0].1).map(|it| (statement, it)))
            .transpose()?;
        loop {
            let is_checked = self.is_checked(wrapped);
            let described = if is_checked { &[][..] } else { &wrapped.signatures };
            let mut steps: SmallVec<Step<'_>, 3> = described.iter().map(|query| Step::Describe(&query.sql)).collect();
            steps.extend(inputs.iter().map(|(statement, values)| Step::Run(statement, values)));
            steps.push(Step::Run(&wrapped.statement, &arguments));
            self.send(&steps, results.time_limit()).await?;
            let mut reader = RowReader::new(&plan.load, described, asked.iter().map(|(index, _)| *index));
            if self.read(&mut reader, results, usize::MAX).await? {
                let analysed_at = reader.finish(results, self.of_standby)?;
                return self.check_analysis(wrapped, &analysed_at, is_checked).await;
            }
        }
    }

    /// Sends a statement for each key, in as few round trips as possible.
    async fn pipelines(
        &mut self,
        plan: &PostgresPlan,
        mut asked: &[Asked<'_>],
        results: &mut Results<'_>,
    ) -> Result<(), SessionError> {
        let deadline = Instant::now() + results.time_limit();
        while !asked.is_empty() {
            let is_named = self.prepared.as_ref().is_some_and(|prepared| prepared.has_room());
            let sql = if is_named { 0 } else { plan.single.statement.sql.len() + REST_OF_TIME.sql.len() };
            let longest = asked.iter().map(|(_, key)| key.key.len()).max().unwrap_or_default();
            // An element of a key's array gets quotes, or a length and a format.
            let longest = if plan.load.key.is_array() { 4 * longest } else { longest };
            let (some, rest) = asked.split_at((PIPELINE_BYTES / (MESSAGE_BYTES + sql + longest)).clamp(1, asked.len()));
            if self.pipeline(plan, some, deadline, results).await? {
                asked = rest;
            }
        }
        Ok(())
    }

    /// False if it must be sent again.
    async fn pipeline(
        &mut self,
        plan: &PostgresPlan,
        asked: &[Asked<'_>],
        deadline: Instant,
        results: &mut Results<'_>,
    ) -> Result<bool, SessionError> {
        let (single, is_checked) = (&plan.single, self.is_checked(&plan.single));
        let time = [milliseconds(deadline.checked_duration_since(Instant::now()).ok_or(SessionError::TooSlow)?).into()];
        let all: Vec<_> = asked.chunks(1).map(|key| arguments(plan, single, key)).collect::<Result<_, _>>()?;
        let mut described = if is_checked { &[][..] } else { &single.signatures };
        let mut steps: Vec<Step<'_>> = described.iter().map(|query| Step::Describe(&query.sql)).collect();
        for arguments in &all {
            steps.extend([Step::Run(&REST_OF_TIME, &time), Step::Run(&single.statement, arguments)]);
        }
        self.send(&steps, results.time_limit()).await?;
        let mut analysed_at = Ok(Bytes::new());
        for (place, (index, _)) in asked.iter().enumerate() {
            results.keys[*index] = Ok(Found::default());
            let mut reader = RowReader::new(&plan.load, std::mem::take(&mut described), std::iter::once(*index));
            // After an error, the remaining replies are still read, so that the connection stays
            // usable.
            if !self.read(&mut reader, results, if place + 1 < asked.len() { 2 } else { usize::MAX }).await? {
                return Ok(false);
            }
            analysed_at = analysed_at.and(reader.finish(results, self.of_standby));
        }
        self.check_analysis(single, &analysed_at?, is_checked).await.map(|()| true)
    }

    fn is_checked(&self, wrapped: &Wrapped) -> bool {
        self.prepared.as_ref().is_some_and(|prepared| prepared.checked(wrapped.statement.id).is_some())
    }

    /// Reads the replies to at most this many statements. False if the load must be sent again.
    async fn read(
        &mut self,
        reader: &mut RowReader<'_>,
        results: &mut Results<'_>,
        mut statements: usize,
    ) -> Result<bool, SessionError> {
        loop {
            let (length, beginning) = self.wire.peek(PLACE_BYTES).await.map_err(ExchangeError::Broken)?;
            let index = place_of(beginning).map(|place| reader.index(place)).transpose()?;
            if let Some(index) = index {
                results.count(index, length).await?;
            }
            match self.reply().await {
                Ok(Reply::Row(row)) => reader.add(&row, results)?,
                Ok(Reply::Described(description)) => reader.compare(&description),
                Ok(Reply::Done(_)) if statements > 1 => statements -= 1,
                Ok(Reply::Other) => {}
                Ok(Reply::Done(_) | Reply::End) => return Ok(true),
                Err(ExchangeError::Unprepared(_)) => return Ok(false),
                Err(error) => return Err(reader.explain(error.into())),
            }
        }
    }

    /// Steps 2 and 3 of the invariant. `needs_description` is false if the load had one.
    async fn check_analysis(
        &mut self,
        wrapped: &Wrapped,
        analysed_at: &[u8],
        needs_description: bool,
    ) -> Result<(), SessionError> {
        let id = wrapped.statement.id;
        if self.prepared.as_ref().is_some_and(|prepared| prepared.checked(id) == Some(analysed_at)) {
            return Ok(());
        }
        for signature in wrapped.signatures.iter().filter(|_| needs_description) {
            if !Box::pin(self.is_current(signature)).await? {
                return Err(SessionError::outdated());
            }
        }
        if let Some(prepared) = &mut self.prepared {
            prepared.set_checked(id, analysed_at);
        }
        Ok(())
    }
}

/// The values of one key, or arrays with those of all keys.
pub(super) fn arguments(plan: &PostgresPlan, wrapped: &Wrapped, asked: &[Asked<'_>]) -> Result<Values, SessionError> {
    if let ([(_, key)], false) = (asked, wrapped.of_arrays) {
        return plan.values(key);
    }
    let keys: Vec<Values> = asked.iter().map(|(_, key)| plan.values(key)).collect::<Result<_, _>>()?;
    let array = |(place, parameter): (usize, &Parameter)| {
        let sent_as = parameter.kind.sent_as();
        let is_value = |value: &&[u8]| sent_as == SentAs::Bytea || *value != NULL.as_bytes();
        sent_as.array(keys.iter().map(|values| Some(&*values[place]).filter(is_value)))
    };
    plan.load.parameters.iter().enumerate().map(array).collect()
}
