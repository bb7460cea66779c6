//! `--port-offset`, which lets several nodes share a machine and a configuration.

use std::path::PathBuf;

use super::parse;
use super::reader::{BadValue, SettingsReader};
use super::setting::Setting;

impl SettingsReader<'_> {
    pub(super) fn port_offset(&mut self) -> u16 {
        self.value("port-offset", |text| {
            let bad_value = |_| BadValue::new(format!("`{text}` is not an offset"), "write a number such as 10");
            text.parse().map_err(bad_value)
        })
    }

    /// The port of a listener, with the offset.
    pub(super) fn port(&mut self, name: &str) -> u16 {
        let port = self.value(name, parse::port);
        self.moved(port)
    }

    /// As [`Self::port`], for a listener that can be off.
    pub(super) fn port_or_off(&mut self, name: &str) -> Option<u16> {
        self.value(name, parse::port_or_off).map(|port| self.moved(port))
    }

    /// Each offset has its own default directory, because two nodes must not share one.
    pub(super) fn data_dir(&mut self) -> Option<PathBuf> {
        let is_given = self.optional("data-dir", parse::text).is_some();
        let directory = self.value("data-dir", parse::path_or_none)?;
        let offset = self.port_offset();
        Some(if is_given || offset == 0 { directory } else { format!("{}-{offset}", directory.display()).into() })
    }

    /// Snapshots need a data directory.
    /// The append-only log has all keys, and saves its own snapshots.
    pub(super) fn save_interval(&mut self, appendonly: bool) -> Option<std::time::Duration> {
        let interval = self.value("save", parse::save_interval)?;
        match (self.optional("save", parse::text).is_some(), self.data_dir().is_some()) {
            (true, false) => {
                self.refuse("save", BadValue::new("snapshots need a data directory", "set --data-dir, or --save off"));
                None
            }
            (is_given, has_directory) => (is_given || has_directory && !appendonly).then_some(interval),
        }
    }

    /// The log needs a data directory, and the records that only a member of a cluster makes.
    pub(super) fn appendonly(&mut self, is_member: bool) -> bool {
        let bad_value = match (self.value("appendonly", parse::switch), self.data_dir(), is_member) {
            (false, ..) => return false,
            (true, Some(_), true) => return true,
            _ if self.command_line.task.is_command() || !self.command_line.task.has(Setting::named("appendonly")) => {
                return false;
            }
            (true, None, _) => BadValue::new("the append-only log needs a data directory", "set --data-dir"),
            (true, _, false) => BadValue::new("the append-only log needs a peer port", "leave out `--peer-port off`"),
        };
        self.refuse("appendonly", bad_value);
        false
    }

    fn moved(&mut self, port: u16) -> u16 {
        if port == 0 {
            return 0;
        }
        port.checked_add(self.port_offset()).unwrap_or_else(|| {
            self.refuse("port-offset", BadValue::new("it moves a port beyond 65535", "write a smaller number"));
            port
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::app::config::tests::{config, diagnostics};

    #[test]
    fn all_ports_move_unless_they_are_free_or_off() {
        let moved = config(&["--port-offset=10", "--http-port=80", "--direct-port=0", "--metrics-port=off"], &[]);
        let (listeners, member) = (&moved.listeners, moved.role.member().expect("a peer port"));
        assert_eq!((listeners.port, member.peer_port, member.raft_port), (6389, 8011, 7010));
        assert_eq!((listeners.http_port, listeners.direct_port, listeners.metrics_port), (Some(90), Some(0), None));
        assert_eq!(config(&["cluster", "status", "--port-offset=10"], &[]).node, "127.0.0.1:8011");
        assert_eq!(diagnostics(&["--port-offset=65000"], &[]).len(), 1);
    }

    #[test]
    fn only_the_default_data_directory_moves() {
        let directory = |arguments: &[&str]| config(arguments, &[]).identity.data_dir;
        assert_eq!(directory(&[]), Some("./forebay-data".into()));
        assert_eq!(directory(&["--port-offset=10"]), Some("./forebay-data-10".into()));
        assert_eq!(directory(&["--port-offset=10", "--data-dir=mine"]), Some("mine".into()));
    }
}
