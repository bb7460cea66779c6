//! The configuration as a whole: the order of the sources, and the errors that are reported.

mod manual;

use std::ffi::OsString;
use std::io::Write;

use forebay_origin::{KafkaLogin, KafkaTls, KafkaToken};

use super::*;

fn read(arguments: &[&str], environment: &[(&str, &str)]) -> Result<Invocation, ConfigError> {
    let arguments = std::iter::once("forebay").chain(arguments.iter().copied()).map(OsString::from);
    let look_up = |name: &str| environment.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into());
    Invocation::read(arguments, &look_up)
}

pub(super) fn config(arguments: &[&str], environment: &[(&str, &str)]) -> Config {
    read(arguments, environment).expect("a valid configuration").config
}

pub(super) fn diagnostics(arguments: &[&str], environment: &[(&str, &str)]) -> Vec<String> {
    match read(arguments, environment) {
        Err(ConfigError::Diagnostics(diagnostics)) => diagnostics.iter().map(ToString::to_string).collect(),
        other => panic!("faults were expected, not {other:?}"),
    }
}

pub(super) fn file(text: &str) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    file.write_all(text.as_bytes()).expect("written");
    file
}

pub(super) fn path(file: &tempfile::NamedTempFile) -> &str {
    file.path().to_str().expect("a path in UTF-8")
}

#[test]
fn every_default_is_valid() {
    let config = config(&[], &[]);
    assert_eq!((config.listeners.port, config.listeners.direct_port), (6379, Some(6380)));
    assert_eq!((config.listeners.http_port, config.listeners.metrics_port), (Some(9999), Some(2112)));
    assert_eq!(config.grace, Duration::from_secs(30));
    assert_eq!(config.maxmemory_policy, None);
    assert_eq!(config.maxclients, 10_000);
    assert!(config.origin.is_none() && config.requirepass.is_none());
}

#[test]
fn an_origin_has_the_defaults_of_the_origin_crate() {
    let config = config(&["--origin", "sqlite://x"], &[]).origin.expect("an origin");
    let default = OriginConfig::new("sqlite://x");
    assert_eq!(format!("{config:?}"), format!("{default:?}"));
}

#[test]
fn a_flag_overrides_the_environment_which_overrides_the_file() {
    let file = file("port = 1\nhttp_port = 1\nmetrics_port = 1\n");
    let environment = [("FOREBAY_CONFIG", path(&file)), ("FOREBAY_PORT", "2"), ("FOREBAY_HTTP_PORT", "2")];
    let listeners = config(&["--port", "3"], &environment).listeners;
    assert_eq!(
        (listeners.port, listeners.http_port, listeners.metrics_port, listeners.direct_port),
        (3, Some(2), Some(1), Some(6380))
    );
}

#[test]
fn an_empty_variable_counts_as_unset() {
    let config = config(&[], &[("FOREBAY_PORT", ""), ("FOREBAY_REQUIREPASS", "")]);
    assert_eq!(config.listeners.port, 6379);
    assert!(config.requirepass.is_none());
}

#[test]
fn the_values_of_a_repeated_setting_come_from_one_source() {
    let file = file("origin = \"sqlite://a\"\norigin_replica = [\"sqlite://b\", \"sqlite://c\"]\n");
    let replicas = |arguments: &[&str], environment: &[(&str, &str)]| {
        let arguments: Vec<_> = ["--config", path(&file)].iter().chain(arguments).copied().collect();
        config(&arguments, environment).origin.expect("an origin").replicas
    };
    assert_eq!(replicas(&[], &[]), ["sqlite://b", "sqlite://c"]);
    assert_eq!(replicas(&[], &[("FOREBAY_ORIGIN_REPLICA", "sqlite://d sqlite://e")]), ["sqlite://d", "sqlite://e"]);
    assert_eq!(replicas(&["--origin-replica", "sqlite://f"], &[("FOREBAY_ORIGIN_REPLICA", "x")]), ["sqlite://f"]);
}

#[test]
fn an_export_reads_the_settings_of_the_local_node_unless_it_names_a_node_or_one_is_invalid() {
    let local = [("FOREBAY_PORT_OFFSET", "10"), ("FOREBAY_REQUIREPASS", "secret"), ("FOREBAY_BIND", "0.0.0.0")];
    let way = |arguments: &[&str], environment| {
        let config = config(&[&["export", "keys.rdb"], arguments].concat(), environment);
        (config.listeners.port, config.requirepass.is_some(), config.warnings.len())
    };
    assert_eq!(way(&[], &local), (6389, true, 0));
    assert_eq!(way(&["--from", "redis://other"], &local), (6379, false, 0));
    assert_eq!(way(&[], &[local[1], ("FOREBAY_PORT", "tcp://10.0.0.1:6379")]), (6379, false, 1));
}

