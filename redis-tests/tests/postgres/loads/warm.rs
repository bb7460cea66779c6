//! Keys are loaded before clients ask for them: `preload`, `forebay groups warm`, and
//! `refresh = "on_change"`.

use forebay_redis_tests::database::Database;
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

use crate::postgres::check::check;
use crate::postgres::feeds::sync::SYNC;

pub(crate) const PRODUCTS: &str = "
CREATE TABLE products (id int PRIMARY KEY, name text, sales int);
INSERT INTO products SELECT i, 'first', i FROM generate_series(1, 1000) i;
";

pub(crate) const PRELOAD: &str = "preload = 'SELECT id FROM products ORDER BY sales DESC LIMIT 300'";

pub(crate) fn group(more: &str) -> String {
    products::group(&format!("invalidated_by = 'auto'\n{more}"))
}

#[test]
fn named_keys_are_loaded_after_the_start_after_an_invalidation_and_on_demand() {
    let database = Database::start(PRODUCTS);
    let mut server = Forebay::with_database(&database, &group(PRELOAD), &[]);
    let mut client = server.connect();
    for (sql, key) in [
        ("SELECT", 701),
        ("TRUNCATE products; INSERT INTO products SELECT i, 'x', -i FROM generate_series(1, 999) i", 300),
    ] {
        database.sql(sql);
        assert_eq!(client.command(SYNC), Reply::ok());
        client.await_reply(&format!("KEYS product:{key}"), &Reply::Array(vec![Reply::bulk(&format!("product:{key}"))]));
        client.await_reply("DBSIZE", &Reply::Integer(300));
    }
    assert_eq!(client.command("FLUSHALL"), Reply::ok());
    let done = server.administer(&["groups", "warm", "product"]);
    assert_eq!(done.as_deref(), Ok("done: 300 keys of group \"product\" are loaded\n"));
    assert_eq!(client.command("DBSIZE"), Reply::Integer(300));
    server.apply_groups(&group("preload = 'SELECT id + 990 FROM products WHERE id < 20'"));
    let done = server.administer(&["groups", "warm", "product"]).expect("keys");
    assert!(done.contains("19 keys") && done.contains("but 10 of them have no row"), "{done}");
    assert!(server.administer(&["groups", "warm", "other"]).is_err_and(|error| error.contains("there is no group")));
}

#[test]
fn check_reports_a_preload_that_does_not_fit() {
    let database = Database::start(PRODUCTS);
    for (query, words) in
        [("SELECT id, name FROM products", "returns 2 columns"), ("SELECT nr FROM products", "\"nr\"")]
    {
        let checked = check(&database.url(), &group(&format!("preload = '{query}'")));
        assert!(!checked.is_right && checked.complaints.contains(words), "{}", checked.complaints);
    }
}

#[test]
fn a_changed_key_is_loaded_again_only_if_it_was_read() {
    let database = Database::start(PRODUCTS);
    let server = Forebay::with_database(&database, &group("refresh = 'on_change'"), &[]);
    let mut client = server.connect();
    assert_eq!(client.command(SYNC), Reply::ok());
    assert_eq!(client.command("GET product:1"), Reply::bulk("first"));
    database.sql("DO $$ BEGIN FOR i IN 1..50 LOOP UPDATE products SET name = i WHERE id < 9; COMMIT; END LOOP; END $$");
    assert_eq!(client.command(SYNC), Reply::ok());
    client.await_reply("KEYS *", &Reply::Array(vec![Reply::bulk("product:1")]));
    let loads = client.figure("forebay", "loads");
    assert_eq!(client.command("GET product:1"), Reply::bulk("50"));
    assert_eq!(client.figure("forebay", "loads"), loads, "the reader does not wait");
    println!("50 commits have caused {} loads", loads - 1);
}
