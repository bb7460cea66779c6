//! The feed leader's record of each query, and its decisions about which ones pay. Pure.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use forebay_cluster::membership::groups::ListedQuery;
use forebay_origin::{Group, Profile, QueryDigest, SessionInputs};
use serde::{Deserialize, Serialize};

pub(super) const NO_REPEATS: &str = "its parameters do not repeat";

/// A query is admitted when its keys have repeated this often.
const LEAST_REPEATS: u64 = 2;

/// Learning costs Postgres about this much CPU time for each query, and for each round. Beyond the first
/// queries, the repeats must have cost as much, because many queries never repeat often enough to pay.
const COST_OF_QUERY_US: u64 = 20_000;
const COST_OF_ROUND_US: u64 = 100_000;

/// A hit also saves the application a round trip, so each repeat counts for at least this long.
const LEAST_COST_US: u64 = 500;

/// A query is dropped after two poor windows in a row: fewer than one in this many reads hit, or its
/// reverse queries cost more than the hits save. The first window can be poor because the cache is empty.
const READS_PER_HIT: u64 = 5;
const READS_OF_WINDOW: u64 = 200;
const POOR_WINDOWS: u32 = 2;

/// A query with few hits stays if the application's own run takes this many times as long as a load. That
/// happens if the application does not prepare a query that is slow to plan.
const COST_PER_CHEAP_LOAD: u64 = 2;

/// A window also ends when the query's reverse queries have taken this long, because a query with few reads
/// can have many of them.
const REVERSE_US_OF_WINDOW: u64 = 1_000_000;

/// A query is dropped if this many loads have failed in a window, and more than half of its reads.
const LEAST_ERRORS: u64 = 3;

/// A query leaves after this time without a read.
const UNUSED_FOR: Duration = Duration::from_secs(3600);

/// The time until a refused query gets another chance. It doubles with each refusal.
const FIRST_REFUSAL: Duration = Duration::from_secs(60);
const LONGEST_REFUSAL: Duration = Duration::from_secs(3600);

/// The time until a query gets another chance if a lock, a migration or an outage may be the cause
/// of its failure. It never doubles.
const SHORT_REFUSAL: Duration = Duration::from_secs(2);

/// The estimated bytes of a query's group, plan and task, which count in addition to its text.
const BYTES_BESIDE_TEXT: usize = 1024;

/// A query that a node cannot answer. Nodes send it as JSON, like the next two types.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Candidate {
    pub(super) sql: String,
    /// The requests that would have been hits.
    pub(super) repeats: u64,
    pub(super) refusal: Option<String>,
    /// See [`super::Offer::cost_us`].
    pub(super) cost_us: Option<u64>,
}

/// The use of a learned query.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Usage {
    pub(super) reads: u64,
    pub(super) misses: u64,
    pub(super) loads: u64,
    pub(super) load_us: u64,
    /// The query's share of the time of reverse queries.
    pub(super) reverse_us: u64,
    pub(super) errors: u64,
    /// The errors that say nothing about the query.
    pub(super) outage_errors: u64,
    pub(super) last_error: Option<String>,
    /// The results that commits have removed one by one, and the commits that have removed all.
    pub(super) invalidated: u64,
    pub(super) emptied: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Refusal {
    pub(super) digest: QueryDigest,
    pub(super) reason: String,
    pub(super) time_left: Duration,
    pub(super) inputs: Option<SessionInputs>,
}

/// The limits of the learned queries together.
#[derive(Debug, Clone, Copy)]
pub(super) struct RegistryLimits {
    pub(super) queries: usize,
    pub(super) bytes: usize,
    /// The registry admits this many queries without a check of their cost.
    pub(super) on_trust: usize,
    /// If another query needs its room, a query leaves after this time without a read.
    pub(super) displaceable_after: Duration,
}

#[derive(Default)]
pub(super) struct QueryRegistry {
    entries: HashMap<QueryDigest, Entry>,
    /// The reason why no query can be admitted now.
    pub(super) obstacle: Option<String>,
    /// The reason why the feed does not cover all admitted queries, if it is known.
    pub(super) feed_problem: Option<String>,
}

