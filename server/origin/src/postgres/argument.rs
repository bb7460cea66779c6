//! Encodes the values of a statement's parameters, in Postgres' binary format.

use bytes::{Bytes, BytesMut};
use postgres_protocol::IsNull;
use postgres_protocol::types::{ArrayDimension, array_to_sql};

use crate::session::SessionError;

/// The type of a parameter on the wire. The statement casts it to the type that it needs. In the
/// binary format, a value of either type is its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SentAs {
    /// The caller has checked that the value is UTF-8 without a zero byte.
    Text,
    Bytea,
}

impl SentAs {
    pub(super) fn sql(self) -> &'static str {
        match self {
            SentAs::Text => "text",
            SentAs::Bytea => "bytea",
        }
    }

    fn oid(self) -> u32 {
        match self {
            SentAs::Text => 25,
            SentAs::Bytea => 17,
        }
    }

    /// An array of this type. `None` becomes NULL.
    pub(super) fn array<'v>(
        self,
        values: impl ExactSizeIterator<Item = Option<&'v [u8]>>,
    ) -> Result<Bytes, SessionError> {
        let dimension = ArrayDimension { len: i32::try_from(values.len()).unwrap_or(i32::MAX), lower_bound: 1 };
        let element = |value: Option<&[u8]>, array: &mut BytesMut| {
            array.extend_from_slice(value.unwrap_or_default());
            Ok(if value.is_some() { IsNull::No } else { IsNull::Yes })
        };
        let mut array = BytesMut::new();
        array_to_sql([dimension], self.oid(), values, element, &mut array)
            .map_err(|error| SessionError::unfit(error.to_string(), ""))?;
        Ok(array.freeze())
    }
}
