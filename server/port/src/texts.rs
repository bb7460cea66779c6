//! What all connections of a port know about a read: whether the cluster caches it, and which
//! columns Postgres returns for it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use dashmap::DashMap;
use foldhash::fast::RandomState;
use forebay_origin::{Profile, QueryDigest, QueryText, is_common_type, tokens};
use smallvec::SmallVec;

use crate::cluster::facts::Knowledge;
use crate::moment::Moment;
use crate::session::KnownSession;
use crate::statement::template::Templates;

/// The most bytes of all texts and variants. At this limit, all are forgotten.
const MAX_BYTES: usize = 32 << 20;

/// The estimated bytes of a text or a variant, besides its SQL.
const BYTES_BESIDE_TEXT: usize = 256;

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
        self.make_room(2 * (key.0.len() + size_of_val(&key.1[..])));
        let (serial, (sql, types)) = (self.serials.fetch_add(1, Relaxed), key.clone());
        let (hazard, was_cached, pause) = Default::default();
        let text = Arc::new(Text { serial, sql, types, hazard, was_cached, pause });
        Arc::clone(&self.texts.entry(key).or_insert(text))
    }

    /// `described` has the types that Postgres has chosen for the client's parameters, if they are
    /// known.
    #[inline]
    pub(crate) fn variant(
        &self,
        text: &Text,
        session: &KnownSession,
        described: &[u32],
        formats: &[i16],
    ) -> Arc<Variant> {
        let mut key = SmallVec::<u8, 128>::from(&session.profile_digest[..]);
        key.extend_from_slice_copy(&text.serial.to_ne_bytes());
        key.extend_from_slice_copy(&described.len().to_ne_bytes());
        key.extend(described.iter().flat_map(|oid| oid.to_ne_bytes()).chain(formats.iter().map(|code| *code as u8)));
        if let Some(known) = self.variants.get(&key[..]) {
            return Arc::clone(&known);
        }
        let profile = Profile { formats: formats.to_vec(), ..session.facts.profile.clone() };
        let variant = Arc::new(Variant::new(text, profile, described));
        self.make_room(key.len() + 3 * variant.definition.len());
        Arc::clone(&self.variants.entry(key[..].into()).or_insert(variant))
    }

    /// Ends all pauses, because a migration may have removed their reasons.
    pub(crate) fn end_pauses(&self) {
        for variant in &self.variants {
            variant.pause.0.clear();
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
    fn new(text: &Text, profile: Profile, described: &[u32]) -> Variant {
        // Postgres fixes the types at the `Parse`. It infers a user's type, such as an enum, for
        // the load, too.
        let chosen = |(at, given): (usize, &u32)| match described.get(at) {
            Some(of) if *given == 0 && is_common_type(*of) => *of,
            _ => *given,
        };
        let types = Vec::from_iter(text.types.iter().enumerate().map(chosen));
        let oids = Vec::from_iter(types.iter().map(u32::to_string)).join(",");
        let (sql, lists, refusal) = match QueryText::parse(text.sql.as_bytes(), oids.as_bytes()) {
            Ok(QueryText { sql, lists, refusal, .. }) => (sql, lists, refusal.unwrap_or_default()),
            Err(_) => (text.sql.clone(), Vec::new(), "its text is too long, or does not use all its parameters"),
        };
        let definition = profile.definition_of(&sql);
        // No group has the digest of a refused text.
        let handle = QueryDigest::of(&format!("{refusal}{definition}")).handle(&lists);
        let (verified, is_cached, pause) = Default::default();
        Variant { profile, definition, refusal, handle, types, verified, is_cached, pause }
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
