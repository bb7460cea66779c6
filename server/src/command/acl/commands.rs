//! The rules about commands: `+get`, `-@dangerous`, `+config|get` and `+select|0`.

use super::rules::RuleError;
use crate::command::call::command::Command;
use crate::command::call::spec::{Categories, Spec};
use crate::command::server::introspection::describe::category;
use crate::command::table::Table;
use crate::redis::users::user::CommandRules;

/// Commands and categories of Redis, Valkey and ElastiCache that Forebay may lack. Rules may name
/// them, so that access strings work as they are. Other unknown names are probably mistyped.
const FOREIGN: &str = "@bloom @search bgrewriteaof bgsave commandlog failover lastsave migrate module pfdebug \
    pfselftest psync replconf replicaof restore-asking save slaveof sync client|import-source cluster|addslots \
    cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports cluster|delslots cluster|delslotsrange \
    cluster|failover cluster|flushslots cluster|forget cluster|links cluster|meet cluster|replicate cluster|reset \
    cluster|saveconfig cluster|set-config-epoch cluster|setslot cluster|slot-stats script|debug script|show";

/// The prefixes of the commands of ElastiCache's modules.
const MODULES: [&str; 3] = ["json.", "bf.", "ft."];

/// Applies a rule in lower case, which begins with its sign. With `takes_any_name`, a rule about an
/// unknown name is kept without effect.
pub(super) fn apply(own: &mut CommandRules, rule: &str, takes_any_name: bool) -> Result<(), RuleError> {
    let (allows, name) = (rule.starts_with('+'), &rule[1..]);
    if name == "@all" {
        *own = CommandRules { begins_with_all: allows, ..CommandRules::default() };
        return Ok(());
    }
    own.allowed.resize(Table::get().size(), own.begins_with_all);
    own.allowed_to_readers.resize(Table::get().size(), own.begins_with_all);
    for command in named(name, Spec::acl_categories_for_readers).unwrap_or_default() {
        own.allowed_to_readers[command.id] = allows;
    }
    match named(name, Spec::acl_categories) {
        Some(commands) => {
            for command in commands {
                own.allowed[command.id] = allows;
                own.first_arguments.retain(|(id, _)| *id != command.id);
            }
        }
        None if is_foreign(name) => {}
        None => match first_argument(name).filter(|_| allows) {
            Some(first) => allow_first_argument(own, first?),
            None if takes_any_name => {}
            None => return Err(RuleError::Unknown),
        },
    }
    // This rule has replaced the effect of earlier ones for the same name, and for its subcommands.
    let is_replaced = |old: &str| old.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'));
    own.rules.retain(|old| !is_replaced(&old[1..]));
    own.rules.push(rule.to_owned());
    Ok(())
}

/// The commands of a category, with their containers. `None` for an unknown category.
pub(super) fn of_category(name: &[u8], categories_of: fn(&Spec) -> Categories) -> Option<Vec<&'static Command>> {
    let public = Table::get().all().filter(|command| !command.is_internal());
    if name.eq_ignore_ascii_case(b"json") {
        return Some(public.filter(|command| command.full_name.starts_with(MODULES[0])).collect());
    }
    let category = category(name)?;
    Some(public.filter(|command| categories_of(command.spec).contains(category)).collect())
}

/// The commands of a category, or a command with its subcommands.
fn named(name: &str, categories_of: fn(&Spec) -> Categories) -> Option<Vec<&'static Command>> {
    match name.strip_prefix('@') {
        Some(category) => of_category(category.as_bytes(), categories_of),
        None => find(name).map(|command| std::iter::once(command).chain(&command.subcommands).collect()),
    }
}

fn find(name: &str) -> Option<&'static Command> {
    Table::get().by_full_name(name.as_bytes()).filter(|command| !command.is_internal())
}

fn is_foreign(name: &str) -> bool {
    let container = name.split_once('|').map_or(name, |(container, _)| container);
    let is_listed = FOREIGN.split(' ').any(|known| known == name || known == container);
    is_listed || MODULES.iter().any(|prefix| name.starts_with(prefix))
}

/// The command and the argument of a name such as `select|0`. `None` for any other name.
fn first_argument(name: &str) -> Option<Result<(usize, String), RuleError>> {
    let (command, argument) = name.rsplit_once('|')?;
    match find(command)? {
        command if command.is_subcommand() => Some(Err(RuleError::ArgumentOfSubcommand)),
        _ if argument.is_empty() => Some(Err(RuleError::Syntax)),
        command => command.subcommands.is_empty().then(|| Ok((command.id, argument.to_owned()))),
    }
}

fn allow_first_argument(own: &mut CommandRules, first: (usize, String)) {
    own.first_arguments.retain(|known| *known != first);
    own.first_arguments.push(first);
}