#[test]
fn a_url_names_its_file_only_if_it_comes_from_there() {
    let file = file("postgres://ann:secret@db/shop\n");
    let url = |arguments: &[&str]| config(arguments, &[("FOREBAY_ORIGIN_FILE", path(&file))]).origin.unwrap().url;
    assert_eq!(url(&[]), format!("postgres://ann:secret@db/shop?url_file={}", path(&file)));
    assert_eq!(url(&["--origin", "postgres://ann:other@db/shop"]), "postgres://ann:other@db/shop");
}

#[test]
fn the_password_file_applies_to_the_origin_and_the_feed_origin_of_each_command() {
    let urls = ["--origin", "postgres://ann@pooler", "--feed-origin", "postgres://ann@db"];
    for command in [&["node"][..], &["check"], &["groups", "suggest"]] {
        let origin = config(&[command, &urls].concat(), &[("FOREBAY_ORIGIN_PASSWORD_FILE", "/token")]).origin.unwrap();
        assert_eq!(origin.url, "postgres://ann@pooler?password_file=/token");
        assert_eq!(origin.feed_origin.as_deref(), Some("postgres://ann@db?password_file=/token"));
    }
    assert!(diagnostics(&urls[2..], &[])[0].contains("give --origin"));
}

#[test]
fn all_diagnostics_are_reported_at_once_with_their_places() {
    let file = file("prot = 1\nmaxmemory = \"5 apples\"\n[[group]]\nname = \"a\"\nkey = \"a:{id}\"\nas = \"json\"\n");
    let found = diagnostics(&["--config", path(&file), "--port", "x"], &[("FOREBAY_GRACE", "soon")]);
    let starts = [
        format!("{}:1:1: error: prot: there is no such setting", path(&file)),
        format!("{}:3:1: error: group \"a\".load: it is missing", path(&file)),
        "error: --port: `x` is not a port".to_owned(),
        format!("{}:2:13: error: maxmemory: `5 apples` is not a size", path(&file)),
        "error: FOREBAY_GRACE: `soon` is not a duration".to_owned(),
    ];
    assert_eq!(found.len(), starts.len(), "{found:#?}");
    for start in &starts {
        assert!(found.iter().any(|diagnostic| diagnostic.starts_with(start)), "{start} in {found:#?}");
    }
}

#[test]
fn a_misspelt_key_gets_the_nearest_one_as_a_hint() {
    let file = file("http-port = 1\n");
    assert!(diagnostics(&["--config", path(&file)], &[])[0].ends_with("did you mean `http_port`?"));
}

#[test]
fn a_syntax_error_is_reported_with_its_place() {
    let file = file("port = 1\nport = \n");
    let found = diagnostics(&["--config", path(&file)], &[]);
    assert!(found.iter().any(|diagnostic| diagnostic.contains(":2:")), "{found:#?}");
}

#[test]
fn a_missing_file_is_named() {
    let found = diagnostics(
        &["--config", "/nowhere/forebay.toml", "--groups", "/nowhere/groups.toml", "--origin", "sqlite://x"],
        &[],
    );
    assert_eq!(found.len(), 2, "{found:#?}");
    assert!(found[0].contains("/nowhere/forebay.toml") && found[1].contains("--groups"));
}

#[test]
fn a_listener_beyond_loopback_needs_a_login_or_insecure() {
    assert!(diagnostics(&["--bind", "0.0.0.0"], &[])[0].contains("--insecure"));
    assert!(diagnostics(&["--bind", "::"], &[])[0].contains("no password or certificate"));
    config(&["--bind", "0.0.0.0", "--insecure"], &[]);
    config(&["--bind", "0.0.0.0"], &[("FOREBAY_INSECURE", "true")]);
    config(&["--bind", "0.0.0.0"], &[("FOREBAY_REQUIREPASS", "secret")]);
    config(&["--bind", "::1"], &[]);
}

