//! Makes the statements that write to Postgres. One transaction has these steps:
//!
//! 1. The guards ([`WriteStatement::guard`]) fail if the types of the parameters have changed.
//! 2. For a batch, the parameters of all writes become settings of the transaction.
//! 3. The [`GATE`] fails if the deadline has passed. Otherwise it returns a snapshot, and sets the
//!    statement timeout to the remaining time.
//! 4. One statement writes: the group's own statement, or for a batch a DO block that runs it for
//!    each write. The block reads its input from the settings, because it can have no parameters.
//! 5. The gate runs again, and returns the transaction's id and the results of a batch.
//!
//! With write-behind, [`LOCK_TIMEOUT`] comes first, so that a locked row holds up no other write.
//! In a [shared transaction](crate::write::shared), step 4 is the group's own statement for each
//! write, between two runs of [`TALLY`].
//!
//! A pooler or the network may deliver the steps after this node has given up. The deadline is a
//! time on the database's clock, so they write nothing then. The gate runs twice, because Postgres
//! runs each step as it arrives, and the delay can begin between two steps.

use std::sync::LazyLock;

use bytes::Bytes;

use super::argument::SentAs;
use super::describe::{Signature, place_among};
use super::parameter::{ACCEPTED, ParameterType};
use super::prepared::Statement;
use super::write_errors::{LOCKED, NOT_ONLY_OF_VALUES};
use super::write_tables::CountedTable;
use crate::group::invalidation::TableName;
use crate::session::SessionError;
use crate::sql::placeholder::Query;
use crate::sql::quoting::literal;
use crate::write::plan::PreparedWrite;

/// SQL cannot raise an error. So the gate fails by using this word as the timeout, and the error
/// message repeats the word.
pub(super) const TOO_LATE: &str = "forebay_too_late";

/// The database's clock, in milliseconds since 1970.
pub(super) const CLOCK: &str = "(extract(epoch FROM pg_catalog.clock_timestamp()) OPERATOR(pg_catalog.*) 1000)::int8";

/// `$1` is the deadline, as [`CLOCK`]. `$2` is the time limit that holds even if the database's
/// clock is set back. The third column is a JSON array with `[rows, code, message]` for each write
/// of a batch.
pub(super) static GATE: LazyLock<Statement> = LazyLock::new(|| {
    Statement::new(format!(
        "SELECT pg_catalog.pg_current_snapshot(), pg_catalog.pg_current_xact_id_if_assigned(), \
         pg_catalog.current_setting('forebay.results', true), pg_catalog.set_config('statement_timeout', \
         CASE WHEN remaining OPERATOR(pg_catalog.<) 1 THEN '{TOO_LATE}' ELSE least(remaining, $2::text::int8)::text END, true) \
         FROM (SELECT $1::text::int8 OPERATOR(pg_catalog.-) {CLOCK} AS remaining) AS __forebay_t"
    ))
});

/// `$1` is the time for which the transaction waits for each lock, in milliseconds.
pub(super) static LOCK_TIMEOUT: LazyLock<Statement> =
    LazyLock::new(|| Statement::new("SELECT pg_catalog.set_config('lock_timeout', $1::text, true)".to_owned()));

/// Returns a counter of the session's changed rows in the table with the oid `$1`, and the database's
/// clock in microseconds. Only their growth within a transaction has a meaning. `$2` is the time for which the transaction waits for each lock,
/// because a deferred constraint waits outside of any statement.
pub(super) static TALLY: LazyLock<Statement> = LazyLock::new(|| {
    let counts = ["inserted", "updated", "deleted"];
    let counts = counts.map(|rows| format!("pg_catalog.pg_stat_get_xact_tuples_{rows}($1::text::oid)"));
    Statement::new(format!(
        "SELECT {}, (pg_catalog.date_part('epoch', pg_catalog.clock_timestamp()) OPERATOR(pg_catalog.*) 1000000)::int8, \
         pg_catalog.set_config('lock_timeout', $2::text, true)",
        counts.join(" OPERATOR(pg_catalog.+) ")
    ))
});

/// A group's statements for writes.
#[derive(Debug)]
pub(super) struct Statements {
    /// The number of captures (variable parts) in a key. They are the first parameters of a
    /// statement. The next parameter is the client's value.
    pub(super) captures: usize,
    pub(super) save: Option<WriteStatement>,
    pub(super) remove: Option<WriteStatement>,
}

