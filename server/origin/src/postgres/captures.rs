//! Turns the captures of a key, or its array, into the values of a plan's parameters.

use bytes::Bytes;
use smallvec::SmallVec;

use super::describe::Type;
use super::parameter::ParameterType;
use super::plan::{Parameter, PostgresPlan, Wrapped};
use super::session::PostgresSession;
use super::spellings::{Reading, is_relative_time};
use crate::group::pattern::{Argument, NULL};
use crate::rule::spelling::unhex;
use crate::session::{MatchedKey, SessionError};

/// A value for each parameter of a plan.
pub(super) type Values = SmallVec<Bytes, 2>;

/// The text of a parameter for Postgres, and its worst reading.
type Read = (String, Reading);

impl PostgresPlan {
    pub(crate) fn accepts(&self, matched: &MatchedKey) -> bool {
        self.reading(matched) != Reading::Invalid
    }

    /// The reason why the array of a key does not fit.
    pub(crate) fn refusal(&self, matched: &MatchedKey) -> Option<String> {
        self.load.key.is_array().then(|| self.read_array(matched))?.err()
    }

    pub(crate) fn is_other_spelling(&self, matched: &MatchedKey) -> bool {
        let is_relative = |place: usize| {
            self.values(matched).is_ok_and(|values| str::from_utf8(&values[place]).is_ok_and(is_relative_time))
        };
        let mut parameters = self.load.parameters.iter().enumerate();
        self.reading(matched) > if self.load.key.is_array() { Reading::Alias } else { Reading::Printed }
            || parameters.any(|(place, it)| it.context.may_be_time && is_relative(place))
    }

    pub(super) fn values(&self, matched: &MatchedKey) -> Result<Values, SessionError> {
        if !self.load.key.is_array() {
            return Ok(self.captures(matched).map(|(_, text)| matched.key.slice_ref(text)).collect());
        }
        let read = self.read_array(matched).map_err(|problem| SessionError::unfit(problem, ""))?;
        Ok(read.into_iter().map(|(text, _)| text.into()).collect())
    }

    /// The values of the custom settings, which follow the parameters in the key's array.
    pub(super) fn input_values(&self, matched: &MatchedKey) -> Result<Values, SessionError> {
        let arguments = self.load.key.arguments(&matched.key).map_err(|problem| SessionError::unfit(problem, ""))?;
        let value = |it: &Argument<'_>| Some(it.text().filter(|_| !it.is_null())?.into_owned().into());
        let values = arguments.iter().skip(self.load.parameters.len()).map(value).collect::<Option<_>>();
        values.ok_or_else(|| SessionError::unfit("the value of a setting is no text", ""))
    }

    /// The statement that loads this key alone.
    pub(super) fn statement_for(&self, matched: &MatchedKey) -> &Wrapped {
        self.of_short_lists.as_ref().filter(|_| self.has_short_lists(matched)).unwrap_or(&self.single)
    }

    /// True if only Postgres can tell whether a row can have this key. A key with an array needs no
    /// such question, because it gets Postgres' error.
    pub(super) fn is_doubtful(&self, matched: &MatchedKey) -> bool {
        !self.load.key.is_array() && self.reading(matched) == Reading::Doubtful
    }

    fn has_short_lists(&self, matched: &MatchedKey) -> bool {
        let arguments = self.load.key.arguments(&matched.key).unwrap_or_default();
        let length = |list: &Parameter| Some(arguments.get(list.number - 1)?.elements()?.len());
        self.load.lists().all(|list| length(list) == Some(1))
    }

    fn reading(&self, matched: &MatchedKey) -> Reading {
        let worst = if self.load.key.is_array() {
            self.read_array(matched).map_or(Some(Reading::Invalid), |all| all.iter().map(|(_, it)| *it).max())
        } else {
            self.captures(matched).map(|(parameter, text)| parameter.widest().reading(text)).max()
        };
        worst.unwrap_or(Reading::Printed)
    }

