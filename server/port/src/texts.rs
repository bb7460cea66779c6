//! What all connections of a port know about a read: whether the cluster caches it, and which
//! columns Postgres returns for it.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use dashmap::DashMap;
use foldhash::fast::RandomState;
use forebay_origin::{
    ClockComparisons, Profile, QueryDigest, QueryKey, QueryText, SessionInputs, is_common_type, tokens,
};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::cluster::facts::Knowledge;
use crate::moment::Moment;
use crate::session::{History, KnownSession};
use crate::statement::Description;
use crate::statement::template::Templates;

/// The most bytes of all texts and variants. At this limit, all are forgotten.
const MAX_BYTES: usize = 32 << 20;

/// The estimated bytes of a text or a variant, besides its SQL.
const BYTES_BESIDE_TEXT: usize = 256;

/// The most witnesses of a text. A further one replaces the oldest.
const MAX_WITNESSES: usize = 4;

/// A longer key does not become a witness, because witnesses don't count as bytes of their text.
const MAX_WITNESS_KEY: usize = 1024;

#[derive(Default)]
pub(crate) struct Texts {
    texts: DashMap<(String, Vec<u32>), Arc<Text>, RandomState>,
    variants: DashMap<Box<[u8]>, Arc<Variant>, RandomState>,
    pub(crate) templates: Templates,
    bytes: AtomicUsize,
    serials: AtomicU64,
}

/// A SELECT whose values are parameters.
pub(crate) struct Text {
    serial: u64,
    pub(crate) sql: String,
    /// The oid of each parameter, or 0.
    types: Vec<u32>,
    /// Twice the serial of the hazards that it was last compared with, plus 1 if it has one.
    hazard: AtomicU64,
    /// True once the cluster has cached one of its variants.
    pub(crate) was_cached: AtomicBool,
    /// The pause of its variant that was refused last.
    pub(crate) pause: Pause,
    /// The indexes of the parameters that may be the [clock](crate::clock).
    pub(crate) compared: Vec<usize>,
    /// The text with a further parameter in place of `now()`, if it compares that with a column.
    pub(crate) sql_without_now: Option<String>,
    witnesses: Mutex<Vec<Arc<Witness>>>,
}

/// Postgres' description of a text, and a cached result that proves it to be current.
///
/// A migration removes all results that it affects. So the description holds as long as the key has
/// a result that was loaded before Postgres gave the description.
pub(crate) struct Witness {
    pub(crate) profile_digest: History,
    /// The number of the client's parameters, and the lifted values.
    pub(crate) parameters: usize,
    pub(crate) values: Vec<u8>,
    pub(crate) description: Description,
    /// The position of a barrier before Postgres gave it.
    pub(crate) position: u64,
    pub(crate) variant: Arc<Variant>,
    pub(crate) key: QueryKey,
}

/// The choices by which the variants of a text and a profile differ.
#[derive(Clone, Copy, Default)]
pub(crate) struct VariantChoice<'c> {
    /// The types that Postgres has chosen for the client's parameters, if they are known.
    pub(crate) described: &'c [u32],
    pub(crate) formats: &'c [i16],
    /// The indexes of the parameters that are the clock. The one after the last stands for `now()`.
    pub(crate) clocks: &'c [usize],
}

/// A text with a role, settings, result formats and the types of its parameters: a query of the
/// cluster.
pub(crate) struct Variant {
    pub(crate) profile: Profile,
    pub(crate) definition: String,
    /// The reason why it is never cached, or nothing.
    pub(crate) refusal: &'static str,
    pub(crate) handle: String,
    /// The type of each parameter, if it is known.
    pub(crate) types: Vec<u32>,
    pub(crate) verified: ArcSwapOption<Verified>,
    /// True if the cluster has last said that it answers the query.
    pub(crate) is_cached: AtomicBool,
    pub(crate) pause: Pause,
    /// The time of a run at Postgres, including the round trip.
    pub(crate) cost: LeastTime,
    /// The variant that replaces it, because the query depends on the session.
    pub(crate) successor: ArcSwapOption<Variant>,
    /// The text and the folded lists of its definition.
    sql: String,
    lists: Vec<Range<usize>>,
}

