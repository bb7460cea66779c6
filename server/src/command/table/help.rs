//! Replies to HELP, such as `CLIENT HELP`. The lines come from the command table. `DEBUG HELP` has
//! a list of its own, because the table lacks the subcommands of DEBUG.

use super::Table;
use crate::base::error::CommandError;
use crate::command::call::spec::{Categories, Flags, Spec};
use crate::command::call::{Call, Flow};

/// The row of the command table for the subcommand HELP.
pub(crate) const fn row(categories: Categories, group: &'static str, since: &'static str) -> Spec {
    Spec::new("help", 2, Flags::LOADING.union(Flags::STALE).union(Flags::IN_SCRIPTS), categories).on_node(help).docs(
        group,
        since,
        "O(1)",
        "Lists the subcommands.",
        "",
    )
}

/// Writes a line for the container, and two lines for each subcommand: its syntax and its summary.
fn help(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let container = Table::get().by_name(call.arg(0)).map(|container| container.spec);
    let (name, subcommands) = container.map_or(("", &[][..]), |spec| (spec.name, spec.subcommands));
    call.reply.array(1 + 2 * subcommands.len());
    head(call, name);
    for subcommand in subcommands {
        call.reply.simple(format!("{} {}", subcommand.name.to_uppercase(), subcommand.syntax).trim_end());
        call.reply.simple(&format!("    {}", subcommand.summary));
    }
    Ok(Flow::Continue)
}

/// Writes the HELP of subcommands that are not in the command table. `subcommands` has the syntax
/// and the summary of each.
pub(crate) fn list(call: &mut Call<'_>, subcommands: &[(&str, &str)]) -> Result<Flow, CommandError> {
    let lines: usize = subcommands.iter().map(|(_, summary)| 1 + summary.lines().count()).sum();
    call.reply.array(1 + lines);
    head(call, &call.text(0));
    for (usage, summary) in subcommands {
        call.reply.simple(usage);
        for line in summary.lines() {
            call.reply.simple(&format!("    {line}"));
        }
    }
    Ok(Flow::Continue)
}

fn head(call: &mut Call<'_>, name: &str) {
    call.reply.simple(&format!("{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", name.to_uppercase()));
}
