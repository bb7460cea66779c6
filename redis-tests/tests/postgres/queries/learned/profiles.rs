//! A hit at the Postgres port follows the client's search path and privileges, not those of
//! Forebay's login.

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::http;
use forebay_redis_tests::learned::LEARNING_TIME;
use forebay_redis_tests::process::{eventually, free_ports, loopback};

use crate::postgres::feeds::derived::Store;

const SCHEMA: &str = "
    CREATE ROLE readers; CREATE ROLE ann LOGIN IN ROLE readers; CREATE ROLE bob LOGIN IN ROLE readers; CREATE ROLE eve LOGIN;
    ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO readers; ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO readers;
    CREATE TABLE teams (id int PRIMARY KEY, name text); INSERT INTO teams VALUES (1, 'shared');
    CREATE TABLE users (id int PRIMARY KEY, team int); INSERT INTO users VALUES (1, 1);
    CREATE SCHEMA ann; CREATE TABLE ann.teams (LIKE teams INCLUDING ALL); INSERT INTO ann.teams VALUES (1, 'own')";

const TEAM: &str = "SELECT t.name FROM users u JOIN teams t ON t.id = u.team WHERE u.id = 1";

struct Node {
    store: Store,
    port: u16,
}

impl Node {
    fn start() -> Node {
        let [port] = free_ports();
        Node { store: Store::on(SCHEMA, "", &["--postgres-port", &port.to_string()]), port }
    }

    fn log_in(&self, role: &str) -> Psql {
        Psql::open(&format!("postgres://{role}@127.0.0.1:{}/postgres", self.port))
    }

    fn hits(&self) -> Option<String> {
        let metrics = http::request(loopback(self.store.server.ports().metrics), "GET", "/metrics", "");
        let metrics = metrics.expect("the node answers").body;
        metrics.lines().find(|line| line.starts_with("forebay_port_hits_total")).map(str::to_owned)
    }

    /// Repeats [`TEAM`] until the cache answers it. Each reply must be `name`.
    #[track_caller]
    fn await_hit(&mut self, client: &mut Psql, name: &str) {
        let before = self.hits();
        let has_hit = eventually(LEARNING_TIME, || {
            assert_eq!(client.run(TEAM).expect("the port answers"), [name]);
            self.hits() != before
        });
        assert!(has_hit, "{}", self.store.client.command("FOREBAY.QUERIES"));
    }
}

#[test]
fn each_role_gets_the_tables_of_its_own_search_path() {
    let mut node = Node::start();
    let [mut ann, mut bob] = ["ann", "bob"].map(|role| node.log_in(role));
    for (sql, of_ann, of_bob) in [
        ("SELECT", "own", "shared"),
        ("UPDATE ann.teams SET name = 'renamed'", "renamed", "shared"),
        (
            "CREATE SCHEMA bob; CREATE TABLE bob.teams (LIKE teams INCLUDING ALL); INSERT INTO bob.teams VALUES (1, 'new')",
            "renamed",
            "new",
        ),
        ("UPDATE bob.teams SET name = 'newer'", "renamed", "newer"),
        ("DROP TABLE ann.teams", "shared", "newer"),
    ] {
        node.store.commit(sql);
        node.await_hit(&mut ann, of_ann);
        node.await_hit(&mut bob, of_bob);
    }
    assert_eq!(node.store.figure("reverse_lookups_failed"), 0);
}

/// `psql` prints no rows for an error.
#[test]
fn a_hit_needs_the_privileges_of_the_query() {
    let mut node = Node::start();
    let [mut ann, mut bob, mut eve] = ["ann", "bob", "eve"].map(|role| node.log_in(role));
    node.await_hit(&mut ann, "own");
    node.await_hit(&mut bob, "shared");
    let is_refused = || {
        assert_eq!(eve.run(TEAM), Some(Vec::new()));
        node.store.client.command("FOREBAY.QUERIES").to_string().contains("the role eve may not read")
    };
    assert!(eventually(LEARNING_TIME, is_refused));

    node.store.commit("REVOKE readers FROM bob");
    assert_eq!(bob.run(TEAM), Some(Vec::new()));
    node.await_hit(&mut ann, "own");
    node.store.commit("REVOKE SELECT ON users FROM readers");
    assert_eq!(ann.run(TEAM), Some(Vec::new()));
}
