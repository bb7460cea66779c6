//! Notes how the result of a query depends on its session: the policies of row-level security, the
//! role, and custom settings.

use std::collections::BTreeSet;

use forebay_origin::SessionInputs;
use forebay_origin::internals::Spelling;

use super::{Scope, Source, Walk};
use crate::catalog::derived::constant;
use crate::catalog::derived::operator::Operator;
use crate::catalog::derived::schema::{Policy, Relation};
use crate::catalog::derived::term::{Capture, Term};
use crate::catalog::derived::tree::Tree;

/// The way in which a part of a query depends on its session.
pub(super) enum SessionUse {
    Role,
    /// A custom setting, and true if it may as well be unset as empty.
    Setting(String, bool),
    /// A load cannot reproduce it.
    Other,
}

impl<'t> Walk<'t> {
    /// `cause` names the part in words.
    pub(super) fn note_session(&mut self, cause: String, how: SessionUse) {
        match how {
            SessionUse::Role => drop(self.found.inputs.get_or_insert_default()),
            SessionUse::Setting(name, may_be_empty) => {
                self.found.inputs.get_or_insert_default().add(&name, may_be_empty)
            }
            SessionUse::Other => drop(self.found.beyond_inputs.insert(cause.clone())),
        }
        self.found.of_session.insert(cause);
    }

    /// For a query with a profile, the policies also narrow the use, as the WHERE of a view would.
    pub(super) fn policies(&mut self, relation: &'t Relation, usage: usize) {
        let role = self.roles.1;
        let own = relation.policies.iter().filter(|policy| policy.roles.contains(&role));
        let (permissive, restrictive): (Vec<&Policy>, Vec<&Policy>) = own.partition(|policy| policy.is_permissive);
        if permissive.is_empty() {
            self.found.hidden.insert(relation.full_name().to_string());
        }
        self.within(0, |walk| {
            walk.scopes.push(Scope { query: &Tree::Nothing, sources: vec![(1, Source::Use(usage))] });
            if walk.profile.is_some() {
                walk.require_policies(&permissive, &restrictive, usage);
            } else {
                for policy in permissive.iter().chain(&restrictive) {
                    walk.term(&policy.condition);
                }
            }
            walk.scopes.pop();
        });
    }

    /// The use of the session by a call of one of Postgres' own functions.
    pub(super) fn session_use(&self, function: Option<&str>, call: &Tree) -> SessionUse {
        match (function, self.custom_setting(call)) {
            (Some("current_user"), _) => SessionUse::Role,
            (_, Some(name)) => SessionUse::Setting(name, self.lenient_call.is_some_and(|it| std::ptr::eq(it, call))),
            _ => SessionUse::Other,
        }
    }

    /// The element of the key that has the result of this call of `current_setting`.
    pub(super) fn input_of(&self, call: &Tree) -> Option<Term> {
        let (name, profile) = (self.custom_setting(call)?, self.profile?);
        let from_end = profile.input_names().count() - profile.input_names().position(|known| *known == name)?;
        let index = self.captures.len().checked_sub(from_end)?;
        Some(Term::Capture(Capture { index, spelling: Spelling::Printed, forms: BTreeSet::new(), fold: None }))
    }

    /// Notes a call of `current_setting` whose NULL has the effect of an empty text: that in
    /// `NULLIF(call, '')`, or that in a required `call = 'text'`.
    pub(super) fn note_leniency(&mut self, operation: &'t Tree) {
        let [call, other] = operation.get("args").items() else { return };
        let is_true = |node: &Tree| {
            self.reads_constants
                && node.kind() == "CONST"
                && constant::read(node, self.schema).constant(Spelling::Bool).is_some_and(|it| it == "true")
        };
        let may_be_missing =
            self.custom_setting(call).is_some() && call.get("args").items().get(1).is_some_and(is_true);
        let fits = |text: String| text.is_empty() == (operation.kind() == "NULLIFEXPR");
        if may_be_missing
            && Operator::of(operation, self.schema) == Operator::Equal
            && self.text_of(other).is_some_and(fits)
        {
            self.lenient_call = Some(call);
        }
    }

    fn custom_setting(&self, call: &Tree) -> Option<String> {
        let function = self.schema.functions.get(&call.number("funcid")?)?;
        let name = call.get("args").items().first().filter(|_| function.builtin() == Some("current_setting"))?;
        Some(self.text_of(name)?.to_ascii_lowercase()).filter(|name| SessionInputs::is_custom(name))
    }
}
