//! Adds the casts without which Postgres cannot prepare an application's query.
//!
//! A constant has a type, but loses it when it becomes a parameter, as in `sum(CASE … THEN $1
//! END)`. The search only lets Postgres describe statements, and runs none.

use std::collections::BTreeMap;

use super::describe::Type;
use super::exchange::{ExchangeError, Step};
use super::session::PostgresSession;
use crate::connect::Reported;
use crate::session::SessionError;
use crate::sql::placeholder::Query;

/// The SQLSTATEs of a parameter without a type. Their messages name it.
const UNTYPED: [&str; 2] = ["42P18", "42P08"];

/// The SQLSTATEs "undefined function", "ambiguous function" and "datatype mismatch".
const MISTYPED: [&str; 3] = ["42883", "42725", "42804"];

/// The types that are tried. A value of another type gets an error, so a wrong guess shows.
const GUESSES: [&str; 2] = ["integer", "interval"];

/// The number of parameters near an error for which types are tried.
const SUSPECTS: usize = 3;

/// The most statements of one search. Postgres logs each that it refuses.
const MAX_ATTEMPTS: usize = 100;

/// Placeholders are padded to this width, so that a cast moves no position.
const WIDTH: usize = "$999::interval".len();

/// The types of some parameters, by their numbers.
type Casts = BTreeMap<usize, String>;

/// A query that Postgres can prepare.
pub struct TypedQuery {
    pub sql: String,
    /// The SQL name of each parameter's type.
    pub types: Vec<String>,
    /// A value for each parameter, in JSON.
    pub examples: Vec<&'static str>,
    pub has_new_casts: bool,
}

impl PostgresSession {
    /// The placeholders of `query` must have no gaps. Types are guessed only for the `free` ones.
    pub async fn add_types(&mut self, query: &Query, free: &[usize]) -> Result<TypedQuery, SessionError> {
        let mut casts = Casts::new();
        if let Some(error) = self.objection(&with_casts(query, &casts, 0)).await? {
            let known = self.types_of_later_uses(query).await?;
            casts = self.search(query, known, free).await?.ok_or_else(|| error.classified())?;
        }
        let sql = with_casts(query, &casts, 0);
        let types = self.signature(&parse(&sql)?).await?.types;
        Ok(TypedQuery {
            sql,
            examples: types.iter().map(example).collect(),
            types: types.into_iter().map(|of| of.exact).collect(),
            has_new_casts: !casts.is_empty(),
        })
    }

    /// Postgres takes a parameter's type from its first use, which has none in `$1 IS NULL OR id =
    /// $1`.
    async fn types_of_later_uses(&mut self, query: &Query) -> Result<Casts, SessionError> {
        let is_repeated = |number: usize| query.occurrences().filter(|other| *other == number).count() > 1;
        if !query.occurrences().any(is_repeated) {
            return Ok(Casts::new());
        }
        let mut numbers = 1..;
        let separate = parse(&query.replace(|_| format!("${}", numbers.next().unwrap_or_default())))?;
        let Some(casts) = self.search(&separate, Casts::new(), &[]).await? else { return Ok(Casts::new()) };
        let types = self.signature(&parse(&with_casts(&separate, &casts, 0))?).await?.types;
        let typed = query.occurrences().zip(types).filter(|(number, of)| is_repeated(*number) && of.name != "text");
        Ok(typed.map(|(number, of)| (number, of.declared)).collect())
    }

    /// Adds casts, depth first, as long as they move the error.
    async fn search(&mut self, query: &Query, known: Casts, free: &[usize]) -> Result<Option<Casts>, SessionError> {
        let mut open = vec![(known, None)];
        for _ in 0..MAX_ATTEMPTS {
            let Some((casts, former)) = open.pop() else { break };
            let sql = with_casts(query, &casts, WIDTH);
            let Some(error) = self.objection(&sql).await? else { return Ok(Some(casts)) };
            let with = |number, name: &str| casts.clone().into_iter().chain([(number, name.to_owned())]).collect();
            let position = error.position.parse::<usize>().ok();
            if let Some(number) = untyped(&error).filter(|number| !casts.contains_key(number)) {
                open.push((with(number, "text"), None));
            } else if let Some(at) = position.filter(|_| position != former && MISTYPED.contains(&&*error.code)) {
                let mut near = Vec::from_iter(parse(&sql)?.positions());
                near.retain(|(number, _)| free.contains(number) && !casts.contains_key(number));
                near.sort_by_key(|(_, own)| own.abs_diff(at));
                for (number, _) in near.into_iter().take(SUSPECTS).rev() {
                    open.extend(GUESSES.iter().rev().map(|name| (with(number, name), position)));
                }
            }
        }
        Ok(None)
    }

    async fn objection(&mut self, sql: &str) -> Result<Option<Box<Reported>>, SessionError> {
        match self.exchange(&[Step::Describe(sql)]).await {
            Err(ExchangeError::Reported(error)) if error.code.starts_with("42") => Ok(Some(error)),
            described => Ok(described.map(|_| None)?),
        }
    }
}

fn with_casts(query: &Query, casts: &Casts, width: usize) -> String {
    query.replace(|number| {
        let cast = casts.get(&number).map(|name| format!("::{name}")).unwrap_or_default();
        format!("{:width$}", format!("${number}{cast}"))
    })
}

fn parse(sql: &str) -> Result<Query, SessionError> {
    Query::parse(sql).map_err(|error| SessionError::unfit(error.to_string(), ""))
}

/// The parameter whose type Postgres cannot determine.
fn untyped(error: &Reported) -> Option<usize> {
    let (_, rest) = error.message.split_once('$').filter(|_| UNTYPED.contains(&&*error.code))?;
    rest.split(|sign: char| !sign.is_ascii_digit()).next()?.parse().ok()
}

fn example(of: &Type) -> &'static str {
    match of.name.as_str() {
        "int2" | "int4" | "int8" | "float4" | "float8" | "numeric" => "1",
        "bool" => "true",
        "text" | "varchar" | "bpchar" | "citext" => r#""1""#,
        "uuid" => r#""123e4567-e89b-12d3-a456-426614174000""#,
        "date" => r#""2025-01-02""#,
        "timestamp" | "timestamptz" => r#""2025-01-02T03:04:05Z""#,
        "_int2" | "_int4" | "_int8" => "[1,2]",
        _ if of.element.is_some() => "[]",
        _ => "null",
    }
}
