//! The feeds follow a query of the Postgres port with the search path and the privileges of its
//! client.

use forebay_feed::{ChangeFeed, FeedConfig, FeedEvent};
use forebay_origin::{Feed, LearnedQuery, Origin, Profile};
use forebay_test_postgres::TestPostgres;

use super::{TIMEOUT, config, next};
use crate::shop;

const SCHEMA: &str = r#"
    CREATE ROLE "o'app"; CREATE ROLE staff; CREATE ROLE author; CREATE ROLE boss SUPERUSER; GRANT staff TO "o'app";
    CREATE SCHEMA first; CREATE SCHEMA second; CREATE SCHEMA apart; CREATE SCHEMA closed;
    GRANT USAGE ON SCHEMA first, second, apart TO staff;
    SET search_path = second;
    CREATE TABLE items (id int PRIMARY KEY, name text, secret text); GRANT SELECT (id, name) ON items TO staff;
    CREATE TABLE apart.tags (id int PRIMARY KEY, item int); GRANT SELECT ON apart.tags TO staff;
    CREATE TABLE owned (id int PRIMARY KEY); ALTER TABLE owned OWNER TO "o'app";
    CREATE TABLE of_database (id int PRIMARY KEY); GRANT SELECT ON of_database TO pg_database_owner;
    ALTER DATABASE postgres OWNER TO "o'app";
    CREATE TABLE closed.notes (id int PRIMARY KEY); GRANT SELECT ON closed.notes TO author;
    CREATE VIEW shown AS TABLE closed.notes; ALTER VIEW shown OWNER TO author; GRANT SELECT ON shown TO staff;
    CREATE TYPE closed.mood AS ENUM ('glad'); CREATE DOMAIN code AS int;
    CREATE TABLE guarded (id int PRIMARY KEY); ALTER TABLE guarded ENABLE ROW LEVEL SECURITY; GRANT SELECT ON guarded TO staff;
    CREATE FUNCTION shout(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT upper($1)';
    CREATE FUNCTION total() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM items';
    CREATE PROCEDURE inherit(is_on bool) LANGUAGE plpgsql AS $$ BEGIN EXECUTE CASE
        WHEN current_setting('server_version_num') >= '16' THEN 'GRANT staff TO "o''app" WITH INHERIT ' || is_on
        WHEN is_on THEN 'ALTER ROLE "o''app" INHERIT' ELSE 'ALTER ROLE "o''app" NOINHERIT' END; END $$;
    CREATE FUNCTION peek() RETURNS text STABLE LANGUAGE sql AS 'SELECT max(secret) FROM items';"#;

const APP: &str = "o'app";
const PATH: &str = r#"missing, "first", Second"#;
const NAME: &str = "SELECT name FROM items WHERE id = $1";

/// A feed that only barriers cause to look at the catalog.
struct Followed {
    postgres: TestPostgres,
    origin: Origin,
    feed: ChangeFeed,
    kind: Feed,
}

impl Followed {
    async fn start(kind: Feed) -> Followed {
        let postgres = TestPostgres::start().await;
        postgres.sql("postgres", SCHEMA).await;
        let origin = shop::origin(shop::long_timeout(&postgres), Vec::new()).await;
        let config = FeedConfig { check_interval: TIMEOUT * 10, ..config(1, None) };
        let feed = forebay_feed::follow(&origin, kind, config).expect("the feed can start");
        Followed { postgres, origin, feed, kind }
    }

    /// Replaces the query, and returns its group's name once the feed has decided about it.
    async fn learn(&mut self, role: &str, path: &str, sql: &str) -> String {
        let group = |role: &str, path: &str, sql: &str| {
            let settings = [("search_path".to_owned(), path.to_owned())].into();
            let profile = Profile { role: role.to_owned(), settings, ..Profile::default() };
            LearnedQuery::new(profile.definition_of(sql), self.kind).into_group().expect("it is a query")
        };
        // The second query keeps the feed running.
        let groups = vec![group(role, path, sql), group("postgres", "apart", "SELECT count(*) FROM tags")];
        let name = groups[0].name.clone();
        self.origin.replace(groups, 1).await.expect("the groups are valid");
        let deciding = async {
            while !self.is_covered(&name) && self.refusal(&name).is_none() {
                self.barrier().await;
                // A feed that is not following refuses a barrier without a wait, so its task would
                // never run.
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIMEOUT, deciding).await.expect("the feed decides");
        self.barrier().await;
        name
    }

    /// Returns the groups of the changes and gaps before the next barrier.
    async fn commit(&mut self, sql: &str) -> Vec<String> {
        self.postgres.sql("postgres", &format!("SET search_path = second; {sql}")).await;
        self.barrier().await
    }

    async fn barrier(&mut self) -> Vec<String> {
        let (view, mut groups) = (self.feed.view(), Vec::new());
        let mut passing = std::pin::pin!(view.barrier());
        loop {
            tokio::select! {
                _ = &mut passing => return groups,
                event = next(&mut self.feed) => match event {
                    FeedEvent::Barrier(barrier) => self.feed.pass(barrier),
                    FeedEvent::Gap(gap) => groups.extend(gap.groups.iter().map(ToString::to_string)),
                    FeedEvent::Change(change) => groups.extend(change.affected.iter().map(|it| it.group.to_string())),
                    _ => {}
                },
            }
        }
    }

    fn is_covered(&self, name: &str) -> bool {
        self.feed.derived().borrow().contains_key(name)
    }

    fn refusal(&self, name: &str) -> Option<String> {
        self.feed.status().refused_queries.into_iter().find(|it| it.group == name).map(|it| it.reason)
    }
}

#[tokio::test]
async fn a_query_is_refused_unless_its_role_could_run_it() {
    let mut followed = Followed::start(Feed::Wal).await;
    for (role, path, sql, words) in [
        (APP, PATH, "SELECT secret FROM items", "may not read second.items"),
        (APP, PATH, "SELECT i FROM items i", "may not read second.items"),
        (APP, PATH, "SELECT id FROM items ORDER BY secret", "may not read second.items"),
        (APP, PATH, "SELECT peek()", "may not read second.items"),
        ("author", "public", "SELECT id FROM closed.notes", "may not use the schema closed"),
        (APP, PATH, "SELECT NULL::closed.mood FROM items", "may not use the schema closed"),
        (APP, "closed, second", NAME, "closed in the search path"),
        (APP, PATH, "SELECT id FROM guarded", "offer it again with the role"),
        ("nobody", "public", "SELECT id FROM second.items", "there is no role nobody"),
    ] {
        let name = followed.learn(role, path, sql).await;
        let refusal = followed.refusal(&name);
        assert!(
            !followed.is_covered(&name) && refusal.as_ref().is_some_and(|it| it.contains(words)),
            "{sql}: {refusal:?}"
        );
    }
}

#[tokio::test]
async fn a_lost_privilege_ends_the_rules_before_the_next_barrier() {
    let (shout, shown) = ("SELECT shout(name) FROM items", "SELECT id FROM shown");
    let cases = [
        (APP, NAME, "REVOKE SELECT (name) ON items FROM staff", "GRANT SELECT (name) ON items TO staff"),
        (
            APP,
            "SELECT 1 FROM apart.tags",
            "REVOKE SELECT ON apart.tags FROM staff",
            "GRANT SELECT ON apart.tags TO staff",
        ),
        (
            APP,
            "SELECT 1 FROM apart.tags",
            "REVOKE USAGE ON SCHEMA apart FROM staff",
            "GRANT USAGE ON SCHEMA apart TO staff",
        ),
        (APP, NAME, "REVOKE USAGE ON SCHEMA first FROM staff", "GRANT USAGE ON SCHEMA first TO staff"),
        (APP, shout, "REVOKE EXECUTE ON FUNCTION shout FROM PUBLIC", "GRANT EXECUTE ON FUNCTION shout TO PUBLIC"),
        (APP, shout, "REVOKE ALL ON FUNCTION upper(text) FROM PUBLIC", "GRANT ALL ON FUNCTION upper(text) TO PUBLIC"),
        (APP, NAME, "REVOKE ALL ON FUNCTION int4eq FROM PUBLIC", "GRANT ALL ON FUNCTION int4eq TO PUBLIC"),
        (APP, NAME, r#"REVOKE staff FROM "o'app""#, r#"GRANT staff TO "o'app""#),
        (APP, NAME, "CALL inherit(false)", "CALL inherit(true)"),
        (APP, NAME, r#"ALTER ROLE "o'app" RENAME TO former"#, r#"ALTER ROLE former RENAME TO "o'app""#),
        ("boss", NAME, "ALTER ROLE boss NOSUPERUSER", "ALTER ROLE boss SUPERUSER"),
        ("boss", NAME, "DROP ROLE boss", "CREATE ROLE boss SUPERUSER"),
        (APP, "SELECT id FROM owned", "ALTER TABLE owned OWNER TO author", r#"ALTER TABLE owned OWNER TO "o'app""#),
        (
            APP,
            "SELECT id FROM of_database",
            "ALTER DATABASE postgres OWNER TO author",
            r#"ALTER DATABASE postgres OWNER TO "o'app""#,
        ),
        (APP, shown, "REVOKE SELECT ON closed.notes FROM author", "GRANT SELECT ON closed.notes TO author"),
        (
            APP,
            shown,
            "ALTER VIEW shown OWNER TO staff",
            "ALTER VIEW shown OWNER TO author; GRANT SELECT ON shown TO staff",
        ),
        (APP, NAME, "ALTER TABLE items ENABLE ROW LEVEL SECURITY", "ALTER TABLE items DISABLE ROW LEVEL SECURITY"),
    ];
    for kind in [Feed::Wal, Feed::Notify] {
        let mut followed = Followed::start(kind).await;
        for (role, sql, revoke, grant) in cases {
            let name = followed.learn(role, PATH, sql).await;
            assert!(followed.is_covered(&name), "{kind:?}: {sql}: {:?}", followed.refusal(&name));
            followed.commit(revoke).await;
            assert!(!followed.is_covered(&name), "{kind:?}: {revoke}");
            followed.commit(grant).await;
            assert!(followed.is_covered(&name), "{kind:?}: {grant}: {:?}", followed.refusal(&name));
        }
    }
}

#[tokio::test]
async fn an_object_that_takes_over_a_name_in_the_path_invalidates_the_query() {
    let table = |schema: &str| {
        format!("CREATE TABLE {schema}.items (id int PRIMARY KEY, name text); GRANT SELECT ON {schema}.items TO staff;")
    };
    for kind in [Feed::Wal, Feed::Notify] {
        let mut followed = Followed::start(kind).await;
        let name = followed.learn(APP, PATH, "SELECT total(), shout('a'), 1::code").await;
        followed.commit(&format!("CREATE SCHEMA next; GRANT USAGE ON SCHEMA next TO staff; {}", table("next"))).await;
        let harmless =
            format!("GRANT SELECT ON items TO author; {} INSERT INTO apart.items VALUES (1)", table("apart"));
        assert!(!followed.commit(&harmless).await.contains(&name), "{kind:?}");
        for sql in [
            "INSERT INTO second.items VALUES (1)",
            "CREATE FUNCTION first.shout(text) RETURNS text IMMUTABLE RETURN 'b'",
            "CREATE DOMAIN first.code AS text",
            &table("first"),
            "INSERT INTO first.items VALUES (1)",
            "ALTER SCHEMA next RENAME TO missing",
            "INSERT INTO missing.items VALUES (1)",
        ] {
            assert!(followed.commit(sql).await.contains(&name), "{kind:?}: {sql}");
            assert!(followed.is_covered(&name), "{kind:?}: {sql}: {:?}", followed.refusal(&name));
        }
    }
}
