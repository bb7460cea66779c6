//! The file of dead letters: write-behind changes that can never reach the database. The database
//! has refused them for good, or no group has a statement for them any more. Each one is a line of
//! JSON, for an operator to read. Its last field is a checksum, so that a start can report damage.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use crc::{CRC_32_ISCSI, Crc};
use forebay_cluster::files::{self, LengthMark, Level};
use forebay_origin::{JsonText, NewValue};
use forebay_store::UnixMillis;
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tracing::warn;

use super::record::Changes;

/// The file's name within the data directory.
pub const FILE: &str = "dead-letters.jsonl";

/// A start checks only this many bytes at the end of the file, because the file has no size limit.
const CHECKED: u64 = 16 << 20;

/// The console lists the letters in this many bytes at the end of the file.
const LISTED: u64 = 256 << 10;

/// The most damaged lines that a start names.
const MAX_NAMED: usize = 10;

/// A line ends with this text, the checksum of all bytes before the text, and `"}`.
const CHECKSUM: &str = r#","crc32c":""#;
const ENDING: usize = CHECKSUM.len() + 2 * size_of::<u32>() + 2;

static CRC: Crc<u32> = Crc::<u32>::new(&CRC_32_ISCSI);

/// Held while letters are added, because a failed attempt truncates the file.
static ADDING: Mutex<()> = Mutex::new(());

/// The changes of one key that can never reach the database.
pub struct Letter<'l> {
    pub at: UnixMillis,
    pub group: &'l str,
    pub key: &'l Bytes,
    pub changes: &'l Changes,
    pub error: &'l str,
}

/// A letter without its value.
#[derive(Serialize, Deserialize)]
pub struct LetterSummary {
    pub at_ms: UnixMillis,
    group: String,
    key: JsonText,
    error: String,
}

/// True if the file in the directory has letters.
pub fn exist(directory: &Path) -> bool {
    directory.join(FILE).metadata().is_ok_and(|metadata| metadata.len() > 0)
}

/// The last letters of the file in the directory.
///
/// # Errors
/// When the file cannot be read.
pub fn newest(directory: &Path) -> io::Result<Vec<LetterSummary>> {
    let mut letters = Vec::new();
    if exist(directory) {
        visit_last_lines(&directory.join(FILE), LISTED, |_, line| letters.extend(serde_json::from_slice(line).ok()))?;
    }
    Ok(letters)
}

/// Appends letters to the file in the directory, and syncs it.
///
/// # Errors
/// When the file cannot be written.
pub fn add(directory: &Path, letters: &[Letter<'_>]) -> io::Result<()> {
    let (path, _adding) = (directory.join(FILE), ADDING.lock());
    let file = files::open(&path)?;
    let length = file.metadata()?.len();
    // A crash may have ended an earlier attempt within a line.
    let mut lines = if ends_within_a_line(&file, length)? { vec![b'\n'] } else { Vec::new() };
    for letter in letters {
        let mut text = serde_json::to_vec(&line(letter))?;
        text.pop();
        lines.extend([&text[..], ending(&text).as_bytes(), b"\n"].concat());
    }
    let written = file.write_all_at(&lines, length).and_then(|()| file.sync_data());
    written.and_then(|()| files::sync_directory_of(&path)).inspect_err(|_| drop(file.set_len(length)))?;
    LengthMark::new(&path).raise(Level { file: 0, reached: length + lines.len() as u64 });
    Ok(())
}

fn ends_within_a_line(file: &File, length: u64) -> io::Result<bool> {
    let mut last = *b"\n";
    if let Some(at) = length.checked_sub(1) {
        file.read_exact_at(&mut last, at)?;
    }
    Ok(last != *b"\n")
}

/// The end of a line that begins with these bytes.
fn ending(start: &[u8]) -> String {
    format!("{CHECKSUM}{:08x}\"}}", CRC.checksum(start))
}

/// Reports damaged lines and a lost end of the file in the directory. The file stays as it is.
pub fn check(directory: &Path) {
    let path = directory.join(FILE);
    if LengthMark::path_of(&path).exists() {
        check_length(&path);
    }
    match damaged_lines(&path) {
        Ok(offsets) if offsets.is_empty() => {}
        Ok(offsets) => warn!(
            "{} has damaged or incomplete lines ({}), at the offsets {:?}. The file stays as it is: correct or remove \
             these lines, and check the disk",
            path.display(),
            offsets.len(),
            &offsets[..offsets.len().min(MAX_NAMED)]
        ),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => warn!("{} cannot be read: {error}", path.display()),
    }
}

/// Operators remove the letters that they have handled. So a lost end is reported only once.
fn check_length(path: &Path) {
    let (mut length_mark, level) = match LengthMark::open(path) {
        Ok(opened) => opened,
        Err(error) => return warn!("{} cannot be read: {}", error.path.display(), error.source),
    };
    let length = path.metadata().map_or(0, |metadata| metadata.len());
    if length < level.reached {
        warn!(
            "{} has only {length} of the {} bytes that this node has written. Unless you have removed letters, check \
             the disk: this node's earlier log names some of their keys",
            path.display(),
            level.reached
        );
        length_mark.raise(Level { reached: length, ..level });
    }
}

/// The offsets of the damaged lines.
fn damaged_lines(path: &Path) -> io::Result<Vec<u64>> {
    let mut offsets = Vec::new();
    visit_last_lines(path, CHECKED, |at, line| offsets.extend((!is_intact(line)).then_some(at)))?;
    Ok(offsets)
}

/// Visits the lines within the last `bytes` of the file, each with its offset.
fn visit_last_lines(path: &Path, bytes: u64, mut visit: impl FnMut(u64, &[u8])) -> io::Result<()> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(bytes);
    let mut at = file.seek(SeekFrom::Start(start))?;
    for line in BufReader::new(file.take(bytes)).split(b'\n') {
        let line = line?;
        let is_partly_read = start > 0 && at == start;
        if !is_partly_read && !line.is_empty() {
            visit(at, &line);
        }
        at += line.len() as u64 + 1;
    }
    Ok(())
}

