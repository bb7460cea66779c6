//! Reads text files, and names the encoding of files that are not UTF-8.
//!
//! A byte-order mark of UTF-8 is skipped. A file with another encoding is not converted, because a
//! wrong guess of the encoding would silently change names and SQL. The error has the place of the
//! first wrong byte.

use std::io;
use std::path::Path;

use crate::config::diagnostic::Diagnostic;
use crate::config::lines::Lines;

const UTF_8_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF_16_MARKS: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// The characters of the bytes 0x80 to 0x9F in Windows-1252, the code page of Western Europe and
/// America. A space stands for an unused byte. From 0xA0 on, a byte is the code point of its
/// character.
const WINDOWS_1252: [char; 32] = [
    '€', ' ', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', ' ', 'Ž', ' ', ' ', '‘', '’', '“', '”', '•', '–',
    '—', '˜', '™', 'š', '›', 'œ', ' ', 'ž', 'Ÿ',
];

/// The error of a text file that cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum TextFileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Encoding(#[from] Diagnostic),
}

/// Reads a UTF-8 file, with or without a byte-order mark.
///
/// # Errors
/// When the file cannot be read, or has another encoding.
pub fn read_text_file(path: &Path) -> Result<String, TextFileError> {
    Ok(decode(std::fs::read(path)?, &path.display().to_string())?)
}

/// The values in the text of a secret's file: its lines without the white space around them, which
/// editors and shells add unseen. Lines end with LF, CR LF or CR.
pub fn secret_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty())
}

/// Reads a file with one password.
///
/// # Errors
/// When the file cannot be read, or has no or several values. The text follows the file's name in a
/// sentence, and never quotes the file.
pub fn read_password_file(path: &Path) -> Result<String, String> {
    let text = read_text_file(path).map_err(|error| match error {
        TextFileError::Io(error) => format!("cannot be read: {error}"),
        TextFileError::Encoding(_) => "is not text in UTF-8".to_owned(),
    })?;
    match secret_lines(&text).collect::<Vec<_>>()[..] {
        [] => Err("is empty".to_owned()),
        [password] => Ok(password.to_owned()),
        _ => Err("has several lines".to_owned()),
    }
}

/// `file` is the name of the file in errors.
fn decode(mut bytes: Vec<u8>, file: &str) -> Result<String, Diagnostic> {
    if UTF_16_MARKS.iter().any(|mark| bytes.starts_with(mark)) {
        return Err(diagnostic_after(b"", file, "the file is UTF-16"));
    }
    if bytes.starts_with(UTF_8_MARK) {
        bytes.drain(..UTF_8_MARK.len());
    }
    // In UTF-16, every second byte of an English text is zero.
    if let Some(zero) = bytes.iter().position(|byte| *byte == 0) {
        let problem = "there is a zero byte, so the file is UTF-16 or not a text";
        return Err(diagnostic_after(&bytes[..zero], file, problem));
    }
    String::from_utf8(bytes).map_err(|error| {
        let (before, rest) = error.as_bytes().split_at(error.utf8_error().valid_up_to());
        diagnostic_after(before, file, &wrong_byte(rest.first().copied().unwrap_or_default()))
    })
}

fn wrong_byte(byte: u8) -> String {
    match in_windows_1252(byte) {
        Some(character) => {
            format!("the byte 0x{byte:02X} is not UTF-8; in the Windows code page 1252 it is `{character}`")
        }
        None => format!("the byte 0x{byte:02X} is not UTF-8"),
    }
}

fn in_windows_1252(byte: u8) -> Option<char> {
    match byte {
        0x80..=0x9f => WINDOWS_1252.get(usize::from(byte - 0x80)).copied().filter(|character| *character != ' '),
        0xa0.. => Some(char::from(byte)),
        _ => None,
    }
}

/// An error at the byte that follows `before`.
fn diagnostic_after(before: &[u8], file: &str, problem: &str) -> Diagnostic {
    let before = String::from_utf8_lossy(before);
    Lines::new(&before, file).diagnostic(before.len()..before.len(), "encoding", problem, "save the file as UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(bytes: &[u8]) -> String {
        decode(bytes.to_vec(), "g.toml").expect_err("it is refused").to_string()
    }

    #[test]
    fn utf_8_is_read_with_and_without_a_byte_order_mark() {
        let text = "name = \"é€😀\"\r\n";
        for mark in [&b""[..], UTF_8_MARK] {
            assert_eq!(decode([mark, text.as_bytes()].concat(), "f").as_deref(), Ok(text), "{mark:x?}");
        }
    }

    #[test]
    fn a_windows_code_page_is_named_with_the_character_and_its_place() {
        assert_eq!(
            refused(b"a = 1\nb = \"caf\xe9\"\n"),
            "g.toml:2:9: error: encoding: the byte 0xE9 is not UTF-8; in the Windows code page 1252 it is `é`\n  \
             hint: save the file as UTF-8"
        );
        assert!(refused(b"\x93a\x94").contains("0x93 is not UTF-8; in the Windows code page 1252 it is `“`"));
        assert!(refused(b"\x81").ends_with("0x81 is not UTF-8\n  hint: save the file as UTF-8"));
    }

    #[test]
    fn utf_16_is_named_with_and_without_a_byte_order_mark() {
        for bytes in [b"\xff\xfea\0=\0", b"\xfe\xff\0a\0="] {
            assert!(refused(bytes).starts_with("g.toml:1:1: error: encoding: the file is UTF-16\n"));
        }
        assert!(
            refused(b"a\0=\0").starts_with("g.toml:1:2: error: encoding: there is a zero byte, so the file is UTF-16")
        );
    }

    proptest::proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..40)) {
            let _text_or_diagnostic = decode(bytes, "any");
        }
    }
}
