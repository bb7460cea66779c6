//! Finds the types of a statement's parameters and columns, without running the statement.

use super::columns::Column;
use super::exchange::{Description, Step};
use super::session::PostgresSession;
use crate::session::SessionError;
use crate::sql::placeholder::Query;

/// The types with the oids in the array `$1`, in that order. See [`Type`]. When the query starts,
/// it switches to the search path of the loads, so that it prints the names as they would.
const TYPES: &str = "
    WITH RECURSIVE base (place, exact, declared, oid) AS (
        SELECT place, oid, oid, oid FROM unnest($1::text::oid[]) WITH ORDINALITY AS asked (oid, place)
        UNION ALL
        SELECT b.place, b.exact, CASE t.typtypmod WHEN -1 THEN b.declared ELSE t.typbasetype END, t.typbasetype
        FROM base b JOIN pg_catalog.pg_type t USING (oid)
        WHERE t.typtype = 'd'
    )
    SELECT t.oid::int8, CASE WHEN t.typnamespace = 'pg_catalog'::regnamespace
            THEN t.typname::text ELSE pg_catalog.format_type(t.oid, -1) END,
        pg_catalog.format_type(b.exact, -1), pg_catalog.format_type(b.declared, -1),
        t.typtype = 'e', e.oid::int8, e.typname::text
    FROM base b JOIN pg_catalog.pg_type t USING (oid)
    LEFT JOIN pg_catalog.pg_type e ON e.oid = t.typelem AND t.typcategory = 'A'
    WHERE t.typtype <> 'd' AND (SELECT set_config('search_path', current_setting('forebay.search_path'), true)) IS NOT NULL
    ORDER BY b.place";

/// A type. All fields but `exact` and `declared` describe the base type of a domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Type {
    pub(super) oid: i64,
    /// The short name of a built-in type, such as `int4`. The SQL name of any other type.
    pub(super) name: String,
    /// The SQL name of the type or domain.
    pub(super) exact: String,
    /// As `exact`. For a domain with a length, such as `varchar(5)`, it is the base type,
    /// because a cast to the domain would cut a longer text without an error.
    pub(super) declared: String,
    pub(super) is_enum: bool,
    /// The oid and the name of an array's elements.
    pub(super) element: Option<(i64, String)>,
}

/// A statement, and the database's description of it.
#[derive(Debug, Clone)]
pub(super) struct Signature {
    /// The placeholders are numbered from 1 without gaps. A query may leave out captures, and
    /// Postgres cannot infer the type of a parameter that does not occur.
    pub(super) sql: String,
    pub(super) description: Description,
    /// The type of each used placeholder, in ascending order.
    pub(super) types: Vec<Type>,
}

impl PostgresSession {
    pub(super) async fn signature(&mut self, query: &Query) -> Result<Signature, SessionError> {
        let mut signature = self.detailed_signature(query).await?;
        signature.description.details.clear();
        Ok(signature)
    }

    /// A signature that also changes with the tables and the modifiers of the columns.
    pub(super) async fn detailed_signature(&mut self, query: &Query) -> Result<Signature, SessionError> {
        let used = query.used();
        let sql = query.replace(|number| format!("${}", place_among(&used, number)));
        let description = self.describe(&sql).await?;
        let types = self.types(description.parameters.iter().copied()).await?;
        if types.len() != used.len() {
            let problem = format!("Postgres finds {} parameters in it instead of {}", types.len(), used.len());
            return Err(SessionError::unfit(problem, "write strings that contain a backslash as E'…'"));
        }
        Ok(Signature { sql, description, types })
    }

    /// True if the statement still has the same parameters and columns.
    pub(super) async fn is_current(&mut self, signature: &Signature) -> Result<bool, SessionError> {
        Ok(signature.matches(&self.describe(&signature.sql).await?))
    }

    /// Fails unless Postgres can analyse the query, and finds all its parameters.
    pub(crate) async fn parse(&mut self, query: &Query) -> Result<(), SessionError> {
        let found = self.describe(&query.replace(|number| format!("${number}"))).await?.parameters.len();
        (found == query.highest())
            .then_some(())
            .ok_or_else(|| SessionError::unfit("Postgres finds other parameters in it", ""))
    }

    /// Lets the database check a statement.
    pub(super) async fn describe(&mut self, sql: &str) -> Result<Description, SessionError> {
        Ok(self.exchange(&[Step::Describe(sql)]).await?.pop().unwrap_or_default().description)
    }

    /// True if the database can analyse the statement.
    pub(super) async fn accepts(&mut self, sql: &str) -> Result<bool, SessionError> {
        match self.describe(sql).await {
            Ok(_) => Ok(true),
            Err(SessionError::Statement { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The described columns with their types.
    pub(super) async fn columns(&mut self, described: &Description) -> Result<Vec<Column>, SessionError> {
        let types = self.types(described.columns.iter().map(|(_, oid)| *oid)).await?;
        let column = |((name, _), of): (&(String, u32), Type)| Column {
            name: name.clone(),
            type_name: of.name,
            is_enum: of.is_enum,
        };
        Ok(described.columns.iter().zip(types).map(column).collect())
    }

    async fn types(&mut self, oids: impl Iterator<Item = u32>) -> Result<Vec<Type>, SessionError> {
        let oids: Vec<String> = oids.map(|oid| oid.to_string()).collect();
        if oids.is_empty() {
            return Ok(Vec::new());
        }
        let rows = self.own_rows(TYPES, &[format!("{{{}}}", oids.join(",")).into()]).await?;
        match rows.into_iter().map(Type::read).collect::<Option<Vec<Type>>>() {
            Some(types) if types.len() == oids.len() => Ok(types),
            // A type was dropped after the statement was described.
            _ => Err(SessionError::outdated()),
        }
    }
}

impl Signature {
    pub(super) fn matches(&self, other: &Description) -> bool {
        let Description { parameters, columns, details } = &self.description;
        *parameters == other.parameters
            && *columns == other.columns
            && (details.is_empty() || *details == other.details)
    }
}

impl Type {
    fn read(row: Vec<String>) -> Option<Self> {
        let [oid, name, exact, declared, is_enum, element_oid, element] = row.try_into().ok()?;
        let element = element_oid.parse().ok().map(|oid| (oid, element));
        Some(Type { oid: oid.parse().ok()?, name, exact, declared, is_enum: is_enum == "t", element })
    }
}

/// The position of `number` in the ascending list `used`, from 1.
pub fn place_among(used: &[usize], number: usize) -> usize {
    used.partition_point(|other| *other < number) + 1
}
