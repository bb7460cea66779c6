//! A JSON value as a slice of its document ([`Json`]). serde_json checks the text and finds the
//! parts, without recursion.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;

use serde::de::{Deserializer as _, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::base::error::CommandError;

pub(super) const NOT_JSON: CommandError = CommandError::text("WRONGTYPE Not a JSON document key");

/// Valid JSON, without blanks around it.
#[derive(Clone, Copy)]
pub(super) struct Json<'t>(&'t str);

/// An element of an array, or a member of an object.
#[derive(Clone, Copy)]
pub(super) struct Child<'t> {
    /// The name of a member, as a JSON string.
    pub(super) name: Option<Json<'t>>,
    pub(super) value: Json<'t>,
}

impl<'t> Json<'t> {
    pub(super) fn parse(bytes: &'t [u8]) -> Result<Json<'t>, CommandError> {
        serde_json::from_slice::<&RawValue>(bytes).map(|value| Json(value.get())).map_err(|_| NOT_JSON)
    }

    pub(super) fn text(self) -> &'t str {
        self.0
    }

    /// The name for JSON.TYPE.
    pub(super) fn type_name(self) -> &'static str {
        match self.0.as_bytes() {
            [b'{', ..] => "object",
            [b'[', ..] => "array",
            [b'"', ..] => "string",
            [b't' | b'f', ..] => "boolean",
            [b'n', ..] => "null",
            _ if self.0.contains(['.', 'e', 'E']) => "number",
            _ => "integer",
        }
    }

    /// The parts of an array or an object. Other values have none. `None` if there are more than
    /// `most`.
    pub(super) fn children(self, most: usize) -> Option<Vec<Child<'t>>> {
        if !self.0.starts_with(['{', '[']) {
            return Some(Vec::new());
        }
        serde_json::Deserializer::from_str(self.0).deserialize_any(Children { most }).ok()
    }

    /// The content of a string. `None` for other values, and for half a surrogate pair.
    pub(super) fn as_string(self) -> Option<Cow<'t, str>> {
        match self.0.strip_prefix('"')?.strip_suffix('"')? {
            escaped if escaped.contains('\\') => serde_json::from_str(self.0).ok().map(Cow::Owned),
            plain => Some(Cow::Borrowed(plain)),
        }
    }

    /// Numbers and strings have an order. Other values are equal if their texts are. Integers are
    /// compared exactly, because a double cannot tell large ids apart.
    pub(super) fn compare(self, other: Json<'_>) -> Option<Ordering> {
        if let (Ok(one), Ok(other)) = (self.0.parse::<i128>(), other.0.parse::<i128>()) {
            Some(one.cmp(&other))
        } else if let (Ok(one), Ok(other)) = (self.0.parse::<f64>(), other.0.parse::<f64>()) {
            one.partial_cmp(&other)
        } else if let Some((one, other)) = self.as_string().zip(other.as_string()) {
            Some(one.as_ref().cmp(other.as_ref()))
        } else {
            (self.0 == other.0).then_some(Ordering::Equal)
        }
    }
}

/// Collects up to `most` children.
struct Children {
    most: usize,
}

impl Children {
    fn collect<'t, E>(
        self,
        mut next: impl FnMut() -> Result<Option<Child<'t>>, E>,
    ) -> Result<Option<Vec<Child<'t>>>, E> {
        let mut children = Vec::new();
        while let Some(child) = next()? {
            if children.len() == self.most {
                return Ok(None);
            }
            children.push(child);
        }
        Ok(Some(children))
    }
}

impl<'t> Visitor<'t> for Children {
    type Value = Vec<Child<'t>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array or an object")
    }

    fn visit_seq<A: SeqAccess<'t>>(self, mut array: A) -> Result<Self::Value, A::Error> {
        let child = |value: &'t RawValue| Child { name: None, value: Json(value.get()) };
        let children = self.collect(|| array.next_element().map(|element| element.map(child)))?;
        children.ok_or_else(|| A::Error::custom("too many elements"))
    }

    fn visit_map<A: MapAccess<'t>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let child = |(name, value): (&'t RawValue, &'t RawValue)| Child {
            name: Some(Json(name.get())),
            value: Json(value.get()),
        };
        let children = self.collect(|| object.next_entry().map(|member| member.map(child)))?;
        children.ok_or_else(|| A::Error::custom("too many members"))
    }
}
