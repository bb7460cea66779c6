//! Chooses the change feed of each group that names none.
//!
//! The write-ahead log is preferred, because it runs nothing in the application's transactions.
//! Triggers are the second choice. If no feed can follow a group, it keeps its present one, which
//! reports the cause and limits the lifetime of entries. Only a group that
//! [may rely on its `ttl`](GroupConfig::may_rely_on_ttl) gets no feed instead.

use forebay_origin::internals::SessionError;
use forebay_origin::{ChosenFeed, Diagnostic, Feed, FeedChoices, GroupConfig, OriginConfig, feed_for_queries, model};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

/// Sets the feed of each group that leaves it open. Returns a warning for each one that gets none.
/// The database is not changed.
///
/// # Errors
/// When the primary does not answer, or a table is locked.
pub fn choose_feeds<'a>(
    config: &'a OriginConfig,
    groups: &'a mut [GroupConfig],
) -> BoxFuture<'a, Result<Vec<Diagnostic>, SessionError>> {
    async move {
        let mut open = Vec::from_iter(groups.iter_mut().filter(|group| group.leaves_feed_open()));
        if open.is_empty() || model::address(&config.url).is_some() {
            return Ok(Vec::new());
        }
        if config.is_sqlite() {
            // Triggers change the file, so a `ttl` is enough unless the user has asked for them.
            for group in open {
                let needs_triggers = config.tables_use_triggers || !group.may_rely_on_ttl();
                group.chosen = ChosenFeed(needs_triggers.then_some(Feed::Notify));
            }
            return Ok(Vec::new());
        }
        let feed = feed_for_queries(config).await?;
        for group in open.extract_if(.., |group| feed == Feed::Wal && !group.may_rely_on_ttl()) {
            group.chosen = ChosenFeed(Some(feed));
        }
        let trials =
            Vec::from_iter(open.iter().map(|group| GroupConfig { feed: Some(feed), ..GroupConfig::clone(group) }));
        let mut warnings = Vec::new();
        for (group, obstacle) in open.into_iter().zip(obstacles(config, &trials).await?) {
            match obstacle {
                None => group.chosen = ChosenFeed(Some(feed)),
                Some(obstacle) if group.may_rely_on_ttl() => {
                    group.chosen = ChosenFeed(None);
                    warnings.push(relies_on_ttl(group, &obstacle));
                }
                Some(_) if config.tables_use_triggers => group.chosen = ChosenFeed(Some(feed)),
                Some(_) => {}
            }
        }
        Ok(warnings)
    }
    .boxed()
}

/// The groups with the feeds that a node would choose, and the warnings of [`choose_feeds`]. The
/// check that follows reports a database that does not answer.
pub async fn with_feeds(config: &OriginConfig, mut groups: Vec<GroupConfig>) -> (Vec<GroupConfig>, Vec<Diagnostic>) {
    for group in &mut groups {
        group.chosen = FeedChoices::default().of(group);
    }
    let warnings = choose_feeds(config, &mut groups).await.unwrap_or_default();
    (groups, warnings)
}

/// For each group, a reason why its feed cannot follow it.
async fn obstacles(config: &OriginConfig, groups: &[GroupConfig]) -> Result<Vec<Option<Diagnostic>>, SessionError> {
    let of_all = diagnostics(config, groups).await?;
    let mut obstacles = Vec::new();
    for group in groups {
        obstacles.push(match of_all.iter().find(|diagnostic| group.has_diagnostic(diagnostic)) {
            Some(own) => Some(own.clone()),
            None if of_all.iter().all(|diagnostic| diagnostic.group().is_some()) => None,
            // A missing privilege does not name the groups that it concerns.
            None => diagnostics(config, std::slice::from_ref(group)).await?.into_iter().next(),
        });
    }
    Ok(obstacles)
}

async fn diagnostics(config: &OriginConfig, groups: &[GroupConfig]) -> Result<Vec<Diagnostic>, SessionError> {
    let examined = forebay_feed::examine(config, groups).await?;
    if examined.is_unfinished {
        return Err(SessionError::Unreachable("a table is locked, or is being altered".to_owned()));
    }
    Ok(examined.diagnostics)
}

fn relies_on_ttl(group: &GroupConfig, obstacle: &Diagnostic) -> Diagnostic {
    let problem = format!("no feed can follow the group, so a value can be as old as its `ttl`: {}", obstacle.problem);
    group.diagnostic("invalidated_by", problem, "write invalidated_by = [] if that is meant")
}