/// `save` or `remove`.
#[derive(Debug)]
pub(super) struct WriteStatement {
    /// The placeholders are `parameters`, numbered from 1. Each is cast to its type.
    pub(super) statement: Statement,
    pub(super) signature: Signature,
    pub(super) parameters: Vec<WriteParameter>,
    /// `None` if the statement cannot be a part of WITH, such as a CALL. Then its types are checked
    /// in an exchange of their own.
    pub(super) guard: Option<TypeGuard>,
    /// See [`WriteTables::counted`](super::write_tables::WriteTables::counted).
    pub(super) counted: Option<CountedTable>,
    /// True for a CALL. Outside of a DO block, its procedure could commit before the second gate.
    pub(super) is_call: bool,
    /// True if the statement has a literal such as `'now'`. Postgres turns that into a time when it
    /// analyses the statement, so it must not stay prepared.
    pub(super) has_relative_time: bool,
}

/// SQL that Postgres can analyse only while it infers the types of a signature, because arrays of
/// two types cannot be compared. It never runs.
#[derive(Debug)]
pub(super) struct TypeGuard {
    pub(super) statement: Statement,
    /// True if it also selects all columns that decide these types. Then it may stay prepared,
    /// because a change of one of them makes Postgres refuse it.
    pub(super) stays_prepared: bool,
}

#[derive(Debug)]
pub(super) struct WriteParameter {
    pub(super) number: usize,
    pub(super) sent_as: SentAs,
    /// The type of a capture. `None` for the value, which may have any type.
    pub(super) capture: Option<ParameterType>,
}

impl Statements {
    pub(super) fn of(&self, write: &PreparedWrite) -> Option<&WriteStatement> {
        if write.value.is_some() { self.save.as_ref() } else { self.remove.as_ref() }
    }

    /// The statements that these writes need.
    pub(super) fn used_by(&self, writes: &[PreparedWrite]) -> Vec<&WriteStatement> {
        let is_used = |is_save: bool| writes.iter().any(|write| write.value.is_some() == is_save);
        self.all().filter(|(_, is_save, _)| is_used(*is_save)).map(|(_, _, statement)| statement).collect()
    }

    /// The table in which all statements count their rows.
    pub(super) fn counted(&self) -> Option<&CountedTable> {
        let mut tables = self.all().map(|(_, _, statement)| statement.counted.as_ref());
        let first = tables.next()?;
        first.filter(|_| tables.all(|table| table == first))
    }

    /// The bytes of the longest statement.
    pub(super) fn longest(&self) -> usize {
        self.all().map(|(_, _, write)| write.statement.sql.len()).max().unwrap_or_default()
    }

    /// The statement that turns the parameters of a batch into settings, and its arguments.
    pub(super) fn settings(&self, writes: &[PreparedWrite]) -> Result<(Statement, Vec<Bytes>), SessionError> {
        let saves = writes.iter().map(|write| Some(if write.value.is_some() { &b"t"[..] } else { b"f" }));
        let mut settings = vec![setting("saves", 1, SentAs::Text)];
        let mut arguments = vec![SentAs::Text.array(saves)?];
        for (letter, is_save, statement) in self.all() {
            for (WriteParameter { number, sent_as, .. }, place) in statement.parameters.iter().zip(1..) {
                let is_used = |write: &PreparedWrite| write.value.is_some() == is_save;
                let values = writes.iter().map(|write| is_used(write).then(|| write.parameter(*number, self.captures)));
                arguments.push(sent_as.array(values)?);
                settings.push(setting(&format!("{letter}{place}"), arguments.len(), *sent_as));
            }
        }
        Ok((Statement::new(format!("SELECT {}", settings.join(", "))), arguments))
    }

    /// The PL/pgSQL that makes the writes of a batch. If `each_by_itself` is true, each write has a
    /// subtransaction, so that most refusals do not affect the other writes. With `skips_locked`,
    /// neither does a lock that a write cannot get.
    pub(super) fn block(&self, each_by_itself: bool, skips_locked: bool) -> String {
        let variables = self.all().flat_map(|(letter, _, statement)| {
            statement.parameters.iter().zip(1..).map(move |(parameter, place)| {
                format!(
                    "{letter}{place} {}[] := pg_catalog.current_setting('forebay.{letter}{place}');",
                    parameter.sent_as.sql()
                )
            })
        });
        let mut run = format!(
            "IF saves[n] THEN {} ELSE {} END IF; GET DIAGNOSTICS affected = ROW_COUNT; \
             results[n] := pg_catalog.json_build_array(affected, NULL, NULL);",
            execute(self.save.as_ref(), 's'),
            execute(self.remove.as_ref(), 'r'),
        );
        if each_by_itself {
            // PL/pgSQL does not show where an error comes from. So errors that may have another
            // cause than the value end the transaction, and this node examines them.
            let unless_locked =
                if skips_locked { format!(" AND SQLSTATE OPERATOR(pg_catalog.<>) '{LOCKED}'") } else { String::new() };
            run = format!(
                "BEGIN {run} EXCEPTION WHEN OTHERS THEN \
                 IF pg_catalog.left(SQLSTATE, 2) OPERATOR(pg_catalog.=) ANY (ARRAY['{}']){unless_locked} THEN RAISE; END IF; \
                 results[n] := pg_catalog.json_build_array(0, SQLSTATE, SQLERRM); END;",
                NOT_ONLY_OF_VALUES.join("', '")
            );
        }
        let block = format!(
            "DECLARE saves boolean[] := pg_catalog.current_setting('forebay.saves'); {} affected int8; results json[]; \
             BEGIN FOR n IN 1 .. pg_catalog.cardinality(saves) LOOP {run} END LOOP; \
             PERFORM pg_catalog.set_config('forebay.results', pg_catalog.to_json(results)::text, true); END",
            variables.collect::<Vec<_>>().join(" ")
        );
        format!("DO {}", literal(&block))
    }

