//! The requests for the offsets and the messages of partitions.

use std::time::Duration;

use forebay_rows::kafka::wire::{MalformedResponse, WireReader, WireWriter};

use super::Request;

/// Consumers send this number in place of a replica's id.
const CONSUMER: i32 = -1;

/// In place of a timestamp, [`ListOffsets`] sends this number to ask for the first offset.
pub(in crate::sources::kafka) const EARLIEST: i64 = -2;

/// In place of a timestamp, [`ListOffsets`] sends this number to ask for the offset after the last
/// message.
pub(in crate::sources::kafka) const LATEST: i64 = -1;

/// Data of partitions, by topic.
pub(in crate::sources::kafka) type ByTopic<T> = Vec<(String, Vec<T>)>;

/// Asks for the offset at [`EARLIEST`] or [`LATEST`] in partitions.
pub(in crate::sources::kafka) struct ListOffsets<'p> {
    pub(in crate::sources::kafka) at: i64,
    pub(in crate::sources::kafka) partitions: &'p ByTopic<i32>,
}

/// An offset in a partition.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::sources::kafka) struct OffsetFound {
    pub(in crate::sources::kafka) partition: i32,
    pub(in crate::sources::kafka) error: i16,
    pub(in crate::sources::kafka) offset: i64,
}

impl Request for ListOffsets<'_> {
    type Response = ByTopic<OffsetFound>;
    const KEY: i16 = 2;
    const VERSION: i16 = 1;

    fn write(&self, writer: &mut WireWriter, _: bool) {
        write_by_topic(writer.int32(CONSUMER), self.partitions, |writer, partition| {
            writer.int32(*partition).int64(self.at);
        });
    }

    fn read(reader: &mut WireReader<'_>, _: bool) -> Result<Self::Response, MalformedResponse> {
        by_topic(reader, |reader| {
            let (partition, error) = (reader.int32()?, reader.int16()?);
            let _time = reader.int64()?;
            Ok(OffsetFound { partition, error, offset: reader.int64()? })
        })
    }
}

/// Asks for the offset at which the messages of a leader epoch end (KIP-320). It needs Kafka 2.3.
/// Each element has a partition, its present epoch, and the epoch in question. The offset is -1 if
/// the leader does not know that epoch.
pub(in crate::sources::kafka) struct EndOfEpoch<'p>(pub(in crate::sources::kafka) &'p ByTopic<(i32, i32, i32)>);

impl Request for EndOfEpoch<'_> {
    type Response = ByTopic<OffsetFound>;
    const KEY: i16 = 23;
    const VERSION: i16 = 3;

    fn write(&self, writer: &mut WireWriter, _: bool) {
        write_by_topic(writer.int32(CONSUMER), self.0, |writer, (partition, present, asked)| {
            writer.int32(*partition).int32(*present).int32(*asked);
        });
    }

    fn read(reader: &mut WireReader<'_>, _: bool) -> Result<Self::Response, MalformedResponse> {
        let _throttled = reader.int32()?;
        by_topic(reader, |reader| {
            let (error, partition, _epoch) = (reader.int16()?, reader.int32()?, reader.int32()?);
            Ok(OffsetFound { partition, error, offset: reader.int64()? })
        })
    }
}

/// Asks for messages.
pub(in crate::sources::kafka) struct Fetch<'p> {
    /// How long the broker may wait for messages, in milliseconds.
    pub(in crate::sources::kafka) max_wait: i32,
    /// The largest response in bytes, in total and for each partition. The broker sends the first
    /// batch of messages even if it is larger.
    pub(in crate::sources::kafka) max_bytes: i32,
    pub(in crate::sources::kafka) max_bytes_of_partition: i32,
    pub(in crate::sources::kafka) partitions: &'p ByTopic<FetchFrom>,
}

/// The offset at which a partition is read.
pub(in crate::sources::kafka) struct FetchFrom {
    pub(in crate::sources::kafka) partition: i32,
    /// The broker refuses the request if the partition has another leader epoch by now.
    pub(in crate::sources::kafka) epoch: i32,
    pub(in crate::sources::kafka) offset: i64,
}

/// The response to [`Fetch`].
pub(in crate::sources::kafka) enum FetchResponse {
    Partitions(ByTopic<Fetched>),
    /// The client has exceeded a quota. It gets no partitions, and must wait this long (KIP-219).
    Throttled(Duration),
    /// An error code for the whole request.
    Refused(i16),
}

/// The response for one partition.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::sources::kafka) struct Fetched {
    pub(in crate::sources::kafka) partition: i32,
    pub(in crate::sources::kafka) error: i16,
    /// The offset after the partition's last message. The response need not contain this message.
    pub(in crate::sources::kafka) end: i64,
    pub(in crate::sources::kafka) records: Vec<u8>,
}

impl Request for Fetch<'_> {
    type Response = FetchResponse;
    const KEY: i16 = 1;
    const VERSION: i16 = 4;
    /// Since Kafka 2.1. Brokers before 4.0 refuse earlier versions for topics that are compressed
    /// with zstd.
    const LATER_VERSION: i16 = 10;

    fn write(&self, writer: &mut WireWriter, is_later: bool) {
        // Asks for at least one byte. The response includes messages of producers' open
        // transactions, because the database has already committed the changes that they report.
        writer.int32(CONSUMER).int32(self.max_wait).int32(1).int32(self.max_bytes).int8(0);
        if is_later {
            // The id and the epoch that mean: no fetch session.
            writer.int32(0).int32(-1);
        }
        write_by_topic(writer, self.partitions, |writer, from| {
            writer.int32(from.partition);
            if is_later {
                // Only replicas send their first offset, in place of -1.
                writer.int32(from.epoch).int64(from.offset).int64(-1);
            } else {
                writer.int64(from.offset);
            }
            writer.int32(self.max_bytes_of_partition);
        });
        if is_later {
            // No topics leave the session.
            writer.count(0);
        }
    }

    fn read(reader: &mut WireReader<'_>, is_later: bool) -> Result<Self::Response, MalformedResponse> {
        let throttle = Duration::from_millis(reader.int32()?.try_into().unwrap_or(0));
        if is_later {
            let (error, _session) = (reader.int16()?, reader.int32()?);
            if error != 0 {
                return Ok(FetchResponse::Refused(error));
            }
        }
        let fetched = by_topic(reader, |reader| {
            let (partition, error, end) = (reader.int32()?, reader.int16()?, reader.int64()?);
            let _last_stable = reader.int64()?;
            if is_later {
                let _first = reader.int64()?;
            }
            reader.list(|reader| Ok((reader.int64()?, reader.int64()?)))?;
            Ok(Fetched { partition, error, end, records: reader.blob()?.to_vec() })
        })?;
        // Brokers before 2.0 delay a complete response instead.
        let is_throttled = fetched.is_empty() && !throttle.is_zero();
        Ok(if is_throttled { FetchResponse::Throttled(throttle) } else { FetchResponse::Partitions(fetched) })
    }
}

fn write_by_topic<T>(writer: &mut WireWriter, all: &ByTopic<T>, write: impl Fn(&mut WireWriter, &T)) {
    writer.count(all.len());
    for (topic, partitions) in all {
        writer.text(topic).count(partitions.len());
        partitions.iter().for_each(|partition| write(writer, partition));
    }
}

fn by_topic<T>(
    reader: &mut WireReader<'_>,
    mut read: impl FnMut(&mut WireReader<'_>) -> Result<T, MalformedResponse>,
) -> Result<ByTopic<T>, MalformedResponse> {
    reader.list(|reader| Ok((reader.text()?, reader.list(&mut read)?)))
}
