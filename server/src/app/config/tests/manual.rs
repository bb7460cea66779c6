//! The groups files, configurations and command lines in the manual are valid.

use std::fs;
use std::path::PathBuf;

use forebay_origin::parse_groups;

use super::*;

/// The variables that the pages export before their commands.
const EXPORTED: [(&str, &str); 2] =
    [("FOREBAY_REQUIREPASS", "secret"), ("FOREBAY_CLUSTER_SECRET", "sixteen-or-more-letters")];

/// The runbook's placeholders whose form matters.
const PLACEHOLDERS: [(&str, &str); 2] = [("URL", "postgres://db/shop"), ("PEER", "node:8001")];

/// The README and the user pages, each with its text.
fn pages() -> Vec<(String, String)> {
    let root = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let files = |folder| fs::read_dir(root.join(folder)).expect("the manual");
    let docs = files("docs").chain(files("docs/guides")).map(|entry| entry.expect("a file").path());
    let paths = docs.filter(|path| path.extension() == Some("md".as_ref())).chain([root.join("README.md")]);
    paths.map(|path| (path.display().to_string(), fs::read_to_string(path).expect("a page"))).collect()
}

/// The code blocks in one language, each with its page.
fn blocks(language: &str) -> Vec<(String, String)> {
    let of_page = |(page, text): (String, String)| {
        let blocks =
            text.split("```").skip(1).step_by(2).filter_map(|it| it.strip_prefix(language)?.strip_prefix('\n'));
        blocks.map(|block| (page.clone(), block.to_owned())).collect::<Vec<_>>()
    };
    pages().into_iter().flat_map(of_page).collect()
}

/// The errors of a command line, except that the example's files do not exist.
fn errors_of(arguments: &[&str], environment: &[(&str, &str)]) -> Vec<String> {
    match read(arguments, environment) {
        Ok(_) => Vec::new(),
        Err(ConfigError::CommandLine(error)) => vec![error.to_string()],
        Err(ConfigError::Diagnostics(all)) => {
            all.iter().map(ToString::to_string).filter(|error| !error.contains("No such file")).collect()
        }
    }
}

#[test]
fn groups_files_and_configurations_are_valid() {
    let blocks = blocks("toml");
    assert!(blocks.len() > 10, "the blocks are found");
    for (page, text) in blocks {
        if text.contains("[[group]]") {
            assert_eq!(parse_groups(&text, &page).err(), None, "{text}");
        } else {
            assert_eq!(errors_of(&["--config", path(&file(&text))], &EXPORTED), [""; 0], "{page}: {text}");
        }
    }
}

#[test]
fn values_of_invalidated_by_are_valid() {
    let mut count = 0;
    for (page, text) in pages() {
        let prose: String = text.split("```").step_by(2).collect();
        for code in prose.split('`').skip(1).step_by(2) {
            let is_rule = code.trim_start_matches('[').starts_with('"') && code.trim_end_matches(']').ends_with(")\"");
            let Some(value) = code.strip_prefix("invalidated_by = ").or(is_rule.then_some(code)) else { continue };
            // The first rule has a column for each capture of the key.
            let columns = value.split(['(', ')', ';']).nth(1).filter(|it| !it.is_empty());
            let captures = 1..=columns.map_or(1, |it| it.split(',').count());
            let key: String = captures.clone().map(|number| format!(":{{c{number}}}")).collect();
            let load: String = captures.map(|number| format!(", ${number}")).collect();
            let group = format!(
                "[[group]]\nname = 'g'\nkey = 'g{key}'\nload = 'SELECT 1{load}'\nas = 'json'\ninvalidated_by = {value}"
            );
            assert_eq!(parse_groups(&group, &page).err(), None, "{group}");
            count += 1;
        }
    }
    assert!(count > 10, "the values are found");
}

#[test]
fn command_lines_are_valid() {
    let mut count = 0;
    for (page, text) in blocks("sh") {
        for line in text.replace("\\\n", " ").lines().filter(|line| line.contains("forebay")) {
            let words = shlex::split(line).unwrap_or_default();
            let (variables, rest) = words.split_at(words.iter().take_while(|word| word.contains('=')).count());
            let Some(("forebay", rest)) = rest.split_first().map(|(name, rest)| (name.as_str(), rest)) else {
                continue;
            };
            let rest = rest.iter().take_while(|word| !["&", ">", "|", "&&"].contains(&word.as_str()));
            let value_of = |word: &str| PLACEHOLDERS.iter().find(|(name, _)| *name == word).map(|(_, value)| *value);
            let arguments = Vec::from_iter(rest.map(|word| value_of(word).unwrap_or(word)));
            let own = variables.iter().filter_map(|variable| variable.split_once('='));
            let environment = Vec::from_iter(own.chain(EXPORTED).chain([("FOREBAY_ORIGIN", "postgres://db/shop")]));
            assert_eq!(errors_of(&arguments, &environment), [""; 0], "{page}: {line}");
            count += 1;
        }
    }
    assert!(count > 50, "the commands are found");
}
