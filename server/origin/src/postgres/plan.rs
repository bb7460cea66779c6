//! Makes the statements that load a group's keys. Each statement wraps the group's query, and also
//! returns its own snapshot.
//!
//! A result has one *head row* beside the rows of the keys, so there is a snapshot even if the
//! query finds no row. The prefix `__forebay_` avoids collisions with names in the query.
//!
//! | Column | In the head row | In the row of a key |
//! |---|---|---|
//! | 1 | NULL | the number of the key within the batch, from 1 |
//! | 2 | the snapshot. With a [`LoadClock`], a text that also has the interval | NULL |
//! | 3 | true on a standby | NULL, unless the row only says that an enum lacks the key's label |
//! | 4 | the time at which Postgres has analysed the statement | NULL |
//! | the rest | NULL | the query's columns, or the row as a JSON object |

use tokio::sync::OnceCell;

use super::argument::SentAs;
use super::columns::{Column, is_document};
use super::context::Context;
use super::describe::{Signature, Type, place_among};
use super::parameter::{ACCEPTED, ParameterType};
use super::prepared::{BINARY, Statement, TEXT};
use crate::group::Shape;
use crate::group::key_types::KeyTypes;
use crate::group::pattern::KeyPattern;
use crate::learned::clock::{ClockComparisons, ClockType};
use crate::learned::profile::Profile;
use crate::learned::tokens::tokens;
use crate::session::SessionError;
use crate::sql::placeholder::Query;
use crate::sql::quoting::quoted_name;

/// The columns before those of the query.
pub(super) const HEAD_COLUMNS: usize = 4;

const SNAPSHOT: &str = "pg_catalog.pg_current_snapshot()";

/// The statements for a group's queries. They are right as long as Postgres describes the queries
/// as in their signatures.
#[derive(Debug)]
pub struct PostgresPlan {
    pub(super) load: Load,
    /// Wraps `load` for one key.
    pub(super) single: Wrapped,
    /// The same for a key whose lists have one element each, as `IN ($1)` of an ORM. The planner assumes
    /// ten elements in a list that it cannot see, and would plan `single` anew for each such key.
    pub(super) of_short_lists: Option<Wrapped>,
    /// Wraps `load` for many keys. `None` if `load` cannot be joined with a list of keys, such as
    /// an UPDATE with RETURNING.
    pub(super) batched: Option<Wrapped>,
    /// The least number of keys for which the plan of `batched` is as good as theirs. Fewer keys
    /// are loaded by a pipeline of single statements.
    pub(super) least_joined: OnceCell<usize>,
    /// Wraps `load_many`.
    pub(super) many: Option<Wrapped>,
    /// Applies the custom settings at the end of a key, before its load.
    pub(super) inputs: Option<Statement>,
}

/// The database's view of a group's `load`.
#[derive(Debug)]
pub(super) struct Load {
    pub(super) shape: Shape,
    pub(super) key: KeyPattern,
    pub(super) signature: Signature,
    pub(super) parameters: Vec<Parameter>,
    pub(super) columns: Vec<Column>,
    /// True if a value has the rows as Postgres sends them.
    pub(super) is_verbatim: bool,
    pub(super) clock: Option<LoadClock>,
}

/// The parameters for which a load uses Postgres' [clock](crate::learned::clock).
#[derive(Debug)]
pub(super) struct LoadClock {
    indexes: Vec<usize>,
    pub(super) of: ClockType,
    /// The head row's second column.
    head: Query,
}

/// A statement whose placeholders are the plan's parameters, numbered from 1.
#[derive(Debug)]
pub(super) struct Wrapped {
    pub(super) statement: Statement,
    /// True if the parameters are arrays, so that the statement loads many keys.
    pub(super) of_arrays: bool,
    /// The group's queries for which the statement was made.
    pub(super) signatures: Vec<Signature>,
    /// Starts the group's query for no key. It fails if the query fails for every key, for example
    /// for lack of a privilege.
    pub(super) trial: String,
}

/// A parameter of the statement: a capture (a variable part of the key), by its number from 1, and
/// its type.
#[derive(Debug, Clone)]
pub(super) struct Parameter {
    pub(super) number: usize,
    pub(super) kind: ParameterType,
    /// True if the first use of the capture makes it a smaller integer than a later use needs, as
    /// in `$1 = 0 OR id = $1` for a `bigint`.
    pub(super) is_too_narrow: bool,
    pub(super) context: Context,
}

