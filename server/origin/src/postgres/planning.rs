//! Asks the database about a group's queries, and makes their [`PostgresPlan`].

use bytes::BufMut;

use super::columns::{self, refuse_unfit_columns};
use super::describe::{Signature, place_among};
use super::many;
use super::plan::{self, Load, LoadClock, Parameter, PostgresPlan, Wrapped};
use super::prepared::Statement;
use super::session::PostgresSession;
use crate::exclusions::secrets::looks_secret;
use crate::session::{LoadQuery, LoadedColumn, ManyQuery, SessionError, SettingError};
use crate::sql::placeholder::Query;

/// The most attempts to make a plan while migrations change its tables.
const ATTEMPTS: usize = 3;

/// The errors of a subquery that changes rows: "syntax error" and "feature not supported".
const NO_SUBQUERY: [&str; 2] = ["42601", "0A000"];

/// The oids of `smallint`, `integer` and `bigint`.
const INTEGERS: [u32; 3] = [21, 23, 20];

impl PostgresSession {
    /// Makes the statements for the group's queries, and lets the database check them.
    pub(crate) async fn plan(&mut self, queries: &LoadQuery) -> Result<PostgresPlan, SettingError> {
        let mut attempts = 1..ATTEMPTS;
        loop {
            let signature = if queries.has_columns {
                self.detailed_signature(&queries.query).await
            } else {
                self.signature(&queries.query).await
            };
            let signature = signature.map_err(of_load)?;
            let plan = self.plan_with(queries, signature.clone()).await;
            let has_answered = !matches!(plan, Err((_, SessionError::Unreachable(_) | SessionError::TooSlow)));
            // Each question is a transaction of its own, so the answers may be about two schemas.
            if !has_answered || attempts.next().is_none() || self.is_current(&signature).await.map_err(of_load)? {
                return plan;
            }
        }
    }

