//! A sidecar answers repeated reads from its own memory, and no such copy outlasts a commit.

use std::net::Ipv4Addr;
use std::time::Duration;

use forebay_redis_tests::cluster::link_proxy::{LinkConditions, LinkProxy};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::port::client::Request;
use forebay_redis_tests::port::{Sidecar, Stage};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

use super::{ITEMS, READ, RESTORE, WRITES};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A sidecar whose link to the node can be slowed down or cut.
fn sidecar_behind_proxy(stage: &Stage) -> (Sidecar, LinkProxy) {
    let (outside, port) = (Ipv4Addr::new(127, 0, 0, 91), stage.node.address().port());
    let proxy = LinkProxy::between(outside, Ipv4Addr::LOCALHOST, &[port], 0);
    let sidecar = Sidecar::start(&stage.database.url(), &["--cache", &format!("redis://{outside}:{port}")]);
    sidecar.port.await_cache();
    (sidecar, proxy)
}

#[test]
fn local_hits_reach_neither_the_node_nor_postgres_and_count_for_their_query() {
    const READS: u64 = 2000;
    let stage = Stage::start(ITEMS);
    let (sidecar, mut redis) = (stage.sidecar(), stage.node.connect());
    let (port, mut client) = (sidecar.port, sidecar.port.connect());
    port.await_local_hit(&mut client, READ);
    let (commands, relayed) = (redis.figure("stats", "total_commands_processed"), port.figure("relayed_total"));
    for _ in 0..READS {
        assert_eq!(["BEGIN", READ, "COMMIT"].map(|sql| client.sql(sql)), ["", "old", ""]);
    }
    assert!(redis.figure("stats", "total_commands_processed") < commands + READS / 2);
    assert!(port.figure("relayed_total") < relayed + READS / 10);
    let is_reported = || {
        let queries = redis.command("FOREBAY.QUERIES");
        let facts = queries.items().and_then(|queries| queries.first()?.items()).unwrap_or_default();
        facts.windows(2).any(|pair| {
            pair[0] == Reply::bulk("hits") && matches!(pair[1], Reply::Integer(hits) if hits as u64 > READS / 2)
        })
    };
    assert!(eventually(TIMEOUT, is_reported));
}

#[test]
fn the_read_after_a_load_is_local() {
    let stage = Stage::start(ITEMS);
    let sidecar = stage.sidecar();
    let (port, mut client, mut id) = (sidecar.port, sidecar.port.connect(), 100);
    port.await_local_hit(&mut client, READ);
    // On a busy machine, a read can miss its lease or its barrier.
    let is_local_at_once = || {
        id += 1;
        let (sql, before) = (format!("SELECT name FROM items WHERE id = {id}"), port.figure("local_hits_total"));
        assert_eq!([client.sql(&sql), client.sql(&sql)], ["", ""]);
        port.figure("local_hits_total") == before + 1
    };
    assert!(eventually(TIMEOUT, is_local_at_once));
}

#[test]
fn each_kind_of_change_ends_a_copy_before_it_returns() {
    let stage = Stage::start(ITEMS);
    let (sidecar, proxy) = sidecar_behind_proxy(&stage);
    let (mut writer, mut reader, mut redis) = (stage.port.connect(), sidecar.port.connect(), stage.node.connect());
    // Without the wait, the read would come before the invalidation.
    proxy.set(LinkConditions { delay: Duration::from_millis(30), ..LinkConditions::default() });
    for change in [
        WRITES[0],
        "TRUNCATE items; INSERT INTO items VALUES (1, 'new')",
        "ALTER TABLE items ALTER name TYPE text USING 'new'",
        "ALTER TABLE items RENAME TO former; CREATE TABLE items (id int PRIMARY KEY, name text); INSERT INTO items VALUES (1, 'new')",
    ] {
        writer.sql(RESTORE);
        assert_eq!(sidecar.port.await_local_hit(&mut reader, READ), "old");
        writer.sql(change);
        assert_eq!(reader.sql(READ), "new", "{change}");
    }
    assert_eq!(sidecar.port.await_local_hit(&mut reader, READ), "new");
    stage.database.sql(RESTORE);
    redis.await_reply("FOREBAY.SYNC", &Reply::ok());
    assert_eq!(reader.sql(READ), "old");
}

