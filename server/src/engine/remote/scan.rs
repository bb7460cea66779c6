//! SCAN over all nodes. The slots are listed in order, each by its owner.
//!
//! A step asks all owners at the same time to continue from the cursor through their own slots
//! (`FOREBAY.SCAN`). Each lists some keys and returns the point where it stopped. The step's result
//! ends at the lowest of these points, because up to there all slots are listed. Keys beyond it are
//! dropped, and the next step lists them again.
//!
//! Invariant: a key that exists from the beginning of a scan to its end is listed, even if nodes
//! join, leave or die in between.
//!
//! - Every slot is listed: a step counts only if all owners answered for the same epoch, in which
//!   each slot has one owner.
//! - A position within a slot is valid only for the process that returned it. Another process has
//!   the keys in another order, and lists the slot from its beginning.

use bytes::{Buf, Bytes};
use forebay_cluster::{SLOT_COUNT, Topology, TopologyNode as Member, slot_of};
use forebay_resp::{Args, Reply, take_number};
use forebay_store::CURSOR_BITS;

use super::everywhere::{Parts, owners};
use super::forward;
use super::merge::unexpected_reply;
use super::retries::RetryBudget;
use crate::base::error::CommandError;
use crate::command::acl::screen;
use crate::command::key::scan::{PROCESS_BITS, parse_cursor};
use crate::command::session::Session;
use crate::engine::Engine;

/// The point that a scan has reached. Encoded as a number it has 53 bits, because JavaScript's
/// numbers hold no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cursor {
    slot: u16,
    position: u64,
    /// The process that returned the position; 0 at the start of a slot.
    process: u16,
}

/// The keys that one node has listed in a step.
struct Listing {
    epoch: u64,
    /// The point where the node stopped.
    end: Cursor,
    keys: Bytes,
    count: usize,
}

impl Engine {
    /// Runs one step of a scan.
    pub(in crate::engine) async fn scan(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
        retries: &mut RetryBudget,
    ) -> Result<(), CommandError> {
        let cursor = Cursor::decode(parse_cursor(args.get(1).unwrap_or_default())?);
        loop {
            let topology = self.complete_topology(retries).await?;
            screen::request(&self.node, session, self.resolved(args), args)?;
            let members = owners(&topology);
            let parts = self.parts_of_scan(session, args, reply, cursor, &topology, &members).await?;
            let Some(parts) = parts else {
                self.wait_for_epoch_or_fail(topology.epoch() + 1, retries).await?;
                continue;
            };
            let later = parts.iter().map(|part| part.epoch).filter(|epoch| *epoch != topology.epoch()).max();
            match later {
                None => return write(reply, &parts),
                // Also wait when another node answered for an older epoch than this node's.
                Some(epoch) => self.wait_for_epoch_or_fail(epoch.max(topology.epoch() + 1), retries).await?,
            }
        }
    }

    /// The keys that each member lists from the cursor on. `None` if a member could not be asked.
    async fn parts_of_scan(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &Reply,
        cursor: Cursor,
        topology: &Topology,
        members: &[&Member],
    ) -> Result<Option<Vec<Listing>>, CommandError> {
        let numbers = [cursor.slot.into(), cursor.position, cursor.process.into(), members.len() as u64];
        let numbers = numbers.map(|number| number.to_string());
        let options = (2..args.len()).filter_map(|at| args.get(at));
        let part: Vec<&[u8]> = [b"FOREBAY.SCAN".as_slice()]
            .into_iter()
            .chain(numbers.iter().map(String::as_bytes))
            .chain(options)
            .collect();
        match self.run_on_members(session, Args::from(&part[..]), reply.protocol(), topology, members).await? {
            Parts::Again { .. } => Ok(None),
            Parts::Answered(parts) => parts.into_iter().map(Listing::read).collect::<Result<_, _>>().map(Some),
        }
    }
}

/// Writes all keys up to the lowest point at which a node stopped.
fn write(reply: &mut Reply, parts: &[Listing]) -> Result<(), CommandError> {
    let end = parts.iter().map(|part| part.end).min().unwrap_or(Cursor::END);
    let (mut listed, mut keys) = (0, Vec::with_capacity(parts.len()));
    for part in parts {
        if part.end == end {
            listed += part.count;
            keys.push(part.keys.clone());
        } else {
            let (count, before) = part.before(end.slot)?;
            listed += count;
            keys.push(before);
        }
    }
    reply.array(2);
    reply.bulk_text(format_args!("{}", end.encode()));
    reply.array(listed);
    keys.into_iter().for_each(|keys| forward::conclude(reply, keys));
    Ok(())
}

