//! Loads keys before clients ask for them: those of `preload` ([`preload()`]), those of
//! `refresh = "on_change"`, and those that a snapshot names.
//!
//! These are ordinary loads of missing keys, so they pass the same fences as a client's.

mod preload;
mod restored;

use std::convert::Infallible;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use forebay_resp::{Args, Reply};
use futures_util::future::join_all;

use crate::client::clients::Client;
use crate::client::session::{EntryPort, Session};
use crate::engine::Engine;

pub use preload::{Warmings, preload};
pub use restored::load_restored;

/// The keys of one request. Their owners load them in one query each.
const KEYS_OF_REQUEST: usize = 100;

/// Loads the keys that changes have removed, when they are due. Never returns.
pub async fn refresh(engine: Arc<Engine>) -> Infallible {
    loop {
        let due = engine.node().freshness.refreshes.due().await;
        // A key whose load fails is left to its next reader, which gets the error.
        let loads: Vec<_> = due.chunks(KEYS_OF_REQUEST).map(|keys| load(&engine, keys)).collect();
        join_all(loads).await;
    }
}

/// Lets the owners load the missing ones of these keys. Returns how many of the keys exist.
///
/// # Errors
/// The first error of a load. The other keys are still loaded.
async fn load(engine: &Engine, keys: &[Bytes]) -> Result<usize, String> {
    ask(engine, &[&b"EXISTS"[..]].into_iter().chain(keys.iter().map(Bytes::as_ref)).collect::<Vec<_>>()).await
}

/// Runs a command, and returns its reply if that is a number, or else 0.
async fn ask(engine: &Engine, args: &[&[u8]]) -> Result<usize, String> {
    let node = engine.node();
    let now = node.clock.unix_millis();
    let mut session = Session::new(Arc::new(Client::of_peers(now)), node.http_worker(), true, EntryPort::Open);
    session.now = now;
    session.caller.is_part = true;
    let mut reply = Reply::new();
    let _step = engine.execute(&mut session, Args::from(args), &mut reply).await;
    match reply.chunk().split_first() {
        Some((b'-', line)) => Err(String::from_utf8_lossy(line).trim_end().to_owned()),
        line => Ok(line.and_then(|(_, count)| str::from_utf8(count).ok()?.trim_end().parse().ok()).unwrap_or_default()),
    }
}
