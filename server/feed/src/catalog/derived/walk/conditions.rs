//! Turns the conditions of WHERE and ON into facts: AND, OR, CASE, subqueries and outer joins.

use std::ops::Range;

use super::{Narrowed, Walk};
use crate::catalog::derived::facts::{Fact, Facts};
use crate::catalog::derived::schema::Policy;
use crate::catalog::derived::tree::Tree;

/// The values of `subLinkType`.
const EXISTS: &str = "0";
const IN: &str = "2";

/// A LEFT or RIGHT join, or one of the two halves of a FULL join.
pub(super) struct OuterJoin {
    is_full: bool,
    /// The side that it may fill with NULL.
    nullable: Range<usize>,
    /// The facts about the other side that hold if a later condition refuses these rows.
    more: Vec<Fact>,
}

/// False for a condition that is never true.
pub(super) type IsPossible = bool;

impl<'t> Walk<'t> {
    /// Walks through WHERE or ON. A strict fact refuses the rows that an earlier outer join has
    /// filled with NULL, so that join narrows its other side, too.
    pub(super) fn clause(&mut self, condition: &'t Tree, narrowed: &Narrowed) -> Facts {
        let earlier = self.outer_joins.len();
        let (_, mut all) = self.apart(|walk| walk.require(condition, narrowed));
        for facts in all.choices.iter_mut().flatten().chain([&mut all.certain]) {
            // A join comes after the joins within its sides.
            for OuterJoin { is_full, nullable, more } in self.outer_joins[..earlier].iter().rev() {
                let refuses_null = |it: &Fact| it.is_strict() && !self.found.uses[it.usage()].may_stay_null;
                let is_required = facts.iter().any(|it| refuses_null(it) && nullable.contains(&it.usage()));
                for fact in more.iter().filter(|fact| is_required && !facts.contains(fact)).collect::<Vec<_>>() {
                    self.found.uses[fact.usage()].relies_on_outer_join = true;
                    self.found.uses[fact.usage()].may_stay_null |= is_full;
                    facts.push(fact.clone());
                }
            }
        }
        all
    }

    /// Walks through ON. `is_kept` tells for each side if its rows stay when they fail the
    /// condition.
    pub(super) fn join_on(&mut self, condition: &'t Tree, sides: [Range<usize>; 2], is_kept: [bool; 2]) {
        let facts = self.clause(condition, &Narrowed(sides.to_vec()));
        let kept = || (0..2).filter(|side| is_kept[*side]);
        self.found.facts.add(facts.about(|usage| !kept().any(|side| sides[side].contains(&usage))));
        for (kept, nullable) in kept().map(|side| (&sides[side], sides[1 - side].clone())) {
            for usage in &mut self.found.uses[nullable.clone()] {
                usage.is_nullable = true;
            }
            let more = facts.about(|usage| kept.contains(&usage)).certain;
            self.outer_joins.push(OuterJoin { is_full: is_kept == [true; 2], nullable, more });
        }
    }

    /// A row of the use passes one of the permissive policies, and all restrictive ones.
    pub(super) fn require_policies(&mut self, permissive: &[&'t Policy], restrictive: &[&'t Policy], usage: usize) {
        let narrowed = Narrowed(Vec::from_iter(Some(usage..usize::MAX)));
        self.one_of(permissive.len(), |walk, at| walk.require(&permissive[at].condition, &narrowed));
        for policy in restrictive {
            self.require(&policy.condition, &narrowed);
        }
    }

