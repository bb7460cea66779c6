//! Generates the manual page `docs/commands.md` from the command table. A test fails if the
//! page is outdated.

use super::Table;
use crate::command::call::command::Command;
use crate::command::call::spec::{Find, Flags, KeySpec, Load, Spec};

/// The beginning of the page, up to the lists of [`load_facts`].
const INTRODUCTION: &str = "\
<!-- Generated from the command table. To change it, edit the table, and run
     FOREBAY_WRITE_DOCS=1 make test ONLY=commands_page -->

# Commands

Any Redis client can call these commands. Each section lists the commands that behave as in Redis, and then has a table
of those that differ. The model is Redis 7.2, or the later release that has introduced the command.
`COMMAND DOCS` describes every command, and commands with subcommands have `HELP`, as in `CLIENT HELP`.

**Syntax.** Words in capitals are typed as they are, and other words stand for values. `[…]` is optional, `|` separates
alternatives, `<…>` encloses them, and `...` repeats the part before it.

## Keys of groups

A [group](groups.md) defines keys that are loaded from the database. If such a key is not in the cache, a command loads it
before it runs, with these exceptions:
";

const IN_A_CLUSTER: &str = "
## In a cluster

At port 6379, a client can send a command to any node, which forwards it to the owner of the key. At port 6380, the node
replies `MOVED` instead. See [clusters](cluster.md#two-ports-for-clients).
";

/// A table of the page.
struct Section {
    title: &'static str,
    /// Text above the table.
    introduction: &'static str,
    /// Redis' documentation group ([`Spec::group`]). `None` for Forebay's own commands.
    group: Option<&'static str>,
}

const HASHES: &str = "Each field can have a TTL of its own, as in Redis 8. See [expiry of hash fields](data-types.md#expiry-of-hash-fields).";

const LISTS: &str = "Clients that wait for an element are served in the order in which they began to wait, even if they use \
                     different nodes.";

const HYPERLOGLOG: &str = "A HyperLogLog is a string of at most 12 KB with the same bytes as in Redis. It estimates the number of \
                           distinct elements with a standard error of 0.81%.";

const GEO: &str = "These commands use sorted sets whose scores encode places. With `COUNT`, members at exactly the same \
                   distance may come in another order than in Redis.";

const JSON: &str = "These commands read any string that holds JSON, such as a value of a `json` group. See [parts of JSON \
                    values](data-types.md#parts-of-json-values). There are no other commands of Redis' modules.";

const TRANSACTIONS: &str = "In a cluster of several nodes, all keys of a transaction must be in the same slot. Give their names a \
                            common part in braces, as in `{cart:7}:items` and `{cart:7}:total`. With [`--placement \
                            together`](cluster.md#one-redis-server-with-replicas), any keys can be used. A transaction cannot \
                            change keys that a group [writes](writes.md) to the SQL database.";

const SECTIONS: &[Section] = &[
    Section {
        title: "Keys",
        introduction: "These commands work with values of any type. The TTL of a key is the time until it expires. It applies \
                       to the cache only: when a key of a group has expired, the next read loads it again.",
        group: Some("generic"),
    },
    Section { title: "Strings", introduction: "", group: Some("string") },
    Section { title: "Hashes", introduction: HASHES, group: Some("hash") },
    Section { title: "Lists", introduction: LISTS, group: Some("list") },
    Section { title: "Sets", introduction: "", group: Some("set") },
    Section { title: "Sorted sets", introduction: "", group: Some("sorted-set") },
    Section { title: "Streams", introduction: "See [streams](data-types.md#streams).", group: Some("stream") },
    Section { title: "Bitmaps", introduction: "", group: Some("bitmap") },
    Section { title: "HyperLogLog", introduction: HYPERLOGLOG, group: Some("hyperloglog") },
    Section { title: "Geo", introduction: GEO, group: Some("geo") },
    Section { title: "JSON", introduction: JSON, group: Some("json") },
    Section { title: "Transactions", introduction: TRANSACTIONS, group: Some("transactions") },
    Section { title: "Forebay", introduction: "Redis does not have these commands.", group: None },
    Section { title: "Connections", introduction: "", group: Some("connection") },
    Section { title: "Pub/sub", introduction: "See [pub/sub](pubsub.md).", group: Some("pubsub") },
    Section { title: "Server", introduction: "", group: Some("server") },
    Section {
        title: "Cluster",
        introduction: "Cluster-aware clients use these commands to find the owner of each key.",
        group: Some("cluster"),
    },
    Section { title: "Scripting", introduction: "See [scripts and functions](scripts.md).", group: Some("scripting") },
];

/// The whole page.
fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    page += &load_facts();
    page += IN_A_CLUSTER;
    page += &cluster_facts();
    for section in SECTIONS {
        page += &section.text();
    }
    page
}

fn load_facts() -> String {
    format!(
        "
- These commands load the key only if their options depend on its value, as in `SET key value NX`: {}.
- These commands never load it: {}.
",
        names(|spec| matches!(spec.load, Load::BeforeWhen(_) | Load::AllBeforeWhen(_))),
        names(|spec| !spec.keys.is_empty() && matches!(spec.load, Load::Never)),
    )
}

