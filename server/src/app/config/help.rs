//! The examples in the help, and the short help of `-h`, which fits on a screen.

use clap::{Arg, ArgAction, Command};

use super::command_line::command;

/// The help of the binary, or of one of its subcommands.
struct Page {
    command: &'static str,
    /// The line in the short list of subcommands. Without one, only `--help` lists the subcommand.
    summary: Option<&'static str>,
    examples: &'static [&'static str],
    /// The settings in the short help of the command and its subcommands, in order.
    settings: &'static [(&'static str, &'static str)],
}

const ORIGIN: (&str, &str) = ("origin", "The database: postgres://… or sqlite://FILE");
const POSTGRES_PORT: (&str, &str) = ("postgres-port", "A port for applications' SQL, such as 7432");
const TABLES: (&str, &str) = ("tables", "Tables to serve: all, or users,orders");
const GROUPS: (&str, &str) = ("groups", "A file with key patterns and their queries");
const PORT: (&str, &str) = ("port", "The port for Redis clients [default: 6379]");
const PORT_OFFSET: (&str, &str) = ("port-offset", "Move all ports by this number");
const JOIN: (&str, &str) = ("join", "A node of the cluster");
const NODE: (&str, &str) = ("node", "Any node [default: this machine's]");
const CONFIG: (&str, &str) = ("config", "A TOML file with settings");

/// The settings that most teams need. The manual's page of settings begins with them, too.
pub(super) const MAIN_SETTINGS: &[(&str, &str)] = &[
    ORIGIN,
    TABLES,
    GROUPS,
    POSTGRES_PORT,
    ("queries", "Cache the SQL queries of sidecars"),
    ("preset", "single-server: behave as one Redis server"),
    ("maxmemory", "The memory limit, such as 2gb"),
    ("bind", "The address to listen on [default: localhost]"),
    ("requirepass", "The password of clients"),
    ("cluster-secret", "The secret that all nodes share"),
    JOIN,
    ("bootstrap-expect", "The number of nodes that form a new cluster"),
];

const BINARY: Page = Page {
    command: "forebay",
    summary: None,
    examples: &[
        "forebay --origin postgres://db/shop --tables all  # then: GET users:42",
        "forebay --origin postgres://db/shop --postgres-port 7432",
    ],
    settings: MAIN_SETTINGS,
};

const PAGES: &[Page] = &[
    BINARY,
    Page { command: "node", ..BINARY },
    Page {
        command: "frontend",
        summary: None,
        examples: &["forebay frontend --join 127.0.0.1:8001 --port-offset 100"],
        settings: &[JOIN, ("discover", "A source of nodes, such as dns:NAME"), PORT, PORT_OFFSET, CONFIG],
    },
    Page {
        command: "sidecar",
        summary: Some("Run the Postgres port beside an application"),
        examples: &["forebay sidecar --origin postgres://db/shop --cache redis://cache"],
        settings: &[
            ("origin", "The database: postgres://HOST/DATABASE"),
            ("cache", "Nodes with --queries: redis://…"),
            POSTGRES_PORT,
            CONFIG,
        ],
    },
    Page {
        command: "check",
        summary: Some("Check the settings and queries against the database"),
        examples: &[
            "forebay check --origin postgres://db/shop --tables all",
            "forebay check --config forebay.toml --sql",
            "forebay check --from redis://old:6379",
        ],
        settings: &[ORIGIN, TABLES, GROUPS, CONFIG],
    },
    Page {
        command: "demo",
        summary: Some("Run three nodes in front of a sample database"),
        examples: &["forebay demo", "forebay demo --load --seconds 30"],
        settings: &[PORT, PORT_OFFSET],
    },
    Page {
        command: "cluster",
        summary: Some("Show a running cluster, and change its nodes"),
        examples: &["forebay cluster status", "forebay cluster drain 3 --node 10.0.0.5:8001"],
        settings: &[NODE, CONFIG],
    },
    Page {
        command: "queries",
        summary: Some("Show which of the applications' queries are cached"),
        examples: &["forebay queries", "forebay queries --all --node 10.0.0.5:8001"],
        settings: &[NODE, CONFIG],
    },
    Page {
        command: "groups",
        summary: Some("Show, replace or suggest groups"),
        examples: &[
            "forebay groups suggest --origin postgres://db/shop > groups.toml",
            "forebay groups apply groups.toml",
        ],
        settings: &[ORIGIN, TABLES, NODE, CONFIG],
    },
    Page {
        command: "feed",
        summary: None,
        examples: &["forebay feed list --origin postgres://db/shop"],
        settings: &[ORIGIN, CONFIG],
    },
    Page {
        command: "import",
        summary: None,
        examples: &[
            "forebay import backup-0001.rdb backup-0002.rdb",
            "forebay import rediss://old:6379 --follow --verify",
        ],
        settings: &[],
    },
    Page {
        command: "export",
        summary: None,
        examples: &["forebay export forebay.rdb --from redis://10.0.0.5:6379"],
        settings: &[],
    },
    Page { command: "backup", summary: None, examples: &["forebay backup shop.rdb"], settings: &[NODE, CONFIG] },
    Page {
        command: "restore",
        summary: None,
        examples: &["forebay restore shop.rdb --node 10.0.0.5:8001"],
        settings: &[NODE, CONFIG],
    },
    Page { command: "completions", summary: None, examples: &["source <(forebay completions bash)"], settings: &[] },
    Page { command: "manual", summary: None, examples: &["forebay manual ~/.local/share/man/man1"], settings: &[] },
];

