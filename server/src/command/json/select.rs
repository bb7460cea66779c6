//! Finds the values that a path selects in a document.

use super::path::{Filter, JsonPath, Operand, Segment, Selector};
use super::text::{Child, Json};
use crate::base::error::CommandError;

/// The deepest level that `..` reaches, because it recurses. valkey-json stores no deeper
/// documents.
const MAX_DEPTH: usize = 128;

/// The work that a request may cause for one document, in bytes read. The key is locked meanwhile,
/// and a short path such as `$..*..*..*` can ask for any amount of work.
const MAX_WORK: usize = 256 << 20;

/// The work for each value that is found or tested. It also limits the memory for lists of values.
const VALUE_WORK: usize = 64;

/// The evaluation of a request's paths in one document.
pub(super) struct Selection<'t> {
    root: Json<'t>,
    work_left: usize,
}

impl<'t> Selection<'t> {
    pub(super) fn of(root: Json<'t>) -> Selection<'t> {
        Selection { root, work_left: MAX_WORK }
    }

    pub(super) fn select(&mut self, path: &JsonPath<'_>) -> Result<Vec<Json<'t>>, CommandError> {
        self.follow(self.root, &path.segments)
    }

    fn follow(&mut self, start: Json<'t>, segments: &[Segment]) -> Result<Vec<Json<'t>>, CommandError> {
        let mut values = vec![start];
        for segment in segments {
            self.spend(VALUE_WORK)?;
            for value in std::mem::take(&mut values) {
                self.apply(segment, value, 0, &mut values)?;
            }
        }
        Ok(values)
    }

    fn apply(
        &mut self,
        segment: &Segment,
        value: Json<'t>,
        depth: usize,
        selected: &mut Vec<Json<'t>>,
    ) -> Result<(), CommandError> {
        if depth > MAX_DEPTH {
            return Err(format!("LIMIT '..' can search {MAX_DEPTH} levels of a document").into());
        }
        self.spend(value.text().len())?;
        let children = value.children(self.work_left / VALUE_WORK).ok_or_else(too_much_work)?;
        for selector in &segment.selectors {
            self.spend(VALUE_WORK * (1 + children.len()))?;
            self.choose(selector, &children, selected)?;
        }
        for child in children.iter().filter(|_| segment.descends) {
            self.apply(segment, child.value, depth + 1, selected)?;
        }
        Ok(())
    }

    fn choose(
        &mut self,
        selector: &Selector,
        children: &[Child<'t>],
        selected: &mut Vec<Json<'t>>,
    ) -> Result<(), CommandError> {
        let elements = if children.first().is_some_and(|child| child.name.is_none()) { children } else { &[] };
        match *selector {
            Selector::Name(ref name) => selected.extend(self.member(children, name)?),
            Selector::All => selected.extend(children.iter().map(|child| child.value)),
            Selector::Index(index) => {
                let at = usize::try_from(from_start(index, elements.len())).ok();
                selected.extend(at.and_then(|at| elements.get(at)).map(|child| child.value));
            }
            Selector::Slice { start, end, step } => {
                selected.extend(slice(start, end, step, elements.len()).map(|at| elements[at].value));
            }
            Selector::Filter(ref filter) => {
                for child in children {
                    if self.holds(filter, child.value)? {
                        selected.push(child.value);
                    }
                }
            }
        }
        Ok(())
    }

    /// Of members with the same name, the last one counts, as in Postgres.
    fn member(&mut self, children: &[Child<'t>], wanted: &str) -> Result<Option<Json<'t>>, CommandError> {
        for (name, value) in children.iter().rev().filter_map(|child| Some((child.name?, child.value))) {
            self.spend(name.text().len())?;
            if name.as_string().is_some_and(|name| name == wanted) {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    fn holds(&mut self, filter: &Filter, tested: Json<'t>) -> Result<bool, CommandError> {
        self.spend(VALUE_WORK)?;
        match filter {
            Filter::Any(filters) => self.has_result(filters, tested, true),
            Filter::All(filters) => Ok(!self.has_result(filters, tested, false)?),
            Filter::Not(filter) => Ok(!self.holds(filter, tested)?),
            Filter::Exists(operand) => Ok(!self.values(operand, tested)?.is_empty()),
            Filter::Compare(left, orders, right) => {
                let (left, right) = (self.values(left, tested)?, self.values(right, tested)?);
                for (left, right) in left.iter().flat_map(|left| right.iter().map(move |right| (*left, *right))) {
                    self.spend(VALUE_WORK + left.text().len() + right.text().len())?;
                    if orders.contains(&left.compare(right)) {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
        }
    }

    /// True if one of the filters has this result.
    fn has_result(&mut self, filters: &[Filter], tested: Json<'t>, result: bool) -> Result<bool, CommandError> {
        for filter in filters {
            if self.holds(filter, tested)? == result {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn values<'o>(&mut self, operand: &'o Operand, tested: Json<'t>) -> Result<Vec<Json<'o>>, CommandError>
    where
        't: 'o,
    {
        match operand {
            Operand::Relative(segments) => self.follow(tested, segments),
            Operand::Absolute(segments) => self.follow(self.root, segments),
            Operand::Literal(text) => {
                self.spend(text.len())?;
                Ok(vec![Json::parse(text.as_bytes())?])
            }
        }
    }

    fn spend(&mut self, work: usize) -> Result<(), CommandError> {
        self.work_left = self.work_left.checked_sub(work).ok_or_else(too_much_work)?;
        Ok(())
    }
}

fn too_much_work() -> CommandError {
    CommandError::text(
        "LIMIT the path visits too many values: use fewer wildcards and filters, or read the whole value",
    )
}

/// The position of an index that may count from the end.
fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}

/// The positions of a slice, as in Python.
fn slice(start: Option<i64>, end: Option<i64>, step: i64, len: usize) -> impl Iterator<Item = usize> {
    let (first, last) = if step > 0 { (0, len as i64) } else { (len as i64 - 1, -1) };
    let bound = |index: i64| from_start(index, len).clamp(first.min(last), first.max(last));
    let (start, end) = (start.map_or(first, bound), end.map_or(last, bound));
    std::iter::successors(Some(start), move |at| at.checked_add(step))
        .take_while(move |at| if step > 0 { *at < end } else { *at > end })
        .map(|at| at as usize)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const PIECES: &[&str] = &[
        "$",
        "@",
        ".",
        "..",
        ".a",
        ".é",
        "*",
        "[",
        "]",
        "[?(",
        ")]",
        "(",
        ")",
        "'a'",
        "\"",
        "\\",
        ",",
        ":",
        "0",
        "-1",
        "-9223372036854775808",
        "9223372036854775807",
        "==",
        "<",
        "!",
        "&&",
        "||",
        " ",
        "null",
        "[::",
        "[?@",
    ];

    fn count(document: &str, path: &str) -> Result<usize, String> {
        let select = || Selection::of(Json::parse(document.as_bytes())?).select(&JsonPath::parse(path.as_bytes())?);
        select().map(|values| values.len()).map_err(|error| error.to_string())
    }

    fn nested(depth: usize) -> String {
        format!("{}1{}", "[".repeat(depth), "]".repeat(depth))
    }

    #[test]
    fn deep_documents_and_paths_use_bounded_stack() {
        assert_eq!(count(&nested(MAX_DEPTH), "$..*"), Ok(MAX_DEPTH));
        assert!(count(&nested(MAX_DEPTH + 1), "$..*").unwrap_err().starts_with("LIMIT '..'"));
        assert_eq!(count(&nested(100_000), "$[0][0]"), Ok(1));
        assert!(count("[1]", &format!("$[?{}", "(".repeat(100_000))).unwrap_err().starts_with("LIMIT filters"));
        assert!(count("[1]", &format!("${}", "[?@".repeat(10_000))).unwrap_err().starts_with("LIMIT filters"));
    }

    #[test]
    fn path_that_multiplies_its_values_ends_at_the_limit() {
        let (document, path) = (nested(60), JsonPath::parse(b"$..*..*..*..*..*..*").unwrap());
        let mut selection = Selection { root: Json::parse(document.as_bytes()).unwrap(), work_left: 1 << 20 };
        assert_eq!(selection.select(&path).err(), Some(too_much_work()));
    }

    proptest! {
        #[test]
        fn any_path_is_followed_or_refused(pieces in vec(select(PIECES), 0..9)) {
            let result = count(r#"{"a":[1,{"a":"\ud800"},[]],"é":null}"#, &format!("${}", pieces.concat()));
            prop_assert!(result.as_ref().err().is_none_or(|error| error.starts_with("SYNTAXERR")), "{result:?}");
        }
    }
}
