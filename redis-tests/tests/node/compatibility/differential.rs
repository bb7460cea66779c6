//! Sends the same random commands to Forebay and to a real redis-server, and compares the replies.
//!
//! `FOREBAY_DIFF_COMMANDS` sets the number of commands (default 20,000), `FOREBAY_DIFF_SEED` the
//! first seed (default 1).

use std::env;
use std::time::Duration;

use forebay_redis_tests::differential::{Pair, Plan, compare};
use forebay_redis_tests::server::Target;

/// Tests the comparison itself: it must not contain commands to which two redis-servers can reply
/// differently.
#[test]
fn redis_server_matches_itself() {
    compare_with(Target::Redis);
}

fn compare_with(target: Target) {
    let (redis, other) = (Target::Redis.start(), target.start());
    // redis-server ends the wait of a BLPOP only at its next timer, which is 100 ms away by default.
    redis.connect().command("CONFIG SET hz 500");
    let commands = number("FOREBAY_DIFF_COMMANDS").map(|count| usize::try_from(count).expect("a count"));
    let plan = Plan {
        seed: number("FOREBAY_DIFF_SEED").unwrap_or(1),
        commands: commands.unwrap_or(20_000),
        limit: if commands.is_some() { Duration::MAX } else { Duration::from_secs(60) },
    };
    println!("seed {}", plan.seed);
    if let Err(difference) = compare(plan, &mut Pair::new(redis.connect(), other.connect())) {
        panic!("{difference}");
    }
}

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not `{text}`")))
}

mod ecosystem {
    use super::*;

    #[test]
    fn forebay_replies_match_redis_server() {
        compare_with(Target::Forebay);
    }
}
