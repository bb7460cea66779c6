//! `invalidated_by = "auto"`, and `*` in a list: a change removes the keys that it affects, and few
//! others.

use std::thread;
use std::time::Duration;

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::films::{FILMS, PAGE, films, group, page};
use forebay_redis_tests::http;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

use crate::postgres::check::check;
use crate::postgres::feeds::sync::SYNC;

/// A node whose feed runs, with its database.
pub(crate) struct Store {
    pub(crate) server: Forebay,
    pub(crate) client: Connection,
    pub(crate) database: Database,
}

impl Store {
    pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

    pub(crate) fn start(groups: &str) -> Store {
        Store::on(FILMS, groups, &[])
    }

    pub(crate) fn on(schema: &str, groups: &str, args: &[&str]) -> Store {
        // A gap is reported twice if autovacuum has a transaction open, which would change the
        // counts.
        let database = Database::start_with(schema, &[("autovacuum", "off")]);
        let url = database.url();
        Store::at(database, &url, groups, args)
    }

    pub(crate) fn at(database: Database, url: &str, groups: &str, args: &[&str]) -> Store {
        let mut options = ForebayOptions::in_front_of(url, groups);
        options.args.extend(["--origin-load-timeout", "30s"].iter().chain(args).map(ToString::to_string));
        // On a slow machine, a large commit would otherwise empty the groups.
        options.env.push(("FOREBAY_FEED_DOWN_TTL".to_owned(), "10m".to_owned()));
        let server = Forebay::start(options).expect("the node starts");
        let mut client = server.connect();
        assert_followed(&mut client);
        Store { server, client, database }
    }

    pub(crate) fn commit(&mut self, sql: &str) {
        self.database.sql(sql);
        assert_followed(&mut self.client);
    }

    pub(crate) fn get(&mut self, key: &str) -> Reply {
        self.client.command(&format!("GET {key}"))
    }

    pub(crate) fn figure(&mut self, name: &str) -> u64 {
        self.client.figure("forebay", name)
    }

    /// The data of the console's overview, once it has these words.
    pub(crate) fn await_overview(&self, words: &str) -> String {
        let (address, mut overview) = (loopback(self.server.ports().http), String::new());
        let has_words = || {
            overview = http::request(address, "GET", "/api/console/overview", "").expect("the node answers").body;
            overview.contains(words)
        };
        assert!(eventually(Store::TIMEOUT, has_words), "{overview}");
        overview
    }

    /// The number of values that `sql` changes, and the number of keys that are loaded again.
    pub(crate) fn effect(&mut self, keys: &[String], sql: &str) -> (usize, u64) {
        let reads: Vec<Vec<String>> = keys.iter().map(|key| vec!["GET".to_owned(), key.clone()]).collect();
        let before = self.client.pipeline(&reads).expect("the node replies");
        self.commit(sql);
        let loads = self.figure("loads");
        let after = self.client.pipeline(&reads).expect("the node replies");
        (before.iter().zip(&after).filter(|(old, new)| old != new).count(), self.figure("loads") - loads)
    }
}

/// Waits for the commits so far. A suspended group would have right values even with wrong rules.
fn assert_followed(client: &mut Connection) {
    assert_eq!((client.command(SYNC), client.figure("forebay", "suspended_groups")), (Reply::ok(), 0));
}

#[test]
fn a_change_removes_the_keys_whose_values_it_changes() {
    let all_films: Vec<String> = (1..=1000).map(|id| format!("film:{id}")).collect();
    let pages: Vec<String> = (0..1198).map(|place| format!("feed:{}:{}", place / 2 + 1, place % 2)).collect();
    let of_tenant: Vec<String> = (1..300).map(|id| format!("t:0:customer:{}", 2 * id)).collect();
    let emails: Vec<String> = (1..=599).map(|id| format!("email:user{id}@x")).chain(["email:new@x".into()]).collect();
    for feed in ["wal", "notify"] {
        let mut store = Store::start(&films(feed));
        for (keys, sql, changed) in [
            (&all_films, "UPDATE actor SET name = 'new' WHERE actor_id = 7", 20),
            (&all_films, "DELETE FROM actor WHERE actor_id = 8; DELETE FROM film_actor WHERE actor_id = 8", 20),
            (&all_films, "UPDATE film SET views = views + 1", 0),
            (&pages, "INSERT INTO payment VALUES (20000, 5, 1)", 2),
            (&of_tenant, "UPDATE customer SET email = 'other' WHERE customer_id = 1", 0),
            (&emails, "UPDATE customer SET email = 'New@X' WHERE customer_id = 2", 2),
        ] {
            let effect = store.effect(keys, sql);
            println!("{feed}: {sql}: {} values changed, {} of {} keys loaded again", effect.0, effect.1, keys.len());
            assert_eq!(effect, (changed, changed as u64), "{feed}: {sql}");
        }
    }
}

