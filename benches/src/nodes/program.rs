//! A Forebay binary with the environment and the arguments of its nodes.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use forebay_redis_tests::server::ForebayOptions;

#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) binary: PathBuf,
    pub(crate) options: ForebayOptions,
}

impl Program {
    pub(crate) fn new(binary: &Path, arguments: &[&str]) -> Program {
        Program { binary: binary.to_owned(), options: ForebayOptions::with(arguments) }
    }
}

/// Parses `NAME=VALUE… BINARY ARGUMENT…`. Spaces separate the words, and there is no quoting.
impl FromStr for Program {
    type Err = String;

    fn from_str(line: &str) -> Result<Program, String> {
        let mut words = line.split_whitespace().peekable();
        let mut variables = Vec::new();
        while let Some((name, value)) = words.peek().and_then(|word| word.split_once('=')) {
            variables.push((name.to_owned(), value.to_owned()));
            words.next();
        }
        let binary = words.next().ok_or("it names no binary")?;
        // Each node runs in its own directory, so the path must be absolute.
        let binary = Path::new(binary).canonicalize().map_err(|error| format!("{binary}: {error}"))?;
        Ok(Program {
            binary,
            options: ForebayOptions { env: variables, ..ForebayOptions::with(&Vec::from_iter(words)) },
        })
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.options.env.iter().try_for_each(|(name, value)| write!(f, "{name}={value} "))?;
        write!(f, "{}", self.binary.display())?;
        self.options.args.iter().try_for_each(|argument| write!(f, " {argument}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_words_before_the_binary_are_variables() {
        let program: Program = "A=1 B=x=y /dev/null --copies=2".parse().unwrap();
        assert_eq!(program.options.env, [("A".into(), "1".into()), ("B".into(), "x=y".into())]);
        assert_eq!(program.binary, Path::new("/dev/null"));
        assert_eq!(program.options.args, ["--copies=2"]);
    }
}
