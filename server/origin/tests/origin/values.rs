//! Captures of a key (`{id}`) become the parameters of its query, and the rows become its value.

use forebay_origin::{LoadError, Value};

use crate::shop::{self, calls, fields, group, load, text};

#[tokio::test]
async fn a_capture_gets_the_type_of_its_parameter() {
    let postgres = shop::postgres().await;
    let cases = [
        ("u", "123e4567-e89b-12d3-a456-426614174000"),
        ("s", "-3"),
        ("i", "70000"),
        ("b", "true"),
        ("n", "1.50"),
        ("f", "2.5"),
        ("d", "2024-02-29"),
        ("ts", "2024-01-01T01:00:00+01"),
        ("l", "2024-01-01 12:00:00"),
        ("y", "raw"),
        ("m", "so so"),
        ("c", "ab"),
        ("v", "cd"),
        ("g", "ef"),
        ("r", "0.5"),
        ("t", "é:x"),
    ];
    let groups = cases.iter().map(|(column, _)| {
        let load = format!("SELECT i FROM things WHERE {column} = $1");
        group(column, &format!("{column}:{{value*}}"), &load, "string")
    });
    let origin = shop::origin(shop::long_timeout(&postgres), groups.collect()).await;
    for (column, value) in cases {
        assert_eq!(text(&origin, format!("{column}:{value}")).await.as_deref(), Some("70000"), "{column}");
    }
    assert_eq!(text(&origin, "m:glum").await, None);
    assert_eq!(load(&origin, b"y:\xff\x00").await.unwrap().value, None);
    origin.close().await;
}

#[tokio::test]
async fn a_key_whose_capture_has_the_wrong_type_is_absent_without_a_query() {
    let postgres = shop::postgres().await;
    let groups = vec![shop::names(), group("thing", "thing:{u}", "SELECT t FROM things WHERE u = $1", "string")];
    let origin = shop::origin(shop::long_timeout(&postgres), groups).await;
    for key in
        ["name:abc", "name:7.0", "name:99999999999999999999", "thing:x", "thing:123e4567-e89b-12d3-a456-42661417400g"]
    {
        assert_eq!(text(&origin, key).await, None, "{key}");
    }
    assert_eq!(calls(&postgres, "FROM products").await + calls(&postgres, "FROM things").await, 0);
    assert_eq!(origin.status().groups[0].absent_unasked, 3);
    // Other keys are loaded.
    assert_eq!(text(&origin, "name:1").await.as_deref(), Some("product 1"));
    assert_eq!(calls(&postgres, "FROM products").await, 1);
    origin.close().await;
}

