//! Finds and replaces the placeholders `$1`, `$2` … of a query.
//!
//! It skips string literals, quoted identifiers, dollar quotes and comments, as PostgreSQL's manual
//! describes them in "Lexical Structure". A query with an unclosed quote or `/*` is refused.

use std::ops::Range;

use crate::config::look_alike::LookAlike;

/// A query and the positions of its placeholders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    /// The text without a semicolon, blanks and comments at the end.
    text: String,
    placeholders: Vec<(Range<usize>, usize)>,
}

/// The error of a text that is not a single query.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    #[error("it is empty")]
    Empty,
    #[error("the {what} that begins at character {position} has no end")]
    Unclosed { what: &'static str, position: usize },
    #[error("there is more than one statement")]
    Several,
    #[error("`{0}` is not a parameter")]
    BadPlaceholder(String),
    #[error("it mixes `@{0}` with other placeholders: use one kind, or write abs({0})")]
    MixedPlaceholders(String),
    #[error(
        "groups run without its SET: remove it, and put the setting into --origin, as in ?options=-csearch_path=shop"
    )]
    Setting,
}

impl Query {
    /// Parses a query.
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        let mut scanner = Scanner { text, at: 0 };
        let mut placeholders = Vec::new();
        let mut end = 0;
        let mut ended = false;
        while let Some(piece) = scanner.next_piece()? {
            match piece.kind {
                Kind::Blank => continue,
                Kind::Semicolon => {
                    ended = true;
                    continue;
                }
                _ if ended => return Err(QueryError::Several),
                Kind::Placeholder(number) => placeholders.push((piece.range.clone(), number)),
                Kind::Other => {}
            }
            end = piece.range.end;
        }
        if end == 0 {
            return Err(QueryError::Empty);
        }
        Ok(Query { text: text[..end].to_owned(), placeholders })
    }

    /// The names, strings and placeholders of the query, and each other character, without blanks
    /// and comments.
    pub fn tokens(&self) -> Vec<&str> {
        let mut scanner = Scanner { text: &self.text, at: 0 };
        // There is no error, because the text was parsed before.
        let pieces = std::iter::from_fn(|| scanner.next_piece().ok().flatten());
        pieces.filter(|piece| !matches!(piece.kind, Kind::Blank)).map(|piece| &self.text[piece.range]).collect()
    }

    /// True if the first word is `keyword`.
    pub fn begins_with(&self, keyword: &str) -> bool {
        self.tokens().first().is_some_and(|first| first.eq_ignore_ascii_case(keyword))
    }

    /// The highest number of a placeholder. 0 without placeholders.
    pub fn highest(&self) -> usize {
        self.placeholders.iter().map(|(_, number)| *number).max().unwrap_or(0)
    }

    /// The number of each placeholder, in the order of the text.
    pub fn occurrences(&self) -> impl Iterator<Item = usize> {
        self.placeholders.iter().map(|(_, number)| *number)
    }

    /// As [`Self::occurrences`], each with the number of characters before it.
    pub(crate) fn positions(&self) -> impl Iterator<Item = (usize, usize)> {
        self.placeholders.iter().map(|(range, number)| (*number, self.text[..range.start].chars().count()))
    }

    /// The numbers of the placeholders, ascending and without repetitions.
    pub fn used(&self) -> Vec<usize> {
        let mut numbers: Vec<usize> = self.occurrences().collect();
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    /// The query on one line, with one space for each sequence of blanks, line ends and comments.
    /// Strings and quoted names stay as they are, even if they contain line ends.
    pub fn on_one_line(&self) -> String {
        let mut line = String::with_capacity(self.text.len());
        let mut scanner = Scanner { text: &self.text, at: 0 };
        // There is no error, because the text was parsed before.
        while let Ok(Some(piece)) = scanner.next_piece() {
            match piece.kind {
                Kind::Blank if line.ends_with(' ') => {}
                Kind::Blank => line.push(' '),
                _ => line.push_str(&self.text[piece.range]),
            }
        }
        line
    }

    /// Replaces each placeholder by the result of `with` for its number.
    pub fn replace(&self, mut with: impl FnMut(usize) -> String) -> String {
        let mut replaced = String::with_capacity(self.text.len() + 16 * self.placeholders.len());
        let mut from = 0;
        for (range, number) in &self.placeholders {
            replaced.push_str(&self.text[from..range.start]);
            replaced.push_str(&with(*number));
            from = range.end;
        }
        replaced.push_str(&self.text[from..]);
        replaced
    }
}

/// As [`Query::tokens`], for any number of statements, and with their blanks and comments.
pub fn pieces(text: &str) -> Result<Vec<&str>, QueryError> {
    let mut scanner = Scanner { text, at: 0 };
    std::iter::from_fn(|| scanner.next_piece().transpose()).map(|piece| Ok(&text[piece?.range])).collect()
}

