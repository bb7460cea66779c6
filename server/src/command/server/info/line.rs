//! Writes the lines of INFO, so that every client library can parse them.
//!
//! The format has no way to quote a character, and some values are free text: paths, zones, URLs
//! and the database's error messages. So characters with a meaning for a parser are replaced by
//! similar ones. A colon in a value stays, because Redis has it in IPv6 addresses, too.

use std::fmt::{Display, Write};

/// Appends `name:value`.
pub(super) fn field(text: &mut String, name: &str, value: &dyn Display) {
    push_name(text, name);
    text.push(':');
    push_value(text, value);
    text.push_str("\r\n");
}

/// Appends `name:first=value,second=value`.
pub(super) fn record(text: &mut String, name: &str, values: &[(&str, &dyn Display)]) {
    push_name(text, name);
    text.push(':');
    for (at, (name, value)) in values.iter().enumerate() {
        if at > 0 {
            text.push(',');
        }
        push_name(text, name);
        text.push('=');
        push_value(text, value);
    }
    text.push_str("\r\n");
}

/// Names can contain the name of a group, of a subcommand, or the first word of an error.
fn push_name(text: &mut String, name: &str) {
    if name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return text.push_str(name);
    }
    let is_plain = |character: char| character.is_alphanumeric() || "_-.|".contains(character);
    text.extend(name.chars().map(|character| if is_plain(character) { character } else { '_' }));
}

fn push_value(text: &mut String, value: &dyn Display) {
    let start = text.len();
    write!(text, "{value}").expect("a string takes any text");
    if text[start..].bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.') {
        return;
    }
    let written = text.split_off(start);
    text.extend(written.chars().map(|character| match character {
        // redis-py reads a value with these as a list of named values, and fails if it is none.
        '=' => ':',
        ',' => ';',
        // Spring Data Redis reads INFO as a Java properties file, where this begins an escape.
        '\\' => '/',
        // Python ends a line at these, and at several control characters.
        '\u{2028}' | '\u{2029}' => ' ',
        control if control.is_control() => ' ',
        other => other,
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a=b,c\r\n# d:e\\u\u{b}\u{85}\u{2028}é";

    #[test]
    fn free_text_cannot_change_the_structure_of_a_line() {
        let mut text = String::new();
        field(&mut text, HOSTILE, &HOSTILE);
        assert_eq!(text, "a_b_c____d_e_u___é:a:b;c  # d:e/u   é\r\n");
        text.clear();
        record(&mut text, "cmdstat_config|get", &[("url", &HOSTILE), ("p99.9", &1.5)]);
        assert_eq!(text, "cmdstat_config|get:url=a:b;c  # d:e/u   é,p99.9=1.5\r\n");
    }
}
