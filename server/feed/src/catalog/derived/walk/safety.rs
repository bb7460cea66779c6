//! Notes the parts of a query that are not [known to be safe](crate::catalog::derived::safe).

use forebay_origin::internals::{Spelling, is_relative_time, is_result_setting};

use super::session::SessionUse;
use super::{Source, Walk};
use crate::catalog::derived::constant;
use crate::catalog::derived::function::FUNCTION_FIELDS;
use crate::catalog::derived::safe::{self, Dependence};
use crate::catalog::derived::tree::Tree;
use crate::catalog::derived::types::Type;

/// The values of `op` in a `SQLVALUEFUNCTION` for roles, the database and the schema. The lower
/// ones are times.
const VALUES_OF_LOGIN: std::ops::RangeInclusive<u32> = 9..=14;

/// Those of them for `current_role`, `current_user` and `user`.
const VALUES_OF_ROLE: std::ops::RangeInclusive<u32> = 9..=11;

/// The oids of the integers, `numeric`, `date`, `time`, `timestamp` and `timestamptz`.
const TYPES_WITHOUT_WORDS: [u32; 8] = [20, 21, 23, 1700, 1082, 1083, 1114, 1184];

impl<'t> Walk<'t> {
    /// Checks the kind and the types of a node, without its children.
    pub(super) fn check_node(&mut self, node: &'t Tree) {
        let kind = node.kind();
        if !kind.is_empty() && !safe::is_node(kind) {
            self.found.blind_spots.insert(format!("an expression of the unknown kind {kind}"));
        }
        for of in ["vartype", "consttype", "resulttype", "funcresulttype"].map(|field| node.number(field)) {
            if let Some(of) = self.described(of).filter(|of| !of.is_safe()) {
                self.found.blind_spots.insert(format!("the type {}", of.name));
            }
        }
        match kind {
            "SQLVALUEFUNCTION" if node.number("op").is_some_and(|op| VALUES_OF_LOGIN.contains(&op)) => {
                let is_role = node.number("op").is_some_and(|op| VALUES_OF_ROLE.contains(&op));
                let how = if is_role { SessionUse::Role } else { SessionUse::Other };
                self.note_session("the current role or schema".to_owned(), how);
            }
            "SQLVALUEFUNCTION" => {
                self.found.reads_clock = true;
                self.found.blind_spots.insert("the current time".to_owned());
            }
            "VAR" if node.number::<i32>("varattno") < Some(0) => {
                self.found.blind_spots.insert("a system column such as xmin or ctid".to_owned());
            }
            "VAR" if matches!(self.source_of(node), Some(Source::Captures)) => {
                self.check_domain(node.number("vartype"))
            }
            "CONST" => self.check_domain(node.number("consttype")),
            "COERCETODOMAIN" => self.check_domain(node.number("resulttype")),
            "COERCEVIAIO" if self.parts_with_letters(node.get("arg")).is_some_and(|parts| parts <= 1) => {
                self.check_domain(node.number("resulttype"));
            }
            "COERCEVIAIO" => self.check_input(node.number("resulttype")),
            "JSONRETURNING" => self.check_input(node.number("typid")),
            "RANGETBLFUNCTION" | "TABLEFUNC" => {
                for of in node.numbers("funccoltypes").chain(node.numbers("coltypes")) {
                    self.check_input(Some(of));
                }
            }
            _ => {}
        }
    }

    /// Checks the functions that a node calls.
    pub(super) fn note_functions(&mut self, node: &'t Tree) {
        if node.kind() == "SCALARARRAYOPEXPR" {
            self.check_list(node);
        }
        let schema = self.schema;
        for oid in FUNCTION_FIELDS.iter().filter_map(|field| node.number(field)).filter(|oid| *oid != 0) {
            let Some(function) = schema.functions.get(&oid) else {
                return self.fail("one of its functions was dropped");
            };
            if function.name.contains("populate_record") {
                self.check_input(node.number("funcresulttype"));
            }
            let names_other_setting = function.builtin() == Some("current_setting")
                && !node
                    .get("args")
                    .items()
                    .first()
                    .and_then(|it| self.text_of(it))
                    .is_some_and(|it| is_result_setting(&it));
            self.found.reads_clock |=
                function.builtin().is_some_and(|name| safe::reads_clock(name, function.arguments));
            let cause = || format!("the function {}()", function.name);
            match function.dependence {
                Dependence::Nothing => {}
                Dependence::Lock | Dependence::Login if !names_other_setting => {
                    self.note_session(cause(), self.session_use(function.builtin(), node));
                }
                _ => drop(self.found.blind_spots.insert(cause())),
            }
        }
    }