/// The least of some measured times.
pub(crate) struct LeastTime {
    micros: AtomicU64,
    samples: AtomicUsize,
}

/// The columns of a query, and the time at which Postgres has returned them to a client.
pub(crate) struct Verified {
    /// The body of a `RowDescription`, with the format code of text.
    pub(crate) columns: Bytes,
    pub(crate) at: Instant,
}

/// The end of a time in which the cluster is not asked.
#[derive(Default)]
pub(crate) struct Pause(Moment);

impl Texts {
    #[inline]
    pub(crate) fn text(&self, sql: String, types: Vec<u32>) -> Arc<Text> {
        let key = (sql, types);
        if let Some(known) = self.texts.get(&key) {
            return Arc::clone(&known);
        }
        self.make_room(3 * (key.0.len() + size_of_val(&key.1[..])));
        let (serial, (sql, types)) = (self.serials.fetch_add(1, Relaxed), key.clone());
        let ((hazard, was_cached, pause, witnesses), words) = (Default::default(), tokens(&sql).unwrap_or_default());
        let comparisons = ClockComparisons::of(&words);
        let (compared, sql_without_now) =
            (comparisons.parameters(), comparisons.with_parameter_for_now(types.len() + 1));
        let text =
            Arc::new(Text { serial, sql, types, hazard, was_cached, pause, compared, sql_without_now, witnesses });
        Arc::clone(&self.texts.entry(key).or_insert(text))
    }

    #[inline]
    pub(crate) fn variant(&self, text: &Text, session: &KnownSession, choice: VariantChoice<'_>) -> Arc<Variant> {
        let VariantChoice { described, formats, clocks } = choice;
        let mut key = SmallVec::<u8, 128>::from(&session.profile_digest[..]);
        key.extend_from_slice_copy(&text.serial.to_ne_bytes());
        key.extend([described.len(), clocks.len()].iter().chain(clocks).flat_map(|it| (*it as u32).to_ne_bytes()));
        key.extend(described.iter().flat_map(|oid| oid.to_ne_bytes()).chain(formats.iter().map(|code| *code as u8)));
        if let Some(known) = self.variants.get(&key[..]) {
            return Arc::clone(&known);
        }
        let variant = Arc::new(Variant::new(text, &session.facts.profile, choice));
        self.make_room(key.len() + 4 * variant.definition.len());
        Arc::clone(&self.variants.entry(key[..].into()).or_insert(variant))
    }

    /// Replaces a variant by one that also has these inputs. They only grow, so no variant comes back.
    pub(crate) fn add_inputs(&self, variant: &Variant, needed: &SessionInputs) {
        let mut profile = variant.profile.clone();
        let inputs = profile.inputs.get_or_insert_default();
        for (name, may_be_empty) in &needed.settings {
            inputs.add(name, *may_be_empty);
        }
        if profile != variant.profile && variant.successor.load().is_none() {
            let Variant { sql, lists, refusal, types, .. } = variant;
            let successor = Variant::defined_by(profile, (sql.clone(), lists.clone(), refusal), types.clone());
            variant.successor.store(Some(Arc::new(successor)));
            self.make_room(4 * variant.definition.len());
        }
    }

    /// Ends all pauses, because a migration may have removed their reasons.
    pub(crate) fn end_pauses(&self) {
        for variant in &self.variants {
            variant.pause.0.clear();
            variant.successor.store(None);
        }
        for text in &self.texts {
            text.pause.0.clear();
        }
    }

    fn make_room(&self, bytes: usize) {
        if self.bytes.fetch_add(bytes + BYTES_BESIDE_TEXT, Relaxed) > MAX_BYTES {
            self.bytes.store(0, Relaxed);
            self.texts.clear();
            self.variants.clear();
            self.templates.clear();
        }
    }
}

impl Text {
    pub(crate) fn parameter_count(&self) -> usize {
        self.types.len()
    }

    pub(crate) fn has_witnesses(&self) -> bool {
        !self.witnesses.lock().is_empty()
    }

