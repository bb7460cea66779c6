//! The command table. Its rows are the [`Spec`]s of all command families (`string.rs`, `hash.rs`
//! …).

pub(crate) mod help;
#[cfg(test)]
mod manual;
pub(crate) mod names;
pub(crate) mod syntax;

use std::sync::LazyLock;

use forebay_resp::Args;

use super::FAMILIES;
use crate::base::error::CommandError;
use crate::command::call::command::Command;
use crate::command::call::spec::{Flags, Run, Spec};
use names::NameIndex;

/// The error for an unknown command quotes at most this many bytes of the name, and as many of all
/// arguments together. Redis has the same limits.
const SHOWN_OF_UNKNOWN: usize = 128;

/// All commands.
pub struct Table {
    /// In the order of the families.
    commands: Vec<Command>,
    by_name: NameIndex,
    /// The full names, by id.
    names: Vec<&'static str>,
}

static TABLE: LazyLock<Table> = LazyLock::new(Table::build);

impl Table {
    /// The command table. A process has one.
    pub fn get() -> &'static Table {
        &TABLE
    }

    fn build() -> Table {
        let mut numbering = Numbering::default();
        let commands: Vec<_> =
            FAMILIES.iter().flat_map(|family| family.iter()).map(|spec| numbering.number(spec, None)).collect();
        let by_name = NameIndex::new(&commands.iter().map(|command| command.spec.name).collect::<Vec<_>>());
        Table { commands, by_name, names: numbering.names }
    }

    /// The number of commands and subcommands, for tables that are indexed by [`Command::id`].
    pub fn size(&self) -> usize {
        self.names.len()
    }

    /// The full name of the command with this id.
    pub fn name_of(&self, id: usize) -> &'static str {
        self.names[id]
    }

    /// The top-level commands, in the order of the families.
    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        self.commands.iter()
    }

    /// The top-level commands that clients may call.
    pub fn public_commands(&self) -> impl Iterator<Item = &Command> {
        self.commands().filter(|command| !command.is_internal())
    }

    /// All commands and subcommands, in the order of their ids. A container comes before its
    /// subcommands.
    pub fn all(&self) -> impl Iterator<Item = &Command> {
        self.commands().flat_map(|command| std::iter::once(command).chain(&command.subcommands))
    }

    /// For each id, true if `names` has the command or its container. Empty if `names` is.
    pub fn marked(&self, names: &[&str]) -> Box<[bool]> {
        let is_named = |name: &str| {
            names.contains(&name) || name.split_once('|').is_some_and(|(container, _)| names.contains(&container))
        };
        self.names.iter().filter(|_| !names.is_empty()).map(|name| is_named(name)).collect()
    }

    /// The top-level command of this name, in upper or lower case.
    #[inline(always)]
    pub fn by_name(&self, name: &[u8]) -> Option<&Command> {
        self.by_name.find(name).map(|row| &self.commands[row])
    }

    /// Like [`Table::resolve`], but only for commands without subcommands. Returns `None` for
    /// others, and if the request does not resolve.
    #[inline(always)]
    pub fn resolve_plain(&self, args: Args<'_>) -> Option<&Command> {
        self.by_name(args.name()).filter(|command| !command.is_container && command.spec.accepts(args.len()))
    }

    /// The command or subcommand that a request calls.
    ///
    /// # Errors
    /// When the name or subcommand is unknown, or the number of arguments is wrong.
    #[inline]
    pub fn resolve(&self, args: Args<'_>) -> Result<&Command, Unresolved<'_>> {
        let command = self.named(args)?;
        if command.spec.accepts(args.len()) && !matches!(command.spec.run, Run::Subcommand) {
            Ok(command)
        } else {
            Err(Unresolved { error: CommandError::Arity(command.full_name), command: Some(command) })
        }
    }

    /// The command or subcommand that a request names, with any number of arguments.
    ///
    /// # Errors
    /// When the name or subcommand is unknown.
    #[inline]
    pub fn named(&self, args: Args<'_>) -> Result<&Command, Unresolved<'_>> {
        let nameless = |error| Unresolved { error, command: None };
        let command = self.by_name(&args[0]).ok_or_else(|| nameless(unknown(args)))?;
        if command.subcommands.is_empty() || args.len() == 1 {
            Ok(command)
        } else {
            subcommand(command, &args[1]).map_err(nameless)
        }
    }

    /// The command or subcommand of this full name (`get`, `client|kill`), in upper or lower case.
    pub fn by_full_name(&self, name: &[u8]) -> Option<&Command> {
        let mut words = name.split(|&byte| byte == b'|');
        let command = self.by_name(words.next()?)?;
        match (words.next(), words.next()) {
            (None, _) => Some(command),
            (Some(word), None) => subcommand(command, word).ok(),
            (Some(_), Some(_)) => None,
        }
    }
}

/// Assigns the ids.
#[derive(Default)]
struct Numbering {
    names: Vec<&'static str>,
}

impl Numbering {
    fn number(&mut self, spec: &'static Spec, container: Option<&Spec>) -> Command {
        let full_name: &'static str = match container {
            None => spec.name,
            Some(container) => format!("{}|{}", container.name, spec.name).leak(),
        };
        let id = self.names.len();
        self.names.push(full_name);
        let subcommands = spec.subcommands.iter().map(|sub| self.number(sub, Some(spec))).collect();
        let is_container = !spec.subcommands.is_empty();
        Command {
            spec,
            id,
            full_name,
            has_one_key: spec.has_one_key(),
            reads_replicas: spec.reads_replicas(),
            may_hide_rows: spec.may_hide_rows(),
            keeps_caching: container.unwrap_or(spec).flags.contains(Flags::KEEPS_CACHING),
            subcommands,
            is_container,
        }
    }
}