    /// Postgres turns `'today'::date` into a constant whenever it parses the text. So this is for
    /// the `tree` of a text that has such a string.
    pub(super) fn check_literals(&mut self, tree: &Tree) {
        let is_time = |node: &Tree| self.described(node.number("consttype")).is_some_and(Type::reads_clock);
        if tree.nodes().any(|node| is_time(node) && !node.has("constisnull")) {
            self.found.reads_clock = true;
            self.found.blind_spots.insert("a string that may name the current time".to_owned());
        }
    }

    pub(super) fn described(&self, oid: Option<u32>) -> Option<&'t Type> {
        self.schema.types.get(&oid?)
    }

    /// Checks that values of this type may be read from any text.
    fn check_input(&mut self, oid: Option<u32>) {
        if let Some(of) = self.described(oid).filter(|of| of.reads_clock() || !of.is_safe()) {
            let example = if of.reads_clock() { " such as 'now'" } else { "" };
            self.found.blind_spots.insert(format!("a cast to {} of a text{example}", of.name));
        }
        self.check_domain(oid);
    }

    /// A check decides whether the query fails. The tables of its functions are not followed.
    fn check_domain(&mut self, oid: Option<u32>) {
        let Some(of) = self.described(oid).filter(|of| !of.checks.is_empty() && self.domains.insert(oid)) else {
            return;
        };
        let enters_functions = std::mem::take(&mut self.enters_functions);
        for check in &of.checks {
            self.within(0, |walk| walk.term(check));
        }
        self.enters_functions = enters_functions;
    }

    /// The number of the parts of a text that may have letters, if none of them has a word such as
    /// `today`. Two such parts could form that word.
    fn parts_with_letters(&self, mut text: &Tree) -> Option<usize> {
        while ["RELABELTYPE", "COLLATEEXPR"].contains(&text.kind()) {
            text = text.get("arg");
        }
        let function = FUNCTION_FIELDS.iter().find_map(|field| self.schema.functions.get(&text.number(field)?));
        let arguments = text.get("args").items();
        let each = || arguments.iter().map(|argument| self.parts_with_letters(argument));
        match (text.kind(), function.and_then(|it| it.builtin())) {
            _ if text.has("constisnull") || text.result_type().is_some_and(|it| TYPES_WITHOUT_WORDS.contains(&it)) => {
                Some(0)
            }
            ("CONST", _) => {
                let text = self.text_of(text).filter(|text| !is_relative_time(text))?;
                Some(usize::from(text.contains(char::is_alphabetic)))
            }
            ("VAR", _) if matches!(self.source_of(text), Some(Source::Captures)) => {
                let capture = self.captures.get(text.number::<usize>("varattno")?.checked_sub(1)?)?;
                capture.is_checked_for_time.then_some(1)
            }
            ("COERCEVIAIO", _) => self.parts_with_letters(text.get("arg")),
            ("NULLIFEXPR", _) => each().next()?,
            ("COALESCE" | "COALESCEEXPR", _) => each().try_fold(0, |most, parts| Some(parts?.max(most))),
            (_, Some("textcat" | "anytextcat" | "textanycat" | "concat" | "to_char")) => each().sum(),
            (_, Some("btrim" | "ltrim" | "rtrim" | "lower" | "upper")) if arguments.len() == 1 => each().next()?,
            _ => None,
        }
    }

    pub(super) fn text_of(&self, node: &Tree) -> Option<String> {
        let is_readable = self.reads_constants && node.kind() == "CONST";
        is_readable.then(|| constant::read(node, self.schema))?.constant(Spelling::Printed).cloned()
    }
}
