//! A restore succeeds while a node runs.

use std::process::Command;

use forebay_test_postgres::program;

use super::{Guest, USERS, names};

/// The numbers of publications, change tables and sets of triggers.
const OBJECTS: &str =
    "SELECT (SELECT count(*) FROM pg_publication), (SELECT count(*) FROM pg_attribute WHERE attname = 'forebay_rows'),
    (SELECT count(*) FROM pg_trigger WHERE tgname ~ '^forebay.*_truncate$')";

/// With the constraint, a restore takes as long as the setting `test.pause` says.
fn start() -> (Guest, tempfile::TempPath) {
    let schema = format!(
        "{USERS} CREATE TABLE notes (LIKE users INCLUDING ALL); INSERT INTO notes TABLE users;
         CREATE TABLE slow (id int CHECK (pg_sleep(current_setting('test.pause', true)::float8)::text = '')); INSERT INTO slow VALUES (1)"
    );
    let guest = Guest::start(&schema, &(names("users", "wal") + &names("notes", "notify")), &[]);
    (guest, tempfile::NamedTempFile::new().unwrap().into_temp_path())
}

fn can_be_dumped(guest: &Guest) -> bool {
    let printed = Command::new(program("pg_dump")).arg("--version").output().unwrap().stdout;
    let major = String::from_utf8_lossy(&printed).split([' ', '.']).find_map(|word| word.parse::<u32>().ok());
    major >= guest.database.sql("SELECT current_setting('server_version_num')::int / 10000").parse().ok()
}

fn assert_followed(guest: &mut Guest) {
    guest.database.await_sql(OBJECTS, "1|1|1");
    guest.await_followed();
    guest.assert_change("users:1", "UPDATE users SET name = 'Eva'", "Eva");
    guest.assert_change("notes:1", "UPDATE notes SET name = 'Eva'", "Eva");
}

#[test]
fn pg_restore_succeeds_and_its_rows_are_served() {
    let (mut guest, file) = start();
    if !can_be_dumped(&guest) {
        return println!("skipped: pg_dump is older than the server");
    }
    guest.database.run_tool("pg_dump", &["--format=custom", "--file", file.to_str().unwrap()]);
    for pause in [0, 6] {
        assert_followed(&mut guest);
        guest.database.sql(&format!("ALTER ROLE ALL SET test.pause = {pause}"));
        guest.database.run_tool("pg_restore", &["--clean", file.to_str().unwrap()]);
    }
    assert_followed(&mut guest);
}

#[test]
fn a_restore_by_psql_that_outlasts_the_quiet_period_succeeds_and_can_be_repeated() {
    let (mut guest, file) = start();
    if !can_be_dumped(&guest) {
        return println!("skipped: pg_dump is older than the server");
    }
    let dump = guest.database.run_tool("pg_dump", &["--clean"]);
    let waiting = "DO $$ BEGIN WHILE NOT EXISTS (SELECT FROM pg_publication_rel) OR NOT EXISTS (SELECT FROM pg_trigger) LOOP \
                   PERFORM pg_sleep(0.1); END LOOP; END $$;\nCREATE TRIGGER";
    for script in [dump.replacen("CREATE TRIGGER", waiting, 1), dump] {
        std::fs::write(&file, script).unwrap();
        guest.database.run_tool("psql", &["--set=ON_ERROR_STOP=1", "--file", file.to_str().unwrap()]);
        assert_followed(&mut guest);
    }
}

#[test]
fn dropped_objects_return_under_other_names() {
    let (mut guest, _) = start();
    guest.database.sql("DROP PUBLICATION forebay; DROP SCHEMA forebay_triggers CASCADE");
    guest.await_log("no feed reports the changes of these groups");
    assert_followed(&mut guest);
    guest.database.sql("CREATE SCHEMA forebay_triggers; CREATE PUBLICATION forebay");
}
