//! A model of Postgres: versions of rows, snapshots, a commit log with one replication slot, and
//! read replicas. As in Postgres, a commit is in the log before snapshots see it. After a switchover,
//! open sessions stay at the former primary, which is read-only.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use forebay::app::config::Config;
use forebay_origin::model::{ModelCommit, ModelReply, ModelRequest};
use forebay_origin::{OriginConfig, QueriesConfig, Snapshot, Xid, parse_groups};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::sleep;
use turmoil::net::{TcpListener, TcpStream};

use crate::plan::Plan;
use crate::run::World;
use crate::system::{millis, now};
use crate::trace;

pub(crate) const HOST: &str = "db";
const PRIMARY: u16 = 5432;
const REPLICA: u16 = 5433;
/// A second replica, which never lags.
const FAST_REPLICA: u16 = 5434;

/// The rows that the application changes. The value of each is the id of its last transaction.
pub(crate) const ITEMS: usize = 6;

/// The prefix of hashes. Each version has the changed fields as JSON, and loads find no row.
pub(crate) const CARD: &str = "card:";

/// `--feed-down-ttl`: the longest time for which a replaced value may be served.
pub(crate) const LIMIT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Database {
    /// Each commit, and when it becomes visible. Its id and its position are its index plus one.
    log: Vec<(ModelCommit, Duration)>,
    rows: BTreeMap<String, Vec<(u64, Option<String>)>>,
    slot: Slot,
    /// The length of the log and the generation of the slot at each former primary.
    former: Vec<(usize, u32)>,
    /// The number of commits that the replica has applied.
    replayed: usize,
    replica_stalled_until: Duration,
    pub(crate) feed_stalled_until: Duration,
    pub(crate) slow_until: Duration,
    /// No load gets its reply before this time.
    pub(crate) loads_held_until: Duration,
    /// The end of the last exception to the [`LIMIT`].
    pub(crate) reachable_since: Duration,
}

#[derive(Default)]
struct Slot {
    generation: u32,
    term: u64,
    confirmed: usize,
}

/// The generation of the slot that a connection reads, and the commits that it has got.
type Cursor = Option<(u32, usize)>;

pub(crate) fn configure(config: &mut Config, plan: &Plan) {
    let url = |port| format!("model://{HOST}:{port}");
    let replicas = Vec::from_iter([REPLICA, FAST_REPLICA].into_iter().take(plan.read_replicas).map(url));
    let queries = (plan.sidecars > 0).then(|| QueriesConfig { is_open: true, ..QueriesConfig::default() });
    config.origin = Some(OriginConfig { replicas, queries, feed_down_ttl: LIMIT, ..OriginConfig::new(url(PRIMARY)) });
    config.groups = parse_groups(&groups(plan, 0), "groups.toml").expect("valid groups");
}

/// The model ignores the SQL.
pub(crate) fn groups(Plan { row_ttl, .. }: &Plan, variant: u16) -> String {
    format!(
        r#"
        [[group]]
        name = "item"
        key = "item:{{id}}"
        load = "SELECT v{variant} FROM items WHERE id = $1"
        as = "string"
        ttl = "{row_ttl}"
        invalidated_by = ["items(id)"]

        [[group]]
        name = "note"
        key = "note:{{id}}"
        load = "SELECT v FROM notes WHERE id = $1"
        as = "string"
        write = "behind"
        save = "INSERT INTO notes VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET v = $2"
        invalidated_by = ["notes(id)"]

        [[group]]
        name = "card"
        key = "{CARD}{{id}}"
        load = "SELECT * FROM cards WHERE id = $1"
        as = "hash"
        write = "behind"
        save = "CALL add_fields($1, $2)"
        invalidated_by = []
        "#
    )
}

pub(crate) fn item(number: usize) -> String {
    format!("item:{number}")
}

impl Database {
    /// Changes a row, unless another transaction still locks it.
    pub(crate) fn update(&mut self, key: String, invisible_for: Duration) {
        if self
            .rows
            .get(&key)
            .and_then(|versions| versions.last())
            .is_none_or(|(xid, _)| self.visible_at(*xid) <= now())
        {
            self.commit(vec![(key, Some((self.log.len() + 1).to_string()))], invisible_for);
        }
    }

