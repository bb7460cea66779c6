//! Connects a node's Postgres port to its engine. The port sends the same requests as a sidecar's,
//! but without a socket, so a hit is one run of the engine on the port's own thread.

use std::io;
use std::sync::Arc;

use bytes::Buf;
use forebay_port::{Link, Pending, PortTls, Urgency, thread_index};
use forebay_resp::{Args, Reply};

use super::tls::ClientTls;
use crate::base::stall;
use crate::cache::freshness::watermark;
use crate::command::session::{EntryPort, Session};
use crate::engine::{Engine, Step};
use crate::redis::clients::Client;

/// The buffer for replies is freed if it has grown beyond this size.
const MAX_IDLE_REPLY: usize = 64 << 10;

struct EngineLink {
    engine: Arc<Engine>,
    session: Session,
    reply: Reply,
}

pub fn link(engine: &Arc<Engine>) -> Box<dyn Link> {
    let client = Arc::new(Client::of_peers(engine.node().clock.unix_millis()));
    let mut session = Session::new(client, 0, true, EntryPort::Open);
    session.caller.is_postgres_port = true;
    Box::new(EngineLink { engine: Arc::clone(engine), session, reply: Reply::new() })
}

pub fn tls(tls: ClientTls) -> PortTls {
    PortTls { is_optional: tls.is_optional(), acceptor: Box::new(move || tls.acceptor()) }
}

impl Link for EngineLink {
    fn call<'a>(&'a mut self, request: &'a [&'a [u8]], _: Urgency, reply: &'a mut Vec<u8>) -> Option<Pending<'a>> {
        // A read would wait for the script's locks, and with it all connections of this thread.
        if stall::is_on() && request.get(1).is_some_and(|name| matches!(*name, b"READ" | b"OFFER")) {
            reply.extend_from_slice(b"-BUSY a script is running\r\n");
            return None;
        }
        let (node, args) = (self.engine.node(), Args::from(request));
        (self.session.worker, self.session.now) = (node.postgres_worker(thread_index()), node.clock.unix_millis());
        watermark::check(&node.cache, self.session.now);
        let step = self.engine.begin(&mut self.session, args, &mut self.reply);
        if !matches!(step, Step::Wait(_))
            && let Some(released) = self.engine.release_now(&mut self.session)
        {
            self.finish(released.map_err(|withheld| withheld.error()), reply);
            return None;
        }
        Some(Box::pin(async move {
            if let Step::Wait(wait) = step {
                let _never_closes = self.engine.finish(&mut self.session, args, &mut self.reply, wait).await;
            }
            let released = self.engine.release(&mut self.session).await;
            self.finish(released.map_err(|withheld| withheld.error()), reply);
            io::Result::Ok(())
        }))
    }
}

impl EngineLink {
    #[inline]
    fn finish(&mut self, released: Result<(), &str>, out: &mut Vec<u8>) {
        if let Err(error) = released {
            self.reply.clear();
            self.reply.error(error);
        }
        out.reserve(self.reply.remaining());
        for chunk in self.reply.chunks() {
            out.extend_from_slice(chunk);
        }
        self.reply.clear();
        self.reply.shrink_to(MAX_IDLE_REPLY);
    }
}
