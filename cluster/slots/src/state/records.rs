//! The record of each member: its settings, and its claims about the data that it has.
//!
//! Raft stores each field as a fact, under the name of its [`Claim`]. The text is parsed once, when
//! the fact is stored or the state is decoded. All readers get the typed fields.
//!
//! **Invariant.** *From the level 0.16 on, the state has no claim of a node that is not a member.*
//!
//! 1. Each change with an effect ends with [`ClusterState::delete_records_of_non_members`]. That
//!    covers a removal, a claim that is committed after it, and the claims that lower levels left.
//! 2. The function deletes the claims of every kind. Only the
//!    [cutoffs](super::journals) of a journal report stay, as a fact of the whole cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use super::claim::Claim;
use super::{Announcement, ClusterState, Fact, JournalReport, Setting, SlotSet, SnapshotMark};
use crate::release::levels;
use crate::slots::NodeNumber;

/// All that the cluster stores about a member, besides its [`Member`](super::Member) and its slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRecord {
    pub announced: Announcement,
    pub snapshot: SnapshotMark,
    /// The slots of each [`KeptCopy`](super::KeptCopy), by its epoch.
    pub(super) kept_copies: BTreeMap<u64, SlotSet>,
    /// The slots for which the member's disk is [current](super::current_disks).
    pub(super) current_disk: Option<SlotSet>,
    pub journal: Arc<JournalReport>,
}

/// The records that have any content, and the cutoffs that follow from them. Both derive from the
/// facts, so they are not serialized.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRecords {
    pub(super) by_number: BTreeMap<NodeNumber, Arc<MemberRecord>>,
    /// The cutoff of each slot. Empty while no slot has one.
    pub(super) cutoffs: Arc<[u64]>,
}

static EMPTY: LazyLock<MemberRecord> = LazyLock::new(MemberRecord::default);

impl MemberRecord {
    /// Sets the field of a claim. Without a text, or with an unreadable one, the field is empty.
    fn read(&mut self, claim: Claim<'_>, text: Option<&str>) {
        match claim {
            Claim::Setting(_, name) => {
                if let Some(setting) = Setting::named(name) {
                    self.announced.read(setting, text);
                }
            }
            Claim::SnapshotMark(_) => self.snapshot = text.map(SnapshotMark::from_text).unwrap_or_default(),
            Claim::KeptCopy(_, epoch) => {
                self.kept_copies.remove(&epoch);
                self.kept_copies.extend(text.and_then(SlotSet::from_text).map(|slots| (epoch, slots)));
            }
            Claim::CurrentDisk(_) => self.current_disk = text.and_then(SlotSet::from_text),
            Claim::JournalReport(_) => {
                self.journal = Arc::new(text.and_then(JournalReport::from_text).unwrap_or_default());
            }
        }
    }
}

impl MemberRecords {
    /// The node's record, which is empty if the node has claimed nothing.
    pub fn get(&self, number: NodeNumber) -> &MemberRecord {
        self.by_number.get(&number).map_or(&*EMPTY, Arc::as_ref)
    }

    fn read(&mut self, number: NodeNumber, claim: Claim<'_>, text: Option<&str>) {
        let record = Arc::make_mut(self.by_number.entry(number).or_default());
        record.read(claim, text);
        if *record == *EMPTY {
            self.by_number.remove(&number);
        }
    }
}

impl ClusterState {
    /// The member's record, which is empty if the member has claimed nothing.
    pub fn record(&self, number: NodeNumber) -> &MemberRecord {
        self.records.get(number)
    }

    pub fn records(&self) -> &Arc<MemberRecords> {
        &self.records
    }

    /// The settings that the member has announced last.
    pub fn announced(&self, number: NodeNumber) -> &Announcement {
        &self.record(number).announced
    }

    pub(super) fn store(&mut self, fact: Fact) {
        if !self.facts.has(&fact) {
            let name = fact.name.clone();
            Arc::make_mut(&mut self.facts).insert(fact);
            self.read_facts(&[name]);
        }
    }

    /// Stores a claim of these slots, or deletes it if there are none.
    pub(super) fn store_slots(&mut self, claim: Claim<'_>, slots: &SlotSet) {
        if slots.is_empty() {
            self.delete(claim);
        } else {
            self.store(claim.fact(slots.to_text()));
        }
    }

    /// Returns false if the state has no such claim.
    pub(super) fn delete(&mut self, claim: Claim<'_>) -> bool {
        let name = claim.to_string();
        self.facts.text(&name).is_some() && self.delete_facts(&[name])
    }

    /// Deletes those of the member's claims that `is_deleted` selects. Returns false if there is none.
    pub(super) fn delete_claims(&mut self, number: NodeNumber, is_deleted: impl Fn(Claim<'_>) -> bool) -> bool {
        let names = self.claim_names(|claim| is_deleted(claim) && self.claimant(claim) == Some(number));
        self.delete_facts(&names)
    }

    pub(super) fn delete_records_of_non_members(&mut self) {
        if self.level() < levels::WHOLE_REMOVAL {
            return;
        }
        let names = self.claim_names(|claim| self.claimant(claim).is_none_or(|number| self.member(number).is_none()));
        if !names.is_empty() {
            self.keep_cutoffs_of_non_members();
            self.delete_facts(&names);
        }
    }

    /// Fills the records of a state that was decoded.
    pub(super) fn read_all_facts(&mut self) {
        self.read_claims(&self.claim_names(|_| true));
        self.compute_cutoffs();
    }

    /// Updates the records, after the facts with these names were stored or deleted.
    pub(super) fn read_facts(&mut self, names: &[String]) {
        self.read_claims(names);
        if names.iter().any(|name| super::journals::has_cutoffs(name)) {
            self.compute_cutoffs();
        }
    }

    fn read_claims(&mut self, names: &[String]) {
        for name in names {
            if let Some(claim) = Claim::named(name)
                && let Some(number) = self.claimant(claim)
            {
                Arc::make_mut(&mut self.records).read(number, claim, self.facts.text(name));
            }
        }
    }

    fn delete_facts(&mut self, names: &[String]) -> bool {
        for name in names {
            Arc::make_mut(&mut self.facts).remove(name);
        }
        self.read_facts(names);
        !names.is_empty()
    }

    fn claim_names(&self, is_wanted: impl Fn(Claim<'_>) -> bool) -> Vec<String> {
        self.facts.names().filter(|name| Claim::named(name).is_some_and(&is_wanted)).map(str::to_owned).collect()
    }

    /// The node that a claim is about. `None` for an id that no member has.
    fn claimant(&self, claim: Claim<'_>) -> Option<NodeNumber> {
        match claim {
            Claim::SnapshotMark(id) => {
                self.members().find(|member| member.description.id.as_str() == id).map(|member| member.number)
            }
            Claim::Setting(number, _)
            | Claim::KeptCopy(number, _)
            | Claim::CurrentDisk(number)
            | Claim::JournalReport(number) => Some(number),
        }
    }
}
