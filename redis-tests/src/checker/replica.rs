//! The replica of the checker's database. A test can pause its replay and cut its connections.

use std::net::Ipv4Addr;

use crate::cluster::link_proxy::LinkProxy;
use crate::database::Database;

/// The address where the replica listens.
const INSIDE: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// The address of the proxy, through which nodes connect to the replica.
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// A streaming replica behind a proxy that can be closed.
pub struct Replica {
    database: Database,
    proxy: Option<LinkProxy>,
}

impl Replica {
    /// Starts a replica of `primary`.
    pub fn of(primary: &Database) -> Self {
        let mut replica = Self { database: primary.standby(), proxy: None };
        replica.open();
        replica
    }

    /// The URL for `--origin-replica`.
    pub fn url(&self) -> String {
        self.database.url().replace(&INSIDE.to_string(), &OUTSIDE.to_string())
    }

    /// Pauses the replay of the write-ahead log.
    pub fn pause_replay(&self) {
        self.database.sql("SELECT pg_wal_replay_pause()");
    }

    /// Resumes the replay.
    pub fn resume_replay(&self) {
        self.database.resume_replay();
    }

    /// Closes the connections and refuses new ones.
    pub fn close(&mut self) {
        self.proxy = None;
    }

    /// Accepts connections again.
    pub fn open(&mut self) {
        self.proxy = Some(LinkProxy::between(OUTSIDE, INSIDE, &[self.database.port()], 0));
    }
}