impl PostgresPlan {
    pub(crate) fn key_types(&self) -> KeyTypes {
        let parameter = |number| self.load.parameters.iter().find(|parameter| parameter.number == number);
        let highest = self.load.parameters.iter().map(|parameter| parameter.number).max().unwrap_or_default();
        KeyTypes::of((1..=highest).map(|number| parameter(number).map_or("", |parameter| parameter.kind.sql())))
    }

    pub(crate) fn is_batched(&self) -> bool {
        self.many.is_some() || self.batched.is_some()
    }

    /// The number of statements that load `keys` keys.
    pub(crate) fn statements_for(&self, keys: usize) -> usize {
        if self.many.is_some() || self.joined(keys).is_some() { 1 } else { keys }
    }

    pub(crate) fn is_weighed(&self) -> bool {
        self.least_joined.get().is_some()
    }

    /// The joined statement, if it is known to suit this number of keys.
    pub(super) fn joined(&self, keys: usize) -> Option<&Wrapped> {
        self.batched.as_ref().filter(|_| keys > 1 && self.least_joined.get().is_some_and(|least| keys >= *least))
    }
}

impl Load {
    /// True if Postgres turns each row into one JSON object.
    pub(super) fn is_object(&self) -> bool {
        matches!(self.shape, Shape::Json | Shape::JsonArray) && !is_document(&self.columns)
    }

    /// The statement that loads one key. It costs less time than a batch of one key.
    pub(super) fn single(&self, query: &Query) -> Result<Wrapped, SessionError> {
        self.wrap_one(query, |parameter, place| parameter.kind.scalar(place))
    }

    /// See [`PostgresPlan::of_short_lists`]. `None` if the key has no list.
    pub(super) fn of_short_lists(&self, query: &Query) -> Result<Option<Wrapped>, SessionError> {
        let lists = Vec::from_iter(self.lists().map(|parameter| parameter.number));
        let value = |Parameter { number, kind, .. }: &Parameter, place| {
            let value = kind.scalar(place);
            if lists.contains(number) { format!("ARRAY[{value}[1]]::{}", kind.sql()) } else { value }
        };
        (!lists.is_empty()).then(|| self.wrap_one(query, value)).transpose()
    }

    /// The parameters that a key's array gives as lists of a common type.
    pub(super) fn lists(&self) -> impl Iterator<Item = &Parameter> {
        let is_list = |of: &Type| of.element.as_ref().is_some_and(|(_, name)| ParameterType::named(name).is_some());
        let typed = self.parameters.iter().zip(&self.signature.types);
        typed.filter(move |(_, of)| self.key.is_array() && is_list(of)).map(|(parameter, _)| parameter)
    }

    /// `value` returns the expression for a parameter and its place.
    fn wrap_one(&self, query: &Query, value: impl Fn(&Parameter, usize) -> String) -> Result<Wrapped, SessionError> {
        let value = |parameter: &Parameter, place| match &self.clock {
            Some(clock) if clock.indexes.contains(&(parameter.number - 1)) => {
                format!("COALESCE({}, {})", value(parameter, place), clock.of.now())
            }
            _ => value(parameter, place),
        };
        let inner = &with_values(query, &self.parameters, value);
        let head = self.clock.as_ref().map(|clock| with_values(&clock.head, &self.parameters, value));
        let rows = self.with_head_row(head.as_deref().unwrap_or(SNAPSHOT), "1::int8", "__forebay_q");
        let labels = self.check_labels("1", "(SELECT) __forebay_k", |place, kind| kind.scalar(place));
        let sql = format!("WITH __forebay_q AS (\n{inner}\n) {rows}{labels}");
        let mut single = Wrapped::new(sql, false, vec![self.signature.clone()], trial(inner, "(SELECT NULL::text)")?);
        let format = |parameter: &Parameter| if parameter.kind.sent_as() == SentAs::Bytea { BINARY } else { TEXT };
        single.statement.formats = self.parameters.iter().map(format).collect();
        Ok(single)
    }

