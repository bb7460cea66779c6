//! Decides whether a node moves to the server that a login has reached.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Reached, ServerId};
use crate::connect::settings::ResultSettings;

/// How long a former primary is refused. After a switchover, caches of the DNS can still return its
/// address, and nodes must not alternate between the two servers.
const RETURN_DELAY: Duration = Duration::from_secs(30);

/// The number of former primaries that are remembered. Each restart of a server adds one.
const MAX_FORMER: usize = 16;

/// The primaries that one URL has led to.
#[derive(Debug, Default)]
pub(super) struct Servers {
    /// The server of the last login that was admitted.
    last: Option<Reached>,
    /// True if the feeds have left that server since.
    has_left: bool,
    former: VecDeque<FormerServer>,
    /// The server whose changes the feeds report.
    followed: Option<ServerId>,
}

#[derive(Debug)]
struct FormerServer {
    server: ServerId,
    /// `None` if only the feed leader has reached it.
    host: Option<String>,
    left_at: Instant,
}

/// The condition on which a node uses a former primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ReturnPolicy {
    /// No group writes or has a feed, so the URL may lead to several servers in turn.
    #[default]
    Always,
    AfterDelay,
    /// The feed leader must go back first.
    AfterFeeds,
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
    Refused,
    /// The node uses a former primary beside the present one.
    Tolerated,
}

impl Servers {
    pub(super) fn present(&self) -> Option<&ServerId> {
        self.last.as_ref().filter(|_| !self.has_left).map(|last| &last.server)
    }

    pub(super) fn followed(&self) -> Option<&ServerId> {
        self.followed.as_ref()
    }

    pub(super) fn result_settings(&self) -> Option<Arc<ResultSettings>> {
        self.last.as_ref().map(|last| Arc::clone(&last.result_settings))
    }

    pub(super) fn has_other_settings(&self, reached: &Reached) -> bool {
        self.last.as_ref().is_some_and(|last| last.settings != reached.settings)
    }

    pub(super) fn arrive(&mut self, reached: &Reached, policy: ReturnPolicy, now: Instant) -> Arrival {
        let arrival = match (self.as_former(reached), self.present()) {
            (Some(_), _) if policy == ReturnPolicy::Always => return Arrival::Tolerated,
            (Some(former), _) if !self.may_return(former, reached, policy, now) => return Arrival::Refused,
            (Some(_), _) => Arrival::Return,
            (None, Some(present)) if *present != reached.server => Arrival::OtherServer,
            (None, Some(_)) if self.has_other_settings(reached) => Arrival::OtherSettings,
            (None, _) => Arrival::Same,
        };
        self.former.retain(|former| former.server != reached.server);
        let (last, has_left) = (self.last.replace(reached.clone()), std::mem::take(&mut self.has_left));
        if let Some(last) = last.filter(|last| !has_left && last.server != reached.server) {
            self.leave(FormerServer { server: last.server, host: Some(last.host), left_at: now });
        }
        arrival
    }

    /// A former primary that has restarted has a new id, so its host counts, too.
    fn as_former(&self, reached: &Reached) -> Option<&FormerServer> {
        let is_move = self.last.as_ref().is_some_and(|last| last.host != reached.host)
            && self.followed() != Some(&reached.server);
        let at_host = || self.former.iter().find(|former| is_move && former.host.as_ref() == Some(&reached.host));
        self.former.iter().find(|former| former.server == reached.server).or_else(at_host)
    }

    fn may_return(&self, former: &FormerServer, reached: &Reached, policy: ReturnPolicy, now: Instant) -> bool {
        match (self.last.as_ref().map(|last| last.is_read_only), reached.is_read_only) {
            // A list of hosts falls back to a read-only server whenever the writable one fails.
            (Some(false), true) => false,
            // A node that starts during a switchover can meet the two servers in the wrong order.
            (Some(true), false) => true,
            _ if policy == ReturnPolicy::AfterFeeds && self.followed.is_some() && former.server == reached.server => {
                false
            }
            _ => now - former.left_at >= RETURN_DELAY,
        }
    }

    /// Returns true if the present server was left.
    pub(super) fn set_followed(&mut self, server: Option<ServerId>, now: Instant) -> bool {
        let former = std::mem::replace(&mut self.followed, server.clone());
        let Some((former, server)) = former.zip(server).filter(|(former, server)| former != server) else {
            return false;
        };
        self.former.retain(|known| known.server != server);
        let was_present = self.present() == Some(&former);
        self.has_left |= was_present;
        if self.former.iter().all(|known| known.server != former) {
            let host = self.last.as_ref().filter(|_| was_present).map(|last| last.host.clone());
            self.leave(FormerServer { server: former, host, left_at: now });
        }
        was_present
    }

    fn leave(&mut self, former: FormerServer) {
        self.former.push_front(former);
        self.former.truncate(MAX_FORMER);
    }
}

#[cfg(test)]
mod tests {
    use super::Arrival::*;
    use super::ReturnPolicy::*;
    use super::*;

    /// The name is that of the host, and a digit for each restart.
    fn writable(name: &str) -> Reached {
        let host = name.trim_end_matches(char::is_numeric).to_owned();
        Reached {
            server: name.into(),
            host,
            settings: String::new(),
            result_settings: Arc::default(),
            is_read_only: false,
        }
    }

    fn read_only(name: &str) -> Reached {
        Reached { is_read_only: true, ..writable(name) }
    }

    #[test]
    fn a_former_primary_is_refused_for_a_while_even_after_its_restart() {
        let (mut servers, began) = (Servers::default(), Instant::now());
        let names = ["blue", "blue", "green", "blue", "blue2", "green", "green2", "green3"];
        let arrivals = names.map(|name| servers.arrive(&writable(name), AfterDelay, began));
        assert_eq!(arrivals, [Same, Same, OtherServer, Refused, Refused, Same, OtherServer, OtherServer]);
        let later = ["blue2", "green3"].map(|name| servers.arrive(&writable(name), AfterDelay, began + RETURN_DELAY));
        assert_eq!(later, [Return, Refused]);
    }

    #[test]
    fn a_writable_primary_replaces_a_read_only_one_at_once_and_for_good() {
        let (mut servers, now) = (Servers::default(), Instant::now());
        let logins = [writable("green"), read_only("blue"), writable("green")];
        assert_eq!(logins.map(|it| servers.arrive(&it, AfterDelay, now)), [Same, OtherServer, Return]);
        let later = ["blue", "blue2"].map(|name| servers.arrive(&read_only(name), AfterDelay, now + 9 * RETURN_DELAY));
        assert_eq!(later, [Refused; 2]);
    }

    #[test]
    fn a_node_leaves_a_server_with_the_feeds_and_returns_with_them() {
        let (mut servers, now) = (Servers::default(), Instant::now());
        servers.arrive(&writable("blue"), AfterFeeds, now);
        assert_eq!(["blue", "green"].map(|name| servers.set_followed(Some(name.into()), now)), [false, true]);
        assert_eq!(servers.arrive(&writable("blue"), AfterFeeds, now + 9 * RETURN_DELAY), Refused);
        servers.set_followed(Some("blue".into()), now);
        assert_eq!(servers.arrive(&writable("blue"), AfterFeeds, now), Same);
    }

    #[test]
    fn servers_may_take_turns_if_no_group_writes_or_has_a_feed() {
        let (mut servers, now) = (Servers::default(), Instant::now());
        let arrivals = ["one", "other", "one", "other"].map(|name| servers.arrive(&writable(name), Always, now));
        assert_eq!(arrivals, [Same, OtherServer, Tolerated, Same]);
    }
}
