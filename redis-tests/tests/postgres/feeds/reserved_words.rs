//! Names that SQL reserves work in every statement of a feed.

use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

const SCHEMA: &str = r#"
CREATE ROLE "user" LOGIN REPLICATION;
GRANT CREATE ON DATABASE postgres TO "user";
CREATE SCHEMA "order" AUTHORIZATION "user";
CREATE TABLE "order".items ("into" int PRIMARY KEY, name text);
INSERT INTO "order".items VALUES (1, 'old');
ALTER TABLE "order".items OWNER TO "user";
"#;

const GROUPS: &str = r#"
[[group]]
name = "item"
key = "item:{id}"
load = 'SELECT name FROM "order".items WHERE "into" = $1'
as = "string"
invalidated_by = "auto"
"#;

#[test]
fn a_feed_a_role_a_schema_and_a_column_may_have_a_reserved_word_as_their_name() {
    for (wal_level, feed) in [("logical", "wal"), ("replica", "notify")] {
        let database = Database::start_with(SCHEMA, &[("wal_level", wal_level)]);
        let mut options = ForebayOptions::in_front_of(&database.url().replace("postgres@", "user@"), GROUPS);
        options.args.extend(["--feed-name", "full"].map(str::to_owned));
        let server = Forebay::start(options).unwrap_or_else(|error| panic!("{error}"));
        server.await_feed(feed);
        let mut client = server.connect();
        assert_eq!(client.command("GET item:1"), Reply::bulk("old"));
        database.sql(r#"UPDATE "order".items SET name = 'new'"#);
        client.await_reply("FOREBAY.SYNC", &Reply::ok());
        assert_eq!(client.command("GET item:1"), Reply::bulk("new"), "{feed}");
    }
}
