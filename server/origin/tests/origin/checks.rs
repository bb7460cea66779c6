//! The errors that `forebay check` finds.

use forebay_advisor::check;
use forebay_origin::{OriginConfig, parse_groups};

use crate::shop;

#[tokio::test]
async fn all_diagnostics_of_all_groups_are_reported_with_their_places() {
    let postgres = shop::postgres().await;
    let text = r#"
[[group]]
name = "right"
key = "right:{id}"
load = "SELECT * FROM products WHERE id = $1"
as = "hash"
save = "UPDATE products SET name = $2 WHERE id = $1"

[[group]]
name = "table"
key = "table:{id}"
load = "SELECT * FROM prodcts WHERE id = $1"
as = "json"

[[group]]
name = "column"
key = "column:{id}"
as = "string"
load = "SELECT nme FROM products WHERE id = $1"
remove = "DELETE FROM nowhere WHERE id = $1"

[[group]]
name = "wide"
key = "wide:{id}"
load = "SELECT id, name FROM products WHERE id = $1"
as = "string"

[[group]]
name = "address"
key = "address:{ip}"
load = "SELECT host($1::inet)"
as = "string"
"#;
    let groups = parse_groups(text, "groups.toml").unwrap();
    let diagnostics = check(shop::long_timeout(&postgres), groups.clone()).await;
    let found: Vec<(&str, u32, u32)> =
        diagnostics.iter().map(|diagnostic| (diagnostic.place.as_str(), diagnostic.line, diagnostic.column)).collect();
    let expected = [
        ("group \"table\".load", 12, 8),
        ("group \"column\".load", 19, 8),
        ("group \"column\".remove", 20, 10),
        ("group \"wide\".load", 25, 8),
        ("group \"address\".load", 31, 8),
    ];
    assert_eq!(found, expected, "{diagnostics:#?}");
    let text: Vec<String> = diagnostics.iter().map(ToString::to_string).collect();
    assert_eq!(
        text[1],
        "groups.toml:19:8: error: group \"column\".load: column \"nme\" does not exist\n  \
         hint: Perhaps you meant to reference the column \"products.name\"."
    );
    assert!(text[4].contains("$1 is of the type inet"), "{}", text[4]);

    let config = OriginConfig {
        url: "postgres://ann:secret@127.0.0.1:1/x".into(),
        replicas: vec![postgres.url("postgres")],
        ..shop::long_timeout(&postgres)
    };
    let diagnostics = check(config, groups[..2].to_vec()).await;
    assert_eq!(diagnostics.len(), 2, "{diagnostics:#?}");
    assert!(diagnostics[0].problem.contains("ann@127.0.0.1:1") && !diagnostics[0].problem.contains("secret"));
    assert!(diagnostics[1].problem.contains("prodcts"));
}

#[tokio::test]
async fn a_diagnostic_of_several_replicas_is_listed_once() {
    let postgres = shop::postgres().await;
    for empty in ["one", "two"] {
        postgres.sql("postgres", &format!("CREATE DATABASE {empty}")).await;
    }
    let [one, two] = ["one", "two"].map(|empty| postgres.url(empty));
    let config = OriginConfig { replicas: vec![one.clone(), two.clone()], ..shop::long_timeout(&postgres) };
    let problems: Vec<String> =
        check(config, vec![shop::names()]).await.into_iter().map(|diagnostic| diagnostic.problem).collect();
    assert_eq!(problems, [format!("on {one}, {two}: relation \"products\" does not exist")]);
}

#[tokio::test]
async fn a_wrong_configuration_is_refused_without_a_query() {
    let groups = vec![shop::names(), shop::names()];
    let config = OriginConfig {
        replicas: vec!["sqlite://x.db".into(), "nonsense".into()],
        max_connections: 0,
        ..OriginConfig::new("mysql://x")
    };
    let diagnostics = check(config.clone(), groups.clone()).await;
    let places: Vec<&str> = diagnostics.iter().map(|diagnostic| diagnostic.place.as_str()).collect();
    let expected =
        ["origin.max_connections", "group \"name\".name", "group \"name\".key", "origin", "origin replica 2"];
    assert_eq!(places, expected);
    assert_eq!(forebay_origin::Origin::start(config, groups).await.unwrap_err(), diagnostics);
}
