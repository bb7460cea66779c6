//! Loads keys before clients ask for them: those of `preload` ([`preload()`]), those of
//! `refresh = "on_change"`, and those that a snapshot names.
//!
//! These are ordinary loads of missing keys, so they pass the same fences as a client's.

mod preload;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::cache::CacheDriver;

pub use preload::{Warmings, load_slowly, preload};

/// The keys of one request. Their owners load them in one query each.
const KEYS_OF_REQUEST: usize = 100;

/// Loads the keys that changes have removed, when they are due.
pub async fn refresh(driver: CacheDriver) -> ! {
    loop {
        let due = driver.cache.freshness.refreshes.due().await;
        // A key whose load fails is left to its next reader, which gets the error.
        let loads: Vec<_> = due.chunks(KEYS_OF_REQUEST).map(|keys| load(&driver, keys)).collect();
        join_all(loads).await;
    }
}

/// Lets the owners load the missing ones of these keys. Returns how many of the keys exist.
///
/// # Errors
/// The first error of a load. The other keys are still loaded.
async fn load(driver: &CacheDriver, keys: &[Bytes]) -> Result<usize, String> {
    let args = Vec::from_iter([&b"EXISTS"[..]].into_iter().chain(keys.iter().map(Bytes::as_ref)));
    Ok(forebay_resp::take_number(&mut driver.requests.read(&args).await?, b':').unwrap_or_default() as usize)
}
