//! `forebay check`: finds the errors of a configuration before a node starts with it.

mod applied;
mod upgrade;

use std::collections::HashSet;
use std::fmt;

use forebay_advisor::{CheckReport, ServedTables, serve_tables};
use forebay_cluster::discovery::Seeds;
use forebay_origin::{DerivedGroups, Diagnostic, GroupConfig, script_of, without_repeated_fixes};

use crate::app::config::{CheckOutput, ClusterRole, Config};
use crate::app::start::tables;
use crate::base::certificate::CertificateExpiry;
use crate::cache::groups::sets::GroupSets;
use crate::front::tls::ClientTls;

/// The result of a check.
pub struct Findings {
    has_origin: bool,
    groups: Vec<GroupConfig>,
    /// The version of `groups`, if `forebay groups apply` has set them.
    applied_version: Option<u64>,
    derived: DerivedGroups,
    /// Sentences about the tables of `--tables`. They say how a node learns of the changes of a
    /// table (from the write-ahead log, from triggers, or not at all), and what prevents a better
    /// way.
    following: Vec<String>,
    /// Errors that prevent a start or make loads fail, and mistakes that a node logs at its start.
    pub diagnostics: Vec<Diagnostic>,
    /// Warnings: the configuration works, but probably not as intended.
    pub advice: Vec<Diagnostic>,
    /// Warnings about the settings alone.
    pub risks: Vec<Diagnostic>,
    /// The SQL that creates the objects of the change feeds in the primary.
    feed_sql: String,
}

/// Reads the files that a node reads at its start, and connects to every database of the origin.
/// Prepares every group's statements there, and starts the feed `wal` for a moment. Leaves
/// nothing behind. The process's rustls provider must be installed before this is called.
///
/// If the cluster has applied groups, it checks both these and the configured ones.
pub async fn check(config: &Config) -> Findings {
    let mut configured = check_configured(config).await;
    let running = applied::running_state(config).await;
    let state = running.as_ref().ok().and_then(Option::as_ref);
    configured.diagnostics.extend(state.and_then(upgrade::obstacle));
    configured.advice.extend(upgrade::refusals(config, state));
    let applied = applied::find(config, &running).unwrap_or_else(|warning| {
        configured.advice.extend(config.origin.is_some().then_some(warning));
        None
    });
    let Some(applied) = applied else { return configured };
    let groups = match GroupSets::parse(&applied.text) {
        Ok(parsed) => parsed.groups,
        Err(diagnostics) => {
            return Findings { diagnostics: [configured.diagnostics, diagnostics].concat(), ..configured };
        }
    };
    if config.origin.is_none() && !groups.is_empty() {
        let problem = "the cluster has applied groups, which a node without a database cannot load";
        configured.advice.push(Diagnostic::unplaced("--origin", problem, "give every node the same --origin"));
    }
    let found = check_configured(&Config { groups, ..config.clone() }).await;
    Findings {
        applied_version: Some(applied.version),
        diagnostics: united(found.diagnostics, configured.diagnostics),
        advice: united(found.advice, configured.advice),
        ..found
    }
}

fn united(mut diagnostics: Vec<Diagnostic>, others: Vec<Diagnostic>) -> Vec<Diagnostic> {
    let known: HashSet<String> = diagnostics.iter().map(ToString::to_string).collect();
    diagnostics.extend(others.into_iter().filter(|diagnostic| !known.contains(&diagnostic.to_string())));
    diagnostics
}

