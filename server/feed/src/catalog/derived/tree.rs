//! Reads the text in which Postgres stores the query of a view or a policy (`pg_node_tree`), such as
//! `{VAR :varno 1 :varattno 2}`.

use std::iter::Peekable;

/// The deepest nesting of nodes and lists. Recursive functions read a tree, and the stack is limited.
const MAX_DEPTH: usize = 400;

/// The `subLinkType` of a subquery that stands for one value.
pub(super) const SCALAR: &str = "4";

/// The oid of the type `boolean`.
const BOOL: u32 = 16;

/// The fields in which nodes have the type of their value.
const RESULT_TYPES: [&str; 12] = [
    "vartype",
    "consttype",
    "resulttype",
    "funcresulttype",
    "opresulttype",
    "aggtype",
    "wintype",
    "casetype",
    "coalescetype",
    "minmaxtype",
    "refrestype",
    "paramtype",
];

/// A node, a list, or a single word.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Tree {
    /// No node, or an empty list.
    Nothing,
    Word(Box<str>),
    List(Vec<Tree>),
    Node(Box<str>, Vec<(Box<str>, Tree)>),
}

/// The reason why a text is no tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum TreeError {
    #[error("Postgres describes it in an unknown format")]
    Format,
    #[error("it is nested too deeply")]
    TooDeep,
}

impl Tree {
    pub(super) fn read(text: &str) -> Result<Tree, TreeError> {
        value(&mut Tokens(text).peekable(), 0)
    }

    /// The kind of a node, such as `VAR`.
    pub(super) fn kind(&self) -> &str {
        if let Tree::Node(kind, _) = self { kind } else { "" }
    }

    /// A field of a node. A missing one is [`Tree::Nothing`], because fields differ between releases.
    pub(super) fn get(&self, name: &str) -> &Tree {
        self.fields().iter().find(|(known, _)| **known == *name).map_or(&Tree::Nothing, |(_, value)| value)
    }

    pub(super) fn word(&self, field: &str) -> &str {
        if let Tree::Word(word) = self.get(field) { word } else { "" }
    }

    pub(super) fn number<N: std::str::FromStr>(&self, field: &str) -> Option<N> {
        self.word(field).parse().ok()
    }

    /// True if the field is a node, a list or `true`.
    pub(super) fn has(&self, field: &str) -> bool {
        matches!(self.get(field), Tree::Node(..) | Tree::List(_)) || self.word(field) == "true"
    }

    pub(super) fn items(&self) -> &[Tree] {
        if let Tree::List(items) = self { items } else { &[] }
    }

    pub(super) fn fields(&self) -> &[(Box<str>, Tree)] {
        if let Tree::Node(_, fields) = self { fields } else { &[] }
    }

    /// The items of a list, or the values of a node's fields.
    pub(super) fn children(&self) -> impl Iterator<Item = &Tree> {
        self.items().iter().chain(self.fields().iter().map(|(_, value)| value))
    }

    /// The number in a field, or the numbers in its list.
    pub(super) fn numbers<N: std::str::FromStr>(&self, field: &str) -> impl Iterator<Item = N> {
        let field = self.get(field);
        let words = field.items().iter().chain([field]);
        words.filter_map(|item| if let Tree::Word(word) = item { word.parse().ok() } else { None })
    }

    /// The tree itself, and its parts at any depth.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &Tree> {
        let mut next = vec![self];
        std::iter::from_fn(move || {
            let tree = next.pop()?;
            next.extend(tree.children().filter(|child| matches!(child, Tree::Node(..) | Tree::List(_))));
            Some(tree)
        })
    }

    /// The oids in all fields with these names, at any depth.
    pub(super) fn oids(&self, names: &[&str]) -> Vec<u32> {
        self.nodes().flat_map(|node| names.iter().flat_map(|name| node.numbers(name))).collect()
    }

    /// The oid of an expression's type. `None` for rare kinds of expressions.
    pub(super) fn result_type(&self) -> Option<u32> {
        match self.kind() {
            "COLLATEEXPR" => self.get("arg").result_type(),
            "SUBLINK" if self.word("subLinkType") == SCALAR => {
                self.get("subselect").get("targetList").items().first()?.get("expr").result_type()
            }
            "NULLIFEXPR" => self.get("args").items().first()?.result_type(),
            "BOOLEXPR" | "BOOLEANTEST" | "NULLTEST" => Some(BOOL),
            _ => RESULT_TYPES.iter().find_map(|field| self.number(field)),
        }
    }
}