#[test]
fn the_advertised_address_is_a_host_without_a_port() {
    for right in ["node-1.internal", "forebay_1", "10.0.0.7", "::1", "[2001:db8::1]"] {
        assert_eq!(config(&["--advertise", right], &[]).identity.advertise.as_deref(), Some(right));
    }
    let long = "x".repeat(254);
    for wrong in ["", "node-1:8001", "10.0.0.7:8001", "[::1]:8001", "[10.0.0.7]", "two words", "0.0.0.0", "::", &long] {
        assert!(diagnostics(&["--advertise", wrong], &[])[0].contains("without a port"), "{wrong}");
    }
}

#[test]
fn tls_needs_a_certificate_and_its_key() {
    assert!(diagnostics(&["--tls-cert", "c.pem"], &[])[0].contains("--tls-key: it is missing"));
    assert!(diagnostics(&["--tls-key", "k.pem"], &[])[0].contains("--tls-cert: it is missing"));
    assert!(diagnostics(&["--tls-ca", "a.pem"], &[])[0].contains("--tls-cert: it is missing"));
    let tls = config(&["--tls-cert", "c.pem", "--tls-key", "k.pem"], &[]).tls.expect("TLS");
    assert_eq!((tls.cert, tls.ca), (PathBuf::from("c.pem"), None));
}

#[test]
fn discover_is_parsed_for_nodes_and_frontends() {
    let arguments = ["--discover", "dns:forebay.internal", "--bootstrap-expect", "3", "--join", "a:8001"];
    let config = config(&arguments, &[]);
    let found = config.role.member().expect("a peer port");
    assert_eq!(found.discover, Some("dns:forebay.internal".parse().expect("a source")));
    assert_eq!(found.join, ["a:8001"]);
    let frontend =
        read(&["frontend", "--discover", "dns:forebay.internal"], &[]).expect("a valid configuration").config.role;
    assert!(matches!(frontend, ClusterRole::Frontend(FrontendConfig { peer_port: 8001, .. })), "{frontend:?}");
    let shared = [("FOREBAY_PEER_PORT", "9001")];
    let frontend =
        read(&["frontend", "--discover", "dns:forebay.internal"], &shared).expect("a valid configuration").config.role;
    assert!(matches!(frontend, ClusterRole::Frontend(FrontendConfig { peer_port: 9001, .. })), "{frontend:?}");
    let found = diagnostics(&["--dns-server", "ns.internal:53"], &[("FOREBAY_DISCOVER", "consul:forebay")]);
    assert!(found[0].contains("FOREBAY_DISCOVER: `consul:forebay` is not a source of nodes"), "{found:#?}");
    assert!(found[1].contains("--dns-server: `ns.internal:53` is not an IP address with a port"), "{found:#?}");
    for task in ["node", "check"] {
        let found = diagnostics(&[task, "--discover", "dns:a", "--peer-port", "off"], &[]);
        assert!(found[0].contains("--discover: --peer-port is off"), "{task}: {found:#?}");
    }
}

/// A command can run beside a node, with the node's environment and file.
#[test]
fn commands_to_a_cluster_ignore_settings_that_only_nodes_read() {
    let file = file("threads = \"x\"\npeer_port = 9001\n[[group]]\nname = \"a\"\n");
    let environment = [
        ("FOREBAY_CONFIG", path(&file)),
        ("FOREBAY_BIND", "0.0.0.0"),
        ("FOREBAY_GROUPS", "/nowhere/groups.toml"),
        ("FOREBAY_BOOTSTRAP_EXPECT", "3"),
        ("FOREBAY_MAXMEMORY", "5 apples"),
        ("FOREBAY_TLS_CERT", "c.pem"),
        ("FOREBAY_LOG_LEVEL", "debug"),
    ];
    for arguments in [&["cluster", "status"][..], &["cluster", "drain", "1"], &["groups", "list"]] {
        let config = config(arguments, &environment);
        assert_eq!((config.node.as_str(), config.log.level), ("127.0.0.1:9001", tracing::Level::DEBUG));
    }
    let found = diagnostics(&["cluster", "status"], &[("FOREBAY_PEER_TLS_CERT", "c.pem"), ("FOREBAY_NODE", "here")]);
    assert_eq!(found.len(), 3, "{found:#?}");
    assert!(matches!(read(&["cluster", "status", "--maxmemory", "1gb"], &[]), Err(ConfigError::CommandLine(_))));
}

