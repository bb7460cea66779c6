//! Conditions on the key alone, such as `$1 = 0`. They switch optional filters off.

use super::comparisons::IS_NULL;
use super::conditions::IsPossible;
use super::{Narrowed, Source, Walk};
use crate::derived::facts::Fact;
use crate::derived::fold::Fold;
use crate::derived::operator::Operator;
use crate::derived::term::{Capture, Term};
use crate::derived::tree::Tree;
use crate::feed::Spelling;

impl<'t> Walk<'t> {
    /// Notes that a condition has the result `outcome`. `None` unless that selects certain keys. The
    /// condition then has nothing but a capture and constants, so it is never NULL.
    pub(super) fn pin(&mut self, condition: &'t Tree, outcome: bool, narrowed: &Narrowed) -> Option<IsPossible> {
        let (capture, value) = match (condition.kind(), condition.get("args").items()) {
            ("BOOLEXPR", [negated]) => return self.nested(|walk| walk.pin(negated, !outcome, narrowed)),
            ("VAR", _) => (self.capture(condition)?, outcome.to_string()),
            ("OPEXPR", _) => self.pinned_by(condition, outcome)?,
            ("NULLTEST", _) if outcome == (condition.word("nulltesttype") == IS_NULL) => {
                match self.without_casts(condition.get("arg")) {
                    nullable if nullable.kind() == "NULLIFEXPR" => self.pinned_by(nullable, true)?,
                    other => return self.capture(other).map(|_| false),
                }
            }
            _ => return None,
        };
        let uses = (0..self.found.uses.len()).filter(|usage| narrowed.has(*usage));
        self.found.facts.certain.extend(uses.map(|usage| Fact::Pin(usage, capture.clone(), value.clone())));
        Some(true)
    }

    /// The term of an expression that is a capture, and is never NULL. An unknown label of an enum is
    /// NULL, and so may be the column of a subquery.
    pub(super) fn capture(&mut self, tree: &'t Tree) -> Option<Capture> {
        let variable = self.without_casts(tree);
        if !matches!(self.source_of(variable)?, Source::Captures) {
            return None;
        }
        match self.term(tree) {
            Term::Capture(capture) if !self.captures[capture.index].is_enum => Some(capture),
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
