//! The types of values that parameters accept, and the errors for other values.

use crate::base::size::parse_size;

/// A type of value.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// `yes` or `no`.
    Switch,
    Integer {
        least: i64,
        most: i64,
    },
    /// Bytes, with or without a unit.
    Size {
        least: u64,
        most: u64,
    },
    /// Bytes, or a percentage of `maxmemory` such as `5%`.
    SizeOrShare,
    /// One of these words, in upper or lower case.
    Word(&'static [&'static str]),
    Text,
    /// A text that this function accepts. It returns the text as `CONFIG GET` shows it.
    Checked(fn(&str) -> Result<String, Refusal>),
}

/// A parsed value.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    Switch(bool),
    Integer(i64),
    Size(u64),
    Text(String),
}

/// The reason why a value is refused. If Redis refuses the value, too, the text is the same.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("argument must be 'yes' or 'no'")]
    NotYesOrNo,
    #[error("argument couldn't be parsed into an integer")]
    NotAnInteger,
    #[error("argument must be a memory value")]
    NotASize,
    #[error("argument must be a memory or percent value")]
    NotASizeOrShare,
    #[error("percentage argument must be less or equal to 100")]
    ShareTooLarge,
    #[error("argument must be between {least} and {most} inclusive")]
    Outside { least: String, most: String },
    #[error("argument(s) must be one of the following: {}", .0.join(", "))]
    NotOneOf(&'static [&'static str]),
    /// Any other reason.
    #[error("{0}")]
    Because(&'static str),
}

impl Kind {
    /// Parses a value.
    pub(super) fn parse(self, text: &str) -> Result<Value, Refusal> {
        match self {
            Kind::Switch => parse_switch(text).map(Value::Switch),
            Kind::Integer { least, most } => {
                let number = forebay_store::parse_integer(text.as_bytes()).ok_or(Refusal::NotAnInteger)?;
                within(number, least, most).map(Value::Integer)
            }
            Kind::Size { least, most } => {
                let bytes = parse_size(text).ok_or(Refusal::NotASize)?;
                within(bytes, least, most).map(Value::Size)
            }
            Kind::SizeOrShare => parse_size_or_share(text).map(Value::Text),
            Kind::Word(words) => words
                .iter()
                .find(|word| word.eq_ignore_ascii_case(text))
                .map(|word| Value::Text((*word).to_owned()))
                .ok_or(Refusal::NotOneOf(words)),
            Kind::Text => Ok(Value::Text(text.to_owned())),
            Kind::Checked(check) => check(text).map(Value::Text),
        }
    }
}

fn parse_switch(text: &str) -> Result<bool, Refusal> {
    match text {
        yes if yes.eq_ignore_ascii_case("yes") => Ok(true),
        no if no.eq_ignore_ascii_case("no") => Ok(false),
        _ => Err(Refusal::NotYesOrNo),
    }
}

fn parse_size_or_share(text: &str) -> Result<String, Refusal> {
    match text.strip_suffix('%') {
        None => parse_size(text).map(|bytes| bytes.to_string()).ok_or(Refusal::NotASizeOrShare),
        Some(share) => match share.parse::<u64>() {
            Ok(0..=100) => Ok(text.to_owned()),
            Ok(_) => Err(Refusal::ShareTooLarge),
            Err(_) => Err(Refusal::NotASizeOrShare),
        },
    }
}

fn within<T: PartialOrd + ToString>(number: T, least: T, most: T) -> Result<T, Refusal> {
    if number >= least && number <= most {
        Ok(number)
    } else {
        Err(Refusal::Outside { least: least.to_string(), most: most.to_string() })
    }
}

/// The value as `CONFIG GET` shows it.
impl std::fmt::Display for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Value::Switch(true) => f.write_str("yes"),
            Value::Switch(false) => f.write_str("no"),
            Value::Integer(number) => write!(f, "{number}"),
            Value::Size(bytes) => write!(f, "{bytes}"),
            Value::Text(text) => f.write_str(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERCENT: Kind = Kind::Integer { least: 0, most: 100 };

    fn refusal(kind: Kind, text: &str) -> String {
        kind.parse(text).expect_err(text).to_string()
    }

    #[test]
    fn values_are_shown_in_a_normal_form() {
        let size = Kind::Size { least: 0, most: u64::MAX };
        for (kind, text, shown) in [
            (Kind::Switch, "YES", "yes"),
            (PERCENT, "100", "100"),
            (size, "1kb", "1024"),
            (Kind::SizeOrShare, "1kb", "1024"),
            (Kind::SizeOrShare, "5%", "5%"),
            (Kind::Word(&["one", "two"]), "TWO", "two"),
            (Kind::Text, "As It Is", "As It Is"),
        ] {
            assert_eq!(kind.parse(text).expect(text).to_string(), shown);
        }
    }

    #[test]
    fn refusals_name_the_accepted_values() {
        assert_eq!(refusal(PERCENT, "101"), "argument must be between 0 and 100 inclusive");
        assert_eq!(refusal(PERCENT, "+1"), "argument couldn't be parsed into an integer");
        assert_eq!(refusal(Kind::SizeOrShare, "200%"), "percentage argument must be less or equal to 100");
        assert_eq!(refusal(Kind::SizeOrShare, "-1%"), "argument must be a memory or percent value");
        assert_eq!(refusal(Kind::Word(&["a", "b"]), "c"), "argument(s) must be one of the following: a, b");
    }
}
