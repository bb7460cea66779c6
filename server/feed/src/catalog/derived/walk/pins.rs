//! Conditions on the key alone, such as `$1 = 0`. They switch optional filters off.

use forebay_origin::internals::{Fold, NULL, Spelling};

use super::comparisons::IS_NULL;
use super::conditions::IsPossible;
use super::{Narrowed, Source, Walk};
use crate::catalog::derived::facts::Fact;
use crate::catalog::derived::operator::Operator;
use crate::catalog::derived::term::{Capture, Term};
use crate::catalog::derived::tree::Tree;

impl<'t> Walk<'t> {
    /// Notes that a condition is true. `None` unless that selects certain keys.
    pub(super) fn pin(&mut self, condition: &'t Tree, narrowed: &Narrowed) -> Option<IsPossible> {
        self.pin_outcome(condition, true, false, narrowed)
    }

    /// As [`Self::pin`], for a condition that is false or NULL.
    pub(super) fn pin_failure(&mut self, condition: &'t Tree, narrowed: &Narrowed) -> Option<IsPossible> {
        self.pin_outcome(condition, false, true, narrowed)
    }

    /// The condition has nothing but a capture and constants, so it is NULL only if the capture is.
    fn pin_outcome(
        &mut self,
        condition: &'t Tree,
        outcome: bool,
        mut or_null: bool,
        narrowed: &Narrowed,
    ) -> Option<IsPossible> {
        let (capture, value) = match (condition.kind(), condition.get("args").items()) {
            ("BOOLEXPR", [negated]) => {
                return self.nested(|walk| walk.pin_outcome(negated, !outcome, or_null, narrowed));
            }
            ("VAR", _) => (self.capture(condition)?, outcome.to_string()),
            ("OPEXPR", _) => self.pinned_by(condition, outcome)?,
            // A record of NULLs passes IS NULL, too.
            ("NULLTEST", _) if outcome == (condition.word("nulltesttype") == IS_NULL) && !condition.has("argisrow") => {
                or_null = true;
                match self.without_casts(condition.get("arg")) {
                    nullable if nullable.kind() == "NULLIFEXPR" => self.pinned_by(nullable, true)?,
                    other => return self.capture(other).map(|capture| self.pin_null(&capture, narrowed)),
                }
            }
            _ => return None,
        };
        Some(self.or_null(or_null.then_some(&capture), narrowed, |walk| walk.add_pins(&capture, &value, narrowed)))
    }

    /// Notes that `require` holds, or else that the capture is NULL.
    pub(super) fn or_null(
        &mut self,
        capture: Option<&Capture>,
        narrowed: &Narrowed,
        require: impl Fn(&mut Self) -> IsPossible,
    ) -> IsPossible {
        match capture.filter(|capture| self.captures[capture.index].is_in_array) {
            Some(capture) => {
                self.one_of(2, |walk, at| if at == 0 { require(walk) } else { walk.pin_null(capture, narrowed) })
            }
            None => require(self),
        }
    }

    fn pin_null(&mut self, capture: &Capture, narrowed: &Narrowed) -> IsPossible {
        self.captures[capture.index].is_in_array
            && self.add_pins(&Capture { fold: None, ..capture.clone() }, NULL, narrowed)
    }

    fn add_pins(&mut self, capture: &Capture, value: &str, narrowed: &Narrowed) -> IsPossible {
        let uses = (0..self.found.uses.len()).filter(|usage| narrowed.has(*usage));
        self.found.facts.certain.extend(uses.map(|usage| Fact::Pin(usage, capture.clone(), value.to_owned())));
        true
    }

    /// The term of an expression that is a capture, and is NULL only if the key says so. The column
    /// of a subquery can be NULL anyway.
    pub(super) fn capture(&mut self, tree: &'t Tree) -> Option<Capture> {
        let variable = self.without_casts(tree);
        if !matches!(self.source_of(variable)?, Source::Captures) {
            return None;
        }
        match self.term(tree) {
            Term::Capture(capture) => Some(capture),
            Term::List(capture) if self.captures[capture.index].is_in_array => Some(capture),
            _ => None,
        }
    }

    fn pinned_by(&mut self, operation: &'t Tree, outcome: bool) -> Option<(Capture, String)> {
        let (operator, [left, right]) = (Operator::of(operation, self.schema), operation.get("args").items()) else {
            return None;
        };
        let is_constant = |tree| self.without_casts(tree).kind() == "CONST";
        let (capture, constant) = match operator {
            _ if is_constant(right) => (left, right),
            Operator::Equal | Operator::Unequal if is_constant(left) => (right, left),
            _ => return None,
        };
        let capture = self.capture(capture)?;
        let value = self.term(constant).constant(capture.spelling)?.clone();
        let number = value.parse::<i64>().ok().filter(|_| capture.spelling == Spelling::Integer);
        // Most keys are above a constant, so that case is not worth a rule.
        let limit = match (operator, outcome) {
            (Operator::Equal, true) | (Operator::Unequal, false) => return Some((capture, value)),
            (Operator::AtMost, true) | (Operator::Above, false) => number?,
            (Operator::Below, true) | (Operator::AtLeast, false) => number?.checked_sub(1)?,
            _ => return None,
        };
        Some((Capture { fold: Some(Fold::AtMost(limit)), ..capture }, limit.to_string()))
    }

    /// Removes the casts that return NULL only for NULL.
    fn without_casts(&self, mut tree: &'t Tree) -> &'t Tree {
        loop {
            let function = tree.number("funcid").and_then(|oid| self.schema.functions.get(&oid)?.builtin());
            tree = match (tree.kind(), tree.get("args").items(), function) {
                ("RELABELTYPE" | "COERCEVIAIO", ..) => tree.get("arg"),
                ("FUNCEXPR", [argument], Some("int2" | "int4" | "int8")) => argument,
                _ => return tree,
            };
        }
    }
}
