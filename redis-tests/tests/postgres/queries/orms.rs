//! The SQL of four ORMs is pasted unchanged, and a GET returns the rows that their drivers got.
//!
//! `redis-tests/orms/README.md` describes the recordings.

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::forebay_command;
use serde_json::Value;

use super::Store;

const SCHEMA: &str = include_str!("../../../orms/schema.sql");

const RECORDINGS: [&str; 4] = [
    include_str!("../../../orms/recordings/activerecord.jsonl"),
    include_str!("../../../orms/recordings/django.jsonl"),
    include_str!("../../../orms/recordings/prisma.jsonl"),
    include_str!("../../../orms/recordings/sqlalchemy.jsonl"),
];

/// The queries that `suggest` leaves out, or whose GET is an error, in the order of the recordings.
const NOT_ACCEPTED: &[&str] = &[
    // Its CASE returns numbers, but nothing in the SQL says so.
    "django_case",
    // The key has `"en"` for `Jsonb("en")`, but the content of a string must be JSON for `jsonb`.
    "django_json_path",
];

/// At least 95 of the 100 queries must be accepted.
const MOST_NOT_ACCEPTED: usize = 5;

type Rows = Vec<Vec<Option<String>>>;

#[test]
fn queries_of_orms_are_accepted_unchanged_and_return_the_rows_of_their_drivers() {
    let queries = Vec::from_iter(RECORDINGS.into_iter().flat_map(str::lines).map(RecordedQuery::parse));
    assert_eq!(queries.len(), 100);
    let database = Database::start_with(SCHEMA, &[("timezone", "UTC"), ("autovacuum", "off")]);
    let groups = suggest(&database, &queries);
    let url = database.url();
    let store = Store::at(database, &url, &groups, &[]);
    let mut client = store.server.connect();

    let (mut not_accepted, mut failures, mut with_casts) = (Vec::new(), Vec::new(), 0);
    for query in &queries {
        let example = format!("GET '{}:[", query.name);
        let Some(group) = groups.split("# Example: ").find(|group| group.starts_with(&example)) else {
            not_accepted.push(query.name.as_str());
            continue;
        };
        let first = query.get(&mut client);
        if matches!(first, Reply::Error(_)) {
            println!("{}: {first}", query.key);
            not_accepted.push(query.name.as_str());
            continue;
        }
        with_casts += usize::from(group.contains("casts were added"));
        let loads = client.figure("forebay", "loads");
        let replies = [first, query.get(&mut client)];
        if let Some(wrong) = replies.iter().find(|reply| !query.is_answered_by(reply)) {
            failures.push(format!("{}: expected {:?}, got {wrong}", query.key, query.rows));
        }
        if client.figure("forebay", "loads") != loads {
            failures.push(format!("{}: the second GET caused a load", query.key));
        }
    }

    let accepted = queries.len() - not_accepted.len();
    println!("{accepted} of {} queries are accepted, {with_casts} of them with added casts", queries.len());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(not_accepted, NOT_ACCEPTED, "{}", groups.find("# Left out").map_or("", |start| &groups[start..]));
    assert!(not_accepted.len() <= MOST_NOT_ACCEPTED);
}

/// The groups file that `groups suggest --sql` prints.
fn suggest(database: &Database, queries: &[RecordedQuery]) -> String {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let text = String::from_iter(queries.iter().map(|query| format!("-- name: {}\n{};\n", query.name, query.sql)));
    std::fs::write(file.path(), text).expect("the file is written");
    let mut command = forebay_command();
    command.args(["groups", "suggest", "--origin", &database.url(), "--sql"]).arg(file.path());
    let output = command.output().expect("forebay runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

struct RecordedQuery {
    name: String,
    sql: String,
    key: String,
    rows: Rows,
}

impl RecordedQuery {
    fn parse(line: &str) -> Self {
        let mut fields: Value = serde_json::from_str(line).expect("a line of JSON");
        let [name, sql, key] = ["name", "sql", "key"].map(|field| fields[field].as_str().expect("text").to_owned());
        Self { name, sql, key, rows: serde_json::from_value(fields["rows"].take()).expect("rows of texts") }
    }

    fn get(&self, client: &mut Connection) -> Reply {
        Reply::parse(&client.call(&["GET", self.key.as_str()]).expect("the node replies"))
    }

    fn is_answered_by(&self, reply: &Reply) -> bool {
        let Some(mut rows) = reply.text().and_then(|text| serde_json::from_slice::<Rows>(text).ok()) else {
            return false;
        };
        let mut expected = self.rows.clone();
        if !self.is_ordered() {
            rows.sort();
            expected.sort();
        }
        rows == expected
    }

    /// True if the SQL has `ORDER BY` outside all parentheses. The recorded orders have no ties.
    fn is_ordered(&self) -> bool {
        self.sql.rsplit_once("ORDER BY").is_some_and(|(head, _)| head.matches('(').count() == head.matches(')').count())
    }
}
