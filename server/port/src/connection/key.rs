//! Finds the query and the key of a read.
//!
//! A key has the client's parameters, the lifted values, a null for `now()`, and the values of the
//! custom settings that the query reads. A parameter that is the [clock](crate::clock) is null, too.

use std::sync::Arc;

use forebay_origin::{QueryKey, is_relative_time, key_of};
use smallvec::SmallVec;

use super::Connection;
use crate::clock::ReadTimes;
use crate::cluster::facts::Knowledge;
use crate::conversation::read::ReadRequest;
use crate::session::KnownSession;
use crate::statement::Read;
use crate::status::BypassReason;
use crate::texts::{Variant, VariantChoice};

/// The place of a read's result in the cache.
pub(super) struct ReadKey {
    pub(super) variant: Arc<Variant>,
    pub(super) key: QueryKey,
    pub(super) times: ReadTimes,
}

impl Connection {
    #[inline]
    pub(super) fn key(
        &mut self,
        request: &ReadRequest,
        read: &Read,
        (session, knowledge): (&KnownSession, &Knowledge),
    ) -> Result<ReadKey, BypassReason> {
        let (variant, times) =
            self.write_parameters(request, read, (session, knowledge)).ok_or(BypassReason::Parameters)?;
        if variant.pause.is_on() {
            return Err(BypassReason::NotCached);
        }
        let json = &mut self.parameters;
        // `now` means the start of the client's transaction.
        if str::from_utf8(json).is_ok_and(is_relative_time) {
            return Err(BypassReason::Parameters);
        }
        for (name, may_be_empty) in variant.profile.inputs.iter().flat_map(|inputs| &inputs.settings) {
            let value = session.facts.inputs.get(name).filter(|value| *may_be_empty || !value.is_empty());
            append(json, &value.ok_or(BypassReason::Parameters)?.as_str().into());
        }
        let key = key_of(variant.handle.as_bytes(), json).map_err(|_| BypassReason::Parameters)?;
        Ok(ReadKey { variant, key, times })
    }

    /// Writes the JSON array of the read's parameters. `None` if that is not possible.
    #[inline]
    fn write_parameters(
        &mut self,
        request: &ReadRequest,
        read: &Read,
        (session, knowledge): (&KnownSession, &Knowledge),
    ) -> Option<(Arc<Variant>, ReadTimes)> {
        let binding = request.binding(&self.client.input).filter(|binding| binding.count == read.lifted.parameters)?;
        if read.lifted.depends_on_parse && !request.has_text() {
            let at_parse = self.shared.sessions.get(&read.parsed_in?)?;
            (at_parse.profile_digest == session.profile_digest).then_some(())?;
        }
        let (formats, description): (SmallVec<i16, 32>, _) =
            (binding.result_formats().collect(), request.statement.description.lock());
        let choice = VariantChoice { described: &description.parameters, formats: &formats, clocks: &[] };
        let (text, json) = (&read.lifted.text, &mut self.parameters);
        let mut variant = self.shared.texts.variant(text, session, choice);
        json.clear();
        json.push(b'[');
        binding.write_values(&variant.types, json)?;
        json.extend_from_slice(&read.lifted.values);
        json.pop_if(|last| *last == b',');
        json.push(b']');
        let mut times = ReadTimes::default();
        if !text.compared.is_empty() || text.sql_without_now.is_some() {
            let setting = |name| session.facts.profile.settings.get(name).map_or("", String::as_str);
            let mut clocks = times.take_from(json, &text.compared)?;
            times.set_time_zone(setting("TimeZone"));
            // A schema that precedes `pg_catalog` could have a function `now` of its own.
            if text.sql_without_now.is_some() && !setting("search_path").to_ascii_lowercase().contains("pg_catalog") {
                times.add_now(knowledge.clock, self.idle_at);
                clocks.push(text.parameter_count());
                append(json, &serde_json::Value::Null);
            }
            variant = self.shared.texts.variant(text, session, VariantChoice { clocks: &clocks, ..choice });
        }
        while let Some(successor) = variant.successor.load_full() {
            variant = successor;
        }
        // Postgres refuses a list of formats that does not fit the columns.
        let fits = |columns: &[u8]| columns.starts_with(&(binding.result_format_count() as u16).to_be_bytes());
        let is_unfit = || variant.verified.load().as_ref().is_some_and(|verified| !fits(&verified.columns));
        (binding.result_format_count() <= 1 || !is_unfit()).then_some((variant, times))
    }
}

/// Adds an element to a JSON array.
fn append(array: &mut Vec<u8>, element: &serde_json::Value) {
    array.pop();
    array.extend((array.len() > 1).then_some(b','));
    array.extend_from_slice(element.to_string().as_bytes());
    array.push(b']');
}