fn value(tokens: &mut Peekable<Tokens<'_>>, depth: usize) -> Result<Tree, TreeError> {
    if depth > MAX_DEPTH {
        return Err(TreeError::TooDeep);
    }
    match tokens.next().ok_or(TreeError::Format)? {
        "<>" => Ok(Tree::Nothing),
        "(" => {
            let mut items = Vec::new();
            while tokens.next_if_eq(&")").is_none() {
                items.push(value(tokens, depth + 1)?);
            }
            Ok(Tree::List(items))
        }
        "{" => {
            let (kind, mut fields) = (tokens.next().ok_or(TreeError::Format)?, Vec::new());
            while let Some(token) = tokens.next_if(|token| *token != "}") {
                if let Some(name) = token.strip_prefix(':') {
                    fields.push((name.into(), value(tokens, depth + 1)?));
                } else if token == "[" {
                    // The bytes of a constant follow its length, and have no name.
                    let bytes: Vec<&str> = tokens.by_ref().take_while(|token| *token != "]").collect();
                    fields.push(("bytes".into(), Tree::Word(bytes.join(" ").into())));
                }
            }
            tokens.next().ok_or(TreeError::Format).map(|_| Tree::Node(present_name(kind).into(), fields))
        }
        ")" | "}" => Err(TreeError::Format),
        word => Ok(Tree::Word(word.into())),
    }
}

/// Brackets and words. A backslash makes the next character a part of its word.
struct Tokens<'t>(&'t str);

impl<'t> Iterator for Tokens<'t> {
    type Item = &'t str;

    fn next(&mut self) -> Option<&'t str> {
        let text = self.0.trim_start_matches([' ', '\n', '\t']);
        let mut is_escaped = false;
        let end = text.find(|sign| {
            let ends = !is_escaped && " \n\t(){}".contains(sign);
            is_escaped = !is_escaped && sign == '\\';
            ends
        });
        let token;
        (token, self.0) = text.split_at_checked(end.unwrap_or(text.len()).max(1))?;
        Some(token)
    }
}

/// PostgreSQL 14 and earlier have shorter names for some kinds of nodes.
fn present_name(kind: &str) -> &str {
    match kind {
        "ARRAY" => "ARRAYEXPR",
        "CASE" => "CASEEXPR",
        "COLLATE" => "COLLATEEXPR",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_constants_do_not_end_their_nodes() {
        let text = r"({A :name :a\ \}\\ :value 4 [ 1 0 0 0 ] :args ({B :funcid 7} <>) :flag true :none <>})";
        let tree = Tree::read(text).unwrap();
        let node = &tree.items()[0];
        assert_eq!((node.kind(), node.word("name"), node.number("value")), ("A", r":a\ \}\\", Some(4)));
        assert_eq!(["args", "flag", "none", "value"].map(|field| node.has(field)), [true, true, false, false]);
        assert_eq!(node.word("bytes"), "1 0 0 0");
        assert_eq!(tree.oids(&["funcid"]), [7]);
    }

    #[test]
    fn a_broken_or_very_deep_tree_is_refused() {
        for text in ["", "(", "{A :b", "{A :b }", "{A :b 1"] {
            assert_eq!(Tree::read(text), Err(TreeError::Format), "{text}");
        }
        assert_eq!(Tree::read(&"(".repeat(100_000)), Err(TreeError::TooDeep));
    }
}