struct Entry {
    /// The query's definition, which may begin with a profile.
    sql: String,
    state: QueryState,
    /// Since the last admission or refusal.
    repeats: u64,
    refusal: Option<(String, Instant)>,
    refusals: u32,
    /// Set if it was refused because it lacks these inputs. Another entry then stands for it.
    inputs: Option<SessionInputs>,
    /// The least times of one run: without the cache, and in a load.
    cost_us: Option<u64>,
    least_load_us: Option<u64>,
    /// Its share of the time of learning, barriers, checks and probes.
    shared_us: u64,
    /// True if the feed has covered it since its last admission.
    was_cached: bool,
    /// True from a refusal until the cluster has removed its group, even if that takes longer.
    is_leaving: bool,
    /// True after a failure that was excused, until reads hit again.
    is_suspect: bool,
    used_at: Instant,
    total: Usage,
    window: Usage,
    poor_windows: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QueryState {
    /// The cluster has no group for it.
    Unknown,
    /// The feed does not cover its group.
    Admitted,
    Cached,
}

/// The bytes for which a query counts.
pub(super) fn weight(sql: &str) -> usize {
    sql.len() + BYTES_BESIDE_TEXT
}

impl QueryRegistry {
    /// Notes the queries that the cluster has. They include those of a former feed leader.
    pub(super) fn set_learned<'g>(
        &mut self,
        learned: impl Iterator<Item = (QueryDigest, &'g Group, QueryState)>,
        now: Instant,
    ) {
        for entry in self.entries.values_mut() {
            entry.state = QueryState::Unknown;
        }
        for (digest, group, state) in learned {
            let entry = self.entries.entry(digest).or_insert_with(|| Entry::new(group.definition().into_owned(), now));
            (entry.state, entry.repeats) = (state, 0);
            entry.inputs.take_if(|_| !entry.is_leaving);
            entry.was_cached |= state == QueryState::Cached && !entry.is_leaving;
        }
        for entry in self.entries.values_mut() {
            entry.is_leaving &= entry.state != QueryState::Unknown;
        }
    }

    /// Notes a node's candidates, and returns the refusals among them. `room` also limits the queries
    /// that are not learned.
    pub(super) fn add_candidates(
        &mut self,
        candidates: Vec<(QueryDigest, Candidate)>,
        room: RegistryLimits,
        now: Instant,
    ) -> Vec<Refusal> {
        let mut refusals = Vec::new();
        for (digest, Candidate { sql, repeats, refusal, cost_us }) in candidates {
            let entry = self.entries.entry(digest).or_insert_with(|| Entry::new(sql, now));
            entry.used_at = now;
            entry.cost_us = entry.cost_us.into_iter().chain(cost_us).min();
            match (refusal, entry.refusal_at(now)) {
                (Some(reason), _) => entry.refusal = Some((reason, now + LONGEST_REFUSAL)),
                (None, Some((reason, until))) => refusals.push(Refusal {
                    digest,
                    reason: reason.clone(),
                    time_left: *until - now,
                    inputs: entry.inputs.clone(),
                }),
                (None, None) => entry.repeats += repeats,
            }
        }
        self.forget_oldest(room);
        refusals
    }

    /// Notes a node's use of a learned query since its last report.
    pub(super) fn add_usage(&mut self, digest: QueryDigest, usage: &Usage, now: Instant) {
        let Some(entry) = self.entries.get_mut(&digest) else { return };
        if usage.reads + usage.loads > 0 {
            entry.used_at = now;
        }
        entry.total.add(usage);
        entry.least_load_us = entry.least_load_us.into_iter().chain(usage.load_us.checked_div(usage.loads)).min();
        if entry.is_out(now) {
            return;
        }
        entry.is_suspect &= usage.hits() == 0 || usage.errors > 0;
        if usage.outage_errors > 0 {
            (entry.window, entry.poor_windows) = (Usage::default(), 0);
        } else {
            entry.window.add(usage);
            entry.judge_window(now);
        }
    }

    /// Divides Forebay's own work at the database among the learned queries.
    pub(super) fn add_shared_work(&mut self, took: Duration) {
        let share = took.as_micros() as u64 / self.learned().count().max(1) as u64;
        for entry in self.entries.values_mut().filter(|entry| entry.state != QueryState::Unknown) {
            entry.shared_us += share;
        }
    }

    /// Drops a query, so that the ports offer it again with these inputs.
    pub(super) fn ask_for_inputs(&mut self, digest: QueryDigest, reason: &str, inputs: &SessionInputs, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&digest).filter(|entry| !entry.is_out(now)) {
            entry.refuse(reason.to_owned(), now);
            entry.inputs = Some(inputs.clone());
        }
    }

