//! The expressions whose equality can narrow a rule: a column, a capture or a constant, with some
//! casts and functions around it.

use std::collections::BTreeSet;

use forebay_origin::internals::{Accepted, Element, Filter, Fold, Form, Spelling};

use super::facts::{Edge, Fact};
use super::function::Function;
use super::operator::Operator;

/// The value of an expression, if it is not NULL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Term {
    Unknown,
    /// It is always NULL.
    Null,
    /// A value as keys spell it.
    Constant(String, Spelling),
    Capture(Capture),
    /// An array, by the term of its elements.
    List(Capture),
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
    /// With a fold, the value only matches the capture.
    pub(super) fold: Option<Fold>,
}

/// A value that is computed from one column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Value {
    /// The index of the table's use.
    pub(super) usage: usize,
    pub(super) column: String,
    pub(super) steps: Vec<Step>,
    pub(super) spelling: Spelling,
    /// The collation with which a reverse query would call functions.
    pub(super) collation: u32,
    /// False if the value has passed a LIMIT, for example. A row that a later condition refuses can
    /// still displace another row there.
    pub(super) can_be_narrowed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Any element of an array. It is always the only step.
    Element,
    /// A cast to `text`.
    Print,
    /// An immutable function, by its name in SQL.
    Call(String),
}

impl Term {
    pub(super) fn spelling(&self) -> Spelling {
        match self {
            Term::Capture(Capture { spelling, .. })
            | Term::Column(Value { spelling, .. })
            | Term::Constant(_, spelling) => *spelling,
            Term::Unknown | Term::Null | Term::List(_) | Term::Branches(_) => Spelling::Ambiguous,
        }
    }

    /// The text of a constant with this spelling.
    pub(super) fn constant(&self, spelling: Spelling) -> Option<&String> {
        match self {
            Term::Constant(text, own) if *own == spelling => Some(text),
            _ => None,
        }
    }

    /// The column, or those of the branches.
    pub(super) fn values(&self) -> Vec<&Value> {
        match self {
            Term::Column(value) => vec![value],
            Term::Branches(terms) => terms.iter().flat_map(Term::values).collect(),
            _ => Vec::new(),
        }
    }

    /// The term after a cast that keeps its bytes, such as that from `varchar` to `text`. A loose
    /// text never becomes exact again, because GROUP BY may have replaced it by an equal one.
    pub(super) fn relabelled(self, to: Spelling) -> Term {
        match (self.spelling(), to, self) {
            (_, _, Term::Branches(terms)) => {
                Term::Branches(terms.into_iter().map(|term| term.relabelled(to)).collect())
            }
            (_, _, Term::List(_)) => Term::Unknown,
            (Spelling::Printed, Spelling::Loose(_), Term::Column(it)) => Term::Column(Value { spelling: to, ..it }),
            (Spelling::Printed, Spelling::Loose(_), Term::Capture(it)) => Term::Capture(Capture { spelling: to, ..it }),
            (Spelling::Loose(Fold::Collation), Spelling::Printed, term) => term,
            (from, _, term) if from == to => term,
            _ => Term::Unknown,
        }
    }

    /// The result of `string_to_array`.
    pub(super) fn split(&self, separator: &Term) -> Option<Term> {
        match (self, separator.constant(Spelling::Printed)?.as_bytes()) {
            (Term::Capture(capture), [separator])
                if capture.fold.is_none() && capture.spelling == Spelling::Printed =>
            {
                Some(Term::List(Capture { fold: Some(Fold::List(*separator, Element::Text)), ..capture.clone() }))
            }
            _ => None,
        }
    }

    /// Any element of an array.
    pub(super) fn element(self) -> Term {
        match (self.spelling().element(), self) {
            (_, Term::List(capture)) => Term::Capture(capture),
            (Some(spelling), Term::Column(value)) => value.with(Step::Element, spelling),
            _ => Term::Unknown,
        }
    }