/// Lines of earlier releases have no checksum. They count as intact if they are JSON.
fn is_intact(line: &[u8]) -> bool {
    let (start, end) = line.split_at(line.len().saturating_sub(ENDING));
    if end.starts_with(CHECKSUM.as_bytes()) {
        end == ending(start).as_bytes()
    } else {
        serde_json::from_slice::<IgnoredAny>(line).is_ok()
    }
}

fn line(letter: &Letter<'_>) -> Value {
    let Letter { at, group, key, changes, error } = letter;
    let value = match &changes.saves {
        None => Value::Null,
        Some(NewValue::Whole(value)) => text(value),
        Some(NewValue::Fields(fields)) => {
            let value = |value: &Option<Bytes>| value.as_ref().map_or(Value::Null, text);
            let by_name =
                fields.iter().map(|(field, new)| Some((std::str::from_utf8(field).ok()?.to_owned(), value(new))));
            // A name in a JSON object must be UTF-8. If one is not, the value is a list of pairs.
            let pairs = || fields.iter().map(|(field, new)| json!([text(field), value(new)])).collect();
            by_name.collect::<Option<Map<_, _>>>().map_or_else(|| Value::Array(pairs()), Value::Object)
        }
    };
    json!({ "at_ms": at, "group": group, "key": text(key), "removes": changes.removes, "value": value, "error": error })
}

fn text(bytes: &Bytes) -> Value {
    json!(JsonText::of(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_letter_is_a_line_of_json() {
        let directory = tempfile::tempdir().unwrap();
        let fields = vec![("a".into(), Some("1\n".into())), ("b".into(), None)];
        let all = [
            Changes { removes: false, saves: Some(NewValue::Whole(Bytes::from_static(b"\xff"))) },
            Changes { removes: true, saves: Some(NewValue::Fields(fields)) },
        ];
        for changes in &all {
            let key = Bytes::from_static(b"k:1");
            let letter = Letter { at: 7, group: "k", key: &key, changes, error: "no" };
            add(directory.path(), &[letter]).unwrap();
        }
        let text = std::fs::read_to_string(directory.path().join(FILE)).unwrap();
        let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(lines[0]["value"]["base64"], "/w==");
        assert_eq!(lines[1]["value"], json!({ "a": "1\n", "b": null }));
        assert_eq!((&lines[1]["removes"], &lines[0]["error"]), (&json!(true), &json!("no")));
    }

    #[test]
    fn fields_with_names_that_are_not_utf8_become_pairs() {
        let fields = vec![(Bytes::from_static(b"\xfe"), Some("1".into())), (Bytes::from_static(b"\xff"), None)];
        let changes = Changes { removes: false, saves: Some(NewValue::Fields(fields)) };
        let letter = Letter { at: 7, group: "k", key: &"k:1".into(), changes: &changes, error: "no" };
        assert_eq!(line(&letter)["value"], json!([[{ "base64": "/g==" }, "1"], [{ "base64": "/w==" }, null]]));
    }

    #[test]
    fn a_flipped_bit_in_a_letter_is_found_and_letters_without_checksum_are_intact() {
        let directory = tempfile::tempdir().unwrap();
        let (path, earlier) = (directory.path().join(FILE), "{\"key\":\"k:0\"}\n");
        std::fs::write(&path, earlier).unwrap();
        let changes = Changes { removes: false, saves: Some(NewValue::Whole("1234".into())) };
        add(directory.path(), &[Letter { at: 7, group: "k", key: &"k:1".into(), changes: &changes, error: "no" }])
            .unwrap();
        assert!(damaged_lines(&path).unwrap().is_empty());
        let whole = std::fs::read(&path).unwrap();
        for place in earlier.len()..whole.len() - ENDING {
            let mut damaged = whole.clone();
            damaged[place] ^= 1;
            std::fs::write(&path, damaged).unwrap();
            assert_eq!(damaged_lines(&path).unwrap(), [earlier.len() as u64], "byte {place}");
        }
    }

    #[test]
    fn a_letter_after_a_torn_line_has_its_own_line() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        std::fs::write(&path, "{\"at_ms\":").unwrap();
        let changes = Changes { removes: true, saves: None };
        add(directory.path(), &[Letter { at: 7, group: "k", key: &"k:1".into(), changes: &changes, error: "no" }])
            .unwrap();
        let text = std::fs::read_to_string(path).unwrap();
        let last: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
        assert_eq!((text.lines().count(), &last["key"]), (2, &json!("k:1")));
    }
}