/// True for one of the [`pieces`] that is white space or a comment.
pub fn is_blank(piece: &str) -> bool {
    piece.trim().is_empty() || piece.starts_with("--") || piece.starts_with("/*")
}

/// The first [`LookAlike`], such as a curly quote, outside of strings, quoted names and comments.
pub(crate) fn look_alike_in_sql(text: &str) -> Option<LookAlike> {
    let mut scanner = Scanner { text, at: 0 };
    while let Ok(Some(piece)) = scanner.next_piece() {
        if let Some(found) = text[piece.range].chars().next().and_then(LookAlike::of) {
            return Some(found);
        }
    }
    None
}

struct Scanner<'t> {
    text: &'t str,
    at: usize,
}

struct Piece {
    range: Range<usize>,
    kind: Kind,
}

enum Kind {
    Blank,
    Semicolon,
    Placeholder(usize),
    Other,
}

impl Scanner<'_> {
    fn next_piece(&mut self) -> Result<Option<Piece>, QueryError> {
        let start = self.at;
        let rest = &self.text[start..];
        let Some(first) = rest.chars().next() else {
            return Ok(None);
        };
        let (length, kind) = match first {
            c if c.is_whitespace() => (c.len_utf8(), Kind::Blank),
            ';' => (1, Kind::Semicolon),
            '-' if rest.starts_with("--") => (rest.find(['\n', '\r']).unwrap_or(rest.len()), Kind::Blank),
            '/' if rest.starts_with("/*") => (self.block_comment()?, Kind::Blank),
            '\'' => (self.quoted('\'', "string", false)?, Kind::Other),
            '"' => (self.quoted('"', "quoted name", false)?, Kind::Other),
            'e' | 'E' if rest[1..].starts_with('\'') => {
                self.at += 1;
                (1 + self.quoted('\'', "string", true)?, Kind::Other)
            }
            '$' => self.dollar()?,
            c if is_name_start(c) => (name_length(rest), Kind::Other),
            c => (c.len_utf8(), Kind::Other),
        };
        self.at = start + length;
        Ok(Some(Piece { range: start..self.at, kind }))
    }

    /// The length of the quoted text that begins here. A doubled quote does not end it. If
    /// `backslashes` is true, a quote after a backslash does not end it either.
    fn quoted(&self, quote: char, what: &'static str, backslashes: bool) -> Result<usize, QueryError> {
        let rest = &self.text[self.at..];
        let mut chars = rest.char_indices().skip(1).peekable();
        while let Some((at, c)) = chars.next() {
            let escaped = backslashes && c == '\\';
            let doubled = c == quote && chars.peek().is_some_and(|(_, next)| *next == quote);
            if escaped || doubled {
                chars.next();
            } else if c == quote {
                return Ok(at + 1);
            }
        }
        Err(self.unclosed(what))
    }

    /// The length of the comment that begins here. Comments can be nested.
    fn block_comment(&self) -> Result<usize, QueryError> {
        let bytes = &self.text.as_bytes()[self.at..];
        let mut depth = 0_usize;
        let mut at = 0;
        while at < bytes.len() {
            if bytes[at..].starts_with(b"/*") {
                depth += 1;
                at += 2;
            } else if bytes[at..].starts_with(b"*/") {
                depth -= 1;
                at += 2;
                if depth == 0 {
                    return Ok(at);
                }
            } else {
                at += 1;
            }
        }
        Err(self.unclosed("comment"))
    }

    /// The placeholder or dollar-quoted string that begins here. If there is neither, only the `$`.
    fn dollar(&self) -> Result<(usize, Kind), QueryError> {
        let rest = &self.text[self.at..];
        let digits = rest[1..].bytes().take_while(u8::is_ascii_digit).count();
        if digits > 0 {
            let text = &rest[..=digits];
            return match text[1..].parse::<usize>() {
                Ok(number @ 1..=999) => Ok((text.len(), Kind::Placeholder(number))),
                _ => Err(QueryError::BadPlaceholder(text.to_owned())),
            };
        }
        let tag = rest[1..].find('$').map(|end| &rest[..end + 2]);
        match tag.filter(|tag| is_tag(&tag[1..tag.len() - 1])) {
            None => Ok((1, Kind::Other)),
            Some(tag) => match rest[tag.len()..].find(tag) {
                Some(end) => Ok((end + 2 * tag.len(), Kind::Other)),
                None => Err(self.unclosed("dollar-quoted string")),
            },
        }
    }

    fn unclosed(&self, what: &'static str) -> QueryError {
        QueryError::Unclosed { what, position: self.text[..self.at].chars().count() + 1 }
    }
}

fn is_tag(tag: &str) -> bool {
    tag.is_empty() || tag.starts_with(is_name_start) && name_length(tag) == tag.len() && !tag.contains('$')
}

