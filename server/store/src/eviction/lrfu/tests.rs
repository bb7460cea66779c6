use super::*;
use crate::settings::StoreSettings;

const START: UnixMillis = 1_000_000_000;
/// Milliseconds of a half-life of 2^10 ticks.
const HALF_LIFE: i64 = 1 << (10 + TICK_BITS);

fn settings() -> StoreSettings {
    let settings = StoreSettings::default();
    // A half-life lasts 64 turnovers: see `LrfuStats::TURNOVERS`.
    settings.lrfu_stats().note_turnover((HALF_LIFE / 64) as u64);
    assert_eq!(settings.lrfu_stats().half_life_bits(), 10);
    settings
}

fn at(now: UnixMillis, settings: &StoreSettings) -> AccessContext<'_> {
    AccessContext { now, settings, seed: 0 }
}

#[test]
fn the_half_life_follows_the_mean_of_the_shards() {
    let settings = settings();
    let report = |turnover: i64, times: usize| {
        (0..times).for_each(|_| settings.lrfu_stats().note_turnover((turnover / 64) as u64));
        settings.lrfu_stats().half_life_bits()
    };
    // Nine reports in ten give exactly the current half-life, and one gives half of it. The mean is
    // then slightly lower, which is not enough to change the half-life.
    for _ in 0..20 {
        assert_eq!(report(HALF_LIFE / 2, 1), 10);
        assert_eq!(report(HALF_LIFE, 9), 10);
    }
    assert_eq!(report(4 * HALF_LIFE, 100), 11, "a mean just below 2^12 ticks still counts as 2^11");
    assert_eq!(report(HALF_LIFE / 8, 200), 7);
}

#[test]
fn uses_are_halved_at_each_multiple_of_the_half_life() {
    let settings = settings();
    let start = START - START % HALF_LIFE;
    let mut access = Lrfu::admitted(&at(start, &settings));
    (0..7).for_each(|_| access = Lrfu::touched(access, &at(start, &settings)));
    let uses_at = |access, now| u32::from(Lrfu::ghost_uses(access, &at(now, &settings)));
    assert_eq!(uses_at(access, start + HALF_LIFE - 1), 8);
    assert_eq!(uses_at(access, start + HALF_LIFE), 4);
    assert_eq!(uses_at(access, start + 3 * HALF_LIFE), 1);
    assert_eq!(uses_at(access, start + 4 * HALF_LIFE), 0);
    access = Lrfu::touched(access, &at(start + HALF_LIFE, &settings));
    assert_eq!(uses_at(access, start + HALF_LIFE), 5);
    (0..1_000).for_each(|_| access = Lrfu::touched(access, &at(start, &settings)));
    assert_eq!(uses_at(access, start), MOST_USES);
}

#[test]
fn uses_on_probation_count_as_one() {
    let settings = settings();
    let mut access = Lrfu::admitted_with_ghost(2, &at(START, &settings));
    assert!(Lrfu::is_on_probation(access, START, &at(START, &settings)));
    assert!(
        !Lrfu::is_on_probation(access, START + 60_000, &at(START + 120_000, &settings)),
        "the last use was before the arrival of the oldest entry on probation"
    );
    (0..9).for_each(|_| access = Lrfu::touched(access, &at(START, &settings)));
    assert_eq!(Lrfu::ghost_uses(access, &at(START, &settings)), 3);
    access = Lrfu::touched(Lrfu::after_probation(access), &at(START, &settings));
    assert_eq!(Lrfu::ghost_uses(access, &at(START, &settings)), 4);
}

#[test]
fn a_newcomer_stays_if_it_has_more_uses_or_if_the_rule_is_recency() {
    let settings = settings();
    let [one, two] = [0, 1].map(|ghost_uses| Lrfu::admitted_with_ghost(ghost_uses, &at(START, &settings)));
    let member = Lrfu::after_probation(one);
    assert!(outranks(two, member, &at(START, &settings)));
    assert!(!outranks(one, member, &at(START, &settings)));
    settings.lrfu_stats().note_trial(-1_000);
    assert!(outranks(one, member, &at(START, &settings)));
}

#[test]
fn the_score_depends_on_the_rule() {
    let settings = settings();
    let old = Lrfu::touched(Lrfu::admitted(&at(START, &settings)), &at(START, &settings));
    let new = Lrfu::admitted(&at(START + 1_000, &settings));
    let now = at(START + 1_000, &settings);
    assert!(Lrfu::score(old, None, &now) > Lrfu::score(new, None, &now));
    settings.lrfu_stats().note_trial(-1_000);
    assert!(Lrfu::score(old, None, &now) < Lrfu::score(new, None, &now));
}

#[test]
fn a_rule_takes_over_only_with_a_lasting_lead() {
    let lrfu_stats = LrfuStats::default();
    (0..50).for_each(|n| lrfu_stats.note_trial(if n % 2 == 0 { -20 } else { 20 }));
    assert_eq!(lrfu_stats.rule(), Rule::Frequency);
    (0..20).for_each(|_| lrfu_stats.note_trial(-4));
    assert_eq!(lrfu_stats.rule(), Rule::Recency);
    (0..5).for_each(|_| lrfu_stats.note_trial(4));
    assert_eq!(lrfu_stats.rule(), Rule::Recency);
    (0..40).for_each(|_| lrfu_stats.note_trial(4));
    assert_eq!(lrfu_stats.rule(), Rule::Frequency);
}

#[test]
fn idle_time_survives_a_wrapped_or_changed_clock() {
    let settings = settings();
    let wraps_at = (1i64 << TIME_BITS) << TICK_BITS;
    let access = Lrfu::admitted(&at(wraps_at - 5_000, &settings));
    assert_eq!(Lrfu::idle_seconds(access, wraps_at + 5_000), Some(10));
    let access = Lrfu::admitted(&at(wraps_at + 60_000, &settings));
    assert_eq!(Lrfu::idle_seconds(access, wraps_at - 60_000), Some(0));
    assert_eq!(Lrfu::ghost_uses(access, &at(wraps_at - 60_000, &settings)), 1);
}

#[test]
fn metadata_of_other_policies_is_accepted() {
    let settings = settings();
    for access in [0, 1, u32::MAX, 0x8000_0000, 0x7fff_ffff, 0xdead_beef] {
        for now in [0, START, START << 10] {
            let context = at(now, &settings);
            let touched = Lrfu::touched(access, &context);
            assert!(Lrfu::score(touched, None, &context) >= Lrfu::score(access, None, &context));
            assert!(u32::from(Lrfu::ghost_uses(access, &context)) <= MOST_USES);
        }
    }
}

fn outranks(newcomer: u32, member: u32, context: &AccessContext<'_>) -> bool {
    Lrfu::outranks(Lrfu::score(newcomer, None, context), Lrfu::score(member, None, context), context)
}

#[test]
fn a_small_entry_outranks_a_large_one_unless_that_has_many_more_uses() {
    let settings = StoreSettings::default();
    let score = |uses, bytes| {
        let access = Metadata::new(ticks(START), uses, false).0;
        Lrfu::for_size(Lrfu::score(access, None, &at(START, &settings)), bytes)
    };
    assert_eq!(score(2, 40), score(2, 255));
    assert!(score(2, 100) > score(2, 1000) && score(2, 100) > score(7, 1 << 20));
    assert!(score(2, 100) < score(9, 512 << 20));
}