#[test]
fn a_command_connects_to_the_named_node_or_to_that_of_this_machine() {
    let node = |arguments: &[&str], environment: &[(&str, &str)]| {
        config(&[&["cluster", "status"], arguments].concat(), environment).node
    };
    assert_eq!(node(&[], &[]), "127.0.0.1:8001");
    assert_eq!(node(&[], &[("FOREBAY_BIND", "10.0.0.5"), ("FOREBAY_PEER_PORT", "9001")]), "10.0.0.5:9001");
    assert_eq!(node(&[], &[("FOREBAY_BIND", "::")]), "[::1]:8001");
    for port in ["0", "off"] {
        assert_eq!(node(&[], &[("FOREBAY_PEER_PORT", port)]), "127.0.0.1:8001", "{port}");
    }
    let file = file("node = \"c:3\"\n");
    let configured = [("FOREBAY_CONFIG", path(&file)), ("FOREBAY_BIND", "nonsense")];
    assert_eq!(node(&[], &configured), "c:3");
    let named = [configured[0], ("FOREBAY_NODE", "b:2")];
    assert_eq!(node(&[], &named), "b:2");
    assert_eq!(node(&["--node", "a:1"], &named), "a:1");
    assert_eq!(config(&[], &named).node, "", "a node ignores this setting");
}

#[test]
fn the_help_of_a_command_lists_its_own_settings_only() {
    let help = |arguments: &[&str]| match read(arguments, &[]) {
        Err(ConfigError::CommandLine(help)) => help.to_string(),
        other => panic!("help was expected: {other:?}"),
    };
    let status = help(&["cluster", "status", "--help"]);
    assert!(["--node", "--peer-tls-cert", "--log-level", "--config"].iter().all(|flag| status.contains(flag)));
    assert!(["--maxmemory", "--bind", "--origin", "--join"].iter().all(|flag| !status.contains(flag)), "{status}");
    assert!(!help(&["node", "--help"]).contains("--node "));
}

#[test]
fn certificates_between_nodes_need_all_three_files() {
    let all = ["--peer-tls-cert", "c.pem", "--peer-tls-key", "k.pem", "--peer-tls-ca", "a.pem"];
    assert_eq!(config(&all, &[]).peer_tls.expect("certificates").name, None);
    assert_eq!(diagnostics(&all[..2], &[]).len(), 2);
    assert_eq!(diagnostics(&["--peer-tls-name", "forebay.internal"], &[]).len(), 3);
}

#[test]
fn a_weight_has_the_limits_of_the_cluster_crate() {
    let weight = |text: &str| config(&["--weight", text], &[]).role.member().expect("a peer port").weight;
    assert_eq!((weight("0.001"), weight("100")), (1, forebay_cluster::state::MAX_WEIGHT));
    for wrong in ["0", "100.1", "1000", "heavy"] {
        assert!(diagnostics(&["--weight", wrong], &[])[0].contains("a number from 0.001 to 100;"), "{wrong}");
    }
}

#[test]
fn a_port_that_kubernetes_has_set_is_explained() {
    assert!(diagnostics(&[], &[("FOREBAY_PORT", "tcp://10.0.0.1:6379")])[0].contains("enableServiceLinks"));
}

#[test]
fn groups_and_replicas_need_an_origin() {
    let groups = file("[[group]]\nname = \"a\"\nkey = \"a:{id}\"\nload = \"SELECT $1\"\nas = \"json\"\n");
    assert!(diagnostics(&["--groups", path(&groups)], &[])[0].contains("no database to load them from"));
    assert!(diagnostics(&["--origin-replica", "sqlite://x"], &[])[0].contains("--origin-replica"));
    let both = config(&["--groups", path(&groups), "--config", path(&groups), "--origin", "sqlite://x"], &[]);
    assert_eq!(both.groups.len(), 2, "both files count; the origin reports that the names clash");
}

#[test]
fn a_password_in_a_url_is_never_printed() {
    let found = diagnostics(&["--origin", "mysql://user:hunter2@host/db"], &[]);
    assert!(!found[0].contains("hunter2"), "{found:#?}");
    for sign in ["#", "?", "/", "@#"] {
        let url = format!("postgres://ann:hunter{sign}2secret@db/shop");
        let found = diagnostics(&[], &[("FOREBAY_ORIGIN", &url)]);
        assert!(
            found[0].starts_with("error: FOREBAY_ORIGIN: ") && found[0].contains("percent-encode it"),
            "{found:#?}"
        );
        assert!(!found[0].contains("hunter") && !found[0].contains("2secret"), "{found:#?}");
    }
}

