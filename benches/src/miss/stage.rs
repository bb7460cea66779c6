//! The servers and connections for one part and one type of key, and the course of a turn.

use std::net::SocketAddr;
use std::time::Duration;

use forebay_redis_tests::process::loopback;
use forebay_test_postgres::TestPgBouncer;

use super::Options;
use super::clients::{Answered, Clients, Script};
use super::cpu::Servers;
use super::database::{self, Database};
use super::keys::{KeyType, Scattered};
use super::link::Link;
use super::node::{Node, NodeSetup};
use super::plan::{Case, Part, Route, Turn};
use super::results::Measured;
use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::load::replies::Wire;
use crate::postgres_wire::Statement;
use crate::{progress, wire};

/// How long a new node gets requests, so that it opens its pool and its backends read the table.
const NODE_WARM_UP: Duration = Duration::from_millis(500);

/// How long the clients send requests before each turn.
const TURN_WARM_UP: Duration = Duration::from_millis(100);

/// The pause after FLUSHALL, in which a cache may still free memory.
const FLUSH_PAUSE: Duration = Duration::from_millis(50);

/// The number of keys that [`Case::Hits`] reads. Every table has at least that many rows.
const HIT_KEYS: usize = 10_000;

pub(super) struct Stage<'s> {
    /// The nodes that run during all rounds. For writes, each turn starts its own node, because the
    /// feed of a waiting node would decode the other routes' updates.
    nodes: Vec<(Route, Node<'s>)>,
    /// The connections of the direct route and of cache-aside. They stay open, so that no backend
    /// exits with its CPU time.
    postgres: Vec<Link>,
    /// The direct route's statement.
    direct: Statement,
    /// The query of cache-aside.
    json: Statement,
    valkey: Contender,
    rows: Scattered,
    site: Site<'s>,
}

/// The parts of a stage that no turn changes.
struct Site<'s> {
    options: &'s Options,
    database: &'s Database,
    pooler: Option<TestPgBouncer>,
    part: Part,
    key: KeyType,
}

impl<'s> Stage<'s> {
    pub(super) fn start(
        options: &'s Options,
        database: &'s Database,
        part: Part,
        key: KeyType,
    ) -> Result<Self, Failure> {
        let pooler = (part == Part::Pooler).then(|| database.start_pooler());
        let site = Site { options, database, pooler, part, key };
        let direct = site.statement("direct", if part == Part::Writes { database::save } else { database::load });
        let json = site.statement("json", database::load_json);
        let postgres = site.connect(&[&direct, &json])?;
        let kind = options.valkey.as_ref().map_or_else(|| Kind::redis(1), |binary| Kind::valkey(binary, 1));
        let valkey = Contender::start("the cache of cache-aside", &kind)?;
        let mut rows = Scattered::new(options.rows);
        let mut nodes = Vec::new();
        if part != Part::Writes {
            nodes.push((Route::Forebay, site.start_node(Route::Forebay, &mut rows)?));
            if options.baseline.is_some() {
                nodes.push((Route::Baseline, site.start_node(Route::Baseline, &mut rows)?));
            }
        }
        Ok(Stage { nodes, postgres, direct, json, valkey, rows, site })
    }

    pub(super) fn measure(&mut self, turn: Turn) -> Result<Measured, Failure> {
        progress::unless_interrupted()?;
        if !turn.route.is_node() {
            return self.measure_peer(turn);
        }
        match self.nodes.iter().find(|(route, _)| *route == turn.route) {
            Some((_, node)) if turn.case == Case::Hits => self.site.measure_hits(turn, node),
            Some((_, node)) => self.site.measure_node(turn, node, &mut self.rows),
            None => {
                let node = self.site.start_node(turn.route, &mut self.rows)?;
                self.site.measure_node(turn, &node, &mut self.rows)
            }
        }
    }

    /// Measures the direct route or cache-aside.
    fn measure_peer(&mut self, turn: Turn) -> Result<Measured, Failure> {
        let site = &self.site;
        let valkey = (turn.route == Route::CacheAside).then_some(&self.valkey);
        let (script, mut cache) = match valkey {
            Some(valkey) => (Script::CacheAside(&self.json), connect(valkey.address())?),
            None if turn.part == Part::Writes => (Script::Update(&self.direct), Vec::new()),
            None => (Script::Select(&self.direct), Vec::new()),
        };
        let mut clients = Clients { script, key: turn.key, cache: &mut cache, postgres: &mut self.postgres };
        let flush = || valkey.map_or(Ok(()), |valkey| flush(valkey.address()));
        site.run(&mut clients, turn.case, &mut self.rows, TURN_WARM_UP)?;
        flush()?;
        let servers = Servers { cache: valkey.map(Contender::pid), ..site.servers(turn.route) };
        let before = servers.read();
        let answered = site.run(&mut clients, turn.case, &mut self.rows, site.duration())?;
        let used = servers.used_since(&before);
        flush()?;
        Ok(Measured::new(answered, &used))
    }
}

impl<'s> Site<'s> {
    /// PgBouncer 1.18 has no named statements in transaction mode, so its clients use the unnamed
    /// one.
    fn statement(&self, name: &'static str, text: fn(KeyType) -> String) -> Statement {
        Statement { name: if self.pooler.is_some() { "" } else { name }.to_owned(), text: text(self.key) }
    }

