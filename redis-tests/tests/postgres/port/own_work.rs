//! The logins, queries and changes that Forebay costs Postgres.

use std::time::Instant;

use forebay_redis_tests::port::Stage;

use super::{ITEMS, READ};

#[test]
fn a_commit_needs_no_login() {
    let stage = Stage::start(ITEMS);
    let (sidecar, mut direct) = (stage.sidecar(), stage.direct());
    let mut client = sidecar.port.connect();
    sidecar.port.await_local_hit(&mut client, READ);
    // After such a sign of a switchover, a barrier needs a login of its own, unless it knows its server.
    client.sql("CREATE ROLE guest; ALTER ROLE guest SET default_transaction_read_only = on");
    let mut logins = || direct.sql("SELECT sum(sessions) FROM pg_stat_database").parse::<u64>().expect("a number");
    let (began, before) = (Instant::now(), logins());
    for number in 0..40 {
        client.sql(&format!("UPDATE items SET name = '{number}' WHERE id = 1"));
        assert_eq!(sidecar.port.await_hit(&mut client, READ).text(), number.to_string());
    }
    // The feed probes once a second meanwhile, and the first loads and checks open connections.
    let (logins, allowed) = (logins() - before, 10 + 2 * began.elapsed().as_secs());
    assert!(logins <= allowed, "{logins} logins");
}

#[test]
fn a_table_gets_old_rows_only_after_updates() {
    let stage = Stage::start(ITEMS);
    let (mut client, identity) = (stage.port.connect(), "SELECT relreplident FROM pg_class WHERE relname = 'items'");
    let sql = "SELECT count(*) FROM items WHERE name = 'old'";
    for id in 6..10 {
        client.sql(&format!("INSERT INTO items VALUES ({id}, 'old')"));
        assert_eq!(stage.port.await_hit(&mut client, sql).text(), id.to_string());
    }
    assert_eq!(stage.database.sql(identity), "d");
    for id in 1..=2 {
        client.sql(&format!("UPDATE items SET name = 'new' WHERE id = {id}"));
        assert_eq!(client.sql(sql), (9 - id).to_string());
    }
    stage.database.await_sql(identity, "f");
}

#[test]
fn a_query_of_many_tables_hits() {
    let tables = String::from_iter(
        (0..40).map(|at| format!("CREATE TABLE t{at} (id int PRIMARY KEY); INSERT INTO t{at} VALUES (1);")),
    );
    let stage = Stage::start(&tables);
    let sql = format!(
        "SELECT id FROM t0{} WHERE id = 1",
        String::from_iter((1..40).map(|at| format!(" JOIN t{at} USING (id)")))
    );
    let mut client = stage.port.connect();
    assert_eq!(stage.port.await_hit(&mut client, &sql).text(), "1");
    client.sql("DELETE FROM t39");
    assert_eq!(client.sql(&sql), "");
}