    pub(crate) fn witness(&self, profile_digest: &History) -> Option<Arc<Witness>> {
        self.witnesses.lock().iter().find(|witness| witness.profile_digest == *profile_digest).cloned()
    }

    /// Replaces the witness of the same profile.
    pub(crate) fn add_witness(&self, witness: Witness) {
        let mut witnesses = self.witnesses.lock();
        witnesses.retain(|known| known.profile_digest != witness.profile_digest);
        if witnesses.len() == MAX_WITNESSES {
            witnesses.remove(0);
        }
        witnesses.extend((witness.key.len() <= MAX_WITNESS_KEY).then(|| Arc::new(witness)));
    }

    pub(crate) fn remove_witness(&self, witness: &Arc<Witness>) {
        self.witnesses.lock().retain(|known| !Arc::ptr_eq(known, witness));
    }

    #[inline]
    pub(crate) fn has_hazard(&self, knowledge: &Knowledge) -> bool {
        let known = self.hazard.load(Relaxed);
        if known / 2 == knowledge.hazards_serial {
            return known % 2 == 1;
        }
        let has_hazard = !tokens(&self.sql).is_ok_and(|tokens| !knowledge.hazards.are_in(&tokens));
        self.hazard.store(2 * knowledge.hazards_serial + u64::from(has_hazard), Relaxed);
        has_hazard
    }
}

impl Variant {
    fn new(text: &Text, profile: &Profile, VariantChoice { described, formats, clocks }: VariantChoice<'_>) -> Variant {
        // Postgres fixes the types at the `Parse`. It infers a user's type, such as an enum, for
        // the load, too.
        let chosen = |(at, given): (usize, &u32)| match described.get(at) {
            Some(of) if *given == 0 && is_common_type(*of) => *of,
            _ => *given,
        };
        let types = Vec::from_iter(text.types.iter().enumerate().map(chosen));
        let oids = Vec::from_iter(types.iter().map(u32::to_string)).join(",");
        let sql = text.sql_without_now.as_ref().filter(|_| clocks.contains(&types.len())).unwrap_or(&text.sql);
        let (sql, lists, refusal) = match QueryText::parse(sql.as_bytes(), oids.as_bytes()) {
            Ok(QueryText { sql, lists, refusal, .. }) => (sql, lists, refusal.unwrap_or_default()),
            Err(_) => (sql.clone(), Vec::new(), "its text is too long, or does not use all its parameters"),
        };
        let after_folding =
            |index: &usize| index - lists.iter().filter(|it| it.start < *index).map(|it| it.len() - 1).sum::<usize>();
        let clocks = clocks.iter().map(after_folding).collect();
        Variant::defined_by(
            Profile { formats: formats.to_vec(), clocks, ..profile.clone() },
            (sql, lists, refusal),
            types,
        )
    }

    fn defined_by(
        profile: Profile,
        (sql, lists, refusal): (String, Vec<Range<usize>>, &'static str),
        types: Vec<u32>,
    ) -> Variant {
        let definition = profile.definition_of(&sql);
        // No group has the digest of a refused text.
        let handle = QueryDigest::of(&format!("{refusal}{definition}")).handle(&lists);
        let (verified, is_cached, pause, cost, successor) = Default::default();
        Variant { profile, definition, refusal, handle, types, verified, is_cached, pause, cost, successor, sql, lists }
    }
}

impl Default for LeastTime {
    fn default() -> LeastTime {
        LeastTime { micros: AtomicU64::new(u64::MAX), samples: AtomicUsize::new(0) }
    }
}

impl LeastTime {
    pub(crate) fn note(&self, took: Duration) {
        self.micros.fetch_min(took.as_micros() as u64, Relaxed);
        self.samples.fetch_add(1, Relaxed);
    }

    pub(crate) fn samples(&self) -> usize {
        self.samples.load(Relaxed)
    }

    pub(crate) fn micros(&self) -> Option<u64> {
        Some(self.micros.load(Relaxed)).filter(|micros| *micros < u64::MAX)
    }
}

impl Pause {
    pub(crate) fn begin(&self, length: Duration) {
        if !length.is_zero() {
            self.0.advance_to(Instant::now() + length);
        }
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.0.elapsed().is_zero()
    }
}