    /// Drops a query, or keeps it out for a while.
    pub(super) fn refuse(&mut self, digest: QueryDigest, reason: &str, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&digest) {
            entry.refuse(reason.to_owned(), now);
        }
    }

    /// Drops a query that the feed cannot follow. If it could before, a migration may be under way.
    pub(super) fn refuse_unfollowed(&mut self, digest: QueryDigest, reason: &str, now: Instant) {
        match self.entries.get_mut(&digest) {
            Some(entry) if entry.was_cached => entry.fail(reason.to_owned(), now),
            _ => self.refuse(digest, reason, now),
        }
    }

    /// Drops a query, or keeps it out for a moment, for a reason that is not its fault.
    pub(super) fn postpone(&mut self, digest: QueryDigest, reason: &str, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&digest).filter(|entry| !entry.is_out(now)) {
            entry.keep_out(reason.to_owned(), now + SHORT_REFUSAL);
        }
    }

    /// The texts of the learned queries that must leave.
    pub(super) fn leaving(&self, room: RegistryLimits, now: Instant) -> impl Iterator<Item = String> {
        let is_full = !self.wanted(room, now).is_empty() && self.next(room, now).is_empty();
        let longest = if is_full { room.displaceable_after } else { UNUSED_FOR };
        let must_leave = move |entry: &&Entry| entry.is_out(now) || now - entry.used_at >= longest;
        self.learned().filter(must_leave).map(|entry| entry.sql.clone())
    }

    /// The queries that deserve a group and fit, the most wanted first.
    pub(super) fn next(&self, room: RegistryLimits, now: Instant) -> Vec<(QueryDigest, &str)> {
        let mut wanted = self.wanted(room, now);
        let (mut queries, mut bytes) =
            (self.learned().count(), self.learned().map(|entry| weight(&entry.sql)).sum::<usize>());
        wanted.retain(|(_, entry)| {
            let fits = queries < room.queries && bytes + weight(&entry.sql) <= room.bytes;
            if fits {
                (queries, bytes) = (queries + 1, bytes + weight(&entry.sql));
            }
            fits
        });
        wanted.into_iter().map(|(digest, entry)| (*digest, &*entry.sql)).collect()
    }

    /// All queries, those that have saved the most time first.
    pub(super) fn list(&self, room: RegistryLimits, now: Instant) -> Vec<ListedQuery> {
        let wanted = HashSet::<_>::from_iter(self.wanted(room, now).into_iter().map(|(digest, _)| digest));
        let is_full = self.next(room, now).is_empty();
        let waits = |digest| match &self.obstacle {
            Some(obstacle) => obstacle,
            None if !wanted.contains(digest) => "its repeats have cost the database less than learning it would",
            None if is_full => "there is no room for further queries",
            None => "it waits for its turn to be learned",
        };
        let problem = self.feed_problem.as_ref().map(|problem| format!(": {problem}")).unwrap_or_default();
        let lacks = format!("the change feed does not follow it yet{problem}");
        let shown = self.entries.iter().filter(|(_, entry)| entry.inputs.is_none());
        let sessions = sessions_by_text(shown.clone().map(|(_, entry)| entry));
        let mut listed = Vec::from_iter(shown.map(|(digest, entry)| ListedQuery {
            sql: labelled(&entry.sql, &sessions),
            ..entry.listed(*digest, waits(digest), &lacks, now)
        }));
        listed.sort_by(|one, other| (other.saved_ms, other.hits, &one.sql).cmp(&(one.saved_ms, one.hits, &other.sql)));
        listed
    }

    fn learned(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values().filter(|entry| entry.state != QueryState::Unknown)
    }

    /// The queries that deserve a group, the most wanted first.
    fn wanted(&self, room: RegistryLimits, now: Instant) -> Vec<(&QueryDigest, &Entry)> {
        let repeats = |(_, entry): &(_, &Entry)| entry.repeats >= LEAST_REPEATS && entry.refusal_at(now).is_none();
        let mut wanted = Vec::from_iter(self.entries.iter().filter(repeats));
        wanted.sort_by_key(|(digest, entry)| (Reverse((entry.worth_us(), entry.repeats)), **digest));
        let paying = wanted.partition_point(|(_, entry)| entry.worth_us() >= COST_OF_QUERY_US);
        let worth_us = wanted[..paying].iter().map(|(_, entry)| entry.worth_us()).fold(0, u64::saturating_add);
        let on_trust = room.on_trust.saturating_sub(self.learned().count());
        wanted.truncate(if worth_us >= COST_OF_ROUND_US { on_trust.max(paying) } else { on_trust });
        wanted
    }

    /// Keeps the most wanted of the queries that are not learned, and of these the latest.
    fn forget_oldest(&mut self, room: RegistryLimits) {
        let mut others = Vec::from_iter(self.entries.iter().filter(|(_, entry)| entry.state == QueryState::Unknown));
        others.sort_by_key(|(_, entry)| Reverse((entry.refusals > 0, entry.repeats, entry.used_at)));
        let mut bytes = 0;
        let surplus = others.into_iter().filter(|(_, entry)| {
            bytes += weight(&entry.sql);
            bytes > room.bytes
        });
        for digest in Vec::from_iter(surplus.map(|(digest, _)| *digest)) {
            self.entries.remove(&digest);
        }
    }
}

