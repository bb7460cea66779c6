//! Turns the conditions of WHERE and ON into edges.

use std::ops::Range;

use super::{Narrowed, Walk};
use crate::derived::term::{Edge, Term, is_equality};
use crate::derived::tree::Tree;

/// The values of `subLinkType`.
const EXISTS: &str = "0";
const IN: &str = "2";

/// The functions that give the same result for several texts, besides casts.
const FOLDING: [&str; 8] = ["lower", "upper", "casefold", "btrim", "ltrim", "rtrim", "unaccent", "normalize"];

impl<'t> Walk<'t> {
    /// Walks through WHERE. An equality there refuses the rows that an outer join has filled with
    /// NULL, so it can turn a FULL JOIN into a LEFT or RIGHT JOIN.
    pub(super) fn require_where(&mut self, condition: &'t Tree, narrowed: &Narrowed) {
        let first = self.found.edges.len();
        self.require(condition, narrowed);
        let required: Vec<usize> = self.found.edges[first..].iter().map(|edge| edge.from.usage).collect();
        for (side, edges) in self.scopes.last_mut().map(|scope| scope.full_joins.split_off(0)).unwrap_or_default() {
            if required.iter().any(|usage| side.contains(usage)) {
                self.found.edges.extend(edges);
            }
        }
    }

    pub(super) fn note_full_join(&mut self, condition: &'t Tree, sides: [Range<usize>; 2]) {
        let edges = self.edges(condition, &Narrowed(sides.to_vec()));
        for side in sides {
            let of_other = edges.iter().filter(|edge| !side.contains(&edge.from.usage)).cloned().collect();
            if let Some(scope) = self.scopes.last_mut() {
                scope.full_joins.push((side, of_other));
            }
        }
    }

    /// Walks through a condition that all rows of the uses `narrowed` must meet.
    pub(super) fn require(&mut self, condition: &'t Tree, narrowed: &Narrowed) {
        let arguments = condition.get("args").items();
        match (condition.kind(), condition.word("boolop"), condition.word("subLinkType")) {
            ("BOOLEXPR", "and", _) => {
                for argument in arguments {
                    self.nested(|walk| walk.require(argument, narrowed));
                }
            }
            ("BOOLEXPR", "or", _) => {
                let alternatives = arguments.iter().map(|argument| self.edges(argument, narrowed)).collect();
                self.choose(alternatives);
            }
            ("SCALARARRAYOPEXPR", ..) if condition.has("useOr") => self.require_any(condition, narrowed),
            ("SUBLINK", _, EXISTS) => drop(self.query(condition.get("subselect"), narrowed.clone())),
            ("SUBLINK", _, IN) => self.require_in(condition, narrowed),
            _ => {
                let edges = self.edges(condition, narrowed);
                self.found.edges.extend(edges);
            }
        }
    }

    /// The edges that hold if `condition` is true.
    fn edges(&mut self, condition: &'t Tree, narrowed: &Narrowed) -> Vec<Edge> {
        self.note_similar(condition);
        match (condition.kind(), condition.get("args").items()) {
            ("BOOLEXPR", [negated]) if negated.kind() == "DISTINCTEXPR" && self.compares_capture(negated) => {
                let [left, right] = [0, 1].map(|side| self.term(&negated.get("args").items()[side]));
                narrowed.edges(&left, &right)
            }
            ("BOOLEXPR", all) if condition.word("boolop") == "and" => {
                all.iter().flat_map(|argument| self.nested(|walk| walk.edges(argument, narrowed))).collect()
            }
            ("OPEXPR", [left, right]) if self.is_equality(condition) => {
                narrowed.edges(&self.term(left), &self.term(right))
            }
            _ => {
                self.term(condition);
                Vec::new()
            }
        }
    }

    /// `a IN (b, c)`.
    fn require_any(&mut self, condition: &'t Tree, narrowed: &Narrowed) {
        match condition.get("args").items() {
            [left, array] if array.kind() == "ARRAYEXPR" && self.is_equality(condition) => {
                let (left, elements) = (self.term(left), array.get("elements").items());
                let alternatives = elements.iter().map(|element| narrowed.edges(&left, &self.term(element))).collect();
                self.choose(alternatives);
            }
            _ => self.visit(condition),
        }
    }

    /// `a IN (SELECT b …)`.
    fn require_in(&mut self, link: &'t Tree, narrowed: &Narrowed) {
        let (test, first) = (link.get("testexpr"), self.found.uses.len());
        let columns = self.query(link.get("subselect"), narrowed.clone());
        let mut both = narrowed.clone();
        both.0.push(first..self.found.uses.len());
        match (test.kind(), test.get("args").items(), columns.first()) {
            ("OPEXPR", [left, right], Some(column)) if self.is_equality(test) && is_subquery_column(right) => {
                let edges = both.edges(&self.term(left), column);
                self.found.edges.extend(edges);
            }
            _ => drop(self.term(test)),
        }
    }

    /// An OR narrows nothing if one of its alternatives does not.
    fn choose(&mut self, alternatives: Vec<Vec<Edge>>) {
        if !alternatives.is_empty() && !alternatives.iter().any(Vec::is_empty) {
            self.found.choices.push(alternatives);
        }
    }

    /// True for an equality with a capture itself. That is never NULL, so IS NOT DISTINCT FROM is `=`.
    fn compares_capture(&self, operation: &Tree) -> bool {
        let is_capture = |tree: &Tree| tree.kind() == "VAR" && self.level(tree, "varlevelsup") == Some(0);
        let is_in_load = self
            .scopes
            .first()
            .and_then(|scope| scope.sources.first())
            .is_some_and(|(_, source)| source.is_of_captures());
        let arguments = operation.get("args").items();
        is_in_load && self.is_equality(operation) && arguments.len() == 2 && arguments.iter().any(is_capture)
    }

    fn note_similar(&mut self, condition: &'t Tree) {
        let function = condition.number("opfuncid").and_then(|oid| self.schema.functions.get(&oid));
        let ([left, right], Some(function)) = (condition.get("args").items(), function) else { return };
        let sides = [left, right].map(|side| self.without_folding(side));
        if (function.name.ends_with("eq") || function.name.ends_with("iclike"))
            && sides.iter().all(|it| it.kind() == "VAR")
        {
            match sides.map(|side| self.term(side)) {
                [Term::Column(from), to @ Term::Capture(_)] | [to @ Term::Capture(_), Term::Column(from)] => {
                    self.found.similar.push(Edge { from, to });
                }
                _ => {}
            }
        }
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

    fn is_equality(&self, operation: &Tree) -> bool {
        operation.number("opfuncid").and_then(|oid| self.schema.functions.get(&oid)).is_some_and(is_equality)
    }
}

fn is_subquery_column(tree: &Tree) -> bool {
    tree.kind() == "PARAM" || (tree.kind() == "RELABELTYPE" && tree.get("arg").kind() == "PARAM")
}

impl Narrowed {
    /// The edges of `left = right`.
    fn edges(&self, left: &Term, right: &Term) -> Vec<Edge> {
        let may_narrow = |usage| self.0.iter().any(|uses| uses.contains(&usage));
        [left.edges_to(right, &may_narrow), right.edges_to(left, &may_narrow)].concat()
    }
}