#[test]
fn a_sidecar_that_is_cut_off_serves_an_old_copy_only_without_the_guard() {
    let stage = Stage::start(ITEMS);
    let (sidecar, proxy) = sidecar_behind_proxy(&stage);
    let (mut writer, mut reader) = (stage.port.connect(), sidecar.port.connect());
    let mut read_after_commit = || {
        writer.sql(RESTORE);
        assert_eq!(sidecar.port.await_local_hit(&mut reader, READ), "old");
        proxy.set(LinkConditions { is_cut: true, ..LinkConditions::default() });
        writer.sql(WRITES[0]);
        let answer = reader.sql(READ);
        proxy.set(LinkConditions::default());
        assert!(eventually(TIMEOUT, || sidecar.port.await_local_hit(&mut reader, READ) == "new"));
        answer
    };
    assert_eq!(read_after_commit(), "new");
    assert_eq!(stage.node.connect().command("DEBUG GUARD local-copies 0"), Reply::ok());
    let is_old = || {
        stage.database.sql(RESTORE);
        assert!(eventually(TIMEOUT, || sidecar.port.await_local_hit(&mut sidecar.port.connect(), READ) == "old"));
        read_after_commit() == "old"
    };
    assert!(eventually(TIMEOUT, is_old));
}

#[test]
fn a_paused_sidecar_delays_one_commit_and_then_serves_no_old_copy() {
    let stage = Stage::start(ITEMS);
    let sidecar = stage.sidecar();
    let (mut writer, mut reader) = (stage.port.connect(), sidecar.port.connect());
    sidecar.port.await_local_hit(&mut reader, READ);
    sidecar.process.pause();
    // If each commit waited for a lease, these would exceed the time limit.
    let mut commits = 0;
    let commit = || {
        commits += [RESTORE, WRITES[0]].repeat(5).into_iter().map(|sql| writer.sql(sql)).count();
        commits >= 200
    };
    assert!(eventually(TIMEOUT, commit));
    reader.send(&Request::from(READ).bytes);
    sidecar.process.resume();
    assert_eq!(reader.until_ready().text(), "new");
    assert_eq!(sidecar.port.await_local_hit(&mut reader, READ), "new");
}

#[test]
fn a_copy_is_dropped_when_a_sign_shows_its_change() {
    let stage = Stage::start(ITEMS);
    let (sidecar, proxy) = sidecar_behind_proxy(&stage);
    let (mut reader, mut writer) = (sidecar.port.connect(), stage.direct());
    proxy.set(LinkConditions { delay: Duration::from_millis(30), ..LinkConditions::default() });
    assert_eq!(sidecar.port.await_local_hit(&mut reader, READ), "old");
    writer.sql(WRITES[0]);
    assert_eq!(reader.sql(&format!("{READ} AND random() >= 0")), "new");
    assert_eq!(reader.sql(READ), "new");
}

#[test]
fn copies_stay_within_their_memory() {
    const LIMIT: u64 = 256 << 10;
    let schema = "CREATE TABLE pages AS SELECT id, repeat('x', 4000) AS body FROM generate_series(1, 200) id;
        ALTER TABLE pages ADD PRIMARY KEY (id)";
    let stage = Stage::at(Database::start_with(schema, &[("wal_level", "logical")]), &["--queries"]);
    stage.learn_at_first_sight();
    let cache = format!("redis://{}", stage.node.address());
    let sidecar = Sidecar::start(&stage.database.url(), &["--cache", &cache, "--local-memory", &LIMIT.to_string()]);
    let (port, mut client) = (sidecar.port, sidecar.port.connect());
    for id in 1..=200 {
        assert_eq!(port.await_local_hit(&mut client, &format!("SELECT body FROM pages WHERE id = {id}")).len(), 4000);
    }
    assert!(eventually(TIMEOUT, || (LIMIT / 2..=LIMIT).contains(&port.figure("local_bytes"))));
}
