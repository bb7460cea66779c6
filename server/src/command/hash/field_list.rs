//! Parses `FIELDS numfields field [field ...]`, and the options before or after it.
//!
//! Requests that either Redis 8 or Valkey 9 understands are accepted. The errors are those of Redis,
//! which differ from command to command.

use forebay_resp::Args;
use forebay_store::parse_integer;

use crate::base::error::CommandError;
use crate::command::argument::expire_options::{Lifetime, TimeForm};
use crate::command::call::spec::Positions;
use crate::command::key::expire_condition::ExpireCondition;

const INVALID_COUNT: &str = "ERR invalid number of fields";

/// The fields that a request names.
#[derive(Clone, Copy)]
pub(super) struct FieldList<'a> {
    args: Args<'a>,
    /// The position of the first field.
    first: usize,
    count: usize,
    /// The number of arguments for each field: 2 if its value follows it.
    width: usize,
}

impl<'a> FieldList<'a> {
    /// Parses a request without options.
    pub(super) fn after_key(args: Args<'a>) -> Result<Self, CommandError> {
        if !is(&args[2], "FIELDS") {
            return Err(CommandError::text("ERR Mandatory argument FIELDS is missing or not at the right position"));
        }
        let count =
            positive(args.get(3)).ok_or(CommandError::text("ERR Number of fields must be a positive integer"))?;
        if count != args.len() - 4 {
            return Err(CommandError::text("ERR The `numfields` parameter must match the number of arguments"));
        }
        Ok(FieldList { args, first: 4, count, width: 1 })
    }

    /// Parses the arguments from `at` on. `option` gets each other word with the argument after it,
    /// and returns the number of arguments that it takes. `invalid_count` is an error message.
    fn among_options(
        args: Args<'a>,
        mut at: usize,
        width: usize,
        invalid_count: &'static str,
        mut option: impl FnMut(&[u8], Option<&'a [u8]>) -> Result<usize, CommandError>,
    ) -> Result<Self, CommandError> {
        let mut list = None;
        while let Some(word) = args.get(at) {
            if !is(word, "FIELDS") {
                at += option(word, args.get(at + 1))?;
                continue;
            }
            if list.is_some() {
                return Err(CommandError::text("ERR FIELDS keyword specified multiple times"));
            }
            let (first, count) = (at + 2, positive(args.get(at + 1)).ok_or(CommandError::text(invalid_count))?);
            if count > (args.len() - first) / width {
                return Err(CommandError::text("ERR wrong number of arguments"));
            }
            list = Some(FieldList { args, first, count, width });
            at = first + count * width;
        }
        list.ok_or(CommandError::text("ERR missing FIELDS argument"))
    }

    pub(super) fn len(self) -> usize {
        self.count
    }

    pub(super) fn names(self) -> impl Iterator<Item = &'a [u8]> {
        self.places().filter_map(move |at| self.args.get(at))
    }

    /// The fields with their values.
    pub(super) fn pairs(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        self.places().filter_map(move |at| self.args.get(at).zip(self.args.get(at + 1)))
    }

    pub(super) fn positions(self) -> Positions {
        self.places().map(|at| at as u32).collect()
    }

    fn places(self) -> impl Iterator<Item = usize> + use<> {
        (self.first..).step_by(self.width).take(self.count)
    }
}

/// Parses the arguments of HEXPIRE and similar commands after the time.
pub(super) fn parse_conditions(args: Args<'_>) -> Result<(ExpireCondition, FieldList<'_>), CommandError> {
    let mut conditions = ExpireCondition::empty();
    let fields =
        FieldList::among_options(args, 3, 1, "ERR Parameter `numFields` should be greater than 0", |word, _| {
            conditions |= ExpireCondition::of_word(word).ok_or_else(|| unknown(word))?;
            conditions.check().map_err(|_| CommandError::text("ERR Multiple condition flags specified"))?;
            Ok(1)
        })?;
    Ok((conditions, fields))
}

/// The arguments of HGETEX.
pub(super) struct GetOptions<'a> {
    pub(super) lifetime: Lifetime<'a>,
    pub(super) fields: FieldList<'a>,
}

impl<'a> GetOptions<'a> {
    pub(super) fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        let mut lifetime = Lifetime::Unspecified;
        let option = |word: &[u8], next| add_lifetime(&mut lifetime, "PERSIST", word, next);
        let fields = FieldList::among_options(args, 2, 1, INVALID_COUNT, option)?;
        Ok(GetOptions { lifetime, fields })
    }
}

/// The arguments of HSETEX.
pub(super) struct SetOptions<'a> {
    /// True for `XX`, false for `NX`.
    pub(super) key_exists: Option<bool>,
    /// True for `FXX`, false for `FNX`.
    pub(super) fields_exist: Option<bool>,
    pub(super) lifetime: Lifetime<'a>,
    pub(super) fields: FieldList<'a>,
}

impl<'a> SetOptions<'a> {
    pub(super) fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        let (mut key_exists, mut fields_exist, mut lifetime) = (None, None, Lifetime::Unspecified);
        let fields = FieldList::among_options(args, 2, 2, INVALID_COUNT, |word, next| {
            if is(word, "XX") || is(word, "NX") {
                add_condition(&mut key_exists, is(word, "XX"), "XX or NX")
            } else if is(word, "FXX") || is(word, "FNX") {
                add_condition(&mut fields_exist, is(word, "FXX"), "FXX or FNX")
            } else {
                add_lifetime(&mut lifetime, "KEEPTTL", word, next)
            }
        })?;
        Ok(SetOptions { key_exists, fields_exist, lifetime, fields })
    }
}

fn add_condition(condition: &mut Option<bool>, exists: bool, choices: &str) -> Result<usize, CommandError> {
    if condition.replace(exists) == Some(!exists) { Err(only_one_of(choices)) } else { Ok(1) }
}

/// Adds a time, or the option `timeless`. Returns the number of arguments that the option takes.
fn add_lifetime<'a>(
    lifetime: &mut Lifetime<'a>,
    timeless: &str,
    word: &[u8],
    next: Option<&'a [u8]>,
) -> Result<usize, CommandError> {
    if !is(word, timeless) {
        TimeForm::named(word).ok_or_else(|| unknown(word))?;
        next.ok_or(CommandError::text("ERR missing expire time"))?;
    }
    let conflict = || only_one_of(&format!("EX, PX, EXAT, PXAT or {timeless}"));
    let (added, taken) = lifetime.with_option(word, next).ok_or_else(conflict)?;
    *lifetime = added;
    Ok(taken)
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

fn positive(count: Option<&[u8]>) -> Option<usize> {
    usize::try_from(parse_integer(count?)?).ok().filter(|count| *count > 0)
}

fn unknown(word: &[u8]) -> CommandError {
    CommandError::from(format!("ERR unknown argument: {}", String::from_utf8_lossy(word)))
}

fn only_one_of(choices: &str) -> CommandError {
    CommandError::from(format!("ERR Only one of {choices} arguments can be specified"))
}