#[test]
fn a_groups_file_is_found_beside_the_configuration_file_that_names_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let groups = "[[group]]\nname = \"a\"\nkey = \"a:{id}\"\nload = \"SELECT $1\"\nas = \"json\"\n";
    std::fs::write(directory.path().join("groups.toml"), groups).expect("written");
    let file = directory.path().join("forebay.toml");
    std::fs::write(&file, "origin = \"sqlite://x\"\ngroups = \"groups.toml\"\n").expect("written");
    let file = file.to_str().expect("a path in UTF-8");
    assert_eq!(config(&["--config", file], &[]).groups.len(), 1);
    let found = diagnostics(&["--config", file, "--groups", "groups.toml"], &[]);
    assert!(
        found[0].contains("groups.toml cannot be read"),
        "a flag's path is looked up in the working directory only: {found:#?}"
    );
}

#[test]
fn tables_are_named_by_flag_environment_or_file() {
    let origin = ["--origin", "postgres://localhost/shop"];
    let tables = |arguments: &[&str], environment: &[(&str, &str)]| {
        config(&[&origin, arguments].concat(), environment).tables.map(|tables| match tables {
            TableSelection { is_all: true, .. } => vec!["all".to_owned()],
            TableSelection { named, .. } => named.iter().map(ToString::to_string).collect(),
        })
    };
    assert_eq!(tables(&[], &[]), None);
    assert_eq!(tables(&["--tables", "all"], &[]), Some(vec!["all".into()]));
    let two = Some(vec!["\"Order items\"".into(), "users".into()]);
    assert_eq!(tables(&["--tables", "users", "--tables", "\"Order items\""], &[]), two);
    assert_eq!(tables(&[], &[("FOREBAY_TABLES", "users, \"Order items\"")]), two);
    let file = file("tables = [\"users\", '\"Order items\"']\n");
    assert_eq!(tables(&["--config", path(&file)], &[]), two);
    assert!(diagnostics(&["--tables", "all"], &[])[0].contains("no database is given for the tables"));
    let found = diagnostics(&[&origin[..], &["--tables", "users(id)"]].concat(), &[]);
    assert!(found[0].starts_with("error: --tables: `users(id)` names columns"), "{found:#?}");
}

#[test]
fn groups_are_suggested_for_all_tables_unless_some_are_named() {
    let environment =
        [("FOREBAY_ORIGIN", "postgres://localhost/shop"), ("FOREBAY_BIND", "0.0.0.0"), ("FOREBAY_GROUPS", "/nowhere")];
    let invocation = read(&["groups", "suggest"], &environment).expect("a valid configuration");
    assert_eq!(invocation.task, Task::Groups(GroupsAction::Suggest(Suggestion::Tables)));
    assert_eq!(invocation.config.tables, Some(TableSelection::all()));
    assert!(invocation.config.origin.is_some() && invocation.config.groups.is_empty());
    let named = config(&["groups", "suggest", "--tables", "users"], &environment).tables;
    assert!(matches!(named, Some(TableSelection { named, .. }) if named.len() == 1));
    assert!(diagnostics(&["groups", "suggest"], &[])[0].contains("give --origin"));
}

#[test]
fn each_subcommand_is_a_task_with_its_own_defaults() {
    assert_eq!(read(&[], &[]).expect("a valid configuration").task, Task::Node);
    assert_eq!(read(&["node", "--port", "1"], &[]).expect("a valid configuration").config.listeners.port, 1);
    assert_eq!(
        read(&["check"], &[("FOREBAY_PORT", "1")]).expect("a valid configuration").task,
        Task::Check(CheckOutput::default())
    );
    let demo = read(&["demo", "--seconds", "3", "--load"], &[]).expect("a valid configuration");
    assert_eq!(demo.task, Task::Demo(DemoOptions { seconds: Some(3), load: true }));
    assert_eq!((demo.config.identity.data_dir, demo.config.log.level), (None, tracing::Level::WARN));
}

#[test]
fn a_frontend_needs_a_node_and_refuses_flags_about_data() {
    let invocation = read(&["frontend", "--join", "a:1", "--join", "b:2"], &[]).expect("a valid configuration");
    assert_eq!(invocation.task, Task::Frontend);
    let join = ["a:1", "b:2"].map(str::to_owned).to_vec();
    let frontend = FrontendConfig { join, discover: None, peer_port: 8001, dns_server: None };
    assert_eq!(invocation.config.role, ClusterRole::Frontend(frontend));
    assert_eq!((invocation.config.listeners.direct_port, invocation.config.identity.data_dir), (None, None));
    assert!(diagnostics(&["frontend"], &[])[0].starts_with("error: --join: a frontend needs a node of its cluster"));
    let found = diagnostics(&["frontend", "--join", "a:1", "--maxmemory", "1gb", "--copies", "x"], &[]);
    assert_eq!(found.len(), 2, "{found:#?}");
    assert!(found.iter().all(|diagnostic| diagnostic.contains("a frontend holds no data")), "{found:#?}");
}

