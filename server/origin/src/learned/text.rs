//! Turns a client's text into the query of a group: without comments, with the types of its
//! parameters as casts, and with each list of parameters folded into one array.
//!
//! **Invariant.** *An accepted text has no semicolon, not even in a string.* Forebay puts the text into
//! messages with several statements. So it cannot add a statement there, even if Postgres and this
//! module disagree about the end of a string.

use std::ops::Range;

use super::digest::QueryDigest;
use super::effect;
use super::tokens::{Token, TokenKind, tokens};
use super::types::{GivenType, is_folded};
use crate::group::pattern::MAX_PARAMETERS;
use crate::postgres::is_relative_time;

/// The most bytes of a text.
pub const MAX_TEXT: usize = 64 << 10;

/// Casts from and to these types read the catalog, and no feed follows that.
const OF_CATALOG: &str = "regclass regcollation regnamespace regoper regoperator regproc regprocedure regrole regtype \
    to_regclass to_regnamespace to_regproc to_regprocedure to_regrole to_regtype";

/// One SELECT of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryText {
    pub sql: String,
    /// The name by which the client can repeat its text and types.
    pub handle: String,
    /// The parameters that were folded into lists.
    pub lists: Vec<Range<usize>>,
    /// The reason why it is never cached, if its words show one.
    pub refusal: Option<&'static str>,
}

/// The reason why a request has no [`QueryText`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    #[error("its text has more than {MAX_TEXT} bytes")]
    TooLong,
    #[error("its text cannot be read: {0}")]
    Unreadable(String),
    #[error("it is not one SELECT")]
    NoSelect,
    #[error("the types must be an oid or 0 for each parameter, with commas between them, such as 23,0")]
    Types,
}

/// Placeholders that stand for one array, as in `IN ($2, $3)`.
struct List {
    tokens: Range<usize>,
    parameters: Range<usize>,
    operator: &'static str,
    of: GivenType,
    /// The type in `IN ($2::integer, $3::integer)`.
    cast: Option<String>,
}

impl QueryText {
    /// `oids` has the types of the first parameters, with commas between them.
    pub fn parse(sql: &[u8], oids: &[u8]) -> Result<QueryText, TextError> {
        if sql.len().max(oids.len()) > MAX_TEXT {
            return Err(TextError::TooLong);
        }
        let sql = str::from_utf8(sql).map_err(|error| TextError::Unreadable(error.to_string()))?;
        let tokens = tokens(sql).map_err(|error| TextError::Unreadable(error.to_string()))?;
        if !effect::is_select(&tokens) {
            return Err(TextError::NoSelect);
        }
        let uses = uses_of_parameters(&tokens);
        let given = given_types(oids, uses.len())?;
        let types = Vec::from_iter(given.iter().map(|of| of.unwrap_or(GivenType::Inferred)));
        let lists = lists(&tokens, &uses, &types);
        let folded: usize = lists.iter().map(|list| list.parameters.len() - 1).sum();
        let refusal = match refusal(&tokens) {
            None if given.contains(&None) => Some("the type of a parameter is not one of Postgres' common ones"),
            None if uses.contains(&0) => Some("it does not use one of its parameters"),
            None if uses.len() - folded > MAX_PARAMETERS => Some("it has too many parameters"),
            refusal => refusal,
        };
        let sql = rewrite(&tokens, &types, &lists);
        let mut lists = Vec::from_iter(lists.into_iter().map(|list| list.parameters));
        lists.sort_by_key(|list| list.start);
        // No group has the digest of a refused text, even if its types alone are the reason.
        let digest = QueryDigest::of(&refusal.map_or_else(|| sql.clone(), |reason| format!("{reason}\0{sql}")));
        Ok(QueryText { handle: digest.handle(&lists), sql, lists, refusal })
    }
}

