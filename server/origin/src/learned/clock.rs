//! Finds the comparisons of columns with the clock, as in `expires > $2` or `published <= now()`.
//!
//! The time is left out of such a query's key. A load uses Postgres' clock instead, and also finds
//! the interval around it in which the result is the same.
//!
//! **Invariant.** *For the rows of the load's snapshot, the result is the same at all times within
//! the interval.*
//!
//! 1. The time occurs only in comparisons with a column, and only AND, OR and NOT stand between
//!    such a comparison and its WHERE.
//! 2. If each comparison takes the value that favours a row, the WHERE selects all rows that it
//!    selects at any time.
//! 3. The interval contains none of the compared values of these rows. So each WHERE selects the
//!    same rows throughout.
//! 4. Derived rules assume nothing about the time. So a change that matters at any time removes
//!    the key.

use std::ops::Range;

use super::tokens::{Token, TokenKind};

/// An interval begins at most this long before its load. Later requests have later times.
const LONGEST_PAST: &str = "'1 minute'::pg_catalog.interval";

/// The deepest nesting of parentheses around a comparison, because the stack is limited.
const MAX_DEPTH: usize = 32;

/// The words that end a FROM or a WHERE. All are reserved.
const ENDS_OF_CLAUSE: &str = "where group having window order limit offset fetch for union intersect except";

/// The comparisons in a text that may be with the clock.
pub struct ClockComparisons<'t> {
    tokens: &'t [Token<'t>],
    selects: Vec<Select>,
}

/// A SELECT with such comparisons. Its ranges are places of tokens.
struct Select {
    from: Range<usize>,
    condition: Range<usize>,
    comparisons: Vec<Comparison>,
}

struct Comparison {
    whole: Range<usize>,
    columns: Vec<Range<usize>>,
    time: Range<usize>,
    /// The index of the parameter. `None` for `now()`.
    parameter: Option<usize>,
    /// True within an odd number of NOTs.
    is_negated: bool,
}

