//! A hit has the role and the settings of its connection.

use forebay_redis_tests::database::Database;
use forebay_redis_tests::learned::LEARNING_TIME;
use forebay_redis_tests::port::client::Client;
use forebay_redis_tests::port::{Port, Sidecar, Stage};
use forebay_redis_tests::process::{eventually, free_ports};
use forebay_redis_tests::server::Forebay;

use super::{ITEMS, READ};

const TENANT: &str = "CREATE SCHEMA tenant; CREATE TABLE tenant.items AS SELECT id, text 'tenant' AS name FROM items;
    ALTER TABLE tenant.items ADD PRIMARY KEY (id);";

#[test]
fn connections_with_different_settings_each_hit_their_own_results() {
    let stage = Stage::start(&format!("{ITEMS}{TENANT}"));
    let sql = "SELECT name, timestamptz '2024-02-29 12:00+00', interval '1 day', bytea 'a', id / 3::float8 \
               FROM items WHERE id = 1";
    let (mut client, mut direct) = (stage.port.connect(), stage.direct());
    let usual = stage.port.await_hit(&mut client, sql);
    for (name, value) in [
        ("TimeZone", "Asia/Tokyo"),
        ("search_path", "tenant"),
        ("DateStyle", "German"),
        ("IntervalStyle", "iso_8601"),
        ("bytea_output", "escape"),
        ("extra_float_digits", "-3"),
    ] {
        let expected = Client::connect(stage.database.port(), &[(name, value)]).exchange(&sql.into());
        assert_ne!(expected, usual);
        let mut at_login = Client::connect(stage.port.number, &[("options", &format!("-c {name}={value}"))]);
        assert_eq!(stage.port.await_hit(&mut at_login, sql), expected, "{name}");
        for (change, undo) in [
            (format!("SET {name} = '{value}'"), format!("RESET {name}")),
            (format!("SELECT set_config('{name}', lower('{value}'), false)"), "DISCARD ALL".to_owned()),
            (format!("BEGIN; SET LOCAL {name} = '{value}'"), "COMMIT".to_owned()),
            (format!("BEGIN; SET {name} = '{value}'"), "ROLLBACK".to_owned()),
        ] {
            assert_eq!(client.sql(&change), direct.sql(&change));
            assert_eq!(stage.port.await_hit(&mut client, sql).text(), expected.text(), "{change}");
            assert_eq!(client.sql(&undo), direct.sql(&undo));
            assert_eq!(client.exchange(&sql.into()), usual, "{change}; {undo}");
        }
    }
}

#[test]
fn settings_that_a_connection_has_kept_reach_no_other_load() {
    const LOADS: u32 = 100;
    const EVENTS: &str = "CREATE TABLE events (id int PRIMARY KEY, at timestamptz);
        INSERT INTO events SELECT id, '2024-02-29 12:00+00' FROM generate_series(1, 9) id;";
    const GROUP: &str = r#"
        [[group]]
        name = "event"
        key = "event:{id}"
        load = "SELECT at::text FROM events WHERE id = $1"
        as = "string"
        ttl = "10m"
    "#;
    // The login overrides this style, so the server's defaults are not those of the loads.
    let defaults = [("wal_level", "logical"), ("datestyle", "German"), ("timezone", "UTC")];
    let (database, [number]) = (Database::start_with(&format!("{ITEMS}{TENANT}{EVENTS}"), &defaults), free_ports());
    let args = ["--queries", "--origin-pool-size", "1", "--postgres-port", &number.to_string()];
    let node = Forebay::with_database(&database, GROUP, &args);
    let stage = Stage { port: Port { number, metrics: node.ports().metrics }, node, database };
    stage.learn_at_first_sight();
    let sessions = [&[("TimeZone", "Asia/Tokyo"), ("search_path", "tenant")][..], &[("DateStyle", "SQL")], &[]];
    let (mut redis, mut loaded) = (stage.node.connect(), 1_u32);
    for (round, settings) in sessions.into_iter().cycle().take(6).enumerate() {
        let [mut client, mut direct] =
            [stage.port.number, stage.database.port()].map(|it| Client::connect(it, settings));
        for _ in 0..LOADS {
            loaded += 1;
            let sql =
                format!("SELECT name, timestamptz '2024-02-29 12:00+00' FROM items WHERE id = 1 AND id < {loaded}");
            assert_eq!(stage.port.await_hit(&mut client, &*sql).text(), direct.sql(&sql), "{settings:?}");
        }
        if round >= sessions.len() {
            let time = redis.command(&format!("GET event:{round}"));
            assert_eq!(time.words(), "2024-02-29 12:00:00+00", "after {settings:?}");
        }
    }
    let statements = stage.database.statement_count("ROWS FROM");
    assert!(statements < u64::from(loaded) * 3 / 4, "{statements} statements have applied settings");
}

