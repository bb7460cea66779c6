//! Walks through calls of functions. The body of a function in SQL counts as a subquery.

use super::Walk;
use crate::catalog::derived::function::Function;
use crate::catalog::derived::schema::DEFAULT_COLLATION;
use crate::catalog::derived::term::Term;
use crate::catalog::derived::tree::Tree;

/// A call whose body is being walked.
pub(super) struct Call {
    function: u32,
    arguments: Vec<Term>,
}

/// The `paramkind` of a function's argument.
const ARGUMENT: &str = "0";

impl<'t> Walk<'t> {
    pub(super) fn call(&mut self, call: &'t Tree) -> Option<Term> {
        let schema = self.schema;
        let mut arguments: Vec<Term> = call.get("args").items().iter().map(|argument| self.term(argument)).collect();
        let function = call.number("funcid").and_then(|oid| schema.functions.get(&oid));
        let collation = call.number("inputcollid").filter(|oid| *oid != 0).unwrap_or(DEFAULT_COLLATION);
        if let Some(function) = function.filter(|it| self.may_enter(it) && !schema.collations.contains_key(&collation))
        {
            // The body was analysed with the default collation.
            arguments.retain(|_| collation == DEFAULT_COLLATION);
            self.enter(function, arguments);
            return None;
        }
        self.note_functions(call);
        self.lenient_call = None;
        let (function, result) = (function?, schema.spelling(call.number("funcresulttype")));
        // The planner adds the omitted arguments, and even those of an immutable function can read tables.
        // Defaults that call their own function fail the walk by their depth.
        if let Some(defaults) = function.defaults.as_ref().filter(|_| arguments.len() < function.arguments)
            && self.found.failure.is_none()
        {
            self.term(defaults);
        }
        match (function.builtin(), &arguments[..]) {
            (Some("string_to_array"), [text, separator]) => text.split(separator),
            (Some("current_setting"), _) => self.input_of(call),
            (Some("unnest"), [list]) => Some(list.clone().element()),
            // Such a function could find other functions by the profile's search path.
            (None, _) if self.profile.is_some() && !function.is_compiled => None,
            (_, [argument]) => Some(argument.clone().call(function, result, collation)),
            _ => None,
        }
    }

    /// The term of a `PARAM` node.
    pub(super) fn argument(&self, parameter: &Tree) -> Option<Term> {
        let number: usize = parameter.number("paramid").filter(|_| parameter.word("paramkind") == ARGUMENT)?;
        self.calls.last()?.arguments.get(number.checked_sub(1)?).cloned()
    }

    fn may_enter(&self, function: &Function) -> bool {
        self.enters_functions && function.body.is_some() && self.calls.iter().all(|call| call.function != function.oid)
    }

    /// A function has the rights of the session, even within a view.
    fn enter(&mut self, function: &'t Function, arguments: Vec<Term>) {
        let roles = self.roles;
        self.roles.1 = roles.0;
        self.calls.push(Call { function: function.oid, arguments });
        let outside = std::mem::take(&mut self.found.of_session);
        let has_relative_time = function.names().is_some_and(|names| names.has_relative_time);
        for tree in function.defaults.iter().chain(&function.body) {
            self.within(0, |walk| walk.term(tree));
            if has_relative_time {
                self.check_literals(tree);
            }
        }
        // Postgres may keep the result of an immutable function in a plan.
        if function.is_labelled_immutable() && !self.found.of_session.is_empty() {
            self.found.blind_spots.insert(format!("the function {}()", function.name));
        }
        self.found.of_session.extend(outside);
        self.calls.pop();
        self.roles = roles;
    }
}
