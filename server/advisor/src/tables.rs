//! Serves tables without a groups file: `--tables` makes a group for each table that it names. With
//! `--tables all`, each table that can be served gets a group.
//!
//! | module | content |
//! |---|---|
//! | `selection`, `exclusion` | the value of `--tables`, and the tables and columns that are left out |
//! | `relation`, `postgres`, `sqlite` | the tables of a database, and why one cannot be served |
//! | `table_group` | the group of a table: its keys and its query |
//! | `following` | the change feed that the database allows for each table |
//! | `suggestion` | the groups as a file with comments |
//! | `watch` | notices that the tables have changed |

mod exclusion;
mod following;
mod postgres;
mod relation;
mod selection;
mod sqlite;
mod suggestion;
mod table_group;
mod watch;

use std::time::Duration;

use forebay_origin::internals::{SessionError, without_password};
use forebay_origin::{Diagnostic, GroupConfig, MAX_GROUPS, OriginConfig, Reads};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

pub use following::{Following, UNFOLLOWED_TTL};
pub use selection::{SelectionError, TableSelection};
pub use table_group::WithheldTable;
pub use watch::TablesWatch;

use relation::Relation;
use selection::Selected;

/// How long the database may take to list its tables. A catalogue of 10,000 tables takes less than
/// a second.
const CATALOGUE_TIMEOUT: Duration = Duration::from_secs(10);

/// The name of the setting in errors.
const PLACE: &str = "--tables";

/// The groups of tables, and notes about them for the user.
#[derive(Debug, Default)]
pub struct ServedTables {
    /// A group for each table, in the order of schemas and names.
    pub groups: Vec<GroupConfig>,
    /// The tables that are not served, each with the reason.
    pub passed_over: Vec<Diagnostic>,
    /// Those of them whose rows would have keys.
    pub withheld: Vec<WithheldTable>,
    /// Columns that look like secrets, and policies that cannot be followed.
    pub warnings: Vec<Diagnostic>,
    /// The groups for a groups file: those of the tables, and more for their other keys.
    pub suggested: Vec<GroupConfig>,
    /// The change feeds of the tables.
    pub following: Vec<Following>,
    /// The [`TablesWatch::version`] at which the tables were listed. `None` if Postgres had no table.
    pub version: Option<String>,
    /// The database's URL without its password.
    origin: String,
}

/// The tables of a database at one moment.
struct Listing {
    relations: Vec<Relation>,
    /// As [`ServedTables::version`].
    version: Option<String>,
}

/// The error of [`serve_tables`].
#[derive(Debug)]
pub enum TablesError {
    /// The database does not answer now. A retry can help.
    Unreachable(Diagnostic),
    /// The tables cannot be served.
    Diagnostics(Vec<Diagnostic>),
}

/// Makes a group for each table of `selection`. `own` has the groups that the user has configured.
/// A table gets no group if one of these has the same name or the same keys. The database is not
/// changed.
///
/// # Errors
/// When the primary does not answer or refuses the query, when `selection` names a table that does
/// not exist or cannot be served, when there are more than [`MAX_GROUPS`] groups, and when a table
/// with current reads has no feed.
pub fn serve_tables<'a>(
    config: &'a OriginConfig,
    selection: &'a TableSelection,
    own: &'a [GroupConfig],
) -> BoxFuture<'a, Result<ServedTables, TablesError>> {
    async move {
        let served = look_up(config, selection, own).await?;
        // A table also ends up without a feed if a migration has dropped it meanwhile.
        let lacks_feed = !config.is_sqlite() && served.following.iter().any(|following| following.feed.is_none());
        if lacks_feed { look_up(config, selection, own).await } else { Ok(served) }
    }
    .boxed()
}

