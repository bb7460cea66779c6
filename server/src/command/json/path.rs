//! Parses paths: JSONPath, which begins with `$`, and the legacy form without it.

use std::cmp::Ordering;

use super::text::Json;
use crate::base::error::CommandError;

/// The most bytes in all paths of a request. A parsed path takes a multiple of its length.
const MAX_BYTES: usize = 128 << 10;

/// The deepest nesting of filters and parentheses, because the parser and the filters recurse.
const MAX_NESTING: usize = 32;

/// These characters and blanks end a name that has no quotes.
const PUNCTUATION: &str = ".[]()*,'\"=!<>&|";

/// Each comparison with the orders for which it holds. `None` stands for values of different types.
/// `<=` precedes `<`, because the first match counts.
const COMPARISONS: [(&str, &[Option<Ordering>]); 6] = [
    ("==", &[Some(Ordering::Equal)]),
    ("!=", &[Some(Ordering::Less), Some(Ordering::Greater), None]),
    ("<=", &[Some(Ordering::Less), Some(Ordering::Equal)]),
    (">=", &[Some(Ordering::Greater), Some(Ordering::Equal)]),
    ("<", &[Some(Ordering::Less)]),
    (">", &[Some(Ordering::Greater)]),
];

pub(super) struct JsonPath<'p> {
    pub(super) text: &'p str,
    /// A legacy path returns its first value, and not an array of all values.
    pub(super) is_legacy: bool,
    pub(super) segments: Vec<Segment>,
}

/// A step from values to some of their children.
pub(super) struct Segment {
    /// `..`: the selectors also apply to all values below.
    pub(super) descends: bool,
    pub(super) selectors: Vec<Selector>,
}

pub(super) enum Selector {
    Name(String),
    All,
    /// A negative index counts from the end.
    Index(i64),
    Slice {
        start: Option<i64>,
        end: Option<i64>,
        step: i64,
    },
    Filter(Filter),
}

pub(super) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Not(Box<Filter>),
    Exists(Operand),
    Compare(Operand, &'static [Option<Ordering>], Operand),
}

pub(super) enum Operand {
    /// A path from `@`, the value that the filter tests.
    Relative(Vec<Segment>),
    /// A path from `$`.
    Absolute(Vec<Segment>),
    /// Valid JSON.
    Literal(String),
}