fn is_name_start(c: char) -> bool {
    c.is_alphabetic() || c == '_'
}

/// The length of the name at the beginning of `text`. A name can contain `$`, so `a$1` has no
/// placeholder.
fn name_length(text: &str) -> usize {
    text.find(|c: char| !(c.is_alphanumeric() || c == '_' || c == '$')).unwrap_or(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered(text: &str) -> String {
        Query::parse(text).unwrap().replace(|number| format!("<{number}>"))
    }

    #[test]
    fn placeholders_are_replaced() {
        assert_eq!(
            numbered("SELECT * FROM p WHERE id = $1 AND x=$2::int"),
            "SELECT * FROM p WHERE id = <1> AND x=<2>::int"
        );
        assert_eq!(numbered("SELECT $10,$1"), "SELECT <10>,<1>");
        assert_eq!(numbered("SELECT ($1)[$2]"), "SELECT (<1>)[<2>]");
    }

    #[test]
    fn dollar_signs_in_strings_names_and_comments_are_not_replaced() {
        for text in [
            "SELECT '$1'",
            "SELECT 'it''s $1'",
            r"SELECT E'\'$1'",
            r"SELECT e'\\\'$1'",
            "SELECT \"$1\"",
            "SELECT \"a\"\"$1\"",
            "SELECT $$ $1 $$",
            "SELECT $tag$ $1 $$ $1 $tag$",
            "SELECT $é$ $1 $é$",
            "SELECT a$1 FROM t",
            "SELECT 1 -- $1\n, 2",
            "SELECT /* $1 /* $2 */ $1 */ 1",
        ] {
            assert_eq!(numbered(text), text);
        }
    }

    #[test]
    fn a_backslash_does_not_escape_the_quote_of_a_plain_string() {
        assert_eq!(numbered(r"SELECT '\' || $1"), r"SELECT '\' || <1>");
        assert_eq!(numbered(r"SELECT nameE'\' || $1"), r"SELECT nameE'\' || <1>");
        assert_eq!(numbered("SELECT $a$ $1 $a$ || $1"), "SELECT $a$ $1 $a$ || <1>");
    }

    #[test]
    fn a_semicolon_and_comments_at_the_end_are_removed() {
        assert_eq!(numbered("SELECT $1 ; \n"), "SELECT <1>");
        assert_eq!(numbered("SELECT $1 -- the key\n"), "SELECT <1>");
        assert_eq!(numbered("SELECT $1; /* bye */ ;"), "SELECT <1>");
    }

    #[test]
    fn texts_that_are_not_a_single_query_are_refused() {
        assert_eq!(Query::parse(" -- nothing"), Err(QueryError::Empty));
        assert_eq!(Query::parse("SELECT 1; SELECT 2"), Err(QueryError::Several));
        assert_eq!(Query::parse("SELECT 'a"), Err(QueryError::Unclosed { what: "string", position: 8 }));
        assert_eq!(Query::parse("SELECT /* /* */"), Err(QueryError::Unclosed { what: "comment", position: 8 }));
        assert_eq!(Query::parse("SELECT \"a"), Err(QueryError::Unclosed { what: "quoted name", position: 8 }));
        assert_eq!(
            Query::parse("SELECT $x$ $1 $y$"),
            Err(QueryError::Unclosed { what: "dollar-quoted string", position: 8 })
        );
        assert_eq!(Query::parse("SELECT $0"), Err(QueryError::BadPlaceholder("$0".into())));
    }

    #[test]
    fn a_query_on_one_line_has_no_comments() {
        let query = Query::parse("SELECT *  -- all\n  FROM t /* of\nthem */\n WHERE a = 'x  y' AND b = $1;\n").unwrap();
        assert_eq!(query.on_one_line(), "SELECT * FROM t WHERE a = 'x  y' AND b = $1");
    }

    #[test]
    fn a_look_alike_in_a_string_or_comment_is_accepted() {
        let found = |text: &str| look_alike_in_sql(text).map(|found| found.to_string());
        assert_eq!(found("SELECT\u{a0}1").as_deref(), Some("a no-break space (U+00A0)"));
        assert_eq!(found("SELECT 1 WHERE x = ‘a’").as_deref(), Some("the curly quote ‘ (U+2018)"));
        assert_eq!(found("SELECT '“' AS \"–\" -- ‘\n"), None);
    }

    #[test]
    fn the_highest_and_the_used_numbers_are_found() {
        let query = Query::parse("SELECT $3, $1, $3").unwrap();
        assert_eq!((query.highest(), query.used()), (3, vec![1, 3]));
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "[ -~é$'\"*/\n-]{0,40}") {
            if let Ok(query) = Query::parse(&text) {
                let same = query.replace(|number| format!("${number}"));
                proptest::prop_assert!(text.starts_with(&same) || same.contains('$'));
            }
        }
    }
}
