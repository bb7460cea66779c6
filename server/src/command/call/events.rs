//! Collects the keyspace events of a command.
//!
//! Most commands have one event, which follows from their [`Spec`]. A handler with several events,
//! or with events that depend on the data, names all of them by [`Call::notify`].

use forebay_resp::Reply;
use forebay_store::{Key, Keyspace};
use smallvec::SmallVec;

use super::spec::{Categories, Flags, KeyUse, Spec};
use super::{Call, KeyedRequest};
use crate::base::error::CommandError;
use crate::base::events::{Classes, KeyEvent};
use crate::command::session::Session;
use crate::node::Node;

/// Values of these classes are removed with their last element.
const COLLECTIONS: Classes = Classes::LIST.union(Classes::SET).union(Classes::HASH).union(Classes::SORTED_SET);

const CLASSES: [(Categories, Classes); 6] = [
    (Categories::KEYSPACE, Classes::GENERIC),
    (Categories::STRING.union(Categories::BITMAP), Classes::STRING),
    (Categories::LIST, Classes::LIST),
    (Categories::SET, Classes::SET),
    (Categories::HASH, Classes::HASH),
    (Categories::SORTEDSET, Classes::SORTED_SET),
];

impl Call<'_> {
    /// Adds an event of a key that has just changed. If a collection is gone, adds `del`, too.
    #[inline]
    pub fn notify(&mut self, keyspace: &mut Keyspace<'_>, class: Classes, name: &'static str, key: &Key<'_>) {
        if let Some(events) = &mut self.session.run.events {
            add(&mut events.of_keys, keyspace, class, name, key);
        }
    }
}

impl KeyedRequest<'_> {
    /// As [`Self::run`]. If keyspace notifications are on, adds the command's events to the
    /// session.
    ///
    /// # Errors
    /// When the command fails.
    #[inline]
    pub fn run_with_events(
        self,
        node: &Node,
        session: &mut Session,
        keyspace: &mut Keyspace<'_>,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        if node.pubsub.channels.classes().is_empty() {
            return self.run(node, session, keyspace, reply);
        }
        self.collect_events(node, session, keyspace, reply)
    }

    #[cold]
    fn collect_events(
        self,
        node: &Node,
        session: &mut Session,
        keyspace: &mut Keyspace<'_>,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        let (flags, classes) = (self.command.spec.flags, node.pubsub.channels.classes());
        let of_missing = if flags.contains(Flags::WRITE) { Classes::NEW } else { Classes::MISS };
        // The commands inside a transaction or script have events of their own.
        if self.command.spec.is_wrapper() || of_missing == Classes::MISS && !classes.contains(Classes::MISS) {
            return self.run(node, session, keyspace, reply);
        }
        let is_missing = |key: &&Key<'_>| classes.contains(of_missing) && keyspace.peek(key).is_none();
        let missing: SmallVec<_, 2> = self.keys.iter().filter(is_missing).collect();
        let (first, changes) = (session.run.events.get_or_insert_default().of_keys.len(), keyspace.changes());
        self.run(node, session, keyspace, reply)?;
        let events = &mut session.run.events.get_or_insert_default().of_keys;
        if events.len() == first && keyspace.changes() > changes {
            self.add_usual_event(events, keyspace);
        }
        let (name, exists) = if of_missing == Classes::NEW { ("new", true) } else { ("keymiss", false) };
        let concerned = missing.into_iter().filter(|key| keyspace.peek(key).is_some() == exists);
        // As in Redis, MSET creates each key just before its event, and RENAME before both events.
        let mut rest = events.split_off(first).into_iter().peekable();
        for key in concerned {
            if self.command.spec.event.is_some() {
                events.extend(std::iter::from_fn(|| rest.next_if(|other| *other.key != *key.bytes())));
            }
            events.push(event(of_missing, name, key));
        }
        events.extend(rest);
        Ok(())
    }

    fn add_usual_event(self, events: &mut Vec<KeyEvent>, keyspace: &mut Keyspace<'_>) {
        let Some((class, name)) = usual_event(self.command.spec) else { return };
        let keys = self.keys.iter().zip(self.command.spec.key_uses(self.args).unwrap_or_default());
        for (key, (_, uses)) in keys.filter(|(_, (_, uses))| !uses.contains(KeyUse::RO)) {
            let has_removed_elements = COLLECTIONS.contains(class) && self.command.has_one_key;
            if keyspace.peek(key).is_some() || has_removed_elements && !uses.contains(KeyUse::OW) {
                add(events, keyspace, class, name, key);
            } else {
                events.push(event(Classes::GENERIC, "del", key));
            }
        }
    }
}

fn usual_event(spec: &Spec) -> Option<(Classes, &'static str)> {
    let class = CLASSES.iter().find(|(categories, _)| spec.categories.intersects(*categories));
    spec.event.or(class.map(|(_, class)| (*class, spec.name))).filter(|_| !spec.flags.contains(Flags::INVALIDATES))
}

#[cold]
fn add(events: &mut Vec<KeyEvent>, keyspace: &mut Keyspace<'_>, class: Classes, name: &'static str, key: &Key<'_>) {
    events.push(event(class, name, key));
    if COLLECTIONS.contains(class) && keyspace.peek(key).is_none() {
        events.push(event(Classes::GENERIC, "del", key));
    }
}

fn event(class: Classes, name: &'static str, key: &Key<'_>) -> KeyEvent {
    KeyEvent { class, name, db: key.db(), key: key.bytes().into() }
}