impl<'t> ClockComparisons<'t> {
    pub fn of(tokens: &'t [Token<'t>]) -> ClockComparisons<'t> {
        let mut found = ClockComparisons { tokens, selects: Vec::new() };
        // A CTE can have the name of a table, so its readers mean something else on their own.
        let has_cte = tokens.windows(2).any(|pair| pair[0].is("with") && !pair[1].is("time"));
        if !has_cte {
            let starts = (0..tokens.len()).filter(|at| found.is_keyword(*at, "select"));
            found.selects = starts.filter_map(|at| found.select_at(at)).collect();
        }
        found
    }

    /// The indexes of the parameters that occur only in these comparisons, in ascending order.
    pub fn parameters(&self) -> Vec<usize> {
        let mut compared = Vec::from_iter(self.all().filter_map(|comparison| comparison.parameter));
        compared.sort_unstable();
        let uses = |index| self.tokens.iter().filter(|token| token.parameter() == Some(index)).count();
        compared.chunk_by(PartialEq::eq).filter(|same| same.len() == uses(same[0])).map(|same| same[0]).collect()
    }

    /// The text with the placeholder of this number for each compared `now()`. `None` if it has none.
    pub fn with_parameter_for_now(&self, number: usize) -> Option<String> {
        let calls = self.all().filter(|comparison| comparison.parameter.is_none());
        let mut calls = Vec::from_iter(calls.map(|call| (call.time.clone(), format!("${number}::timestamptz"))));
        calls.sort_by_key(|(place, _)| place.start);
        (!calls.is_empty()).then(|| self.text(0..self.tokens.len(), &calls))
    }

    /// Three expressions: the clock, and the start and the end of the interval, each in the binary
    /// format. `clocks` has the parameters that stand for the clock, and `of` is their type.
    pub(crate) fn interval(&self, clocks: &[usize], of: ClockType) -> Option<[String; 3]> {
        let parameters = self.parameters();
        clocks.iter().all(|clock| parameters.contains(clock)).then_some(())?;
        let (now, name) = (of.now(), of.name());
        let earliest = format!("({now} OPERATOR(pg_catalog.-) {LONGEST_PAST})");
        let (mut starts, mut ends) = (earliest.clone(), format!("'infinity'::pg_catalog.{name}"));
        for select in &self.selects {
            let timed = || select.comparisons.iter().filter(|it| it.parameter.is_some_and(|it| clocks.contains(&it)));
            let favoured = Vec::from_iter(timed().map(|it| (it.whole.clone(), (!it.is_negated).to_string())));
            let (from, condition) =
                (self.text(select.from.clone(), &[]), self.text(select.condition.clone(), &favoured));
            for column in timed().flat_map(|comparison| &comparison.columns) {
                let column = self.text(column.clone(), &[]);
                let (value, is) =
                    (of.value_of(&column), |how, time| format!("{column} OPERATOR(pg_catalog.{how}) {time}"));
                let rows = format!("{from} WHERE ({condition}) AND");
                starts +=
                    &format!(", (SELECT pg_catalog.max({value}) {rows} {} AND {})", is(">", &*earliest), is("<=", now));
                ends += &format!(", (SELECT pg_catalog.min({value}) {rows} {})", is(">", now));
            }
        }
        Some(
            [now.to_owned(), format!("GREATEST({starts})"), format!("LEAST({ends})")]
                .map(|time| format!("pg_catalog.{name}_send({time})")),
        )
    }

    fn all(&self) -> impl Iterator<Item = &Comparison> {
        self.selects.iter().flat_map(|select| &select.comparisons)
    }

    fn select_at(&self, start: usize) -> Option<Select> {
        let level = self.top_level(start + 1..self.tokens.len());
        let mut clauses = level.iter().copied().filter(|at| {
            self.is_keyword(*at, ENDS_OF_CLAUSE) || self.is_keyword(*at, "from") && !self.tokens[at - 1].is("distinct")
        });
        let from = clauses.next().filter(|at| self.tokens[*at].is("from"))?;
        let keyword = clauses.next().filter(|at| self.tokens[*at].is("where"))?;
        let condition = keyword + 1..clauses.next().or(level.last().map(|last| last + 1))?;
        let mut comparisons = Vec::new();
        self.search(condition.clone(), false, 0, &mut comparisons);
        (!comparisons.is_empty()).then_some(Select { from: from..keyword, condition, comparisons })
    }

    /// Adds the comparisons in a condition, in the order of the text.
    fn search(&self, condition: Range<usize>, is_negated: bool, depth: usize, found: &mut Vec<Comparison>) {
        for mut operand in self.operands(condition) {
            let mut is_negated = is_negated;
            while !operand.is_empty() && self.tokens[operand.start].is("not") {
                (operand.start, is_negated) = (operand.start + 1, !is_negated);
            }
            match self.inside(&operand) {
                Some(inner) if self.tokens[inner.start].is_among("select values table") || depth == MAX_DEPTH => {}
                Some(inner) => self.search(inner, is_negated, depth + 1, found),
                None => found.extend(self.comparison(operand, is_negated)),
            }
        }
    }

    /// The parts of a condition between its ANDs and ORs.
    fn operands(&self, condition: Range<usize>) -> Vec<Range<usize>> {
        let (mut operands, mut start, mut open_betweens) = (Vec::new(), condition.start, 0);
        for at in self.top_level(condition.clone()) {
            if self.is_keyword(at, "between") {
                open_betweens += 1;
            } else if self.is_keyword(at, "and") && open_betweens > 0 {
                open_betweens -= 1;
            } else if self.is_keyword(at, "and or") {
                operands.push(std::mem::replace(&mut start, at + 1)..at);
            }
        }
        operands.push(start..condition.end);
        operands
    }

    fn comparison(&self, whole: Range<usize>, is_negated: bool) -> Option<Comparison> {
        let is_sign = |at: &usize| {
            matches!(self.tokens[*at].text, "<" | "<=" | ">" | ">=") || self.is_keyword(*at, "between and")
        };
        let (time, columns) = match Vec::from_iter(self.top_level(whole.clone()).into_iter().filter(is_sign))[..] {
            [sign] if self.tokens[sign].kind == TokenKind::Operator => {
                let (left, right) = (whole.start..sign, sign + 1..whole.end);
                if self.is_column(&left) { (right, vec![left]) } else { (left, vec![right]) }
            }
            [between, and] if self.tokens[between].is("between") && self.tokens[and].is("and") => {
                (whole.start..between, vec![between + 1..and, and + 1..whole.end])
            }
            _ => return None,
        };
        columns.iter().all(|column| self.is_column(column)).then_some(())?;
        let parameter = if is_now(&self.tokens[time.clone()]) { None } else { Some(self.parameter_in(time.clone())?) };
        Some(Comparison { whole, columns, time, parameter, is_negated })
    }

    fn is_column(&self, place: &Range<usize>) -> bool {
        let is_name = |token: &Token<'_>| token.is_name() && !token.is_among("current_timestamp null");
        self.tokens[place.clone()].split(|token| token.is(".")).all(|part| matches!(part, [name] if is_name(name)))
    }

    /// The index of a parameter whose casts all name one type of time.
    fn parameter_in(&self, mut place: Range<usize>) -> Option<usize> {
        let mut named = None;
        for _ in 0..MAX_DEPTH {
            if let Some(inner) = self.inside(&place) {
                place = inner;
                continue;
            }
            let Some(cast) = self.top_level(place.clone()).into_iter().rfind(|at| self.tokens[*at].is("::")) else {
                return self.tokens.get(place.start)?.parameter().filter(|_| place.len() == 1);
            };
            let of = ClockType::named(&self.text(cast + 1..place.end, &[]))?;
            (*named.get_or_insert(of) == of).then_some(())?;
            place.end = cast;
        }
        None
    }

    /// The tokens between the parentheses, if one pair encloses all.
    fn inside(&self, place: &Range<usize>) -> Option<Range<usize>> {
        let is_enclosed = place.len() > 2 && self.tokens[place.start].is("(");
        (is_enclosed && self.top_level(place.clone()) == [place.start, place.end - 1])
            .then(|| place.start + 1..place.end - 1)
    }

    /// The places outside parentheses, brackets and CASE, up to the end of the enclosing ones.
    fn top_level(&self, place: Range<usize>) -> Vec<usize> {
        let (mut level, mut depth) = (Vec::new(), 0_usize);
        for at in place {
            if matches!(self.tokens[at].text, ")" | "]") || self.is_keyword(at, "end") {
                let Some(outer) = depth.checked_sub(1) else { break };
                depth = outer;
            }
            level.extend((depth == 0).then_some(at));
            depth += usize::from(matches!(self.tokens[at].text, "(" | "[") || self.is_keyword(at, "case"));
        }
        level
    }

    /// Any word can be a name after a dot or after AS.
    fn is_keyword(&self, at: usize, words: &str) -> bool {
        self.tokens[at].is_among(words) && self.tokens[..at].last().is_none_or(|it| !it.is(".") && !it.is("as"))
    }

    /// `replacements` must be in the order of the text.
    fn text(&self, place: Range<usize>, replacements: &[(Range<usize>, String)]) -> String {
        let (mut text, mut at, mut replacements) = (String::new(), place.start, replacements.iter().peekable());
        while at < place.end {
            if let Some((replaced, new)) = replacements.next_if(|(replaced, _)| replaced.start == at) {
                text.extend([" ", new, " "]);
                at = replaced.end;
                continue;
            }
            text.extend([if self.tokens[at].is_spaced && at > place.start { " " } else { "" }, self.tokens[at].text]);
            at += 1;
        }
        text
    }
}

