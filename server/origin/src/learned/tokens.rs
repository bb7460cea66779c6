//! The words and signs of a client's text.

use crate::sql::placeholder::{QueryError, is_blank, pieces};

/// A name, a string, a placeholder, or any other character.
#[derive(Debug, Clone, Copy)]
pub(super) struct Token<'t> {
    pub(super) text: &'t str,
    /// True if a blank or a comment precedes it.
    pub(super) is_spaced: bool,
}

/// The tokens without the semicolons at the end. Postgres takes a blank outside ASCII for a letter, so
/// that is a token, too.
pub(super) fn tokens(sql: &str) -> Result<Vec<Token<'_>>, QueryError> {
    let (mut tokens, mut is_spaced) = (Vec::new(), false);
    for text in pieces(sql)? {
        let is_skipped = is_blank(text) && text.starts_with(|sign: char| sign.is_ascii());
        if !is_skipped {
            tokens.push(Token { text, is_spaced });
        }
        is_spaced = is_skipped;
    }
    while tokens.pop_if(|token| token.text == ";").is_some() {}
    Ok(tokens)
}

impl Token<'_> {
    /// True if it is one of the words in `list`, which has spaces between them.
    pub(super) fn is_among(&self, list: &str) -> bool {
        self.is_name() && list.split(' ').any(|word| self.text.eq_ignore_ascii_case(word))
    }

    pub(super) fn is(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word)
    }

    /// True for a keyword or a name, with or without quotes.
    pub(super) fn is_name(&self) -> bool {
        self.text.starts_with(|sign: char| sign.is_alphabetic() || sign == '_' || sign == '"') && !self.is_string()
    }

    pub(super) fn is_string(&self) -> bool {
        self.text.ends_with('\'')
    }

    /// The index of a placeholder's parameter, from 0.
    pub(super) fn parameter(&self) -> Option<usize> {
        self.text.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
    }
}
