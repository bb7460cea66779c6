//! Decides which groups get a dictionary, and when they get a new one.
//!
//! A large group has its own dictionary, and all small groups share one. So the dictionaries take
//! at most a few percent of their entries' plain bytes, however many groups there are. Decisions
//! are made at the end of each pass of the [walk](super::walk), from the bytes that it has seen.

use std::collections::HashMap;
use std::sync::Arc;

use super::Compression;
use super::codec::{Encoder, MIN_SAVING, each_value};

/// A group gets its own dictionary, which takes about 150 KB, from this many plain bytes on. It
/// returns to the shared dictionary below a half of that.
const OWN_BYTES: usize = 4 << 20;

/// The small groups get their dictionary when they have this many plain bytes together.
const SHARED_BYTES: usize = 1 << 20;

/// The size of all samples for one dictionary, and the part of a long value that is a sample.
const SAMPLES_BYTES: usize = 256 << 10;
const SAMPLE_MAX: usize = 4 << 10;

/// One pass takes samples for one dictionary, and for another one for each of these plain bytes.
const BYTES_FOR_SAMPLES: usize = 64 * SAMPLES_BYTES;

/// One sample in this many is left out of the training, and tests the result.
const TEST_SHARE: usize = 8;

/// A dictionary is learned anew if the entries have grown by this factor relative to their plain
/// size, for example after a change of the schema.
const DRIFT: f64 = 1.1;

/// It is also learned anew after this many passes, because a better one may have become possible.
const PASSES_UNTIL_REVIEW: u32 = 32;

/// A new dictionary replaces the old one if it saves one part in this many of the old one's result.
const MIN_IMPROVEMENT: usize = 16;

/// All groups with candidates for compression.
#[derive(Default)]
pub(super) struct Groups {
    by_mark: HashMap<u16, Group>,
    shared: Learner,
}

#[derive(Default)]
struct Group {
    /// The plain bytes that this pass has seen.
    bytes: usize,
    own: Option<Learner>,
}

/// The state of one dictionary.
#[derive(Default)]
pub(super) struct Learner {
    /// `None` before the first training, and if the values gain little.
    pub(super) encoder: Option<Arc<Encoder>>,
    /// The plain and the stored bytes of the values that this pass has compressed or found compressed.
    plain: usize,
    stored: usize,
    /// The lowest ratio of stored to plain bytes in the passes since the last training.
    best_ratio: Option<f64>,
    passes_until_training: u32,
    /// Set if this pass takes samples.
    samples: Option<Samples>,
}

/// Values from which a dictionary can be learned.
#[derive(Default)]
pub struct Samples {
    /// `None` for the shared dictionary.
    group: Option<u16>,
    present: Option<Arc<Encoder>>,
    bytes: Vec<u8>,
    lengths: Vec<usize>,
}

/// The result of [`Samples::train`], for [`Compressor::adopt`](super::Compressor::adopt).
pub struct Learned {
    group: Option<u16>,
    encoder: Option<Arc<Encoder>>,
}

impl Groups {
    /// Counts a value of the group, and returns the learner of the group's dictionary.
    pub(super) fn count(&mut self, mark: u16, len: usize) -> &mut Learner {
        let group = self.by_mark.entry(mark).or_default();
        group.bytes += len;
        group.own.as_mut().unwrap_or(&mut self.shared)
    }

    /// Returns the samples that the pass has taken, and chooses those of the next pass.
    pub(super) fn end_pass(&mut self) -> Vec<Samples> {
        self.by_mark.retain(|_, group| group.bytes > 0);
        let mut learners = Vec::new();
        let (mut all_bytes, mut shared_bytes) = (0, 0);
        for (mark, group) in &mut self.by_mark {
            let bytes = std::mem::take(&mut group.bytes);
            all_bytes += bytes;
            if bytes >= OWN_BYTES || group.own.is_some() && bytes >= OWN_BYTES / 2 {
                learners.push((bytes, Some(*mark), group.own.get_or_insert_default()));
            } else {
                group.own = None;
                shared_bytes += bytes;
            }
        }
        if shared_bytes >= SHARED_BYTES || self.shared.encoder.is_some() && shared_bytes >= SHARED_BYTES / 2 {
            learners.push((shared_bytes, None, &mut self.shared));
        } else {
            self.shared = Learner::default();
        }
        learners.sort_unstable_by_key(|(bytes, mark, _)| std::cmp::Reverse((*bytes, *mark)));
        let mut room = 1 + all_bytes / BYTES_FOR_SAMPLES;
        let mut taken = Vec::new();
        for (_, group, learner) in learners {
            taken.extend(learner.end_pass());
            if learner.passes_until_training == 0 && room > 0 {
                room -= 1;
                learner.samples = Some(Samples { group, present: learner.encoder.clone(), ..Samples::default() });
            }
        }
        taken
    }

