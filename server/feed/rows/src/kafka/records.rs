//! Batches of records, as a broker stores and sends them.
//! <https://kafka.apache.org/documentation/#recordbatch>

use std::io::Read;

use crc::{CRC_32_ISCSI, Crc};

use super::wire::{MalformedResponse, WireReader};

/// The checksum of batches.
const CHECKSUM: Crc<u32> = Crc::<u32>::new(&CRC_32_ISCSI);

/// The largest size of a decompressed batch, in bytes.
const LARGEST_BATCH: usize = 64 << 20;

/// The number of bytes of a batch before its body: 8 for the offset, and 4 for the body's length.
const HEAD: usize = 12;

/// The format of batches since Kafka 0.11.
const FORMAT: i8 = 2;

/// The flag of a batch of control records, which end producers' transactions.
const IS_CONTROL: i16 = 1 << 5;

/// Java clients write a header before Snappy data, and split the data into blocks. These are the
/// first bytes of the header, and its size.
const SNAPPY_OF_JAVA: &[u8] = b"\x82SNAPPY\0";
const SNAPPY_HEAD: usize = 16;

/// Records that were written together.
#[derive(Debug, PartialEq, Eq)]
pub struct RecordBatch {
    /// The offsets of the first and the last record.
    pub first: i64,
    pub last: i64,
    pub content: Content,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Content {
    /// The number of records, and their bytes.
    Records(usize, Vec<u8>),
    /// The end of a producer's transaction, without messages.
    Control,
    /// The reason why the batch cannot be read.
    Unreadable(&'static str),
}

/// One message.
#[derive(Debug, PartialEq, Eq)]
pub struct KafkaRecord<'b> {
    pub offset: i64,
    pub key: Option<&'b [u8]>,
    pub value: Option<&'b [u8]>,
}

/// The batches in a broker's response. An incomplete batch at the end is left out.
pub fn batches(bytes: &[u8]) -> impl Iterator<Item = RecordBatch> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let mut reader = WireReader::new(rest);
        let first = reader.int64().ok()?;
        let length = usize::try_from(reader.int32().ok()?).unwrap_or(0);
        let body = reader.take(length).ok()?;
        rest = &rest[HEAD + length..];
        Some(RecordBatch::read(first, body).unwrap_or(RecordBatch {
            first,
            last: first,
            content: Content::Unreadable("it has an old format, or is not a batch"),
        }))
    })
}

impl RecordBatch {
    fn read(first: i64, body: &[u8]) -> Result<RecordBatch, MalformedResponse> {
        let mut reader = WireReader::new(body);
        let _leader_epoch = reader.int32()?;
        if reader.int8()? != FORMAT {
            return Err(MalformedResponse);
        }
        let checksum = reader.int32()? as u32;
        let checked = reader.clone().rest();
        let attributes = reader.int16()?;
        let last = first.saturating_add(i64::from(reader.int32()?.max(0)));
        // Two timestamps, the producer's id and epoch, and the base sequence.
        let _passed = reader.take(8 + 8 + 8 + 2 + 4)?;
        let count = usize::try_from(reader.int32()?).unwrap_or(0);
        let content = if CHECKSUM.checksum(checked) != checksum {
            Content::Unreadable("its checksum is wrong")
        } else if attributes & IS_CONTROL != 0 {
            Content::Control
        } else {
            decompress(attributes & 7, reader.rest())
                .map_or_else(Content::Unreadable, |bytes| Content::Records(count, bytes))
        };
        Ok(RecordBatch { first, last, content })
    }

    /// True if log compaction has removed some messages of the batch.
    pub fn is_compacted(&self) -> bool {
        matches!(&self.content, Content::Records(count, _) if *count as i64 <= self.last - self.first)
    }

    /// The messages. The last one is an error if the bytes end too early.
    pub fn records(&self) -> impl Iterator<Item = Result<KafkaRecord<'_>, MalformedResponse>> {
        let (count, bytes) = match &self.content {
            Content::Records(count, bytes) => (*count, bytes.as_slice()),
            Content::Control | Content::Unreadable(_) => (0, &[][..]),
        };
        let mut reader = WireReader::new(bytes);
        let mut has_failed = false;
        (0..count).map_while(move |_| {
            let read = (!has_failed).then(|| KafkaRecord::read(self.first, &mut reader))?;
            has_failed = read.is_err();
            Some(read)
        })
    }
}

impl<'b> KafkaRecord<'b> {
    fn read(first: i64, batch: &mut WireReader<'b>) -> Result<Self, MalformedResponse> {
        let mut reader = WireReader::new(batch.varint_bytes()?.ok_or(MalformedResponse)?);
        let _attributes = reader.int8()?;
        let _time = reader.varint()?;
        let offset = first.saturating_add(reader.varint()?);
        let key = reader.varint_bytes()?;
        // The headers after the value are not needed.
        Ok(KafkaRecord { offset, key, value: reader.varint_bytes()? })
    }
}

fn decompress(kind: i16, bytes: &[u8]) -> Result<Vec<u8>, &'static str> {
    match kind {
        0 => Ok(bytes.to_vec()),
        1 => read_all(flate2::read::MultiGzDecoder::new(bytes)),
        2 => decompress_snappy(bytes),
        3 => read_all(lz4_flex::frame::FrameDecoder::new(bytes)),
        4 => read_all(ruzstd::decoding::StreamingDecoder::new(bytes).map_err(|_| "it is not zstd data")?),
        _ => Err("it is compressed in an unknown way"),
    }
}

fn read_all(decoder: impl Read) -> Result<Vec<u8>, &'static str> {
    let mut out = Vec::new();
    let read = decoder.take(LARGEST_BATCH as u64 + 1).read_to_end(&mut out);
    match read {
        Ok(length) if length <= LARGEST_BATCH => Ok(out),
        Ok(_) => Err(TOO_LARGE),
        Err(_) => Err("it cannot be decompressed"),
    }
}

const TOO_LARGE: &str = "it is too large";

/// Decompresses one block, or several with a length before each.
fn decompress_snappy(bytes: &[u8]) -> Result<Vec<u8>, &'static str> {
    if !bytes.starts_with(SNAPPY_OF_JAVA) {
        return decompress_snappy_block(bytes, LARGEST_BATCH);
    }
    let mut reader = WireReader::new(bytes.get(SNAPPY_HEAD..).unwrap_or_default());
    let mut out = Vec::new();
    while reader.left() > 0 {
        let block = reader.blob().map_err(|_| "it ends too early")?;
        out.extend(decompress_snappy_block(block, LARGEST_BATCH - out.len())?);
    }
    Ok(out)
}

fn decompress_snappy_block(bytes: &[u8], limit: usize) -> Result<Vec<u8>, &'static str> {
    match snap::raw::decompress_len(bytes) {
        Ok(length) if length <= limit => {
            snap::raw::Decoder::new().decompress_vec(bytes).map_err(|_| "it cannot be decompressed")
        }
        Ok(_) => Err(TOO_LARGE),
        Err(_) => Err("it is not Snappy data"),
    }
}

#[cfg(test)]
mod tests;
