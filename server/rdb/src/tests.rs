//! Reads the payloads of real servers, and files that this crate has written.

mod fuzz;

use forebay_store::{Store, StoreConfig, StreamId, ValueRef};

use crate::format::{kind, opcode};
use crate::{Checksum, RdbError, RdbItem, RdbProblem, RdbReader, RdbValue, RdbVersion, payload, write};

const NOW: i64 = 1_700_000_000_000;
const LIMIT: usize = 1 << 20;

/// The values of `tests/payloads.txt`, as [`describe`] shows them.
fn expected(name: &str) -> String {
    match name {
        "number" => "string -70000".to_owned(),
        "compressed" => format!("string {}", "ab".repeat(50)),
        "list" => format!("list a 7 -7 300 -5000 70000 -9000000 5000000000 {}", "x".repeat(70)),
        "integers" => "set -3 70000".to_owned(),
        "set" => "set 5 a".to_owned(),
        "zset" => "zset a=-inf b=1.5 c=3".to_owned(),
        "hash" => "hash a=1 b=".to_owned(),
        "expiring" => "hash a=1 a@4102444800000 b=2 c=3 c@4102444800500".to_owned(),
        "stream" => "stream 1-1:a=1 3-5:b=x 3-5:c=y g:1-1:c:1000:3".to_owned(),
        other => panic!("{other} is not expected"),
    }
}

/// The name and the bytes of each payload of a real server.
fn real_payloads() -> Vec<(&'static str, Vec<u8>)> {
    let parse = |line: &'static str| {
        let (name, hex) = (line.split(' ').next().unwrap(), line.rsplit(' ').next().unwrap());
        (name, (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect())
    };
    include_str!("tests/payloads.txt").lines().skip(1).map(parse).collect()
}

fn describe(value: &RdbValue) -> String {
    let (text, name) = (String::from_utf8_lossy, value.object_type.as_str());
    let element = |[first, second]: [&[u8]; 2]| match name {
        "hash" => format!("{}={}", text(first), text(second)),
        "zset" => format!("{}={}", text(first), f64::from_le_bytes(second.try_into().unwrap())),
        _ => text(first).into_owned(),
    };
    let mut words: Vec<String> = Vec::new();
    if name == "stream" {
        for entry in value.stream.log.after(StreamId::ZERO) {
            words.extend(entry.fields().map(|(name, value)| format!("{}:{}={}", entry.id, text(name), text(value))));
        }
        for (group_name, group) in &value.stream.groups {
            for (id, (consumer, delivery)) in group.pending() {
                words.push(format!("{}:{id}:{}:{}:{}", text(group_name), text(consumer), delivery.at, delivery.count));
            }
        }
    } else {
        words.extend(value.elements().map(element));
    }
    words.extend(value.field_deadlines.iter().map(|(field, deadline)| format!("{}@{deadline}", text(field))));
    if name != "list" {
        words.sort();
    }
    format!("{name} {}", words.join(" "))
}

