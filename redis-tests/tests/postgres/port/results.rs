//! A hit has the bytes that Postgres sends for the same request.

use forebay_redis_tests::database::Database;
use forebay_redis_tests::generated::{ROLE, World};
use forebay_redis_tests::learned::LEARNING_TIME;
use forebay_redis_tests::port::Stage;
use forebay_redis_tests::port::client::{Client, Request};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::sizes;

use super::{ITEMS, READ};

const SAMPLES: &str = include_str!("samples.sql");

#[test]
fn a_repeated_read_becomes_a_hit_and_redis_clients_get_no_queries() {
    let stage = Stage::at(Database::start(ITEMS), &[]);
    let mut client = stage.port.connect();
    assert_eq!(stage.port.await_hit(&mut client, READ), stage.direct().exchange(&READ.into()));
    assert!(stage.node.connect().await_refusal(READ, "[]").contains("--queries"));
    assert!(stage.node.connect().command("FOREBAY.PORT SYNC ''").is_error("ERR"));
}

#[test]
fn hits_of_all_types_equal_postgres_in_each_protocol_and_format() {
    let stage = Stage::start(SAMPLES);
    let (sidecar, mut direct, by_id) = (stage.sidecar(), stage.direct(), "SELECT * FROM samples WHERE id = $1");
    let mut requests = vec![
        Request::from("SELECT count(*) FROM samples"),
        "/* a comment */ WITH chosen AS (SELECT id, big FROM samples WHERE id >= 1 AND id <= 4) \
         SELECT id, id, big AS \"Größe\", id + 1, count(*) OVER () FROM chosen ORDER BY 1;"
            .into(),
    ];
    for id in 1..=5_i32 {
        requests.push((&by_id.replace("$1", &id.to_string())).into());
        requests.extend([0, 1].map(|format| Request::extended(by_id, &[Some(id.to_string().as_bytes())], [0, format])));
        let typed = Request::default().parse("", by_id, &[23]).bind("", "", &[Some(&id.to_be_bytes())], [1, 1]);
        requests.push(typed.execute("", 0).sync());
    }
    for words in [Some("plain"), Some("it's \"ü\" \\ 😀\n\t$1 %s"), Some("' OR '' = '"), Some(""), None] {
        let by_words = "SELECT id, words FROM samples WHERE words = $1";
        requests.push(Request::extended(by_words, &[words.map(str::as_bytes)], [0, 0]));
        requests.push((&by_words.replace("$1", &format!("'{}'", words.unwrap_or("").replace('\'', "''")))).into());
    }
    for port in [stage.port, sidecar.port] {
        let mut client = port.connect();
        for request in &requests {
            assert_eq!(port.await_hit(&mut client, request.clone()), direct.exchange(request), "{request:?}");
        }
    }
}

#[test]
fn a_binary_parameter_of_each_type_finds_its_row() {
    let stage = Stage::start(SAMPLES);
    let (mut client, mut direct) = (stage.port.connect(), stage.direct());
    let common = "flag small big exact single double words bounded padded bytes identifier day local_time instant";
    for column in common.split(' ').chain(["clock", "span", "numbers", "labels", "address", "feeling", "amount"]) {
        let sql = format!("SELECT id FROM samples WHERE {column} = $1");
        let prepare = Request::default().parse(column, &sql, &[]).describe(b'S', column).sync();
        assert_eq!(client.exchange(&prepare), direct.exchange(&prepare));
        let values = direct.exchange(&Request::extended(&format!("SELECT {column} FROM samples"), &[], [0, 1]));
        for row in values.bodies(b'D') {
            let value = (row[2..6] != [0xff; 4]).then(|| &row[6..]);
            let request = Request::default().bind("", column, &[value], [1, 1]).execute("", 0).sync();
            let expected = direct.exchange(&request);
            assert_eq!(client.exchange(&request), expected, "{column}");
            if common.split(' ').any(|name| name == column) && expected.bodies(b'D').any(|id| id.ends_with(&[1])) {
                assert_eq!(stage.port.await_hit(&mut client, request), expected, "{column}");
            }
        }
    }
}