    /// The statement that loads many keys at once. Every key is a row of `unnest`. The group's
    /// query runs for each of them, with the columns of that row in place of the placeholders.
    pub(super) fn batched(&self, query: &Query, single: &Wrapped) -> Wrapped {
        let used = query.used();
        let inner = query.replace(|number| {
            let place = place_among(&used, number);
            match &self.parameters[place - 1].kind {
                ParameterType::Other(name) => format!("(__forebay_k.c{place}::{name})"),
                _ => format!("__forebay_k.c{place}"),
            }
        });
        let sql = self.for_keys(&format!("CROSS JOIN LATERAL (\n{inner}\n) AS __forebay_q"));
        Wrapped::new(sql, true, single.signatures.clone(), single.trial.clone())
    }

    /// The statement that joins the keys of a batch, `__forebay_k`, with their rows. `joins` must
    /// name these rows `__forebay_q`.
    pub(super) fn for_keys(&self, joins: &str) -> String {
        // The subquery hides the number of keys. Otherwise Postgres would plan small batches anew
        // each time, because their own plans look cheaper than the generic one.
        let array = |(it, place): (&Parameter, usize)| format!("pg_catalog.unnest((SELECT {}))", it.kind.array(place));
        let arrays: Vec<String> = self.parameters.iter().zip(1..).map(array).collect();
        let names: String = (1..=arrays.len()).map(|place| format!("c{place}, ")).collect();
        let keys = format!("ROWS FROM ({}) WITH ORDINALITY AS __forebay_k({names}__forebay_n)", arrays.join(", "));
        let labels = self.check_labels("__forebay_n", &keys, |place, _| format!("__forebay_k.c{place}"));
        self.with_head_row(SNAPSHOT, "__forebay_k.__forebay_n", &format!("{keys} {joins}")) + &labels
    }

    /// The end of a statement with enums. An unknown label is NULL in the query, where it could
    /// switch a filter off. So its key gets a marked row instead of the query's.
    fn check_labels(&self, place: &str, keys: &str, value: impl Fn(usize, &ParameterType) -> String) -> String {
        let enums = self.parameters.iter().zip(1..).filter(|(it, _)| matches!(it.kind, ParameterType::Enum(_)));
        let known = Vec::from_iter(enums.map(|(it, at)| format!("{} IS NOT NULL", value(at, &it.kind)))).join(" AND ");
        if known.is_empty() {
            return known;
        }
        format!(
            " WHERE {known} UNION ALL SELECT {place}, NULL, true, NULL{} FROM {keys} WHERE NOT ({known})",
            self.nulls()
        )
    }

    /// A NULL for each column of the value.
    fn nulls(&self) -> String {
        ", NULL".repeat(if self.is_object() { 1 } else { self.columns.len() })
    }

    /// The row as a JSON object. JSON has no binary strings, so they are in base64, without the
    /// line breaks that `encode` adds.
    fn object(&self) -> String {
        let is_binary = |column: &Column| column.type_name == "bytea";
        if !self.columns.iter().any(is_binary) {
            return "pg_catalog.row_to_json(__forebay_q)".to_owned();
        }
        let fields = self.columns.iter().map(|column| match quoted_name(&column.name) {
            name if is_binary(column) => {
                format!("pg_catalog.translate(pg_catalog.encode(__forebay_q.{name}, 'base64'), E'\\n', '') AS {name}")
            }
            name => format!("__forebay_q.{name}"),
        });
        format!(
            "(SELECT pg_catalog.row_to_json(__forebay_r) FROM (SELECT {}) AS __forebay_r)",
            fields.collect::<Vec<_>>().join(", ")
        )
    }

    /// Postgres turns the literal `now` into a constant when it analyses the statement.
    fn with_head_row(&self, snapshot: &str, place: &str, from: &str) -> String {
        let values: Vec<String> = if self.is_object() {
            vec![self.object()]
        } else if self.shape == Shape::Rows {
            vec!["__forebay_q.*".to_owned()]
        } else {
            self.columns.iter().map(|column| format!("__forebay_q.{}", quoted_name(&column.name))).collect()
        };
        format!(
            "SELECT NULL::int8, {snapshot}, pg_catalog.pg_is_in_recovery(), 'now'::timestamptz{} \
             UNION ALL SELECT {place}, NULL, NULL, NULL, {} FROM {from}",
            self.nulls(),
            values.join(", ")
        )
    }
}

