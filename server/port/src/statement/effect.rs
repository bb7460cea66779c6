//! What a text can do to the database and to its session. A statement that is not known to be
//! harmless counts as a write that may change every setting.

use forebay_origin::{Hazards, Token, TokenKind, is_select};
use sha2::{Digest, Sha256};
use smallvec::SmallVec;

use crate::session::{History, chain};

/// The settings that applications often change, and that change neither a result nor the isolation
/// level.
const IRRELEVANT_SETTINGS: &str = "application_name client_min_messages jit lock_timeout statement_timeout \
    synchronous_commit transaction_read_only work_mem";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Effect {
    /// True if its reply can be a sign of another session's commit.
    pub(crate) shows: bool,
    pub(crate) writes: bool,
    /// True if it may change the catalog.
    pub(crate) migrates: bool,
    /// True if parameters give settings their values. Then only [`Effect::bound`] has the digests.
    pub(crate) binds_settings: bool,
    /// In the order of the text.
    pub(crate) changes: SmallVec<Change, 1>,
}

/// A change of the session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// `BEGIN`, and true if it asks for READ COMMITTED. `None` if it names no level.
    Begin(Option<bool>),
    /// The transaction's level becomes READ COMMITTED, or not. `None` if the text does not show
    /// that.
    Isolation(Option<bool>),
    /// A statement that has the same effect in all sessions with the same settings, by its digest.
    Set {
        digest: History,
        is_local: bool,
    },
    /// The prepared statement of this name ends, or all of them.
    Deallocate(Option<Box<[u8]>>),
    /// `DISCARD ALL`.
    Reset,
    Unknown,
}

impl Effect {
    pub(crate) fn read() -> Effect {
        Effect { shows: true, ..Effect::default() }
    }

    pub(crate) fn unknown() -> Effect {
        Effect { shows: true, writes: true, changes: [Change::Unknown].into(), ..Effect::default() }
    }

