//! Generates the manual page `docs/settings.md` from the table of settings. A test checks that the
//! file is up to date.

use std::fmt::Write;
use std::path::Path;

use super::help::MAIN_SETTINGS;
use super::setting::{Setting, Topic};
use super::table::{CONFIG_FILE, settings};

const HEAD: &str = r#"<!-- Generated from the table of settings. To change it, edit server/src/app/config/table.rs, and run
     FOREBAY_WRITE_DOCS=1 make test ONLY=settings_page -->

# Settings

Most teams need only these settings. `forebay -h` lists them, and `forebay --help` lists all.

| flag | meaning |
|---|---|
"#;

/// The text between the main settings and the tables of all settings.
const RULES: &str = r#"
## Flags, variables and the file

Each setting has three names: a flag, an environment variable, and a key in the configuration file. These three lines mean
the same:

```sh
forebay --http-port 8080
FOREBAY_HTTP_PORT=8080 forebay
echo 'http_port = 8080' > forebay.toml && forebay --config forebay.toml
```

A flag overrides the variable, the variable overrides the file, and the file overrides the default.

| kind of value | flag | variable | file |
|---|---|---|---|
| several values (marked with …) | `--join a:8001 --join b:8001` | `FOREBAY_JOIN="a:8001 b:8001"` | `join = ["a:8001", "b:8001"]` |
| on or off | `--insecure` | `FOREBAY_INSECURE=true` | `insecure = true` |
| a time: `us`, `ms`, `s`, `m`, `h`, `d` | `--grace 1m30s` | `FOREBAY_GRACE=1m30s` | `grace = "1m30s"` |
| a size: bytes, `kb`, `mb`, `gb` | `--maxmemory 2gb` | `FOREBAY_MAXMEMORY=2gb` | `maxmemory = "2gb"` |

- `forebay check` takes the same settings as a node, and reports all errors at once, without starting a node. With `--sql`, it
  prints the SQL that a node would run. With `--verbose`, it lists the groups and their rules.
- An unknown flag or key is an error. So is a `FOREBAY_` variable that resembles a setting; other unknown ones cause a warning.
- An empty variable counts as unset.
- Each parameter of `CONFIG SET` that has an effect is a setting of the same name. Those under [Tuning](#tuning) have
  Redis' units, so their times are plain numbers.
- `forebay completions bash` prints shell completions (also for `zsh` and `fish`), and `forebay manual DIR` writes man pages.
- Each secret has a second setting that names a file with its value, such as `FOREBAY_REQUIREPASS_FILE`. The file is read
  at the start, without blank lines and the white space around the value.
  Only the database's password is [read again](hosted-postgres.md#passwords) for each connection.
- A relative path of `groups` in the configuration file is looked up in the working directory, and then in that file's directory.
- A [frontend](cluster.md#frontends) has only some of the settings. `forebay frontend --help` lists them.
- These pages explain the settings in use: [cluster](cluster.md), [groups](groups.md) and
  [invalidation](invalidation.md) for the origin, [Kafka](kafka.md) for the brokers, and [security](security.md) for
  access and TLS.
"#;

const TOPICS: [Topic; 9] = [
    Topic::Listeners,
    Topic::Node,
    Topic::Cluster,
    Topic::Memory,
    Topic::Snapshots,
    Topic::Origin,
    Topic::Access,
    Topic::Running,
    Topic::Tuning,
];

fn page() -> String {
    let mut page = HEAD.to_owned();
    for (name, meaning) in MAIN_SETTINGS {
        let setting = settings().find(|setting| setting.name == *name).expect("a setting");
        let (flag, anchor) = (setting.flag(), setting.topic.heading().to_lowercase().replace(' ', "-"));
        page += &format!("| [`{flag}`](#{anchor}) | {meaning} |\n");
    }
    page += RULES;
    for topic in TOPICS {
        let heading = topic.heading();
        page += &format!("\n## {heading}\n\n| flag | variable | key | default | meaning |\n|---|---|---|---|---|\n");
        let settings = std::iter::once(&CONFIG_FILE).chain(settings()).filter(|setting| setting.topic == topic);
        settings.for_each(|setting| write_row(&mut page, setting));
    }
    page
}

fn write_row(page: &mut String, setting: &Setting) {
    let flag = format!("{} {}", setting.flag(), setting.value);
    let several = if setting.repeats { " …" } else { "" };
    // The configuration file cannot name itself, so `--config` has no key.
    let key = if setting.name == CONFIG_FILE.name { String::new() } else { format!("`{}`", setting.key()) };
    let (meaning, default) = match setting.help.split_once(" [default: ") {
        Some((meaning, default)) => (meaning, default.trim_end_matches(']').to_owned()),
        None if setting.default.is_empty() => (setting.help, String::new()),
        None => (setting.help, format!("`{}`", setting.default)),
    };
    let (flag, variable, meaning) = (flag.trim_end(), setting.variable(), meaning.replace('|', "\\|"));
    writeln!(page, "| `{flag}`{several} | `{variable}` | {key} | {default} | {meaning} |")
        .expect("writing to a string cannot fail");
}

#[test]
fn the_settings_page_is_up_to_date() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/settings.md");
    let page = page();
    if std::env::var("FOREBAY_WRITE_DOCS").is_ok_and(|value| value == "1") {
        std::fs::write(&file, &page).expect("docs/settings.md is written");
    }
    let written = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(written == page, "docs/settings.md is out of date: run this test again with FOREBAY_WRITE_DOCS=1");
}
