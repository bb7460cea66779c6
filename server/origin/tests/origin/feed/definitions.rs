//! Statements that change loaded values without changing a row. No feed reports them, so the feeds
//! watch the catalog, and report a gap for the groups that use the altered object.

use forebay_origin::Feed;
use forebay_test_postgres::TestPostgres;

use crate::feed::{change_of, config, gap_behind_changes, groups};
use crate::shop;

const SCHEMA: &str = "
    CREATE TYPE mood AS ENUM ('sad', 'glad');
    CREATE TYPE pair AS (one mood, other int);
    CREATE DOMAIN moods AS mood[];
    CREATE SCHEMA hidden;
    CREATE TYPE hidden.size AS ENUM ('s', 'l');
    CREATE TABLE users (id int PRIMARY KEY, price int, moods moods, pair pair);
    CREATE TABLE others (id int PRIMARY KEY);
    CREATE FUNCTION hidden.inner_of(n int) RETURNS int LANGUAGE sql AS 'SELECT n';
    CREATE FUNCTION \"Outer\"(n int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN hidden.inner_of(n); END';
    CREATE VIEW hidden.base AS SELECT id, 's'::hidden.size AS size FROM users;
    CREATE MATERIALIZED VIEW totals AS SELECT count(*) AS total FROM users;
    CREATE VIEW shown AS SELECT * FROM hidden.base, totals;
    INSERT INTO users VALUES (1, 7);
";

#[tokio::test]
async fn an_altered_object_is_a_gap_for_the_groups_that_use_it() {
    for kind in [Feed::Wal, Feed::Notify] {
        let postgres = TestPostgres::start().await;
        postgres.sql("postgres", SCHEMA).await;
        let group = |name: &str, load: &str, table: &str| {
            format!(
                "[[group]]\nname = '{name}'\nkey = '{name}:{{id}}'\nload = '{load} WHERE id = $1'\nas = 'json'\n\
                 invalidated_by = ['{table}(id)']\nfeed = '{}'\n",
                kind.as_str()
            )
        };
        let text = group("user", "SELECT *, \"Outer\"(id) FROM shown", "users")
            + &group("other", "SELECT * FROM others", "others");
        let origin = shop::origin(shop::long_timeout(&postgres), groups(&text)).await;
        let mut feed = forebay_feed::follow(&origin, kind, config(1, None)).unwrap();
        gap_behind_changes(&mut feed).await;
        let switched_off = match kind {
            Feed::Wal => {
                "ALTER PUBLICATION forebay DROP TABLE users; UPDATE users SET price = 1; ALTER PUBLICATION forebay ADD TABLE users"
            }
            _ => {
                "DO $$ BEGIN EXECUTE format('ALTER TABLE users DISABLE TRIGGER %1$s; ALTER TABLE users ENABLE ALWAYS TRIGGER %1$s', \
                 (SELECT tgname FROM pg_trigger WHERE tgname ~ '^forebay_users.*_truncate')); END $$"
            }
        };
        for (id, alteration) in [
            "ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'",
            "ALTER TYPE hidden.size RENAME VALUE 's' TO 'm'",
            "ALTER TYPE pair RENAME ATTRIBUTE other TO second",
            "ALTER TABLE users ALTER price TYPE int USING price * 100",
            "CREATE OR REPLACE VIEW hidden.base AS SELECT id, 'l'::hidden.size AS size FROM users",
            "CREATE OR REPLACE FUNCTION hidden.inner_of(n int) RETURNS int LANGUAGE sql AS 'SELECT n + 1'",
            "REFRESH MATERIALIZED VIEW totals",
            "CREATE POLICY few ON users USING (id < 5)",
            // These leave the catalog as it was, but for the ids of the transactions.
            "ALTER TABLE users RENAME TO away; UPDATE away SET price = 2; ALTER TABLE away RENAME TO users",
            switched_off,
        ]
        .into_iter()
        .enumerate()
        {
            postgres.sql("postgres", alteration).await;
            assert_eq!(gap_behind_changes(&mut feed).await.groups, ["user".into()], "{kind:?}: {alteration}");
            postgres.sql("postgres", &format!("INSERT INTO others VALUES ({id})")).await;
            change_of(&mut feed, &format!("other:{id}")).await;
        }
        // Maintenance changes no value. The alteration after it shows that the feed has seen it.
        for harmless in
            ["VACUUM FULL users", "ANALYZE users", "GRANT SELECT ON users TO PUBLIC", "CREATE INDEX ON users (price)"]
        {
            postgres.sql("postgres", harmless).await;
        }
        postgres.sql("postgres", "ALTER TABLE others ADD COLUMN more int").await;
        assert_eq!(gap_behind_changes(&mut feed).await.groups, ["other".into()], "{kind:?}");
        assert_eq!(feed.status().counts.interruptions, 0);
        feed.close().await;
        origin.close().await;
    }
}
