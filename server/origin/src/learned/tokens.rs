//! Splits a client's text into tokens, by the rules of Postgres' `scan.l`. The Postgres port does
//! so for every statement, so this works on bytes, and copies nothing.

/// The characters of operators.
const OPERATOR: &[u8] = b"+-*/<>=~!@#%^&|`?";

/// An operator with one of these characters keeps a `+` or `-` at its end. So `a=-1` has two
/// operators, and `a!=-1` has one.
const NOT_OF_SQL: &[u8] = b"~!@#%^&|`?";

/// The protocol counts parameters in 16 bits.
const MAX_PARAMETER: usize = u16::MAX as usize;

#[derive(Debug, Clone, Copy)]
pub struct Token<'t> {
    pub text: &'t str,
    pub kind: TokenKind,
    /// True if a blank or a comment precedes it.
    pub is_spaced: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenKind {
    /// A keyword, or a name without quotes.
    Word,
    QuotedName,
    /// `'…'` or `E'…'`.
    String,
    DollarString,
    /// Decimal digits, with an optional fraction and exponent.
    Number,
    Parameter,
    Operator,
    /// Punctuation such as `(` and `::`, or a number in another notation.
    Other,
}

/// The reason why a text has no tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("a string, a quoted name or a comment has no end")]
    Unclosed,
    #[error("a string with escapes continues on another line")]
    Continued,
    #[error("a placeholder has an invalid number")]
    Placeholder,
}

/// The tokens without the semicolons at the end. It assumes `standard_conforming_strings = on`.
///
/// # Errors
/// The reason why the tokens are not certain.
pub fn tokens(sql: &str) -> Result<Vec<Token<'_>>, TokenError> {
    let (mut tokens, mut at, mut is_spaced) = (Vec::<Token<'_>>::with_capacity(sql.len() / 3), 0, false);
    while at < sql.len() {
        let (length, kind) = next(&sql.as_bytes()[at..])?;
        if kind == Some(TokenKind::String) && tokens.last().is_some_and(Token::has_escapes) {
            return Err(TokenError::Continued);
        }
        tokens.extend(kind.map(|kind| Token { text: &sql[at..at + length], kind, is_spaced }));
        (at, is_spaced) = (at + length, kind.is_none());
    }
    while tokens.pop_if(|token| token.text == ";").is_some() {}
    Ok(tokens)
}

impl<'t> Token<'t> {
    /// The token with which `sql` begins. `None` for a blank or a comment.
    #[inline]
    pub fn first(sql: &'t str) -> Option<Token<'t>> {
        let (length, kind) = next(Some(sql.as_bytes()).filter(|sql| !sql.is_empty())?).ok()?;
        Some(Token { text: &sql[..length], kind: kind?, is_spaced: false })
    }

    /// True if it is one of the words in `list`, which has spaces between them.
    pub fn is_among(&self, list: &str) -> bool {
        self.kind == TokenKind::Word && list.split(' ').any(|word| self.is(word))
    }

    #[inline]
    pub fn is(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word)
    }

    /// True for a keyword or a name, with or without quotes.
    #[inline]
    pub fn is_name(&self) -> bool {
        matches!(self.kind, TokenKind::Word | TokenKind::QuotedName)
    }

    #[inline]
    pub fn is_string(&self) -> bool {
        self.kind == TokenKind::String
    }

    /// True for `E'…'`.
    pub fn has_escapes(&self) -> bool {
        self.is_string() && !self.text.starts_with('\'')
    }

    /// The index of a placeholder's parameter, from 0.
    #[inline]
    pub fn parameter(&self) -> Option<usize> {
        let digits = self.text.get(1..).filter(|_| self.kind == TokenKind::Parameter)?;
        digits.parse::<usize>().ok()?.checked_sub(1)
    }

    /// The name as the catalog has it.
    pub fn name(&self) -> Option<std::borrow::Cow<'t, str>> {
        let text = self.text;
        Some(match self.kind {
            TokenKind::QuotedName if text[1..text.len() - 1].contains('"') => {
                text[1..text.len() - 1].replace("\"\"", "\"").into()
            }
            TokenKind::QuotedName => text[1..text.len() - 1].into(),
            TokenKind::Word if text.bytes().any(|byte| byte.is_ascii_uppercase()) => text.to_ascii_lowercase().into(),
            TokenKind::Word => text.into(),
            _ => return None,
        })
    }
}

/// The length and the kind of the token at the beginning. Blanks and comments have no kind.
#[inline]
fn next(rest: &[u8]) -> Result<(usize, Option<TokenKind>), TokenError> {
    let (length, kind) = match rest {
        [b' ' | b'\t' | b'\n' | b'\r' | 0x0c, ..] => return Ok((1, None)),
        [b'-', b'-', ..] => return Ok((span(rest, |byte| !matches!(byte, b'\n' | b'\r')), None)),
        [b'/', b'*', ..] => return Ok((comment(rest)?, None)),
        [b'\'', ..] => (quoted(rest, false)?, TokenKind::String),
        [b'e' | b'E', b'\'', ..] => (1 + quoted(&rest[1..], true)?, TokenKind::String),
        [b'"', ..] => (quoted(rest, false)?, TokenKind::QuotedName),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => number(rest),
        [b'$', ..] => dollar(rest)?,
        [b':', b':', ..] => (2, TokenKind::Other),
        [first, ..] if is_letter(*first) => (span(rest, |byte| is_in_name(byte) || byte == b'$'), TokenKind::Word),
        [first, ..] if OPERATOR.contains(first) => (operator(rest), TokenKind::Operator),
        _ => (1, TokenKind::Other),
    };
    Ok((length, Some(kind)))
}

