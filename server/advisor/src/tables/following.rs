//! Chooses the change feed for each table.
//!
//! The write-ahead log is preferred, because it loses nothing and needs no triggers. Triggers are
//! the second choice. Entries of a table that no feed can follow get a short lifetime.

use std::fmt;
use std::time::Duration;

use forebay_origin::internals::SessionError;
use forebay_origin::{Cause, Diagnostic, Feed, GroupConfig, OriginConfig, length};

use super::PLACE;
use super::table_group::TableGroup;

/// The ttl of entries whose table no change feed follows. It is short enough that an UPDATE is
/// visible within seconds. It is long enough that a key with 100 reads a second costs one query for
/// 500 reads.
pub const UNFOLLOWED_TTL: Duration = Duration::from_secs(5);

/// The most groups that a message names. A database can have thousands.
const NAMES_SHOWN: usize = 10;

/// The change feed of some tables, and the reasons for this choice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Following {
    /// `None` if no feed can follow the tables. Their entries then expire after [`UNFOLLOWED_TTL`].
    pub feed: Option<Feed>,
    /// The names of the tables' groups.
    pub groups: Vec<String>,
    /// The reasons why a better feed cannot follow the tables, each with a hint.
    pub obstacles: Vec<Diagnostic>,
}

/// Chooses a feed for each table, and sets it in the table's group. The database is not changed.
pub(super) async fn choose_feeds(
    config: &OriginConfig,
    tables: &mut [TableGroup],
) -> Result<Vec<Following>, SessionError> {
    let mut chooser = FeedChooser { config, tables, feeds: vec![None; tables.len()] };
    let first_obstacles = if config.tables_use_triggers {
        chooser.choose(Feed::Notify, |_| true).await?
    } else {
        chooser.choose_log().await?
    };
    let first_choice = if config.tables_use_triggers { Feed::Notify } else { Feed::Wal };
    chooser.choose_triggers().await?;
    let feeds = chooser.feeds;
    for (table, feed) in tables.iter_mut().zip(&feeds) {
        follow(&mut table.group, *feed);
    }
    let following = [Some(Feed::Wal), Some(Feed::Notify), None].map(|feed| {
        let groups = tables.iter().zip(&feeds).filter(|(_, chosen)| **chosen == feed);
        let obstacles = if feed == Some(first_choice) { Vec::new() } else { first_obstacles.clone() };
        Following { feed, groups: groups.map(|(table, _)| table.group.name.clone()).collect(), obstacles }
    });
    Ok(following.into_iter().filter(|following| !following.groups.is_empty()).collect())
}

/// Derives the rules of the tables with row-level security, whose policies may read other tables. For
/// any other table, the derived rule would be its list. Returns the reasons why some keep their lists.
pub(super) async fn follow_policies(
    config: &OriginConfig,
    tables: &mut [TableGroup],
) -> Result<Vec<Diagnostic>, SessionError> {
    let mut warnings = Vec::new();
    for table in tables {
        if !table.group.is_secured || table.group.change_feed().is_none() {
            continue;
        }
        let auto = [GroupConfig { is_auto: true, invalidated_by: Vec::new(), ..table.group.clone() }];
        let examined = forebay_feed::examine(config, &auto).await?;
        // After a passing error, the feed itself tries again.
        if examined.diagnostics.is_empty() || examined.is_unfinished {
            table.has_blind_spots = examined.advice.iter().any(|advice| advice.cause() == Some(&Cause::BlindSpot));
            [table.group] = auto;
            if table.has_blind_spots {
                limit_lifetime(&mut table.group);
            }
            continue;
        }
        limit_lifetime(&mut table.group);
        warnings.extend(examined.diagnostics.into_iter().map(|diagnostic| {
            let problem = format!(
                "the policies of `{}` are not followed, so its entries expire after {UNFOLLOWED_TTL:?}: {}",
                table.relation.table_name(),
                diagnostic.problem
            );
            Diagnostic::unplaced(PLACE, problem, diagnostic.hint)
        }));
    }
    Ok(warnings)
}

/// Chooses triggers only if the user has asked for them, because they change the file.
pub(super) fn choose_for_sqlite(config: &OriginConfig, tables: &mut [TableGroup]) -> Vec<Following> {
    let feed = config.tables_use_triggers.then_some(Feed::Notify);
    for table in tables.iter_mut() {
        follow(&mut table.group, feed);
    }
    let groups: Vec<String> = tables.iter().map(|table| table.group.name.clone()).collect();
    let hint = "give --feed notify, which adds triggers and a table to the file";
    let obstacle = feed.is_none().then(|| Diagnostic::unplaced("feed", "SQLite does not report changes", hint));
    if groups.is_empty() { Vec::new() } else { vec![Following { feed, groups, obstacles: Vec::from_iter(obstacle) }] }
}

