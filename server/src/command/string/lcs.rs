//! LCS: the longest common subsequence of two strings.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use forebay_resp::{Args, Reply};
use forebay_store::{Key, Keyspace, StringRef, parse_integer};

use crate::base::error::CommandError;
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Spec};

pub(crate) static TABLE: &[Spec] = &[Spec::new("lcs", -3, Flags::READONLY, Categories::STRING)
    .keys(&[KeySpec::range(KeyUse::RO.union(KeyUse::ACCESS), 1, 1, 1)])
    .load(Load::OnMiss)
    .on_keys(lcs)
    .docs(
        "string",
        "7.0.0",
        "O(N*M), N and M being the lengths of the strings",
        "Finds the longest common subsequence of two strings.",
        "key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
    )];

/// The options of LCS.
#[derive(Default)]
struct Options {
    /// `LEN`: return only the length.
    length: bool,
    /// `IDX`: return the positions of the parts of the subsequence that are contiguous in both
    /// strings.
    positions: bool,
    /// `MINMATCHLEN`: leave out shorter parts.
    shortest_part: usize,
    /// `WITHMATCHLEN`: return the length of each part, too.
    part_lengths: bool,
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Options, CommandError> {
        let mut options = Options::default();
        let mut rest = args.skip(3).iter();
        while let Some(word) = rest.next() {
            match word {
                word if word.eq_ignore_ascii_case(b"LEN") => options.length = true,
                word if word.eq_ignore_ascii_case(b"IDX") => options.positions = true,
                word if word.eq_ignore_ascii_case(b"WITHMATCHLEN") => options.part_lengths = true,
                word if word.eq_ignore_ascii_case(b"MINMATCHLEN") => {
                    let least = rest.next().ok_or(CommandError::Syntax)?;
                    let least = parse_integer(least).ok_or(CommandError::NotAnInteger)?;
                    options.shortest_part = usize::try_from(least).unwrap_or(0);
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        if options.length && options.positions {
            Err(CommandError::text("ERR If you want both the length and indexes, please just use IDX."))
        } else {
            Ok(options)
        }
    }
}

fn lcs(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let left = read(keyspace, &call.keys[0]);
    let right = read(keyspace, &call.keys[1]);
    let (Ok(left), Ok(right)) = (left, right) else {
        return Err(CommandError::text("ERR The specified keys must contain string values"));
    };
    let options = Options::parse(call.args)?;
    let limit = call.node.settings.proto_max_bulk_len.load(Relaxed);
    let lengths = Lengths::compute(&left, &right, limit)?;
    match options {
        Options { positions: true, .. } => write_positions(call.reply, &lengths, &options),
        Options { length: true, .. } => call.reply.integer(lengths.longest() as i64),
        _ => call.reply.bulk(&lengths.subsequence()),
    }
    Ok(())
}

/// Copies the value, because only one value of the keyspace can be borrowed at a time. A missing
/// key counts as an empty string.
fn read(keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Result<Vec<u8>, forebay_store::WrongType> {
    Ok(keyspace.read_string(key)?.map(|value: StringRef<'_>| value.to_vec()).unwrap_or_default())
}

fn write_positions(reply: &mut Reply, lengths: &Lengths<'_>, options: &Options) {
    let parts: Vec<Part> = lengths.parts().filter(|part| part.len() >= options.shortest_part).collect();
    reply.map(2);
    reply.bulk(b"matches");
    reply.array(parts.len());
    for part in parts {
        reply.array(2 + usize::from(options.part_lengths));
        write_range(reply, &part.left);
        write_range(reply, &part.right);
        if options.part_lengths {
            reply.integer(part.len() as i64);
        }
    }
    reply.bulk(b"len");
    reply.integer(lengths.longest() as i64);
}

/// Writes the first and the last position.
fn write_range(reply: &mut Reply, range: &Range<usize>) {
    reply.array(2);
    reply.integer(range.start as i64);
    reply.integer(range.end as i64 - 1);
}

/// The usual table of dynamic programming: for each prefix of `left` and each prefix of `right`,
/// the length of their longest common subsequence.
struct Lengths<'s> {
    left: &'s [u8],
    right: &'s [u8],
    /// A row for each prefix of `left`, with a column for each prefix of `right`. Both begin with
    /// the empty prefix.
    table: Vec<u32>,
}

/// A part of the subsequence that is contiguous in both strings.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Part {
    left: Range<usize>,
    right: Range<usize>,
}

impl Part {
    fn len(&self) -> usize {
        self.left.len()
    }
}

impl<'s> Lengths<'s> {
    /// # Errors
    /// When a string is too long, or the table needs more than `limit` bytes, or more memory than
    /// there is.
    fn compute(left: &'s [u8], right: &'s [u8], limit: usize) -> Result<Lengths<'s>, CommandError> {
        if left.len().max(right.len()) >= LONGEST {
            return Err(CommandError::text("ERR String too long for LCS"));
        }
        let (rows, width) = (left.len() + 1, right.len() + 1);
        let mut table = empty_table(rows, width, limit)?;
        table.resize(rows * width, 0);
        for (row, byte) in left.iter().enumerate() {
            let (above, below) = table[row * width..].split_at_mut(width);
            for (column, other) in right.iter().enumerate() {
                below[column + 1] =
                    if byte == other { above[column] + 1 } else { above[column + 1].max(below[column]) };
            }
        }
        Ok(Lengths { left, right, table })
    }

    /// The length of the subsequence.
    fn longest(&self) -> u32 {
        self.of(self.left.len(), self.right.len())
    }

    fn of(&self, left: usize, right: usize) -> u32 {
        self.table[left * (self.right.len() + 1) + right]
    }

    /// The parts, from the last to the first.
    fn parts(&self) -> impl Iterator<Item = Part> {
        let (mut left, mut right) = (self.left.len(), self.right.len());
        std::iter::from_fn(move || {
            (left, right) = self.end_of_part(left, right)?;
            let length = self.common_suffix(left, right);
            let part = Part { left: left - length..left, right: right - length..right };
            (left, right) = (part.left.start, part.right.start);
            Some(part)
        })
    }

    /// The end of the last part before these positions.
    fn end_of_part(&self, mut left: usize, mut right: usize) -> Option<(usize, usize)> {
        while left > 0 && right > 0 {
            if self.left[left - 1] == self.right[right - 1] {
                return Some((left, right));
            }
            if self.of(left - 1, right) > self.of(left, right - 1) { left -= 1 } else { right -= 1 }
        }
        None
    }

    fn common_suffix(&self, left: usize, right: usize) -> usize {
        let backwards = self.left[..left].iter().rev().zip(self.right[..right].iter().rev());
        backwards.take_while(|(left, right)| left == right).count()
    }

    fn subsequence(&self) -> Vec<u8> {
        let mut parts: Vec<Part> = self.parts().collect();
        parts.reverse();
        parts.into_iter().flat_map(|part| &self.left[part.left]).copied().collect()
    }
}

/// Strings of this length or longer are refused, as in Redis. So the length of every subsequence
/// fits into 32 bits.
const LONGEST: usize = u32::MAX as usize - 1;

/// An empty vector with enough capacity for the table.
fn empty_table(rows: usize, width: usize, limit: usize) -> Result<Vec<u32>, CommandError> {
    const TOO_LARGE: CommandError =
        CommandError::text("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len");
    const NOT_ALLOCATED: CommandError =
        CommandError::text("ERR Insufficient memory, failed allocating transient memory for LCS");
    let cells = rows.checked_mul(width).ok_or(TOO_LARGE)?;
    if cells.checked_mul(size_of::<u32>()).is_none_or(|bytes| bytes > limit) {
        return Err(TOO_LARGE);
    }
    let mut table = Vec::new();
    table.try_reserve_exact(cells).map_err(|_| NOT_ALLOCATED)?;
    Ok(table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn lengths<'s>(left: &'s [u8], right: &'s [u8]) -> Lengths<'s> {
        Lengths::compute(left, right, usize::MAX).unwrap()
    }

    fn is_subsequence(part: &[u8], whole: &[u8]) -> bool {
        let mut rest = whole.iter();
        part.iter().all(|byte| rest.any(|other| other == byte))
    }

    #[test]
    fn parts_are_found_from_the_end() {
        let lengths = lengths(b"ohmytext", b"mynewtext");
        assert_eq!(lengths.subsequence(), b"mytext");
        let parts: Vec<_> = lengths.parts().collect();
        assert_eq!(parts, [Part { left: 4..8, right: 5..9 }, Part { left: 2..4, right: 0..2 }]);
    }

    #[test]
    fn a_table_beyond_the_limit_is_refused() {
        assert!(Lengths::compute(b"abc", b"abc", 64).is_ok());
        assert!(Lengths::compute(b"abc", b"abc", 63).is_err());
    }

    proptest! {
        #[test]
        fn the_subsequence_is_common_and_the_longest(left in "[abc]{0,12}", right in "[abc]{0,12}") {
            let (left, right) = (left.as_bytes(), right.as_bytes());
            let lengths = lengths(left, right);
            let common = lengths.subsequence();
            prop_assert_eq!(common.len(), lengths.longest() as usize);
            prop_assert!(is_subsequence(&common, left) && is_subsequence(&common, right));
            let longest = (0u32..1 << left.len())
                .map(|chosen| (0..left.len()).filter(|at| chosen >> at & 1 == 1).map(|at| left[at]).collect::<Vec<_>>())
                .filter(|chosen| is_subsequence(chosen, right))
                .map(|chosen| chosen.len())
                .max();
            prop_assert_eq!(longest, Some(common.len()));
        }
    }
}
