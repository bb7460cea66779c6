//! Parses the argument syntax of a command (`Spec::syntax`) into the tree that `COMMAND DOCS`
//! returns.
//!
//! The notation is that of Redis' documentation. A word in capitals is a token, and any other word
//! is an argument. `[…]` is optional, `<…>` is a group, and `|` separates alternatives. `x [x ...]`
//! and `<x ...>` are one or more `x`, and `[x ...]` is any number of them.

/// One argument, or a group of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Argument {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// The keyword before the argument, such as `EX`.
    pub(crate) token: Option<&'static str>,
    pub(crate) optional: bool,
    pub(crate) multiple: bool,
    /// True if the token is repeated with each value.
    pub(crate) multiple_token: bool,
    /// The parts of a group.
    pub(crate) parts: Vec<Argument>,
}

/// The type of an argument, as in Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    String,
    Integer,
    Double,
    Key,
    Pattern,
    UnixTime,
    PureToken,
    OneOf,
    Block,
}

/// A piece of the syntax, before a token is joined with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
enum SyntaxNode {
    Word(&'static str),
    /// `[…]`. `repeats` is true if it ends in dots.
    Optional {
        alternatives: Vec<Vec<SyntaxNode>>,
        repeats: bool,
    },
    /// `<…>`.
    Group(Vec<Vec<SyntaxNode>>),
    /// One or more times.
    Repeat(Vec<SyntaxNode>),
}

const DOTS: &str = "...";

/// Parses the syntax of a command's arguments.
pub(crate) fn arguments(syntax: &'static str) -> Vec<Argument> {
    let alternatives = read(&mut words(syntax).into_iter(), "");
    match &alternatives[..] {
        [sequence] => convert(sequence),
        alternatives => vec![one_of(alternatives)],
    }
}

/// Splits the syntax into words. Each bracket and each bar is a word.
fn words(syntax: &'static str) -> Vec<&'static str> {
    let mut words = Vec::new();
    for chunk in syntax.split_whitespace() {
        let mut rest = chunk;
        while let Some(at) = rest.find(['[', ']', '<', '>', '|']) {
            words.extend([&rest[..at], &rest[at..=at]].into_iter().filter(|word| !word.is_empty()));
            rest = &rest[at + 1..];
        }
        words.extend(Some(rest).filter(|word| !word.is_empty()));
    }
    words
}

/// Reads up to the closing bracket. Returns the alternatives, each as a sequence.
fn read(words: &mut std::vec::IntoIter<&'static str>, closing: &str) -> Vec<Vec<SyntaxNode>> {
    let mut alternatives = Vec::new();
    let mut sequence = Vec::new();
    while let Some(word) = words.next() {
        match word {
            end if end == closing => break,
            "[" => push_optional(&mut sequence, read(words, "]")),
            "<" => sequence.push(SyntaxNode::Group(read(words, ">"))),
            "|" => alternatives.push(std::mem::take(&mut sequence)),
            DOTS if closing != "]" => {
                let repeated = sequence.pop().into_iter().collect();
                sequence.push(SyntaxNode::Repeat(repeated));
            }
            word => sequence.push(SyntaxNode::Word(word)),
        }
    }
    alternatives.push(sequence);
    alternatives
}

/// Adds `[…]`. If it only repeats the nodes before it, these become a [`SyntaxNode::Repeat`].
fn push_optional(sequence: &mut Vec<SyntaxNode>, mut alternatives: Vec<Vec<SyntaxNode>>) {
    let dots = SyntaxNode::Word(DOTS);
    let repeats = alternatives.last().is_some_and(|last| last.last() == Some(&dots));
    if let Some(last) = alternatives.last_mut().filter(|_| repeats) {
        last.pop();
    }
    match &alternatives[..] {
        [again] if repeats && sequence.ends_with(again) => {
            let repeated = sequence.split_off(sequence.len() - again.len());
            sequence.push(SyntaxNode::Repeat(repeated));
        }
        _ => sequence.push(SyntaxNode::Optional { alternatives, repeats }),
    }
}

/// Converts a sequence to arguments. A token takes the arguments that follow it, up to the next
/// token or optional part.
fn convert(sequence: &[SyntaxNode]) -> Vec<Argument> {
    let mut arguments = Vec::new();
    let mut rest = sequence;
    while let Some((first, after)) = rest.split_first() {
        rest = after;
        match first {
            SyntaxNode::Word(token) if is_token(token) => {
                let taken = rest.iter().take_while(|node| is_operand(node)).count();
                let (operands, after) = rest.split_at(taken);
                rest = after;
                arguments.push(with_token(token, convert(operands)));
            }
            node => arguments.push(convert_one(node)),
        }
    }
    arguments
}

fn convert_one(node: &SyntaxNode) -> Argument {
    match node {
        SyntaxNode::Word(name) => Argument::new(name, kind_of(name)),
        SyntaxNode::Group(alternatives) => one_of(alternatives),
        SyntaxNode::Optional { alternatives, repeats } => {
            let inner = one_of(alternatives);
            Argument { optional: true, multiple: inner.multiple || *repeats, ..inner }
        }
        SyntaxNode::Repeat(sequence) => {
            let inner = joined(convert(sequence));
            Argument { multiple: true, multiple_token: inner.token.is_some(), ..inner }
        }
    }
}

fn is_token(word: &str) -> bool {
    word.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_'))
}

fn is_operand(node: &SyntaxNode) -> bool {
    match node {
        SyntaxNode::Word(word) => !is_token(word),
        SyntaxNode::Repeat(sequence) => sequence.iter().all(is_operand),
        SyntaxNode::Group(_) => true,
        SyntaxNode::Optional { .. } => false,
    }
}

/// A token with the arguments that follow it.
fn with_token(token: &'static str, operands: Vec<Argument>) -> Argument {
    if operands.is_empty() {
        Argument { token: Some(token), ..Argument::new(&token.to_lowercase(), Kind::PureToken) }
    } else {
        let inner = joined(operands);
        let is_group = matches!(inner.kind, Kind::OneOf | Kind::Block);
        let name = if is_group { token.to_lowercase() } else { inner.name.clone() };
        Argument { name, token: Some(token), ..inner }
    }
}

/// Joins a sequence into one argument.
fn joined(mut sequence: Vec<Argument>) -> Argument {
    match sequence.len() {
        1 => sequence.remove(0),
        _ => Argument::group(Kind::Block, "-", sequence),
    }
}

/// Joins alternatives into one argument.
fn one_of(alternatives: &[Vec<SyntaxNode>]) -> Argument {
    let mut parts: Vec<_> = alternatives.iter().map(|sequence| joined(convert(sequence))).collect();
    match parts.len() {
        1 => parts.remove(0),
        _ => Argument::group(Kind::OneOf, "-or-", parts),
    }
}

impl Argument {
    fn new(name: &str, kind: Kind) -> Argument {
        Argument {
            name: name.to_owned(),
            kind,
            token: None,
            optional: false,
            multiple: false,
            multiple_token: false,
            parts: Vec::new(),
        }
    }

    fn group(kind: Kind, between: &str, parts: Vec<Argument>) -> Argument {
        let name = parts.iter().map(|part| part.name.as_str()).collect::<Vec<_>>().join(between);
        Argument { parts, ..Argument::new(&name, kind) }
    }
}

/// The type of an argument. The notation has only names, so the type follows from the name.
fn kind_of(name: &str) -> Kind {
    match name {
        "key" | "key1" | "key2" | "newkey" | "destkey" | "destination" | "source" => Kind::Key,
        "pattern" | "by-pattern" | "get-pattern" => Kind::Pattern,
        "unix-time-seconds" | "unix-time-milliseconds" => Kind::UnixTime,
        "bit" | "client-id" | "count" | "cursor" | "db" | "decrement" | "destination-db" | "end" | "index"
        | "index1" | "index2" | "increment" | "milliseconds" | "min-match-len" | "numkeys" | "offset" | "protover"
        | "numfields" | "seconds" | "start" | "timeout" | "stop" | "rank" | "num-matches" | "limit" | "weight"
        | "numreplicas" | "numlocal" => Kind::Integer,
        "float" | "score" | "longitude" | "latitude" | "radius" | "width" | "height" => Kind::Double,
        _ => Kind::String,
    }
}

impl Kind {
    /// Redis' name of the type.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::Integer => "integer",
            Kind::Double => "double",
            Kind::Key => "key",
            Kind::Pattern => "pattern",
            Kind::UnixTime => "unix-time",
            Kind::PureToken => "pure-token",
            Kind::OneOf => "oneof",
            Kind::Block => "block",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::table::Table;

    /// A short form: `?` optional, `*` multiple, `+` token repeated.
    fn sketch(arguments: &[Argument]) -> String {
        let one = |argument: &Argument| {
            let mut text = String::new();
            if let Some(token) = argument.token {
                text += &format!("{token}:");
            }
            text += argument.kind.as_str();
            if !argument.parts.is_empty() {
                text += &format!("({})", sketch(&argument.parts));
            }
            text += if argument.optional { "?" } else { "" };
            text += if argument.multiple { "*" } else { "" };
            text += if argument.multiple_token { "+" } else { "" };
            text
        };
        arguments.iter().map(one).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn syntax_is_parsed_into_a_tree() {
        for (syntax, tree) in [
            ("", ""),
            ("key", "key"),
            ("key [key ...]", "key*"),
            ("key field value [field value ...]", "key block(string string)*"),
            ("key seconds [NX | XX]", "key integer oneof(NX:pure-token XX:pure-token)?"),
            ("key [EX seconds | PERSIST]", "key oneof(EX:integer PERSIST:pure-token)?"),
            ("<ON | OFF>", "oneof(ON:pure-token OFF:pure-token)"),
            ("cursor [MATCH pattern] [COUNT count]", "integer MATCH:pattern? COUNT:integer?"),
            ("[TYPE <A | B>]", "TYPE:oneof(A:pure-token B:pure-token)?"),
            ("[ID client-id [client-id ...]]", "ID:integer*?"),
            ("[LIMIT offset count]", "LIMIT:block(integer integer)?"),
            ("key [GET a b [GET a b ...]]", "key GET:block(string string)?*+"),
            ("[section [section ...]]", "string?*"),
            (
                "[GET a | [BY <C | D>] <SET a> ...]",
                "oneof(GET:string block(BY:oneof(C:pure-token D:pure-token)? SET:string))?*",
            ),
            ("<address | <ID a | USER b> ...>", "oneof(string oneof(ID:string USER:string)*)"),
        ] {
            assert_eq!(sketch(&arguments(syntax)).replace("*?", "?*"), tree.replace("*?", "?*"), "{syntax}");
        }
    }

    #[test]
    fn the_syntax_of_every_command_can_be_parsed() {
        for command in Table::get().all() {
            for argument in arguments(command.spec.syntax) {
                assert!(
                    !argument.name.is_empty() && !argument.name.contains(['[', ']', '<', '>', '|']),
                    "{}",
                    command.full_name
                );
            }
        }
    }
}
