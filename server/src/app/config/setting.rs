//! A row of the table of settings ([`Setting`]): all properties of a setting except its type, which
//! comes from the function that parses it.

/// One setting.
pub(super) struct Setting {
    /// The flag without its dashes.
    pub(super) name: &'static str,
    /// The placeholder for the value in the help; empty for a switch, which is on or off.
    pub(super) value: &'static str,
    /// The default, written as on the command line; empty for none.
    pub(super) default: &'static str,
    /// True if it may be given several times.
    pub(super) repeats: bool,
    /// True if the value can contain a password. It is then masked in the process list, and the
    /// setting `NAME-file`, if there is one, can name a file with the value.
    pub(super) is_secret: bool,
    pub(super) topic: Topic,
    /// The reason why a frontend does not have the setting. (A frontend is a process that stores
    /// nothing and forwards requests to nodes.) `None` if it has the setting.
    pub(super) not_for_frontends: Option<&'static str>,
    pub(super) audience: Audience,
    /// The text in the help and in `docs/settings.md`, on one line.
    pub(super) help: &'static str,
}

/// The kinds of processes that read a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    /// Nodes and frontends.
    Servers,
    /// Nodes, frontends, and the commands `forebay cluster` and `forebay groups`.
    All,
    /// Only the commands `forebay cluster` and `forebay groups`.
    Commands,
    /// Only `forebay sidecar`.
    Sidecars,
}

/// A heading of the help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topic {
    Listeners,
    Node,
    Cluster,
    Memory,
    Snapshots,
    Origin,
    Access,
    Running,
    Tuning,
}

impl Setting {
    pub(super) const fn new(
        topic: Topic,
        name: &'static str,
        value: &'static str,
        default: &'static str,
        help: &'static str,
    ) -> Setting {
        let audience = Audience::Servers;
        Setting {
            name,
            value,
            default,
            repeats: false,
            is_secret: false,
            topic,
            not_for_frontends: None,
            audience,
            help,
        }
    }

    pub(super) const fn repeating(mut self) -> Setting {
        self.repeats = true;
        self
    }

    pub(super) const fn secret(mut self) -> Setting {
        self.is_secret = true;
        self
    }

    pub(super) const fn of_nodes(mut self, why: &'static str) -> Setting {
        self.not_for_frontends = Some(why);
        self
    }

    pub(super) const fn for_all(mut self) -> Setting {
        self.audience = Audience::All;
        self
    }

    pub(super) const fn of_commands(mut self) -> Setting {
        self.audience = Audience::Commands;
        self
    }

    pub(super) const fn of_sidecars(mut self) -> Setting {
        self.audience = Audience::Sidecars;
        self
    }

    pub(super) fn is_of_servers(&self) -> bool {
        matches!(self.audience, Audience::Servers | Audience::All)
    }

    pub(super) fn is_of_commands(&self) -> bool {
        matches!(self.audience, Audience::Commands | Audience::All)
    }

    pub(super) fn is_switch(&self) -> bool {
        self.value.is_empty()
    }

    /// `--http-port`
    pub(super) fn flag(&self) -> String {
        format!("--{}", self.name)
    }

    /// `FOREBAY_HTTP_PORT`
    pub(super) fn variable(&self) -> String {
        format!("FOREBAY_{}", self.name.to_uppercase().replace('-', "_"))
    }

    /// `http_port`
    pub(super) fn key(&self) -> String {
        self.name.replace('-', "_")
    }
}

impl Topic {
    pub(super) fn heading(self) -> &'static str {
        match self {
            Topic::Listeners => "Listeners",
            Topic::Node => "Node",
            Topic::Cluster => "Cluster",
            Topic::Memory => "Memory",
            Topic::Snapshots => "Snapshots",
            Topic::Origin => "Origin",
            Topic::Access => "Access",
            Topic::Running => "Running",
            Topic::Tuning => "Tuning",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_has_three_names() {
        let setting = Setting::named("http-port");
        assert_eq!(setting.flag(), "--http-port");
        assert_eq!(setting.variable(), "FOREBAY_HTTP_PORT");
        assert_eq!(setting.key(), "http_port");
    }
}