    fn captures<'p>(&'p self, matched: &'p MatchedKey) -> impl Iterator<Item = (&'p Parameter, &'p [u8])> {
        self.load.parameters.iter().map(|parameter| (parameter, matched.parameter(parameter.number)))
    }

    fn read_array(&self, matched: &MatchedKey) -> Result<Vec<Read>, String> {
        let arguments = self.load.key.arguments(&matched.key)?;
        let read = |(Parameter { number, context, .. }, of): (&Parameter, &Type)| {
            let is_ambiguous =
                |it: &&Argument<'_>| of.name == "text" && (it.is_boolean() || it.is_number() && !context.is_plain);
            arguments.get(number - 1).filter(|it| !is_ambiguous(it)).and_then(|it| read(*it, of)).ok_or_else(|| {
                let name = self.load.key.names().nth(number - 1).unwrap_or_default();
                let hint = match &*of.name {
                    "bytea" | "_bytea" => r": write \x and hexadecimal digits".to_owned(),
                    "text" => format!(": cast ${number} to its type in the query, or send a string if it is a text"),
                    _ => String::new(),
                };
                format!("element {number} of the key's array, `{name}`, is no value of the type {}{hint}", of.exact)
            })
        };
        self.load.parameters.iter().zip(&self.load.signature.types).map(read).collect()
    }
}

impl PostgresSession {
    /// True if Postgres reads the captures of a [doubtful](PostgresPlan::is_doubtful) key.
    pub(super) async fn reads(&mut self, plan: &PostgresPlan, matched: &MatchedKey) -> Result<bool, SessionError> {
        for parameter in &plan.load.parameters {
            let (kind, text) = (parameter.widest(), matched.parameter(parameter.number));
            if kind.reading(text) == Reading::Doubtful {
                match self.rows(&format!("SELECT $1::text::{}", kind.sql()), &[matched.key.slice_ref(text)]).await {
                    Err(error) if error.may_concern_one_key() => return Ok(false),
                    cast => drop(cast?),
                }
            }
        }
        Ok(true)
    }
}

impl Parameter {
    /// A row can have a number that is too large for a narrow parameter. Such a key is not absent,
    /// so it gets Postgres' error.
    fn widest(&self) -> &ParameterType {
        if self.is_too_narrow { &ParameterType::Int8 } else { &self.kind }
    }
}

fn read(argument: Argument<'_>, of: &Type) -> Option<Read> {
    let Some(((_, element), elements)) = of.element.as_ref().and_then(|it| Some((it, argument.elements()?))) else {
        return scalar(argument, if of.is_enum { "text" } else { &of.name });
    };
    let read: Vec<Read> = elements.into_iter().map(|it| scalar(it, element)).collect::<Option<_>>()?;
    let quoted = |(text, _): &Read| match text.as_str() {
        NULL => "NULL".to_owned(),
        text => format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\"")),
    };
    let worst = read.iter().map(|(_, reading)| *reading).max().unwrap_or(Reading::Printed);
    Some((format!("{{{}}}", Vec::from_iter(read.iter().map(quoted)).join(",")), worst))
}

fn scalar(argument: Argument<'_>, type_name: &str) -> Option<Read> {
    if argument.is_null() {
        return Some((NULL.to_owned(), Reading::Printed));
    }
    let text = argument.text().filter(|text| !text.contains('\0'))?;
    let reading = match ParameterType::named(type_name) {
        _ if matches!(type_name, "json" | "jsonb") => Reading::Printed,
        _ if argument.is_nested() => return None,
        // Postgres would take the letters of base64 for the bytes.
        Some(ParameterType::Bytea) => unhex(text.strip_prefix(r"\x")?.as_bytes()).map(|_| Reading::Printed)?,
        Some(kind) => kind.reading(text.as_bytes()),
        // A range or a record can contain times.
        None if is_relative_time(&text) => Reading::Doubtful,
        None => Reading::Printed,
    };
    (reading != Reading::Invalid).then(|| (text.into_owned(), reading))
}