    /// TRUNCATE and INSERT in one transaction.
    pub(crate) fn replace_all_items(&mut self) {
        let unlocked = self.log.iter().map(|(_, visible_at)| *visible_at).max().unwrap_or_default();
        let rows = (0..ITEMS).map(|number| (item(number), Some((self.log.len() + 1).to_string()))).collect();
        self.commit(rows, unlocked.saturating_sub(now())).keys = None;
    }

    pub(crate) fn drop_slot(&mut self) {
        self.slot = Slot { generation: self.slot.generation + 1, confirmed: self.all_visible(), ..self.slot };
    }

    /// Promotes a standby that has all commits, and lets the primary's address lead to it.
    pub(crate) fn switch_over(&mut self) {
        assert_eq!(self.all_visible(), self.log.len(), "a switchover waits for all commits");
        self.former.push((self.log.len(), self.slot.generation));
        self.drop_slot();
    }

    pub(crate) fn stall_replica(&mut self, until: Duration) {
        self.snapshot(REPLICA);
        (self.replica_stalled_until, self.reachable_since) = (until, self.reachable_since.max(until));
    }

    /// The name of the present primary.
    pub(crate) fn primary(&self) -> String {
        format!("primary {}", self.former.len())
    }

    /// The value that a new query at the primary finds.
    pub(crate) fn present(&self, key: &str) -> Option<u64> {
        self.value(key, |xid| self.visible_at(xid) <= now())?.parse().ok()
    }

    /// The time at which a later version than that of `xid` becomes visible.
    pub(crate) fn replaced_at(&self, key: &str, xid: Option<u64>) -> Option<Duration> {
        self.rows.get(key)?.iter().find(|(later, _)| Some(*later) > xid).map(|(later, _)| self.visible_at(*later))
    }

    pub(crate) fn has_version(&self, key: &str, xid: u64) -> bool {
        self.rows.get(key).is_some_and(|versions| versions.iter().any(|(known, _)| *known == xid))
    }

    pub(crate) fn has_field(&self, key: &str, field: &str) -> bool {
        let (quoted, versions) = (format!("{field:?}"), self.rows.get(key).into_iter().flatten());
        versions.filter_map(|(_, changed)| changed.as_ref()).any(|changed| changed.contains(&quoted))
    }

    fn commit(&mut self, rows: Vec<(String, Option<String>)>, invisible_for: Duration) -> &mut ModelCommit {
        let (xid, keys) = (self.log.len() as u64 + 1, Some(rows.iter().map(|(key, _)| key.clone()).collect()));
        trace::request(format_args!("COMMIT {xid} {rows:?}, visible in {}ms", invisible_for.as_millis()));
        for (key, value) in rows {
            self.rows.entry(key).or_default().push((xid, value));
        }
        self.log.push((ModelCommit { position: xid, xid, keys }, now() + invisible_for));
        &mut self.log[xid as usize - 1].0
    }

    fn value(&self, key: &str, sees: impl Fn(u64) -> bool) -> Option<String> {
        self.rows.get(key).filter(|_| !key.starts_with(CARD))?.iter().rfind(|(xid, _)| sees(*xid))?.1.clone()
    }

    pub(crate) fn visible_at(&self, xid: u64) -> Duration {
        self.log[xid as usize - 1].1
    }

    /// The length of the log's beginning whose commits are all visible.
    fn all_visible(&self) -> usize {
        let now = now();
        self.replayed + self.log[self.replayed..].iter().take_while(|(_, visible_at)| *visible_at <= now).count()
    }

    fn snapshot(&mut self, port: u16) -> Snapshot {
        if self.replica_stalled_until <= now() {
            self.replayed = self.all_visible();
        }
        let xmin = 1 + if port == REPLICA { self.replayed } else { self.all_visible() } as u64;
        let (now, later) = (now(), xmin..=self.log.len() as u64);
        let xmax = later.rev().find(|xid| port == PRIMARY && self.visible_at(*xid) <= now).map_or(xmin, |xid| xid + 1);
        let running = (xmin..xmax).filter(|xid| self.visible_at(*xid) > now).map(Xid).collect();
        Snapshot::new(Xid(xmin), Xid(xmax), running).expect("a valid snapshot")
    }

