//! Failed logins, by listener.

use std::net::IpAddr;
use std::sync::Arc;

use forebay_cluster::peer::FailedLogins;
use tracing::warn;

/// The failed logins at each listener.
#[derive(Default)]
pub struct Logins {
    resp: FailedLogins,
    http: FailedLogins,
    /// The peer port and the Raft port note their refusals themselves.
    peer: Arc<FailedLogins>,
}

impl Logins {
    pub fn new(peer: Arc<FailedLogins>) -> Logins {
        Logins { peer, ..Logins::default() }
    }

    /// Notes a wrong password in AUTH or HELLO.
    pub fn failed_by_resp(&self, client: IpAddr) {
        note(&self.resp, "resp", client);
    }

    /// Notes a wrong password in an HTTP request.
    pub fn failed_by_http(&self, client: IpAddr) {
        note(&self.http, "http", client);
    }

    /// The name and the count of each listener.
    pub fn counts(&self) -> [(&'static str, u64); 3] {
        [("resp", self.resp.count()), ("http", self.http.count()), ("peer", self.peer.count())]
    }

    /// The wrong passwords of clients, as Redis counts them in `acl_access_denied_auth`.
    pub fn of_clients(&self) -> u64 {
        self.resp.count() + self.http.count()
    }

    pub(super) fn reset(&self) {
        [&self.resp, &self.http, &self.peer].into_iter().for_each(FailedLogins::reset);
    }
}

/// The line has neither the password nor the user, because clients confuse the two.
fn note(logins: &FailedLogins, listener: &'static str, client: IpAddr) {
    if logins.note(client, "") {
        warn!(%client, listener, total = logins.count(), "a login failed: wrong password or user");
    }
}