    /// The term after a cast to an array, whose elements have the spelling `to`.
    pub(super) fn cast_to_list(self, to: Spelling) -> Option<Term> {
        if matches!(self, Term::Column(_)) {
            return (self.spelling().element() == Some(to)).then_some(self);
        }
        let comma = Term::Constant(",".to_owned(), Spelling::Printed);
        // In the text of an array, only numbers and uuids need no quotes.
        let list = if matches!(self, Term::Capture(_)) && to != Spelling::Printed { self.split(&comma)? } else { self };
        let element = list.element();
        match if element.spelling() == to { element } else { element.cast(to) } {
            Term::Capture(capture) => Some(Term::List(capture)),
            _ => None,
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
                Term::Constant(text, _) => Term::Constant(text, to),
                other => other,
            },
            _ => Term::Unknown,
        }
    }

    /// The result of a function with this term as its only argument.
    pub(super) fn call(self, function: &Function, result: Spelling, collation: u32) -> Term {
        match (function.builtin(), self.spelling(), self) {
            (_, _, Term::Branches(all)) => {
                Term::Branches(all.into_iter().map(|it| it.call(function, result, collation)).collect())
            }
            (Some("int2" | "int4" | "int8"), Spelling::Integer, term) => term,
            (Some("lower"), Spelling::Printed, Term::Capture(capture)) => capture.with(Form::LowerCase, result),
            (Some("upper"), Spelling::Printed, Term::Capture(capture)) => capture.with(Form::UpperCase, result),
            (Some("btrim" | "ltrim" | "rtrim"), Spelling::Printed, Term::Capture(it)) => it.with(Form::Trimmed, result),
            // Casts between integers were dropped, but they choose among functions of one name.
            (_, Spelling::Integer, _) => Term::Unknown,
            // The cast from `char(n)` removes the spaces that its equality ignores. The column may
            // be a `varchar` that was cast to `char(n)`, and only `rtrim` has this effect on both
            // types.
            (Some("text"), Spelling::Loose(Fold::Spaces), Term::Column(value)) if value.collation == collation => {
                value.with(Step::Call("pg_catalog.rtrim".to_owned()), result)
            }
            (_, from, Term::Column(value))
                if from.is_exact() && function.is_computable() && result.is_exact() && value.collation == collation =>
            {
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

    /// The term as a column of a branch whose own uses begin with `first`. An earlier use is
    /// outside the branch, so its row can reach the result through another branch.
    pub(super) fn of_uses_from(&self, first: usize) -> Term {
        match self {
            Term::Column(value) if value.usage < first => Term::Unknown,
            Term::Branches(terms) => Term::Branches(terms.iter().map(|term| term.of_uses_from(first)).collect()),
            other => other.clone(),
        }
    }
}

impl Capture {
    /// The same capture with a fold in the place of a form for its case, so that all cases are
    /// cached.
    pub(super) fn in_any_case(&self) -> Capture {
        let forms = &self.forms - &BTreeSet::from([Form::LowerCase, Form::UpperCase]);
        if self.fold.is_some() || forms == self.forms {
            return self.clone();
        }
        Capture { forms, fold: Some(Fold::AnyCase), ..*self }
    }

    fn with(mut self, form: Form, spelling: Spelling) -> Term {
        match (&mut self.fold, form) {
            (None, _) => drop(self.forms.insert(form)),
            (Some(Fold::List(_, element @ Element::Text)), Form::Integer) => *element = Element::Integer,
            (Some(Fold::List(_, element @ Element::Text)), Form::Uuid) => *element = Element::Uuid,
            _ => return Term::Unknown,
        }
        Term::Capture(Capture { spelling, ..self })
    }
}

impl Value {
    fn with(mut self, step: Step, spelling: Spelling) -> Term {
        self.steps.push(step);
        Term::Column(Value { spelling, ..self })
    }

    /// The fact that follows if `operator` is true for this value and `other`.
    pub(super) fn fact(&self, operator: Operator, other: &Term) -> Option<Fact> {
        let edge = |to| Some(Fact::Edge(Edge { from: self.clone(), to }));
        let filter = |accepted| Some(Fact::Filter(self.usage, Filter { column: self.column.clone(), accepted }));
        let is_text = |spelling, fold| spelling == Spelling::Printed || spelling == Spelling::Loose(fold);
        match (operator, other) {
            (Operator::Other, _) => None,
            (_, Term::Null) => filter(Accepted::NOTHING),
            (Operator::Alike(fold), Term::Capture(to))
                if to.fold.is_none() && is_text(self.spelling, fold) && is_text(to.spelling, fold) =>
            {
                edge(Term::Capture(Capture { fold: Some(fold), ..to.clone() }))
            }
            _ if self.spelling != other.spelling() || !self.spelling.is_exact() => None,
            (Operator::Equal, Term::Capture(_)) => edge(other.clone()),
            (Operator::Equal, Term::Column(to))
                if self.steps.is_empty() && to.steps.is_empty() && self.usage != to.usage =>
            {
                edge(other.clone())
            }
            (Operator::Equal, Term::Constant(text, _)) if self.is_plain() => {
                filter(Accepted::OneOf([text.clone()].into()))
            }
            (Operator::Unequal, Term::Constant(text, _)) if self.is_plain() => {
                filter(Accepted::NoneOf([text.clone()].into()))
            }
            _ => None,
        }
    }

    /// True if the value is printed as its column.
    pub(super) fn is_plain(&self) -> bool {
        self.steps.iter().all(|step| *step == Step::Print)
    }

    pub(super) fn is_element(&self) -> bool {
        self.steps == [Step::Element]
    }

    /// The value in SQL, if `column` is its column, or an element of that.
    pub(super) fn sql(&self, column: String) -> String {
        self.steps.iter().fold(column, |sql, step| match step {
            Step::Element => sql,
            Step::Print => format!("{sql}::text"),
            Step::Call(function) => format!("{function}({sql})"),
        })
    }
}