/// Lists the commands that can run on several nodes, and those that need all their keys on one.
fn cluster_facts() -> String {
    format!(
        "
- The keys of these commands can have different owners, and each owner runs the command for its own keys: {}. At \
         port 6380, all keys must have the same owner.
- All keys of these commands must have the same owner: {}. Keys with the same hash tag always have the same owner, \
         for example `{{user:7}}:name` and `{{user:7}}:visits`. With [`--placement \
         together`](cluster.md#one-redis-server-with-replicas), all keys have the same owner.
- These commands cover the keys of all nodes at port 6379, and only those of the connected node at port 6380: {}.
- Commands about a server and its connections, such as `CONFIG`, `INFO` and `CLIENT LIST`, concern only the node that \
         the client is connected to. With the preset, some [reach all processes](cluster.md#clients-of-all-processes).
",
        names(|spec| spec.split.is_some()),
        names(|spec| spec.split.is_none() && has_several_keys(spec)),
        names(|spec| spec.everywhere.is_some()),
    )
}

fn names(selects: fn(&Spec) -> bool) -> String {
    listed(commands().into_iter().filter(|command| selects(command.spec)))
}

fn listed(commands: impl IntoIterator<Item = &'static Command>) -> String {
    Vec::from_iter(commands.into_iter().map(|command| format!("`{}`", name_of(command)))).join(", ")
}

/// All commands and subcommands, in alphabetical order.
fn commands() -> Vec<&'static Command> {
    let with_subcommands = |command: &'static Command| std::iter::once(command).chain(command.subcommands.iter());
    let mut commands: Vec<_> = Table::get().public_commands().flat_map(with_subcommands).collect();
    commands.sort_by_key(|command| name_of(command));
    commands
}

fn name_of(command: &Command) -> String {
    command.full_name.to_uppercase().replace('|', " ")
}

fn has_several_keys(spec: &Spec) -> bool {
    let is_series = |keys: &KeySpec| !matches!(keys.find, Find::Range { last: 0, .. });
    spec.keys.len() > 1 || spec.keys.iter().any(is_series)
}

impl Section {
    fn text(&self) -> String {
        let commands = commands().into_iter().filter(|command| self.has(parent_of(command)) && is_listed(command));
        let (described, as_in_redis): (Vec<_>, Vec<_>) = commands.partition(|command| needs_row(command));
        let mut text = format!("\n## {}\n", self.title);
        if !self.introduction.is_empty() {
            text += &format!("\n{}\n", self.introduction);
        }
        if !as_in_redis.is_empty() {
            text += &format!("\nAs in Redis: {}.\n", listed(as_in_redis));
        }
        if !described.is_empty() {
            let has_differences = described.iter().any(|command| !command.spec.differs.is_empty());
            let (heading, rule) = if has_differences { (" Differences from Redis |", "---|") } else { ("", "") };
            text += &format!("\n| Command | Description |{heading}\n|---|---|{rule}\n");
            text.extend(described.into_iter().map(|command| row(command, has_differences)));
        }
        text
    }

    fn has(&self, command: &Command) -> bool {
        match self.group {
            None => is_own(command),
            Some(group) => command.spec.group == group && !is_own(command),
        }
    }
}

/// True if Redis does not have the command.
fn is_own(command: &Command) -> bool {
    command.full_name.starts_with("forebay.")
}

fn is_listed(command: &Command) -> bool {
    let is_help = command.is_subcommand() && command.spec.name == "help";
    !is_help && !matches!(command.spec.run, crate::command::call::spec::Run::Subcommand)
}

fn parent_of(command: &Command) -> &'static Command {
    let name = command.full_name.split('|').next();
    Table::get().public_commands().find(|parent| Some(parent.full_name) == name).expect("a public command")
}

/// Redis has the JSON commands only in a module.
fn needs_row(command: &Command) -> bool {
    let spec = command.spec;
    is_own(command) || spec.group == "json" || !spec.differs.is_empty() || spec.flags.contains(Flags::PROTECTED)
}

fn row(command: &Command, has_differences: bool) -> String {
    let spec = command.spec;
    // A bar would end the cell, even within code.
    let syntax = format!("{} {}", name_of(command), spec.syntax.replace('|', "\\|"));
    let note = if spec.flags.contains(Flags::PROTECTED) { " Needs `--enable-debug-command`." } else { "" };
    let differences = if has_differences { format!(" {} |", spec.differs) } else { String::new() };
    format!("| `{}` | {}{note} |{differences}\n", syntax.trim_end(), spec.summary)
}

#[test]
fn the_commands_page_agrees_with_the_command_table() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/commands.md");
    let page = page();
    if std::env::var("FOREBAY_WRITE_DOCS").is_ok_and(|value| value == "1") {
        std::fs::write(path, &page).expect("docs/commands.md can be written");
    }
    let written = std::fs::read_to_string(path).unwrap_or_default();
    assert!(written == page, "docs/commands.md is outdated: run this test again with FOREBAY_WRITE_DOCS=1");
}

#[test]
fn the_commands_page_has_every_command() {
    for command in Table::get().public_commands() {
        let sections = SECTIONS.iter().filter(|section| section.has(command)).count();
        assert_eq!(sections, 1, "{}", command.full_name);
    }
}
