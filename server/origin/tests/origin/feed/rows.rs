//! Rows as Postgres sends them: each replica identity, large values, large transactions and
//! subtransactions.

use forebay_feed::{AffectedKeys, MAX_KEYS_OF_CHANGE, MAX_KEYS_OF_TRANSACTION};
use forebay_origin::Xid;

use crate::feed::{Shop, change, keys};

fn group_of(table: &str) -> String {
    format!("[[group]]\nname = 'g'\nkey = 'g:{{a}}'\nload = 'SELECT $1'\nas = 'string'\ninvalidated_by = ['{table}']\n")
}

#[tokio::test]
async fn each_replica_identity_invalidates_the_old_key_or_all_keys() {
    for (identity, expected) in [
        ("FULL", [vec!["g:2"], vec!["g:3", "g:2"], vec!["g:3"]]),
        ("USING INDEX by_a", [vec!["g:2"], vec!["g:3", "g:2"], vec!["g:3"]]),
        // Old rows have only the primary key.
        ("DEFAULT", [vec!["g *"], vec!["g *"], vec!["g *"]]),
    ] {
        let shop = Shop::open_with(&group_of("items(a)")).await;
        shop.sql(
            "CREATE TABLE items (id int PRIMARY KEY, a int NOT NULL, text text); CREATE UNIQUE INDEX by_a ON items (a); \
             INSERT INTO items VALUES (1, 2)",
        )
        .await;
        shop.sql(&format!("ALTER TABLE items REPLICA IDENTITY {identity}")).await;
        let (mut feed, _) = shop.start_feed().await;
        let statements =
            ["UPDATE items SET text = 'x'", "UPDATE items SET a = 3, text = 'y'", "DELETE FROM items WHERE id = 1"];
        for (sql, expected) in statements.into_iter().zip(expected) {
            shop.sql(sql).await;
            assert_eq!(keys(&change(&mut feed).await), expected, "{identity}: {sql}");
        }
        feed.close().await;
    }
}

#[tokio::test]
async fn an_update_invalidates_all_keys_if_the_log_lacks_the_large_column_that_forms_the_key() {
    let shop = Shop::open_with(&group_of("documents(name)")).await;
    // EXTERNAL turns compression off, so Postgres stores the long value outside the row. If an
    // update does not change this value, the log contains it only with REPLICA IDENTITY FULL.
    shop.sql(
        "CREATE TABLE documents (id int PRIMARY KEY, name text, n int); ALTER TABLE documents ALTER name SET STORAGE EXTERNAL; \
         INSERT INTO documents VALUES (1, repeat('long', 2500), 1)",
    )
    .await;
    let long = format!("g:{}", "long".repeat(2500));
    for (identity, expected) in [("FULL", vec![long.clone()]), ("DEFAULT", vec!["g *".to_owned()])] {
        shop.sql(&format!("ALTER TABLE documents REPLICA IDENTITY {identity}")).await;
        let (mut feed, _) = shop.start_feed().await;
        shop.sql("UPDATE documents SET n = n + 1").await;
        assert_eq!(keys(&change(&mut feed).await), expected, "{identity}");
        feed.close().await;
    }
}

#[tokio::test]
async fn a_subtransaction_is_reported_with_the_id_of_its_transaction() {
    let shop = Shop::open().await;
    let (mut feed, _) = shop.start_feed().await;
    // The row's `xmin` is the id of the subtransaction. Snapshots contain only the ids of whole
    // transactions, so the feed must report the transaction's id.
    let received = shop
        .sql(
            "BEGIN; SAVEPOINT s; UPDATE products SET name = 'x' WHERE id = 1; RELEASE s; SELECT pg_current_xact_id(); COMMIT; \
             SELECT xmin FROM products WHERE id = 1",
        )
        .await;
    let ids: Vec<u64> = received.lines().map(|id| id.parse().unwrap()).collect();
    assert_ne!(ids[0], ids[1]);
    let received = change(&mut feed).await;
    assert_eq!((keys(&received), received.xid), (vec!["product:1".to_owned()], Some(Xid(ids[0]))));
    feed.close().await;
}

#[tokio::test]
async fn a_transaction_with_too_many_keys_invalidates_the_whole_group() {
    let shop = Shop::open().await;
    let rows = 3 * MAX_KEYS_OF_TRANSACTION;
    shop.sql(&format!("INSERT INTO products (id) SELECT n FROM generate_series(10000, {}) n", 9999 + rows)).await;
    let (mut feed, _) = shop.start_feed().await;
    shop.sql(
        "BEGIN; INSERT INTO notes VALUES ('ann', 7); DELETE FROM products WHERE id >= 10000; \
         INSERT INTO notes VALUES ('ann', 8); COMMIT; INSERT INTO products (id) VALUES (9000)",
    )
    .await;
    let (mut products, mut lines, mut parts) = (0, Vec::new(), 0);
    let mut all_reported = false;
    loop {
        let received = change(&mut feed).await;
        parts += 1;
        for affected in &received.affected {
            match &affected.keys {
                AffectedKeys::All => all_reported = true,
                AffectedKeys::These(keys) if &*affected.group == "product" => {
                    assert!(!all_reported, "all keys were reported already");
                    products += keys.len();
                }
                AffectedKeys::These(keys) => lines.extend(keys.iter().cloned()),
                other => panic!("the groups have neither parts nor joins: {other:?}"),
            }
        }
        if received.position.is_some() {
            break;
        }
    }
    assert!(all_reported && products <= MAX_KEYS_OF_TRANSACTION, "{products}");
    assert!(parts <= MAX_KEYS_OF_TRANSACTION / MAX_KEYS_OF_CHANGE + 2, "{parts}");
    assert_eq!(lines, ["line:ann:7", "line:ann:8"], "other groups are not affected");
    assert_eq!(keys(&change(&mut feed).await), ["product:9000"], "other transactions are not affected");
    feed.close().await;
}