/// Adds the examples at the end of `--help`, which is the part that stays on the screen.
pub(super) fn with_examples(command: Command) -> Command {
    let Some(page) = Page::of(&command) else { return command };
    let notes = command.get_after_help().map(|notes| format!("{notes}\n\n")).unwrap_or_default();
    command.after_help(notes + &page.examples()).mut_subcommands(with_examples)
}

/// The command line as `-h` describes it.
pub(super) fn short() -> Command {
    let help = Arg::new("help").short('h').long("help").action(ArgAction::HelpShort).global(true).hide(true);
    shorten(command(), &BINARY)
        .help_template("{before-help}{about}\n{usage-heading} forebay [COMMAND] [OPTIONS]\n\n{all-args}{after-help}")
        .disable_help_subcommand(true)
        .disable_version_flag(true)
        .disable_help_flag(true)
        .arg(help)
}

fn shorten(mut command: Command, parent: &Page) -> Command {
    let own = Page::of(&command);
    if let Some(page) = own {
        command = match page.summary {
            Some(summary) => command.about(summary),
            None => command.hide(true),
        };
        command = command.before_help(page.examples());
    }
    let page = own.unwrap_or(parent);
    command
        .after_help("--help lists all commands and settings.")
        .mut_args(|argument| page.shorten(argument))
        .mut_subcommands(|subcommand| shorten(subcommand, page))
}

impl Page {
    fn of(command: &Command) -> Option<&'static Page> {
        PAGES.iter().find(|page| page.command == command.get_name())
    }

    fn examples(&self) -> String {
        format!("Examples:\n  {}", self.examples.join("\n  "))
    }

    fn shorten(&self, argument: Arg) -> Arg {
        let is_setting = argument.get_help_heading().is_some();
        match self.settings.iter().position(|(name, _)| argument.get_id().as_str() == *name) {
            Some(at) => argument.help(self.settings[at].1).help_heading(None::<&str>).display_order(at),
            None => argument.hide(is_setting),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_subcommand_has_examples_that_parse() {
        for subcommand in command().get_subcommands() {
            for example in Page::of(subcommand).expect("the subcommand has a page").examples {
                let call = example.split(['#', '>', '(', ')']).find(|part| part.starts_with("forebay"));
                let words = call.expect("the example calls the binary").split_whitespace();
                assert!(command().try_get_matches_from(words).is_ok(), "{example}");
            }
        }
    }
}