/// Refuses tables without a feed, because their reads could not be current.
pub(super) fn require_feeds(following: &[Following]) -> Result<(), Vec<Diagnostic>> {
    let Some(unfollowed) = following.iter().find(|following| following.feed.is_none()) else { return Ok(()) };
    let problem = format!("current reads need a change feed, but no feed can follow {}", unfollowed.tables());
    let diagnostic =
        Diagnostic::unplaced("--tables-reads", problem, "enable a feed, or leave these tables out of --tables");
    Err(std::iter::once(diagnostic).chain(unfollowed.obstacles.iter().cloned()).collect())
}

fn follow(group: &mut GroupConfig, feed: Option<Feed>) {
    group.feed = feed.filter(|feed| *feed != Feed::Wal);
    if feed.is_none() {
        group.invalidated_by.clear();
        limit_lifetime(group);
    }
}

fn limit_lifetime(group: &mut GroupConfig) {
    (group.ttl, group.absent_ttl) = (Some(UNFOLLOWED_TTL), Some(UNFOLLOWED_TTL));
}

struct FeedChooser<'c> {
    config: &'c OriginConfig,
    tables: &'c [TableGroup],
    /// The feed of each table. `None` until one is chosen.
    feeds: Vec<Option<Feed>>,
}

impl FeedChooser<'_> {
    /// Chooses the write-ahead log for all tables. If that is impossible, chooses it for the tables
    /// that it can follow, and returns the reasons.
    async fn choose_log(&mut self) -> Result<Vec<Diagnostic>, SessionError> {
        let obstacles = self.choose(Feed::Wal, |_| true).await?;
        if !obstacles.is_empty() {
            let is_named = |table: &TableGroup| obstacles.iter().any(|obstacle| table.group.has_diagnostic(obstacle));
            self.choose(Feed::Wal, |table| table.relation.access.can_be_published && !is_named(table)).await?;
        }
        Ok(obstacles)
    }

    /// Chooses triggers for the remaining tables that have them, or on which the user may create
    /// them.
    async fn choose_triggers(&mut self) -> Result<(), SessionError> {
        let may_create = |table: &TableGroup| table.relation.access.may_create_triggers;
        let obstacles =
            self.choose(Feed::Notify, |table| may_create(table) || table.relation.access.has_triggers).await?;
        if !obstacles.is_empty() {
            self.choose(Feed::Notify, may_create).await?;
        }
        Ok(())
    }

    /// Considers the tables that have no feed yet and for which `fits` is true. Chooses `feed` for
    /// them if it can follow all of them. Otherwise returns the reasons.
    async fn choose(
        &mut self,
        feed: Feed,
        fits: impl Fn(&TableGroup) -> bool,
    ) -> Result<Vec<Diagnostic>, SessionError> {
        let places: Vec<usize> =
            (0..self.tables.len()).filter(|place| self.feeds[*place].is_none() && fits(&self.tables[*place])).collect();
        let group = |place: &usize| GroupConfig { feed: Some(feed), ..self.tables[*place].group.clone() };
        let groups: Vec<GroupConfig> = places.iter().map(group).collect();
        let obstacles = forebay_feed::examine(self.config, &groups).await?.diagnostics;
        if obstacles.is_empty() {
            places.into_iter().for_each(|place| self.feeds[place] = Some(feed));
        }
        Ok(obstacles)
    }
}

impl Following {
    fn tables(&self) -> String {
        let shown = self.groups.iter().take(NAMES_SHOWN).map(String::as_str).collect::<Vec<_>>().join(", ");
        match self.groups.len().saturating_sub(NAMES_SHOWN) {
            0 => shown,
            more => format!("{shown} and {more} more"),
        }
    }

    /// The reasons against a better feed, each with its hint.
    pub fn reasons(&self) -> impl Iterator<Item = String> {
        self.obstacles.iter().map(|obstacle| match obstacle.hint.as_str() {
            "" => obstacle.problem.clone(),
            hint => format!("{}. To change that, {hint}", obstacle.problem),
        })
    }
}

impl fmt::Display for Following {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tables = self.tables();
        match self.feed {
            Some(Feed::Wal) => write!(out, "changes of {tables} come from the write-ahead log (feed \"wal\")"),
            Some(feed) => write!(out, "changes of {tables} come from triggers (feed \"{}\")", feed.as_str()),
            None => write!(out, "changes of {tables} are seen after {}, when an entry expires", length(UNFOLLOWED_TTL)),
        }
    }
}
