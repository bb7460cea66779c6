//! Tells from the words of a text whether it only reads. An adapter needs no `FOREBAY.SYNC` after such
//! a statement, even if it is not cached.

use std::collections::HashSet;
use std::sync::LazyLock;

use super::tokens::Token;

/// The keywords and types that a parenthesis can follow.
const KEYWORDS: &str = "all and any array as between bit by case cast char character cube decimal distinct else \
    except exists filter from group grouping having ilike in intersect interval join lateral like limit \
    materialized not numeric offset on or over rollup row select sets some then time timestamp timestamptz union \
    using values varchar when where zone";

/// The functions of Postgres that ORMs usually call. None of them changes anything.
const FUNCTIONS: &str = "abs age array_agg array_length array_position array_remove array_to_json array_to_string \
    ascii avg bool_and bool_or btrim cardinality ceil ceiling char_length chr clock_timestamp coalesce concat \
    concat_ws count current_database current_schema current_setting current_timestamp date date_part date_trunc decode \
    dense_rank encode every extract first_value floor format generate_series greatest initcap json_agg \
    json_build_array json_build_object json_object_agg jsonb_agg jsonb_array_elements jsonb_array_elements_text \
    jsonb_array_length jsonb_build_array jsonb_build_object jsonb_extract_path jsonb_extract_path_text \
    jsonb_object_agg jsonb_typeof lag last_value lead least left length lower lpad ltrim max md5 min mod now \
    nullif phraseto_tsquery plainto_tsquery position power random rank regexp_replace replace reverse right round \
    row_number row_to_json rpad rtrim setweight split_part sqrt statement_timestamp string_agg string_to_array \
    strpos substr substring sum timezone to_char to_date to_json to_jsonb to_timestamp to_tsquery to_tsvector trim \
    trunc ts_headline ts_rank ts_rank_cd unnest upper version websearch_to_tsquery";

static HARMLESS: LazyLock<HashSet<&str>> = LazyLock::new(|| KEYWORDS.split(' ').chain(FUNCTIONS.split(' ')).collect());

/// What running a statement can do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SqlEffect {
    /// It neither writes, nor locks, nor changes the session.
    Read,
    Unknown,
}

impl SqlEffect {
    pub(super) fn of(tokens: &[Token<'_>]) -> SqlEffect {
        let is_unknown_call = |(at, pair): (usize, &[Token<'_>])| {
            let has_schema = at >= 2 && tokens[at - 1].is(".") && !tokens[at - 2].is("pg_catalog");
            let is_harmless = || !has_schema && HARMLESS.contains(&*pair[0].text.to_ascii_lowercase());
            pair[1].is("(") && pair[0].is_name() && !is_harmless()
        };
        let is_read = is_select(tokens) && !locks_rows(tokens) && !tokens.windows(2).enumerate().any(is_unknown_call);
        if is_read { SqlEffect::Read } else { SqlEffect::Unknown }
    }

    /// The word in a reply.
    pub fn as_str(self) -> &'static str {
        match self {
            SqlEffect::Read => "read",
            SqlEffect::Unknown => "unknown",
        }
    }
}

/// True for one SELECT that has no INSERT, UPDATE, DELETE or MERGE in it, and creates no table.
pub(super) fn is_select(tokens: &[Token<'_>]) -> bool {
    let changes = |pair: &[Token<'_>]| {
        pair[1].is(";") || pair[1].is_among("into delete") || pair[1].is("update") && !pair[0].is_among("for key")
    };
    tokens.iter().find(|token| !token.is("(")).is_some_and(|first| first.is_among("select with"))
        && !tokens.windows(2).any(changes)
}

pub(super) fn locks_rows(tokens: &[Token<'_>]) -> bool {
    tokens.windows(2).any(|pair| pair[0].is("for") && pair[1].is_among("update share no key"))
}

#[cfg(test)]
mod tests {
    use super::super::tokens::tokens;
    use super::*;

    #[test]
    fn only_a_select_with_known_functions_counts_as_a_read() {
        let effect = |sql| SqlEffect::of(&tokens(sql).unwrap());
        for sql in [
            "SELECT COUNT(*) FROM t WHERE a IN ($1) AND (b > now());",
            "/* update */ (select 'f()', \"update\" from t) UNION (select pg_catalog.lower(a), 1 from u)",
            "WITH r AS (SELECT 1) SELECT substring(a FROM 1 FOR 2)::varchar(3) FROM r",
        ] {
            assert_eq!(effect(sql), SqlEffect::Read, "{sql}");
        }
        for sql in [
            "",
            "SELECT f()",
            "SELECT \"f\" (1)",
            "SELECT app.lower('a')",
            "SELECT nextval('s')",
            "SELECT pg_advisory_lock(1)",
            "SELECT * INTO u FROM t",
            "SELECT * FROM t FOR NO KEY UPDATE",
            "SELECT 1; SELECT 2",
            "SELECT 1 --\r; DROP TABLE t",
            "WITH d AS (DELETE FROM t RETURNING a) SELECT * FROM d",
            "WITH s AS (SELECT 1) UPDATE t SET a = 1",
            "WITH s AS (SELECT 1) INSERT INTO t SELECT * FROM s",
            "SET ROLE ann",
        ] {
            assert_eq!(effect(sql), SqlEffect::Unknown, "{sql}");
        }
    }
}
