//! The cases: their workloads, their servers and their goals.

use std::fmt;

use clap::ValueEnum;

use super::origin::Origin;
use super::route::{Role, Route};
use super::{Options, VALUE_BYTES, on_server_cpu};
use crate::compare::Placement;
use crate::contender::Kind;
use crate::failure::Failure;
use crate::load::tape::Tape;
use crate::nodes::{Nodes, Program};
use crate::processor;
use crate::twemproxy::Twemproxy;

/// The number of requests on a tape. With 10,000 keys, each key occurs about 26 times, so that no
/// key is much hotter than the others.
const REQUESTS: usize = 1 << 18;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Case {
    /// Three nodes: GETs of rows from Postgres, with 100 commits a second.
    Loaded,
    /// Three nodes: 95 % GETs and 5 % SETs of plain keys.
    Mixed,
    /// Three nodes: only SETs, compared with the first --baseline.
    Writes,
    /// Six nodes: GETs, compared with twemproxy before six servers.
    Six,
    /// A frontend before three nodes: GETs, compared with twemproxy before three servers.
    Frontend,
}

impl Case {
    pub(super) fn tape(self, keys: usize) -> Tape {
        let write_share = match self {
            Case::Loaded | Case::Six | Case::Frontend => 0.0,
            Case::Mixed => 0.05,
            Case::Writes => 1.0,
        };
        Tape::mixing(&Vec::from_iter(0..keys), write_share, VALUE_BYTES, REQUESTS)
    }

    /// True for the routes that the goal compares with. The first of them counts.
    pub(super) fn is_reference(self, role: Role) -> bool {
        match self {
            Case::Loaded | Case::Mixed => role == Role::Single,
            Case::Writes => matches!(role, Role::Baseline(_)),
            Case::Six | Case::Frontend => matches!(role, Role::Twemproxy(_)),
        }
    }

    /// The highest acceptable CPU time, as a multiple of the reference's.
    pub(super) fn goal(self) -> f64 {
        match self {
            Case::Loaded => 1.1,
            Case::Mixed => 1.3,
            Case::Writes | Case::Six | Case::Frontend => 1.0,
        }
    }

    /// Starts the servers of all routes, and gives them their keys. The single node comes first.
    pub(super) fn start_routes(
        self,
        forebay: &Program,
        options: &Options,
        placement: &Placement,
    ) -> Result<Vec<Route>, Failure> {
        processor::pin_this_thread(&placement.load);
        let baselines = options.baseline.iter().zip(1..).map(|(program, number)| (Role::Baseline(number), program));
        let programs = [(Role::Single, forebay), (Role::Cluster, forebay)].into_iter().chain(baselines);
        let start = |(role, program)| self.start_forebay(role, program, options.keys, placement);
        let mut routes = programs.map(start).collect::<Result<Vec<_>, _>>()?;
        if matches!(self, Case::Six | Case::Frontend) {
            routes.push(self.start_twemproxy(options, placement)?);
        }
        routes.iter().try_for_each(|route| route.fill(options.keys))?;
        Ok(routes)
    }

    fn start_forebay(
        self,
        role: Role,
        program: &Program,
        keys: usize,
        placement: &Placement,
    ) -> Result<Route, Failure> {
        // Each route has its own Postgres, so that a waiting route's feed has nothing to read.
        let origin = (self == Case::Loaded).then(|| Origin::start(keys));
        let mut program = program.clone();
        // A variable, so that a baseline's own variables and arguments override it.
        program.options.env.insert(0, ("FOREBAY_THREADS".to_owned(), "1".to_owned()));
        if let Some(origin) = &origin {
            origin.configure(&mut program);
        }
        let is_single = role == Role::Single;
        on_server_cpu(placement, || {
            let nodes = Nodes::start(&program, if is_single { 1 } else { self.nodes() })?;
            let frontend =
                (self == Case::Frontend && !is_single).then(|| nodes.start_frontend(&program)).transpose()?;
            Ok(Route::to_forebay(role, nodes, frontend, origin))
        })
    }

    fn start_twemproxy(self, options: &Options, placement: &Placement) -> Result<Route, Failure> {
        let (name, kind) = match &options.valkey {
            Some(binary) => ("Valkey", Kind::valkey(binary, 1)),
            None => ("redis-server", Kind::redis(1)),
        };
        let proxy = on_server_cpu(placement, || Twemproxy::start(name, &kind, self.nodes()))?;
        Ok(Route::to_twemproxy(Role::Twemproxy(name), proxy))
    }

    fn nodes(self) -> usize {
        if self == Case::Six { 6 } else { 3 }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Case::Loaded => "three nodes, loaded rows",
            Case::Mixed => "three nodes, 95 % reads",
            Case::Writes => "three nodes, only writes",
            Case::Six => "six nodes",
            Case::Frontend => "a frontend before three nodes",
        })
    }
}