fn is_now(tokens: &[Token<'_>]) -> bool {
    match tokens {
        [word] => word.is("current_timestamp"),
        [name, open, close] => name.is_among("now transaction_timestamp") && open.is("(") && close.is(")"),
        _ => false,
    }
}

/// The type of a parameter that stands for the clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockType {
    Timestamptz,
    /// A load takes the time in UTC, as ORMs do.
    Timestamp,
}

impl ClockType {
    pub(crate) fn named(name: &str) -> Option<ClockType> {
        match &*name.to_ascii_lowercase() {
            "timestamptz" | "timestamp with time zone" => Some(ClockType::Timestamptz),
            "timestamp" | "timestamp without time zone" => Some(ClockType::Timestamp),
            _ => None,
        }
    }

    pub(crate) fn now(self) -> &'static str {
        match self {
            ClockType::Timestamptz => "pg_catalog.now()",
            ClockType::Timestamp => "pg_catalog.timezone('UTC', pg_catalog.now())",
        }
    }

    fn name(self) -> &'static str {
        match self {
            ClockType::Timestamptz => "timestamptz",
            ClockType::Timestamp => "timestamp",
        }
    }

    /// The value with which Postgres compares the time. For a `timestamp` and a column with a time
    /// zone, it converts the time instead, and then refuses the interval's `timestamp_send`.
    fn value_of(self, column: &str) -> String {
        match self {
            ClockType::Timestamptz => format!("{column}::pg_catalog.timestamptz"),
            ClockType::Timestamp => column.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests;
