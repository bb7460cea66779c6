//! A Forebay binary with the environment and the arguments of its nodes.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;

#[derive(Clone, Debug)]
pub(crate) struct Program {
    /// Environment variables. Of two with the same name, the later one counts.
    pub(crate) variables: Vec<(String, String)>,
    binary: PathBuf,
    /// Arguments of `forebay node`.
    pub(crate) arguments: Vec<String>,
}

impl Program {
    pub(crate) fn new(binary: &Path, arguments: &[&str]) -> Program {
        let arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
        Program { variables: Vec::new(), binary: binary.to_owned(), arguments }
    }

    /// The binary with its environment and a subcommand, but without the arguments.
    pub(super) fn command(&self, subcommand: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command.envs(self.variables.iter().cloned()).args([subcommand, "--bind", "127.0.0.1"]);
        command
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
        Ok(Program { variables, binary, arguments: words.map(str::to_owned).collect() })
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.variables.iter().try_for_each(|(name, value)| write!(f, "{name}={value} "))?;
        write!(f, "{}", self.binary.display())?;
        self.arguments.iter().try_for_each(|argument| write!(f, " {argument}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_words_before_the_binary_are_variables() {
        let program: Program = "A=1 B=x=y /dev/null --copies=2".parse().unwrap();
        assert_eq!(program.variables, [("A".into(), "1".into()), ("B".into(), "x=y".into())]);
        assert_eq!(program.binary, Path::new("/dev/null"));
        assert_eq!(program.arguments, ["--copies=2"]);
    }
}
