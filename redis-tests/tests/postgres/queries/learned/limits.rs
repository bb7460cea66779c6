//! Queries that do not pay leave the cache, and no client can fill it with texts.

use forebay_redis_tests::learned::{Answer, LEARNING_TIME};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

use super::{NAME, ONE, start};

#[test]
fn a_query_whose_keys_do_not_repeat_leaves_with_its_table() {
    let (mut store, published) =
        (start("", &[]), "SELECT count(*) FROM pg_publication_tables WHERE tablename = 'users'");
    let mut ids = (10..).map(|id| format!(r#"["{id}"]"#));
    let answers = Vec::from_iter(ids.by_ref().take(200).map(|id| store.client.query(NAME, &id)));
    assert!(answers.iter().any(|answer| answer.refusal().is_some_and(|reason| reason.contains("do not repeat"))));
    assert_eq!((store.figure("loads"), &*store.database.sql(published)), (0, "0"));

    store.client.await_rows(NAME, ONE);
    assert_eq!(store.database.sql(published), "1");
    let is_dropped =
        |answer: Answer| answer.refusal().is_some_and(|reason| reason.contains("too few of its reads hit"));
    assert!(eventually(LEARNING_TIME, || ids.by_ref().take(50).any(|id| is_dropped(store.client.query(NAME, &id)))));
    store.database.await_sql(published, "0");
}

/// `FOREBAY_TEXTS` sets another number of texts.
#[test]
fn distinct_and_huge_texts_evict_no_key() {
    let texts = std::env::var("FOREBAY_TEXTS").map_or(50_000, |texts| texts.parse().expect("a number"));
    let mut store = start("", &["--maxmemory", "256mb", "--maxmemory-policy", "allkeys-lru"]);
    store.client.run_all((0..1000).map(|number| format!("SET own:{number} value")));
    store.client.await_rows(NAME, ONE);
    let before = store.client.figure("memory", "used_memory");

    let request = |number: usize| {
        let sql = format!("SELECT name AS n{number} FROM users /* {} */ WHERE id = $1", "x".repeat(1000));
        vec!["FOREBAY.QUERY".to_owned(), sql, ONE.to_owned()]
    };
    for first in (0..texts).step_by(500) {
        let replies = store.client.pipeline(&Vec::from_iter((first..first + 500).map(request)));
        assert!(replies.expect("the node replies").iter().all(|it| matches!(Answer::of(it), Answer::Bypass { .. })));
    }
    let grown = store.client.figure("memory", "used_memory").saturating_sub(before);
    println!("{texts} texts: {grown} bytes more");
    assert!(grown < 16 << 20, "{grown} bytes");

    let huge = store.client.query(&format!("SELECT '{}'", "x".repeat(100_000_000)), "[]");
    println!("a text of 100 MB: {huge:?}; peak: {} bytes", store.server.process().peak_resident_bytes());
    assert!(huge.refusal().is_some_and(|reason| reason.contains("65536 bytes")), "{huge:?}");
    assert_eq!(store.client.figure("stats", "evicted_keys"), 0);
    assert_eq!(store.client.command("GET own:0"), Reply::bulk("value"));
    assert_eq!(store.client.query(NAME, ONE).rows(), Some(r#"[["Ann"]]"#));
}
