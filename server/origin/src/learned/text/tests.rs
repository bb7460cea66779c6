use super::*;

fn parse(sql: &str, types: &str) -> QueryText {
    QueryText::parse(sql.as_bytes(), types.as_bytes()).expect(sql)
}

#[test]
fn comments_and_blanks_go_and_types_become_casts() {
    let text =
        parse("/* trace */ SELECT a,\n\tb -/**/-1 FROM t -- why\nWHERE a = $2 AND c = '  x' AND d = $1 ;", "1007,25");
    assert_eq!(text.sql, "SELECT a, b - -1 FROM t WHERE a = ($2::text) AND c = '  x' AND d = ($1::int4[])");
    assert_eq!(text.refusal, None);
    assert_eq!(parse(&text.sql, ""), text);
}

#[test]
fn the_digest_covers_the_types() {
    let handles = ["", "23", "20", "99999"].map(|types| parse("SELECT a FROM t WHERE a = $1", types).handle);
    assert_eq!(std::collections::BTreeSet::from_iter(&handles).len(), handles.len());
}

#[test]
fn lists_of_parameters_are_folded() {
    for (condition, types, folded, lists) in [
        ("a IN ($1)", "", "a = ANY($1)", ".0x1"),
        ("a IN ($1, $2) AND b = $3", "21,23,25", "a = ANY(($1::int4[])) AND b = ($2::text)", ".0x2"),
        ("b = $1 AND a not in($2,$3,$4)", "0,23,20,21", "b = $1 AND a <> ALL(($2::int8[]))", ".1x3"),
        ("a IN ($3, $4) OR b IN ($1, $2)", "", "a = ANY($2) OR b = ANY($1)", ".0x2.2x2"),
        ("a IN ($1::UUID, $2::UUID)", "", "a = ANY($1::UUID[])", ".0x2"),
        ("a IN ($2, $1)", "", "a IN ($2, $1)", ""),
        ("a IN ($1, $2) OR b = $2", "", "a IN ($1, $2) OR b = $2", ""),
        ("a IN ($1, 7)", "", "a IN ($1, 7)", ""),
        ("a IN ($1 + 1)", "", "a IN ($1 + 1)", ""),
        ("a IN ($1::char(2))", "", "a IN ($1::char(2))", ""),
        ("a IN ($1::int, $2)", "", "a IN ($1::int, $2)", ""),
        ("a IN ($1, $2)", "23,1700", "a IN (($1::int4), ($2::numeric))", ""),
        ("a IN ($1, $2)", "1700,1700", "a IN (($1::numeric), ($2::numeric))", ""),
        ("a IN ($1::float8, $2::float8)", "", "a IN ($1::float8, $2::float8)", ""),
        ("a IN ($1, $2)", "0,23", "a IN ($1, ($2::int4))", ""),
        ("a IN (SELECT $1 AS b)", "", "a IN (SELECT $1 AS b)", ""),
    ] {
        let text = parse(&format!("SELECT 1 FROM t WHERE {condition}"), types);
        assert_eq!(text.sql, format!("SELECT 1 FROM t WHERE {folded}"));
        assert_eq!(text.handle, format!("#{}{lists}", QueryDigest::of(&text.sql)), "{condition}");
    }
}

#[test]
fn the_words_of_a_text_can_refuse_it() {
    let many = Vec::from_iter((1..=MAX_PARAMETERS + 1).map(|number| format!("${number}"))).join(",");
    assert_eq!(parse(&format!("SELECT a FROM t WHERE a IN ({many})"), "").refusal, None);
    for (sql, reason) in [
        ("SELECT a FROM t FOR SHARE", "locks"),
        ("SELECT ';' FROM t", "semicolon"),
        ("SELECT $x$a$x$ FROM t", "dollar quote"),
        ("SELECT a\u{a0}b FROM t", "unusual"),
        ("SELECT a FROM t WHERE b > 'today'", "current time"),
        ("SELECT a::regclass FROM t", "catalog"),
        ("SELECT a FROM t WHERE b = $2", "does not use"),
        (&format!("SELECT greatest({many}) FROM t"), "too many"),
        ("SELECT a FROM t ORDER BY $1", "alone"),
        ("SELECT a FROM t ORDER BY b, (($1)) DESC", "alone"),
        ("SELECT a FROM (SELECT a FROM t GROUP BY $1) s", "alone"),
        ("SELECT DISTINCT ON ($1) a FROM t", "alone"),
        ("SELECT a, $1 FROM t", "alone"),
        ("(SELECT $1 FROM t)", "alone"),
        ("SELECT (SELECT $1) FROM t", "alone"),
        ("SELECT * FROM (SELECT $1 FROM t) s", "alone"),
    ] {
        assert!(parse(sql, "").refusal.is_some_and(|it| it.contains(reason)), "{sql}");
    }
    for sql in [
        "SELECT $1 AS \"a\", lower($2), 'é' FROM t ORDER BY a + $3, coalesce(b, $4) LIMIT $5 OFFSET $6",
        "SELECT a FROM t WHERE EXISTS (SELECT $1 FROM u) AND größe = ($2)",
    ] {
        assert_eq!(parse(sql, "").refusal, None, "{sql}");
    }
}

#[test]
fn other_statements_and_wrong_types_are_errors() {
    let error = |sql: &str, types: &str| QueryText::parse(sql.as_bytes(), types.as_bytes()).unwrap_err();
    for sql in ["", "DELETE FROM t", "SELECT 1; DROP TABLE t", "SELECT 1 --\r; DROP TABLE t\n, 2"] {
        assert_eq!(error(sql, ""), TextError::NoSelect, "{sql}");
    }
    assert!(matches!(error("SELECT 'a", ""), TextError::Unreadable(_)));
    assert_eq!(error(&" ".repeat(MAX_TEXT + 1), ""), TextError::TooLong);
    for types in ["int4", "23,23", ","] {
        assert_eq!(error("SELECT $1 AS a", types), TextError::Types, "{types}");
    }
}
