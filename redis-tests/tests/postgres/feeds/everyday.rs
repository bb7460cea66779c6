//! Everyday SQL gets precise rules, on tables as a framework creates them.

use forebay_redis_tests::films::group;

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
    CREATE FUNCTION score(of_user int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT sum(v) FROM posts WHERE user_id = of_user;';
";

const USER: &str = "UPDATE users SET v = v + 1 WHERE id = 1";
const POST: &str = "UPDATE posts SET v = v + 1 WHERE id = 1";
/// Post 2 is a deleted draft that is not pinned.
const DRAFT: &str = "UPDATE posts SET v = v + 1 WHERE id = 2";

const RELATED: &str =
    "(SELECT p.v FROM posts p LEFT JOIN users u ON u.id = p.user_id WHERE u.mail = $1 AND u.id IS NOT NULL) q";

/// The rows whose `v` a group sums up, its keys, a commit, and the number of keys that this changes.
const CASES: [(&str, &str, &str, usize); 27] = [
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
    ("posts WHERE user_id = NULL AND id > $1", "0", POST, 0),
    ("posts WHERE $1::state IS NULL OR state = $1", "published unknown", POST, 2),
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