    /// Walks through a condition that all rows of the uses `narrowed` must meet.
    fn require(&mut self, condition: &'t Tree, narrowed: &Narrowed) -> IsPossible {
        let arguments = condition.get("args").items();
        self.nested(|walk| match (condition.kind(), condition.word("boolop"), condition.word("subLinkType")) {
            ("BOOLEXPR", "and", _) => arguments.iter().filter(|it| !walk.require(it, narrowed)).count() == 0,
            ("BOOLEXPR", "or", _) => walk.one_of(arguments.len(), |walk, at| walk.require(&arguments[at], narrowed)),
            ("CASEEXPR", ..) if !condition.has("arg") => walk.require_case(condition, narrowed),
            ("SUBLINK", _, EXISTS) => {
                walk.query(condition.get("subselect"), narrowed.clone());
                true
            }
            ("SUBLINK", _, IN) => walk.require_in(condition, narrowed),
            _ => walk.require_comparison(condition, narrowed),
        })
    }

    /// Each branch of a CASE is an alternative, in which all earlier tests have failed.
    fn require_case(&mut self, case: &'t Tree, narrowed: &Narrowed) -> IsPossible {
        let branches = case.get("args").items();
        // The rows that a test reads also matter when it fails.
        let has_no_uses = |branch: &'t Tree| {
            let first = self.found.uses.len();
            self.term(branch.get("expr"));
            (self.found.uses.len() == first).then(|| branch.get("expr"))
        };
        let tests: Vec<Option<&Tree>> = branches.iter().map(has_no_uses).collect();
        self.one_of(branches.len() + 1, |walk, at| {
            let mut is_possible =
                walk.require(branches.get(at).map_or(case.get("defresult"), |it| it.get("result")), narrowed);
            for failed in tests[..at].iter().flatten() {
                is_possible &= walk.pin_failure(failed, narrowed).unwrap_or(true);
            }
            is_possible && tests.get(at).copied().flatten().is_none_or(|test| walk.require(test, narrowed))
        })
    }

    /// `a IN (SELECT b …)`.
    fn require_in(&mut self, link: &'t Tree, narrowed: &Narrowed) -> IsPossible {
        let (test, first) = (link.get("testexpr"), self.found.uses.len());
        let columns = self.query(link.get("subselect"), narrowed.clone());
        let mut both = narrowed.clone();
        both.0.push(first..self.found.uses.len());
        match (test.kind(), test.get("args").items(), columns.first()) {
            ("OPEXPR", [left, right], Some(column)) if is_subquery_column(right) => {
                let left = self.term(left);
                self.compare(test, [&left, column], &both)
            }
            _ => {
                self.term(test);
                true
            }
        }
    }

    /// Notes that one of `count` alternatives holds. `require` walks through one of them.
    pub(super) fn one_of(&mut self, count: usize, require: impl Fn(&mut Self, usize) -> IsPossible) -> IsPossible {
        let mut alternatives: Vec<Vec<Fact>> = Vec::new();
        for at in 0..count {
            let first = self.found.uses.len();
            let (is_possible, facts) = self.apart(|walk| require(walk, at));
            // The alternative's own subqueries matter only if it holds.
            self.found.facts.add(facts.about(|usage| usage >= first));
            if is_possible {
                let outside = facts.about(|usage| usage < first);
                alternatives.extend(outside.combinations().into_iter().map(|all| all.into_iter().cloned().collect()));
            }
        }
        for fact in alternatives.iter().flatten().filter(|fact| matches!(fact, Fact::Edge(_))) {
            self.found.uses[fact.usage()]
                .note("an OR or a CASE has a branch that selects other rows, or too many branches");
        }
        let is_possible = !alternatives.is_empty();
        self.found.facts.add_choice(alternatives);
        is_possible
    }

    /// Returns the facts that `require` finds, instead of keeping them.
    fn apart(&mut self, require: impl FnOnce(&mut Self) -> IsPossible) -> (IsPossible, Facts) {
        let earlier = std::mem::take(&mut self.found.facts);
        (require(self), std::mem::replace(&mut self.found.facts, earlier))
    }
}

fn is_subquery_column(tree: &Tree) -> bool {
    tree.kind() == "PARAM" || (tree.kind() == "RELABELTYPE" && tree.get("arg").kind() == "PARAM")
}
