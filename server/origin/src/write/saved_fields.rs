//! Finds the fields of a hash that the statement `save` can use.
//!
//! A field that `save` does not use and `load` does not return would vanish, so its write is
//! refused. If `save` passes the whole object on, for example to a function or into a `jsonb`
//! column, it may use any field, and no field is refused.

use crate::sql::placeholder::Query;

/// Functions that take from an object the fields that a table or a composite type has.
const BY_ROW_TYPE: [&str; 2] = ["json_populate_record", "jsonb_populate_record"];

/// Functions that take from an object the fields that the statement lists.
const BY_COLUMN_LIST: [&str; 2] = ["json_to_record", "jsonb_to_record"];

/// The fields that a `save` uses.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct SavedFields {
    /// Each name in the statement that may be a field.
    pub(crate) names: Vec<String>,
    /// True if the statement also uses the columns of a table whose name is among `names`.
    pub(crate) has_row_type: bool,
}

impl SavedFields {
    /// `value` is the number of the parameter with the object. `None` if `save` may use any field.
    pub(crate) fn of(save: &Query, value: usize) -> Option<Self> {
        let tokens = save.tokens();
        let placeholder = format!("${value}");
        let mut fields = SavedFields::default();
        for at in (0..tokens.len()).filter(|at| tokens[*at] == placeholder) {
            let (before, after) = (&tokens[..at], without_casts(&tokens[at + 1..]));
            match named_field(before, after) {
                Some(name) => fields.names.push(name),
                None => {
                    fields.add_record(&function_around(before).filter(|_| after.first() == Some(&")"))?, &tokens)?
                }
            }
        }
        Some(fields)
    }

    /// Adds the fields that a call of `function` uses. `None` if it may use any field.
    fn add_record(&mut self, function: &str, tokens: &[&str]) -> Option<()> {
        let by_row_type = BY_ROW_TYPE.contains(&function);
        if !by_row_type && !BY_COLUMN_LIST.contains(&function) {
            return None;
        }
        self.has_row_type |= by_row_type;
        self.names.extend(tokens.iter().filter_map(|token| identifier(token)));
        Some(())
    }
}

/// False if no SET of the statement assigns one of these columns.
pub(crate) fn may_assign(statement: &Query, columns: &[String]) -> bool {
    let (tokens, is_set) = (statement.tokens(), |token: &str| token.eq_ignore_ascii_case("set"));
    let may_be_target = |pair: &&[&str]| is_set(pair[0]) || matches!(pair[0], "," | "(");
    let mut targets = tokens.windows(2).skip_while(|pair| !is_set(pair[0])).filter(may_be_target);
    targets.any(|pair| identifier(pair[1]).is_some_and(|name| columns.contains(&name)))
}

/// The field in `$2 ->> 'name'`, `$2 -> 'name'`, `$2 ? 'name'`, or SQLite's
/// `json_extract($2, '$.name')`. `before` and `after` are the tokens around the placeholder.
fn named_field(before: &[&str], after: &[&str]) -> Option<String> {
    let after = match (before, after) {
        ([.., earlier, "("], [")", rest @ ..]) if identifier(earlier).is_none() => rest,
        _ => after,
    };
    match after {
        ["-", ">", ">", name, ..] | ["-", ">", name, ..] | ["?", name, ..] => {
            let name = unquoted(name, '\'')?;
            if name.starts_with('$') { field_of_path(&name) } else { Some(name) }
        }
        [",", path, ")", ..] if function_around(before)?.starts_with("json_") => field_of_path(&unquoted(path, '\'')?),
        _ => None,
    }
}

fn field_of_path(path: &str) -> Option<String> {
    let name = path.strip_prefix("$.").filter(|name| !name.is_empty() && !name.contains(['.', '[', '"']))?;
    Some(name.to_owned())
}

fn without_casts<'t>(mut tokens: &'t [&'t str]) -> &'t [&'t str] {
    while let [":", ":", _, rest @ ..] = tokens {
        tokens = rest;
    }
    tokens
}

/// The name before the innermost parenthesis that is still open at the end of `tokens`.
fn function_around(tokens: &[&str]) -> Option<String> {
    let mut depth = 0;
    let open = tokens.iter().rposition(|token| {
        depth += i32::from(*token == ")") - i32::from(*token == "(");
        depth < 0
    })?;
    identifier(tokens[..open].last()?)
}

/// The name that a token stands for, if it is a name.
pub(crate) fn identifier(token: &str) -> Option<String> {
    if token.starts_with(|first: char| first.is_alphabetic() || first == '_') {
        Some(token.to_ascii_lowercase())
    } else {
        unquoted(token, '"')
    }
}

fn unquoted(token: &str, quote: char) -> Option<String> {
    let inner = token.strip_prefix(quote)?.strip_suffix(quote)?;
    Some(inner.replace(&format!("{quote}{quote}"), &quote.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_an_assignment_is_found() {
        for (sql, assigns) in [
            ("UPDATE t SET v = $2 WHERE mail = $1 AND v <> $2", false),
            ("INSERT INTO t (mail, v) VALUES ($1, $2) ON CONFLICT (mail) DO UPDATE SET v = excluded.v", false),
            ("INSERT INTO t (id, mail) VALUES ($2, $1) ON CONFLICT (id) DO UPDATE SET Mail = $1", true),
            ("UPDATE t SET v = CASE WHEN a IS DISTINCT FROM b THEN 1 END, \"mail\" = $1", true),
            ("UPDATE t SET (mail, v) = ($1, $2)", true),
        ] {
            assert_eq!(may_assign(&Query::parse(sql).unwrap(), &["mail".to_owned()]), assigns, "{sql}");
        }
    }

    fn fields(save: &str) -> Option<SavedFields> {
        SavedFields::of(&Query::parse(save).unwrap(), 2)
    }

    #[test]
    fn fields_that_are_taken_by_name_are_listed() {
        let save = "UPDATE t SET a = $2::jsonb ->> 'a', b = ($2::jsonb)->'it''s', c = json_extract($2, '$.c'), \
                    d = $2 ->> '$.d' WHERE id = $1 AND $2 ? 'E'";
        assert_eq!(fields(save).unwrap().names, ["a", "it's", "c", "d", "E"]);
    }

    #[test]
    fn a_record_has_the_names_of_the_statement() {
        let listed = fields(r#"UPDATE t SET a = r.A FROM jsonb_to_record($2) AS r (A text, "B" int)"#).unwrap();
        assert!(["a", "B"].iter().all(|name| listed.names.contains(&(*name).to_owned())) && !listed.has_row_type);
        assert!(fields("INSERT INTO t SELECT * FROM jsonb_populate_record(NULL::t, $2::jsonb)").unwrap().has_row_type);
    }

    #[test]
    fn a_statement_that_passes_the_object_on_may_use_any_field() {
        for save in [
            "UPDATE t SET doc = doc || $2, a = $2 ->> 'a'",
            "SELECT save_user($1, $2)",
            "SELECT renamed($2) ->> 'a'",
            "SELECT set_all($2, '$.a')",
            "INSERT INTO t VALUES ($1, $2)",
            "UPDATE t SET a = $2 ->> t.field",
            "INSERT INTO t SELECT $1, key, value FROM jsonb_each_text($2)",
        ] {
            assert_eq!(fields(save), None, "{save}");
        }
    }
}
