//! The connection to the simulator's model of Postgres, `model://HOST:PORT`. The model has a row
//! for each key, transactions, snapshots and a commit log, but no SQL. Messages are lines of JSON.
//! A learned query has one parameter, the key of its row. The first line of a session is the name of the primary, or empty at a replica.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_platform::net::NetStream;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use crate::endpoint::Reached;
use crate::load::Value;
use crate::load::results::{Found, Results};
use crate::session::{MatchedKey, SessionError};
use crate::snapshot::{Snapshot, Xid};
use crate::write::plan::{Failure, PreparedWrite};
use crate::write::{WriteError, Written};
use crate::{DatabaseFacts, GroupConfig, QueryDigest, is_query_key};

#[derive(Debug, Serialize, Deserialize)]
pub enum ModelRequest {
    Load {
        keys: Vec<String>,
    },
    /// One transaction, which fails after `until` on the model's clock. `None` removes a row.
    Write {
        rows: Vec<(String, Option<String>)>,
        until: Duration,
    },
    /// Takes over the replication slot, and asks for the commits that this connection has not got.
    /// `confirmed` counts only if `slot` is still its name.
    Poll {
        term: u64,
        slot: String,
        confirmed: u64,
    },
}

/// The reply to any request. The model refuses a request by closing the connection.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ModelReply {
    pub clock: Duration,
    pub snapshot: String,
    pub values: Vec<Option<String>>,
    pub slot: String,
    pub is_read_only: bool,
    /// The polled commits, or that of the write.
    pub commits: Vec<ModelCommit>,
    /// For a poll, the transactions that are in the log, but not visible yet.
    pub running: Vec<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ModelCommit {
    pub position: u64,
    pub xid: u64,
    /// `None` after a TRUNCATE.
    pub keys: Option<Vec<String>>,
}

#[derive(Debug)]
pub struct ModelSession {
    stream: BufReader<NetStream>,
    /// False if a request was given up before its reply.
    pub is_ready: bool,
    pub reached: Option<Reached>,
}

/// The host and the port in the URL of a model. Always `None` outside of a simulation.
pub fn address(url: &str) -> Option<&str> {
    url.strip_prefix("model://").filter(|_| forebay_platform::is_simulated())
}

impl ModelSession {
    pub async fn connect(address: &str) -> Result<ModelSession, SessionError> {
        let (mut stream, mut line) =
            (BufReader::new(NetStream::connect(address).await.map_err(broken)?), String::new());
        stream.read_line(&mut line).await.map_err(broken)?;
        let name = line.strip_suffix('\n').ok_or_else(|| broken("the connection has ended"))?;
        let reached = Reached {
            server: name.into(),
            host: name.to_owned(),
            settings: String::new(),
            result_settings: Default::default(),
            is_read_only: false,
        };
        Ok(ModelSession { stream, is_ready: true, reached: (!name.is_empty()).then_some(reached) })
    }

    pub async fn ask(&mut self, request: ModelRequest) -> Result<(ModelReply, Snapshot), SessionError> {
        let (request, mut line) = (serde_json::to_string(&request).map_err(broken)? + "\n", String::new());
        self.is_ready = false;
        self.stream.write_all(request.as_bytes()).await.map_err(broken)?;
        self.stream.read_line(&mut line).await.map_err(broken)?;
        let reply: ModelReply = serde_json::from_str(&line).map_err(|_| broken("the connection has ended"))?;
        let snapshot = reply.snapshot.parse().map_err(broken)?;
        self.is_ready = true;
        Ok((reply, snapshot))
    }

    pub async fn snapshot(&mut self) -> Result<Snapshot, SessionError> {
        Ok(self.ask(ModelRequest::Load { keys: Vec::new() }).await?.1)
    }

    pub(crate) fn facts(&self) -> DatabaseFacts {
        let identity = self.reached.as_ref().map(|reached| reached.server.to_string()).unwrap_or_default();
        let (defaults, reloaded_at, clock, version, hazards) = Default::default();
        DatabaseFacts { identity, defaults, reloaded_at, clock, version, hazards: Some(hazards) }
    }

    pub(crate) async fn load(&mut self, keys: &[&MatchedKey], results: &mut Results<'_>) -> Result<(), SessionError> {
        let rows = keys.iter().map(|matched| row_of_query(&matched.key).unwrap_or_else(|| text(&matched.key)));
        let (reply, snapshot) = self.ask(ModelRequest::Load { keys: rows.collect() }).await?;
        let snapshot = Some(Arc::new(snapshot));
        for ((result, value), matched) in results.keys.iter_mut().zip(reply.values).zip(keys) {
            let shape = |row| if is_query_key(&matched.key) { Value::List(vec![row]) } else { Value::String(row) };
            let value = value.map(Bytes::from).map(shape);
            *result = Ok(Found { value, snapshot: snapshot.clone(), ..Found::default() });
        }
        Ok(())
    }

    pub(crate) async fn write(
        &mut self,
        writes: &[PreparedWrite],
        until: Instant,
    ) -> Result<Vec<Result<Written, WriteError>>, Failure> {
        let rows = writes.iter().map(|write| (text(&write.matched.key), write.value.as_ref().map(text))).collect();
        let unknown = |error: SessionError| Failure::unknown(error.to_string());
        let clock = self.ask(ModelRequest::Load { keys: Vec::new() }).await.map_err(unknown)?.0.clock;
        let request = ModelRequest::Write { rows, until: clock + until.saturating_duration_since(Instant::now()) };
        let (reply, snapshot) = self.ask(request).await.map_err(unknown)?;
        let xid = reply.commits.first().map(|commit| Xid(commit.xid));
        Ok(vec![
            Ok(Written { xid, snapshot: Some(Arc::new(snapshot)), rows: 1, is_mixed: writes.len() > 1 });
            writes.len()
        ])
    }
}

/// The key of a learned query that reads this row.
pub fn key_of_query(group: &GroupConfig, row: &str) -> Bytes {
    [QueryDigest::of(&group.definition()).key_prefix(), format!("[{row:?}]").into()].concat().into()
}

fn row_of_query(key: &[u8]) -> Option<String> {
    let [row] = serde_json::from_slice(key.strip_prefix(&*QueryDigest::of_key(key)?.key_prefix())?).ok()?;
    row
}

fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn broken(error: impl ToString) -> SessionError {
    SessionError::Unreachable(error.to_string())
}
