//! Runs the requests of the node's own tasks.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use forebay_resp::{Args, Reply};

use super::{Engine, Withheld};
use crate::client::clients::Client;
use crate::client::session::{EntryPort, Session};

impl Engine {
    /// Runs a command on the nodes that it concerns, and returns its reply when the replicas have its
    /// changes.
    ///
    /// # Errors
    /// When the command fails, or its result is unknown.
    pub async fn run_internal(&self, client: &Arc<Client>, args: &[&[u8]]) -> Result<Bytes, String> {
        let mut session = Session::new(Arc::clone(client), self.node.http_worker(), true, EntryPort::Open);
        session.caller.is_internal = true;
        session.now = self.node.clock.unix_millis();
        let mut reply = Reply::new();
        let _step = self.execute(&mut session, Args::from(args), &mut reply).await;
        self.release(&mut session).await.map_err(Withheld::error)?;
        match reply.chunk().split_first() {
            Some((b'-', line)) => Err(String::from_utf8_lossy(line).trim_end().to_owned()),
            Some(_) => Ok(reply.copy_to_bytes(reply.remaining())),
            None => Err("there is no reply".to_owned()),
        }
    }
}