#[test]
fn a_literal_means_what_it_means_in_postgres() {
    let stage = Stage::start(&format!(
        "{SAMPLES}; CREATE TABLE films (id int PRIMARY KEY, rating real, code char(3));
         INSERT INTO films VALUES (1, 4.1, 'a'), (2, 4.7, 'b'), (3, 16777216, 'c')"
    ));
    let (mut client, mut direct) = (stage.port.connect(), stage.direct());
    // The port learns at first sight only after its next request for the cluster's facts.
    let mut unseen = (0..).map(|number| format!("SELECT id AS column_{number} FROM films WHERE id = 1"));
    let hits_at_first_sight = || {
        client.sql(&unseen.next().expect("there is no end"));
        stage.port.hits() > 0
    };
    assert!(eventually(LEARNING_TIME, hits_at_first_sight));
    for sql in [
        "SELECT id FROM films WHERE rating IN (4.1, 4.7) ORDER BY 1",
        "SELECT id FROM films WHERE rating IN (4.1)",
        "SELECT id FROM films WHERE rating = 4.1",
        "SELECT id FROM films WHERE rating IN (16777217, 5)",
        "SELECT id FROM films WHERE code IN ('a  ', 'b') ORDER BY 1",
        "SELECT id, -id FROM films ORDER BY 1",
        "SELECT id, -id FROM films ORDER BY 2",
        "SELECT id % 2, count(*) FROM films GROUP BY 1 ORDER BY 1",
        "SELECT id > 1, count(*) FROM films GROUP BY id > 1 ORDER BY 1",
        "SELECT 1, 'a', 1.50, 5000000000, NULL FROM films WHERE id = 1",
        "SELECT id FROM films WHERE id = 5000000000",
        "SELECT id FROM films WHERE id = -2147483648",
        "SELECT id FROM films WHERE id = 1.0",
        "SELECT id FROM films WHERE id < 3 / 2 + 1 ORDER BY id DESC LIMIT 1 OFFSET 0",
        "SELECT id FROM films WHERE id = '1'",
        "SELECT id FROM films WHERE id = 'one'",
        "SELECT id FROM films WHERE id IN (1, NULL)",
        "SELECT id FROM films WHERE id NOT IN (1, NULL)",
        "SELECT id FROM films WHERE id IN (1, 2.5, '3') ORDER BY 1",
        "SELECT code::varchar(2), rating::numeric(10, 1) FROM films WHERE id = 1",
        "SELECT id FROM samples WHERE day = '2024-02-29 23:30:00-05'",
        "SELECT id FROM samples WHERE day = DATE '2024-02-29' AND span > INTERVAL '1' YEAR",
        "SELECT id FROM samples WHERE words = 'pl'\n'ain' OR words = E'\\x70lain' OR words = $$x$$",
        "SELECT id FROM samples WHERE bits = B'101' AND binary_document ->> 'b' = '1' AND numbers[1] = 1",
        "SELECT no_such_column FROM samples WHERE id = 1",
    ] {
        for _ in 0..3 {
            assert_eq!(client.exchange(&sql.into()), direct.exchange(&sql.into()), "{sql}");
        }
    }
    assert!(stage.port.hits() > 41, "only {} hits", stage.port.hits());
}

#[test]
fn texts_that_differ_in_values_lists_or_comments_are_one_query_and_show_no_value() {
    let mut stage = Stage::start(ITEMS);
    let mut client = stage.port.connect();
    for (names, ids) in [("'old'", "1\n2"), ("'hunter2', 'old'", "1\n2"), ("'hunter2', 'b', 'c'", "")] {
        let sql = format!("SELECT id FROM items WHERE name IN ({names}) AND id < 3 /* {names} */ ORDER BY 1");
        assert_eq!(stage.port.await_hit(&mut client, &sql).text(), ids);
    }
    let listed = stage.node.administer(&["queries", "--all"]).expect("the node answers");
    assert!(listed.starts_with("1 of 1 queries"), "{listed}");

    assert!(stage.port.assert_relayed(&mut client, "SELECT name FROM items WHERE id = 'hunter2'").error().is_some());
    stage.port.assert_relayed(&mut client, "SELECT random() FROM items WHERE name = 'hunter2'");
    let listed = stage.node.administer(&["queries", "--all"]).expect("the node answers");
    for shown in [listed, stage.node.process().output()] {
        assert!(!shown.contains("hunter2"), "{shown}");
    }
}

#[test]
fn health_checks_clocks_and_large_results_always_reach_postgres() {
    let stage = Stage::start(ITEMS);
    let mut client = stage.port.connect();
    stage.port.await_hit(&mut client, READ);
    for sql in [
        "SELECT 1",
        "SELECT 1 FROM (SELECT 2) two",
        "SELECT count(*) FROM generate_series(1, 3)",
        "SELECT random() FROM items",
        "SELECT now() FROM items",
        "SELECT id FROM items WHERE DATE '2024-01-01' < 'now'",
        "SELECT count(*) FROM pg_stat_activity",
        "SELECT repeat(name, 300000) FROM items",
        &format!("{READ} /* {} */", "x".repeat(64 << 10)),
    ] {
        assert_eq!(stage.port.assert_relayed(&mut client, sql).error(), None);
    }
}

