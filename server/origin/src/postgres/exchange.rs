//! The messages of one transaction, and the replies to them.
//!
//! <https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-EXT-QUERY>

use std::io;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use fallible_iterator::FallibleIterator;
use postgres_protocol::IsNull;
use postgres_protocol::message::backend::Field;
use postgres_protocol::message::backend::{DataRowBody, Message};
use postgres_protocol::message::frontend;
use smallvec::SmallVec;
use tokio::io::AsyncWriteExt;

use super::prepared::{BINARY, Statement, TEXT};
use super::profile_settings::SettingsChange;
use super::session::{OTHER_SERVER, PostgresSession, milliseconds};
use crate::connect::{Reported, texts};
use crate::group::pattern::NULL;
use crate::session::SessionError;
use crate::sql::search_path::USE_OWN_PATH;

/// The first capacity of an exchange's buffer. A lone load on a direct connection fits.
const USUAL_BYTES: usize = 256;

/// SQLSTATEs "invalid SQL statement name" and "duplicate prepared statement".
const SHARED_SESSION: [&str; 2] = ["26000", "42P05"];

/// SQLSTATE "feature not supported": the columns of a prepared statement would change.
const OTHER_COLUMNS: &str = "0A000";

/// SQLSTATE "serialization failure": nothing was committed, and another attempt may succeed.
const TRY_AGAIN: &str = "40001";

/// One statement of an exchange.
#[derive(Clone, Copy)]
pub(super) enum Step<'s> {
    /// Lets Postgres analyse SQL without running it. Its tables stay locked against changes of the
    /// schema until the exchange ends.
    Describe(&'s str),
    /// As [`Step::Describe`], for a statement that stays prepared. Postgres analyses it again only
    /// after a change of its tables. If its columns have changed then, it is prepared anew.
    DescribePrepared(&'s Statement),
    /// An argument in the text format can be [`NULL`].
    Run(&'s Statement, &'s [Bytes]),
    /// As [`Step::Run`], for SQL that does not stay prepared.
    RunOnce(&'s str, &'s [Bytes]),
    /// Returns the plan for these arguments, as JSON.
    Explain(&'s Statement, &'s [Bytes]),
}

/// The parameters and the columns of a statement.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Description {
    /// The oid of each parameter's type.
    pub(super) parameters: Vec<u32>,
    /// The name of each column, and the oid of its type.
    pub(super) columns: Vec<(String, u32)>,
    /// The table, the column's number, the size and the modifier of each column. Empty in a signature
    /// that does not depend on them, because the oids of tables can differ between servers.
    pub(super) details: Vec<(u32, i16, i16, i32)>,
}

/// A part of the answer to an exchange.
pub(super) enum Reply {
    Described(Description),
    Row(DataRowBody),
    /// A statement has ended, and reports this number of rows.
    Done(u64),
    /// A message that says nothing about the steps.
    Other,
    /// The transaction is committed.
    End,
}

/// The answer to one step.
#[derive(Debug, Default)]
pub(super) struct Answer {
    pub(super) description: Description,
    /// NULL is an empty text.
    pub(super) rows: Vec<Vec<String>>,
    pub(super) count: u64,
}

#[derive(Debug)]
pub(super) enum ExchangeError {
    /// The server has ended the transaction.
    Reported(Box<Reported>),
    /// The server has ended the transaction because of a prepared statement. The session has
    /// forgotten the statement, so the same steps may succeed now.
    Unprepared(Box<Reported>),
    Broken(io::Error),
}

/// The state of an exchange whose replies are being read.
pub(super) struct Progress {
    began: Instant,
    /// The statements before the first step that have not ended.
    preludes: usize,
    /// The ids of the named statements.
    named: SmallVec<u64, 4>,
    /// True if an earlier exchange has prepared one of them.
    reuses: bool,
    parameters: Vec<u32>,
}

