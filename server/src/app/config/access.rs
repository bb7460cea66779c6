//! Reads the settings that keep strangers out, and finds the risks that remain.

use std::path::PathBuf;

use forebay_cluster::membership::log_has_other_members;
use forebay_cluster::peer::ClusterSecrets;
use forebay_cluster::state::MinAcks;
use forebay_cluster::{Access, PeerTls, PeerTlsError, PeerTlsFiles};
use forebay_origin::Diagnostic;

use super::reader::{BadValue, SettingsReader};
use super::{Config, Task, TlsConfig, parse};
use crate::command::acl::file;
use crate::command::acl::rules::RuleContext;
use crate::redis::users::user::DEFAULT;

/// The fewest characters of a cluster's secret. A stranger at the address of a former node can
/// test guesses against a proof without any limit.
const SHORTEST_SECRET: usize = 16;

pub(super) fn read_other_password(reader: &mut SettingsReader<'_>, has_requirepass: bool) -> Option<String> {
    let other = reader.optional("other-requirepass", parse::text).filter(|password| !password.is_empty());
    if other.is_some() && !has_requirepass {
        reader.refuse("other-requirepass", BadValue::new("the password is not set", "set FOREBAY_REQUIREPASS, too"));
    }
    other
}

/// Checks the file. Also returns true if clients must log in, by its rules or else by the password.
pub(super) fn read_aclfile(
    reader: &mut SettingsReader<'_>,
    config_file: Option<&PathBuf>,
    has_requirepass: bool,
) -> (Option<PathBuf>, bool) {
    let path = reader.file_path("aclfile", config_file).filter(|_| !reader.command_line.task.is_command());
    let demands_login = match path.as_ref().map(|path| file::read(path, &RuleContext::default())) {
        None => has_requirepass,
        Some(Ok(users)) => {
            let (default, passwords) = (&users[DEFAULT], &users[DEFAULT].passwords);
            let is_open = passwords.has_requirepass && !has_requirepass && passwords.hashes.is_empty();
            !default.is_enabled || !passwords.any && !is_open
        }
        Some(Err(problem)) => {
            reader.refuse("aclfile", BadValue::new(problem, "write a line `user NAME RULE…` for each user"));
            true
        }
    };
    (path, demands_login)
}

pub(super) fn read_tls(reader: &mut SettingsReader<'_>) -> Option<TlsConfig> {
    let cert = reader.optional("tls-cert", parse::path);
    let key = reader.optional("tls-key", parse::path);
    let ca = reader.optional("tls-ca", parse::path);
    let is_optional = reader.value("tls-optional", parse::switch);
    match (cert, key) {
        (Some(cert), Some(key)) => Some(TlsConfig { cert, key, ca, is_optional }),
        (None, None) if ca.is_none() && !is_optional => None,
        (given, _) => {
            let lacking = if given.is_some() { "tls-key" } else { "tls-cert" };
            reader.refuse(lacking, BadValue::new("it is missing", "give both the certificate and its private key"));
            None
        }
    }
}

pub(super) fn read_peer_tls(reader: &mut SettingsReader<'_>) -> Option<PeerTlsFiles> {
    let name = reader.optional("peer-tls-name", parse::text);
    let parts = ["peer-tls-cert", "peer-tls-key", "peer-tls-ca"].map(|name| (name, reader.optional(name, parse::path)));
    match parts {
        [(_, Some(cert)), (_, Some(key)), (_, Some(ca))] => Some(PeerTlsFiles { cert, key, ca, name }),
        [(_, None), (_, None), (_, None)] if name.is_none() => None,
        some => {
            let hint = "give all three: the certificate, its private key, and the authority of the nodes' certificates";
            let lacking = some.into_iter().filter(|(_, path)| path.is_none());
            lacking.for_each(|(name, _)| reader.refuse(name, BadValue::new("it is missing", hint)));
            None
        }
    }
}

pub(super) fn read_secrets(reader: &mut SettingsReader<'_>) -> Option<ClusterSecrets> {
    let diagnostics = reader.diagnostics.len();
    let first = reader.optional("cluster-secret", secret);
    let is_missing = first.is_none() && reader.diagnostics.len() == diagnostics;
    let other = reader.optional("other-cluster-secret", secret);
    let is_required = reader.value("require-cluster-secret", parse::switch);
    let is_demanded = reader.optional("require-cluster-secret", parse::switch) == Some(true);
    for (name, is_given) in [("other-cluster-secret", other.is_some()), ("require-cluster-secret", is_demanded)] {
        if is_given && is_missing {
            reader.refuse(name, BadValue::new("the cluster's secret is not set", "set FOREBAY_CLUSTER_SECRET, too"));
        }
    }
    Some(ClusterSecrets { secret: first?, other, is_required })
}

