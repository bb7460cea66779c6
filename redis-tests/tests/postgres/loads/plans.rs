//! A load gets the plan that the application's own statement gets.

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::films::group;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

use crate::postgres::check::check;

const PEOPLE: &str = "
    CREATE TABLE people AS SELECT n AS id, n AS badge, 'name' || n || '.' AS name FROM generate_series(1, 100000) n;
    ALTER TABLE people ADD PRIMARY KEY (id); CREATE INDEX ON people (name text_pattern_ops); ANALYZE";

const PATIENT: [&str; 2] = ["--origin-load-timeout", "30s"];

fn pages(database: &Database, statements: &str) -> u64 {
    let sql =
        format!("SELECT sum(shared_blks_hit + shared_blks_read) FROM pg_stat_statements WHERE query ~ '{statements}'");
    database.sql(&sql).parse().expect("a number")
}

#[test]
fn a_miss_reads_as_few_pages_as_the_application() {
    let database = Database::start(PEOPLE);
    for (condition, capture, statements) in
        [("$1 = 0 OR id = $1", "N", 20), ("name LIKE $1", "nameN.%", 20), ("id = $1", "N", 11)]
    {
        let load = format!("SELECT badge FROM people WHERE {condition}");
        let server = Forebay::with_database(&database, &group("g", "g:{x}", &load, ""), &PATIENT);
        let captures: Vec<String> = (1..=20).map(|n| capture.replace('N', &(n * 999).to_string())).collect();
        let values: Vec<Reply> = (1..=20).map(|n| Reply::bulk(&(n * 999).to_string())).collect();
        database.reset_statistics();
        let executions: String = captures.iter().map(|capture| format!("EXECUTE own('{capture}');")).collect();
        database.sql(&format!("PREPARE own AS {load}; {executions}"));
        let mut client = server.connect();
        for (capture, value) in captures[..10].iter().zip(&values) {
            assert_eq!(client.command(&format!("GET g:{capture}")), *value);
        }
        assert_eq!(client.command(&format!("MGET g:{}", captures[10..].join(" g:"))).items(), Some(&values[10..]));
        // The node describes the same query at its start, which can give the entry its text.
        let [own, loads] =
            ["^(PREPARE own|SELECT badge)", "^(WITH|SELECT).*pg_current_snapshot"].map(|it| pages(&database, it));
        println!("{condition}: {loads} pages for 20 keys, and {own} in the application");
        assert!(2 * loads <= 3 * own, "{condition}: {loads} pages, and {own} in the application");
        assert_eq!(database.statement_count("%__forebay_q"), statements, "{condition}");
    }
}