fn look_up<'a>(
    config: &'a OriginConfig,
    selection: &'a TableSelection,
    own: &'a [GroupConfig],
) -> BoxFuture<'a, Result<ServedTables, TablesError>> {
    async move {
        let is_sqlite = config.is_sqlite();
        let Listing { relations, version } = list(config).await?;
        let Selected { tables, withheld, mut passed_over, mut warnings } =
            selection.select(relations, &config.exclusions).map_err(TablesError::Diagnostics)?;
        let mut served = table_group::groups_of(tables, own, &mut passed_over);
        refuse_too_many(served.len() + own.len())?;
        let following = if is_sqlite {
            following::choose_for_sqlite(config, &mut served)
        } else {
            following::choose_feeds(config, &mut served).await.map_err(|error| failed(config, error))?
        };
        if config.tables_reads == Reads::Current {
            following::require_feeds(&following).map_err(TablesError::Diagnostics)?;
        }
        warnings.extend(served.iter().filter_map(|table| exclusion::secrets(&table.relation)));
        warnings.extend(following::follow_policies(config, &mut served).await.map_err(|error| failed(config, error))?);
        let suggested = served.iter().flat_map(table_group::suggested).take(MAX_GROUPS).collect();
        let (read_only, reads) = (config.tables_read_only, config.tables_reads);
        let groups = served.into_iter().map(|table| GroupConfig { read_only, reads, ..table.group }).collect();
        Ok(ServedTables {
            groups,
            passed_over,
            withheld,
            warnings,
            suggested,
            following,
            version,
            origin: without_password(&config.url),
        })
    }
    .boxed()
}

/// Compares the exclusions with the database, for a node that serves no tables.
///
/// # Errors
/// When the primary does not answer or refuses the query, and when an exclusion matches nothing.
pub fn match_exclusions(config: &OriginConfig) -> BoxFuture<'_, Result<ServedTables, TablesError>> {
    async move {
        let Listing { relations, version } = list(config).await?;
        TableSelection::default().select(relations, &config.exclusions).map_err(TablesError::Diagnostics)?;
        Ok(ServedTables { version, ..ServedTables::default() })
    }
    .boxed()
}

async fn list(config: &OriginConfig) -> Result<Listing, TablesError> {
    let listing = tokio::time::timeout(CATALOGUE_TIMEOUT, async {
        if !config.is_sqlite() {
            return postgres::relations(&config.url, CATALOGUE_TIMEOUT, &config.feed_name).await;
        }
        let relations = sqlite::relations(&config.url, CATALOGUE_TIMEOUT).await?;
        Ok(Listing { version: Some(watch::sqlite_version(&relations)), relations })
    });
    listing.await.unwrap_or(Err(SessionError::TooSlow)).map_err(|error| failed(config, error))
}

fn refuse_too_many(groups: usize) -> Result<(), TablesError> {
    if groups <= MAX_GROUPS {
        return Ok(());
    }
    let problem = format!("your groups and the tables make {groups} groups, but a node serves at most {MAX_GROUPS}");
    let hint = "name the tables that you need, such as --tables users,products";
    Err(TablesError::Diagnostics(vec![Diagnostic::unplaced(PLACE, problem, hint)]))
}

fn failed(config: &OriginConfig, error: SessionError) -> TablesError {
    let problem = format!("{} does not list its tables: {error}", without_password(&config.url));
    let hint = "is the database up, and are host, port, user and password right?";
    let diagnostic = Diagnostic::unplaced("--origin", problem, hint);
    match error {
        SessionError::Unreachable(_) | SessionError::TooSlow => TablesError::Unreachable(diagnostic),
        SessionError::Statement { .. } | SessionError::Unfit { .. } | SessionError::TooLarge(_) => {
            TablesError::Diagnostics(vec![diagnostic])
        }
    }
}

impl ServedTables {
    /// The `saved` tables of an earlier listing, as they would be with the present configuration.
    pub fn unlisted(config: &OriginConfig, mut saved: ServedTables, own: &[GroupConfig]) -> ServedTables {
        saved.groups.retain(|table| !own.iter().any(|own| own.name == table.name || own.key.covers(&table.key)));
        for group in &mut saved.groups {
            (group.read_only, group.reads) = (config.tables_read_only, config.tables_reads);
        }
        saved
    }

    pub fn of(groups: Vec<GroupConfig>, withheld: Vec<WithheldTable>) -> ServedTables {
        ServedTables { groups, withheld, ..ServedTables::default() }
    }

    /// Messages for the user: the change feed of each table, and the reasons against a better feed.
    pub fn sentences(&self) -> Vec<String> {
        let of = |following: &Following| {
            let reasons = following.reasons().map(|reason| format!("- {reason}"));
            std::iter::once(following.to_string()).chain(reasons).collect::<Vec<_>>()
        };
        self.following.iter().flat_map(of).collect()
    }
}

impl TablesError {
    /// All errors.
    pub fn into_diagnostics(self) -> Vec<Diagnostic> {
        match self {
            TablesError::Unreachable(diagnostic) => vec![diagnostic],
            TablesError::Diagnostics(diagnostics) => diagnostics,
        }
    }
}