async fn check_configured(config: &Config) -> Findings {
    let mut diagnostics = file_diagnostics(config);
    diagnostics.extend_from_slice(&config.warnings);
    let (served, table_diagnostics) = list_tables(config).await;
    let groups: Vec<GroupConfig> = config.groups.iter().chain(&served.groups).cloned().collect();
    let (groups, without_feed) = match &config.origin {
        Some(origin) => forebay_advisor::with_feeds(origin, groups).await,
        None => (groups, Vec::new()),
    };
    let mut checked = match &config.origin {
        Some(origin) => forebay_advisor::examine(origin.clone(), groups.clone()).await,
        None => CheckReport::default(),
    };
    let (advice, feed_sql) = (std::mem::take(&mut checked.advice), std::mem::take(&mut checked.feed_sql));
    let derived = std::mem::take(&mut checked.derived);
    let (undiscoverable, own_port) = discovery_diagnostics(config);
    diagnostics.extend(undiscoverable);
    // If the primary does not answer, `checked` already has an error that says so.
    if checked.primary_unreachable.is_none() {
        diagnostics.extend(table_diagnostics);
    }
    diagnostics.extend(checked.into_diagnostics());
    if let Some(origin) = config.origin.as_ref().filter(|_| diagnostics.is_empty()) {
        diagnostics.extend(forebay_feed::try_feeds(origin, &groups).await);
        diagnostics.extend(forebay_advisor::check_queries(origin).await);
    }
    let (expired, expiring) = expiry_diagnostics(config);
    diagnostics.extend(expired);
    Findings {
        has_origin: config.origin.is_some(),
        groups,
        applied_version: None,
        derived,
        following: served.sentences(),
        advice: own_port
            .into_iter()
            .chain(expiring)
            .chain(tables::forgotten_groups(config))
            .chain(served.passed_over)
            .chain(served.warnings)
            .chain(without_feed)
            .chain(without_repeated_fixes(advice))
            .collect(),
        risks: config.risks(),
        feed_sql,
        diagnostics,
    }
}

/// The groups of `--tables`, or the reasons why there are none.
async fn list_tables(config: &Config) -> (ServedTables, Vec<Diagnostic>) {
    // The exclusions get their traces, as at a start.
    let _former = tables::saved(config).map(|file| file.read());
    let Some((origin, selection)) = tables::wanted(config) else {
        return (ServedTables::default(), tables::unmatched_exclusions(config).await);
    };
    match serve_tables(origin, selection, &config.groups).await {
        Ok(served) => (served, Vec::new()),
        Err(error) => (ServedTables::default(), error.into_diagnostics()),
    }
}

/// Errors of the certificates. With any of them, a node would not start.
fn file_diagnostics(config: &Config) -> Vec<Diagnostic> {
    let mut diagnostics = config.tls.as_ref().and_then(|files| ClientTls::read(files).err()).unwrap_or_default();
    if let Err(error) = config.access() {
        diagnostics.push(Diagnostic::unplaced("--peer-tls-cert, --peer-tls-key, --peer-tls-ca", error.to_string(), ""));
    }
    diagnostics
}

/// The certificates that have expired, and those that expire soon.
fn expiry_diagnostics(config: &Config) -> (Vec<Diagnostic>, Vec<Diagnostic>) {
    let of_clients = config.tls.iter().map(|files| ("--tls-cert", &files.cert));
    let of_nodes = config.peer_tls.iter().map(|files| ("--peer-tls-cert", &files.cert));
    let (mut expired, mut expiring) = (Vec::new(), Vec::new());
    for (flag, file) in of_clients.chain(of_nodes) {
        let Some(expiry) = CertificateExpiry::of_file(file) else { continue };
        let hint = format!("replace {}; a running node needs no restart for that", file.display());
        let diagnostics = if expiry.has_passed() { &mut expired } else { &mut expiring };
        diagnostics.extend(expiry.problem().map(|problem| Diagnostic::unplaced(flag, problem, hint)));
    }
    (expired, expiring)
}

