//! The requests and logins that this process has refused (`ACL LOG`).

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use forebay_store::UnixMillis;
use parking_lot::Mutex;

/// The most entries, even with a higher `acllog-max-len`.
const MAX_ENTRIES: usize = 10_000;

/// The bytes that an entry keeps of a key, a channel or a client's description.
const MAX_TEXT: usize = 1024;

/// A repeated denial counts in its entry, if that is one of the newest and was updated lately.
const MERGED_ENTRIES: usize = 10;
const MERGED_MILLIS: UnixMillis = 60_000;

#[derive(Default)]
pub struct DenialLog {
    newest_first: Mutex<VecDeque<DenialEntry>>,
    next_id: AtomicU64,
    /// By [`DenialReason`].
    counts: [AtomicU64; 4],
}

/// If several selectors refuse a request, the client gets the reason that comes last here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DenialReason {
    Command,
    Key,
    Auth,
    Channel,
}

/// A refused request or login.
#[derive(Clone, PartialEq, Eq)]
pub struct Denial {
    pub reason: DenialReason,
    /// The command, key or channel.
    pub object: Vec<u8>,
    pub user: String,
}

#[derive(Clone)]
pub struct DenialEntry {
    pub denial: Denial,
    /// `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The latest client, as a line of `CLIENT LIST`.
    pub client: String,
    pub count: u64,
    pub id: u64,
    pub created: UnixMillis,
    pub updated: UnixMillis,
}

impl DenialLog {
    /// Notes a denial, and keeps at most `limit` entries.
    pub fn add(&self, denial: &Denial, context: &'static str, client: &str, now: UnixMillis, limit: usize) {
        self.counts[denial.reason as usize].fetch_add(1, Relaxed);
        let object = denial.object[..denial.object.len().min(MAX_TEXT)].to_vec();
        let denial = Denial { reason: denial.reason, object, user: denial.user.clone() };
        let client: String = client.chars().take(MAX_TEXT).collect();
        let mut entries = self.newest_first.lock();
        let is_same = |old: &DenialEntry| old.denial == denial && old.context == context;
        let is_recent = |old: &DenialEntry| now - old.updated <= MERGED_MILLIS;
        let repeated = entries.iter().take(MERGED_ENTRIES).position(|old| is_same(old) && is_recent(old));
        let (count, id, created) = match repeated.and_then(|at| entries.remove(at)) {
            Some(old) => (old.count + 1, old.id, old.created),
            None => (1, self.next_id.fetch_add(1, Relaxed), now),
        };
        entries.push_front(DenialEntry { denial, context, client, count, id, created, updated: now });
        entries.truncate(limit.min(MAX_ENTRIES));
    }

    pub fn newest(&self, count: usize) -> Vec<DenialEntry> {
        self.newest_first.lock().iter().take(count).cloned().collect()
    }

    pub fn clear(&self) {
        self.newest_first.lock().clear();
    }

    /// The denials since the start, or since [`Self::reset_counts`].
    pub fn count(&self, reason: DenialReason) -> u64 {
        self.counts[reason as usize].load(Relaxed)
    }

    pub fn reset_counts(&self) {
        for count in &self.counts {
            count.store(0, Relaxed);
        }
    }
}

impl Denial {
    /// Redis' sentence. Clients see the key or channel only in the reply to `ACL DRYRUN`.
    pub fn sentence(&self, names_object: bool) -> String {
        let (user, object, kind) = (&self.user, String::from_utf8_lossy(&self.object), self.reason.as_str());
        match self.reason {
            DenialReason::Command | DenialReason::Auth => {
                format!("User {user} has no permissions to run the '{object}' command")
            }
            _ if names_object => format!("User {user} has no permissions to access the '{object}' {kind}"),
            _ => format!("No permissions to access a {kind}"),
        }
    }
}

impl DenialReason {
    pub fn as_str(self) -> &'static str {
        match self {
            DenialReason::Command => "command",
            DenialReason::Key => "key",
            DenialReason::Auth => "auth",
            DenialReason::Channel => "channel",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_key(key: &[u8]) -> Denial {
        Denial { reason: DenialReason::Key, object: key.to_vec(), user: "ann".to_owned() }
    }

    #[test]
    fn a_denial_is_merged_with_a_recent_equal_one() {
        let log = DenialLog::default();
        for (key, now) in [(b"a", 0), (b"b", 1), (b"a", MERGED_MILLIS), (b"b", MERGED_MILLIS + 2)] {
            log.add(&of_key(key), "toplevel", "", now, 128);
        }
        let entries: Vec<_> = log.newest(9).iter().map(|entry| (entry.id, entry.count, entry.created)).collect();
        assert_eq!(entries, [(2, 1, MERGED_MILLIS + 2), (0, 2, 0), (1, 1, 1)]);
    }

    #[test]
    fn entries_and_their_texts_have_limits() {
        let log = DenialLog::default();
        for number in 0..=MAX_ENTRIES {
            log.add(&of_key(&number.to_le_bytes()), "lua", "", 0, usize::MAX);
        }
        log.add(&of_key(&[b'k'; 2 * MAX_TEXT]), "lua", &"c".repeat(2 * MAX_TEXT), 0, usize::MAX);
        let entries = log.newest(usize::MAX);
        assert_eq!(entries.len(), MAX_ENTRIES);
        assert_eq!([entries[0].denial.object.len(), entries[0].client.len()], [MAX_TEXT; 2]);
    }
}