    /// True if the next pass takes samples.
    pub(super) fn need_samples(&self) -> bool {
        let own = self.by_mark.values().filter_map(|group| group.own.as_ref());
        own.chain([&self.shared]).any(|learner| learner.samples.is_some())
    }

    /// Returns true if there is a new dictionary.
    pub(super) fn adopt(&mut self, learned: Learned, compression: &Compression) -> bool {
        let learner = match learned.group {
            None => Some(&mut self.shared),
            Some(mark) => self.by_mark.get_mut(&mark).and_then(|group| group.own.as_mut()),
        };
        let Some(learner) = learner else { return false };
        let is_present = |new| learner.encoder.as_ref().is_some_and(|old| Arc::ptr_eq(old, new));
        let new = learned.encoder.as_ref().filter(|new| !is_present(new));
        let new = new.map(|new| (Arc::downgrade(new.dictionary()), Arc::downgrade(new)));
        let is_new = new.is_some();
        learner.encoder = learned.encoder;
        compression.encoders.write().all.extend(new);
        self.publish(compression);
        is_new
    }

    /// Lets fills use the present dictionaries.
    pub(super) fn publish(&self, compression: &Compression) {
        let own = self.by_mark.iter().filter_map(|(mark, group)| Some((*mark, group.own.as_ref()?.encoder.clone())));
        let own = own.collect();
        let mut encoders = compression.encoders.write();
        encoders.own = own;
        encoders.shared.clone_from(&self.shared.encoder);
        encoders.all.retain(|(dictionary, _)| dictionary.strong_count() > 0);
    }
}

impl Learner {
    /// The samples, if this pass needs more of them.
    pub(super) fn open_samples(&mut self) -> Option<&mut Samples> {
        self.samples.as_mut().filter(|samples| samples.bytes.len() + SAMPLE_MAX <= SAMPLES_BYTES)
    }

    /// Counts a value for which the encoder was tried.
    pub(super) fn count_result(&mut self, plain: usize, stored: usize) {
        self.plain += plain;
        self.stored += stored;
    }

    /// Returns the samples that the pass has taken.
    fn end_pass(&mut self) -> Option<Samples> {
        let (plain, stored) = (std::mem::take(&mut self.plain), std::mem::take(&mut self.stored));
        if let Some(samples) = self.samples.take() {
            (self.best_ratio, self.passes_until_training) = (None, PASSES_UNTIL_REVIEW);
            return Some(samples);
        }
        self.passes_until_training = self.passes_until_training.saturating_sub(1);
        if plain > 0 {
            let ratio = stored as f64 / plain as f64;
            let best = self.best_ratio.map_or(ratio, |best| best.min(ratio));
            self.best_ratio = Some(best);
            if ratio > best * DRIFT {
                self.passes_until_training = 0;
            }
        }
        None
    }
}

impl Samples {
    pub(super) fn add(&mut self, value: &[u8]) {
        let sample = &value[..value.len().min(SAMPLE_MAX)];
        self.bytes.extend_from_slice(sample);
        self.lengths.push(sample.len());
    }

    /// Learns a dictionary, and compares it with the present one. This takes some milliseconds, and
    /// needs no lock.
    pub fn train(self) -> Learned {
        let (training, test) = self.lengths.split_at(self.lengths.len() - self.lengths.len().div_ceil(TEST_SHARE));
        let test_bytes = &self.bytes[training.iter().sum()..];
        let with_size = |encoder: Arc<Encoder>| (compressed_size(&encoder, test_bytes, test), encoder);
        let new = Encoder::train(&self.bytes, training).map(Arc::new).map(with_size);
        let best = match (new, self.present.map(with_size)) {
            (Some(new), Some(old)) if new.0 < old.0 - old.0 / MIN_IMPROVEMENT => Some(new),
            (new, old) => old.or(new),
        };
        let most = test_bytes.len() - test_bytes.len() / MIN_SAVING;
        Learned { group: self.group, encoder: best.filter(|(size, _)| *size <= most).map(|(_, encoder)| encoder) }
    }
}

/// The bytes that entries would need for these values, which stand one behind the other.
fn compressed_size(encoder: &Encoder, values: &[u8], lengths: &[usize]) -> usize {
    let values = each_value(values, lengths);
    values.map(|value| encoder.compress(value).map_or(value.len(), |bytes| bytes.len() + size_of::<usize>())).sum()
}