#[tokio::test]
async fn rows_become_strings_documents_and_hashes() {
    let postgres = shop::postgres().await;
    let groups = vec![
        shop::names(),
        group("picture", "picture:{id}", "SELECT picture FROM products WHERE id = $1", "string"),
        group("price", "price:{id}", "SELECT price FROM products WHERE id = $1", "string"),
        group("row", "row:{id}", "SELECT id, name, price, sold FROM products WHERE id = $1", "json"),
        group("doc", "doc:{id}", "SELECT doc FROM products WHERE id = $1", "json"),
        group("hash", "hash:{id}", "SELECT * FROM products WHERE id = $1", "hash"),
        group("all", "all", "SELECT count(*) FROM products", "string"),
        group("odd", "odd:{id}", "SELECT id AS \"a \"\"b\"\"\" FROM products WHERE id = $1 -- the end;", "hash"),
        group(
            "two",
            "two:{author}:{line}",
            "SELECT author || line FROM notes WHERE line = $2 AND author = $1",
            "string",
        ),
        group("second", "second:{ignored}:{line}", "SELECT max(author) FROM notes WHERE line = $2", "string"),
    ];
    let origin = shop::origin(shop::long_timeout(&postgres), groups).await;
    assert_eq!(text(&origin, "name:1").await.as_deref(), Some("product 1"));
    assert_eq!(text(&origin, "name:5000").await, None);
    assert_eq!(text(&origin, "name:7").await, None, "NULL is absent");
    assert_eq!(load(&origin, "picture:1").await.unwrap().value, Some(Value::String(b"\x00\xff"[..].into())));
    assert_eq!(text(&origin, "price:1").await.as_deref(), Some("1.50"));
    let row = r#"{"id":2,"name":"product 2","price":3.00,"sold":true}"#;
    assert_eq!(text(&origin, "row:2").await.as_deref(), Some(row));
    assert_eq!(text(&origin, "doc:7").await.as_deref(), Some(r#"{"a": [1, 2]}"#));
    assert_eq!(text(&origin, "doc:1").await, None);
    let product = fields(&origin, "hash:7").await;
    let product: Vec<(&str, &str)> = product.iter().map(|(field, value)| (field.as_str(), value.as_str())).collect();
    let expected = [
        ("id", "7"),
        ("price", "10.50"),
        ("sold", "false"),
        ("added", "2024-01-02 03:04:05"),
        ("picture", "\0\u{fffd}"),
        ("doc", r#"{"a": [1, 2]}"#),
    ];
    assert_eq!(product, expected);
    assert_eq!(text(&origin, "all").await.as_deref(), Some("2000"));
    assert_eq!(fields(&origin, "odd:3").await, [("a \"b\"".to_owned(), "3".to_owned())]);
    assert_eq!(text(&origin, "two:ann:2").await.as_deref(), Some("ann2"));
    assert_eq!(text(&origin, "second:anything:1").await.as_deref(), Some("bob"));
    origin.close().await;
}

#[tokio::test]
async fn rows_become_the_elements_of_collections() {
    let postgres = shop::postgres().await;
    let groups = vec![
        group("list", "list:{author}", "SELECT line FROM notes WHERE author = $1 ORDER BY line DESC", "list"),
        group("set", "set:{author}", "SELECT line FROM notes WHERE author = $1", "set"),
        group("zset", "zset:{id}", "SELECT name, price FROM products WHERE id BETWEEN $1 AND $1 + 1", "zset"),
        group("all", "all", "SELECT author FROM notes ORDER BY author, line", "list"),
        group("nan", "nan:{id}", "SELECT name, 'NaN'::float8 FROM products WHERE id = $1", "zset"),
    ];
    let origin = shop::origin(shop::long_timeout(&postgres), groups).await;
    let texts = |texts: &[&str]| texts.iter().map(|text| text.as_bytes().to_vec().into()).collect();
    // Both keys are loaded by one query.
    let (ann, bob) = tokio::join!(load(&origin, "list:ann"), load(&origin, "list:bob"));
    assert_eq!(ann.unwrap().value, Some(Value::List(texts(&["2", "1"]))));
    assert_eq!(bob.unwrap().value, Some(Value::List(texts(&["1"]))));
    assert_eq!(load(&origin, "list:eva").await.unwrap().value, None);
    assert_eq!(load(&origin, "all").await.unwrap().value, Some(Value::List(texts(&["ann", "ann", "bob"]))));
    assert!(matches!(load(&origin, "set:ann").await.unwrap().value, Some(Value::Set(lines)) if lines.len() == 2));
    let products = Value::SortedSet(vec![(b"product 1"[..].into(), 1.5), (b"product 2"[..].into(), 3.0)]);
    assert_eq!(load(&origin, "zset:1").await.unwrap().value, Some(products));
    let unnamed = load(&origin, "zset:7").await.unwrap().value;
    assert_eq!(
        unnamed,
        Some(Value::SortedSet(vec![(b"product 8"[..].into(), 12.0)])),
        "a member that is NULL is left out"
    );
    let error = load(&origin, "nan:1").await.unwrap_err().to_string();
    assert!(error.contains("the score of 'product 1' is 'NaN'"), "{error}");
    origin.close().await;
}

#[tokio::test]
async fn rows_that_do_not_fit_their_group_are_errors_that_name_it() {
    let postgres = shop::postgres().await;
    let groups = vec![
        group("note", "note:{author}", "SELECT line FROM notes WHERE author = $1", "string"),
        group("wide", "wide:{id}", "SELECT id, name FROM products WHERE id = $1", "string"),
        group("blob", "blob:{id}", "SELECT id, picture FROM products WHERE id = $1", "json"),
        group("twice", "twice:{id}", "SELECT id, name AS id FROM products WHERE id = $1", "json"),
        group("list", "list:{id}", "SELECT id, name FROM products WHERE id = $1", "list"),
        group("scoreless", "scoreless:{id}", "SELECT name FROM products WHERE id = $1", "zset"),
        group("swapped", "swapped:{id}", "SELECT id, name FROM products WHERE id = $1", "zset"),
    ];
    let origin = shop::origin(shop::long_timeout(&postgres), groups).await;
    let (ann, bob) = tokio::join!(load(&origin, "note:ann"), load(&origin, "note:bob"));
    assert_eq!(
        ann.unwrap_err().reply(),
        "ORIGINERR group 'note': the query returned several rows for one key. To get all of them, write \
         as = \"json_array\". To get one of them, add LIMIT 1"
    );
    assert_eq!(bob.unwrap().value, Some(Value::String(b"1"[..].into())), "the other key is loaded");
    assert_eq!(text(&origin, "blob:1").await.as_deref(), Some(r#"{"id":1,"picture":"AP8="}"#));
    for (key, words) in [
        ("wide:1", "a string is one column"),
        ("twice:1", "several columns"),
        ("list:1", "an element of a list is one column, but the query returns 2"),
        ("scoreless:1", "an element of a sorted set is two columns, but the query returns 1"),
        ("swapped:1", "the second column is the score, but \"name\" is text"),
    ] {
        let error = load(&origin, key).await.unwrap_err();
        assert!(matches!(&error, LoadError::Shape { .. }) && error.to_string().contains(words), "{error}");
    }
    origin.close().await;
}

#[tokio::test]
async fn loads_adapt_to_a_changed_schema() {
    let postgres = shop::postgres().await;
    let groups = vec![
        group("hash", "hash:{id}", "SELECT * FROM notes WHERE line = $1 AND author = 'bob'", "hash"),
        group("line", "line:{author}", "SELECT line FROM notes WHERE author = $1", "string"),
    ];
    let origin = shop::origin(shop::long_timeout(&postgres), groups).await;
    assert_eq!(fields(&origin, "hash:1").await.len(), 2);
    assert_eq!(text(&origin, "line:bob").await.as_deref(), Some("1"));
    postgres.sql("postgres", "ALTER TABLE notes RENAME COLUMN author TO writer").await;
    let error = load(&origin, "line:bob").await.unwrap_err();
    assert!(error.to_string().contains("group 'line'"), "{error}");
    postgres.sql("postgres", "ALTER TABLE notes RENAME COLUMN writer TO author").await;
    postgres.sql("postgres", "ALTER TABLE notes ALTER COLUMN line TYPE bytea USING line::text::bytea").await;
    assert_eq!(text(&origin, "line:bob").await.as_deref(), Some("1"));
    origin.close().await;
}