#[inline]
fn span(bytes: &[u8], belongs: impl Fn(u8) -> bool) -> usize {
    bytes.iter().position(|byte| !belongs(*byte)).unwrap_or(bytes.len())
}

/// Postgres takes every character outside ASCII for a letter, even a blank.
#[inline]
fn is_letter(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || !byte.is_ascii()
}

#[inline]
fn is_in_name(byte: u8) -> bool {
    is_letter(byte) || byte.is_ascii_digit()
}

/// A doubled quote does not end the text. With `has_escapes`, neither does one after a backslash.
fn quoted(rest: &[u8], has_escapes: bool) -> Result<usize, TokenError> {
    let (quote, mut at) = (rest[0], 1);
    loop {
        at += span(rest.get(at..).unwrap_or_default(), |byte| byte != quote && !(has_escapes && byte == b'\\'));
        match rest.get(at..).unwrap_or_default() {
            [] => return Err(TokenError::Unclosed),
            [first, second, ..] if *first != quote || *second == quote => at += 2,
            [first, ..] if *first == quote => return Ok(at + 1),
            _ => return Err(TokenError::Unclosed),
        }
    }
}

/// Comments can be nested.
fn comment(rest: &[u8]) -> Result<usize, TokenError> {
    let (mut depth, mut at) = (1, 2);
    while depth > 0 {
        (depth, at) = match rest.get(at..at + 2).ok_or(TokenError::Unclosed)? {
            b"/*" => (depth + 1, at + 2),
            b"*/" => (depth - 1, at + 2),
            _ => (depth, at + 1),
        };
    }
    Ok(at)
}

fn number(rest: &[u8]) -> (usize, TokenKind) {
    let digits = |from: usize| from + span(&rest[from..], |byte| byte.is_ascii_digit());
    let whole = digits(0);
    let fraction = if rest.get(whole) == Some(&b'.') { digits(whole + 1) } else { whole };
    let end = match rest[fraction..] {
        [b'e' | b'E', b'0'..=b'9', ..] => digits(fraction + 1),
        [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => digits(fraction + 2),
        _ => fraction,
    };
    // The meaning of `0x1F` and `1_000` depends on the release.
    match span(&rest[end..], is_in_name) {
        0 => (end, TokenKind::Number),
        letters => (end + letters, TokenKind::Other),
    }
}

fn dollar(rest: &[u8]) -> Result<(usize, TokenKind), TokenError> {
    let tag = &rest[1..=span(&rest[1..], is_in_name)];
    if tag.first().is_some_and(u8::is_ascii_digit) {
        let number = str::from_utf8(tag).ok().and_then(|digits| digits.parse().ok());
        let is_valid = matches!(number, Some(1..=MAX_PARAMETER));
        return if is_valid { Ok((1 + tag.len(), TokenKind::Parameter)) } else { Err(TokenError::Placeholder) };
    }
    let Some(quote) = rest.get(..tag.len() + 2).filter(|quote| quote.ends_with(b"$")) else {
        return Ok((1, TokenKind::Other));
    };
    let inside = memchr::memmem::find(&rest[quote.len()..], quote).ok_or(TokenError::Unclosed)?;
    Ok((inside + 2 * quote.len(), TokenKind::DollarString))
}

fn operator(rest: &[u8]) -> usize {
    let ends =
        |at: &usize| !OPERATOR.contains(&rest[*at]) || matches!(rest[*at..], [b'-', b'-', ..] | [b'/', b'*', ..]);
    // Postgres refuses an operator of more than 63 characters. The limit keeps `++++…` linear.
    let longest = rest.len().min(64);
    let all = &rest[..(1..longest).find(ends).unwrap_or(longest)];
    if all.iter().any(|sign| NOT_OF_SQL.contains(sign)) {
        return all.len();
    }
    all.iter().rposition(|sign| !matches!(sign, b'+' | b'-')).map_or(1, |last| last + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_end_where_postgres_ends_them() {
        for (sql, expected) in [
            ("a=-1", "a|=|-|1"),
            ("a!=-1", "a|!=-|1"),
            ("a<=/* /* b */ */.5e-3--c\r::t;;", "a|<=|.5e-3|::|t"),
            (r#"'a''\' "b""" E'\'''' e"#, r#"'a''\'|"b"""|E'\''''|e"#),
            ("$12 a$1 $$ ' $$ $é$ $$ $é$ $", "$12|a$1|$$ ' $$|$é$ $$ $é$|$"),
            ("0x1F 1_000 1.e 2.", "0x1F|1_000|1.e|2."),
            ("a\u{a0}b->>'c'", "a\u{a0}b|->>|'c'"),
        ] {
            assert_eq!(Vec::from_iter(tokens(sql).unwrap().iter().map(|token| token.text)).join("|"), expected);
        }
    }

    #[test]
    fn an_uncertain_text_has_no_tokens() {
        for sql in ["'a", "\"a", r"E'a\'", r"E'a\", "/* /* */", "$a$ $$", "$0", "$1a", "$65536", "E'a'\n'\\''"] {
            assert!(tokens(sql).is_err(), "{sql}");
        }
    }
}
