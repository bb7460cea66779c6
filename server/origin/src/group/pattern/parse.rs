//! Parses key patterns.

use super::{Capture, KeyPattern, MAX_CAPTURES, MAX_PARAMETERS};

/// The error of a text that is not a key pattern.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("the pattern is empty")]
    Empty,
    #[error("the `{{` at character {0} is not closed")]
    Unclosed(usize),
    #[error("the `}}` at character {0} has no `{{` before it")]
    Unopened(usize),
    #[error("`{{{0}}}` is not a capture: a name has letters, digits and `_`, and does not begin with a digit")]
    BadName(String),
    #[error("two captures are called `{0}`")]
    DuplicateName(String),
    #[error("there is no text between `{{{0}}}` and `{{{1}}}`, so the end of the first one is unknown")]
    Adjacent(String, String),
    #[error("`{{{0}*}}` is the rest of the key, so it must be the last part of the pattern")]
    RestNotLast(String),
    #[error("there are more than {MAX_CAPTURES} captures")]
    TooMany,
    #[error("the array has more than {MAX_PARAMETERS} parameters")]
    TooManyParameters,
    #[error("an array must be the last part of the pattern, and its only capture")]
    MisplacedArray,
}

impl PatternError {
    /// How to correct the pattern.
    pub fn hint(&self) -> &'static str {
        match self {
            PatternError::Empty => "write the keys of the group, such as \"product:{id}\"",
            PatternError::Unclosed(_) | PatternError::Unopened(_) => {
                "write {{ or }} for a brace in the key itself, as in \"{{{user}}}:cart\""
            }
            PatternError::BadName(_) => "write {id}, or {rest*} for the rest of the key",
            PatternError::DuplicateName(_) => "give each capture its own name; the query uses $1, $2 … in order",
            PatternError::Adjacent(..) => "write a text between them, such as \":\"",
            PatternError::RestNotLast(_) => "move it to the end, or remove the `*`",
            PatternError::TooMany => "put the parameters into an array, as in \"search:{[text, page]}\"",
            PatternError::TooManyParameters => "pass a list as one parameter, as in id = ANY($1)",
            PatternError::MisplacedArray => "write a prefix and all parameters, as in \"search:{[text, page]}\"",
        }
    }
}

impl KeyPattern {
    /// Parses a pattern.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        if text.is_empty() {
            return Err(PatternError::Empty);
        }
        let mut prefix = Vec::new();
        let mut captures: Vec<Capture> = Vec::new();
        let mut is_array = false;
        for token in tokens(text)? {
            match token {
                _ if is_array => return Err(PatternError::MisplacedArray),
                Token::Array(_) if !captures.is_empty() => return Err(PatternError::MisplacedArray),
                Token::Array(names) => (captures, is_array) = (parameters(names)?, true),
                Token::Literal(byte) => match captures.last_mut() {
                    None => prefix.push(byte),
                    Some(capture) => capture.until.push(byte),
                },
                Token::Capture { name, takes_rest } => {
                    refuse_misplaced(&captures, name)?;
                    captures.push(Capture { name: name.to_owned(), takes_rest, until: Vec::new() });
                }
            }
        }
        match captures.iter().find(|capture| capture.takes_rest && !capture.until.is_empty()) {
            Some(capture) => Err(PatternError::RestNotLast(capture.name.clone())),
            None => Ok(KeyPattern { text: text.to_owned(), prefix: prefix.into(), captures, is_array }),
        }
    }
}

enum Token<'t> {
    Literal(u8),
    Capture {
        name: &'t str,
        takes_rest: bool,
    },
    /// The text between the brackets.
    Array(&'t str),
}

fn tokens(text: &str) -> Result<Vec<Token<'_>>, PatternError> {
    let bytes = text.as_bytes();
    let mut tokens = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let twice = bytes.get(at + 1) == Some(&bytes[at]);
        match bytes[at] {
            brace @ (b'{' | b'}') if twice => {
                tokens.push(Token::Literal(brace));
                at += 2;
            }
            b'{' => {
                let length = text[at..].find('}').ok_or_else(|| PatternError::Unclosed(position(text, at)))?;
                tokens.push(capture(&text[at + 1..at + length])?);
                at += length + 1;
            }
            b'}' => return Err(PatternError::Unopened(position(text, at))),
            byte => {
                tokens.push(Token::Literal(byte));
                at += 1;
            }
        }
    }
    Ok(tokens)
}

/// The position of the byte `at` in characters, from 1.
fn position(text: &str, at: usize) -> usize {
    text[..at].chars().count() + 1
}

fn capture(inner: &str) -> Result<Token<'_>, PatternError> {
    if let Some(names) = inner.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return Ok(Token::Array(names));
    }
    let (name, takes_rest) = match inner.strip_suffix('*') {
        Some(name) => (name, true),
        None => (inner, false),
    };
    let starts_well = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    if !starts_well || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        return Err(PatternError::BadName(inner.to_owned()));
    }
    Ok(Token::Capture { name, takes_rest })
}

fn parameters(names: &str) -> Result<Vec<Capture>, PatternError> {
    let mut captures: Vec<Capture> = Vec::new();
    for name in names.trim().split_terminator(',').map(str::trim) {
        if !matches!(capture(name)?, Token::Capture { takes_rest: false, .. }) {
            return Err(PatternError::BadName(name.to_owned()));
        }
        if captures.iter().any(|capture| capture.name == name) {
            return Err(PatternError::DuplicateName(name.to_owned()));
        }
        if captures.len() == MAX_PARAMETERS {
            return Err(PatternError::TooManyParameters);
        }
        captures.push(Capture { name: name.to_owned(), takes_rest: false, until: Vec::new() });
    }
    Ok(captures)
}

/// Refuses the capture `name` if it cannot follow `captures`.
fn refuse_misplaced(captures: &[Capture], name: &str) -> Result<(), PatternError> {
    if captures.len() == MAX_CAPTURES {
        return Err(PatternError::TooMany);
    }
    if captures.iter().any(|capture| capture.name == name) {
        return Err(PatternError::DuplicateName(name.to_owned()));
    }
    match captures.last() {
        Some(before) if before.takes_rest => Err(PatternError::RestNotLast(before.name.clone())),
        Some(before) if before.until.is_empty() => Err(PatternError::Adjacent(before.name.clone(), name.to_owned())),
        _ => Ok(()),
    }
}
