//! Writes JSON with the blanks that a client has asked for. Strings and numbers are copied as they
//! are.

use super::text::Json;
use crate::base::error::CommandError;

/// The most bytes of JSON in a reply. Paths and indents can make it far longer than the value.
const MAX_BYTES: usize = 64 << 20;

/// The options of JSON.GET. All are empty by default.
#[derive(Default)]
pub(super) struct Style<'s> {
    pub(super) indent: &'s [u8],
    pub(super) newline: &'s [u8],
    /// After the colon of a member.
    pub(super) space: &'s [u8],
}

pub(super) struct Printer<'s> {
    style: Style<'s>,
    output: Vec<u8>,
    bytes_left: usize,
    depth: usize,
    /// True directly after `[` or `{`. The line break is still due, because `[]` has none.
    has_opened: bool,
}

impl<'s> Printer<'s> {
    pub(super) fn new(style: Style<'s>) -> Printer<'s> {
        Printer { style, output: Vec::new(), bytes_left: MAX_BYTES, depth: 0, has_opened: false }
    }

    /// Prints the result of a path: an array, or for a legacy path the first value. False if a
    /// legacy path has no value.
    pub(super) fn print_selected(&mut self, values: &[Json<'_>], is_legacy: bool) -> Result<bool, CommandError> {
        if is_legacy {
            return Ok(values.first().map(|first| self.print(first.text())).transpose()?.is_some());
        }
        self.print("[")?;
        for (number, value) in values.iter().enumerate() {
            self.print(if number == 0 { "" } else { "," })?;
            self.print(value.text())?;
        }
        self.print("]").map(|()| true)
    }

    /// Prints whole tokens. The texts of all calls together must be valid JSON.
    pub(super) fn print(&mut self, text: &str) -> Result<(), CommandError> {
        let mut rest = text.as_bytes().trim_ascii_start();
        while !rest.is_empty() {
            let (token, after) = rest.split_at(token_length(rest));
            self.print_token(token)?;
            rest = after.trim_ascii_start();
        }
        Ok(())
    }

    /// The output since the last call.
    pub(super) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    fn print_token(&mut self, token: &[u8]) -> Result<(), CommandError> {
        let (opens, closes) = (matches!(token, b"[" | b"{"), matches!(token, b"]" | b"}"));
        self.depth -= usize::from(closes);
        if std::mem::replace(&mut self.has_opened, opens) != closes {
            self.break_line()?;
        }
        self.depth += usize::from(opens);
        self.append(token)?;
        match token {
            b"," => self.break_line(),
            b":" => self.append(self.style.space),
            _ => Ok(()),
        }
    }

    fn break_line(&mut self) -> Result<(), CommandError> {
        self.append(self.style.newline)?;
        let indents = if self.style.indent.is_empty() { 0 } else { self.depth };
        (0..indents).try_for_each(|_| self.append(self.style.indent))
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), CommandError> {
        let too_long = || format!("LIMIT the reply would have more than {MAX_BYTES} bytes: select less, or use GET");
        self.bytes_left = self.bytes_left.checked_sub(bytes.len()).ok_or_else(too_long)?;
        self.output.extend_from_slice(bytes);
        Ok(())
    }
}

/// The length of the string, the punctuation mark or the word with which `text` begins.
fn token_length(text: &[u8]) -> usize {
    let is_mark = |byte: &u8| b"[]{},:".contains(byte);
    let length = match text {
        [b'"', content @ ..] => {
            let mut is_escaped = false;
            let closes = |byte: &u8| {
                let closes = *byte == b'"' && !is_escaped;
                is_escaped = *byte == b'\\' && !is_escaped;
                closes
            };
            content.iter().position(closes).map(|at| at + 2)
        }
        [first, ..] if is_mark(first) => Some(1),
        _ => text.iter().position(|byte| is_mark(byte) || byte.is_ascii_whitespace()),
    };
    length.unwrap_or(text.len())
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    fn values() -> impl Strategy<Value = Value> {
        let text = || r#"[a "\\,:\[\]{}\né]{0,5}"#;
        let scalars = prop_oneof![Just(Value::Null), any::<i64>().prop_map(Value::from), text().prop_map(Value::from)];
        scalars.prop_recursive(4, 24, 4, move |inner| {
            let objects = btree_map(text(), inner.clone(), 0..4).prop_map(Value::from_iter);
            prop_oneof![vec(inner, 0..4).prop_map(Value::from), objects]
        })
    }

    fn printed(text: &str, style: Style<'_>) -> String {
        let mut printer = Printer::new(style);
        printer.print(text).unwrap();
        String::from_utf8(printer.take()).unwrap()
    }

    proptest! {
        #[test]
        fn output_equals_that_of_serde_json(value in values()) {
            let (compact, pretty) = (value.to_string(), format!("{value:#}"));
            prop_assert_eq!(&printed(&pretty, Style::default()), &compact);
            prop_assert_eq!(printed(&compact, Style { indent: b"  ", newline: b"\n", space: b" " }), pretty);
        }
    }
}