impl Entry {
    fn new(sql: String, now: Instant) -> Entry {
        let (total, window, was_cached, is_leaving, is_suspect) = Default::default();
        let state = QueryState::Unknown;
        Entry {
            sql,
            state,
            repeats: 0,
            refusal: None,
            refusals: 0,
            inputs: None,
            cost_us: None,
            least_load_us: None,
            shared_us: 0,
            was_cached,
            is_leaving,
            is_suspect,
            used_at: now,
            total,
            window,
            poor_windows: 0,
        }
    }

    /// The time that hits would have saved. Only a port knows the cost of a query. A query that was learned
    /// before has paid for its admission, and a migration must not delay its return.
    fn worth_us(&self) -> u64 {
        let cost_us = self.cost_us.filter(|_| self.total.reads == 0 || self.refusals > 0);
        cost_us.map_or(u64::MAX, |cost_us| self.repeats.saturating_mul(cost_us.max(LEAST_COST_US)))
    }

    fn refusal_at(&self, now: Instant) -> Option<&(String, Instant)> {
        self.refusal.as_ref().filter(|(_, until)| *until > now)
    }

    fn is_out(&self, now: Instant) -> bool {
        self.is_leaving || self.refusal_at(now).is_some()
    }

    fn refuse(&mut self, reason: String, now: Instant) {
        if !self.is_out(now) {
            let time = FIRST_REFUSAL.saturating_mul(2_u32.saturating_pow(self.refusals)).min(LONGEST_REFUSAL);
            self.refusals += 1;
            self.keep_out(reason, now + time);
        }
    }

    /// A lock or a migration looks like a failure of the query, so the first one is excused. The
    /// next admission waits for the lock, because Postgres parses the query.
    fn fail(&mut self, reason: String, now: Instant) {
        if self.is_suspect {
            self.refuse(reason, now);
        } else if !self.is_out(now) {
            self.is_suspect = true;
            self.keep_out(reason, now + SHORT_REFUSAL);
        }
    }

    fn keep_out(&mut self, reason: String, until: Instant) {
        (self.refusal, self.was_cached) = (Some((reason, until)), false);
        self.is_leaving = self.state != QueryState::Unknown;
        (self.repeats, self.window, self.poor_windows) = (0, Usage::default(), 0);
    }

    /// Drops the query if its window shows a reason.
    fn judge_window(&mut self, now: Instant) {
        let Usage { reads, errors, ref last_error, .. } = self.window;
        if errors >= LEAST_ERRORS && 2 * errors > reads {
            return self.fail(format!("its loads fail: {}", last_error.as_deref().unwrap_or_default()), now);
        }
        if reads >= READS_OF_WINDOW || self.window.reverse_us >= REVERSE_US_OF_WINDOW {
            let window = std::mem::take(&mut self.window);
            let flaw = self.flaw_of(&window);
            self.poor_windows = if flaw.is_some() { self.poor_windows + 1 } else { 0 };
            if let Some(reason) = flaw.filter(|_| self.poor_windows >= POOR_WINDOWS) {
                self.refuse(reason, now);
            }
        }
    }