/// Nodes and frontends can share a file and an environment.
#[test]
fn a_frontend_ignores_settings_of_nodes_in_environment_and_file() {
    let file = file(
        "join = \"a:1\"\nmaxmemory = \"1gb\"\nenable_debug_command = \"yes\"\n[[group]]\nname = \"a\"\nkey = \"a:{id}\"\n\
         load = \"SELECT $1\"\nas = \"json\"\n",
    );
    let environment = [("FOREBAY_ORIGIN", "sqlite://x"), ("FOREBAY_DIRECT_PORT", "6380"), ("FOREBAY_DATA_DIR", "/d")];
    let config = read(&["frontend", "--config", path(&file)], &environment).expect("a valid configuration").config;
    assert_eq!((config.maxmemory, config.debug_commands), (0, DebugCommands::No));
    assert!(config.origin.is_none() && config.groups.is_empty());
    assert_eq!((config.listeners.direct_port, config.identity.data_dir), (None, None));
}

#[test]
fn an_unknown_word_on_the_command_line_is_refused_with_the_usage() {
    for arguments in [&["frontdoor"][..], &["--prot", "1"], &["node", "--port"]] {
        let Err(ConfigError::CommandLine(error)) = read(arguments, &[]) else {
            panic!("{arguments:?} is not valid");
        };
        assert!(error.to_string().contains("Usage:") || error.to_string().contains("--help"), "{error}");
    }
}

#[test]
fn kafka_topics_and_the_login_are_read() {
    let kafka = |arguments: &[&str], environment: &[(&str, &str)]| {
        let all = [&["--origin", "postgres://db/shop"][..], arguments].concat();
        config(&all, environment).origin.expect("an origin").kafka
    };
    assert_eq!(kafka(&[], &[]).topics, ["forebay"]);
    let given = kafka(
        &[
            "--feed-brokers",
            "a:9092,[::1]:9093",
            "--feed-brokers",
            "b:1",
            "--feed-topic",
            "t",
            "--feed-topic",
            "s",
            "--feed-tls",
            "on",
        ],
        &[("FOREBAY_FEED_USER", "ann"), ("FOREBAY_FEED_PASSWORD", "secret")],
    );
    assert_eq!(given.brokers, ["a:9092", "[::1]:9093", "b:1"]);
    assert_eq!((given.topics.as_slice(), &given.tls), (&["s".to_owned(), "t".to_owned()][..], &KafkaTls::WellKnown));
    assert!(format!("{given:?}").contains("ScramSha512") && !format!("{given:?}").contains("secret"), "{given:?}");
    assert!(diagnostics(&["--feed-password", "x"], &[])[0].contains("it has no user"));
    let command = kafka(&["--feed-sasl", "oauthbearer"], &[("FOREBAY_FEED_TOKEN_COMMAND", "sign --key secret")]);
    assert_eq!(command.login, Some(KafkaLogin::Token(KafkaToken::Command("sign --key secret".to_owned()))));
    assert!(!format!("{command:?}").contains("secret"), "{command:?}");
    for (arguments, problem) in [
        (&["--feed-sasl", "oauthbearer"][..], "needs a token"),
        (&["--feed-token-file", "t", "--feed-token-command", "c"], "is given, too"),
        (&["--feed-token-file", "t", "--feed-user", "ann"], "a token is given, too"),
        (&["--feed-tls-cert", "c"], "it has no key"),
        (&["--feed-tls-cert", "c", "--feed-tls-key", "k"], "it needs TLS"),
    ] {
        assert!(diagnostics(arguments, &[])[0].contains(problem), "{arguments:?}");
    }
}

#[test]
fn save_takes_the_spellings_of_redis() {
    for (text, seconds) in
        [("3600 1", Some(3600)), ("3600 1 60 10000 300 100", Some(60)), ("\"\"", None), ("5m", Some(300))]
    {
        assert_eq!(config(&[], &[("FOREBAY_SAVE", text)]).save.map(|time| time.as_secs()), seconds, "{text}");
    }
    for text in ["--save=0 1", "--save=60 1 300"] {
        assert_eq!(diagnostics(&[text], &[]).len(), 1, "{text}");
    }
}