    /// Each statement with the first letter of its variables, and true for `save`.
    fn all(&self) -> impl Iterator<Item = (char, bool, &WriteStatement)> {
        let both = [('s', true, &self.save), ('r', false, &self.remove)];
        both.into_iter().filter_map(|(letter, is_save, statement)| Some((letter, is_save, statement.as_ref()?)))
    }
}

impl WriteStatement {
    pub(super) fn new(query: &Query, signature: Signature, captures: usize) -> Result<Self, SessionError> {
        let used = query.used();
        let parameters = used.iter().zip(&signature.types).map(|(&number, of)| {
            let unfit = || {
                let problem = format!("${number} is of the type {}, which a capture cannot have", of.name);
                SessionError::unfit(problem, ACCEPTED)
            };
            let capture = (number <= captures).then(|| ParameterType::of(of).ok_or_else(unfit)).transpose()?;
            let sent_as = if of.name == "bytea" { SentAs::Bytea } else { SentAs::Text };
            Ok(WriteParameter { number, sent_as, capture })
        });
        let parameters = parameters.collect::<Result<Vec<_>, SessionError>>()?;
        // A plain cast, so that an invalid text gets the error that psql would show.
        let sql = query.replace(|number| {
            let index = place_among(&used, number) - 1;
            format!("(${}::{}::{})", index + 1, parameters[index].sent_as.sql(), signature.types[index].declared)
        });
        let (is_call, has_relative_time) =
            (query.begins_with("call"), query.tokens().into_iter().any(is_relative_time));
        let (statement, guard, counted) = (Statement::new(sql), None, None);
        Ok(WriteStatement { statement, signature, parameters, guard, counted, is_call, has_relative_time })
    }

    /// The arguments of the statement for one write.
    pub(super) fn arguments(&self, write: &PreparedWrite, captures: usize) -> Vec<Bytes> {
        let argument = |parameter: &WriteParameter| match &write.value {
            Some(value) if parameter.number > captures => value.clone(),
            _ => write.matched.key.slice_ref(write.matched.parameter(parameter.number)),
        };
        self.parameters.iter().map(argument).collect()
    }
}

impl TypeGuard {
    /// `typing` are the tables whose columns decide the types, or none.
    pub(super) fn new(Signature { sql, types, description }: &Signature, typing: &[TableName]) -> TypeGuard {
        let comparisons = types
            .iter()
            .zip(1..)
            .map(|(of, place)| format!("ARRAY[${place}] OPERATOR(pg_catalog.=) ARRAY[NULL::{}]", of.exact));
        let stays_prepared = !typing.is_empty();
        let tables = Vec::from_iter(typing.iter().map(TableName::to_string)).join(", ");
        let selected = Vec::from_iter(comparisons.chain(stays_prepared.then(|| format!("* FROM {tables}")))).join(", ");
        // A prepared statement keeps the oids of its parameters' types, even if another type takes the name.
        let statement =
            Statement::for_schema(format!("WITH __forebay_w AS (\n{sql}\n) SELECT {selected}"), description);
        TypeGuard { statement, stays_prepared }
    }
}

fn is_relative_time(token: &str) -> bool {
    token.ends_with(['\'', '$']) && super::spellings::is_relative_time(token)
}

/// Sets a setting for the transaction to the array `$place`, and does not return its value.
fn setting(name: &str, place: usize, sent_as: SentAs) -> String {
    format!("pg_catalog.set_config('forebay.{name}', ${place}::{}[]::text, true) IS NULL", sent_as.sql())
}

/// The PL/pgSQL that runs the statement for write `n`.
fn execute(statement: Option<&WriteStatement>, letter: char) -> String {
    let Some(statement) = statement else { return "NULL;".to_owned() };
    let using = (1..=statement.parameters.len()).map(|place| format!("{letter}{place}[n]")).collect::<Vec<_>>();
    let using = if using.is_empty() { String::new() } else { format!(" USING {}", using.join(", ")) };
    format!("EXECUTE {}{using};", literal(&statement.statement.sql))
}