/// Stores a value, and calls `look` with the stored one.
fn with_stored<T>(value: &RdbValue, look: impl FnOnce(ValueRef<'_>) -> T) -> Option<T> {
    thread_local!(static STORE: Store = Store::new(StoreConfig::default()));
    STORE.with(|store| {
        let (key, mut keyspace) = (store.key(0, 1, b"k"), store.lock(1, NOW));
        value.store(&mut keyspace, &key, None);
        keyspace.peek(&key).map(|entry| look(entry.value()))
    })
}

fn file_of_all_values(version: RdbVersion) -> Vec<u8> {
    let mut file = Vec::new();
    write::header(&mut file, version);
    write::function(&mut file, b"#!lua");
    write::select_db(&mut file, 3);
    for (name, bytes) in real_payloads() {
        write::read_key(&mut file, version, name.as_bytes(), Some(NOW), &payload::read_value(&bytes, LIMIT).unwrap());
        write::aux(&mut file, b"after", name.as_bytes());
    }
    write::end(&mut file, Checksum::default());
    file
}

fn items(file: &[u8]) -> Result<Vec<String>, RdbError> {
    let (mut reader, mut items) = (RdbReader::new(file)?, Vec::new());
    while let Some(item) = reader.next_item()? {
        items.push(match item {
            RdbItem::Aux { name, value } => format!("aux {} {}", name.escape_ascii(), value.escape_ascii()),
            RdbItem::Function(source) => format!("function {}", source.escape_ascii()),
            RdbItem::Key { db, key, deadline, value } => {
                format!("{db} {} {deadline:?} {}", key.escape_ascii(), describe(value))
            }
            RdbItem::Module { key, type_name, .. } => format!("module {} {type_name}", key.escape_ascii()),
        });
    }
    Ok(items)
}

fn file_with(version: u16, records: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    write::header(&mut file, RdbVersion(version));
    file.extend_from_slice(records);
    write::end(&mut file, Checksum::default());
    file
}

#[test]
fn payloads_of_real_servers_are_read_stored_and_written_again() {
    for (name, bytes) in real_payloads() {
        let value = payload::read_value(&bytes, LIMIT).unwrap();
        assert_eq!(describe(&value), expected(name), "type {}", bytes[0]);
        let again = payload::read_value(&payload::of_read_value(&value), LIMIT).unwrap();
        assert!(again.is_same(&value, NOW), "{name}: {}", describe(&again));
        let stored = payload::read_value(&with_stored(&value, payload::of_value).unwrap(), LIMIT).unwrap();
        assert!(stored.is_same(&value, NOW), "{name}: {}", describe(&stored));
    }
}

#[test]
fn different_values_are_not_the_same() {
    let values: Vec<_> =
        real_payloads().into_iter().map(|(name, bytes)| (name, payload::read_value(&bytes, LIMIT).unwrap())).collect();
    for (name, value) in &values {
        for (other_name, other) in values.iter().filter(|(other_name, _)| *name != "stream" || name != other_name) {
            assert_eq!(value.is_same(other, NOW), name == other_name, "{name} and {other_name}");
        }
    }
}

#[test]
fn files_of_each_version_keep_all_values_and_the_deadlines_of_fields() {
    let mut wanted = vec!["function #!lua".to_owned()];
    for (name, _) in real_payloads() {
        wanted.extend([format!("3 {name} Some({NOW}) {}", expected(name)), format!("aux after {name}")]);
    }
    for version in [RdbVersion::SNAPSHOT, RdbVersion::REDIS_7_4, RdbVersion::VALKEY_9] {
        assert_eq!(items(&file_of_all_values(version)).unwrap(), wanted, "version {version}");
    }
}

#[test]
fn a_snapshot_keeps_the_deadlines_of_stored_fields_and_expired_fields_are_not_stored() {
    let store = Store::new(StoreConfig::default());
    let bytes = real_payloads().into_iter().find(|(name, _)| *name == "expiring").unwrap().1;
    let (key, mut keyspace) = (store.key(0, 1, b"k"), store.lock(1, 4_102_444_800_100));
    payload::read_value(&bytes, LIMIT).unwrap().store(&mut keyspace, &key, None);
    let mut record = Vec::new();
    write::entry(&mut record, RdbVersion::SNAPSHOT, b"k", &keyspace.peek(&key).unwrap());
    assert_eq!(items(&file_with(11, &record)).unwrap(), ["0 k None hash b=2 c=3 c@4102444800500"]);
}

#[test]
fn a_file_is_written_and_read_in_pieces() {
    let (mut file, mut piece, mut checksum) = (Vec::new(), Vec::new(), Checksum::default());
    let (field, fields) = (|number: usize| format!("{number:05}"), 20_000);
    write::header(&mut piece, RdbVersion::SNAPSHOT);
    write::field_deadlines(&mut piece, [(&b"00000"[..], 5)]);
    piece.push(kind::HASH);
    write::string(&mut piece, b"h");
    write::length(&mut piece, fields as u64);
    for number in 0..fields {
        checksum.update(&piece);
        file.append(&mut piece);
        write::element(&mut piece, forebay_store::ObjectType::Hash, &[field(number).as_bytes(), b"v"]);
    }
    write::end(&mut piece, checksum);
    file.append(&mut piece);
    let others: Vec<String> = (1..fields).map(|number| field(number) + "=v").collect();
    assert!(items(&file).unwrap() == [format!("0 h None hash 00000=v 00000@5 {}", others.join(" "))]);
}

#[test]
fn every_cut_and_every_changed_byte_of_a_file_is_noticed() {
    let mut file = file_of_all_values(RdbVersion::SNAPSHOT);
    for at in 0..file.len() {
        let error = items(&file[..at]).unwrap_err();
        assert!(matches!(error, RdbError { problem: RdbProblem::Truncated, offset } if offset == at as u64), "{error}");
        file[at] ^= 0x10;
        assert!(items(&file).is_err(), "byte {at}");
        file[at] ^= 0x10;
    }
}

#[test]
fn new_parts_of_valkey_9_2_are_refused_with_their_cause() {
    let problem = |code| items(&file_with(81, &[code, 1, b'k', 0])).unwrap_err().problem;
    assert!(matches!(problem(23), RdbProblem::PathHash));
    assert!(matches!(problem(242), RdbProblem::Commands));
    assert!(matches!(items(b"VCS\x01\x01\x00\x01\x04\x22\x4d\x18").unwrap_err().problem, RdbProblem::Compressed));
    assert_eq!(items(&file_with(81, &[kind::STRING, 1, b'k', 1, b'v'])).unwrap(), ["0 k None string v"]);
}

#[test]
fn an_unknown_type_is_too_new_only_in_a_later_version() {
    let problem = |version, code| items(&file_with(version, &[code, 1, b'k', 0])).unwrap_err().problem;
    assert!(matches!(problem(11, 22), RdbProblem::Damaged(_)));
    assert!(matches!(problem(80, 24), RdbProblem::Damaged(_)));
    assert!(matches!(problem(82, 24), RdbProblem::TooNew { version: RdbVersion(82), code: 24 }));
    assert!(matches!(problem(14, 28), RdbProblem::TooNew { version: RdbVersion(14), code: 28 }));
    assert_eq!(items(&file_with(99, &[kind::STRING, 1, b'k', 1, b'v'])).unwrap(), ["0 k None string v"]);
    assert!(matches!(items(b"PK\x03\x04 an archive").unwrap_err().problem, RdbProblem::NotRdb));
}

#[test]
fn old_encodings_are_read_and_hints_and_modules_are_skipped() {
    let module = b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x02\x07\x05\x02{}\x04\0\0\0\0\0\0\0\0\x00";
    let records: [&[u8]; 9] = [
        &[opcode::DB_SIZES, 4, 0, opcode::SLOT_SIZES, 1, 2, 3, opcode::IDLE, 9, opcode::FREQUENCY, 200],
        b"\xfd\x02\0\0\0\x09\x01m\x0c\x02\x01a\x01\x01b?\x01c\x00\x00\xff",
        b"\x03\x01z\x02\x01a\x032.5\x01b\xfe",
        b"\x0a\x01l\x0e\x0e\0\0\0\x0a\0\0\0\x01\0\x00\x01q\xff",
        b"\x02\x05empty\x00",
        b"\x07\x01j",
        module,
        &[opcode::MODULE_DATA],
        module,
    ];
    let wanted = ["0 m Some(2000) hash a=b c=", "0 z None zset a=2.5 b=inf", "0 l None list q", "module j ReJSON-RL"];
    assert_eq!(items(&file_with(9, &records.concat())).unwrap(), wanted);
}

#[test]
fn both_forms_of_a_size_behind_an_element_are_read() {
    for size in [&[0x00, 0xff, 0xff][..], &[0x7f, 0xff]] {
        let element = [&[0xf0][..], &16_378u32.to_le_bytes(), &[b'x'; 16_378], size].concat();
        let listpack = [&(element.len() as u32 + 9).to_le_bytes()[..], &[2, 0], &element, &[7, 1, 0xff]].concat();
        let mut body = vec![kind::SET_LISTPACK];
        write::string(&mut body, &listpack);
        let value = payload::read_value(&payload::seal(body, RdbVersion::SNAPSHOT), LIMIT).unwrap();
        assert_eq!(describe(&value), format!("set 7 {}", "x".repeat(16_378)));
    }
}

#[test]
fn announced_lengths_allocate_no_memory_and_compression_has_a_limit() {
    let problem = |body: &[u8], limit| {
        payload::read_value(&payload::seal(body.to_vec(), RdbVersion::SNAPSHOT), limit).err().unwrap().problem
    };
    let huge = b"\x81\x7f\xff\xff\xff\xff\xff\xff\xff";
    for code in [kind::LIST, kind::HASH, kind::ZSET, kind::LIST_LISTPACKS, kind::STREAM_3] {
        assert!(matches!(problem(&[&[code][..], huge].concat(), usize::MAX), RdbProblem::Truncated));
    }
    assert!(matches!(problem(&[&[kind::STRING][..], huge].concat(), usize::MAX), RdbProblem::TooLarge));
    let compressed = real_payloads().into_iter().find(|(name, _)| *name == "compressed").unwrap().1;
    assert!(matches!(problem(&compressed[..compressed.len() - 10], 99), RdbProblem::TooLarge));
}

#[test]
fn a_payload_names_the_oldest_version_that_holds_its_value() {
    for (name, bytes) in real_payloads() {
        let written = payload::of_read_value(&payload::read_value(&bytes, LIMIT).unwrap());
        let versions: &[u8] = match name {
            "zset" => &[8],
            "stream" if bytes[0] == kind::STREAM_1 => &[9],
            "stream" => &[10, 11],
            "expiring" => &[80],
            _ => &[6],
        };
        assert!(versions.contains(&written[written.len() - 10]), "{name}");
    }
}

#[test]
fn libraries_survive_their_payload() {
    let bytes = payload::of_functions([&b"one"[..], b"two"]);
    assert_eq!(payload::read_functions(&bytes, LIMIT).unwrap(), [b"one", b"two"]);
    assert!(matches!(payload::read_functions(&bytes, 5).unwrap_err().problem, RdbProblem::TooLarge));
    assert!(matches!(payload::read_functions(&bytes[1..], LIMIT).unwrap_err().problem, RdbProblem::WrongChecksum));
}
