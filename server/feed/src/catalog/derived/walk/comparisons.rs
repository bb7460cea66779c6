//! Turns the comparisons of columns into edges and filters.

use forebay_origin::internals::{Accepted, Filter, Spelling};

use super::conditions::IsPossible;
use super::{Narrowed, Source, Walk};
use crate::catalog::derived::facts::Fact;
use crate::catalog::derived::operator::Operator;
use crate::catalog::derived::term::{Capture, Term, Value};
use crate::catalog::derived::tree::Tree;

/// The `nulltesttype` of IS NULL.
pub(super) const IS_NULL: &str = "0";

/// The values of `booltesttype`.
const IS_TRUE: &str = "0";
const IS_FALSE: &str = "2";

/// The functions that give the same result for several texts, besides casts.
const FOLDING: [&str; 8] = ["lower", "upper", "casefold", "btrim", "ltrim", "rtrim", "unaccent", "normalize"];

impl<'t> Walk<'t> {
    /// Walks through a condition without AND or OR at its top.
    pub(super) fn require_comparison(&mut self, condition: &'t Tree, narrowed: &Narrowed) -> IsPossible {
        if let Some(is_possible) = self.pin(condition, narrowed) {
            return is_possible;
        }
        match (condition.kind(), condition.get("args").items(), condition.word("booltesttype")) {
            ("BOOLEXPR", [negated], _) => match self.distinct_capture(negated) {
                Some(capture) => {
                    self.or_null(Some(&capture), narrowed, |walk| walk.require_operation(negated, narrowed))
                }
                None => self.require_boolean(negated, false, narrowed),
            },
            ("BOOLEANTEST", _, test @ (IS_TRUE | IS_FALSE)) => {
                self.require_boolean(condition.get("arg"), test == IS_TRUE, narrowed)
            }
            ("OPEXPR", [_, _], _) => self
                .require_containment(condition, narrowed)
                .unwrap_or_else(|| self.require_operation(condition, narrowed)),
            ("SCALARARRAYOPEXPR", [left, array], _) => self.require_any_or_all(condition, [left, array], narrowed),
            ("NULLTEST", ..) if !condition.has("argisrow") => self.require_null_test(condition, narrowed),
            _ => self.require_boolean(condition, true, narrowed),
        }
    }

    /// Notes that the operator of `operation` is true for these terms.
    pub(super) fn compare(&mut self, operation: &'t Tree, terms: [&Term; 2], narrowed: &Narrowed) -> IsPossible {
        self.note_functions(operation);
        self.compare_by(Operator::of(operation, self.schema), terms, narrowed)
    }

    pub(super) fn compare_by(
        &mut self,
        operator: Operator,
        [left, right]: [&Term; 2],
        narrowed: &Narrowed,
    ) -> IsPossible {
        for (own, other) in [(left, right), (right, left)] {
            for value in own.values() {
                match value.fact(operator, other).filter(|_| narrowed.covers(value)) {
                    Some(fact) => self.found.facts.certain.push(fact),
                    None => self.note_lost_edge(value, operator, other),
                }
            }
        }
        operator == Operator::Other || ![left, right].contains(&&Term::Null)
    }

    fn require_operation(&mut self, operation: &'t Tree, narrowed: &Narrowed) -> IsPossible {
        if operation.kind() == "OPEXPR" {
            self.note_leniency(operation);
        }
        let [left, right] = [0, 1].map(|side| self.operand(&operation.get("args").items()[side]));
        self.compare(operation, [&left, &right], narrowed)
    }

    fn require_boolean(&mut self, expression: &'t Tree, wanted: bool, narrowed: &Narrowed) -> IsPossible {
        let (term, wanted) = (self.term(expression), wanted.to_string());
        if term.spelling() == Spelling::Bool {
            self.filter(&term, &Accepted::OneOf([wanted.clone()].into()), narrowed);
        }
        term != Term::Null && term.constant(Spelling::Bool).is_none_or(|text| *text == wanted)
    }

    /// A row on the nullable side of a join affects the result although it fails IS NULL. A
    /// subquery may have such a join, so only the columns of tables count.
    fn require_null_test(&mut self, test: &'t Tree, narrowed: &Narrowed) -> IsPossible {
        let term = self.term(test.get("arg"));
        if test.word("nulltesttype") != IS_NULL {
            self.filter(&term, &Accepted::NOT_NULL, narrowed);
        } else if matches!(self.source_of(test.get("arg")), Some(Source::Use(it)) if !self.found.uses[*it].is_nullable)
        {
            self.filter(&term, &Accepted::Null, narrowed);
        }
        true
    }

    pub(super) fn filter(&mut self, term: &Term, accepted: &Accepted, narrowed: &Narrowed) {
        for value in term.values().into_iter().filter(|value| value.is_plain() && narrowed.covers(value)) {
            let filter = Filter { column: value.column.clone(), accepted: accepted.clone() };
            self.found.facts.certain.push(Fact::Filter(value.usage, filter));
        }
    }

    /// The term without a COLLATE at its top, because the operation itself names its collation.
    pub(super) fn operand(&mut self, tree: &'t Tree) -> Term {
        self.term(if tree.kind() == "COLLATEEXPR" { tree.get("arg") } else { tree })
    }

    /// The capture in IS DISTINCT FROM. Unless it is NULL, the negation of that is `=`.
    fn distinct_capture(&mut self, operation: &'t Tree) -> Option<Capture> {
        let ("DISTINCTEXPR", [left, right]) = (operation.kind(), operation.get("args").items()) else { return None };
        let capture = self.capture(left).or_else(|| self.capture(right))?;
        // The rows of a subquery on the other side also matter for NULL.
        let is_plain = [left, right].iter().all(|side| self.without_folding(side).kind() == "VAR");
        (is_plain || !self.captures[capture.index].is_in_array).then_some(capture)
    }

    fn note_lost_edge(&mut self, value: &Value, operator: Operator, other: &Term) {
        let other = match other {
            Term::Capture(capture) => format!("${}", capture.index + 1),
            Term::Column(other) if other.usage != value.usage => format!("`{}`", other.column),
            Term::Unknown | Term::Branches(_) => "an expression".to_owned(),
            _ => return,
        };
        let how = match operator {
            _ if !value.can_be_narrowed => " only after a LIMIT, a window, a DISTINCT ON or a subquery for one value",
            _ if !value.spelling.is_exact() => ", and values of its type can be written in several ways",
            Operator::Equal => "",
            _ => " by another operator than an exact =",
        };
        self.found.uses[value.usage].note(&format!("`{}` is compared with {other}{how}", value.column));
    }

    fn without_folding(&self, mut tree: &'t Tree) -> &'t Tree {
        loop {
            let function = tree.number("funcid").and_then(|oid| self.schema.functions.get(&oid));
            let is_cast = ["1", "2"].contains(&tree.word("funcformat"));
            tree = match (tree.kind(), tree.get("args").items().first()) {
                ("RELABELTYPE" | "COERCEVIAIO" | "COLLATEEXPR", _) => tree.get("arg"),
                ("FUNCEXPR", Some(first)) if is_cast || function.is_some_and(|it| FOLDING.contains(&&*it.name)) => {
                    first
                }
                _ => return tree,
            };
        }
    }
}