impl PostgresSession {
    /// Runs the steps as one transaction, and returns the answer to each.
    pub(super) async fn exchange(&mut self, steps: &[Step<'_>]) -> Result<Vec<Answer>, ExchangeError> {
        self.exchange_keeping(steps, usize::MAX).await
    }

    /// As [`Self::exchange`], but keeps only the first `rows` rows of each answer.
    pub(super) async fn exchange_keeping(
        &mut self,
        steps: &[Step<'_>],
        rows: usize,
    ) -> Result<Vec<Answer>, ExchangeError> {
        loop {
            self.send(steps, self.timeout).await?;
            match self.answers(rows).await {
                Err(ExchangeError::Unprepared(_)) => {}
                answers => return answers,
            }
        }
    }

    /// The rows of one statement.
    pub(crate) async fn rows(&mut self, sql: &str, arguments: &[Bytes]) -> Result<Vec<Vec<String>>, SessionError> {
        Ok(self.exchange(&[Step::RunOnce(sql, arguments)]).await?.pop().unwrap_or_default().rows)
    }

    /// The rows of one of Forebay's own queries of the catalog.
    pub(crate) async fn own_rows(&mut self, sql: &str, arguments: &[Bytes]) -> Result<Vec<Vec<String>>, SessionError> {
        let [path, query] = [USE_OWN_PATH, sql].map(|sql| Statement::new(sql.to_owned()));
        let steps = [Step::Run(&path, &[]), Step::Run(&query, arguments)];
        Ok(self.exchange(&steps).await?.pop().unwrap_or_default().rows)
    }

    /// Sends the steps in one write, after a round trip if the session must change its settings.
    /// `limit` is the time limit of each step. Call [`Self::reply`] until it returns [`Reply::End`]
    /// or an error.
    pub(super) async fn send(&mut self, steps: &[Step<'_>], limit: Duration) -> Result<(), ExchangeError> {
        let in_prelude = !steps.is_empty() && (self.prepared.is_none() || limit != self.timeout);
        if !steps.is_empty()
            && let Some(change) = self.settings.begin_exchange(in_prelude)
        {
            Box::pin(self.change_settings(change)).await.map_err(|error| io::Error::other(error.to_string()))?;
        }
        let (mut messages, mut progress) = (BytesMut::with_capacity(USUAL_BYTES), Progress::default());
        if in_prelude {
            self.encode(Step::Run(&self.prelude, &[milliseconds(limit).into()]), &mut progress, &mut messages)?;
        }
        let settings = self.settings.statement(in_prelude).filter(|_| !steps.is_empty());
        if let Some(settings) = settings {
            self.encode(Step::Run(settings, &[]), &mut progress, &mut messages)?;
        }
        let preludes = usize::from(in_prelude) + usize::from(settings.is_some());
        for step in steps {
            self.encode(*step, &mut progress, &mut messages)?;
        }
        frontend::sync(&mut messages);
        self.progress = Some(Progress { preludes, ..progress });
        self.wire.socket.write_all(&messages).await?;
        Ok(self.wire.socket.flush().await?)
    }

    /// Reads one message of the server.
    pub(super) async fn reply(&mut self) -> Result<Reply, ExchangeError> {
        let message = self.wire.reply().await?;
        let progress = self.progress.get_or_insert_default();
        Ok(match message {
            Message::DataRow(row) => Reply::Row(row),
            Message::CommandComplete(_) if progress.preludes > 0 => {
                progress.preludes -= 1;
                Reply::Other
            }
            Message::CommandComplete(done) => Reply::Done(count(done.tag()?)),
            Message::ParameterDescription(body) => {
                progress.parameters = body.parameters().collect()?;
                Reply::Other
            }
            Message::RowDescription(body) => progress.described(body.fields().collect()?),
            Message::NoData => progress.described(Vec::new()),
            Message::ReadyForQuery(_) => {
                self.end();
                Reply::End
            }
            Message::ErrorResponse(error) => return Err(Box::pin(self.failed(Reported::of(&error))).await),
            _ => Reply::Other,
        })
    }

    /// After an error, or if the caller gives up, the session does not become ready.
    async fn change_settings(&mut self, change: SettingsChange) -> Result<(), SessionError> {
        self.progress = Some(Progress::default());
        match change {
            SettingsChange::Restore(sql) => drop(self.wire.query(&sql).await?),
            SettingsChange::Keep(sql) => {
                if self.wire.try_query(&sql).await?.is_empty() {
                    self.settings.stop_keeping();
                }
            }
        }
        Ok(())
    }

    async fn answers(&mut self, most_rows: usize) -> Result<Vec<Answer>, ExchangeError> {
        let (mut answers, mut rows) = (Vec::new(), Vec::new());
        loop {
            match self.reply().await? {
                Reply::Described(description) => answers.push(Answer { description, ..Answer::default() }),
                Reply::Row(row) if rows.len() < most_rows => rows.push(texts(&row)?),
                Reply::Done(count) => {
                    answers.push(Answer { rows: std::mem::take(&mut rows), count, ..Answer::default() })
                }
                Reply::Row(_) | Reply::Other => {}
                Reply::End => return Ok(answers),
            }
        }
    }

    fn encode(&self, step: Step<'_>, progress: &mut Progress, messages: &mut BytesMut) -> io::Result<()> {
        let (name, formats, arguments) = match step {
            Step::Describe(sql) => {
                frontend::parse("", sql, [], messages)?;
                return frontend::describe(b'S', "", messages);
            }
            Step::DescribePrepared(statement) => {
                let name = self.prepare(statement, progress, messages)?;
                return frontend::describe(b'S', name, messages);
            }
            Step::RunOnce(sql, arguments) => {
                (frontend::parse("", sql, [], messages).map(|()| "")?, &[BINARY][..], arguments)
            }
            Step::Run(statement, arguments) => {
                (self.prepare(statement, progress, messages)?, &*statement.formats, arguments)
            }
            Step::Explain(Statement { sql, formats, .. }, arguments) => {
                frontend::parse("", &format!("EXPLAIN (VERBOSE, FORMAT JSON) {sql}"), [], messages)?;
                ("", &**formats, arguments)
            }
        };
        let copy = |(place, argument): (usize, &Bytes), messages: &mut BytesMut| {
            if formats.get(place) == Some(&TEXT) && argument == NULL {
                return Ok(IsNull::Yes);
            }
            messages.extend_from_slice(argument);
            Ok(IsNull::No)
        };
        let results = if let Step::Run(statement, _) = step { &statement.result_formats[..] } else { &[] };
        let (formats, results) = (formats.iter().copied(), results.iter().copied());
        frontend::bind("", name, formats, arguments.iter().enumerate(), copy, results, messages)
            .map_err(|_| io::Error::other("the parameters are too large for Postgres"))?;
        frontend::execute("", 0, messages)
    }

    /// Prepares the statement unless the session has it. Returns its name.
    fn prepare<'s>(
        &self,
        statement: &'s Statement,
        progress: &mut Progress,
        messages: &mut BytesMut,
    ) -> io::Result<&'s str> {
        let Statement { sql, name, id, .. } = statement;
        match &self.prepared {
            _ if progress.named.contains(id) => return Ok(name),
            Some(prepared) if prepared.has(*id) => progress.reuses = true,
            Some(prepared) if prepared.has_room() => {
                // A failed exchange may have left the statement in the session.
                frontend::close(b'S', name, messages)?;
                frontend::parse(name, sql, [], messages)?;
            }
            _ => return frontend::parse("", sql, [], messages).map(|()| ""),
        }
        progress.named.push(*id);
        Ok(name)
    }

    fn end(&mut self) {
        if let (Some(progress), Some(prepared)) = (self.progress.take(), &mut self.prepared) {
            for id in progress.named {
                prepared.add(id, progress.began);
            }
        }
    }

    /// Reads the rest of a failed exchange. After a fatal error there is none, and the session does
    /// not become ready.
    async fn failed(&mut self, reported: Reported) -> ExchangeError {
        let mut reported = Box::new(reported);
        if self.progress.as_ref().is_some_and(|it| it.preludes > 0) && reported.message.contains(OTHER_SERVER) {
            (reported.code, reported.message) = (TRY_AGAIN.into(), "the pooler leads to another server now".into());
            self.has_moved = true;
        }
        loop {
            match self.wire.reply().await {
                Ok(Message::ReadyForQuery(_)) => break,
                Ok(_) => {}
                Err(_) => return ExchangeError::Reported(reported),
            }
        }
        let Progress { named, reuses, .. } = self.progress.take().unwrap_or_default();
        match &mut self.prepared {
            Some(_) if SHARED_SESSION.contains(&reported.code.as_str()) => self.prepared = None,
            Some(prepared) if reuses && reported.code == OTHER_COLUMNS => {
                for id in named {
                    prepared.remove(id);
                }
            }
            _ => return ExchangeError::Reported(reported),
        }
        ExchangeError::Unprepared(reported)
    }
}

impl Default for Progress {
    fn default() -> Progress {
        let (named, parameters) = Default::default();
        Progress { began: Instant::now(), preludes: 0, named, reuses: false, parameters }
    }
}

impl Progress {
    fn described(&mut self, fields: Vec<Field<'_>>) -> Reply {
        Reply::Described(Description {
            parameters: std::mem::take(&mut self.parameters),
            columns: fields.iter().map(|field| (field.name().to_owned(), field.type_oid())).collect(),
            details: fields
                .iter()
                .map(|it| (it.table_oid(), it.column_id(), it.type_size(), it.type_modifier()))
                .collect(),
        })
    }
}

/// The number at the end of a tag such as `UPDATE 3`. 0 for a tag without one, such as `CALL`.
fn count(tag: &str) -> u64 {
    tag.rsplit(' ').next().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

impl From<io::Error> for ExchangeError {
    fn from(error: io::Error) -> Self {
        ExchangeError::Broken(error)
    }
}

impl From<ExchangeError> for SessionError {
    fn from(error: ExchangeError) -> Self {
        match error {
            ExchangeError::Reported(reported) | ExchangeError::Unprepared(reported) => reported.classified(),
            ExchangeError::Broken(error) => SessionError::Unreachable(error.to_string()),
        }
    }
}
