//! LPOS and LREM: find the elements of a list that equal a given one.

use forebay_store::Keyspace;

use crate::base::error::CommandError;
use crate::command::call::Call;

/// The options of LPOS.
struct Search {
    /// True if the search begins at the end of the list.
    from_back: bool,
    /// The number of matches to leave out.
    skipped: usize,
    /// `None` if the client wants one position, which is not in an array.
    count: Option<usize>,
    /// The number of elements to compare.
    most: usize,
}

impl Search {
    fn parse(call: &Call<'_>) -> Result<Search, CommandError> {
        let mut search = Search { from_back: false, skipped: 0, count: None, most: usize::MAX };
        for at in (3..call.args.len()).step_by(2) {
            let value = at + 1;
            if value == call.args.len() {
                return Err(CommandError::Syntax);
            } else if call.is(at, "RANK") {
                let rank = call.integer_within(value, -i64::MAX..=i64::MAX)?;
                let Some(skipped) = rank.unsigned_abs().checked_sub(1) else { return Err(zero_rank()) };
                (search.from_back, search.skipped) = (rank < 0, skipped as usize);
            } else if call.is(at, "COUNT") {
                search.count = Some(call.count(value, "ERR COUNT can't be negative")?);
            } else if call.is(at, "MAXLEN") {
                search.most = match call.count(value, "ERR MAXLEN can't be negative")? {
                    0 => usize::MAX,
                    most => most,
                };
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(search)
    }
}

fn zero_rank() -> CommandError {
    CommandError::text(
        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from \
         the end of the list",
    )
}

pub(super) fn lpos(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let search = Search::parse(call)?;
    let wanted = call.arg(2);
    let list = keyspace.read_list(&call.keys[0])?;
    // A count of 0 stands for all matches.
    let count = match search.count {
        None => 1,
        Some(0) => usize::MAX,
        Some(count) => count,
    };
    let find = |elements: &mut dyn Iterator<Item = (usize, &[u8])>| -> Vec<usize> {
        let equal = elements.take(search.most).filter(|(_, element)| *element == wanted);
        equal.map(|(at, _)| at).skip(search.skipped).take(count).collect()
    };
    let found = match list {
        None => Vec::new(),
        Some(list) if search.from_back => find(&mut (0..list.len()).rev().zip(list.iter().rev())),
        Some(list) => find(&mut list.iter().enumerate()),
    };
    match (search.count, found.first()) {
        (None, None) => call.reply.null(),
        (None, Some(at)) => call.reply.integer(*at as i64),
        (Some(_), _) => {
            call.reply.array(found.len());
            found.iter().for_each(|at| call.reply.integer(*at as i64));
        }
    }
    Ok(())
}

pub(super) fn lrem(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let count = call.integer(2)?;
    let wanted = call.arg(3);
    // A count of 0 stands for all matches.
    let most = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let removed = keyspace.update_list(&call.keys[0], false, |list| {
        let elements = list.as_ref();
        // In descending order, so that a removal does not change the positions of the others.
        let found: Vec<usize> = match count {
            ..0 => {
                let elements = (0..elements.len()).rev().zip(elements.iter().rev());
                elements.filter(|(_, element)| *element == wanted).map(|(at, _)| at).take(most).collect()
            }
            _ => {
                let matches = elements.iter().enumerate().filter(|(_, element)| *element == wanted);
                let mut found: Vec<usize> = matches.map(|(at, _)| at).take(most).collect();
                found.reverse();
                found
            }
        };
        found.iter().for_each(|at| list.remove(*at..*at + 1));
        found.len()
    })?;
    call.reply.integer(removed.unwrap_or(0) as i64);
    Ok(())
}
