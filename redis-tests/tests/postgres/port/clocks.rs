//! A read that compares columns with the clock hits for as long as its result is exact.

use forebay_redis_tests::learned::LEARNING_TIME;
use forebay_redis_tests::port::Stage;
use forebay_redis_tests::port::client::{Client, Request};
use forebay_redis_tests::process::eventually;

const SESSIONS: &str = "CREATE TABLE sessions (id int PRIMARY KEY, expires timestamptz, ends timestamp);
    INSERT INTO sessions VALUES (1, now() + '1 day', now() AT TIME ZONE 'UTC' + '1 day'), (2, '2001-01-01', '2001-01-01');";

/// Postgres' clock in UTC, without an offset.
fn now(direct: &mut Client) -> String {
    direct.sql("SELECT clock_timestamp() AT TIME ZONE 'UTC'")
}

fn with_time(sql: &str, time: &str) -> Request {
    Request::extended(sql, &[Some(time.as_bytes())], [0, 0])
}

#[test]
fn reads_with_the_current_time_share_one_result() {
    let stage = Stage::start(SESSIONS);
    let sidecar = stage.sidecar();
    let (mut client, mut direct) = (sidecar.port.connect(), stage.direct());
    let forms: [fn(&str) -> Request; 5] = [
        |now| {
            (&format!("SELECT id FROM sessions WHERE (expires > '{now}+00:00'::timestamptz AND id IN (1, 2))")).into()
        },
        |now| with_time("SELECT id FROM sessions WHERE id IN (1, 2) AND $1 < ends", now),
        |now| with_time("SELECT id FROM sessions WHERE NOT expires <= $1", &format!("{}Z", now.replace(' ', "T"))),
        |_| "SELECT id FROM sessions WHERE expires > now()".into(),
        |_| "SELECT count(*) FROM (SELECT FROM sessions WHERE CURRENT_TIMESTAMP <= expires LIMIT 5) s".into(),
    ];
    for form in forms {
        let is_local_hit = || {
            let (request, before) = (form(&now(&mut direct)), sidecar.port.figure("local_hits_total"));
            assert_eq!(client.exchange(&request), direct.exchange(&request), "{request:?}");
            sidecar.port.figure("local_hits_total") > before
        };
        assert!(eventually(LEARNING_TIME, is_local_hit), "{:?}", form("now"));
    }
}

#[test]
fn a_row_expires_at_its_microsecond() {
    let stage = Stage::start(SESSIONS);
    let (mut client, mut direct) = (stage.port.connect(), stage.direct());
    let sql = "SELECT count(*) FROM sessions WHERE expires > $1";
    stage.port.await_hit(&mut client, with_time(sql, &format!("{}+00", now(&mut direct))));
    client.sql("UPDATE sessions SET expires = now() + '5 s' WHERE id = 1");
    for (offset, count) in [("-2 s", "1"), ("-1 us", "1"), ("0", "0"), ("1 us", "0"), ("2 s", "0"), ("-2 s", "1")] {
        let time = direct.sql(&format!("SELECT expires + '{offset}' FROM sessions WHERE id = 1"));
        assert_eq!(client.exchange(&with_time(sql, &time)).text(), count, "{offset}");
    }
}

#[test]
fn a_row_appears_on_time_and_hits_go_on_but_a_transaction_keeps_its_own_time() {
    let stage = Stage::start(SESSIONS);
    let sidecar = stage.sidecar();
    let ([mut client, mut early], mut direct) = ([(); 2].map(|()| sidecar.port.connect()), stage.direct());
    let sql = "SELECT count(*) FROM sessions WHERE expires <= now()";
    assert_eq!(sidecar.port.await_local_hit(&mut client, sql), "1");
    early.sql("BEGIN; SELECT 1");
    let mut deferred = sidecar.port.connect();
    assert_eq!(sidecar.port.await_local_hit(&mut deferred, sql), "1");
    deferred.sql("BEGIN");
    assert_eq!(sidecar.port.await_local_hit(&mut deferred, sql), "1");
    client.sql("UPDATE sessions SET expires = now() + '2 s' WHERE id = 1");
    let has_appeared = || {
        let [before, own, after] = [direct.sql(sql), client.sql(sql), direct.sql(sql)];
        assert!(own == before || own == after, "{own} between {before} and {after}");
        before == "2"
    };
    assert!(eventually(LEARNING_TIME, has_appeared));
    assert_eq!(sidecar.port.await_local_hit(&mut client, sql), "2");
    assert_eq!([early.sql(sql), deferred.sql(sql)], ["1", "1"]);
}

#[test]
fn postgres_answers_if_the_interval_would_not_be_exact() {
    let stage = Stage::start(SESSIONS);
    let (mut client, mut direct) = (stage.port.connect(), stage.direct());
    client.sql("SET TimeZone = 'Europe/Berlin'");
    for sql in ["SELECT id FROM sessions WHERE expires > $1::timestamp", "SELECT id FROM sessions WHERE expires > $1"] {
        assert_eq!(stage.port.assert_relayed(&mut client, with_time(sql, &now(&mut direct))).text(), "1");
    }
    for sql in [
        "SELECT id FROM sessions WHERE expires > now() - interval '1 hour'",
        "SELECT id FROM sessions WHERE expires > now() AND now() IS NOT NULL",
        "SELECT id FROM sessions s WHERE EXISTS (SELECT FROM sessions WHERE id = s.id AND expires > now())",
    ] {
        assert_eq!(stage.port.assert_relayed(&mut client, sql).text(), "1");
    }
}