/// The reason why a request does not resolve to a command.
#[derive(Debug)]
pub struct Unresolved<'t> {
    pub error: CommandError,
    /// The command, if only the number of arguments is wrong.
    pub command: Option<&'t Command>,
}

fn subcommand<'c>(container: &'c Command, name: &[u8]) -> Result<&'c Command, CommandError> {
    container
        .subcommands
        .iter()
        .find(|sub| sub.spec.name.as_bytes().eq_ignore_ascii_case(name))
        .ok_or_else(|| CommandError::UnknownSubcommand { container: container.spec.name, subcommand: shown(name) })
}

/// The start of a text, up to the first zero byte, because Redis does not show more.
fn start_of(text: &[u8], most: usize) -> &[u8] {
    let text = text.split(|&byte| byte == 0).next().unwrap_or_default();
    &text[..text.len().min(most)]
}

fn shown(text: &[u8]) -> String {
    String::from_utf8_lossy(start_of(text, SHOWN_OF_UNKNOWN)).into_owned()
}

fn unknown(args: Args<'_>) -> CommandError {
    let name = start_of(&args[0], SHOWN_OF_UNKNOWN);
    let mut message = [b"'", name, b"', with args beginning with: "].concat();
    let mut room = SHOWN_OF_UNKNOWN;
    for arg in args.iter().skip(1) {
        if room == 0 {
            break;
        }
        let part = start_of(arg, room);
        room = room.saturating_sub(part.len() + 3);
        message.extend_from_slice(&[b"'", part, b"' "].concat());
    }
    CommandError::UnknownCommand(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::call::spec::{Find, Load};

    #[test]
    fn names_are_lower_case_and_can_be_found() {
        for command in Table::get().commands() {
            let name = command.spec.name;
            assert_eq!(name, name.to_lowercase());
            assert!(Table::get().by_name(name.to_uppercase().as_bytes()).is_some(), "{name}");
        }
    }

    /// A new command joins this list only if its reply depends on nothing but its keys.
    #[test]
    fn replicas_answer_only_these_commands() {
        const LISTED: &str = "bitcount bitfield_ro bitpos exists expiretime forebay.rows geodist geohash geopos \
                              georadius_ro georadiusbymember_ro geosearch get getbit getrange hexists hexpiretime hget hgetall \
                              hlen hmget hpexpiretime hstrlen json.get json.mget json.type lindex llen lpos lrange \
                              mget pexpiretime scard sismember smembers smismember strlen substr type xlen xrange \
                              xrevrange zcard zcount zlexcount zmscore zrange zrangebylex zrangebyscore zrank \
                              zrevrange zrevrangebylex zrevrangebyscore zrevrank zscore";
        let mut names = Vec::from_iter(Table::get().commands().filter(|it| it.reads_replicas).map(|it| it.full_name));
        names.sort_unstable();
        assert_eq!(names.join(" "), LISTED);
    }

    /// A node repeats an invalidation when its target is declared down. If it could not, a hanging
    /// node would delay all later invalidations.
    #[test]
    fn invalidations_can_be_repeated_and_transactions_cannot() {
        let can_repeat = |name: &str| Table::get().by_name(name.as_bytes()).expect("it exists").can_repeat();
        assert!(["forebay.changed", "forebay.scan", "get"].into_iter().all(can_repeat));
        assert!(!["forebay.exec", "forebay.exec_shrink", "forebay.take", "incr"].into_iter().any(can_repeat));
    }

    #[test]
    fn rows_are_complete_and_consistent() {
        fn check(command: &Command) {
            let spec = command.spec;
            assert!(!spec.summary.is_empty(), "{} has no summary", command.full_name);
            assert!(
                !matches!(spec.run, Run::Subcommand) || !spec.subcommands.is_empty(),
                "{} has neither a handler nor subcommands",
                command.full_name
            );
            if matches!(spec.run, Run::Keys(_)) {
                assert!(!spec.keys.is_empty(), "{} runs on keys but declares none", command.full_name);
            }
            for keys in spec.keys {
                assert!(
                    matches!(keys.find, Find::Range { step: 1.., .. } | Find::Count { step: 1.., .. }),
                    "{} has a step of 0",
                    command.full_name
                );
            }
            assert!(!spec.flags.contains(Flags::WRITE | Flags::READONLY), "{}", command.full_name);
            assert!(
                !matches!(spec.load, Load::Before | Load::BeforeWhen(_)) || command.has_one_key,
                "{} may change one key before it finds that another must be loaded",
                command.full_name
            );
            command.subcommands.iter().for_each(check);
        }
        Table::get().commands().for_each(check);
    }
}