    /// `None` for a feed that has lost its slot, and for a late write.
    fn answer(&mut self, request: ModelRequest, port: u16, cursor: &mut Cursor) -> Option<ModelReply> {
        let (mut snapshot, mut reply) = (self.snapshot(port), ModelReply::default());
        match request {
            ModelRequest::Load { keys } => {
                reply.values = keys.iter().map(|key| self.value(key, |xid| snapshot.sees(Xid(xid)))).collect();
                if !keys.is_empty() {
                    trace::request(format_args!("LOAD at {port} {keys:?} -> {:?}, {snapshot}", reply.values));
                }
            }
            ModelRequest::Write { until, .. } if until <= now() => return None,
            ModelRequest::Write { rows, .. } => {
                reply.commits.push(self.commit(rows, Duration::ZERO).clone());
                snapshot = snapshot.and(Xid(reply.commits[0].xid));
            }
            ModelRequest::Poll { term, slot, confirmed } => {
                let (generation, sent) = cursor.get_or_insert((self.slot.generation, self.slot.confirmed));
                if term < self.slot.term || *generation != self.slot.generation {
                    return None;
                }
                (self.slot.term, reply.slot) = (term, format!("slot_{generation}"));
                if slot == reply.slot {
                    self.slot.confirmed = self.slot.confirmed.max(confirmed as usize);
                }
                reply.running =
                    (snapshot.xmin().0..=self.log.len() as u64).filter(|xid| !snapshot.sees(Xid(*xid))).collect();
                reply.commits =
                    self.log[std::mem::replace(sent, self.log.len())..].iter().map(|it| it.0.clone()).collect();
            }
        }
        Some(ModelReply { clock: now(), snapshot: snapshot.to_string(), ..reply })
    }

    /// As [`Self::answer`], at the former primary `server`. It refuses writes.
    fn answer_at_former(&self, server: usize, request: ModelRequest) -> Option<ModelReply> {
        let (end, generation) = self.former[server];
        let snapshot = Snapshot::new(Xid(end as u64 + 1), Xid(end as u64 + 1), Vec::new()).expect("a valid snapshot");
        let reply =
            ModelReply { clock: now(), snapshot: snapshot.to_string(), is_read_only: true, ..ModelReply::default() };
        match request {
            ModelRequest::Load { keys } => {
                let values = Vec::from_iter(keys.iter().map(|key| self.value(key, |xid| xid <= end as u64)));
                trace::request(format_args!("LOAD at the former primary {keys:?} -> {values:?}"));
                Some(ModelReply { values, ..reply })
            }
            ModelRequest::Write { .. } => None,
            ModelRequest::Poll { .. } => Some(ModelReply { slot: format!("slot_{generation}"), ..reply }),
        }
    }

    /// The time before a request takes effect, and the time from then until its reply.
    fn delays(&self, request: &ModelRequest) -> [Duration; 2] {
        let work = if now() < self.slow_until { millis(0..500) } else { millis(0..5) };
        match request {
            ModelRequest::Load { keys } if keys.is_empty() => [Duration::ZERO; 2],
            ModelRequest::Load { .. } => [Duration::ZERO, work.max(self.loads_held_until.saturating_sub(now()))],
            ModelRequest::Write { .. } => [work, Duration::ZERO],
            ModelRequest::Poll { .. } => [self.feed_stalled_until.saturating_sub(now()), Duration::ZERO],
        }
    }
}

pub(crate) async fn serve(world: &'static World) -> turmoil::Result {
    tokio::try_join!(listen(world, PRIMARY), listen(world, REPLICA), listen(world, FAST_REPLICA)).map(drop)
}

async fn listen(world: &'static World, port: u16) -> turmoil::Result {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
    loop {
        tokio::task::spawn_local(serve_session(world, port, listener.accept().await?.0));
    }
}

async fn serve_session(world: &World, port: u16, stream: TcpStream) -> Option<()> {
    let (mut lines, mut cursor) = (BufReader::new(stream).lines(), None);
    let server = (port == PRIMARY).then(|| world.database.borrow().former.len());
    let name = server.map(|_| world.database.borrow().primary()).unwrap_or_default();
    lines.get_mut().write_all((name + "\n").as_bytes()).await.ok()?;
    loop {
        let request = serde_json::from_str(&lines.next_line().await.ok()??).ok()?;
        let [before, after] = world.database.borrow().delays(&request);
        sleep(before).await;
        let former = server.filter(|server| *server < world.database.borrow().former.len());
        let reply = match former {
            Some(server) => world.database.borrow().answer_at_former(server, request)?,
            None => world.database.borrow_mut().answer(request, port, &mut cursor)?,
        };
        sleep(after).await;
        lines.get_mut().write_all((serde_json::to_string(&reply).ok()? + "\n").as_bytes()).await.ok()?;
    }
}
