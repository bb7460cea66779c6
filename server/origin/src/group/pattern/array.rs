//! Reads the JSON array of a key such as `search:["a:b", null, [1, 2]]`.

use std::borrow::Cow;

use serde_json::value::RawValue;

use super::KeyPattern;

/// Stands for NULL among texts. No text of Postgres has a zero byte.
pub const NULL: &str = "\0";

/// One element of the array, as the key spells it. Numbers keep all their digits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Argument<'k>(&'k str);

impl KeyPattern {
    /// The arguments in a key that matches this pattern with an array.
    ///
    /// # Errors
    /// The reason why the key has no argument for each parameter.
    pub(crate) fn arguments<'k>(&self, key: &'k [u8]) -> Result<Vec<Argument<'k>>, String> {
        let arguments = elements(key.get(self.prefix.len()..).unwrap_or_default())
            .map_err(|error| format!("the key's array is not valid JSON: {error}"))?;
        let (given, wanted) = (arguments.len(), self.captures.len());
        if given != wanted {
            return Err(format!("the key's array has the length {given}, but `{self}` needs {wanted}"));
        }
        Ok(arguments)
    }
}

impl<'k> Argument<'k> {
    pub(crate) fn is_null(self) -> bool {
        self.0 == "null"
    }

    pub(crate) fn is_boolean(self) -> bool {
        matches!(self.0, "true" | "false")
    }

    pub(crate) fn is_number(self) -> bool {
        self.0.ends_with(|sign: char| sign.is_ascii_digit())
    }

    /// True for an array or an object.
    pub(crate) fn is_nested(self) -> bool {
        self.0.starts_with(['[', '{'])
    }

    /// The content of a string, and the JSON of any other value. `None` for half a surrogate pair.
    pub(crate) fn text(self) -> Option<Cow<'k, str>> {
        if self.0.starts_with('"') { serde_json::from_str(self.0).ok().map(Cow::Owned) } else { Some(self.0.into()) }
    }

    /// `None` unless it is an array.
    pub(crate) fn elements(self) -> Option<Vec<Argument<'k>>> {
        elements(self.0.as_bytes()).ok()
    }
}

fn elements(json: &[u8]) -> serde_json::Result<Vec<Argument<'_>>> {
    Ok(serde_json::from_slice::<Vec<&RawValue>>(json)?.into_iter().map(|raw| Argument(raw.get())).collect())
}
