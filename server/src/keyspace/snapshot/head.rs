//! Forebay's AUX fields at the start of a snapshot. Redis and Valkey ignore them.
//!
//! | Field | Value |
//! |---|---|
//! | `forebay-format` | the release that is needed to read the file |
//! | `forebay-cluster` | the cluster's id, if a member has written the file |
//! | `forebay-positions` | for each of the 16,384 slots, epoch and sequence as varints |
//! | `forebay-libraries` | the functions as the cluster stores them. They also follow in Redis' form |
//! | `forebay-log` | the first segment of the append-only log, a space, and the time in milliseconds |

use std::fs::File;
use std::io;
use std::path::Path;

use forebay_cluster::files::ReadError;
use forebay_cluster::state::{ClusterId, Position};
use forebay_cluster::{Release, SLOT_COUNT, levels};
use forebay_rdb::{RdbError, RdbItem, RdbProblem, RdbReader, write};
use prost::encoding::{decode_varint, encode_varint};

use super::{FileHead, LogStart};
use crate::replication::aof::replay::ReplayError;

const FORMAT: &[u8] = b"forebay-format";
const CLUSTER: &[u8] = b"forebay-cluster";
const POSITIONS: &[u8] = b"forebay-positions";
const LIBRARIES: &[u8] = b"forebay-libraries";
const LOG: &[u8] = b"forebay-log";

/// The position of data that no owner of this cluster has written. Every owner's is higher.
pub(super) const FOREIGN: Position = Position { epoch: 0, sequence: 1 };

/// The reason why a snapshot cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error(transparent)]
    Rdb(#[from] RdbError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Log(#[from] ReplayError),
    #[error("it is too new: it needs version {0} or later")]
    Newer(Release),
    #[error("it is damaged: its field {0} is not valid")]
    Field(String),
    #[error("it has keys in database {db}, but --databases is {databases}")]
    Database { db: u16, databases: u16 },
    #[error("it has a value of the module type {0}, and Forebay has no modules")]
    Module(String),
}

impl Unreadable {
    /// Passes on a problem with the content of the snapshot at `path` or of its log.
    ///
    /// # Errors
    /// When the system has failed to read a file, whose content may be intact.
    pub(super) fn of_content(self, path: &Path) -> Result<Unreadable, ReadError> {
        match self {
            Unreadable::Io(error) | Unreadable::Rdb(RdbError { problem: RdbProblem::Io(error), .. })
                if error.kind() != io::ErrorKind::NotFound =>
            {
                Err(ReadError::of(path)(error))
            }
            Unreadable::Log(ReplayError::Read(error)) => Err(error),
            problem => Ok(problem),
        }
    }
}

/// Reads the head of a file. `None` if there is no file. A file of Redis has all slots.
///
/// # Errors
/// When the file cannot be read, or is of a later release.
pub(super) fn read(path: &Path) -> Result<Option<FileHead>, Unreadable> {
    let mut reader = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => RdbReader::new(file?)?,
    };
    let mut head =
        FileHead { cluster: None, positions: vec![FOREIGN; SLOT_COUNT.into()], libraries: String::new(), log: None };
    while let Some(RdbItem::Aux { name, value }) = reader.next_item()? {
        let invalid = || Unreadable::Field(name.escape_ascii().to_string());
        let text = || str::from_utf8(value).map_err(|_| invalid());
        match name {
            FORMAT if Release::of(text()?) > Release::current() => {
                return Err(Unreadable::Newer(Release::of(text()?)));
            }
            CLUSTER => head.cluster = Some(ClusterId::parse(text()?).map_err(|_| invalid())?),
            POSITIONS => head.positions = read_positions(value).ok_or_else(invalid)?,
            LOG => head.log = Some(read_log_start(text()?).ok_or_else(invalid)?),
            LIBRARIES => head.libraries = text()?.to_owned(),
            _ => {}
        }
    }
    Ok(Some(head))
}

pub(super) fn write(head: &FileHead, out: &mut Vec<u8>) {
    // An earlier release would ignore the log, and silently start with older keys.
    let format = if head.log.is_some() { levels::APPEND_ONLY_LOG } else { levels::SNAPSHOT_FILES };
    write::aux(out, FORMAT, format.to_string().as_bytes());
    if let Some(LogStart { segment, saved_at }) = head.log {
        write::aux(out, LOG, format!("{segment} {saved_at}").as_bytes());
    }
    if let Some(cluster) = head.cluster {
        write::aux(out, CLUSTER, cluster.to_string().as_bytes());
    }
    let mut positions = Vec::new();
    for number in head.positions.iter().flat_map(|position| [position.epoch, position.sequence]) {
        encode_varint(number, &mut positions);
    }
    write::aux(out, POSITIONS, &positions);
    write::aux(out, LIBRARIES, head.libraries.as_bytes());
}

fn read_log_start(text: &str) -> Option<LogStart> {
    let (segment, saved_at) = text.split_once(' ')?;
    let segment = segment.parse().ok().filter(|segment| *segment <= i64::MAX as u64)?;
    Some(LogStart { segment, saved_at: saved_at.parse().ok()? })
}

fn read_positions(mut bytes: &[u8]) -> Option<Vec<Position>> {
    let mut number = || decode_varint(&mut bytes).ok();
    let positions = (0..SLOT_COUNT).map(|_| Some(Position { epoch: number()?, sequence: number()? }));
    positions.collect::<Option<_>>().filter(|_| bytes.is_empty())
}
