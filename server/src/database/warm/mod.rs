//! Loads keys before clients ask for them.
//!
//! These are ordinary loads of missing keys, so they pass the same fences as a client's.
//!
//! | module | content |
//! |---|---|
//! | `preload` | the keys that a group's `preload` names, and `forebay groups warm` |
//! | `refresh` | keys that a change has removed, with `refresh = "on_change"` |

mod preload;
mod refresh;

use std::sync::Arc;

use bytes::{Buf, Bytes};
use forebay_resp::{Args, Reply};

use crate::client::clients::Client;
use crate::client::session::{EntryPort, Session};
use crate::engine::Engine;

pub use preload::{Warmings, preload};
pub use refresh::{Refreshes, refresh};

/// The keys of one request. Their owners load them in one query each.
const KEYS_OF_REQUEST: usize = 100;

/// Lets the owners load the missing ones of these keys.
///
/// # Errors
/// The first error of a load. The other keys are still loaded.
async fn load(engine: &Engine, keys: &[Bytes]) -> Result<(), String> {
    let (node, args) =
        (engine.node(), [&b"EXISTS"[..]].into_iter().chain(keys.iter().map(Bytes::as_ref)).collect::<Vec<_>>());
    let now = node.clock.unix_millis();
    let mut session = Session::new(Arc::new(Client::of_peers(now)), node.http_worker(), true, EntryPort::Open);
    session.now = now;
    let mut reply = Reply::new();
    let _step = engine.execute(&mut session, Args::from(&args[..]), &mut reply).await;
    match reply.chunk().split_first() {
        Some((b'-', line)) => Err(String::from_utf8_lossy(line).trim_end().to_owned()),
        _ => Ok(()),
    }
}
