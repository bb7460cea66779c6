//! CONFIG: reads and changes parameters while the server runs.

mod checks;
mod encodings;
mod kind;
mod parameter;
mod parameters;

use std::collections::HashSet;

use forebay_resp::Args;

use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::base::glob;
use crate::command::call::spec::{Categories, Flags, Positions, Spec};
use crate::command::call::{AsyncAction, Call, Flow};
use crate::command::session::EntryPort;
use crate::command::table::help;
use crate::node::Node;
use kind::Value;
use parameter::{Access, Effect, Parameter};

const ADMIN: Flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE);

pub(crate) const TABLE: &[Spec] = &[Spec::new("config", -2, Flags::empty(), Categories::empty())
    .subcommands(&[
        Spec::new("get", -3, ADMIN, Categories::empty()).on_node(get).docs(
            "server",
            "2.0.0",
            "O(N) when N is the number of configuration parameters provided",
            "Returns the values of parameters.",
            "parameter [parameter ...]",
        ),
        help::row(Categories::empty(), "server", "5.0.0"),
        Spec::new("resetstat", 2, ADMIN, Categories::empty()).on_node(reset_statistics).docs(
            "server",
            "2.0.0",
            "O(1)",
            "Resets the statistics that INFO reports.",
            "",
        ),
        Spec::new("rewrite", 2, ADMIN, Categories::empty())
            .on_node(rewrite)
            .differs("Always refused: the server never changes its configuration file.")
            .docs("server", "2.8.0", "O(1)", "Writes the current parameters to the configuration file.", ""),
        Spec::new("set", -4, ADMIN.union(Flags::SPLITS_TRANSACTION), Categories::empty())
            .on_node(set)
            .secrets(secrets_of_set)
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .differs(
                "Parameters of features that Forebay does not have are accepted without effect. A value that \
                 promises one of these features, such as `appendonly yes`, is refused.",
            )
            .docs(
                "server",
                "2.0.0",
                "O(N) when N is the number of configuration parameters provided",
                "Changes parameters. If one of them is refused, none is changed.",
                "parameter value [parameter value ...]",
            ),
    ])
    .docs("server", "2.0.0", "Depends on subcommand.", "Reads and changes parameters while the server runs.", "")];

/// Returns the parameters that match. A name without a wildcard is returned in the client's
/// spelling.
fn get(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let mut seen = HashSet::new();
    let mut found = Vec::new();
    for pattern in call.args.iter().skip(2) {
        for (name, parameter) in matching(pattern) {
            if seen.insert(name.to_ascii_lowercase()) {
                found.push((name, parameter));
            }
        }
    }
    let port = call.session.entry_port;
    call.reply.map(found.len());
    for (name, parameter) in found {
        call.reply.bulk(&name);
        call.reply.bulk(parameter.read(call.node, port).as_bytes());
    }
    Ok(Flow::Continue)
}

fn matching(pattern: &[u8]) -> Vec<(Vec<u8>, &'static Parameter)> {
    if !pattern.iter().any(|byte| b"[*?".contains(byte)) {
        return parameters::find(pattern).map(|parameter| (pattern.to_vec(), parameter)).into_iter().collect();
    }
    let pattern = pattern.to_ascii_lowercase();
    parameters::all()
        .filter(|parameter| parameter.access != Access::Hidden)
        .flat_map(|parameter| parameter.names().map(move |name| (name, parameter)))
        .filter(|(name, _)| glob::matches(&pattern, name.as_bytes()))
        .map(|(name, parameter)| (name.as_bytes().to_vec(), parameter))
        .collect()
}

/// Changes all of the parameters or none. It looks up all names first, then parses all values, and
/// only then changes anything.
fn set(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if !call.args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let named = find_all(call)?;
    let mut changes = Vec::with_capacity(named.len());
    for (parameter, text) in named {
        let value = parameter.kind.parse(&text).map_err(|refusal| failed(parameter.name, &refusal))?;
        if parameter.name == "maxmemory" && call.node.is_frontend() && value.size() > 0 {
            // A frontend only forwards requests to nodes, and has nothing to evict. So above a
            // limit, it would refuse writes instead of forwarding them.
            return Err(failed(parameter.name, &"a frontend holds no data"));
        }
        if parameter.name == "save" && call.node.snapshots.path.is_none() && !value.to_string().is_empty() {
            return Err(failed(parameter.name, &"this process has no data directory"));
        }
        changes.push((parameter, value));
    }
    let sets_password = changes.iter().any(|(parameter, _)| parameter.name == "requirepass");
    if sets_password && call.node.users.is_provisional() {
        // The cluster's users may refuse this client, and its password would outlast its login.
        return Ok(Flow::Unsettled);
    }
    apply(call, &changes)?;
    if sets_password {
        override_passwords(call.node);
    }
    let events = changes.iter().find(|(parameter, _)| matches!(parameter.effect, Effect::EventClasses));
    if let Some(classes) = events.and_then(|(_, letters)| Classes::parse(&letters.to_string())) {
        if call.node.cluster.is_some() {
            return Ok(Flow::AsyncAction(AsyncAction::ShareClasses(classes)));
        }
        call.node.pubsub.channels.set_classes(classes);
    }
    call.reply_ok()
}