impl Listing {
    fn read(mut content: Bytes) -> Result<Listing, CommandError> {
        forward::error_in(&content)?;
        let read = (|| {
            let fields = take_number(&mut content, b'*').filter(|fields| *fields == 5);
            let mut integer = || take_number(&mut content, b':');
            let (epoch, slot, position, process) = (integer()?, integer()?, integer()?, integer()?);
            let count = take_number(&mut content, b'*')?;
            let end = Cursor {
                slot: u16::try_from(slot).ok()?,
                position: u64::try_from(position).ok()?,
                process: if position == 0 { 0 } else { u16::try_from(process).ok()? },
            };
            fields?;
            Some(Listing { epoch: u64::try_from(epoch).ok()?, end, keys: content, count: usize::try_from(count).ok()? })
        })();
        read.ok_or_else(unexpected_reply)
    }

    /// The number of keys in slots before `slot`, and these keys. A node lists its slots in order.
    fn before(&self, slot: u16) -> Result<(usize, Bytes), CommandError> {
        let mut rest = self.keys.clone();
        for at in 0..self.count {
            let length = self.keys.len() - rest.len();
            let key = take_number(&mut rest, b'$').and_then(|key| usize::try_from(key).ok());
            let key = key
                .filter(|key| key.checked_add(2).is_some_and(|end| end <= rest.len()))
                .ok_or_else(unexpected_reply)?;
            if slot_of(&rest[..key]) >= slot {
                return Ok((at, self.keys.slice(..length)));
            }
            rest.advance(key + 2);
        }
        Ok((self.count, self.keys.clone()))
    }
}

impl Cursor {
    /// The end of the last slot.
    const END: Cursor = Cursor { slot: SLOT_COUNT, position: 0, process: 0 };

    /// Decodes a client's cursor. Any number is valid, even if no scan returned it.
    fn decode(cursor: u64) -> Cursor {
        let process = (cursor >> CURSOR_BITS) as u16 & ((1 << PROCESS_BITS) - 1);
        match u16::try_from(cursor >> (CURSOR_BITS + PROCESS_BITS)) {
            Ok(slot) if slot < SLOT_COUNT => Cursor { slot, position: cursor & ((1 << CURSOR_BITS) - 1), process },
            _ => Cursor::END,
        }
    }

    /// The cursor as a number. The end of a scan is 0, as its start is.
    fn encode(self) -> u64 {
        if self.slot >= SLOT_COUNT {
            return 0;
        }
        u64::from(self.slot) << (CURSOR_BITS + PROCESS_BITS) | u64::from(self.process) << CURSOR_BITS | self.position
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn part(slot: u16, position: u64, keys: &[&str]) -> Listing {
        let mut written = Reply::new();
        keys.iter().for_each(|key| written.bulk(key.as_bytes()));
        let keys_written = written.copy_to_bytes(written.remaining());
        let process = if position == 0 { 0 } else { 7 };
        Listing { epoch: 1, end: Cursor { slot, position, process }, keys: keys_written, count: keys.len() }
    }

    fn answer(parts: &[Listing]) -> String {
        let mut reply = Reply::new();
        write(&mut reply, parts).expect("understood");
        String::from_utf8(reply.copy_to_bytes(reply.remaining()).to_vec()).expect("text")
    }

    #[test]
    fn keys_beyond_the_lowest_end_are_left_for_the_next_step() {
        let (foo, hello, b) = (slot_of(b"foo"), slot_of(b"hello"), slot_of(b"b"));
        assert!(hello < b && b < foo, "{hello} {b} {foo}");
        let parts = [part(foo, 3, &["hello", "foo"]), part(b + 1, 0, &["b"])];
        let cursor = Cursor { slot: b + 1, position: 0, process: 0 }.encode();
        let digits = cursor.to_string();
        assert_eq!(answer(&parts), format!("*2\r\n${}\r\n{digits}\r\n*2\r\n$5\r\nhello\r\n$1\r\nb\r\n", digits.len()));
        let parts = [part(foo, 3, &["hello", "foo"]), part(SLOT_COUNT, 0, &["b"])];
        assert!(
            answer(&parts).ends_with("*3\r\n$5\r\nhello\r\n$3\r\nfoo\r\n$1\r\nb\r\n"),
            "keys of the unfinished slot are listed, too"
        );
        let parts = [part(SLOT_COUNT, 0, &["hello", "foo"]), part(SLOT_COUNT, 0, &["b"])];
        assert!(answer(&parts).starts_with("*2\r\n$1\r\n0\r\n*3\r\n"));
    }

    proptest! {
        #[test]
        fn cursors_are_exact_as_doubles(slot in 0..SLOT_COUNT, position in 0..1u64 << CURSOR_BITS, process in 0..1u16 << PROCESS_BITS) {
            let cursor = Cursor { slot, position, process };
            let number = cursor.encode();
            prop_assert_eq!(number as f64 as u64, number);
            prop_assert_eq!(Cursor::decode(number), cursor);
        }

        #[test]
        fn any_number_is_a_cursor(number in any::<u64>()) {
            let cursor = Cursor::decode(number);
            prop_assert!(cursor.slot <= SLOT_COUNT);
        }

        #[test]
        fn any_answer_is_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..64), slot in 0..SLOT_COUNT) {
            if let Ok(part) = Listing::read(Bytes::from(bytes)) {
                let _read_or_refused = part.before(slot);
            }
        }
    }
}