/// How often each parameter occurs.
fn uses_of_parameters(tokens: &[Token<'_>]) -> Vec<usize> {
    let mut uses = Vec::new();
    for index in tokens.iter().filter_map(Token::parameter) {
        uses.resize(uses.len().max(index + 1), 0);
        uses[index] += 1;
    }
    uses
}

/// A type for each of `count` parameters. `None` stands for an unknown oid.
fn given_types(oids: &[u8], count: usize) -> Result<Vec<Option<GivenType>>, TextError> {
    let oids = str::from_utf8(oids).map_err(|_| TextError::Types)?.split_terminator(',');
    let types: Result<Vec<_>, _> = oids.map(|oid| oid.parse().map(GivenType::of)).collect();
    let mut types = types.ok().filter(|types| types.len() <= count).ok_or(TextError::Types)?;
    types.resize(count, Some(GivenType::Inferred));
    Ok(types)
}

fn refusal(tokens: &[Token<'_>]) -> Option<&'static str> {
    let is_odd = |token: &Token<'_>| {
        let is_dollar_quote = token.text.starts_with('$') && token.parameter().is_none();
        let is_foreign = |sign: char| !sign.is_ascii() && !sign.is_alphabetic();
        let is_foreign_sign =
            matches!(token.kind, TokenKind::Word | TokenKind::Other) && token.text.contains(is_foreign);
        is_dollar_quote || is_foreign_sign || token.text.contains([';', '\0'])
    };
    if effect::locks_rows(tokens) {
        Some("it locks rows")
    } else if tokens.iter().any(is_odd) {
        Some("its text has a semicolon, a dollar quote or an unusual character: pass such a value as a parameter")
    } else if tokens.iter().any(|token| token.is_string() && is_relative_time(token.text)) {
        Some("one of its strings may name the current time")
    } else if tokens.iter().any(|token| token.is_among(OF_CATALOG)) {
        Some("it looks up a name in the catalog")
    } else if has_lone_parameter(tokens) {
        Some("a parameter stands alone in its ORDER BY, GROUP BY, DISTINCT ON, or columns without a name")
    } else {
        None
    }
}

/// Some drivers write values into the text. Then `ORDER BY 1` names a column, but `ORDER BY $1` does
/// not. A column without a name would be named after the cast of its parameter.
fn has_lone_parameter(tokens: &[Token<'_>]) -> bool {
    // For each open parenthesis, true within one of these lists.
    let mut in_list = vec![false];
    for (at, token) in tokens.iter().enumerate() {
        let (before, after) = (&tokens[..at], &tokens[at + 1..]);
        let depth = in_list.len() - 1;
        if token.is("(") {
            in_list.push(matches!(before, [.., distinct, on] if distinct.is("distinct") && on.is("on")));
        } else if token.is(")") && depth > 0 {
            in_list.pop();
        } else if token.is("by") || token.is("select") && !matches!(before, [.., exists, _] if exists.is("exists")) {
            in_list[depth] = true;
        } else if token.is_among("from having limit offset window union") {
            in_list[depth] = false;
        } else if token.parameter().is_some() && is_whole_item(before, after, &in_list) {
            return true;
        }
    }
    false
}

/// True if a placeholder is an item of a list, apart from parentheses around it.
fn is_whole_item(mut before: &[Token<'_>], mut after: &[Token<'_>], mut in_list: &[bool]) -> bool {
    loop {
        let begins = before.last().is_some_and(|it| it.is(",") || it.is("(") || it.is_among("by select distinct"));
        let ends = after.first().is_none_or(|it| it.is(",") || it.is(")") || it.is_name() && !it.is("as"));
        match (before, after, in_list) {
            (.., [.., true]) => return begins && ends,
            ([outside @ .., open], [close, rest @ ..], [outer @ .., _]) if open.is("(") && close.is(")") => {
                (before, after, in_list) = (outside, rest, outer);
            }
            _ => return false,
        }
    }
}

fn lists(tokens: &[Token<'_>], uses: &[usize], types: &[GivenType]) -> Vec<List> {
    let starts = (1..tokens.len()).filter(|at| tokens[*at].is("in"));
    starts.filter_map(|at| list_at(tokens, at, uses, types)).collect()
}

/// The list after the `IN` at `at`, if it has only consecutive parameters that occur nowhere else.
fn list_at(tokens: &[Token<'_>], at: usize, uses: &[usize], types: &[GivenType]) -> Option<List> {
    let rest = tokens.get(at + 2..).filter(|_| tokens[at + 1].is("("))?;
    let inside = &rest[..rest.iter().position(|token| token.is(")") || token.is("("))?];
    let (first, mut count) = (inside.first()?.parameter()?, 0);
    let cast = match inside {
        [_, colons, name, ..] if colons.is("::") && name.is_name() => Some(name.text),
        _ => None,
    };
    for item in inside.split(|token| token.is(",")) {
        let (parameter, own_cast) = item.split_first()?;
        let is_alike = own_cast.iter().map(|token| token.text).eq(cast.into_iter().flat_map(|name| ["::", name]));
        if parameter.parameter()? != first + count || uses[first + count] > 1 || !is_alike {
            return None;
        }
        count += 1;
    }
    if cast.is_some_and(|name| !is_folded(name)) {
        return None;
    }
    let is_negated = tokens[at - 1].is("not");
    rest[inside.len()].is(")").then_some(List {
        tokens: at - usize::from(is_negated)..at + inside.len() + 3,
        parameters: first..first + count,
        operator: if is_negated { "<> ALL" } else { "= ANY" },
        of: GivenType::of_list(&types[first..first + count])?,
        cast: cast.map(str::to_owned),
    })
}

fn rewrite(tokens: &[Token<'_>], types: &[GivenType], lists: &[List]) -> String {
    let number = |index: usize| {
        let earlier = lists.iter().filter(|list| list.parameters.start < index);
        1 + index - earlier.map(|list| list.parameters.len() - 1).sum::<usize>()
    };
    let (mut sql, mut at, mut next_lists) = (String::new(), 0, lists.iter().peekable());
    while let Some(token) = tokens.get(at) {
        at += 1;
        if let Some(list) = next_lists.next_if(|list| list.tokens.start + 1 == at) {
            let cast = list.cast.as_ref().map(|name| format!("::{name}[]")).unwrap_or_default();
            sql += &format!(" {}({}{cast})", list.operator, list.of.placeholder(number(list.parameters.start)));
            at = list.tokens.end;
            continue;
        }
        if token.is_spaced && at > 1 {
            sql.push(' ');
        }
        match token.parameter() {
            Some(index) => sql += &types[index].placeholder(number(index)),
            None => sql += token.text,
        }
    }
    sql
}

#[cfg(test)]
mod tests;
