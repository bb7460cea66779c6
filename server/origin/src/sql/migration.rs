//! Finds the statements of a migration that Postgres can refuse because of a feed. Pure.
//!
//! The result has only names of objects, and never a value or a password. It errs towards too many
//! conflicts, because the feed leader compares each with the catalog before the feed steps aside.

use serde::{Deserialize, Serialize};

use super::placeholder::{is_blank, pieces};

/// Strings are searched to this depth: the body of a `DO` block, and the texts that it executes.
const MAX_NESTING: usize = 3;

/// The most renamed objects that one transaction remembers.
const MAX_RENAMES: usize = 1024;

/// The most characters of a name. Postgres cuts it after 63 bytes.
const LONGEST_NAME: usize = 63;

/// The first words of the statements that can have a conflict.
const VERBS: [&str; 4] = ["alter", "drop", "create", "do"];

/// A statement that may fail, or make later updates fail, unless the feed steps aside.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Conflict {
    pub kind: ConflictKind,
    /// `None` for any schema.
    pub schema: Option<String>,
    /// The names by which other sessions may know the table, the index or the database. It is empty
    /// if a block computes the name.
    pub names: Vec<String>,
    /// The same for the column or the constraint.
    pub parts: Vec<String>,
}

/// The feed's query of the catalog uses these names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConflictKind {
    DropConstraint,
    DropColumn,
    DropIndex,
    SetIdentity,
    SetUnlogged,
    AddPartition,
    AddVirtualColumn,
    /// Also a move to another tablespace, which needs the same rights.
    DropDatabase,
    RenameDatabase,
    CopyDatabase,
}

/// A port's request for one transaction of a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AsideRequest {
    /// A random number that names the transaction.
    pub lease: u64,
    /// The client's login.
    pub role: String,
    /// Empty when the transaction has ended.
    pub conflicts: Vec<Conflict>,
}

impl ConflictKind {
    /// True if a connection to any database of the server can run the statement.
    pub fn is_of_database(self) -> bool {
        matches!(self, ConflictKind::DropDatabase | ConflictKind::RenameDatabase | ConflictKind::CopyDatabase)
    }
}

/// Reads the statements of one transaction, in their order.
#[derive(Debug, Default)]
pub struct ConflictScanner {
    /// The new and the former name of each renamed object. Other sessions still see the former one.
    renames: Vec<(String, String)>,
}

impl ConflictScanner {
    /// True if a text has a conflict, or gives an object a name that a later one may use.
    pub fn matters(sql: &str) -> bool {
        let mut scanner = ConflictScanner::default();
        !scanner.scan(sql).is_empty() || !scanner.renames.is_empty()
    }

    /// The conflicts of a text with any number of statements.
    pub fn scan(&mut self, sql: &str) -> Vec<Conflict> {
        let mut conflicts = Vec::new();
        self.scan_nested(sql, 0, &mut conflicts);
        conflicts.sort();
        conflicts.dedup();
        conflicts
    }

    fn scan_nested(&mut self, sql: &str, depth: usize, conflicts: &mut Vec<Conflict>) {
        let mut tokens = pieces(sql).unwrap_or_default();
        tokens.retain(|piece| !is_blank(piece));
        for statement in tokens.split(|token| *token == ";") {
            if depth == 0 && !statement.first().is_some_and(|first| is_among(first, &VERBS)) {
                continue;
            }
            // In a block, words such as BEGIN and THEN precede a statement.
            if let Some(start) = statement.iter().position(|token| is_among(token, &VERBS)) {
                self.scan_statement(Words(&statement[start..]), conflicts);
            }
            let runs_strings =
                if depth == 0 { Words(statement).take("do") } else { statement.iter().any(|it| is(it, "execute")) };
            for text in statement.iter().filter(|_| runs_strings && depth < MAX_NESTING).filter_map(|it| string(it)) {
                self.scan_nested(&text, depth + 1, conflicts);
            }
            if depth > 0 && runs_strings {
                self.scan_concatenation(statement, conflicts);
            }
        }
    }