    /// Opens the clients' connections to Postgres, and prepares `statements` on them.
    fn connect(&self, statements: &[&Statement]) -> Result<Vec<Link>, Failure> {
        let mut setup = vec![Vec::new(); 1 + statements.len()];
        Statement { name: "".to_owned(), text: database::touch_pages(self.key, self.options.rows) }
            .execute(&[], &mut setup[0]);
        for (statement, request) in statements.iter().zip(&mut setup[1..]) {
            statement.prepare(request);
        }
        Link::to_postgres(loopback(self.origin_port()), &setup).map_err(Failure::Client)
    }

    /// Starts a node and warms it up.
    fn start_node(&self, route: Route, rows: &mut Scattered) -> Result<Node<'s>, Failure> {
        let binary = match self.options.baseline.as_ref().filter(|_| route == Route::Baseline) {
            Some(path) => path.canonicalize().map_err(|_| Failure::NoBinary(path.clone()))?,
            None => crate::forebay_binary()?,
        };
        let setup =
            NodeSetup { binary: &binary, route, part: self.part, key: self.key, origin_port: self.origin_port() };
        let node = Node::start(&setup, self.database)?;
        // One pipeline of writes from each client can take longer than the whole warm-up.
        let case = if self.part == Part::Writes { Case::Many } else { Case::Pipeline };
        self.run(&mut self.node_clients(&mut connect(node.address)?), case, rows, NODE_WARM_UP)?;
        flush(node.address)?;
        Ok(node)
    }

    /// Measures misses or writes, and checks that each request has reached the database.
    fn measure_node(&self, turn: Turn, node: &Node<'_>, rows: &mut Scattered) -> Result<Measured, Failure> {
        let is_write = self.part == Part::Writes;
        let field = if is_write { "origin_writes" } else { "loads" };
        // The feed's work on a write belongs to the cost of the write.
        let settle = || if is_write { node.await_changes(node.count(field)?) } else { Ok(()) };
        let mut links = connect(node.address)?;
        let mut clients = self.node_clients(&mut links);
        // A node for writes has just had its first warm-up.
        if !is_write {
            self.run(&mut clients, turn.case, rows, TURN_WARM_UP)?;
        }
        settle()?;
        flush(node.address)?;
        let servers = Servers { cache: Some(node.pid()), ..self.servers(turn.route) };
        let (counted, before) = (node.count(field)?, servers.read());
        let answered = self.run(&mut clients, turn.case, rows, self.duration())?;
        settle()?;
        let used = servers.used_since(&before);
        check_growth(node, field, counted, answered.latencies.len())?;
        flush(node.address)?;
        Ok(Measured::new(answered, &used))
    }

    /// Measures hits, and checks that the node has loaded nothing meanwhile.
    fn measure_hits(&self, turn: Turn, node: &Node<'_>) -> Result<Measured, Failure> {
        let mut links = connect(node.address)?;
        let mut clients = self.node_clients(&mut links);
        clients.run(Case::Pipeline, 0..HIT_KEYS, super::link::TIMEOUT).map_err(Failure::Client)?;
        let servers = Servers { cache: Some(node.pid()), ..self.servers(turn.route) };
        let (loads, before) = (node.count("loads")?, servers.read());
        let answered = clients.run(turn.case, Scattered::new(HIT_KEYS), self.duration()).map_err(Failure::Client)?;
        let used = servers.used_since(&before);
        check_growth(node, "loads", loads, 0)?;
        flush(node.address)?;
        Ok(Measured::new(answered, &used))
    }

    /// Runs the clients, which ask for each row at most once.
    fn run(
        &self,
        clients: &mut Clients<'_>,
        case: Case,
        rows: &mut Scattered,
        time: Duration,
    ) -> Result<Answered, Failure> {
        let answered = clients.run(case, rows.take(self.options.rows), time);
        progress::unless_interrupted()?;
        answered.map_err(Failure::Client)
    }

    fn node_clients<'c>(&self, cache: &'c mut [Link]) -> Clients<'c> {
        let script = if self.part == Part::Writes { Script::Set } else { Script::Get };
        Clients { script, key: self.key, cache, postgres: &mut [] }
    }

    fn servers(&self, route: Route) -> Servers<'s> {
        Servers { route, database: self.database, cache: None, pooler: self.pooler.as_ref().map(TestPgBouncer::pid) }
    }

    fn origin_port(&self) -> u16 {
        self.pooler.as_ref().map_or(self.database.port(), TestPgBouncer::port)
    }

    fn duration(&self) -> Duration {
        Duration::from_secs_f64(self.options.seconds)
    }
}

fn connect(cache: SocketAddr) -> Result<Vec<Link>, Failure> {
    Link::to_cache(cache).map_err(Failure::Client)
}

fn flush(cache: SocketAddr) -> Result<(), Failure> {
    wire::empty(cache, Wire::Resp).map_err(Failure::Statistics)?;
    progress::pause(FLUSH_PAUSE)
}

fn check_growth(node: &Node<'_>, field: &'static str, before: usize, expected: usize) -> Result<(), Failure> {
    let counted = node.count(field)?.saturating_sub(before);
    if counted == expected { Ok(()) } else { Err(Failure::Miscounted { field, counted, expected }) }
}
