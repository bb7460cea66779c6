//! The file of `--aclfile`, in Redis' format: a line `user NAME RULE …` for each user.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use super::edit::MAX_USERS;
use super::rules;
use super::rules::RuleContext;
use crate::redis::users::user::{DEFAULT, User, hash};

/// Leaves room for comments around the largest users that a cluster stores.
const MAX_FILE: u64 = 4 << 20;

/// Windows editors begin a file with these bytes.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The users of a file by their names, with the default user.
pub(crate) type FileUsers = BTreeMap<String, Arc<User>>;

/// Reads all users, or none.
///
/// # Errors
/// The first problem with its line. A file without users is refused: it may have been truncated, so
/// it must not stand for an unrestricted default user.
/// The text has no password, so it may be logged.
pub(crate) fn read(path: &Path, context: &RuleContext) -> Result<FileUsers, String> {
    let (mut text, shown) = (Vec::new(), path.display());
    let read = std::fs::File::open(path).and_then(|file| file.take(MAX_FILE + 1).read_to_end(&mut text));
    if read.map_err(|error| format!("{shown} cannot be read: {error}"))? as u64 > MAX_FILE {
        return Err(format!("{shown} has more than {MAX_FILE} bytes"));
    }
    let users = parse(&text, context).map_err(|(line, problem)| format!("{shown}:{line}: {problem}"))?;
    if users.is_empty() { Err(format!("{shown} has no users")) } else { Ok(users) }
}

/// The text of a file with these users.
///
/// # Errors
/// When the file would give other users.
pub(crate) fn write(users: &FileUsers) -> Result<Vec<u8>, &'static str> {
    let mut text = text_of(users);
    // A file without users could not be read again.
    if text.is_empty() {
        text = line_of(&User::built_in());
    }
    let read = parse(&text, &RuleContext { is_agreed: true, ..RuleContext::default() });
    let is_same = |read: FileUsers| read.values().map(rules_of).eq(users.values().map(rules_of));
    if read.is_ok_and(is_same) { Ok(text) } else { Err("a pattern in a selector ends with `)`: write `[)]` instead") }
}

/// Equal for files that differ only in comments, in their order and in the form of their rules.
pub(crate) fn digest(users: &FileUsers) -> [u8; 32] {
    hash(&text_of(users))
}

fn rules_of(user: &Arc<User>) -> Vec<Vec<u8>> {
    rules::of_user(user, &user.passwords)
}

/// Leaves out an unchanged default user, so that Redis can read the file, too.
fn text_of(users: &FileUsers) -> Vec<u8> {
    let changed = users.values().filter(|user| ***user != User::built_in());
    changed.flat_map(|user| line_of(user)).collect()
}

fn line_of(user: &User) -> Vec<u8> {
    [rules::line(user, &user.passwords), Vec::from("\n")].concat()
}

fn parse(text: &[u8], context: &RuleContext) -> Result<FileUsers, (usize, String)> {
    let mut users = FileUsers::new();
    for (line, number) in lines(text).map(<[u8]>::trim_ascii).zip(1..) {
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let user = parse_line(line, context).map_err(|problem| (number, problem))?;
        if let Some(earlier) = users.insert(user.name.clone(), Arc::new(user)) {
            return Err((number, format!("Duplicate user '{}' found", earlier.name)));
        }
        if users.len() + usize::from(!users.contains_key(DEFAULT)) > MAX_USERS {
            return Err((number, format!("there may be at most {MAX_USERS} users")));
        }
    }
    if !users.is_empty() {
        users.entry(DEFAULT.to_owned()).or_insert_with(|| Arc::new(User::built_in()));
    }
    Ok(users)
}

/// Lines end with LF, CR LF or CR.
fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let by_feeds = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text).split(|byte| *byte == b'\n');
    by_feeds.flat_map(|line| line.trim_ascii_end().split(|byte| *byte == b'\r'))
}

fn parse_line(line: &[u8], context: &RuleContext) -> Result<User, String> {
    let mut words = rules::words(line);
    let (Some(b"user"), Some(name)) = (words.next(), words.next()) else {
        return Err("a line must begin with `user` and a name".to_owned());
    };
    let mut user = context.new_user(rules::parse_name(name)?, 0);
    let all = rules::join_selectors(words).map_err(|_| "Unmatched parenthesis in selector definition")?;
    for (rule, number) in all.iter().zip(1..) {
        context.apply(&mut user, rule).map_err(|error| match rule[0] {
            b'+' | b'-' | b'~' | b'%' | b'&' => format!("rule '{}': {error}", rule.escape_ascii()),
            // Any other word may be a password.
            _ => format!("rule {number}: {error}"),
        })?;
    }
    Ok(user)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_names_its_line_and_no_password() {
        for (text, line, problem) in [
            ("# users\n\nuser ann on > secret", 3, "rule 3: Syntax error"),
            ("user ann (>secret)", 1, "rule 1: Syntax error"),
            ("user ann +gett", 1, "rule '+gett': Unknown command or category name in ACL"),
            ("user ann\r\nuser ann", 2, "Duplicate user 'ann' found"),
            ("# users\r\ruser ann\ruser ann", 4, "Duplicate user 'ann' found"),
            ("requirepass secret", 1, "a line must begin with `user` and a name"),
        ] {
            assert_eq!(parse(text.as_bytes(), &RuleContext::default()).err(), Some((line, problem.to_owned())));
        }
    }

    #[test]
    fn line_ends_and_a_byte_order_mark_change_no_user() {
        let read = |text: &str| parse(text.as_bytes(), &RuleContext::default()).map(|users| digest(&users));
        let text = "# users\nuser default off\nuser ann on >secret +get\n";
        for variant in [text.replace('\n', "\r"), text.replace('\n', "\r\n"), format!("\u{feff}{text}")] {
            assert_eq!(read(&variant), read(text), "{variant:?}");
        }
    }

    #[test]
    fn users_that_a_file_cannot_express_are_not_written() {
        let (context, mut user) = (RuleContext::default(), User::built_in());
        context.apply(&mut user, b"(~a) +get)").expect("one selector");
        assert!(write(&FileUsers::from([(user.name.clone(), Arc::new(user))])).is_err());
    }
}