    /// The reason why a window is poor. In doubt, a hit saves the higher of the two known times.
    fn flaw_of(&self, window: &Usage) -> Option<String> {
        let saved_by_loads = self.saved_by_loads(window);
        let saved_us = window.hits().saturating_mul(self.cost_us.max(self.least_load_us).unwrap_or_default());
        let saved_us = saved_us.saturating_add(saved_by_loads);
        if window.hits() * READS_PER_HIT < window.reads && saved_by_loads == 0 {
            Some(format!("too few of its reads hit: {}", window.cause_of_misses()))
        } else {
            let reason = "finding its keys after changes costs the database more than its hits save";
            (saved_us < window.reverse_us).then(|| reason.to_owned())
        }
    }

    /// The microseconds that the misses have saved, if their loads were cheap.
    fn saved_by_loads(&self, usage: &Usage) -> u64 {
        let relayed_us = usage.misses.saturating_mul(self.cost_us.unwrap_or_default());
        if usage.loads > 0 && relayed_us / COST_PER_CHEAP_LOAD >= usage.load_us {
            relayed_us - usage.load_us
        } else {
            0
        }
    }

    /// `waits` is the reason why a wanted query is not admitted yet, and `lacks` why the feed does
    /// not cover an admitted one. The caller adds the text.
    fn listed(&self, digest: QueryDigest, waits: &str, lacks: &str, now: Instant) -> ListedQuery {
        let reason = match (self.state, &self.refusal) {
            (_, Some((reason, until))) if *until > now => Some(&**reason),
            (QueryState::Cached, _) => None,
            (QueryState::Admitted, _) => Some(lacks),
            _ if self.repeats >= LEAST_REPEATS => Some(waits),
            (_, Some((reason, _))) => Some(&**reason),
            _ if self.repeats == 0 && self.total.reads == 0 => Some(NO_REPEATS),
            _ => Some("it is used too rarely"),
        };
        let Usage { misses, reverse_us, .. } = self.total;
        let saved_us = self.total.hits().saturating_mul(self.cost_us.or(self.least_load_us).unwrap_or_default());
        let saved_us = saved_us.saturating_add(self.saved_by_loads(&self.total));
        let saved_ms = saved_us.checked_signed_diff(reverse_us + self.shared_us).unwrap_or_default() / 1000;
        let (digest, reason) = (digest.to_string(), reason.map(str::to_owned));
        ListedQuery { digest, sql: String::new(), hits: self.total.hits(), misses, saved_ms, reason }
    }
}

/// The profiles with which each text was offered.
fn sessions_by_text<'e>(entries: impl Iterator<Item = &'e Entry>) -> HashMap<&'e str, Vec<Profile>> {
    let mut sessions = HashMap::<_, Vec<_>>::new();
    for (profile, sql) in entries.map(|entry| Profile::split(&entry.sql)) {
        sessions.entry(sql).or_default().extend(profile);
    }
    sessions
}

/// The text of a definition. A comment has the role and the settings in which other queries with this text differ.
fn labelled(definition: &str, sessions: &HashMap<&str, Vec<Profile>>) -> String {
    let (profile, sql) = Profile::split(definition);
    let Some((own, all)) = profile.zip(sessions.get(sql)) else { return sql.to_owned() };
    let role = all.iter().any(|other| other.role != own.role).then(|| format!("role {}", own.role));
    let differs = |(name, value): &(&String, &String)| all.iter().any(|other| other.settings.get(*name) != Some(value));
    let settings = own.settings.iter().filter(differs).map(|(name, value)| format!("{name} {value}"));
    let label = Vec::from_iter(role.into_iter().chain(settings)).join(", ");
    if label.is_empty() { sql.to_owned() } else { format!("/* {label} */ {sql}") }
}

impl Usage {
    /// Under load, the reads are an estimate.
    fn hits(&self) -> u64 {
        self.reads.saturating_sub(self.misses)
    }

    fn cause_of_misses(&self) -> String {
        match self.emptied {
            0 if 2 * self.invalidated < self.misses => "its parameters repeat too rarely".to_owned(),
            0 => "its rows change before they are read again".to_owned(),
            1 => format!("a commit has removed all its results within {} reads", self.reads),
            commits => format!("{commits} commits have removed all its results within {} reads", self.reads),
        }
    }

    fn add(&mut self, more: &Usage) {
        self.invalidated += more.invalidated;
        self.emptied += more.emptied;
        self.reads += more.reads;
        self.misses += more.misses;
        self.loads += more.loads;
        self.load_us += more.load_us;
        self.reverse_us += more.reverse_us;
        self.errors += more.errors;
        self.last_error = more.last_error.clone().or(self.last_error.take());
    }
}

#[cfg(test)]
mod tests;