    /// True if the group's queries still have the parameters and the columns of the plan.
    pub(crate) async fn is_plan_current(&mut self, plan: &PostgresPlan) -> Result<bool, SessionError> {
        for signature in &plan.many.as_ref().unwrap_or(&plan.single).signatures {
            if !self.is_current(signature).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Starts the group's queries for no key. A query that changes rows cannot be tried.
    pub(crate) async fn try_plan(&mut self, plan: &PostgresPlan) -> Result<(), SettingError> {
        let many = plan.many.iter().map(|many| ("load_many", many));
        for (setting, wrapped) in [("load", &plan.single)].into_iter().chain(many).collect::<Vec<_>>() {
            match self.rows(&wrapped.trial, &[]).await {
                Err(SessionError::Statement { code, .. }) if NO_SUBQUERY.contains(&code.as_str()) => {}
                tried => drop(tried.map_err(|error| (setting, error))?),
            }
        }
        Ok(())
    }

    async fn plan_with(&mut self, queries: &LoadQuery, signature: Signature) -> Result<PostgresPlan, SettingError> {
        let mut plan = self.plan_load(queries, signature).await.map_err(of_load)?;
        if let Some(many) = &queries.many {
            plan.many = Some(self.plan_many(&plan.load, many).await.map_err(|error| ("load_many", error))?);
        }
        Ok(plan)
    }

    async fn plan_load(&mut self, queries: &LoadQuery, signature: Signature) -> Result<PostgresPlan, SessionError> {
        let LoadQuery { query, shape, key, .. } = queries;
        let mut parameters = plan::parameters(query, key, &signature.types)?;
        for (parameter, of) in parameters.iter_mut().zip(&signature.types) {
            parameter.is_too_narrow = self.has_wider_use(query, parameter, of.oid).await?;
        }
        let described = self.describe(&plan::for_one_key(query, &parameters)).await?;
        let columns = self.columns(&described).await?;
        refuse_unfit_columns(*shape, &columns)?;
        if let Some(new) = columns.iter().find(|it| queries.refuses_secrets && looks_secret(&it.name, &it.type_name)) {
            let problem = format!("the new column \"{}\" looks like a secret", new.name);
            return Err(SessionError::unfit(problem, "--tables leaves it out in a few seconds"));
        }
        let profile = queries.profile.as_deref();
        let clocks = profile.map(|profile| &profile.clocks).filter(|clocks| !clocks.is_empty());
        let inputs = profile.and_then(|profile| profile.inputs.as_ref()).filter(|inputs| !inputs.settings.is_empty());
        let load = Load {
            clock: clocks.map(|clocks| LoadClock::new(query, &signature.types, clocks)).transpose()?,
            shape: *shape,
            key: key.clone(),
            signature,
            parameters,
            columns,
            is_verbatim: queries.profile.is_some(),
        };
        let single = load.single(query)?;
        self.describe(&single.statement.sql).await?;
        let batched = load.batched(query, &single);
        // The keys of a batch would share the settings and the interval.
        let may_batch = !load.parameters.is_empty() && inputs.is_none() && clocks.is_none();
        let is_batched = may_batch && self.accepts(&batched.statement.sql).await?;
        let mut plan = PostgresPlan {
            of_short_lists: load.of_short_lists(query)?,
            load,
            single,
            batched: is_batched.then_some(batched),
            least_joined: Default::default(),
            many: None,
            inputs: inputs.map(|inputs| Statement::new(inputs.statement())),
        };
        if let Some(profile) = &queries.profile {
            for wrapped in [&mut plan.single].into_iter().chain(&mut plan.of_short_lists).chain(&mut plan.batched) {
                wrapped.use_profile(profile, plan.load.columns.len());
            }
        }
        Ok(plan)
    }

    /// True if the parameter is an integer, and a later use of it alone would get a larger type.
    async fn has_wider_use(&mut self, query: &Query, parameter: &Parameter, oid: i64) -> Result<bool, SessionError> {
        let wider: Vec<u32> = INTEGERS.into_iter().skip_while(|it| i64::from(*it) != oid).skip(1).collect();
        let (used, uses) = (query.used(), query.occurrences().enumerate());
        let later = uses.filter(|(_, number)| *number == parameter.number && !wider.is_empty()).skip(1);
        for (separate, _) in later.collect::<Vec<_>>() {
            let mut places = 0..;
            let sql = query.replace(|number| {
                let is_separate = places.next() == Some(separate);
                format!("${}", if is_separate { used.len() + 1 } else { place_among(&used, number) })
            });
            match self.describe(&sql).await {
                Ok(described) if described.parameters.last().is_some_and(|it| wider.contains(it)) => return Ok(true),
                // Some uses, such as `$2 IS NULL`, imply no type.
                Ok(_) | Err(SessionError::Statement { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    async fn plan_many(&mut self, load: &Load, many: &ManyQuery) -> Result<Wrapped, SessionError> {
        let signature = self.signature(&many.query).await?;
        let columns = self.columns(&signature.description).await?;
        let wrapped = many::statement(load, many, signature, &columns)?;
        self.describe(&wrapped.statement.sql).await.map_err(|error| many::cannot_be_matched(error, many))?;
        Ok(wrapped)
    }
}

impl PostgresPlan {
    /// The columns as `FOREBAY.QUERY` returns them.
    pub(crate) fn row_description(&self) -> String {
        let description = &self.load.signature.description;
        let columns = description.columns.iter().zip(&description.details);
        let columns =
            columns.map(|((name, of), (table, number, size, modifier))| (name, table, number, of, size, modifier));
        serde_json::to_string(&Vec::from_iter(columns)).unwrap_or_default()
    }

    /// The columns as in a `RowDescription`, with the format code of text.
    pub(crate) fn wire_columns(&self) -> Vec<u8> {
        let description = &self.load.signature.description;
        let mut columns = Vec::from((description.columns.len() as u16).to_be_bytes());
        for ((name, of), (table, number, size, modifier)) in description.columns.iter().zip(&description.details) {
            columns.put_slice(name.as_bytes());
            columns.put_u8(0);
            columns.put_u32(*table);
            columns.put_i16(*number);
            columns.put_u32(*of);
            columns.put_i16(*size);
            columns.put_i32(*modifier);
            columns.put_i16(0);
        }
        columns
    }

    /// The columns of `load`.
    pub(crate) fn columns(&self) -> Vec<LoadedColumn> {
        columns::loaded(self.load.shape, &self.load.columns)
    }
}

fn of_load(error: SessionError) -> SettingError {
    ("load", error)
}
