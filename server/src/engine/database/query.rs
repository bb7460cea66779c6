//! Runs `FOREBAY.PORT`, and `FOREBAY.QUERY` as a read of the query's key. After a wait, the request
//! runs again from its own arguments, and finds the same key.

use std::time::Duration;

use forebay_resp::{Args, Reply};

use crate::base::error::CommandError;
use crate::cache::freshness::bypass;
use crate::cache::freshness::fill::LoadResult;
use crate::cache::freshness::sync::{Scope, server_in, sync_to};
use crate::cache::migrations;
use crate::cache::queries::report;
use crate::command::query::{self, PortRequest, QueryRequest};
use crate::command::session::Session;
use crate::engine::{Engine, FirstRun, Request, Step};
use crate::redis::tracking::holders::{self, HolderRenewal, Revocation};

/// The time limit of a barrier for a port's reads. They go to Postgres long before.
const PORT_SYNC_TIMEOUT: Duration = Duration::from_secs(1);

impl Engine {
    pub(in crate::engine) fn run_query(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        reply: &mut Reply,
        load_results: &[LoadResult],
    ) -> Result<Step, CommandError> {
        if session.db != 0 {
            return Err(CommandError::text("ERR FOREBAY.QUERY needs database 0: leave the number out of the URL"));
        }
        let Some(query) = QueryRequest::read(request.args, reply)? else { return Ok(Step::Done) };
        query.with_args(|args| self.run_rows(session, request, args, reply, load_results))
    }

    pub(in crate::engine) fn run_port_read(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        reply: &mut Reply,
        load_results: &[LoadResult],
    ) -> Result<Step, CommandError> {
        if session.db != 0 {
            return Err(CommandError::text("ERR FOREBAY.PORT needs database 0"));
        }
        let is_of_node = session.caller.is_postgres_port;
        self.read_for_holder(session, request.args.get(2).unwrap_or_default(), query::holder_of_read(request.args))?;
        query::with_port_args(request.args, is_of_node, |args| {
            self.run_rows(session, request, args, reply, load_results)
        })
    }

    /// Runs `FOREBAY.ROWS` with these arguments, in place of the request.
    #[inline]
    fn run_rows(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        args: Args<'_>,
        reply: &mut Reply,
        load_results: &[LoadResult],
    ) -> Result<Step, CommandError> {
        let keys = [self.key(0, args.get(1).unwrap_or_default())];
        let turn = FirstRun { is_in_pipeline: false, ..request.turn };
        let read = Request { command: self.resolved(args), args, keys: Ok(&keys), topology: request.topology, turn };
        self.run_on_keys(session, &read, reply, load_results)
    }

    /// Runs the requests of `FOREBAY.PORT` that wait.
    pub(in crate::engine) async fn serve_port(
        &self,
        session: &mut Session,
        request: PortRequest,
        args: Args<'_>,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        let (cache, began) = (&self.node.cache, tokio::time::Instant::now());
        let deadline = began + PORT_SYNC_TIMEOUT;
        let error = |reason| format!("ERR {reason}");
        cache.check_release_for_ports().map_err(error)?;
        let server = || args.get(2).and_then(server_in);
        match request {
            PortRequest::Sync => {
                let renewal = args
                    .get(3)
                    .map(|name| holders::find(&self.node.tracking, name))
                    .transpose()?
                    .map(HolderRenewal::begin);
                let synced = sync_to(cache, Scope::Ports, server().as_ref(), PORT_SYNC_TIMEOUT).await;
                let position = self.conclude_sync(session, synced, deadline, reply).await?;
                let lease = if let Some(renewal) = renewal {
                    self.grant_lease(renewal, deadline).await?
                } else {
                    Duration::ZERO
                };
                reply.array(2);
                reply.bulk_integer(position as i64);
                reply.bulk_integer(lease.as_millis() as i64);
            }
            PortRequest::Commit => {
                let synced = bypass::commit(cache, server().as_ref()).await;
                let position = self.conclude_sync(session, synced, deadline, reply).await?;
                // Without a position, the owners still have the entries that the commit has outdated.
                self.revoke_local_copies(began, if position == 0 { Revocation::All } else { Revocation::Changed })
                    .await;
                reply.integer(position as i64);
            }
            PortRequest::Holder(request) => self.serve_holder(request, args, reply).await?,
            PortRequest::Aside => {
                let request =
                    serde_json::from_slice(args.get(2).unwrap_or_default()).map_err(|_| CommandError::Syntax)?;
                let is_aside = migrations::step_aside(cache, request).await;
                let unknown = CommandError::text("TRYAGAIN the feed leader has not stepped aside");
                reply.integer(is_aside.ok_or(unknown)?.into());
            }
            PortRequest::Facts => {
                let (known, is_urgent) = (args.get(2).unwrap_or_default(), args.get(3) == Some(b"NOW"));
                if let Some(status) = args.get(4).and_then(|json| serde_json::from_slice(json).ok()) {
                    cache.queries.ports.lock().note(status, std::time::Instant::now());
                }
                let facts = cache.port_facts(known, is_urgent).await.map_err(error)?;
                reply.bulk(&serde_json::to_vec(&facts).unwrap_or_default());
            }
        }
        Ok(())
    }

    /// Runs `FOREBAY.QUERIES`.
    pub(in crate::engine) async fn list_queries(&self, reply: &mut Reply) -> Result<(), CommandError> {
        query::write_queries(reply, report::list(&self.node.cache).await.map_err(|error| format!("ERR {error}"))?);
        Ok(())
    }
}
