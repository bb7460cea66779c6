use super::*;

/// Each conflict as its kind, its object and its part. `*` is an unknown name.
fn scan(scanner: &mut ConflictScanner, sql: &str) -> String {
    let describe = |Conflict { kind, schema, names, parts }: Conflict| {
        let name = if names.is_empty() { "*".to_owned() } else { names.join("|") };
        let schema = schema.map(|schema| schema + ".").unwrap_or_default();
        format!("{kind:?} {schema}{name} {}", parts.join("|")).trim_end().to_owned()
    };
    Vec::from_iter(scanner.scan(sql).into_iter().map(describe)).join(", ")
}

fn assert_conflicts(cases: &[(&str, &str)]) {
    for (sql, expected) in cases {
        assert_eq!(scan(&mut ConflictScanner::default(), sql), *expected, "{sql}");
    }
}

#[test]
fn statements_that_a_feed_can_disturb_name_their_objects() {
    assert_conflicts(&[
        (r#"ALTER TABLE "Shop"."a""b" DROP CONSTRAINT "a_pkey" CASCADE"#, "DropConstraint Shop.a\"b a_pkey"),
        ("alter table if exists only T drop if exists ID", "DropColumn t id"),
        ("/* x */ ALTER TABLE db.s.t ADD a numeric(3, 1), DROP COLUMN b", "DropColumn s.t b"),
        ("ALTER TABLE t REPLICA IDENTITY NOTHING, SET UNLOGGED", "SetIdentity t, SetUnlogged t"),
        ("DROP INDEX CONCURRENTLY IF EXISTS a, s.b", "DropIndex a, DropIndex s.b"),
        ("CREATE TABLE p PARTITION OF t DEFAULT", "AddPartition t"),
        ("ALTER TABLE t ATTACH PARTITION p FOR VALUES IN ('secret')", "AddPartition t"),
        ("ALTER TABLE t ADD b int GENERATED ALWAYS AS (a + 1)", "AddVirtualColumn t"),
        ("DROP DATABASE IF EXISTS shop WITH (FORCE);", "DropDatabase shop"),
        ("ALTER DATABASE shop SET TABLESPACE fast", "DropDatabase shop"),
        ("ALTER DATABASE shop RENAME TO old", "RenameDatabase shop"),
        ("CREATE DATABASE template WITH TEMPLATE = 'Shop'", "CopyDatabase Shop"),
        ("SELECT 1; UPDATE t SET a = ';'; ALTER TABLE t DROP a; ALTER TABLE t DROP a", "DropColumn t a"),
    ]);
}

#[test]
fn other_statements_have_no_conflict() {
    let texts = [
        "",
        "ALTER TABLE",
        "ALTER TABLE t DROP CONSTRAINT 'open",
        "SELECT 'ALTER TABLE t DROP a'",
        "INSERT INTO log VALUES ('; DROP DATABASE shop')",
        "ALTER TABLE t ALTER a DROP NOT NULL, ALTER b DROP DEFAULT, REPLICA IDENTITY FULL, SET LOGGED",
        "ALTER TABLE t ADD a int GENERATED ALWAYS AS IDENTITY, ADD b int GENERATED ALWAYS AS (a) STORED",
        "ALTER ROLE ann PASSWORD 'DROP DATABASE shop'",
        "CREATE FUNCTION f() RETURNS void LANGUAGE sql AS $$ALTER TABLE t DROP a$$",
        "DO $$ BEGIN RAISE 'DROP INDEX a'; END $$",
        "CREATE DATABASE shop",
        "DROP TABLE t",
    ];
    assert_conflicts(&texts.map(|sql| (sql, "")));
}

#[test]
fn blocks_are_searched_with_the_texts_that_they_execute() {
    assert_conflicts(&[
        ("DO $x$ BEGIN IF true THEN ALTER TABLE t DROP CONSTRAINT k; END IF; END $x$", "DropConstraint t k"),
        ("DO LANGUAGE plpgsql 'BEGIN EXECUTE ''ALTER TABLE t SET UNLOGGED''; END'", "SetUnlogged t"),
        ("DO $$ BEGIN EXECUTE 'ALTER TABLE t DROP CONSTRAINT ' || name; END $$", "DropConstraint t"),
        ("DO $$ BEGIN EXECUTE 'ALTER TABLE t_' || year || ' DROP id'; END $$", "DropColumn * id"),
        ("DO $$ BEGIN EXECUTE format('ALTER TABLE s.%I DROP CONSTRAINT %I', a, 'b'); END $$", "DropConstraint s.*"),
    ]);
}

#[test]
fn an_object_keeps_its_former_names_within_a_transaction() {
    let mut scanner = ConflictScanner::default();
    for sql in ["ALTER TABLE t RENAME TO u", "ALTER TABLE u RENAME id TO a; ALTER TABLE u RENAME COLUMN a TO b"] {
        assert_eq!(scan(&mut scanner, sql), "");
    }
    assert_eq!(scan(&mut scanner, "ALTER TABLE u DROP b"), "DropColumn u|t b|a|id");
    assert_eq!(scan(&mut scanner, "ALTER INDEX k RENAME TO old; DROP INDEX old"), "DropIndex old|k");
}
