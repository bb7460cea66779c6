//! Decides whether a node moves to the server that a login has reached.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::{Reached, ServerId};

/// How long a former primary is refused. After a switchover, caches of the DNS can still return its
/// address, and nodes must not alternate between the two servers.
const RETURN_DELAY: Duration = Duration::from_secs(30);

/// The number of former primaries that are remembered. Each restart of a server adds one.
const MAX_FORMER: usize = 16;

/// The primaries that one URL has led to.
#[derive(Debug, Default)]
pub(super) struct Servers {
    present: Option<Reached>,
    /// Each with the time at which it was left.
    former: VecDeque<(ServerId, Instant)>,
    /// The server whose changes the feeds report.
    followed: Option<ServerId>,
    /// Those of the last login. They outlast `present`, because loaded values do.
    settings: Option<String>,
}

/// The meaning of a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    Same,
    OtherSettings,
    OtherServer,
    /// The node goes back to a former primary.
    Return,
    /// The node stays where it is.
    EarlyReturn,
}

impl Servers {
    pub(super) fn present(&self) -> Option<&ServerId> {
        self.present.as_ref().map(|present| &present.server)
    }

    pub(super) fn followed(&self) -> Option<&ServerId> {
        self.followed.as_ref()
    }

    pub(super) fn arrive(&mut self, reached: &Reached, now: Instant) -> Arrival {
        let left_at = self.former.iter().find(|(server, _)| *server == reached.server).map(|(_, at)| *at);
        // A node that starts during a switchover can meet the two servers in the wrong order.
        let is_better = !reached.is_read_only && self.present.as_ref().is_some_and(|present| present.is_read_only);
        let arrival = match (left_at, &self.present) {
            (Some(at), _) if now - at < RETURN_DELAY && !is_better => return Arrival::EarlyReturn,
            (Some(_), _) => Arrival::Return,
            (None, Some(present)) if present.server != reached.server => Arrival::OtherServer,
            (None, Some(present)) if present.settings != reached.settings => Arrival::OtherSettings,
            (None, _) => Arrival::Same,
        };
        self.former.retain(|(server, _)| *server != reached.server);
        if let Some(former) = self.present.replace(reached.clone()).filter(|former| former.server != reached.server) {
            self.leave(former.server, now);
        }
        arrival
    }

    /// Returns true if the last login had other settings.
    pub(super) fn replace_settings(&mut self, settings: &str) -> bool {
        self.settings.replace(settings.to_owned()).is_some_and(|former| former != settings)
    }

    /// Returns true if the present server was left.
    pub(super) fn set_followed(&mut self, server: Option<ServerId>, now: Instant) -> bool {
        let former = std::mem::replace(&mut self.followed, server.clone());
        let Some((former, server)) = former.zip(server).filter(|(former, server)| former != server) else {
            return false;
        };
        self.former.retain(|(known, _)| *known != server && *known != former);
        let was_present = self.present.take_if(|present| present.server == former).is_some();
        self.leave(former, now);
        was_present
    }

    fn leave(&mut self, server: ServerId, now: Instant) {
        self.former.push_front((server, now));
        self.former.truncate(MAX_FORMER);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writable(name: &str) -> Reached {
        Reached { server: name.into(), settings: String::new(), is_read_only: false }
    }

    #[test]
    fn a_former_primary_is_refused_for_a_while() {
        let (mut servers, began) = (Servers::default(), Instant::now());
        let arrivals = ["blue", "blue", "green", "blue", "green"].map(|name| servers.arrive(&writable(name), began));
        assert_eq!(arrivals, [Arrival::Same, Arrival::Same, Arrival::OtherServer, Arrival::EarlyReturn, Arrival::Same]);
        assert_eq!(servers.arrive(&writable("blue"), began + RETURN_DELAY), Arrival::Return);
        assert_eq!(servers.arrive(&writable("green"), began + RETURN_DELAY), Arrival::EarlyReturn);
    }

    #[test]
    fn a_writable_primary_replaces_a_read_only_one_at_once() {
        let (mut servers, now) = (Servers::default(), Instant::now());
        let blue = Reached { is_read_only: true, ..writable("blue") };
        let arrivals = [&writable("green"), &blue, &writable("green"), &blue].map(|it| servers.arrive(it, now));
        assert_eq!(arrivals, [Arrival::Same, Arrival::OtherServer, Arrival::Return, Arrival::EarlyReturn]);
    }

    #[test]
    fn a_node_leaves_the_server_that_the_feeds_have_left() {
        let (mut servers, now) = (Servers::default(), Instant::now());
        servers.arrive(&writable("blue"), now);
        assert_eq!(["blue", "green"].map(|name| servers.set_followed(Some(name.into()), now)), [false, true]);
        assert_eq!(servers.arrive(&writable("blue"), now), Arrival::EarlyReturn);
        servers.set_followed(Some("blue".into()), now);
        assert_eq!(servers.arrive(&writable("blue"), now), Arrival::Same);
    }
}