/// An error of `--discover` with which a node would not start, or else a warning. With
/// `--peer-port 0`, the system chooses the node's port at the start. A node starts even if it then
/// has only this port to look for the others, but it will hardly find them.
fn discovery_diagnostics(config: &Config) -> (Option<Diagnostic>, Option<Diagnostic>) {
    let ClusterRole::Member(cluster) = &config.role else { return (None, None) };
    let diagnostic_with = |peer_port| {
        let seeds = Seeds::new(cluster.join.clone(), cluster.discover.as_ref(), peer_port, cluster.dns_server);
        seeds.err().map(|error| Diagnostic::unplaced("--discover", error.to_string(), ""))
    };
    match diagnostic_with(cluster.peer_port.max(1)) {
        None => (None, diagnostic_with(cluster.peer_port)),
        diagnostic => (diagnostic, None),
    }
}

impl Findings {
    /// The text for standard output. With only the SQL, it is a script for psql.
    pub fn report(&self, output: CheckOutput) -> impl fmt::Display {
        fmt::from_fn(move |f| {
            let fixes = script_of(self.diagnostics.iter().chain(&self.advice));
            if output.has_sql {
                f.write_str(&self.feed_sql)?;
                if !fixes.is_empty() {
                    write!(f, "-- Forebay does not run this script; the warnings and errors explain it\n{fixes}")?;
                }
            } else if !fixes.is_empty() {
                writeln!(f, "  --sql prints a script with the fixes, and the SQL that a node would run")?;
            } else if !self.feed_sql.is_empty() {
                writeln!(f, "  --sql prints the SQL that a node would run")?;
            }
            let has_verdict = self.diagnostics.is_empty() && (output.has_groups || !output.has_sql);
            if has_verdict { self.write_verdict(f, output) } else { Ok(()) }
        })
    }

    fn write_verdict(&self, f: &mut fmt::Formatter<'_>, output: CheckOutput) -> fmt::Result {
        if !self.has_origin {
            return writeln!(f, "ok: no origin is configured, so this is a plain cache");
        }
        if let Some(version) = self.applied_version {
            writeln!(f, "  the nodes use version {version} of the applied groups, instead of their configured ones")?;
        }
        self.following.iter().try_for_each(|sentence| writeln!(f, "  {sentence}"))?;
        if output.has_groups {
            self.write_groups(f)?;
        } else if !self.groups.is_empty() {
            writeln!(f, "  --verbose lists each group with its key and its rules")?;
        }
        match self.groups.len() {
            0 => writeln!(f, "ok: the origin answers"),
            1 => writeln!(f, "ok: the origin answers, and 1 group is prepared"),
            count => writeln!(f, "ok: the origin answers, and {count} groups are prepared"),
        }
    }

    fn write_groups(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for group in &self.groups {
            writeln!(f, "  group \"{}\": {} as {}", group.name, group.key, group.as_.as_str())?;
            for sentence in self.derived.get(&group.name).iter().flat_map(|derived| &derived.sentences) {
                writeln!(f, "    {sentence}")?;
            }
        }
        if self.groups.iter().any(|group| group.guards_rows() && group.read_only.is_none()) {
            writeln!(
                f,
                "  groups without `write` refuse writes such as SET to their rows; `read_only = false` or \
                 --tables-read-only=false allows them, and `hiding_writes` in INFO forebay counts them"
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::app::config::Invocation;

    #[test]
    fn discovery_without_a_port_is_a_diagnostic_only_if_the_node_would_not_start() {
        let check = |discover: &str, peer_port: &str| {
            let arguments =
                ["forebay", "check", "--dns-server", "127.0.0.1:1", "--discover", discover, "--peer-port", peer_port];
            let invocation = Invocation::read(arguments.into_iter().map(OsString::from), &|_| None);
            let (diagnostic, warning) = discovery_diagnostics(&invocation.expect("a valid configuration").config);
            assert!(diagnostic.is_none(), "{diagnostic:?}");
            warning.map(|warning| warning.to_string())
        };
        assert_eq!(check("dns:nodes.example", "8001"), None);
        assert_eq!(check("dns:nodes.example:8001", "0"), None);
        let warning = check("dns:nodes.example", "0").expect("a warning");
        assert!(warning.contains("write dns:nodes.example:PORT"), "{warning}");
    }
}