#[test]
fn aliases_and_branches_over_an_outer_row_hide_no_change() {
    let either = "SELECT max(amount) FROM payment p, LATERAL (SELECT p.payment_id UNION SELECT p.customer_id) u(id) WHERE u.id = $1";
    let loads = [
        either,
        "SELECT c1::text FROM payment c1 WHERE customer_id = $1 ORDER BY payment_id LIMIT 1",
        "SELECT n::text FROM film n WHERE film_id = $1",
    ];
    let groups = loads
        .iter()
        .zip(0..)
        .map(|(load, n)| group(&format!("g{n}"), &format!("g{n}:{{id}}"), load, "invalidated_by = 'auto'"));
    let mut store = Store::start(&groups.collect::<String>());
    assert_eq!([store.get("g0:2"), store.get("g1:2")], [Reply::bulk("15575"), Reply::bulk("(1,2,1)")]);
    store.commit("UPDATE payment SET amount = 99999 WHERE payment_id = 1");
    assert_eq!([store.get("g0:2"), store.get("g1:2")], [Reply::bulk("99999"), Reply::bulk("(1,2,99999)")]);
    let films = ["(7,\"film 7\",0)", "(8,\"film 8\",0)"].map(Reply::bulk);
    assert_eq!(store.client.command("MGET g2:7 g2:8"), Reply::Array(films.to_vec()));
}

#[test]
fn a_partition_that_comes_and_goes_between_two_checks_leaves_no_old_value() {
    const ATTACH: &str = "ALTER TABLE events ATTACH PARTITION brief DEFAULT";
    const DETACH: &str = "ALTER TABLE events DETACH PARTITION brief";
    let schema = "CREATE TABLE events (id int PRIMARY KEY, v int) PARTITION BY RANGE (id); CREATE TABLE plain (LIKE events INCLUDING ALL);
                  CREATE TABLE later PARTITION OF events FOR VALUES FROM (100) TO (200);
                  CREATE TABLE brief (LIKE events INCLUDING ALL); INSERT INTO brief VALUES (1, 7)";
    for feed in ["wal", "notify"] {
        let rules = format!("invalidated_by = 'auto'\nfeed = '{feed}'");
        let of =
            |table| group(table, &format!("{table}:{{id}}"), &format!("SELECT v FROM {table} WHERE id = $1"), &rules);
        let mut store = Store::on(schema, &(of("events") + &of("plain")), &[]);
        store.commit("SELECT pg_current_xact_id()");
        // No check can see the partition within one transaction.
        let keys = ["events:2", "plain:2"].map(str::to_owned);
        assert_eq!(store.effect(&keys, &format!("{ATTACH}; {DETACH}")), (0, 1), "{feed}");
        store.database.sql(ATTACH);
        assert_eq!(store.get("events:1"), Reply::bulk("7"), "{feed}");
        store.commit(DETACH);
        assert_eq!(store.get("events:1"), Reply::NilBulk, "{feed}");
    }
}

#[test]
fn other_spellings_are_answered_and_not_cached() {
    let by_hand =
        group("title", "title:{id}", "SELECT title FROM film WHERE film_id = $1", "invalidated_by = ['film(film_id)']");
    let mut store = Store::start(&(films("wal") + &by_hand + "read_only = false"));
    for _ in 0..2 {
        assert_eq!([store.get("email:USER3@x"), store.get("title:007")], [Reply::bulk("3"), Reply::bulk("film 7")]);
    }
    assert_eq!(store.client.command("DBSIZE"), Reply::Integer(0));
    store.commit("UPDATE customer SET email = 'x' WHERE customer_id = 3; UPDATE film SET title = 'new'");
    assert_eq!([store.get("email:USER3@x"), store.get("title:007")], [Reply::NilBulk, Reply::bulk("new")]);
    assert!(
        store.client.command("APPEND title:007 x").words().contains("can only be read"),
        "a write would keep the value"
    );
}

#[test]
fn a_part_covers_loads_under_way_absent_entries_and_written_values() {
    let slow = format!("{PAGE} AND (SELECT count(*) FROM pg_advisory_xact_lock_shared(1)) > 0");
    let mut store = Store::start(&group(
        "feed",
        "feed:{customer}:{page}",
        &slow,
        "invalidated_by = ['payment(customer_id, *)']\nread_only = false",
    ));
    assert_eq!(store.get("feed:1:3"), Reply::NilBulk);
    assert_eq!(store.client.command("SET feed:1:4 written"), Reply::ok());
    let mut locker = Psql::open(&store.database.url());
    locker.run("SELECT pg_advisory_lock(1)").expect("the database answers");
    let mut reader = store.server.connect();
    let under_way = thread::spawn(move || page(&mut reader, 1, 0));
    store.database.await_sql("SELECT count(*) FROM pg_locks WHERE NOT granted", "1");
    store.commit("INSERT INTO payment SELECT 20000 + i, 1, 0 FROM generate_series(1, 50) i");
    drop(locker);
    under_way.join().expect("the load ends");
    for number in [0, 3, 4] {
        assert_eq!(page(&mut store.client, 1, number), Reply::bulk("0 0 0 0 0 0 0 0 0 0"), "page {number}");
    }
    assert_eq!(store.figure("keys_indexed_by_part"), 3);
}