#[test]
fn a_prepared_statement_fails_as_in_postgres_after_its_columns_have_changed() {
    let stage = Stage::start(ITEMS);
    let (mut client, mut direct) = (stage.port.connect(), stage.direct());
    let prepare =
        Request::default().parse("all", "SELECT * FROM items WHERE id = $1", &[]).describe(b'S', "all").sync();
    assert_eq!(client.exchange(&prepare), direct.exchange(&prepare));
    let request = Request::default().bind("", "all", &[Some(b"1")], [0, 0]).execute("", 0).sync();
    stage.port.await_hit(&mut client, request.clone());

    stage.port.connect().sql("ALTER TABLE items ADD price int DEFAULT 3");
    let other = Request::extended("SELECT * FROM items WHERE id = $1", &[Some(b"1")], [0, 0]);
    assert_eq!(stage.port.await_hit(&mut stage.port.connect(), other).text(), "1|old|3");
    assert_eq!(stage.port.assert_relayed(&mut client, request.clone()), direct.exchange(&request));
}

#[test]
fn a_statement_that_is_prepared_for_one_run_hits() {
    let stage = Stage::start(ITEMS);
    let once = |name: &str| {
        let run = Request::default().bind("", name, &[], [0, 0]).describe(b'P', "").execute("", 0).sync();
        [Request::default().parse(name, READ, &[]).sync(), run, (&format!("DEALLOCATE {name}")).into()]
    };
    let (mut client, mut direct) = (stage.port.connect(), stage.direct());
    let is_hit = || {
        for request in once(&format!("pdo_{}", rand::random::<u32>())) {
            assert_eq!(client.exchange(&request), direct.exchange(&request));
        }
        stage.port.hits() > 0
    };
    assert!(eventually(LEARNING_TIME, is_hit));
}

#[test]
fn random_queries_equal_postgres_with_literals_and_with_binary_parameters() {
    let database = Database::start_with(ROLE, &[("jit", "off"), ("wal_level", "logical")]);
    let stage = Stage::at(database, &["--origin-load-timeout", "30s"]);
    stage.learn_at_first_sight();
    let [mut client, mut direct] =
        [stage.port.number, stage.database.port()].map(|at| Client::connect(at, &[("user", "app")]));
    let (mut admin, mut compared) = (stage.port.connect(), 0);
    for number in (0..).take_while(|number| *number < sizes::queries() / 80 || stage.port.hits() == 0) {
        let mut world = World::new(sizes::seed(), number, 4);
        admin.sql(&world.creation());
        for step in 0..3 {
            if admin.sql(&world.largest_view()).len() > 2 {
                break;
            }
            for group in &world.groups {
                let both = |values: String| requests(&mut direct, &group.load, &values);
                for request in Vec::from_iter(group.parameters().into_iter().flat_map(both)) {
                    assert_eq!(client.exchange(&request).text(), direct.exchange(&request).text(), "{request:?}");
                    compared += 1;
                }
            }
            admin.attempt(&(world.writes() + &if step == 1 { world.migration() } else { String::new() }));
        }
        admin.sql(&world.removal());
    }
    println!("{} of {compared} results were hits", stage.port.hits());
    assert!(compared > 0);
}

/// A query with its values in the text, and the same with binary parameters.
fn requests(direct: &mut Client, sql: &str, values: &str) -> [Request; 2] {
    let values: Vec<Option<String>> = serde_json::from_str(values).expect("an array of strings");
    let described = direct.exchange(&Request::default().parse("", sql, &[]).describe(b'S', "").sync());
    let oids = described.bodies(b't').flat_map(|body| body[2..].as_chunks().0).copied().map(u32::from_be_bytes);
    let (oids, mut text, mut binary) = (Vec::from_iter(oids), sql.to_owned(), Vec::new());
    for (at, (value, oid)) in values.iter().zip(&oids).enumerate() {
        let is_number = |value: &&String| value.parse::<u32>().is_ok() && *oid == 23;
        let quoted = || value.as_ref().map_or("NULL".to_owned(), |value| format!("'{value}'"));
        text = text.replace(&format!("${}", at + 1), &value.as_ref().filter(is_number).cloned().unwrap_or_else(quoted));
        let echo = Request::default().parse("", "SELECT $1", &[*oid]).bind(
            "",
            "",
            &[value.as_deref().map(str::as_bytes)],
            [0, 1],
        );
        let echoed = direct.exchange(&echo.execute("", 0).sync());
        binary.push(value.as_ref().and(echoed.bodies(b'D').next()).map(|row| row[6..].to_vec()));
    }
    let binary = Vec::from_iter(binary.iter().map(Option::as_deref));
    [(&text).into(), Request::default().parse("", sql, &oids).bind("", "", &binary, [1, 0]).execute("", 0).sync()]
}
