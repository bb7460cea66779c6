//! Key specifications ([`KeySpec`]), which find the keys of a command among its arguments.

use forebay_resp::Args;

use super::Positions;

/// A key specification: finds a series of keys among the arguments.
#[derive(Debug, Clone, Copy)]
pub struct KeySpec {
    pub uses: KeyUse,
    pub begin: Begin,
    pub find: Find,
    /// A note that `COMMAND` returns where the flags alone would mislead.
    pub notes: Option<&'static str>,
}

/// The argument at which a series of keys begins.
#[derive(Debug, Clone, Copy)]
pub enum Begin {
    /// At this argument. The command's name is argument 0.
    Index(u16),
    /// At the argument that this function finds, if any. `COMMAND` returns the type `unknown`, so
    /// clients ask `COMMAND GETKEYS`.
    Search(fn(Args<'_>) -> Option<usize>),
    /// After a keyword, which clients look for from argument `from` on. The server calls `search`,
    /// because the value of an option can equal the keyword.
    Keyword { word: &'static str, from: u16, search: fn(Args<'_>) -> Option<usize> },
}

/// The extent of a series of keys.
#[derive(Debug, Clone, Copy)]
pub enum Find {
    /// The last key is `last` arguments after the first one. A negative `last` counts from the end,
    /// where -1 is the last argument. Every `step`-th argument is a key. With a `limit` of 2, only
    /// the first half of these arguments are keys.
    Range { last: i16, step: u16, limit: u16 },
    /// Argument `at` has the number of keys, which begin at argument `first`. Both are relative to
    /// [`Begin`].
    Count { at: u16, first: u16, step: u16 },
}

bitflags::bitflags! {
    /// How a command uses the keys of one key specification.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct KeyUse: u16 {
        const RO = 1 << 0;
        const RW = 1 << 1;
        const OW = 1 << 2;
        const RM = 1 << 3;
        const ACCESS = 1 << 4;
        const UPDATE = 1 << 5;
        const INSERT = 1 << 6;
        const DELETE = 1 << 7;
        const NOT_KEY = 1 << 8;
        const INCOMPLETE = 1 << 9;
        const VARIABLE_FLAGS = 1 << 10;
    }
}

impl KeySpec {
    /// One key, right after the name.
    pub const fn one(uses: KeyUse) -> KeySpec {
        KeySpec::at(uses, 1)
    }

    /// One key, at argument `at`.
    pub const fn at(uses: KeyUse, at: u16) -> KeySpec {
        KeySpec::range(uses, at, 0, 1)
    }

    /// Every `step`-th argument from `first` to `last`, which is relative to the first key, or to
    /// the end if it is negative.
    pub const fn range(uses: KeyUse, first: u16, last: i16, step: u16) -> KeySpec {
        KeySpec { uses, begin: Begin::Index(first), find: Find::Range { last, step, limit: 0 }, notes: None }
    }

    /// `numkeys key [key …]`, with the number at argument `at`.
    pub const fn counted(uses: KeyUse, at: u16) -> KeySpec {
        KeySpec { uses, begin: Begin::Index(at), find: Find::Count { at: 0, first: 1, step: 1 }, notes: None }
    }

    /// Adds a note.
    pub const fn noted(mut self, notes: &'static str) -> KeySpec {
        self.notes = Some(notes);
        self
    }

    /// The first key, the last key and the step, if the keys are at fixed positions.
    pub(super) fn legacy_range(&self) -> Option<(i64, i64, i64)> {
        let (Begin::Index(first), Find::Range { last, step, .. }) = (self.begin, self.find) else {
            return None;
        };
        let (first, last) = (i64::from(first), i64::from(last));
        Some((first, if last >= 0 { first + last } else { last }, i64::from(step)))
    }

    /// Adds the positions of the keys. A number of keys must be at least `least`.
    pub(super) fn collect(
        &self,
        args: Args<'_>,
        least: usize,
        positions: &mut Positions,
    ) -> Result<(), InvalidKeyCount> {
        let Some(begin) = self.begin.resolve(args) else {
            return Ok(());
        };
        match self.find {
            Find::Range { limit: limit @ 2.., .. } => {
                positions.extend((begin as u32..).take((args.len() - begin) / usize::from(limit)));
                Ok(())
            }
            Find::Range { last, step, .. } => {
                let end = match last {
                    0.. => begin + last as usize,
                    negative => args.len().saturating_sub(usize::from(negative.unsigned_abs())),
                };
                let end = end.min(args.len().saturating_sub(1));
                positions.extend((begin..=end).step_by(usize::from(step)).map(|at| at as u32));
                Ok(())
            }
            Find::Count { at, first, step } => {
                let count = args
                    .get(begin + usize::from(at))
                    .and_then(forebay_store::parse_integer)
                    .and_then(|count| usize::try_from(count).ok())
                    .filter(|&count| count >= least)
                    .ok_or(InvalidKeyCount)?;
                let first = begin + usize::from(first);
                let available = args.len().saturating_sub(first).div_ceil(usize::from(step));
                if count > available {
                    return Err(InvalidKeyCount);
                }
                positions.extend((0..count).map(|n| (first + n * usize::from(step)) as u32));
                Ok(())
            }
        }
    }
}

/// The argument with the number of keys is not a positive number, or exceeds the arguments that
/// follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidKeyCount;

impl Begin {
    fn resolve(self, args: Args<'_>) -> Option<usize> {
        match self {
            Begin::Index(index) => Some(usize::from(index)).filter(|&index| index < args.len()),
            Begin::Search(search) | Begin::Keyword { search, .. } => search(args),
        }
    }
}