impl<'p> JsonPath<'p> {
    pub(super) fn parse(text: &'p [u8]) -> Result<JsonPath<'p>, CommandError> {
        check_length(text.len())?;
        let text =
            std::str::from_utf8(text).map_err(|_| CommandError::text("SYNTAXERR Invalid JSON path: not UTF-8"))?;
        let mut parser = Parser { text, rest: text, nesting: 0 };
        let is_legacy = !parser.take("$");
        let mut segments = Vec::new();
        if is_legacy && !text.starts_with(['.', '[']) {
            segments.push(Segment { descends: false, selectors: vec![parser.bare_selector()?] });
        }
        if text != "." {
            segments.extend(parser.segments()?);
            if !parser.rest.is_empty() {
                return Err(parser.expected("'.' or '['"));
            }
        }
        Ok(JsonPath { text, is_legacy, segments })
    }

    pub(super) fn parse_all(texts: &[&'p [u8]]) -> Result<Vec<JsonPath<'p>>, CommandError> {
        check_length(texts.iter().map(|text| text.len()).sum())?;
        texts.iter().map(|text| JsonPath::parse(text)).collect()
    }
}

fn check_length(bytes: usize) -> Result<(), CommandError> {
    if bytes > MAX_BYTES {
        return Err(format!("LIMIT the paths of a request may have {MAX_BYTES} bytes").into());
    }
    Ok(())
}

struct Parser<'p> {
    text: &'p str,
    rest: &'p str,
    nesting: usize,
}

impl<'p> Parser<'p> {
    fn segments(&mut self) -> Result<Vec<Segment>, CommandError> {
        let mut segments = Vec::new();
        while self.rest.starts_with(['.', '[']) {
            let descends = self.take("..");
            if !descends {
                self.take(".");
            }
            let selectors = if self.take("[") { self.bracketed()? } else { vec![self.bare_selector()?] };
            segments.push(Segment { descends, selectors });
        }
        Ok(segments)
    }

    /// The selector after a dot.
    fn bare_selector(&mut self) -> Result<Selector, CommandError> {
        if self.take("*") {
            return Ok(Selector::All);
        }
        match self.take_while(|letter| !letter.is_whitespace() && !PUNCTUATION.contains(letter)) {
            "" => Err(self.expected("a name")),
            name => Ok(Selector::Name(name.to_owned())),
        }
    }

    /// The selectors after `[`.
    fn bracketed(&mut self) -> Result<Vec<Selector>, CommandError> {
        let selectors = self.separated(",", Self::selector)?;
        if self.token("]") { Ok(selectors) } else { Err(self.expected("']'")) }
    }

    fn selector(&mut self) -> Result<Selector, CommandError> {
        if self.token("*") {
            Ok(Selector::All)
        } else if self.token("?") {
            self.filter().map(Selector::Filter)
        } else if self.rest.starts_with(['\'', '"']) {
            self.quoted().map(Selector::Name)
        } else {
            self.index_or_slice()
        }
    }

    fn index_or_slice(&mut self) -> Result<Selector, CommandError> {
        let start = self.integer()?;
        if !self.token(":") {
            return start.map(Selector::Index).ok_or_else(|| self.expected("an index, a name in quotes, '*' or '?'"));
        }
        let end = self.integer()?;
        let step = if self.token(":") { self.integer()? } else { None };
        match step.unwrap_or(1) {
            0 => Err(self.expected("a step other than 0")),
            step => Ok(Selector::Slice { start, end, step }),
        }
    }

    fn integer(&mut self) -> Result<Option<i64>, CommandError> {
        self.skip_blanks();
        match self.take_while(|letter| letter.is_ascii_digit() || matches!(letter, '+' | '-')) {
            "" => Ok(None),
            digits => digits.parse().map(Some).map_err(|_| self.expected("an integer of 64 bits")),
        }
    }

    /// A string in single or double quotes, with the escapes of JSON and `\'`.
    fn quoted(&mut self) -> Result<String, CommandError> {
        let (mut letters, mut json) = (self.rest.chars(), String::from('"'));
        let quote = letters.next();
        loop {
            match letters.next() {
                None => return Err(self.expected("a string with a closing quote")),
                closing if closing == quote => break,
                Some('"') => json.push_str("\\\""),
                Some('\\') => match letters.next() {
                    Some('\'') => json.push('\''),
                    escaped => json.extend(std::iter::once('\\').chain(escaped)),
                },
                Some(letter) => json.push(letter),
            }
        }
        json.push('"');
        let content = serde_json::from_str(&json).map_err(|_| self.expected("a string with valid escapes"))?;
        self.rest = letters.as_str();
        Ok(content)
    }

    fn filter(&mut self) -> Result<Filter, CommandError> {
        if self.nesting == MAX_NESTING {
            return Err(format!("LIMIT filters and parentheses may be nested {MAX_NESTING} levels deep").into());
        }
        self.nesting += 1;
        let alternatives = self.separated("||", |parser| parser.separated("&&", Self::condition).map(Filter::All))?;
        self.nesting -= 1;
        Ok(Filter::Any(alternatives))
    }

    fn condition(&mut self) -> Result<Filter, CommandError> {
        let is_negated = self.token("!");
        let filter = if self.token("(") { self.parenthesized()? } else { self.comparison()? };
        Ok(if is_negated { Filter::Not(Box::new(filter)) } else { filter })
    }

    fn parenthesized(&mut self) -> Result<Filter, CommandError> {
        let filter = self.filter()?;
        if self.token(")") { Ok(filter) } else { Err(self.expected("')', '&&', '||' or a comparison")) }
    }

    /// A comparison, or a path that must exist.
    fn comparison(&mut self) -> Result<Filter, CommandError> {
        let left = self.operand()?;
        match (COMPARISONS.iter().find(|(sign, _)| self.token(sign)), left) {
            (Some((_, orders)), left) => Ok(Filter::Compare(left, orders, self.operand()?)),
            (None, Operand::Literal(_)) => Err(self.expected("a comparison")),
            (None, path) => Ok(Filter::Exists(path)),
        }
    }

    fn operand(&mut self) -> Result<Operand, CommandError> {
        if self.token("@") {
            self.segments().map(Operand::Relative)
        } else if self.token("$") {
            self.segments().map(Operand::Absolute)
        } else if self.rest.starts_with(['\'', '"']) {
            Ok(Operand::Literal(serde_json::Value::from(self.quoted()?).to_string()))
        } else {
            let word = self.take_while(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '+' | '-' | '.'));
            let literal = Json::parse(word.as_bytes()).map_err(|_| self.expected("'@', '$' or a value"))?;
            Ok(Operand::Literal(literal.text().to_owned()))
        }
    }

    /// One or more items.
    fn separated<T>(
        &mut self,
        separator: &str,
        item: fn(&mut Self) -> Result<T, CommandError>,
    ) -> Result<Vec<T>, CommandError> {
        let mut items = vec![item(self)?];
        while self.token(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// As [`Self::take`], after any blanks.
    fn token(&mut self, token: &str) -> bool {
        self.skip_blanks();
        self.take(token)
    }

    fn skip_blanks(&mut self) {
        self.rest = self.rest.trim_start();
    }

    /// Moves past `prefix`. False if the rest does not begin with it.
    fn take(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, belongs: fn(char) -> bool) -> &'p str {
        let taken;
        (taken, self.rest) = self.rest.split_at(self.rest.find(|letter| !belongs(letter)).unwrap_or(self.rest.len()));
        taken
    }

    fn expected(&self, wanted: &str) -> CommandError {
        format!("SYNTAXERR Invalid JSON path: expected {wanted} after {} bytes", self.text.len() - self.rest.len())
            .into()
    }
}