/// Not an effect of the parameter, because undoing a refused CONFIG SET could not restore them.
fn override_passwords(node: &Node) {
    node.users.override_passwords();
    if !node.users.needs_password() && node.identity.relies_on_password {
        let bind = &node.identity.bind;
        tracing::warn!(
            "CONFIG SET has removed the password: any machine that can connect to {bind} can read and write every key"
        );
    }
}

fn find_all(call: &Call<'_>) -> Result<Vec<(&'static Parameter, String)>, CommandError> {
    let mut found: Vec<(&Parameter, String)> = Vec::new();
    for at in (2..call.args.len()).step_by(2) {
        let parameter = parameters::find(call.arg(at)).ok_or_else(|| unknown(&call.text(at)))?;
        match parameter.access {
            Access::Immutable => return Err(failed(&call.text(at), &"can't set immutable config")),
            Access::Protected => return Err(failed(&call.text(at), &"can't set protected config")),
            Access::Open | Access::Secret | Access::Hidden => {}
        }
        if found.iter().any(|(other, _)| other.name == parameter.name) {
            return Err(failed(&call.text(at), &"duplicate parameter"));
        }
        found.push((parameter, call.text(at + 1)));
    }
    Ok(found)
}

/// Makes the changes. If one is refused, the earlier ones are undone.
fn apply(call: &Call<'_>, changes: &[(&Parameter, Value)]) -> Result<(), CommandError> {
    let port = call.session.entry_port;
    let before: Vec<_> =
        changes.iter().map(|(parameter, _)| parameter.kind.parse(&parameter.read(call.node, port))).collect();
    for (done, (parameter, value)) in changes.iter().enumerate() {
        if let Err(refusal) = parameter.write(call.node, port, value) {
            for ((parameter, _), old) in changes[..done].iter().zip(&before) {
                if let Ok(old) = old {
                    // This value was valid a moment ago, so it is not refused now.
                    let _held = parameter.write(call.node, port, old);
                }
            }
            return Err(failed(parameter.name, &refusal));
        }
    }
    Ok(())
}

fn unknown(name: &str) -> CommandError {
    CommandError::from(format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'"))
}

fn failed(name: &str, reason: &dyn std::fmt::Display) -> CommandError {
    CommandError::from(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"))
}

fn secrets_of_set(args: Args<'_>) -> Positions {
    let is_secret = |at: &usize| parameters::find(&args[*at]).is_some_and(|found| found.access == Access::Secret);
    (2..args.len().saturating_sub(1)).step_by(2).filter(is_secret).map(|at| at as u32 + 1).collect()
}

fn reset_statistics(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.node.telemetry.reset();
    call.node.store.reset_counters();
    call.node.clients.reset_counters();
    call.node.reclaimer.reset();
    call.node.users.log.reset_counts();
    call.reply_ok()
}

/// Always fails. The configuration file belongs to the operator: it is TOML with comments and
/// groups, and often read-only in a container.
fn rewrite(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    Err(match call.node.identity.config_file {
        None => CommandError::text("ERR The server is running without a config file"),
        Some(_) => CommandError::text("ERR Rewriting config file: this server never changes its configuration file"),
    })
}

/// Gives `to` each parameter that `CONFIG SET` has changed on `from`. Both nodes have started with
/// the same configuration.
pub(crate) fn copy_parameters(from: &Node, to: &Node) {
    for parameter in parameters::all() {
        let text = parameter.read(from, EntryPort::Open);
        if let Some(value) = parameter.kind.parse(&text).ok().filter(|_| text != parameter.read(to, EntryPort::Open)) {
            // A refused parameter is a fact about the node, such as its port.
            let _refused = parameter.write(to, EntryPort::Open, &value);
        }
    }
}

/// A valid value of a parameter, from the node's configuration.
#[derive(Debug, Clone)]
pub struct ParameterValue {
    name: &'static str,
    value: Value,
}

impl ParameterValue {
    /// # Errors
    /// The reason for which `CONFIG SET` would refuse the value.
    pub(crate) fn parse(name: &'static str, text: &str) -> Result<ParameterValue, String> {
        let parameter = parameters::find(name.as_bytes()).filter(|parameter| parameter.has_effect());
        let kind = parameter.ok_or("the parameter has no effect")?.kind;
        Ok(ParameterValue { name, value: kind.parse(text).map_err(|refusal| refusal.to_string())? })
    }

    pub(crate) fn is(&self, name: &str, value: &str) -> bool {
        self.name == name && self.value.to_string() == value
    }

    pub(crate) fn apply(&self, node: &Node) {
        let parameter = parameters::find(self.name.as_bytes());
        let written = parameter.map(|parameter| parameter.write(node, EntryPort::Open, &self.value));
        debug_assert_eq!(written, Some(Ok(())), "a parameter with an effect accepts each parsed value");
    }
}

#[cfg(test)]
pub(crate) fn names_with_effect() -> impl Iterator<Item = &'static str> {
    parameters::all().filter(|parameter| parameter.has_effect()).map(|parameter| parameter.name)
}
