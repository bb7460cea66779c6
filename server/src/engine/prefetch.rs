//! Starts the loads that the later requests of a pipeline will need, when its first request waits.
//! So all loads of the pipeline run at the same time, in shared queries.

use forebay_resp::{Args, Decoded, Decoder, Frame, Limits};

use super::Engine;
use super::flight::FlightBatch;
use crate::client::session::Session;

/// The most requests whose loads begin before their turn.
const MOST_REQUESTS: usize = 4096;

impl Engine {
    /// Starts the loads of the first requests of `input`. Runs no request and counts none.
    pub fn prefetch(&self, session: &Session, limits: &Limits, mut input: &[u8]) {
        let (mut decoder, mut frame, mut flights) = (Decoder::new(), Frame::new(), self.flights.flight_batch());
        for _ in 0..MOST_REQUESTS {
            let consumed = match decoder.decode(input, limits, &mut frame) {
                Ok(Decoded::Request { consumed }) => {
                    self.start_loads(session, frame.args(input), &mut flights);
                    consumed
                }
                Ok(Decoded::Nothing { consumed }) => consumed,
                Ok(Decoded::Incomplete { .. }) | Err(_) => return,
            };
            input = &input[consumed..];
        }
    }

    fn start_loads(&self, session: &Session, args: Args<'_>, flights: &mut FlightBatch<'_>) {
        let Some(command) = self.table.resolve(args).ok().filter(|command| self.loads(session, command, args)) else {
            return;
        };
        let Ok(keys) = self.keys(session.db, command, args) else { return };
        let mut keyspace = self.lock(&keys, session);
        if !keys.iter().all(|key| self.node.roles.get(key.slot()).serves()) {
            return;
        }
        let missing = self.loadable(&mut keyspace, &keys);
        drop(keyspace);
        for key in &missing {
            // The request gets the refusal when its turn comes.
            let _refused = flights.join(key, session.now);
        }
    }
}