    /// The effect of any number of statements. Without `hazards`, all that can run code are
    /// unknown.
    pub(crate) fn of(tokens: &[Token<'_>], hazards: Option<&Hazards>) -> Effect {
        let mut effect = Effect::default();
        for statement in tokens.split(|token| token.text == ";") {
            effect.add(statement, hazards);
        }
        effect
    }

    /// The effect with these values of its parameters.
    pub(crate) fn bound(&self, values: &[u8]) -> Effect {
        let mut bound = Effect { binds_settings: false, ..self.clone() };
        for change in &mut bound.changes {
            if let Change::Set { digest, .. } = change {
                *digest = chain(digest, values);
            }
        }
        bound
    }

    fn add(&mut self, statement: &[Token<'_>], hazards: Option<&Hazards>) {
        let Some(first) = statement.iter().find(|token| token.text != "(") else { return };
        let (word, rest) = (first.name().filter(|_| first.kind == TokenKind::Word), &statement[1..]);
        let is_safe = || hazards.is_some_and(|hazards| !hazards.are_in(statement));
        match word.as_deref().unwrap_or_default() {
            "begin" | "start" => self.changes.push(Change::Begin(isolation(rest))),
            "commit" | "rollback" if rest.first().is_some_and(|it| it.is("prepared")) => self.add_unknown(true),
            "commit" | "end" | "rollback" | "abort" | "savepoint" | "release" => {}
            "show" | "listen" | "unlisten" | "close" => {}
            "set" | "reset" => self.add_set(statement),
            "deallocate" => {
                let name = rest.last().filter(|name| !name.is("all")).and_then(Token::name);
                self.changes.push(Change::Deallocate(name.map(|name| name.as_bytes().into())));
            }
            "discard" if rest.first().is_some_and(|it| it.is("all")) => {
                self.changes.extend([Change::Deallocate(None), Change::Reset]);
            }
            // The statement that has opened the cursor has the effect of its query.
            "fetch" | "move" => self.shows = true,
            "select" if self.add_set_config(statement) => {}
            // A health check such as `SELECT 1`.
            "select" if rest.iter().all(|it| it.kind == TokenKind::Number || it.text == ",") => {}
            "select" | "with" if is_select(statement) && is_safe() => self.shows = true,
            "values" | "table" | "declare" if is_safe() => self.shows = true,
            "select" | "with" if creates_table(statement) => self.add_unknown(true),
            // A load would wait for the client's own `LOCK`, so that counts as a write.
            "insert" | "update" | "delete" | "merge" | "with" | "copy" | "truncate" | "lock" | "notify"
                if is_safe() && hazards.is_some_and(|hazards| !hazards.writes_run_code) =>
            {
                (self.shows, self.writes) = (true, true);
            }
            "create" | "alter" | "drop" | "grant" | "revoke" | "reassign" | "do" => self.add_unknown(true),
            _ => self.add_unknown(false),
        }
    }

    fn add_unknown(&mut self, migrates: bool) {
        (self.shows, self.writes) = (true, true);
        self.migrates |= migrates;
        if self.changes.last() != Some(&Change::Unknown) {
            self.changes.push(Change::Unknown);
        }
    }

    /// `SET` or `RESET`.
    fn add_set(&mut self, statement: &[Token<'_>]) {
        let is_local = statement.get(1).is_some_and(|scope| scope.is("local"));
        let has_scope = is_local || statement.get(1).is_some_and(|scope| scope.is("session"));
        match &statement[1 + usize::from(has_scope)..] {
            [first, ..] if first.is("constraints") => self.add_unknown(false),
            [first, second, ..] if first.is("transaction") && second.is("snapshot") => {
                self.changes.push(Change::Isolation(None));
            }
            [first, modes @ ..] if first.is("transaction") && statement[0].is("set") => {
                self.changes.extend(isolation(modes).map(|level| Change::Isolation(Some(level))));
            }
            [name, dot, ..] if dot.text == "." => self.add_setting(name.text, statement, is_local),
            [name, ..] => self.add_setting(&name.name().unwrap_or_default(), statement, is_local),
            [] => {}
        }
    }

    /// Notes a SELECT that only calls `set_config`, as Django and PostgREST send it. False for any other
    /// statement.
    fn add_set_config(&mut self, statement: &[Token<'_>]) -> bool {
        let mut depth = 0;
        let calls = statement[1..].split(|token| {
            depth += i32::from(token.text == "(") - i32::from(token.text == ")");
            token.text == "," && depth == 0
        });
        let Some(calls) = calls.map(set_config_call).collect::<Option<Vec<_>>>() else { return false };
        for (name, is_local) in calls {
            self.add_setting(name, statement, is_local);
        }
        true
    }

    fn add_setting(&mut self, name: &str, statement: &[Token<'_>], is_local: bool) {
        let name = name.to_ascii_lowercase();
        if IRRELEVANT_SETTINGS.split(' ').any(|known| known == name) {
            return;
        }
        if name == "transaction_isolation" || name == "transaction" {
            return self.changes.push(Change::Isolation(None));
        }
        self.binds_settings |= statement.iter().any(|token| token.kind == TokenKind::Parameter);
        let digest = statement.iter().fold(Sha256::new(), |digest, it| digest.chain_update(it.text).chain_update([0]));
        self.changes.push(Change::Set { digest: digest.finalize().into(), is_local });
    }
}

/// The name in a call of `set_config` whose arguments are plain, and true if it is local. A name that
/// is a parameter is returned as its placeholder.
fn set_config_call<'t>(call: &[Token<'t>]) -> Option<(&'t str, bool)> {
    let call = match call {
        [call @ .., keyword, alias] if keyword.is("as") && alias.is_name() => call,
        [schema, dot, call @ ..] if schema.is("pg_catalog") && dot.text == "." => call,
        call => call,
    };
    let [function, open, arguments @ .., close] = call else { return None };
    let plain = |argument: &[Token<'t>]| match argument {
        [value] => Some(*value),
        [value, colons, of] if colons.text == "::" && of.is_among("text varchar") => Some(*value),
        _ => None,
    };
    let arguments: Vec<_> = arguments.split(|token| token.text == ",").map(plain).collect::<Option<_>>()?;
    let [name, value, is_local] = arguments[..] else { return None };
    let is_text = |token: Token<'_>| token.is_string() || token.kind == TokenKind::Parameter;
    let is_call = function.is("set_config") && open.text == "(" && close.text == ")";
    let is_plain = is_text(name) && !name.has_escapes() && is_text(value) && is_local.is_among("true false");
    (is_call && is_plain).then(|| (name.text.trim_matches('\''), is_local.is("true")))
}

/// True if the modes of a transaction ask for READ COMMITTED. The last level counts.
fn isolation(modes: &[Token<'_>]) -> Option<bool> {
    modes.windows(2).rfind(|pair| pair[0].is("level")).map(|pair| pair[1].is("read"))
}

/// True for `SELECT … INTO`.
fn creates_table(statement: &[Token<'_>]) -> bool {
    statement.windows(2).any(|pair| pair[1].is("into") && !pair[0].is_among("insert merge"))
}

#[cfg(test)]
mod tests {
    use forebay_origin::tokens;

    use super::*;

    fn effect(sql: &str) -> Effect {
        let hazards = Hazards { functions: ["f".to_owned(), "set_config".to_owned()].into(), ..Hazards::default() };
        Effect::of(&tokens(sql).unwrap(), Some(&hazards))
    }

    #[test]
    fn harmless_statements_cost_no_hit() {
        for sql in [
            "",
            "SELECT 1",
            "SHOW TimeZone",
            "SET LOCAL statement_timeout = 100",
            "SET TRANSACTION READ ONLY",
            "SAVEPOINT a; ROLLBACK TO a; COMMIT",
            "SELECT set_config('application_name', 'a', false)",
        ] {
            assert_eq!(effect(sql), Effect::default(), "{sql}");
        }
    }

    #[test]
    fn an_unknown_statement_may_write_and_change_the_session() {
        for sql in [
            "SELECT f()",
            "UPDATE t SET a = f()",
            "DECLARE c CURSOR FOR SELECT f()",
            "SELECT set_config('role', 'a', $1)",
            "SELECT set_config('app.user', lower($1), true)",
            "SELECT set_config('app.user', $1, true) FROM t",
            "WITH a AS (SELECT 1) SELECT * INTO TEMP t FROM a",
            "CALL p()",
            "EXECUTE s",
            "COMMIT PREPARED 'a'",
            "SET CONSTRAINTS ALL IMMEDIATE",
            "\"select\" 1",
        ] {
            assert_eq!(Effect { migrates: false, ..effect(sql) }, Effect::unknown(), "{sql}");
        }
        let triggers = Hazards { writes_run_code: true, ..Hazards::default() };
        assert_eq!(Effect::of(&tokens("DELETE FROM t").unwrap(), Some(&triggers)), Effect::unknown());
        assert_eq!(effect("DELETE FROM t"), Effect { writes: true, ..Effect::read() });
    }

    #[test]
    fn the_values_of_parameters_belong_to_a_change_of_settings() {
        let unbound = effect("SELECT set_config('role', $1::text, true) AS r, pg_catalog.set_config($2, 'a', true)");
        assert!(unbound.binds_settings && !unbound.writes);
        assert!(matches!(unbound.changes[..], [Change::Set { is_local: true, .. }, Change::Set { .. }]));
        assert!(unbound.bound(b"a") == unbound.bound(b"a") && unbound.bound(b"a") != unbound.bound(b"b"));
    }

    #[test]
    fn the_isolation_level_is_read_from_the_text() {
        for (sql, change) in [
            ("BEGIN READ ONLY", Change::Begin(None)),
            ("start transaction isolation level read committed", Change::Begin(Some(true))),
            ("BEGIN ISOLATION LEVEL READ COMMITTED, ISOLATION LEVEL REPEATABLE READ", Change::Begin(Some(false))),
            ("SET LOCAL TRANSACTION ISOLATION LEVEL SERIALIZABLE", Change::Isolation(Some(false))),
            ("SET \"Transaction_Isolation\" TO 'serializable'", Change::Isolation(None)),
            ("RESET TRANSACTION ISOLATION LEVEL", Change::Isolation(None)),
            ("DEALLOCATE PREPARE _Pg3_1", Change::Deallocate(Some(b"_pg3_1"[..].into()))),
        ] {
            assert_eq!(effect(sql).changes[..], [change], "{sql}");
        }
    }
}
