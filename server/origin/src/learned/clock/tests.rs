use super::*;
use crate::learned::tokens::tokens;

fn parameters(sql: &str) -> Vec<usize> {
    ClockComparisons::of(&tokens(sql).unwrap()).parameters()
}

#[test]
fn a_parameter_may_be_the_clock_if_it_is_only_compared_with_columns() {
    for condition in [
        "a > $1",
        r#"("t"."a" >= $1::timestamptz AND b = 'x') ORDER BY a LIMIT 1"#,
        "NOT (a IS NULL OR ($1::timestamp)::TIMESTAMP WITHOUT TIME ZONE < a) AND b BETWEEN 1 AND 2",
        "$1 BETWEEN a AND t.end AND c <= $1",
        "b IN (SELECT b FROM u WHERE u.a < $1) GROUP BY b",
    ] {
        assert_eq!(parameters(&format!("SELECT a IS DISTINCT FROM b FROM t WHERE {condition}")), [0], "{condition}");
    }
}

#[test]
fn any_other_use_keeps_the_time_in_the_key() {
    for sql in [
        "SELECT $1 - a FROM t WHERE a < $1",
        "SELECT a FROM t WHERE a = $1",
        "SELECT a FROM t WHERE a + b < $1",
        "SELECT a FROM t WHERE a < $1 - b",
        "SELECT a FROM t WHERE (a < $1) IS NULL",
        "SELECT a FROM t WHERE a < $1 IS NOT TRUE",
        "SELECT a FROM t WHERE a < $1::timestamp(0)",
        "SELECT a FROM t WHERE a < $1::timestamp::timestamptz",
        "SELECT a FROM t WHERE a < $1::date",
        "SELECT a FROM t WHERE b BETWEEN c AND a < $1",
        "SELECT a FROM t WHERE CASE WHEN b AND a < $1 AND c THEN d END",
        "SELECT a FROM t WHERE coalesce(b AND a < $1, true)",
        "SELECT a FROM t LEFT JOIN u ON u.a < $1 WHERE b",
        "SELECT a FROM t WHERE b GROUP BY a HAVING b AND a < $1",
        "WITH t AS (TABLE u) SELECT a FROM t WHERE a < $1",
        "SELECT a FROM t WHERE NOT AND () < $1 AND (",
    ] {
        assert_eq!(parameters(sql), [0; 0], "{sql}");
    }
}

#[test]
fn only_a_compared_now_becomes_a_parameter() {
    let replaced = |sql| ClockComparisons::of(&tokens(sql).unwrap()).with_parameter_for_now(2);
    let expected = "SELECT now() FROM t WHERE a<= $2::timestamptz  AND $2::timestamptz  < b";
    assert_eq!(replaced("SELECT now() FROM t WHERE a<=NOW() AND CURRENT_TIMESTAMP < b").as_deref(), Some(expected));
    assert_eq!(replaced("SELECT a FROM t WHERE a < now() - b"), None);
}

#[test]
fn the_interval_counts_the_rows_that_any_time_would_select() {
    let tokens = tokens("SELECT a FROM t WHERE a < $1 AND NOT(b < $1 OR c < $2) LIMIT 1").unwrap();
    let [.., end] = ClockComparisons::of(&tokens).interval(&[0], ClockType::Timestamp).unwrap();
    assert_eq!(end.matches("FROM t WHERE ( true  AND NOT( false  OR c < $2)) AND").count(), 2, "{end}");
}
