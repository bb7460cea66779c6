//! An error that Postgres reports.

use fallible_iterator::FallibleIterator;
use postgres_protocol::message::backend::ErrorResponseBody;

use crate::logging::text::shortened;
use crate::session::SessionError;

/// The fields of a message `ErrorResponse`. Long texts are cut, because Postgres quotes values.
#[derive(Debug, Default)]
pub(crate) struct Reported {
    /// The SQLSTATE.
    pub(crate) code: String,
    pub(crate) message: String,
    pub(crate) hint: String,
    /// The number of the character in the statement that the error is about, if there is one.
    pub(crate) position: String,
    /// The source file and the function of Postgres that have raised the error.
    pub(crate) file: String,
    pub(crate) routine: String,
}

impl Reported {
    pub(crate) fn of(body: &ErrorResponseBody) -> Self {
        let (mut reported, mut fields) = (Reported::default(), body.fields());
        while let Ok(Some(field)) = fields.next() {
            let text = match field.type_() {
                b'C' => &mut reported.code,
                b'M' => &mut reported.message,
                b'H' => &mut reported.hint,
                b'P' => &mut reported.position,
                b'F' => &mut reported.file,
                b'R' => &mut reported.routine,
                _ => continue,
            };
            *text = shortened(&String::from_utf8_lossy(field.value_bytes())).into_owned();
        }
        reported
    }

    /// Treats any error as the refusal of a statement or a login.
    pub(crate) fn into_refusal(self) -> SessionError {
        SessionError::Statement { code: self.code, message: self.message, hint: self.hint }
    }

    /// Classifies the error by its SQLSTATE: class 08 is "connection exception", 53 "insufficient
    /// resources", and 57P "operator intervention" (the server starts or shuts down). 57014 is a
    /// cancelled query, and 40001 a query on a standby that conflicts with the replay of changes.
    pub(crate) fn classified(self) -> SessionError {
        match self.code.as_str() {
            "57014" => SessionError::TooSlow,
            // 53400 is a configured limit: the database works, and a retry does not help.
            code if code != "53400" && ["08", "53", "57P", "40001"].iter().any(|class| code.starts_with(class)) => {
                SessionError::Unreachable(self.message)
            }
            _ => self.into_refusal(),
        }
    }
}