impl LoadClock {
    /// `types` has the types of all parameters, and `indexes` at least one of them.
    pub(super) fn new(query: &Query, types: &[Type], indexes: &[usize]) -> Result<LoadClock, SessionError> {
        let unfit = || SessionError::unfit("its comparison with the clock is not one of a column with a timestamp", "");
        let type_of = |index: &usize| ClockType::named(&types.get(*index)?.name);
        let of = indexes.first().and_then(type_of).filter(|of| indexes.iter().all(|it| type_of(it) == Some(*of)));
        let (of, sql) = (of.ok_or_else(unfit)?, query.replace(|number| format!("${number}")));
        let times =
            ClockComparisons::of(&tokens(&sql).map_err(|_| unfit())?).interval(indexes, of).ok_or_else(unfit)?;
        let times = times.map(|time| format!("pg_catalog.encode({time}, 'hex')")).join(", ");
        let head = Query::parse(&format!("pg_catalog.concat_ws(' ', {SNAPSHOT}, {times})")).map_err(|_| unfit())?;
        Ok(LoadClock { indexes: indexes.to_vec(), of, head })
    }
}

impl Wrapped {
    pub(super) fn new(sql: String, of_arrays: bool, signatures: Vec<Signature>, trial: String) -> Self {
        let descriptions: Vec<_> = signatures.iter().map(|signature| &signature.description).collect();
        Wrapped { statement: Statement::for_schema(sql, descriptions), of_arrays, signatures, trial }
    }

    /// Gives the statement the profile's formats, and a name of its own: Postgres reads the
    /// constants of a prepared statement only once, with the settings of that moment.
    pub(super) fn use_profile(&mut self, profile: &Profile, columns: usize) {
        let Statement { sql, id, formats, .. } = &mut self.statement;
        let of_columns = (0..columns).map(|column| profile.format_of(column));
        self.statement = Statement {
            formats: std::mem::take(formats),
            result_formats: [TEXT; HEAD_COLUMNS].into_iter().chain(of_columns).collect(),
            ..Statement::for_schema(
                std::mem::take(sql),
                (*id, &profile.settings, profile.inputs.as_ref().map(|_| &profile.role)),
            )
        };
    }
}

/// The captures that `query` uses.
pub(super) fn parameters(query: &Query, key: &KeyPattern, types: &[Type]) -> Result<Vec<Parameter>, SessionError> {
    let tokens = query.tokens();
    let kind = |of: &Type| match ParameterType::of(of) {
        None | Some(ParameterType::Enum(_) | ParameterType::Bytea) if key.is_array() => {
            Some(ParameterType::Other(of.declared.clone()))
        }
        kind => kind,
    };
    let parameters = query.used().into_iter().zip(types).map(|(number, of)| match kind(of) {
        Some(kind) => Ok(Parameter { number, kind, is_too_narrow: false, context: Context::of(&tokens, number) }),
        None => Err(SessionError::unfit(
            format!("${number} is of the type {}, which a capture cannot have", of.name),
            ACCEPTED,
        )),
    });
    parameters.collect()
}

/// The query with the types of its parameters. The planner reduces each CASE to its parameter, so
/// it sees the value. The ELSE gives a selected parameter the name that it has in a batch.
pub(super) fn for_one_key(query: &Query, parameters: &[Parameter]) -> String {
    with_values(query, parameters, |parameter, place| parameter.kind.scalar(place))
}

/// As [`for_one_key`]. `value` returns the expression for a parameter and its place.
fn with_values(query: &Query, parameters: &[Parameter], value: impl Fn(&Parameter, usize) -> String) -> String {
    let used = Vec::from_iter(parameters.iter().map(|parameter| parameter.number));
    query.replace(|number| {
        let place = place_among(&used, number);
        let parameter = &parameters[place - 1];
        let (value, of) = (value(parameter, place), parameter.kind.sql());
        format!("(CASE WHEN true THEN {value} ELSE (SELECT NULL::{of} AS c{place}) END)")
    })
}

/// See [`Wrapped::trial`]. `argument` takes the place of each placeholder.
pub(super) fn trial(sql: &str, argument: &str) -> Result<String, SessionError> {
    let query = Query::parse(sql).map_err(|error| SessionError::unfit(error.to_string(), ""))?;
    Ok(format!("SELECT __forebay_q.* FROM (\n{}\n) AS __forebay_q LIMIT 0", query.replace(|_| argument.to_owned())))
}
