//! Keeps the groups of `--tables` in the data directory. With them, a node starts while the database
//! is down, and knows which keys are rows. It lists the tables again when the database answers.
//! The file also has the traces of the exclusions, so that these outlast a renaming.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crc::{CRC_32_ISCSI, Crc};
use forebay_advisor::{ServedTables, TableSelection, WithheldTable};
use forebay_cluster::files::ReadError;
use forebay_cluster::{Release, files};
use forebay_origin::{Exclusions, GroupConfig, GroupKind, KeyTypes, Traces, parse_groups};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::Sources;

const FILE: &str = "tables";

const CHECKSUM: Crc<u32> = Crc::<u32>::new(&CRC_32_ISCSI);

/// The file for one value of `--tables`. Its first line has the format and the checksum of the rest,
/// which is JSON.
#[derive(Debug, Clone)]
pub struct SavedTables {
    path: PathBuf,
    selection: String,
    exclusions: Arc<Exclusions>,
}

#[derive(Serialize, Deserialize)]
struct Content {
    selection: String,
    groups: Vec<SavedGroup>,
    #[serde(default)]
    withheld: Vec<WithheldTable>,
    #[serde(default)]
    traces: Traces,
}

/// A group, and the parts of it that TOML lacks.
#[derive(Serialize, Deserialize)]
struct SavedGroup {
    toml: String,
    is_secured: bool,
    key_types: Option<KeyTypes>,
    qualified_load: Option<String>,
}

impl SavedTables {
    /// `None` without `--tables` and without exclusions.
    pub fn new(
        directory: &Path,
        selection: Option<&TableSelection>,
        exclusions: &Arc<Exclusions>,
    ) -> Option<SavedTables> {
        (selection.is_some() || exclusions.has_patterns()).then(|| SavedTables {
            path: directory.join(FILE),
            selection: selection.map(TableSelection::signature).unwrap_or_default() + &exclusions.signature(),
            exclusions: Arc::clone(exclusions),
        })
    }

    /// Gives the exclusions their traces, and returns the tables. `None` without a file for this
    /// selection, because another one may leave out a secret column.
    ///
    /// # Errors
    /// When the disk fails. Without the traces, a renamed secret column would be served.
    pub fn read(&self) -> Result<Option<ServedTables>, ReadError> {
        let Some(bytes) = files::read_optional(&self.path)? else { return Ok(None) };
        let Some((selection, tables, traces)) = parse(&bytes) else {
            warn!(file = %self.path.display(), "the saved list of tables is damaged, so the node needs the database to start");
            return Ok(None);
        };
        self.exclusions.remember(traces);
        Ok((selection == self.selection).then_some(tables))
    }

    /// A failure is only logged, because the node works without the file.
    pub(super) async fn write(&self, Sources { tables, withheld, .. }: &Sources) {
        let saved = |group: &GroupConfig| SavedGroup {
            toml: group.to_toml(),
            is_secured: group.is_secured,
            key_types: group.key_types.clone(),
            qualified_load: group.qualified_load.clone(),
        };
        let content = Content {
            selection: self.selection.clone(),
            groups: tables.iter().map(saved).collect(),
            withheld: withheld.clone(),
            traces: self.exclusions.traces(),
        };
        let (json, path) = (serde_json::to_string(&content).unwrap_or_default(), self.path.clone());
        let text = format!("{} {:08x}\n{json}", Release::current(), CHECKSUM.checksum(json.as_bytes()));
        let stored = forebay_platform::spawn_blocking(move || files::store(&path, text.as_bytes())).await;
        if let Err(error) = stored.map_err(io::Error::other).flatten() {
            warn!(file = %self.path.display(), %error, "the list of tables cannot be saved for a start without the database");
        }
    }
}

fn parse(bytes: &[u8]) -> Option<(String, ServedTables, Traces)> {
    let (head, json) = str::from_utf8(bytes).ok()?.split_once('\n')?;
    let is_intact = head.ends_with(&format!(" {:08x}", CHECKSUM.checksum(json.as_bytes())));
    let Content { selection, groups, withheld, traces } = serde_json::from_str(json).ok().filter(|_| is_intact)?;
    let group = |SavedGroup { toml, is_secured, key_types, qualified_load }| {
        let group = parse_groups(&toml, FILE).ok()?.pop()?;
        Some(GroupConfig { kind: GroupKind::Table, is_secured, key_types, qualified_load, ..group })
    };
    Some((selection, ServedTables::of(groups.into_iter().map(group).collect::<Option<_>>()?, withheld), traces))
}
