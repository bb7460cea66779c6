//! Runs a command about clients in each process, and merges the replies.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use forebay_resp::{Args, Reply, take_number};

use super::wire::{Findings, Question};
use crate::base::error::CommandError;
use crate::command::call::spec::{Flags, Run};
use crate::command::call::{Call, Flow};
use crate::command::session::{EntryPort, Session};
use crate::engine::{Engine, Step};
use crate::redis::clients::Client;

impl Engine {
    /// This process comes first, so that the others get only valid requests.
    pub(in crate::engine) async fn run_in_all_processes(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
    ) -> (Result<(), CommandError>, Step) {
        let (own, flow) = match self.run_on_clients(session, args) {
            Ok(ran) => ran,
            Err(error) => return (Err(error), Step::Done),
        };
        let others = if let Flow::Transcripts = flow {
            self.begin_transcripts(&session.client).await
        } else {
            let args = args.iter().map(Bytes::copy_from_slice).collect();
            self.ask_other_processes(&Question { args, ..Question::default() }).await
        };
        let done = own.and(others).complete().map_err(CommandError::from).and_then(|parts| merge(parts, reply));
        (done, if let Flow::Close = flow { Step::Close } else { Step::Done })
    }

    /// Runs the command of another process' client.
    pub(super) fn run_for_another(&self, args: &Vec<Bytes>) -> Findings {
        let client = Arc::new(Client::of_peers(self.node.clock.unix_millis()));
        match self.run_on_clients(&mut Session::new(client, 0, true, EntryPort::Peer), args.into()) {
            Ok((findings, _)) => findings,
            Err(error) => Findings::error(&String::from_utf8_lossy(&error.line())),
        }
    }

    fn run_on_clients(&self, session: &mut Session, args: Args<'_>) -> Result<(Findings, Flow), CommandError> {
        let command = args.get(0).and_then(|_| self.table.resolve(args).ok());
        let command = command.filter(|it| it.spec.flags.contains(Flags::ALL_PROCESSES)).ok_or(CommandError::Syntax)?;
        let Run::Node(handler) = command.spec.run else { return Err(CommandError::Syntax) };
        let (reply, node, now) = (&mut Reply::new(), &self.node, self.node.clock.unix_millis());
        match handler(&mut Call { command, args, keys: &[], session, reply, node, now }) {
            Ok(flow) => Ok((Findings { parts: vec![reply.copy_to_bytes(reply.remaining())], failure: None }, flow)),
            Err(CommandError::NoSuchClient) => Ok((Findings::default(), Flow::Continue)),
            Err(error) => Err(error),
        }
    }
}

/// Joins lists, and adds up counts.
fn merge(mut parts: Vec<Bytes>, reply: &mut Reply) -> Result<(), CommandError> {
    match parts.first().and_then(|part| part.first()) {
        None => return Err(CommandError::NoSuchClient),
        Some(b':') => reply.integer(parts.iter_mut().filter_map(|part| take_number(part, b':')).sum()),
        Some(b'$') => {
            let texts =
                parts.iter_mut().filter_map(|part| take_number(part, b'$').and_then(|_| part.strip_suffix(b"\r\n")));
            reply.verbatim("txt", &texts.collect::<Vec<_>>().concat());
        }
        Some(_) => reply.ok(),
    }
    Ok(())
}
