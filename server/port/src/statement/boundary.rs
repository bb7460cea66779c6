//! The statements that begin or end a transaction in READ COMMITTED, and do nothing else.

use forebay_origin::Token;

/// The modes of a transaction with which its reads can hit.
const MODES: [&[&str]; 3] = [&["isolation", "level", "read", "committed"], &["read", "only"], &["read", "write"]];

/// The most bytes of a `BEGIN`, with its comments.
const MAX_TEXT: usize = 1024;

#[derive(Debug)]
pub(crate) struct Boundary {
    /// The body of its `CommandComplete`.
    pub(crate) tag: &'static [u8],
    /// The text of a `BEGIN`. `None` if the statement ends a transaction.
    pub(crate) begin: Option<Box<str>>,
}

impl Boundary {
    pub(super) fn of(sql: &str, tokens: &[Token<'_>]) -> Option<Boundary> {
        let words = if tokens.last()?.text == ";" { &tokens[..tokens.len() - 1] } else { tokens };
        let (first, rest) = words.split_first()?;
        let modes = after(rest, &["transaction"]).or_else(|| after(rest, &["work"])).unwrap_or(rest);
        let end = |tag| modes.is_empty().then_some(Boundary { tag, begin: None });
        let begin =
            |tag| (are_plain(modes) && sql.len() <= MAX_TEXT).then(|| Boundary { tag, begin: Some(sql.into()) });
        match first {
            _ if first.is("begin") => begin(b"BEGIN\0"),
            _ if after(words, &["start", "transaction"]).is_some() => begin(b"START TRANSACTION\0"),
            _ if first.is_among("commit end") => end(b"COMMIT\0"),
            _ if first.is_among("rollback abort") => end(b"ROLLBACK\0"),
            _ => None,
        }
    }
}

fn are_plain(mut modes: &[Token<'_>]) -> bool {
    while let Some(rest) = MODES.iter().find_map(|mode| after(modes, mode)) {
        modes = after(rest, &[","]).filter(|more| !more.is_empty()).unwrap_or(rest);
    }
    modes.is_empty()
}

/// The rest of the tokens, if they begin with these words.
fn after<'a, 't>(tokens: &'a [Token<'t>], words: &[&str]) -> Option<&'a [Token<'t>]> {
    let (start, rest) = tokens.split_at_checked(words.len())?;
    start.iter().zip(words).all(|(token, word)| token.is(word)).then_some(rest)
}

#[cfg(test)]
mod tests {
    use forebay_origin::tokens;

    use super::*;

    #[test]
    fn only_statements_without_another_effect_or_an_error_are_boundaries() {
        let tag = |sql| Boundary::of(sql, &tokens(sql).expect("tokens")).map(|boundary| boundary.tag);
        for (sql, expected) in [
            ("begin", "BEGIN"),
            ("BEGIN WORK READ ONLY, ISOLATION LEVEL READ COMMITTED; -- why", "BEGIN"),
            ("START TRANSACTION READ WRITE", "START TRANSACTION"),
            ("END TRANSACTION;", "COMMIT"),
            ("ABORT", "ROLLBACK"),
        ] {
            assert_eq!(tag(sql), Some(format!("{expected}\0").as_bytes()), "{sql}");
        }
        for sql in [
            "",
            ";",
            "START",
            "START WORK",
            "\"begin\"",
            "BEGIN , READ ONLY",
            "BEGIN READ ONLY,",
            "BEGIN ISOLATION LEVEL SERIALIZABLE",
            "BEGIN; SELECT 1",
            "COMMIT AND CHAIN",
            "COMMIT PREPARED 'a'",
            "ROLLBACK TO a",
        ] {
            assert_eq!(tag(sql), None, "{sql}");
        }
    }
}
