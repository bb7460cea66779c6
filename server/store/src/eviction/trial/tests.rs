use super::*;
use crate::random::Random;
use crate::settings::StoreSettings;

const KEYS: usize = 256;

/// Runs a trial for a shard of [`KEYS`] entries. A trial compares two rules of eviction: least
/// frequently used, and least recently used. Returns the rule that applies afterwards.
fn rule_after(requests: usize, key_at: impl Fn(usize) -> u64) -> Rule {
    let settings = StoreSettings::default();
    settings.lrfu_stats().note_turnover(1_000);
    let mut trial = Trial::new(KEYS);
    for at in 0..requests {
        let context = AccessContext { now: 1_000_000_000 + at as i64 * 4, settings: &settings, seed: 0 };
        if at % KEYS == 0 {
            trial.resize(KEYS, &context);
        }
        trial.read(Random::new(key_at(at)).next(), &context);
    }
    settings.lrfu_stats().rule()
}

#[test]
fn frequency_wins_for_a_loop_and_recency_for_a_moving_set() {
    let drifting = |at: usize| (at / 4 + Random::new(at as u64).next() as usize % KEYS) as u64;
    assert_eq!(rule_after(40_000, drifting), Rule::Recency);
    assert_eq!(rule_after(40_000, |at| (at % (KEYS + KEYS / 10)) as u64), Rule::Frequency);
}

#[test]
fn the_rule_changes_with_the_requests() {
    let change = 40_000;
    let looping = |at: usize| 1_000_000 + (at % (KEYS + KEYS / 10)) as u64;
    let drifting = |at: usize| (at / 4 + Random::new(at as u64).next() as usize % KEYS) as u64;
    let key_at = |at: usize| if at < change { drifting(at) } else { looping(at) };
    assert_eq!(rule_after(2 * change, key_at), Rule::Frequency);
}

#[test]
fn models_stay_within_their_capacity() {
    let settings = StoreSettings::default();
    let context = AccessContext { now: 1_000_000_000, settings: &settings, seed: 0 };
    let mut trial = Trial::new(100 * TARGET_KEYS);
    trial.resize(100 * TARGET_KEYS, &context);
    let mut random = Random::new(1);
    (0..500_000).for_each(|_| trial.read(random.next(), &context));
    for model in [&trial.by_frequency, &trial.by_recency] {
        assert!((TARGET_KEYS / 2..=2 * TARGET_KEYS).contains(&model.keys.len()), "{}", model.keys.len());
        assert!(model.keys.len() <= model.capacity);
    }
    trial.resize(50 * TARGET_KEYS, &context);
    assert!(trial.by_recency.keys.len() <= trial.by_recency.capacity);
}

#[test]
fn a_trial_does_not_fit_a_much_larger_or_smaller_shard() {
    let trial = Trial::new(TARGET_KEYS);
    assert!(
        trial.has_right_scale(FEWEST_KEYS)
            && trial.has_right_scale(2 * TARGET_KEYS)
            && !trial.has_right_scale(3 * TARGET_KEYS)
    );
    let trial = Trial::new(64 * TARGET_KEYS);
    assert!(
        trial.has_right_scale(64 * TARGET_KEYS)
            && trial.has_right_scale(40 * TARGET_KEYS)
            && !trial.has_right_scale(8 * TARGET_KEYS)
    );
}