#[test]
fn the_index_of_parts_forgets_keys_that_have_left_the_cache() {
    let mut store = Store::start(&films("notify"));
    for number in 0..5 {
        page(&mut store.client, 1, number);
    }
    assert_eq!(store.client.command("DEL feed:1:0 feed:1:1"), Reply::Integer(2));
    assert!(eventually(Duration::from_secs(90), || store.figure("keys_indexed_by_part") == 3));
}

#[test]
fn a_reverse_query_that_waits_for_a_lock_invalidates_the_whole_group() {
    let mut store = Store::start(&films("wal"));
    let before = store.get("film:1");
    let mut locker = Psql::open(&store.database.url());
    locker.run("BEGIN; LOCK film_actor").expect("the database answers");
    store.commit("UPDATE actor SET name = 'new' WHERE actor_id = 38");
    drop(locker);
    assert_ne!(store.get("film:1"), before);
    assert_eq!(store.figure("reverse_lookups_failed"), 1);
}

#[test]
fn check_explain_and_show_print_the_rules() {
    let mut store = Store::start(&films("wal"));
    store.commit("ALTER TABLE film_actor DROP CONSTRAINT film_actor_pkey, ADD PRIMARY KEY (film_id, actor_id)");
    store.commit("CREATE PUBLICATION other FOR TABLE payment; ALTER TABLE payment REPLICA IDENTITY DEFAULT");
    let checked = check(&store.database.url(), &films("wal"));
    assert!(checked.is_right, "{}", checked.complaints);
    let through = "a change of public.actor removes the keys film:{film_id} found through public.film_actor";
    let index = "CREATE INDEX CONCURRENTLY ON public.film_actor (actor_id)";
    for words in [
        through,
        "a change of public.film removes the key film:{film_id}",
        "a change of public.payment removes the keys feed:{customer_id}:*",
        "a change of public.customer removes the key email:{lower(email)}",
        "a key is cached only with {address} in lower case",
    ] {
        assert!(checked.sql.contains(words), "{words} is missing in {}", checked.sql);
    }
    for words in [index, "ALTER TABLE public.payment REPLICA IDENTITY FULL"] {
        assert!(checked.complaints.contains(words), "{words} is missing in {}", checked.complaints);
    }
    let explained =
        String::from_utf8(store.client.call(&["FOREBAY.EXPLAIN", "film:1"]).expect("a reply")).expect("text");
    for text in [explained, store.server.administer(&["groups", "show", "film"]).expect("the group")] {
        assert!(text.contains(through) && text.contains(index), "{text}");
    }
}

#[test]
#[ignore = "applies thousands of groups: run it by make show-derived"]
fn the_feed_goes_on_after_more_groups_than_the_cluster_counts() {
    let load = "SELECT title FROM film WHERE film_id = $1";
    let one = |name: String| group(&name, &format!("{name}:{{id}}"), load, "invalidated_by = ['film(film_id)']");
    let mut store = Store::start(&one("first".to_owned()));
    for round in 0..42 {
        store.server.apply_groups(&(0..100).map(|number| one(format!("g{round}_{number}"))).collect::<String>());
        store.commit("SELECT");
    }
    assert_eq!(store.get("g41_0:1"), Reply::bulk("film 1"));
    store.commit("TRUNCATE film");
    assert_eq!(store.get("g41_0:1"), Reply::NilBulk);
}

#[test]
fn a_query_with_a_blind_spot_needs_a_ttl() {
    let database = Database::start(&format!(
        "{FILMS} CREATE MATERIALIZED VIEW top AS SELECT film_id FROM film LIMIT 9;
         CREATE FUNCTION cast_of(int) RETURNS bigint STABLE SECURITY DEFINER LANGUAGE sql AS 'SELECT count(*) FROM film_actor WHERE film_id = $1'"
    ));
    let load =
        "SELECT concat(cast_of(film_id), now(), current_date) FROM film JOIN top USING (film_id) WHERE film_id = $1";
    let spots =
        ["the function cast_of()", "the function now()", "the current time", "the materialized view public.top"];
    let refused = check(&database.url(), &group("film", "film:{id}", load, "invalidated_by = 'auto'"));
    let accepted = check(&database.url(), &group("film", "film:{id}", load, "invalidated_by = 'auto'\nttl = '1m'"));
    assert!(!refused.is_right && refused.complaints.contains("give the group a `ttl`") && accepted.is_right);
    for spot in spots {
        assert!(refused.complaints.contains(spot) && accepted.sql.contains(spot), "{spot}: {}", refused.complaints);
    }
}