#[test]
fn no_batch_reads_a_list_or_a_document_again_for_each_row() {
    let database = Database::start(
        "CREATE TABLE posts AS SELECT n % 100 AS topic, n AS author, jsonb_build_object('n', n) AS data FROM generate_series(1, 20000) n;
         CREATE INDEX ON posts (topic); ANALYZE",
    );
    for (condition, pattern, key, statements) in [
        ("author = ANY ($2)", "{[x, y]}", "[N,[N,0]]", 10),
        ("data @> $2", "{[x, y]}", r#"[N,{"n":N}]"#, 10),
        ("author = ANY (string_to_array($2, ',')::int[])", "{x}:{y}", "N:N,0", 10),
        ("data @> $2::text::jsonb", "{x}:{y*}", r#"N:{"n":N}"#, 10),
        ("author = $2", "{[x, y]}", "[N,N]", 1),
    ] {
        let load = format!("SELECT sum(author) FROM posts WHERE topic = $1 AND {condition}");
        let server = Forebay::with_database(&database, &group("g", &format!("g:{pattern}"), &load, ""), &PATIENT);
        let numbers = Vec::from_iter((1..=10).map(|n| n.to_string()));
        let keys = numbers.iter().map(|n| format!("g:{}", key.replace('N', n)));
        database.reset_statistics();
        let replies = server.connect().pipeline(&[["MGET".to_owned()].into_iter().chain(keys).collect::<Vec<_>>()]);
        assert_eq!(replies.unwrap(), [Reply::Array(numbers.iter().map(|n| Reply::bulk(n)).collect())], "{condition}");
        assert_eq!(database.statement_count("%__forebay_q"), statements, "{condition}");
    }
}

/// In a lateral join, Postgres 15 runs the subquery of these loads only for the first key.
#[test]
fn no_key_of_a_batch_gets_the_rows_of_another() {
    let database = Database::start(
        "CREATE TABLE t AS SELECT n AS id, n % 50 AS v FROM generate_series(1, 500) n; \
         ALTER TABLE t ADD PRIMARY KEY (id); ANALYZE",
    );
    let of = |rows: &str| format!("SELECT * FROM ({rows}) x WHERE x.id = (SELECT v FROM t WHERE id = $1)");
    let (united, distinct) = (of("TABLE t UNION TABLE t"), of("SELECT DISTINCT * FROM t"));
    let loads = [
        format!("SELECT sum(id) FROM (({united}) EXCEPT SELECT -id, -v FROM t) r"),
        format!("SELECT sum(id) FROM (({united}) INTERSECT TABLE t) r"),
        format!("WITH r AS MATERIALIZED ({distinct}) SELECT sum(id) FROM r"),
    ];
    let groups = loads.iter().zip(0..).map(|(load, at)| group(&format!("g{at}"), &format!("g{at}:{{x}}"), load, ""));
    let server = Forebay::with_database(&database, &String::from_iter(groups), &PATIENT);
    let mut client = server.connect();
    for (at, load) in loads.iter().enumerate() {
        let rows = client.command(&format!("MGET g{at}:1 g{at}:2 g{at}:3"));
        assert_eq!(rows.items(), Some(&["1", "2", "3"].map(Reply::bulk)[..]), "{load}");
    }
}

#[test]
fn lists_of_one_element_share_a_plan() {
    let database = Database::start(&format!("{PEOPLE}; ALTER ROLE ALL SET pg_stat_statements.track_planning = on"));
    let load = "SELECT coalesce(sum(badge), 0) FROM people WHERE id = ANY ($1) AND name <> ALL ($2)";
    let server = Forebay::with_database(&database, &group("g", "g:{[ids, names]}", load, ""), &PATIENT);
    let mut client = server.connect();
    let mut get = |lists: &str| client.pipeline(&[vec!["GET".to_owned(), format!("g:[{lists}]")]]).unwrap().remove(0);
    database.reset_statistics();
    for id in 1..=50 {
        assert_eq!(get(&format!(r#"[{id}],["x"]"#)), Reply::bulk(&id.to_string()));
    }
    let plans = database.sql("SELECT sum(plans) FROM pg_stat_statements WHERE query ~ '^WITH __forebay_q'");
    assert!(plans.parse().is_ok_and(|plans: u32| (1..25).contains(&plans)), "{plans} plans for 50 keys");
    for (lists, sum) in [
        (r#"[1],["name1."]"#, "0"),
        (r#"[1],[null]"#, "0"),
        (r#"[null],["x"]"#, "0"),
        (r#"[1],[]"#, "1"),
        (r#"[1],null"#, "0"),
        (r#"[1,2],["x"]"#, "3"),
        (r#"[2],["x","name2."]"#, "0"),
        (r#""{1,2}",["x"]"#, "3"),
    ] {
        assert_eq!(get(lists), Reply::bulk(sum), "{lists}");
    }
}

#[test]
fn a_lock_on_another_partition_delays_no_load() {
    let database = Database::start(
        "CREATE TABLE visits (day date PRIMARY KEY, count int) PARTITION BY LIST (day);
         DO $$ BEGIN FOR n IN 0..364 LOOP
             EXECUTE format('CREATE TABLE visits_%s PARTITION OF visits FOR VALUES IN (%L)', n, '2030-01-01'::date + n);
         END LOOP; END $$;
         INSERT INTO visits SELECT '2030-01-01'::date + n, n + 1 FROM generate_series(0, 364) n",
    );
    let server = Forebay::with_database(
        &database,
        &group("g", "g:{day}", "SELECT count FROM visits WHERE day = $1", ""),
        &PATIENT,
    );
    let (mut client, mut locker) = (server.connect(), Psql::open(&database.url()));
    locker.run("BEGIN; LOCK visits_300").expect("the database answers");
    assert_eq!(client.command("GET g:2030-01-01"), Reply::bulk("1"));
    assert_eq!(client.command("MGET g:2030-01-02 g:2030-01-03").items(), Some(&["2", "3"].map(Reply::bulk)[..]));
}

#[test]
fn a_pipeline_of_statements_keeps_errors_and_time_limits_to_their_keys() {
    let database = Database::start(PEOPLE);
    let load = "SELECT 100 / (id - 7) || pg_sleep(CASE WHEN id > 100 THEN 1.5 ELSE 0 END)::text FROM people WHERE $1 = 0 OR id = $1";
    let server = Forebay::with_database(&database, &group("g", "g:{x}", load, ""), &[]);
    let mut client = server.connect();
    assert!(client.command("MGET g:6 g:7 g:8").is_error("ORIGINERR"));
    client.await_reply("DBSIZE", &Reply::Integer(2));
    assert!(client.command("MGET g:101 g:102 g:103 g:104 g:105 g:106 g:107 g:108").is_error("ORIGINDOWN"));
    database.await_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "0");
    assert!(database.statement_count("pg_sleep") < 8, "the pipeline has gone on after its time limit");
}

#[test]
fn check_warns_about_a_load_that_scans_a_large_table() {
    let database = Database::start(PEOPLE);
    let complaints = |condition| {
        check(
            &database.url(),
            &group("g", "g:{x}", &format!("SELECT name FROM people WHERE {condition}"), "ttl = '1m'"),
        )
        .complaints
    };
    let scanning = complaints("badge = $1");
    assert!(
        scanning.contains("pages of `public.people`") && scanning.contains("ON public.people (badge);"),
        "{scanning}"
    );
    assert!(!complaints("$1 = 0 OR id = $1").contains("pages"));
}
