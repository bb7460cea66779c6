//! The expressions whose equality can narrow a rule: a column or a capture, with some casts and
//! functions around it.

use std::collections::BTreeSet;

use super::keying::Form;
use super::schema::Function;
use crate::feed::Spelling;

/// The functions of `=` for which equal values are printed equally.
const EQUALITIES: [&str; 18] = [
    "int2eq",
    "int4eq",
    "int8eq",
    "int24eq",
    "int42eq",
    "int28eq",
    "int82eq",
    "int48eq",
    "int84eq",
    "texteq",
    "nameeq",
    "nameeqtext",
    "texteqname",
    "uuid_eq",
    "date_eq",
    "booleq",
    "byteaeq",
    "enum_eq",
];

/// The value of an expression, if it is not NULL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Term {
    Unknown,
    Capture(Capture),
    Column(Value),
    /// A column of a UNION, INTERSECT or EXCEPT: a term for each branch.
    Branches(Vec<Term>),
}

/// A capture of the key. The value is printed as the capture if that has all of the `forms`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Capture {
    /// From 0.
    pub(super) index: usize,
    pub(super) spelling: Spelling,
    pub(super) forms: BTreeSet<Form>,
}

/// A value that is computed from one column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Value {
    /// The index of the table's use.
    pub(super) usage: usize,
    pub(super) column: String,
    pub(super) steps: Vec<Step>,
    pub(super) spelling: Spelling,
    /// False if the value has passed a LIMIT, for example. A row that a later condition refuses can
    /// still displace another row there.
    pub(super) can_be_narrowed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// A cast to `text`.
    Print,
    /// An immutable function, by its name in SQL.
    Call(String),
}

/// *A row of `from.usage` affects the result only if `from` equals `to`.* If `to` is a column, its
/// row affects the result, too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Edge {
    pub(super) from: Value,
    pub(super) to: Term,
}

pub(super) fn is_equality(function: &Function) -> bool {
    function.builtin().is_some_and(|name| EQUALITIES.contains(&name))
}

impl Term {
    fn spelling(&self) -> Spelling {
        match self {
            Term::Capture(Capture { spelling, .. }) | Term::Column(Value { spelling, .. }) => *spelling,
            Term::Unknown | Term::Branches(_) => Spelling::Ambiguous,
        }
    }

    /// The term after a cast that keeps its bytes, such as that from `varchar` to `text`.
    pub(super) fn relabelled(self, to: Spelling) -> Term {
        match self {
            Term::Branches(terms) => Term::Branches(terms.into_iter().map(|term| term.relabelled(to)).collect()),
            term if term.spelling() == to => term,
            _ => Term::Unknown,
        }
    }

    /// The term after a cast by way of its text.
    pub(super) fn cast(self, to: Spelling) -> Term {
        match (self.spelling(), to, self) {
            (_, _, Term::Branches(terms)) => Term::Branches(terms.into_iter().map(|term| term.cast(to)).collect()),
            (Spelling::Printed, Spelling::Integer, Term::Capture(capture)) => capture.with(Form::Integer, to),
            (Spelling::Printed, Spelling::Uuid, Term::Capture(capture)) => capture.with(Form::Uuid, to),
            (Spelling::Printed | Spelling::Integer | Spelling::Uuid, Spelling::Printed, term) => match term {
                Term::Capture(capture) => Term::Capture(Capture { spelling: to, ..capture }),
                Term::Column(value) => value.with(Step::Print, to),
                other => other,
            },
            _ => Term::Unknown,
        }
    }

    /// The result of a function with this term as its only argument.
    pub(super) fn call(self, function: &Function, result: Spelling) -> Term {
        match (function.builtin(), self.spelling(), self) {
            (_, _, Term::Branches(all)) => {
                Term::Branches(all.into_iter().map(|it| it.call(function, result)).collect())
            }
            (Some("int2" | "int4" | "int8"), Spelling::Integer, term) => term,
            (Some("lower"), Spelling::Printed, Term::Capture(capture)) => capture.with(Form::LowerCase, result),
            (Some("upper"), Spelling::Printed, Term::Capture(capture)) => capture.with(Form::UpperCase, result),
            (Some("btrim" | "ltrim" | "rtrim"), Spelling::Printed, Term::Capture(it)) => it.with(Form::Trimmed, result),
            // Casts between integers were dropped, but they choose among functions of one name.
            (_, Spelling::Integer, _) => Term::Unknown,
            (_, _, Term::Column(value)) if function.is_computable() && result != Spelling::Ambiguous => {
                value.with(Step::Call(function.sql_name.clone()), result)
            }
            _ => Term::Unknown,
        }
    }

    /// The term outside a subquery in which rows can displace or change one another.
    pub(super) fn behind_limit(self) -> Term {
        match self {
            Term::Column(value) => Term::Column(Value { can_be_narrowed: false, ..value }),
            Term::Branches(_) => Term::Unknown,
            other => other,
        }
    }

    /// The term as a column of a branch whose own uses begin with `first`. An earlier use is outside
    /// the branch, so its row can reach the result through another branch.
    pub(super) fn of_uses_from(&self, first: usize) -> Term {
        match self {
            Term::Column(value) if value.usage < first => Term::Unknown,
            Term::Branches(terms) => Term::Branches(terms.iter().map(|term| term.of_uses_from(first)).collect()),
            other => other.clone(),
        }
    }

    /// The edges that `self = other` gives to the uses in `self` for which `may_narrow` is true.
    pub(super) fn edges_to(&self, other: &Term, may_narrow: &impl Fn(usize) -> bool) -> Vec<Edge> {
        let from = match self {
            Term::Branches(terms) => return terms.iter().flat_map(|term| term.edges_to(other, may_narrow)).collect(),
            Term::Column(value) if value.can_be_narrowed && may_narrow(value.usage) => value,
            _ => return Vec::new(),
        };
        let is_usable = match other {
            Term::Column(to) => from.steps.is_empty() && to.steps.is_empty() && from.usage != to.usage,
            _ => true,
        };
        let is_alike = from.spelling == other.spelling() && from.spelling != Spelling::Ambiguous;
        Vec::from_iter((is_usable && is_alike).then(|| Edge { from: from.clone(), to: other.clone() }))
    }
}

impl Capture {
    fn with(mut self, form: Form, spelling: Spelling) -> Term {
        self.forms.insert(form);
        Term::Capture(Capture { spelling, ..self })
    }
}

impl Value {
    fn with(mut self, step: Step, spelling: Spelling) -> Term {
        self.steps.push(step);
        Term::Column(Value { spelling, ..self })
    }

    /// True if the value is printed as its column.
    pub(super) fn is_plain(&self) -> bool {
        self.steps.iter().all(|step| *step == Step::Print)
    }

    /// The value in SQL, if `column` is its column.
    pub(super) fn sql(&self, column: String) -> String {
        self.steps.iter().fold(column, |sql, step| match step {
            Step::Print => format!("{sql}::text"),
            Step::Call(function) => format!("{function}({sql})"),
        })
    }
}
