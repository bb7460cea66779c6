//! Finds the parameters of a statement in `pg_stat_statements` that may be constants of the
//! application. A client must not choose the value in `status = 'published'`.

use std::collections::{BTreeMap, BTreeSet};

use forebay_origin::internals::Query;

use super::statistics::TableUsage;
use super::words::Words;

/// The parameters that only the user can hand to clients. The others were sent as parameters, name
/// a row among many, or choose a page.
pub(super) fn undecided<'t>(
    query: &Query,
    words: &Words,
    subjects: &BTreeMap<usize, String>,
    tables: impl Iterator<Item = &'t TableUsage> + Clone,
) -> BTreeSet<usize> {
    let identifies_rows = |column: &String| {
        let mut verdicts = tables.clone().filter_map(|table| table.identifies_rows(column)).peekable();
        verdicts.peek().is_some() && verdicts.all(|identifies| identifies)
    };
    let is_open = |number: &usize| {
        words.is_of_page(*number) || words.is_matched(*number) && subjects.get(number).is_some_and(identifies_rows)
    };
    let sent = surely_sent(&Vec::from_iter(query.occurrences()));
    query.used().into_iter().filter(|number| *number > sent && !is_open(number)).collect()
}

/// The highest parameter that cannot be a constant. Postgres numbers the constants after the
/// application's own parameters, in the order of the text, and uses each number once.
fn surely_sent(occurrences: &[usize]) -> usize {
    let is_out_of_turn = |(at, number): &(usize, &usize)| occurrences[..*at].iter().any(|earlier| earlier >= *number);
    occurrences.iter().enumerate().filter(is_out_of_turn).map(|(_, number)| *number).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_or_overtaken_number_is_surely_a_parameter() {
        assert_eq!([&[1, 2, 3][..], &[3, 1, 2, 4], &[1, 2, 2, 3], &[]].map(surely_sent), [0, 2, 2, 0]);
    }
}
