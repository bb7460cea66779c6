//! The file of dead letters: write-behind changes that can never reach the database. The database
//! has refused them for good, or no group has a statement for them any more. Each one is a line of
//! JSON, for an operator to read.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

use bytes::Bytes;
use forebay_origin::NewValue;
use forebay_store::UnixMillis;
use serde_json::{Map, Value, json};

use super::record::Changes;
use super::sync_directory_of;

/// The file's name within the data directory.
pub const FILE: &str = "dead-letters.jsonl";

/// The changes of one key that can never reach the database.
pub struct Letter<'l> {
    pub at: UnixMillis,
    pub group: &'l str,
    pub key: &'l Bytes,
    pub changes: &'l Changes,
    pub error: &'l str,
}

/// Appends letters to the file in the directory, and syncs it.
///
/// # Errors
/// When the file cannot be written.
pub fn add(directory: &Path, letters: &[Letter<'_>]) -> io::Result<()> {
    let path = directory.join(FILE);
    let mut file = OpenOptions::new().create(true).read(true).append(true).open(&path)?;
    // An earlier attempt may have failed within a line, for example because the disk was full.
    let mut lines = if ends_within_a_line(&mut file)? { vec![b'\n'] } else { Vec::new() };
    for letter in letters {
        serde_json::to_writer(&mut lines, &line(letter))?;
        lines.push(b'\n');
    }
    file.write_all(&lines)?;
    file.sync_data()?;
    sync_directory_of(&path)
}

fn ends_within_a_line(file: &mut File) -> io::Result<bool> {
    if file.metadata()?.len() == 0 {
        return Ok(false);
    }
    let mut last = [0];
    file.seek(SeekFrom::End(-1))?;
    file.read_exact(&mut last)?;
    Ok(last != *b"\n")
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

/// UTF-8 becomes a JSON string. Other bytes become an object with the field `base64`.
fn text(bytes: &Bytes) -> Value {
    use base64::Engine as _;
    match std::str::from_utf8(bytes) {
        Ok(text) => Value::from(text),
        Err(_) => json!({ "base64": base64::engine::general_purpose::STANDARD.encode(bytes) }),
    }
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
