//! A collection for the tests of the types' modules.

use super::{CollectionView, CompactForm, Edit, NewCollection};
use crate::entry::{Entry, Meta, ValueView};
use crate::key::HashSeed;
use crate::settings::StoreSettings;

/// A collection that is first changed outside an entry, and then within one.
pub(crate) struct TestCollection {
    settings: StoreSettings,
    place: Place,
}

enum Place {
    New(NewCollection),
    Entry(Entry),
}

impl TestCollection {
    pub(crate) fn new(form: CompactForm, settings: StoreSettings) -> Self {
        TestCollection { settings, place: Place::New(NewCollection::empty(form, b"left over".to_vec())) }
    }

    /// Changes the collection. Also returns whether the change was reported.
    pub(crate) fn edit<R>(&mut self, change: impl FnOnce(&mut Edit<'_>) -> R) -> (R, bool) {
        let (settings, seed) = (&self.settings, HashSeed::new(5));
        let mut edit = match &mut self.place {
            Place::New(new) => Edit::of_new(new, settings, seed),
            Place::Entry(entry) => Edit::of_entry(entry, settings, seed),
        };
        let result = change(&mut edit);
        (result, edit.is_changed())
    }

    /// Stores the collection in an entry.
    pub(crate) fn store(self) -> Self {
        let Place::New(new) = self.place else { return self };
        let (entry, _) = new.with_value(|value| Entry::new(b"key", &Meta::default(), value));
        TestCollection { place: Place::Entry(entry), ..self }
    }

    /// A copy of a collection that is stored in an entry.
    pub(crate) fn duplicate(&self) -> Self {
        let Place::Entry(entry) = &self.place else { panic!("the collection is in no entry yet") };
        TestCollection { settings: StoreSettings::default(), place: Place::Entry(entry.duplicate(&Meta::default())) }
    }

    pub(crate) fn view(&self) -> CollectionView<'_> {
        match &self.place {
            Place::New(new) => new.view(),
            Place::Entry(entry) => match entry.value() {
                ValueView::Collection(collection) => collection,
                _ => panic!("the entry holds no collection"),
            },
        }
    }
}