#[test]
fn a_session_that_steers_the_planner_gets_the_rows_of_its_own_plan() {
    let stage = Stage::start(ITEMS);
    let mut client = stage.port.connect();
    stage.port.await_hit(&mut client, READ);
    client.sql("BEGIN; SET LOCAL enable_indexscan = off");
    stage.port.assert_relayed(&mut client, READ);
    client.sql("COMMIT");
    stage.port.await_hit(&mut client, READ);
}

#[test]
fn a_new_connection_and_a_harmless_setting_add_no_query() {
    let stage = Stage::start(ITEMS);
    let run = || {
        let mut client =
            Client::connect(stage.port.number, &[("application_name", &rand::random::<u32>().to_string())]);
        client.sql("SET TimeZone = 'Asia/Tokyo'");
        for sql in ["BEGIN", "SET LOCAL statement_timeout = 5000", "SET TRANSACTION READ ONLY"] {
            client.sql(sql);
        }
        stage.port.await_hit(&mut client, READ);
    };
    (0..2).for_each(|_| run());
    let probes = stage.port.figure("probes_total");
    (0..10).for_each(|_| run());
    assert_eq!(stage.port.figure("probes_total"), probes);
}

#[test]
fn a_role_without_the_privilege_gets_no_hit() {
    let stage = Stage::start(&format!("{ITEMS} CREATE ROLE guest LOGIN"));
    let (mut client, mut guest) = (stage.port.connect(), Client::connect(stage.port.number, &[("user", "guest")]));
    stage.port.await_hit(&mut client, READ);
    assert!(stage.port.assert_relayed(&mut guest, READ).text().contains("permission denied"));
    for change in ["ROLE", "SESSION AUTHORIZATION"] {
        client.sql(&format!("SET {change} guest"));
        assert!(stage.port.assert_relayed(&mut client, READ).text().contains("permission denied"));
        client.sql(&format!("RESET {change}"));
        stage.port.await_hit(&mut client, READ);
    }
}

#[test]
fn a_new_default_of_the_role_holds_only_for_new_connections() {
    let stage = Stage::start(&format!("{ITEMS}{TENANT}"));
    let mut earlier = stage.port.connect();
    stage.port.await_hit(&mut earlier, READ);
    earlier.sql("ALTER ROLE postgres SET search_path = tenant");
    assert_eq!(stage.port.connect().sql(READ), "tenant");
    assert_eq!(stage.port.await_hit(&mut earlier, READ).text(), "old");
    assert!(eventually(LEARNING_TIME, || stage.port.await_hit(&mut stage.port.connect(), READ).text() == "tenant"));
}

#[test]
fn temporary_tables_other_databases_and_other_servers_are_only_relayed() {
    let (stage, elsewhere) = (Stage::start(ITEMS), "CREATE TABLE items AS SELECT 1 AS id, text 'elsewhere' AS name");
    let mut client = stage.port.connect();
    stage.port.await_hit(&mut client, READ);
    client.sql(&elsewhere.replace("TABLE", "TEMPORARY TABLE"));
    assert_eq!(stage.port.assert_relayed(&mut client, READ).text(), "elsewhere");

    stage.database.sql("CREATE DATABASE other");
    let mut client = Client::connect(stage.port.number, &[("database", "other")]);
    client.sql(elsewhere);
    assert_eq!(stage.port.assert_relayed(&mut client, READ).text(), "elsewhere");

    let other_server = Database::start(elsewhere);
    let sidecar = Sidecar::start(&other_server.url(), &["--cache", &format!("redis://{}", stage.node.address())]);
    sidecar.port.await_cache();
    assert_eq!(sidecar.port.assert_relayed(&mut sidecar.port.connect(), READ).text(), "elsewhere");
}

#[test]
fn another_encoding_is_only_relayed() {
    let stage = Stage::start(&format!("{ITEMS} UPDATE items SET name = 'Größe'"));
    stage.port.await_hit(&mut stage.port.connect(), READ);
    let [mut client, mut direct] =
        [stage.port.number, stage.database.port()].map(|at| Client::connect(at, &[("client_encoding", "LATIN1")]));
    assert_eq!(stage.port.assert_relayed(&mut client, READ), direct.exchange(&READ.into()));
}
