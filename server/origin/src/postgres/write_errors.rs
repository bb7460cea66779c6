//! Classifies the error of a write: would the database refuse this write again, or is something
//! wrong with the statement or the server?
//!
//! With `write = "behind"`, a refused write becomes a dead letter, and any other write is repeated.
//! So an error that all writes would get, such as a missing privilege, must not count as a refusal.

use super::exchange::ExchangeError;
use super::write_statements::TOO_LATE;
use crate::connect::Reported;
use crate::write::Obstacle;
use crate::write::plan::Failure;

/// The SQLSTATE classes with which Postgres reports errors of a statement, of the schema or of the
/// server. All other classes are about a value, or were chosen by a trigger.
pub(super) const NOT_ONLY_OF_VALUES: [&str; 28] = [
    "08", "0A", "0B", "0F", "0L", "0P", "0Z", "24", "25", "26", "28", "2B", "2D", "34", "3B", "3D", "3F", "40", "42",
    "53", "54", "55", "57", "58", "72", "F0", "HV", "XX",
];

/// Errors that pass, even if a trigger raises them: 40 "transaction rollback", 53 "insufficient
/// resources", 57 "operator intervention", and 58 "system error".
const TRANSIENT: [&str; 4] = ["40", "53", "57", "58"];

/// Errors that a new plan may avoid: class 42, and the "internal error" of a prepared guard after the
/// type of its parameter was dropped.
const OUTDATED: [&str; 2] = ["42", "XX000"];

/// SQLSTATE "lock not available".
pub(super) const LOCKED: &str = "55P03";

/// SQLSTATE "query canceled", usually by the statement timeout.
const CANCELED: &str = "57014";

/// SQLSTATE "read-only SQL transaction".
const READ_ONLY: &str = "25006";

/// SQLSTATEs after which it is unknown whether a transaction was committed: class 08, which a
/// pooler reports if its connection to the server breaks, and 57P02, which a server process reports
/// when it ends because another one has crashed.
const UNKNOWN: [&str; 2] = ["08", "57P02"];

/// Errors after which the connection is closed: class 57P, because the server shuts down, and class
/// 53, because the server has no resources left. In the second case the connection would still
/// work, but closing it frees memory of the server.
const BROKEN: [&str; 2] = ["57P", "53"];

/// Postgres' functions that refuse one row: RAISE in PL/pgSQL, and the check of row-level security.
/// Only the function tells the latter from a missing privilege, because both have the code 42501.
const REFUSING_ROUTINES: [&str; 2] = ["exec_stmt_raise", "ExecWithCheckOptions"];

/// Postgres' source files that report an invalid value as a syntax error of class 42.
const VALUE_PARSERS: [&str; 5] = ["tsvector_parser.c", "tsquery.c", "jsonpath_scan.l", "ltree_io.c", "hstore_io.c"];

/// Postgres' source files whose errors of class 54, "program limit exceeded", stop all writes: the
/// ids of transactions are used up, or a table has its largest size.
const EXHAUSTED: [&str; 3] = ["varsup.c", "multixact.c", "md.c"];

/// Nothing was committed if the server reports an error, except for the [`UNKNOWN`] errors.
pub(super) fn write_failure(error: ExchangeError) -> Failure {
    let reported = match error {
        ExchangeError::Reported(reported) | ExchangeError::Unprepared(reported) => reported,
        ExchangeError::Broken(error) => return Failure::unknown(error.to_string()),
    };
    let (code, message) = (reported.code.as_str(), reported.message.as_str());
    let is_of = |classes: &[&str]| classes.iter().any(|class| code.starts_with(class));
    let is_too_late = reported.file == "guc.c" && message.contains(TOO_LATE);
    match () {
        () if is_of(&UNKNOWN) => Failure::unknown(message.to_owned()),
        () if is_too_late => Failure::outdated("the write reached the database after its time limit"),
        () if code == READ_ONLY => Failure { needs_new_connection: true, ..Failure::try_again(message) },
        () if code == LOCKED => Failure::held_up(Obstacle::Lock, message),
        () if code == CANCELED => Failure::held_up(Obstacle::Batch, message),
        () if is_of(&TRANSIENT) => Failure { is_broken: is_of(&BROKEN), ..Failure::try_again(message) },
        () if !is_of(&NOT_ONLY_OF_VALUES) || is_of_one_value(&reported) => Failure::refused(code, message),
        () if is_of(&OUTDATED) => Failure::outdated(message),
        () => Failure::try_again(message),
    }
}

fn is_of_one_value(Reported { code, file, routine, .. }: &Reported) -> bool {
    REFUSING_ROUTINES.contains(&routine.as_str())
        || VALUE_PARSERS.contains(&file.as_str())
        || code.starts_with("54") && !EXHAUSTED.contains(&file.as_str())
}
