//! The feed of a group that names none.

use std::collections::BTreeMap;

use crate::group::{Feed, GroupConfig};

/// The feed that Forebay has chosen for a group. `None` if only its `ttl` limits the age of values.
#[derive(Debug, Clone, Copy)]
pub struct ChosenFeed(pub Option<Feed>);

/// A group stays the same when it gets another feed.
impl PartialEq for ChosenFeed {
    fn eq(&self, _: &ChosenFeed) -> bool {
        true
    }
}

/// The chosen feeds by the names of their groups. All other groups get [`Feed::Wal`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FeedChoices(BTreeMap<String, Option<Feed>>);

impl FeedChoices {
    pub fn insert(&mut self, group: &GroupConfig, feed: Option<Feed>) {
        if feed != Some(Feed::Wal) {
            self.0.insert(group.name.clone(), feed);
        }
    }

    /// The choice for a group. It may have been made for an earlier definition with a `ttl`.
    pub fn of(&self, group: &GroupConfig) -> ChosenFeed {
        if !group.leaves_feed_open() {
            return group.chosen;
        }
        let chosen = self.0.get(&group.name).filter(|feed| feed.is_some() || group.may_rely_on_ttl());
        ChosenFeed(chosen.copied().unwrap_or(Some(Feed::Wal)))
    }

    pub fn to_text(&self) -> String {
        let names = BTreeMap::from_iter(self.0.iter().map(|(group, feed)| (group, feed.map(Feed::as_str))));
        serde_json::to_string(&names).unwrap_or_default()
    }

    /// Reads a result of [`Self::to_text`].
    pub fn from_text(text: &str) -> FeedChoices {
        let names: BTreeMap<String, Option<String>> = serde_json::from_str(text).unwrap_or_default();
        let feed = |name: String| if name == Feed::Notify.as_str() { Feed::Notify } else { Feed::Wal };
        FeedChoices(names.into_iter().map(|(group, name)| (group, name.map(feed))).collect())
    }
}

impl GroupConfig {
    /// True if the group needs a feed, and names none. `--tables` chooses the feeds of its groups.
    pub fn leaves_feed_open(&self) -> bool {
        self.has_rules() && self.feed.is_none() && !self.kind.is_of_table()
    }

    /// True if the group asks for no invalidation, and limits the age of its values itself.
    pub fn may_rely_on_ttl(&self) -> bool {
        self.is_implied && self.ttl.is_some()
    }
}
