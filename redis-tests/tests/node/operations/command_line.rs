//! The help, completions and man pages, and the settings for the parameters of `CONFIG SET`.

use std::process::{Command, Output};

use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, forebay_binary, forebay_command};

const SCREEN_LINES: usize = 30;
const SCREEN_COLUMNS: usize = 80;

#[test]
fn a_misspelt_variable_prevents_the_start() {
    for (name, meant) in [("REQUIRE_PASS", "REQUIREPASS"), ("QUERIES_EXCLUDES", "QUERIES_EXCLUDE")] {
        let env = vec![(format!("FOREBAY_{name}"), "sessions".to_owned())];
        let refusal = Forebay::start(ForebayOptions { env, ..ForebayOptions::default() }).err().expect("it is refused");
        assert!(refusal.to_string().contains(&format!("did you mean FOREBAY_{meant}?")), "{refusal}");
    }
}

#[test]
fn an_invalid_variable_prevents_the_start() {
    for (name, value) in [("FOREBAY_TIMEOUT", "5s"), ("FOREBAY_APPENDONLY", "ys")] {
        let env = vec![(name.to_owned(), value.to_owned())];
        let refusal = Forebay::start(ForebayOptions { env, ..ForebayOptions::default() }).err().expect("it is refused");
        assert!(refusal.to_string().contains(&format!("{name}: `{value}` is not")), "{refusal}");
    }
}

#[test]
fn the_short_help_fits_on_a_screen_and_begins_with_examples() {
    let commands = "node frontend sidecar check demo cluster queries groups feed import export backup restore";
    for command in commands.split(' ').chain([""]) {
        let help = printed(&format!("{command} -h"));
        assert!(help.starts_with("Examples:\n  forebay "), "{help}");
        assert!(help.lines().count() <= SCREEN_LINES, "{help}");
        assert!(help.lines().all(|line| line.chars().count() <= SCREEN_COLUMNS), "{help}");
    }
    assert!(printed("-h").contains("--origin <URL>"));
    assert!(printed("groups apply -h").contains("--dry-run"));
    let all = printed("--help");
    assert!(["--feed-sasl", "completions", "Examples:"].iter().all(|word| all.contains(word)), "{all}");
}

#[test]
fn bash_completes_a_flag() {
    let complete = r#"eval "$("$0" completions bash)"; COMP_WORDS=(forebay check --port-o); COMP_CWORD=2
        _forebay forebay --port-o check; echo "${COMPREPLY[@]}""#;
    let output = Command::new("bash").args(["-c", complete]).arg(forebay_binary()).output().expect("bash runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "--port-offset\n");
    assert!(printed("completions zsh").starts_with("#compdef forebay"));
    assert!(printed("completions fish").contains("-l port-offset"));
}

#[test]
fn subcommands_have_man_pages() {
    let directory = tempfile::tempdir().expect("a directory");
    let pages = directory.path().join("man/man1");
    printed(&format!("manual {}", pages.display()));
    for (page, words) in [("forebay.1", "The SASL mechanism"), ("forebay-cluster-drain.1", "Move everything off")] {
        assert!(std::fs::read_to_string(pages.join(page)).expect(page).contains(words), "{page}");
    }
    let failed = run(&format!("manual {}", pages.join("forebay.1").display()));
    assert!(!failed.status.success() && String::from_utf8_lossy(&failed.stderr).contains("forebay.1"));
}

#[test]
fn each_parameter_is_set_by_flag_environment_and_file() {
    let alone = || ForebayOptions { alone: true, ..ForebayOptions::default() };
    let plain = Forebay::start(alone()).expect("it starts");
    let (mut flags, mut environment, mut file, mut wanted) = (alone(), alone(), alone(), Vec::new());
    for (name, default) in parameters_in_help() {
        let before = parameter(&plain, &name);
        assert_eq!(plain.connect().command(&format!("CONFIG SET {name} '{default}'")), Reply::ok());
        assert_eq!(parameter(&plain, &name), before, "the help has a wrong default of {name}");

        let (key, value) = (name.replace('-', "_"), another_value(&before));
        flags.args.extend([format!("--{name}"), value.clone()]);
        environment.env.push((format!("FOREBAY_{}", key.to_uppercase()), value.clone()));
        let line = format!("{key} = {value:?}\n").replace("\"no\"", "false");
        file.config.get_or_insert_default().push_str(&line);
        wanted.push((name, value));
    }
    assert!(wanted.iter().any(|(name, _)| name == "compress-over"), "{wanted:?}");
    for options in [flags, environment, file] {
        let node = Forebay::start(options).expect("it starts");
        for (name, value) in &wanted {
            assert_eq!(parameter(&node, name), *value, "{name}");
        }
    }
}

#[test]
fn wrong_parameters_are_reported_together() {
    let errors = String::from_utf8(run("check --timeout 5m --slowlog-log-slower-than -2").stderr).expect("text");
    assert!(errors.contains("--timeout: `5m`") && errors.contains("SECONDS"), "{errors}");
    assert!(errors.contains("--slowlog-log-slower-than: `-2`"), "{errors}");
}

/// The names and defaults in the section Tuning of `--help`.
fn parameters_in_help() -> Vec<(String, String)> {
    let help = printed("--help");
    let section = help.lines().skip_while(|line| *line != "Tuning:").skip(1).take_while(|line| line.starts_with(' '));
    let text = section.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ");
    let parse = |entry: &str| {
        let default = entry.split_once("[default: ")?.1.split_once(']')?.0;
        Some((entry.split_once(' ')?.0.to_owned(), default.to_owned()))
    };
    text.split("--").skip(1).map(|entry| parse(entry).expect(entry)).collect()
}

fn another_value(value: &str) -> String {
    match (value, value.parse::<i64>()) {
        (_, Ok(number)) => (number + 1).to_string(),
        ("yes", _) => "no".to_owned(),
        ("no", _) => "yes".to_owned(),
        ("resetchannels", _) => "allchannels".to_owned(),
        (numbers, _) => format!("{numbers}1"),
    }
}

fn parameter(node: &Forebay, name: &str) -> String {
    node.connect().command(&format!("CONFIG GET {name}")).items().expect("a name and a value")[1].words()
}

/// Runs the binary with a broken configuration, which must not affect the help.
fn run(arguments: &str) -> Output {
    let mut command = forebay_command();
    command.args(arguments.split_whitespace()).env("COLUMNS", SCREEN_COLUMNS.to_string());
    command.envs([("FOREBAY_CONFIG", "missing.toml"), ("FOREBAY_PORT", "none")]).output().expect("forebay runs")
}

fn printed(arguments: &str) -> String {
    let output = run(arguments);
    assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}
