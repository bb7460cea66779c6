//! Checks the topics and their tables for `forebay check`.

use std::collections::BTreeMap;
use std::time::Duration;

use forebay_origin::internals::{Label, SessionError};
use forebay_origin::{Diagnostic, KafkaConfig, TableName};
use forebay_rows::kafka::message::Message;
use forebay_rows::kafka::records::batches;
use sqlx::postgres::PgConnection;

use super::attach::{Attached, KafkaCluster};
use super::offsets::{ByPartition, Logs};
use super::publications::advice_on_partitions;
use crate::catalog::tables::{CatalogSnapshot, Table};

/// The number of offsets at the end of each partition that are read to see the format. The last
/// ones may be tombstones, or the ends of producers' transactions.
const SAMPLE: i64 = 8;

/// Returns the problems that prevent reading the topics, and advice on their latest messages.
pub(crate) async fn check_topics(config: &KafkaConfig, timeout: Duration) -> (Vec<Diagnostic>, Vec<Diagnostic>) {
    if let Some(diagnostic) = config.diagnostic() {
        return (vec![diagnostic], Vec::new());
    }
    let Attached { readers, ranges, watcher, .. } =
        match KafkaCluster::new(config, timeout).attach(&ByPartition::new(), &Logs::default()).await {
            Ok(attached) => attached,
            Err(diagnostic) => return (vec![diagnostic], Vec::new()),
        };
    let from = ranges.into_iter().filter_map(|(place, range)| Some((place, range?.first.max(range?.end - SAMPLE))));
    let (from, mut diagnostics, mut advice) = (from.collect(), watcher.diagnostics, BTreeMap::new());
    for mut reader in readers {
        match reader.fetch_within(&from, Duration::ZERO).await {
            Ok(responses) => advice.extend(responses.iter().filter_map(|(place, fetched)| {
                Some((place.topic.clone(), advice_on_format(&place.topic, &fetched.records)?))
            })),
            Err(diagnostic) => diagnostics.push(diagnostic),
        }
    }
    (diagnostics, advice.into_values().collect())
}

/// Advice if the last message with a value cannot be read.
fn advice_on_format(topic: &str, records: &[u8]) -> Option<Diagnostic> {
    let last = batches(records).filter_map(|batch| {
        let value = batch.records().filter_map(|record| record.ok()?.value).last()?;
        Some(Message::read(value))
    });
    let unreadable = last.last()?.err()?;
    let problem = format!(
        "the latest message of `{topic}` cannot be read, and each such message invalidates every key: {unreadable}"
    );
    Some(Diagnostic::unplaced("feed-topic", problem, unreadable.hint()))
}

/// Returns advice on tables whose changes Debezium reports incompletely, or under other names.
pub(crate) async fn check_tables(
    connection: &mut PgConnection,
    catalog: &CatalogSnapshot,
) -> Result<Vec<Diagnostic>, SessionError> {
    let mut advice = Vec::from_iter(catalog.tables.iter().filter_map(|(name, table)| advice_on_old_rows(name, table)));
    advice.extend(advice_on_partitions(connection, catalog).await?);
    Ok(advice)
}

fn advice_on_old_rows(name: &TableName, table: &Table) -> Option<Diagnostic> {
    let problem = match table.columns.difference(&table.identity).next() {
        Some(column) => format!(
            "Debezium's old rows of `{name}` come without the column `{}`, so an update or a delete invalidates every key \
             of the group",
            Label(column)
        ),
        None if !table.relevant.is_empty() && !table.has_complete_rows => format!(
            "Debezium does not get the old values of all columns of `{name}`, so every update invalidates keys, even if it \
             changes none of the named columns"
        ),
        None => return None,
    };
    let partitions = if table.is_partitioned { " and the same for each of its partitions" } else { "" };
    Some(Diagnostic::unplaced(
        "invalidated_by",
        problem,
        format!("run: ALTER TABLE {name} REPLICA IDENTITY FULL;{partitions}"),
    ))
}
