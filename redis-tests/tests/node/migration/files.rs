//! Imports and exports files, with Debian's redis-server.

use std::fs;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

use super::data::{LIBRARY, add_strings, assert_same, contents, fill, run_all};
use super::{fails, forebay, redis, succeeds, text, url};

#[test]
fn a_damaged_file_changes_nothing_and_an_interrupted_import_continues() {
    let directory = tempfile::tempdir().expect("a directory");
    let [file, damaged, record] = ["dump.rdb", "damaged.rdb", "record"].map(|name| directory.path().join(name));
    let (source, node) =
        (redis(&["--dir", text(directory.path()), "--databases", "32", "--rdbcompression", "no"]), forebay());
    let (mut old, mut new, to) = (source.connect(), node.connect(), url(node.address()));
    add_strings(&mut old, 100);
    run_all(&mut old, r#"SET large "x"*2000000|SELECT 1|SET a "x"*2000000|SELECT 20|SET b v|SAVE"#);
    let (mut bytes, both) = (fs::read(&file).expect("the file"), ["import", text(&file), text(&damaged), "--to", &to]);
    fs::write(&damaged, &bytes[..1000]).expect("a file");
    fails(&both, &["damaged.rdb: it is truncated (at byte 1000)"]);
    bytes[3_000_000] ^= 1;
    fs::write(&damaged, &bytes).expect("a file");
    fails(&both, &["damaged.rdb: it is damaged: its checksum is wrong"]);
    assert_eq!(new.command("DBSIZE"), Reply::Integer(0));
    fails(&["import", text(&file), "--to", &url(source.address())], &["is not Forebay"]);

    // The node has no database 20, so the import ends at the last key.
    let import = ["import", text(&file), "--to", &to, "--resume", text(&record)];
    fails(&import, &["keys copied: 102", "more --databases"]);
    let again = fails(&import, &["continuing", "more --databases"]);
    assert!(!again.contains("keys copied"), "{again}");
}

#[test]
fn keys_of_groups_reach_neither_the_cache_nor_postgres() {
    let writes = r#"write = "through"
save = "INSERT INTO products VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET name = excluded.name"
remove = "DELETE FROM products WHERE id = $1"
[[group]]
name = "name"
key = "name:{id}"
load = "SELECT name FROM products WHERE id = $1"
as = "string""#;
    let (database, directory) = (Database::start(&products::table(5)), tempfile::tempdir().expect("a directory"));
    let (node, source) = (Forebay::with_database(&database, &products::group(writes), &[]), redis(&[]));
    let (mut old, mut new, to) = (source.connect(), node.connect(), url(node.address()));
    run_all(&mut old, "MSET product:1 old product:9 old name:2 old session:1 kept");
    run_all(&mut new, "GET product:3|SET surplus v");
    let rows = database.sql("SELECT * FROM products ORDER BY id");

    let report = ["keys copied: 1\n", "the database: 3\n", "does not have: 1\n", "verified: no difference"];
    succeeds(&["import", &url(source.address()), "--to", &to, "--prune", "--verify"], &report);
    let payload = new.command("DUMP name:1");
    for key in ["product:1", "name:1"] {
        let restore = [b"RESTORE", key.as_bytes(), b"0", payload.text().expect("DUMP loads the key"), b"REPLACE"];
        assert!(new.call(&restore).expect("a reply").starts_with(b"-INGROUP"));
    }
    assert_eq!(database.sql("SELECT * FROM products ORDER BY id"), rows);
    let values = [Reply::bulk("product 1"), Reply::NilBulk, Reply::bulk("product 2"), Reply::bulk("kept")];
    assert_eq!(new.command("MGET product:1 product:9 name:2 session:1").items(), Some(&values[..]));
    succeeds(&["export", text(&directory.path().join("out.rdb")), "--from", &to], &["keys copied: 1\n", "of groups"]);
}

mod ecosystem {
    use super::*;

    #[test]
    fn every_type_survives_an_import_an_export_and_dump_and_restore() {
        let directory = tempfile::tempdir().expect("a directory");
        let (folder, file) = (text(directory.path()), directory.path().join("dump.rdb"));
        let (source, node) = (redis(&["--dir", folder]), forebay());
        let (mut old, mut new, to) = (source.connect(), node.connect(), url(node.address()));
        fill(&mut old);
        old.call(&["FUNCTION", "LOAD", LIBRARY]).expect("a reply");
        old.command("SAVE");
        let original = contents(&mut old, "*");

        // The rules are those of docs/migrating.md.
        assert_eq!(
            new.command("ACL SETUSER mover on >pw ~* +@read +restore +info +select +function|load"),
            Reply::ok()
        );
        let (mover, password) = (format!("redis://mover@{}", node.address()), directory.path().join("password"));
        fs::write(&password, "pw\n").expect("a file");
        let copied = format!("keys copied: {}\nlibraries of functions copied: 1\n", original.len());
        let import = ["import", text(&file), "--to", &mover, "--to-password-file", text(&password), "--verify"];
        succeeds(&import, &[&copied, "verified: no difference"]);
        assert_same(&original, &contents(&mut new, "*"));
        assert_eq!(new.command("PEXPIRETIME list"), old.command("PEXPIRETIME list"));

        succeeds(&["export", text(&file), "--from", &to], &[&copied, "RDB version 10"]);
        let restarted = redis(&["--dir", folder]);
        let mut back = restarted.connect();
        back.await_reply("FCALL answer 0", &Reply::Integer(42));
        assert_same(&original, &contents(&mut back, "*"));

        // With this setting, Redis checks every byte of a payload.
        run_all(&mut back, "CONFIG SET sanitize-dump-payload yes|FLUSHDB|FUNCTION FLUSH");
        for key in new.command("KEYS *").items().expect("keys").iter().filter_map(Reply::text) {
            let mut ask = |command: &[u8]| Reply::parse(&new.call(&[command, key]).expect("a reply"));
            let (payload, Reply::Integer(deadline)) = (ask(b"DUMP"), ask(b"PEXPIRETIME")) else {
                panic!("no deadline")
            };
            let deadline = deadline.max(0).to_string();
            let restore = [b"RESTORE", key, deadline.as_bytes(), payload.text().expect("a payload"), b"ABSTTL"];
            assert_eq!(back.call(&restore).expect("a reply"), b"+OK\r\n", "{}", key.escape_ascii());
        }
        assert_same(&original, &contents(&mut back, "*"));
        back.call(&[b"FUNCTION", &b"RESTORE"[..], new.command("FUNCTION DUMP").text().expect("a payload")])
            .expect("a reply");
        assert_eq!(back.command("FCALL answer 0"), Reply::Integer(42));

        run_all(&mut new, "DEL text|SADD set more|PERSIST list|XACK stream workers 1-1");
        let differences = ["missing in Forebay: 1", "different values: 2", "different deadlines: 1"];
        fails(&["import", text(&file), "--to", &to, "--verify-only"], &differences);
    }
}