    /// Reads `EXECUTE 'ALTER TABLE ' || name || ' DROP …'` as one text with unknown names.
    fn scan_concatenation(&mut self, statement: &[&str], conflicts: &mut Vec<Conflict>) {
        let texts = Vec::from_iter(statement.iter().filter_map(|token| string(token)));
        if texts.len() > 1 && statement.contains(&"|") {
            self.scan_nested(&texts.join("%I"), MAX_NESTING, conflicts);
        }
    }

    fn scan_statement(&mut self, mut words: Words<'_>, conflicts: &mut Vec<Conflict>) {
        if words.take("alter table") {
            words.take("if exists");
            words.take("only");
            let table = words.object();
            words.take("*");
            conflicts.extend(words.list().filter_map(|action| self.action(&table, action)));
        } else if words.take("alter index") {
            words.take("if exists");
            let index = words.object();
            self.action(&index, words);
        } else if words.take("drop index") {
            words.take("concurrently");
            words.take("if exists");
            conflicts
                .extend(words.list().map(|mut index| self.conflict(ConflictKind::DropIndex, &index.object(), None)));
        } else if let Some((kind, object)) = words.database().or_else(|| words.parent()) {
            conflicts.push(self.conflict(kind, &object, None));
        }
    }

    /// The conflict of one action of `ALTER TABLE`. Also notes a new name.
    fn action(&mut self, table: &Object, mut words: Words<'_>) -> Option<Conflict> {
        let (kind, part) = if words.take("drop") {
            let kind = if words.take("constraint") { ConflictKind::DropConstraint } else { ConflictKind::DropColumn };
            words.take("column");
            words.take("if exists");
            (kind, words.name())
        } else if words.take("replica identity") && !words.take("full") {
            (ConflictKind::SetIdentity, None)
        } else if words.take("set unlogged") {
            (ConflictKind::SetUnlogged, None)
        } else if words.take("attach partition") {
            (ConflictKind::AddPartition, None)
        } else if words.take("add") && words.skip_to("generated always as (") && !words.skip_to("stored") {
            (ConflictKind::AddVirtualColumn, None)
        } else {
            let rename = words.rename(table).filter(|_| self.renames.len() < MAX_RENAMES);
            self.renames.extend(rename);
            return None;
        };
        Some(self.conflict(kind, table, part))
    }

    fn conflict(&self, kind: ConflictKind, object: &Object, part: Option<String>) -> Conflict {
        let (names, parts) = (self.with_former(object.name.clone()), self.with_former(part));
        Conflict { kind, schema: object.schema.clone(), names, parts }
    }

    fn with_former(&self, name: Option<String>) -> Vec<String> {
        let mut names = Vec::from_iter(name);
        for (new, former) in self.renames.iter().rev() {
            if names.contains(new) && !names.contains(former) {
                names.push(former.clone());
            }
        }
        names
    }
}

/// The name of a table, an index or a database, as far as the text has it.
struct Object {
    schema: Option<String>,
    name: Option<String>,
}

