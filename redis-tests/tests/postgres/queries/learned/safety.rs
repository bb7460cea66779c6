//! Learned queries and groups with derived rules cache only what is known to be safe.

use forebay_redis_tests::database::Database;
use forebay_redis_tests::films::group;
use forebay_redis_tests::learned::Answer;
use forebay_redis_tests::reply::Reply;

use super::{SCHEMA, start};
use crate::postgres::check::check;
use crate::postgres::feeds::derived::Store;

const OBJECTS: &str = "
    CREATE EXTENSION citext; CREATE EXTENSION pg_trgm; CREATE EXTENSION unaccent; CREATE EXTENSION hstore;
    ALTER TABLE users ADD at timestamptz, ADD data jsonb, ADD mail citext, ADD tags text[], ADD source regclass;
    CREATE VIEW clock AS SELECT ('now'::text)::timestamp AS at;
    CREATE VIEW frozen AS SELECT 'now'::timestamp AS at;
    CREATE TYPE event AS (day date);
    CREATE TYPE mood AS ENUM ('glad', 'today');
    CREATE DOMAIN past AS date CHECK (VALUE < current_date);
    CREATE DOMAIN positive AS int CHECK (VALUE > 0);
    CREATE FUNCTION tenant() RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT current_setting(''app.tenant'', true)';
    CREATE FUNCTION atomic_tenant() RETURNS text IMMUTABLE RETURN current_setting('app.tenant', true);
    CREATE FUNCTION pl_tenant() RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN current_setting(''app.tenant'', true); END';
    CREATE FUNCTION pl_role(text, text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN USER; END';
    CREATE FUNCTION pl_indirect() RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN tenant(); END';
    CREATE OPERATOR ### (FUNCTION = pl_role, LEFTARG = text, RIGHTARG = text);
    CREATE FUNCTION pl_operator() RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN ''a'' ### ''b''; END';
    CREATE FUNCTION defaulted(who text DEFAULT current_user) RETURNS text IMMUTABLE RETURN who;
    CREATE FUNCTION pl_default() RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN defaulted(); END';
    CREATE FUNCTION pl_catalog() RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM pg_class); END';
    CREATE FUNCTION pl_day(text) RETURNS date IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1; END';
    CREATE FUNCTION sql_day() RETURNS date STABLE LANGUAGE sql AS 'SELECT ''today''::date';
    CREATE FUNCTION internal_now() RETURNS timestamptz IMMUTABLE LANGUAGE internal AS 'now';
    CREATE FUNCTION c_rows(text) RETURNS SETOF record IMMUTABLE LANGUAGE c AS '$libdir/tablefunc', 'crosstab';
    CREATE AGGREGATE roles(text) (SFUNC = pl_role, STYPE = text);
    CREATE FUNCTION of_mood(mood) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT pg_backend_pid()';
    CREATE CAST (mood AS int) WITH FUNCTION of_mood;
    CREATE FUNCTION plain(text) RETURNS text IMMUTABLE LANGUAGE sql SET search_path = public AS 'SELECT unaccent(''unaccent'', $1)';
    CREATE FUNCTION slug(name text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
        -- A user without a name has no slug.
        RETURN regexp_replace(lower(plain(substring(name FROM 1 FOR 9))), '[^a-z]+', '-', 'g'); END $$;
    CREATE FUNCTION month(timestamptz) RETURNS date IMMUTABLE RETURN date_trunc('month', $1 AT TIME ZONE 'UTC');
    CREATE AGGREGATE joined(text) (SFUNC = textcat, STYPE = text);";

/// Each value, with words of the reason for its refusal.
const UNSAFE: [(&str, &str); 37] = [
    ("(SELECT at FROM clock)", "a cast to timestamp"),
    ("name::date", "a cast to date"),
    ("(data ->> 'at')::timestamptz", "a cast to timestamptz"),
    ("('no' || 'w')::time", "a cast to time"),
    ("tags::date[]", "a cast to date"),
    ("name::event", "a cast to event"),
    ("jsonb_populate_record(NULL::event, data)", "a cast to event"),
    ("(SELECT day FROM jsonb_to_record(data) AS r(day date))", "a cast to date"),
    ("'today'::date", "current time"),
    ("sql_day()", "current time"),
    ("at::date::past", "the current time"),
    ("at::time::timetz", "timetz()"),
    ("txid_current()", "txid_current()"),
    ("pg_current_xact_id_if_assigned()", "pg_current_xact_id_if_assigned()"),
    ("pg_postmaster_start_time()", "pg_postmaster_start_time()"),
    ("version()", "version()"),
    ("inet_client_port()", "inet_client_port()"),
    ("has_table_privilege('teams', 'SELECT')", "has_table_privilege()"),
    ("current_setting('transaction_isolation')", "current_setting()"),
    ("source", "the type regclass"),
    ("to_json(users)", "the type users"),
    ("xmin", "system column"),
    ("ctid", "system column"),
    ("tableoid", "system column"),
    ("tenant()", "tenant()"),
    ("atomic_tenant()", "atomic_tenant()"),
    ("pl_tenant()", "pl_tenant()"),
    ("pl_indirect()", "pl_indirect()"),
    ("pl_operator()", "pl_operator()"),
    ("pl_default()", "pl_default()"),
    ("pl_catalog()", "pl_catalog()"),
    ("pl_day(name)", "pl_day()"),
    ("internal_now()", "internal_now()"),
    ("(SELECT a FROM c_rows('') AS r(a text, b text))", "c_rows()"),
    ("roles(name)", "roles()"),
    ("name ### name", "pl_role()"),
    ("'glad'::mood::int", "pg_backend_pid()"),
];

const SAFE: [&str; 14] = [
    "id::text, name::varchar(2), at::date, at::text, at::timestamp::time, '7'::text::int, id::positive, id::numeric::money",
    "date_trunc('day', at), to_char(at, 'YYYY'), extract(year FROM at), at AT TIME ZONE 'UTC', at + interval '1 day'",
    "at > date '2020-01-01', age(at, at), to_date(id::text, 'YYYY'), (id + 2000 || '-01-01')::date, to_char(at, 'YYYY-MM-01')::date",
    "json_build_object('a', id), jsonb_build_array(name), to_jsonb(at), data ->> 'a', data['a'], data @? '$.a', row_to_json(ROW(id))",
    "json_agg(name ORDER BY id), jsonb_agg(id), json_object_agg(id, name), jsonb_object_agg(id, at), string_agg(name, ','), joined(name)",
    "concat(id, name), concat_ws(',', id), format('%s', id), id || name, array_to_string(tags, ','), quote_literal(id)",
    "to_tsvector(name) @@ plainto_tsquery('ann'), ts_rank(to_tsvector('english', name), websearch_to_tsquery('a')), name @@ 'a'",
    "mail = 'A', replace(mail, 'a', 'b'), name % 'Ann', similarity(name, 'a'), unaccent(name), hstore('a', name) -> 'a'",
    "plain(name), slug(name), month(at)",
    "CASE id WHEN 1 THEN 2 END, coalesce(id, 1), greatest(id, 1), nullif(id, 1), (id, id) > (1, 2), name IS DISTINCT FROM 'a'",
    "rank() OVER (ORDER BY id), (name COLLATE \"C\" < 'a') IS TRUE, ARRAY[id], make_interval(days => id), (ROW(at)::event).day",
    "(SELECT grouping(a) FROM (VALUES (1)) v(a) GROUP BY ROLLUP (a) LIMIT 1), (SELECT a FROM jsonb_to_record(data) AS r(a int))",
    "(SELECT at FROM frozen), enum_range(NULL::mood)",
    "(WITH RECURSIVE r(n) AS (SELECT 1 UNION SELECT n FROM r) SELECT max(n) FROM r, generate_series(1, 2))",
];

/// Each query costs a round of learning, so this test has only some of the unsafe values.
#[test]
fn a_learned_query_is_cached_only_if_all_its_parts_are_safe() {
    let mut store = start(OBJECTS, &[]);
    let examples = ["(SELECT at FROM clock)", "name::date", "txid_current()", "xmin", "tenant()", "pl_tenant()"];
    let refused = Vec::from_iter(UNSAFE.into_iter().filter(|(value, _)| examples.contains(value)));
    let texts = Vec::from_iter(
        refused.iter().map(|it| it.0).chain(SAFE).map(|it| format!("SELECT {it} FROM users WHERE id = 1")),
    );
    let answers = learn_at_once(&mut store, &Vec::from_iter(texts.iter().map(|sql| (&**sql, "[]"))));
    for (at, (sql, answer)) in texts.iter().zip(answers).enumerate() {
        match refused.get(at) {
            Some((_, words)) => assert!(answer.refusal().is_some_and(|it| it.contains(words)), "{sql}: {answer:?}"),
            None => assert!(answer.rows().is_some(), "{sql}: {answer:?}"),
        }
    }
}

#[test]
fn a_group_with_derived_rules_is_refused_unless_all_its_parts_are_safe() {
    let database = Database::start(&format!("{SCHEMA}{OBJECTS}"));
    let groups = |values: &mut dyn Iterator<Item = &str>| {
        let of = |(number, values)| {
            let load = format!("SELECT ROW({values})::text FROM users WHERE id = $1").replace('"', "\\\"");
            format!(
                "[[group]]\nname = 'g{number}'\nkey = 'g{number}:{{id}}'\nas = 'string'\ninvalidated_by = 'auto'\nload = \"{load}\"\n"
            )
        };
        String::from_iter(values.enumerate().map(of))
    };
    let complaints = check(&database.url(), &groups(&mut UNSAFE.iter().map(|it| it.0))).complaints;
    for (number, (value, words)) in UNSAFE.iter().enumerate() {
        let is_named = |line: &str| line.contains(&format!("\"g{number}\"")) && line.contains(words);
        assert!(complaints.lines().any(is_named), "{value}: {complaints}");
    }
    // All loads of a group have the same login, and a key with the word `today` is not cached.
    let of_groups = ["current_user, current_setting('app.tenant', true), current_setting('TimeZone')", "'today'::mood"];
    let checked = check(&database.url(), &groups(&mut SAFE.into_iter().chain(of_groups)));
    assert!(checked.is_right, "{}", checked.complaints);
}

#[test]
fn a_capture_may_become_a_time_where_loads_look_for_relative_words() {
    let database = Database::start(&format!("{SCHEMA}{OBJECTS}"));
    for (day, is_right) in [
        ("$1::text::date", true),
        ("($1 || '-01')::date", true),
        ("nullif($1, 'all')::date", true),
        ("(SELECT d::date FROM (SELECT $1::text) s(d))", false),
    ] {
        let load = format!("SELECT count(*) FROM users WHERE at::date = {day}");
        let checked = check(&database.url(), &group("day", "day:{day}", &load, "invalidated_by = 'auto'"));
        assert_eq!(checked.is_right, is_right, "{day}: {}", checked.complaints);
    }
}

#[test]
fn a_new_check_of_a_domain_takes_effect() {
    let groups = group("id", "id:{id}", "SELECT id::positive FROM users WHERE id = $1", "invalidated_by = 'auto'");
    let mut store = Store::on(&format!("{SCHEMA}{OBJECTS}"), &groups, &[]);
    assert_eq!(store.get("id:1"), Reply::bulk("1"));
    store.commit("ALTER DOMAIN positive ADD CHECK (VALUE > 1)");
    assert!(store.get("id:1").words().contains("violates"));
}

/// Each case has a column, a type and two values for its list, and true if the query is cached.
#[test]
fn a_list_is_cached_only_if_its_array_compares_as_the_list_does() {
    let mut store = start(
        "CREATE EXTENSION citext; CREATE DOMAIN rating AS real;
         CREATE TABLE t (id int PRIMARY KEY, r real, d rating, n numeric, c char(3), v varchar, ci citext, nm name);
         INSERT INTO t VALUES (1, 16777217, 4.1, 1, 'a', 'a', 'A', 'a')",
        &[],
    );
    let cases = [
        ("r", "::int4", ["16777217", "1"], false),
        ("d", "::numeric", ["4.1", "4.7"], true),
        ("c", "::text", ["a ", "b"], false),
        ("v", "::bpchar", ["a ", "b"], true),
        ("nm", "::text", ["a", "b"], false),
        ("d", "", ["4.1", "4.7"], true),
        ("c", "", ["a ", "b"], true),
        ("v", "", ["a", "b"], true),
        ("ci", "", ["a", "b"], true),
        ("id", "::int8", ["1", "5000000000"], true),
        ("n", "::int4", ["1", "2"], true),
        ("c", "::varchar", ["a ", "b"], true),
        ("lower(v)", "::varchar", ["a", "b"], true),
        ("v", "::text", ["a ", "b"], true),
        ("ci", "::text", ["a", "b"], true),
        ("ci", "::varchar", ["a", "b"], true),
    ];
    let mut queries = Vec::new();
    for (column, cast, [one, other], is_cached) in cases {
        for operator in ["IN", "NOT IN"] {
            let sql = format!("SELECT count(*) FROM t WHERE {column} {operator} ($1{cast}, $2{cast})");
            let count =
                store.database.sql(&sql.replace("$1", &format!("'{one}'")).replace("$2", &format!("'{other}'")));
            queries.push((sql, format!(r#"["{one}","{other}"]"#), is_cached.then(|| format!(r#"[["{count}"]]"#))));
        }
    }
    let answers =
        learn_at_once(&mut store, &Vec::from_iter(queries.iter().map(|(sql, values, _)| (&**sql, &**values))));
    for ((sql, _, rows), answer) in queries.iter().zip(answers) {
        assert_eq!(answer.rows(), rows.as_deref(), "{sql}: {answer:?}");
        assert!(answer.refusal().is_none_or(|reason| reason.contains("another type")), "{sql}: {answer:?}");
    }
}

/// Without the learner's usual pauses, which grow with the load of the machine.
fn learn_at_once(store: &mut Store, queries: &[(&str, &str)]) -> Vec<Answer> {
    assert_eq!(store.client.command("DEBUG LEARN-AT-FIRST-SIGHT"), Reply::ok());
    store.client.learn(queries)
}
