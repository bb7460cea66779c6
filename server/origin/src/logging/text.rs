//! Prepares texts from clients and databases for the log and for error messages: on one line and
//! without control characters. Long keys and long messages are cut.

use std::borrow::Cow;

use crate::learned::digest::QueryDigest;

/// The most bytes of a key that are shown, so that a message fits on a line.
const LONGEST_KEY: usize = 120;

/// The most bytes of an error message. A database's message may quote a whole key or value.
const LONGEST_MESSAGE: usize = 1024;

/// A message of at most [`LONGEST_MESSAGE`] bytes. A longer one loses its middle, because the
/// reason may follow the quoted text.
pub(crate) fn shortened(message: &str) -> Cow<'_, str> {
    /// The bytes that stay at each end. The rest is room for the note between them.
    const END: usize = LONGEST_MESSAGE / 2 - 20;
    if message.len() <= LONGEST_MESSAGE {
        return Cow::Borrowed(message);
    }
    let (from, to) = (message.floor_char_boundary(END), message.ceil_char_boundary(message.len() - END));
    Cow::Owned(format!("{} … {} more bytes … {}", &message[..from], to - from, &message[to..]))
}

/// The text on one line.
pub(crate) fn on_one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\n' | '\r' | '\t' => line.push(' '),
            control if control.is_control() => line.extend(control.escape_default()),
            other => line.push(other),
        }
    }
    line
}

/// A key in quotes. Invalid UTF-8 is replaced. The parameters of a learned query are left out.
pub fn shown_key(key: &[u8]) -> String {
    if let Some(digest) = QueryDigest::of_key(key) {
        return format!("of the query {digest}");
    }
    match key.get(..LONGEST_KEY) {
        Some(beginning) if key.len() > LONGEST_KEY => {
            format!("{:?} and {} more bytes", String::from_utf8_lossy(beginning), key.len() - LONGEST_KEY)
        }
        _ => format!("{:?}", String::from_utf8_lossy(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_message_keeps_its_beginning_and_its_end() {
        let message = format!("value \"{}\" is out of range", "é".repeat(1 << 20));
        let short = shortened(&message);
        assert!(short.starts_with("value \"éé") && short.ends_with("éé\" is out of range"), "{short}");
        assert!(short.len() <= LONGEST_MESSAGE && shortened(&short) == short);
    }

    #[test]
    fn a_text_is_shown_on_one_line_and_a_long_key_is_cut() {
        assert_eq!(on_one_line("a\nb \u{1b}[31m é"), "a b \\u{1b}[31m é");
        assert_eq!(shown_key(b"a\nb\"\xff"), "\"a\\nb\\\"\u{fffd}\"");
        assert!(shown_key(&[b'x'; 200]).ends_with("x\" and 80 more bytes"));
    }
}
