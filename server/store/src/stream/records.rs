//! A stream as a sequence of records, for other nodes and for digests. The records do not depend on
//! the blocks, because each node has its own limits for them.
//!
//! ```text
//! ENTRY      id, fields and values
//! COUNTERS   last id, highest deleted id, entries added     once, after the entries
//! GROUP      last id, entries read + 1 or 0, name
//! CONSUMER   seen at, active at + 1 or 0, name              of the group before it
//! PENDING    id, delivered at, deliveries                   of the consumer before it
//! ```
//!
//! A record begins with its kind. Numbers are varints, and each string follows its length.

use super::{BlockLimits, ConsumerGroup, Delivery, Stream, StreamId};
use crate::varint::{put_number, put_string, take_number, take_string};

const ENTRY: u64 = 0;
const COUNTERS: u64 = 1;
const GROUP: u64 = 2;
const CONSUMER: u64 = 3;
const PENDING: u64 = 4;

impl Stream {
    #[cfg(test)]
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.encode_while(out, &mut |_| true);
    }

    /// Appends all records, each behind its length, and calls `goes_on` after each.
    pub(crate) fn encode_while(&self, out: &mut Vec<u8>, goes_on: &mut impl FnMut(&mut Vec<u8>) -> bool) {
        self.for_each_record(true, &mut |record| {
            put_string(out, record);
            goes_on(out)
        });
    }

    /// Visits the records until `visit` returns false, and returns `None` then. Replicas may differ
    /// in [`seen_at`](super::Consumer::seen_at), so digests leave it out.
    pub(crate) fn for_each_record(&self, with_seen_at: bool, visit: &mut dyn FnMut(&[u8]) -> bool) -> Option<()> {
        let mut writer = RecordWriter { record: Vec::new(), visit };
        for entry in self.log.after(StreamId::ZERO) {
            writer.write(&[ENTRY, entry.id.millis, entry.id.sequence], entry.fields().flat_map(<[_; 2]>::from))?;
        }
        let (last, deleted) = (self.log.last_id, self.log.max_deleted_id);
        writer.write(&[COUNTERS, last.millis, last.sequence, deleted.millis, deleted.sequence, self.log.added], [])?;
        for (name, group) in &self.groups {
            let read = group.entries_read.map_or(0, |read| read.wrapping_add(1));
            writer.write(&[GROUP, group.last_id.millis, group.last_id.sequence, read], [&name[..]])?;
            for (name, consumer) in group.consumers() {
                let seen_at = if with_seen_at { consumer.seen_at.get() as u64 } else { 0 };
                writer.write(&[CONSUMER, seen_at, consumer.active_at.map_or(0, |at| at as u64 + 1)], [&name[..]])?;
                for id in consumer.pending() {
                    let Delivery { at, count } = group.pending()[id].1;
                    writer.write(&[PENDING, id.millis, id.sequence, at as u64, count], [])?;
                }
            }
        }
        Some(())
    }

    /// Reads the result of [`Self::encode_while`]. `None` if the bytes are malformed.
    pub(crate) fn decode(mut bytes: &[u8], limits: BlockLimits) -> Option<Stream> {
        let mut stream = Stream::default();
        stream.take_entries(&mut bytes, limits)?;
        stream.take_rest(&mut bytes).map(|()| stream)
    }

    /// Adds the entries with which `rest` begins.
    pub(crate) fn take_entries(&mut self, rest: &mut &[u8], limits: BlockLimits) -> Option<()> {
        let (log, mut fields) = (&mut self.log, Vec::new());
        while let Some(mut record) = take_record(rest, ENTRY) {
            let id = take_id(&mut record).filter(|id| *id > log.last_id)?;
            fields.clear();
            while fields.is_empty() || !record.is_empty() {
                fields.extend([take_string(&mut record)?, take_string(&mut record)?]);
            }
            log.push(id, &fields, limits);
        }
        Some(())
    }

    /// Reads all records after the entries.
    pub(crate) fn take_rest(&mut self, rest: &mut &[u8]) -> Option<()> {
        let (log, record) = (&mut self.log, &mut take_record(rest, COUNTERS)?);
        log.last_id = take_id(record).filter(|id| *id >= log.last_id)?;
        (log.max_deleted_id, log.added) = (take_id(record)?, take_number(record)?);
        while let Some(record) = &mut take_record(rest, GROUP) {
            let mut group = ConsumerGroup::new(take_id(record)?, take_number(record)?.checked_sub(1));
            take_consumers(rest, &mut group)?;
            self.groups.insert(take_string(record)?.into(), group);
        }
        rest.is_empty().then_some(())
    }
}

struct RecordWriter<'v> {
    record: Vec<u8>,
    visit: &'v mut dyn FnMut(&[u8]) -> bool,
}

impl RecordWriter<'_> {
    fn write<'s>(&mut self, numbers: &[u64], strings: impl IntoIterator<Item = &'s [u8]>) -> Option<()> {
        self.record.clear();
        for number in numbers {
            put_number(&mut self.record, *number);
        }
        for string in strings {
            put_string(&mut self.record, string);
        }
        (self.visit)(&self.record).then_some(())
    }
}

fn take_consumers(rest: &mut &[u8], group: &mut ConsumerGroup) -> Option<()> {
    while let Some(record) = &mut take_record(rest, CONSUMER) {
        let (seen_at, active_at, name) = (take_number(record)?, take_number(record)?, take_string(record)?);
        group.consumer_mut(name, seen_at as i64).active_at = active_at.checked_sub(1).map(|at| at as i64);
        while let Some(record) = &mut take_record(rest, PENDING) {
            let id = take_id(record)?;
            group.assign(id, name, Delivery { at: take_number(record)? as i64, count: take_number(record)? });
        }
    }
    Some(())
}

/// Takes the next record if it is of this kind, and returns its content.
fn take_record<'b>(rest: &mut &'b [u8], kind: u64) -> Option<&'b [u8]> {
    let mut behind = *rest;
    let mut record = take_string(&mut behind)?;
    (take_number(&mut record)? == kind).then(|| {
        *rest = behind;
        record
    })
}

fn take_id(rest: &mut &[u8]) -> Option<StreamId> {
    Some(StreamId { millis: take_number(rest)?, sequence: take_number(rest)? })
}