/// Refuses a member of a cluster that would not admit the other members.
pub(super) fn refuse_member_without_proof(reader: &mut SettingsReader<'_>, config: &Config) {
    let is_node = matches!(reader.command_line.task, Task::Node | Task::Check(_));
    let Some(member) = config.role.member().filter(|_| is_node) else { return };
    if config.cluster_secrets.is_some() || config.peer_tls.is_some() || config.insecure {
        return;
    }
    let problem = if config.demands_login {
        "it is missing, and a node with a password admits no other node without it"
    } else if config.demands_tls() && !config.listeners.bind.is_loopback() {
        "it is missing, and a node admits no node of another machine without it"
    } else {
        return;
    };
    if member.has_seeds() || config.identity.data_dir.as_deref().is_some_and(log_has_other_members) {
        let hint = "give all nodes and frontends the same FOREBAY_CLUSTER_SECRET, such as the output of \
                    `openssl rand -hex 32`; a running cluster needs the steps in docs/security.md";
        reader.refuse("cluster-secret", BadValue::new(problem, hint));
    }
}

/// Errors never quote the secret.
fn secret(text: &str) -> Result<String, BadValue> {
    let problem = || format!("it has fewer than {SHORTEST_SECRET} characters");
    if text.chars().count() >= SHORTEST_SECRET {
        Ok(text.to_owned())
    } else {
        Err(BadValue::new(problem(), "use a random text, such as the output of `openssl rand -hex 32`"))
    }
}

impl Config {
    /// The proofs that this process exchanges with nodes.
    ///
    /// # Errors
    /// When the files of `--peer-tls-…` cannot be used.
    pub fn access(&self) -> Result<Access, PeerTlsError> {
        let tls = self.peer_tls.as_ref().map(PeerTls::read).transpose()?;
        let access = Access {
            tls,
            secrets: self.cluster_secrets.clone(),
            trusts_network: self.insecure,
            demands_login: self.demands_login,
            ..Access::default()
        };
        access.password.set(self.requirepass.clone().map(String::into_bytes));
        access.password.set_other(self.other_requirepass.clone().map(String::into_bytes));
        Ok(access)
    }

    /// As [`Self::access`], for the command line.
    ///
    /// # Errors
    /// As [`Self::access`].
    pub fn access_of_command(&self) -> Result<Access, PeerTlsError> {
        Ok(Access { is_command: true, ..self.access()? })
    }

    /// True if only the password keeps clients on other machines out.
    pub fn relies_on_password(&self) -> bool {
        !self.listeners.bind.is_loopback() && self.tls.as_ref().is_none_or(|tls| tls.ca.is_none() || tls.is_optional)
    }

    /// True if the ports for clients take only TLS.
    pub fn demands_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.is_optional)
    }

    /// Warnings about open ports, weak promises and ignored variables. They do not prevent a start.
    pub fn risks(&self) -> Vec<Diagnostic> {
        let risks = [self.risk_of_peer_ports(), self.risk_of_queries(), self.risk_of_one_ack(), self.risk_of_no_log()];
        risks.into_iter().flatten().chain(self.ignored_variables.iter().cloned()).collect()
    }

    fn risk_of_one_ack(&self) -> Option<Diagnostic> {
        let member = self.role.member().filter(|member| match member.min_acks {
            MinAcks::Auto => member.copies == 2,
            MinAcks::Exactly(acks) => acks == 1 && member.copies > 1,
        })?;
        let syncs_always = self.appendonly && self.parameters.iter().any(|it| it.is("appendfsync", "always"));
        let problem = "a failover can still lose an acknowledged write, because only the owner's disk must have it";
        (member.has_seeds() && syncs_always).then(|| Diagnostic::unplaced("--appendfsync", problem, "set --min-acks 2"))
    }

    fn risk_of_no_log(&self) -> Option<Diagnostic> {
        let is_in_vain = !self.appendonly && self.parameters.iter().any(|it| it.is("appendfsync", "always"));
        let problem = "no write is synced, because the append-only log is off";
        is_in_vain.then(|| Diagnostic::unplaced("--appendfsync", problem, "set --appendonly yes"))
    }

    fn risk_of_queries(&self) -> Option<Diagnostic> {
        let problem = "sidecars and clients of FOREBAY.QUERY can read every table that the login of --origin can read";
        let hint = "give --queries-origin with a login that may read only the tables to cache";
        let queries = self.origin.as_ref()?.queries.as_ref()?;
        (queries.is_open && queries.url.is_none()).then(|| Diagnostic::unplaced("--queries", problem, hint))
    }

    fn risk_of_peer_ports(&self) -> Option<Diagnostic> {
        self.role.member().filter(|_| self.insecure && self.peer_tls.is_none())?;
        let hint = match &self.cluster_secrets {
            Some(secrets) if secrets.is_required => return None,
            Some(_) => "remove --require-cluster-secret=false as soon as all nodes and frontends have the secret",
            None => "set FOREBAY_CLUSTER_SECRET; a single node can have --peer-port off",
        };
        let problem = "the ports for nodes demand no proof, so only the network that --insecure trusts protects them";
        Some(Diagnostic::unplaced("--cluster-secret", problem, hint))
    }
}

#[cfg(test)]
mod tests;
