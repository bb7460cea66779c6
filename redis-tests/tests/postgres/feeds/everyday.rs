//! Everyday SQL gets precise rules, on tables as a framework creates them.

use forebay_redis_tests::films::group;
use forebay_redis_tests::reply::Reply;

use super::derived::Store;
use crate::postgres::check::check;

const SCHEMA: &str = "
    CREATE EXTENSION citext;
    CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
    CREATE COLLATION by_number (provider = icu, locale = 'und-u-kn', deterministic = false);
    CREATE TYPE state AS ENUM ('draft', 'published');
    CREATE TABLE users (id int PRIMARY KEY, mail citext, code char(4), nick text COLLATE caseless, rank text COLLATE by_number, v int);
    CREATE TABLE posts (id bigint PRIMARY KEY, user_id int, slug varchar(9), state state, is_pinned bool, deleted_at timestamptz, v int);
    INSERT INTO users SELECT n, 'U' || n, 'u' || n, 'U' || n, n, 0 FROM generate_series(1, 9) n;
    INSERT INTO posts SELECT n, n, 'p' || n, (enum_range(NULL::state))[n % 2 + 1], n % 2 = 1, CASE n % 2 WHEN 0 THEN now() END, 0
    FROM generate_series(1, 9) n;
    UPDATE posts SET slug = 'p7 ' WHERE id = 7;
    ALTER TABLE posts ADD tags text[], ADD readers int[];
    UPDATE posts SET tags = ARRAY['t' || id, 'all', NULL], readers = ARRAY[id, id + 1];
    CREATE FUNCTION score(of_user int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT sum(v) FROM posts WHERE user_id = of_user;';
    CREATE FUNCTION total() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT sum(v) FROM posts';
    CREATE FUNCTION plus(a int, b bigint DEFAULT total()) RETURNS bigint IMMUTABLE LANGUAGE sql AS 'SELECT a + b';
    CREATE DOMAIN known_state AS state;
";

const USER: &str = "UPDATE users SET v = v + 1 WHERE id = 1";
const POST: &str = "UPDATE posts SET v = v + 1 WHERE id = 1";
/// Post 2 is a deleted draft that is not pinned.
const DRAFT: &str = "UPDATE posts SET v = v + 1 WHERE id = 2";

const RELATED: &str =
    "(SELECT p.v FROM posts p LEFT JOIN users u ON u.id = p.user_id WHERE u.mail = $1 AND u.id IS NOT NULL) q";

const TAGGED: &str =
    "(SELECT u.v FROM posts p JOIN users u ON u.id = p.user_id WHERE $1 = '-' OR p.tags @> ARRAY[$1]) q";

/// The rows whose `v` a group sums up, its keys, a commit, and the number of keys that this
/// changes.
const CASES: [(&str, &str, &str, usize); 45] = [
    ("users WHERE $1 = 0 OR id = $1", "0 1 2 3", USER, 2),
    ("users WHERE $1::int IS NULL OR id = $1", "1 2 3", USER, 1),
    ("users WHERE nullif($1, 'all') IS NULL OR id = nullif($1, 'all')::int", "all 1 2 3", USER, 2),
    ("users WHERE CASE WHEN $1 > 0 THEN id = $1 ELSE true END", "-1 0 1 2 3", USER, 3),
    ("posts WHERE CASE WHEN $1 > 0 THEN id = $1 ELSE slug = $2 END", "1:x 2:x 2:p1 0:p1 0:p2", POST, 2),
    ("posts WHERE ($1 = 0 OR id = $1) AND ($2 = '-' OR slug = $2)", "0:- 1:- 2:- 0:p1 0:p2 2:p1", POST, 3),
    (
        "(SELECT p.v FROM users u FULL JOIN posts p ON u.id = p.user_id AND p.slug = 'x' \
         WHERE EXISTS (SELECT FROM users c WHERE c.id = p.id AND c.id = $1)) q",
        "1",
        POST,
        1,
    ),
    (RELATED, "u1 u2 u3", POST, 1),
    ("users WHERE id = ANY (string_to_array($1, ',')::int[])", "1 2,01 2,3 11,4", USER, 2),
    ("users WHERE id = ANY ($1::text::int[])", "{1,2} {2,3}", USER, 1),
    ("users JOIN unnest(string_to_array($1, ',')) wanted ON id = wanted::int", "1,2 2,3", USER, 1),
    ("posts WHERE id IN ($1, $2, $3)", "1:2:3 3:2:1 2:3:4", POST, 2),
    ("posts WHERE slug IN ($1, $2)", "p1:p2 p3:p1 p2:p3", POST, 2),
    ("users WHERE mail = $1", "u1 U1 u2 Ü2", USER, 2),
    ("users WHERE code = $1", "u1 u1_ u2", USER, 2),
    ("users WHERE nick = $1", "u1 U1 ｕ1 u2", USER, 3),
    ("posts WHERE slug = $1 COLLATE caseless", "p1 P1 p2", POST, 2),
    ("users WHERE rank = $1", "1 01", USER, 2),
    ("posts WHERE state = 'published' AND id > $1", "0", DRAFT, 0),
    ("posts WHERE state = 'published' AND id > $1", "0", POST, 1),
    ("posts WHERE state = CAST('published'::text AS state) AND user_id = $1", "2", DRAFT, 0),
    ("posts WHERE (is_pinned OR deleted_at IS NULL OR slug IN ('a', 'b')) AND id > $1", "0", DRAFT, 0),
    ("posts WHERE state = ANY ('{published}') AND id > $1", "0", DRAFT, 0),
    ("posts WHERE slug = ANY ('{a,p1,longer}') AND id > $1", "0", DRAFT, 0),
    ("posts WHERE slug = ANY ('{longer,a,p1}') AND id > $1", "0", POST, 1),
    ("posts WHERE user_id = ANY ('{3,1}') AND id > $1", "0", DRAFT, 0),
    ("posts WHERE id = ANY ('{3,1}') AND user_id > $1", "0", POST, 1),
    ("posts WHERE id = ANY ('{NULL,1}') AND user_id > $1", "0", POST, 1),
    ("posts WHERE slug NOT IN ('p2', 'p3') AND id > $1", "0", DRAFT, 0),
    ("posts WHERE $1 = '-' OR tags @> ARRAY[$1]", "- all t1 t2 t3", POST, 3),
    ("posts WHERE $1 = ANY (readers)", "1 2 3 4", POST, 2),
    ("posts WHERE ARRAY[$1::int, $2::int] <@ readers", "1:2 2:1 2:3 1:3", POST, 2),
    ("posts WHERE tags && string_to_array($1, ',')", "t1,t2 t2,t3 t4", POST, 1),
    ("posts WHERE tags @> ARRAY[$1]", "t8 t9 new", "UPDATE posts SET tags = '{new,all}' WHERE id = 8", 2),
    (TAGGED, "all t1 t2", USER, 2),
    (TAGGED, "all t1 t2", "INSERT INTO users (id, v) VALUES (10, 0)", 0),
    ("posts WHERE user_id = NULL AND id > $1", "0", POST, 0),
    ("posts WHERE $1::state IS NULL OR state = $1", "published", POST, 1),
    ("posts WHERE $1::known_state IS NULL OR id = $2", "draft:1", POST, 1),
    ("(SELECT plus(v) AS v FROM users WHERE id = $1) q", "1 2", POST, 2),
    ("(SELECT plus(v, 1) AS v FROM users WHERE id = $1) q", "1 2", POST, 0),
    ("posts WHERE slug::bpchar = $1::text", "p7 p8", "UPDATE posts SET v = v + 1 WHERE id = 7", 1),
    ("(SELECT score(id) AS v FROM users WHERE id = $1) q", "1 2 3", POST, 1),
    ("posts WHERE state = 'published' AND user_id = $1", "3 5", "UPDATE posts SET state = 'draft' WHERE id = 3", 1),
    (
        "(SELECT u.v FROM users u LEFT JOIN posts p ON p.user_id = u.id WHERE p.id IS NULL AND u.id = $1) q",
        "8 9",
        "DELETE FROM posts WHERE id = 9",
        1,
    ),
];

fn summing(number: usize, rows: &str, feed: &str) -> String {
    let captures: String = (1..=3).filter(|n| rows.contains(&format!("${n}"))).map(|n| format!(":{{c{n}}}")).collect();
    let (name, more) = (format!("g{number}"), format!("invalidated_by = 'auto'\nfeed = '{feed}'"));
    group(&name, &format!("{name}{captures}"), &format!("SELECT sum(v) FROM {rows}"), &more)
}

#[test]
fn everyday_queries_lose_only_the_keys_whose_values_change() {
    for feed in ["wal", "notify"] {
        let groups: String = CASES.iter().enumerate().map(|(number, case)| summing(number, case.0, feed)).collect();
        let mut store = Store::on(SCHEMA, &groups, &[]);
        for (number, (rows, keys, commit, changed)) in CASES.into_iter().enumerate() {
            let keys: Vec<String> = keys.split(' ').map(|key| format!("g{number}:{}", key.replace('_', " "))).collect();
            let rules = store.client.command(&format!("FOREBAY.EXPLAIN {}", keys[0]));
            assert_eq!(store.effect(&keys, commit), (changed, changed as u64), "{feed}: {rows}\n{rules}");
        }
    }
}

#[test]
fn a_rule_for_the_whole_group_names_its_cause() {
    let cases = [
        ("posts WHERE id > $1", "`id` is compared with $1 by another operator"),
        ("(SELECT * FROM posts LIMIT 5) p WHERE id = $1", "`id` is compared with $1 only after a LIMIT"),
        ("posts WHERE deleted_at = $1", "`deleted_at` is compared with $1, and values of its type can be written"),
        ("posts WHERE id = $1 OR v + 1 > 3", "an OR or a CASE has a branch that selects other rows"),
        ("posts WHERE id = $1 + 1", "`id` is compared with an expression"),
        ("posts LIMIT $1", "no condition that its rows must meet compares a column with a capture"),
    ];
    let groups: String = cases.iter().enumerate().map(|(number, case)| summing(number, case.0, "wal")).collect();
    let checked = check(&forebay_redis_tests::database::Database::start(SCHEMA).url(), &groups);
    for (_, cause) in cases {
        assert!(checked.sql.contains(&format!("every key of the group, because {cause}")), "{cause}: {}", checked.sql);
    }
}

#[test]
fn functions_whose_tables_are_hidden_are_blind_spots() {
    let database = forebay_redis_tests::database::Database::start(&format!(
        "{SCHEMA} CREATE FUNCTION shifted(OUT v int, a int, b int) STABLE LANGUAGE sql AS 'SELECT v FROM users WHERE id = a';
         CREATE FUNCTION step(bigint, int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT score($2)';
         CREATE AGGREGATE last_score(int) (sfunc = step, stype = bigint);
         CREATE AGGREGATE product(int) (sfunc = int4mul, stype = int)"
    ));
    let checked = |rows| check(&database.url(), &summing(0, rows, "wal"));
    for (rows, function) in [
        ("shifted($1, $2)", "the function shifted()"),
        ("(SELECT last_score(id) AS v FROM users WHERE id = $1) q", "the function last_score()"),
    ] {
        let checked = checked(rows);
        assert!(!checked.is_right && checked.complaints.contains(function), "{rows}: {}", checked.complaints);
    }
    assert!(checked("(SELECT product(v) AS v FROM users WHERE id = $1) q").is_right);
}

/// Postgres does not analyse a prepared statement again after these migrations.
#[test]
fn loads_follow_a_renamed_label_and_a_function_that_fits_better() {
    let schema =
        format!("{SCHEMA} CREATE FUNCTION pick(bigint) RETURNS int STABLE LANGUAGE sql AS 'SELECT min(id) FROM users'");
    for feed in ["wal", "notify"] {
        let rows = ["posts WHERE state = 'draft' AND id = $1", "pick($1::int) v"];
        let mut store = Store::on(&schema, &(summing(0, rows[0], feed) + &summing(1, rows[1], feed)), &[]);
        let values = |store: &mut Store| ["g0:1", "g0:2", "g1:1"].map(|key| store.get(key));
        assert_eq!(values(&mut store), [Reply::NilBulk, Reply::bulk("0"), Reply::bulk("1")], "{feed}");
        store.commit(
            "ALTER TYPE state RENAME VALUE 'draft' TO 'old'; ALTER TYPE state RENAME VALUE 'published' TO 'draft'",
        );
        assert_eq!(values(&mut store), [Reply::bulk("0"), Reply::NilBulk, Reply::bulk("1")], "{feed}");
        store.commit("CREATE FUNCTION pick(int) RETURNS int STABLE LANGUAGE sql AS 'SELECT max(id) FROM users'");
        assert_eq!(store.get("g1:1"), Reply::bulk("9"), "{feed}");
    }
}

#[test]
fn an_id_that_is_too_large_for_its_capture_is_an_error_unless_no_row_can_have_it() {
    let rows = ["posts WHERE $1 = 0 OR id = $1", "posts WHERE id = $1 OR $1 = 0", "users WHERE $1 = 0 OR id = $1"];
    let groups: String = rows.iter().enumerate().map(|(number, rows)| summing(number, rows, "wal")).collect();
    let mut store = Store::on(&format!("{SCHEMA} INSERT INTO posts (id, v) VALUES (5000000000, 5)"), &groups, &[]);
    let refusal = store.get("g0:5000000000").to_string();
    assert!(refusal.contains("out of range for type integer"), "{refusal}");
    let replies = ["g0:1", "g1:5000000000", "g2:5000000000"].map(|key| store.get(key));
    assert_eq!(replies, [Reply::bulk("0"), Reply::bulk("5"), Reply::NilBulk]);
}

/// The triggers send `id`, and only tell whether `user_id` has changed.
#[test]
fn triggers_of_an_administrator_keep_working_when_the_rules_need_other_columns() {
    let database = forebay_redis_tests::database::Database::start(SCHEMA);
    database.sql("CREATE ROLE reader LOGIN; GRANT SELECT ON posts TO reader");
    let url = database.url().replace("postgres@", "reader@");
    database.sql(&check(&url, &summing(0, "posts WHERE id = $1 AND user_id + 0 > 0", "notify")).sql);
    let groups = summing(0, "posts WHERE user_id = $1 AND id + 0 > 0", "notify");
    let checked = check(&url, &groups);
    assert!(checked.is_right && checked.complaints.contains("were made for other rules"), "{}", checked.complaints);
    assert_eq!(Store::at(database, &url, &groups, &[]).effect(&["g0:1".to_owned()], POST), (1, 1));
}
