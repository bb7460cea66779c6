//! A key expires at one moment for all clients, whatever the clocks of its replicas show.

use std::time::Duration;

use forebay_redis_tests::checker::history::Outcome;
use tokio::time::sleep;

use super::Clients;
use super::pool::outcome;
use crate::run::fail;
use crate::system::{millis, now};

const TTL: Duration = Duration::from_millis(100);

/// A replica learns its owner's time with each lease, which lasts 400 ms.
const AFTER_JUMP: Duration = Duration::from_millis(500);

impl Clients {
    /// Ends early if the owner or a clock may have changed, because a key expires by the clock of
    /// its present owner.
    pub(super) async fn watch_expiry(&self, node: &'static str) -> Option<()> {
        let (key, began) = (format!("{{expiring}}:{}", self.next_value()), now());
        let is_calm = || {
            self.world.promise.borrow().whole_since.is_some_and(|since| since + AFTER_JUMP < began)
                && self.world.clock_jumped_at.get() + AFTER_JUMP < began
        };
        let written = outcome(&self.pool.call(node, &format!("SET {key} 1 PX {}", TTL.as_millis())).await);
        let (latest, mut has_expired) = ((written == Outcome::Written).then(now)? + TTL + TTL / 10, false);
        while now() < latest + TTL / 2 {
            let (node, asked) = (self.world.any_member().name, now());
            let reply = self.pool.call(node, &format!("GET {key}")).await;
            match is_calm().then(|| outcome(&reply))? {
                Outcome::Seen(None) if now() < began + TTL => {
                    fail(format!("{key} is missing at {node} before its expiry"))
                }
                Outcome::Seen(None) => has_expired = true,
                Outcome::Seen(_) if has_expired || asked > latest => fail(format!("{node} has {key} after its expiry")),
                _ => {}
            }
            sleep(millis(0..20)).await;
        }
        Some(())
    }
}