/// The tokens that are left of a statement.
#[derive(Clone, Copy)]
struct Words<'t>(&'t [&'t str]);

impl<'t> Words<'t> {
    /// Skips these tokens, which have spaces between them, if they come next.
    fn take(&mut self, expected: &str) -> bool {
        let mut rest = self.0.iter();
        let is_next = expected.split(' ').all(|word| rest.next().is_some_and(|token| is(token, word)));
        if is_next {
            self.0 = rest.as_slice();
        }
        is_next
    }

    /// Skips all tokens up to and including these, if the statement has them.
    fn skip_to(&mut self, expected: &str) -> bool {
        let mut rests = (0..self.0.len()).map(|start| Words(&self.0[start..]));
        let found = rests.find_map(|mut rest| rest.take(expected).then_some(rest));
        *self = found.unwrap_or(*self);
        found.is_some()
    }

    /// The items between the commas outside of parentheses.
    fn list(self) -> impl Iterator<Item = Words<'t>> {
        let mut depth = 0;
        let separates = move |token: &&str| {
            depth += i64::from(*token == "(") - i64::from(*token == ")");
            depth == 0 && *token == ","
        };
        self.0.split(separates).map(Words)
    }

    /// `None` if a placeholder of `format()` is the name, or a part of it.
    fn name(&mut self) -> Option<String> {
        let (mut name, mut is_first) = (None, true);
        loop {
            if self.take("%") {
                let length = self.0.iter().position(|token| token.starts_with(['I', 's'])).map_or(0, |at| at + 1);
                (name, self.0) = (None, &self.0[length..]);
            } else if let Some((first, rest)) = self.0.split_first().filter(|_| is_first) {
                (name, self.0) = (identifier(first), rest);
            } else {
                return name;
            }
            is_first = false;
        }
    }

    fn object(&mut self) -> Object {
        let mut object = Object { schema: None, name: self.name() };
        while self.take(".") {
            object = Object { schema: object.name, name: self.name() };
        }
        object
    }

    /// The new and the former name of a `RENAME`.
    fn rename(mut self, renamed: &Object) -> Option<(String, String)> {
        if self.take("rename to") {
            return self.name().zip(renamed.name.clone());
        }
        let is_rename = self.take("rename column") || self.take("rename constraint") || self.take("rename");
        let former = self.name().filter(|_| is_rename && self.take("to"));
        self.name().zip(former)
    }

    /// The database in which the statement tolerates no session.
    fn database(mut self) -> Option<(ConflictKind, Object)> {
        if self.take("drop database") {
            self.take("if exists");
            return Some((ConflictKind::DropDatabase, self.object()));
        }
        if self.take("alter database") {
            let database = self.object();
            let kind = self.take("rename").then_some(ConflictKind::RenameDatabase);
            return kind.or(self.skip_to("tablespace").then_some(ConflictKind::DropDatabase)).zip(Some(database));
        }
        if !(self.take("create database") && self.name().is_some() && self.skip_to("template")) {
            return None;
        }
        self.take("=");
        let quoted = self.0.first().and_then(|token| string(token)).map(|name| shortened(&name));
        Some((ConflictKind::CopyDatabase, Object { schema: None, name: quoted.or_else(|| self.name()) }))
    }

    /// The table for which the statement creates a partition.
    fn parent(mut self) -> Option<(ConflictKind, Object)> {
        (self.take("create") && self.skip_to("partition of")).then(|| (ConflictKind::AddPartition, self.object()))
    }
}

fn is(token: &str, word: &str) -> bool {
    token.eq_ignore_ascii_case(word)
}

fn is_among(token: &str, words: &[&str]) -> bool {
    words.iter().any(|word| is(token, word))
}

/// The name as the catalog has it. `None` for any other token, and for `"%s"`.
fn identifier(token: &str) -> Option<String> {
    let name = match token.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(quoted) => quoted.replace("\"\"", "\""),
        None if token.starts_with(|sign: char| sign.is_alphabetic() || sign == '_') && !token.ends_with('\'') => {
            token.to_ascii_lowercase()
        }
        None => return None,
    };
    (!name.contains('%')).then(|| shortened(&name))
}

fn shortened(name: &str) -> String {
    name.chars().take(LONGEST_NAME).collect()
}

/// The content of a string in single quotes or in dollar quotes.
fn string(token: &str) -> Option<String> {
    if let Some(rest) = token.strip_prefix('$') {
        let tag = rest.find('$')? + 2;
        return token.get(tag..token.len().checked_sub(tag)?).map(str::to_owned);
    }
    let quoted = token.trim_start_matches(['e', 'E']).strip_prefix('\'')?.strip_suffix('\'')?;
    Some(quoted.replace("''", "'"))
}

#[cfg(test)]
mod tests;
