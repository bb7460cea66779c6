//! The times of a read that compares columns with the clock. They are left out of its key, and a
//! result answers the read only if they all lie in its [`ExactInterval`].
//!
//! A parameter is such a time if the text [only compares it with columns](forebay_origin::ClockComparisons),
//! and if its value is close to the port's own clock. That choice affects only the hit ratio.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant, SystemTime};

use forebay_origin::{ClockType, ExactInterval};
use serde_json::value::RawValue;
use smallvec::SmallVec;

use crate::statement::parameters::{MICROSECONDS_PER_DAY, date};

const SECOND: i64 = 1_000_000;

/// 2000-01-01 in microseconds since 1970. All times here count from it, as in Postgres.
const POSTGRES_EPOCH: i64 = 946_684_800 * SECOND;

/// The greatest distance from the port's clock at which a value counts as the current time.
const NEAR: i64 = 10 * SECOND;

/// Postgres answers `now()` this long before an interval's end, and this long after its start. The
/// first covers a clock that is adjusted, and the second one that drifts.
const MARGIN_AT_END: i64 = SECOND;
const MARGIN_AT_START: i64 = SECOND / 100;

const NAMES_OF_UTC: [&str; 4] = ["UTC", "Etc/UTC", "GMT", "Etc/GMT"];

/// The times of one read.
#[derive(Default)]
pub(crate) struct ReadTimes {
    values: SmallVec<Timestamp, 2>,
    /// The possible values of `now()`, if the read uses it.
    now: Option<RangeInclusive<i64>>,
    /// True if the session reads a time without an offset as UTC.
    is_in_utc: bool,
}

/// The verdict on a result's interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Coverage {
    Exact,
    /// The interval has ended, so a new load may cover the read.
    Ended,
    Unknown,
}

/// A time as a client writes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Timestamp {
    local: i64,
    offset: Option<i64>,
}

/// The bounds of Postgres' clock, from one reading.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ServerClock {
    reading: i64,
    /// The earliest and the latest moment at which Postgres may have read it.
    read_between: [Instant; 2],
}

impl ReadTimes {
    /// Replaces the current times among the `candidates` in a JSON array by null. Returns their indexes.
    pub(crate) fn take_from(&mut self, json: &mut Vec<u8>, candidates: &[usize]) -> Option<SmallVec<usize, 2>> {
        let since_1970 = SystemTime::UNIX_EPOCH.elapsed().ok()?;
        let (now, mut clocks) = (micros(since_1970) - POSTGRES_EPOCH, SmallVec::new());
        let mut values: Vec<&RawValue> = serde_json::from_slice(json).ok()?;
        for &index in candidates {
            if let Some(time) = Timestamp::near(values.get(index)?.get().trim_matches('"'), now) {
                values[index] = RawValue::NULL;
                self.values.push(time);
                clocks.push(index);
            }
        }
        if !clocks.is_empty() {
            *json = serde_json::to_vec(&values).ok()?;
        }
        Some(clocks)
    }

    pub(crate) fn set_time_zone(&mut self, name: &str) {
        self.is_in_utc = NAMES_OF_UTC.contains(&name);
    }

    /// Notes that the read uses `now()`, in a transaction that has not begun before `earliest`.
    pub(crate) fn add_now(&mut self, clock: ServerClock, earliest: Instant) {
        let [early, late] = clock.read_between;
        let at = |moment: Instant, read: Instant| {
            clock.reading + micros(moment.saturating_duration_since(read))
                - micros(read.saturating_duration_since(moment))
        };
        self.now = Some(at(earliest, late) - MARGIN_AT_START..=at(Instant::now(), early) + MARGIN_AT_END);
    }

    #[inline]
    pub(crate) fn has_now(&self) -> bool {
        self.now.is_some()
    }

    #[inline]
    pub(crate) fn coverage(&self, interval: Option<ExactInterval>) -> Coverage {
        let Some(ExactInterval { of, start, end, .. }) = interval else {
            return if self.values.is_empty() && self.now.is_none() { Coverage::Exact } else { Coverage::Unknown };
        };
        // Postgres rounds a value to microseconds, and ignores the offset of a `timestamp`.
        let of_value = |Timestamp { local, offset }: &Timestamp| {
            let offset = if of == ClockType::Timestamp { 0 } else { offset.or(self.is_in_utc.then_some(0))? };
            Some(local - offset..=local - offset + 1)
        };
        let judge = |times: Option<RangeInclusive<i64>>| match times {
            Some(times) if start < *times.start() && *times.end() < end => Coverage::Exact,
            Some(times) if end <= *times.start() => Coverage::Ended,
            _ => Coverage::Unknown,
        };
        self.values.iter().map(of_value).chain(self.now.clone().map(Some)).map(judge).max().unwrap_or(Coverage::Unknown)
    }
}

impl ServerClock {
    /// `since_1970` is in microseconds.
    pub(crate) fn new(since_1970: i64, read_between: [Instant; 2]) -> ServerClock {
        ServerClock { reading: since_1970 - POSTGRES_EPOCH, read_between }
    }
}

impl Timestamp {
    /// Reads the ISO format. `None` for any other text, and for a time that is not near `now`.
    fn near(text: &str, now: i64) -> Option<Timestamp> {
        let (day, rest) = text.split_at_checked("2000-01-01".len())?;
        let (time, rest) = rest.strip_prefix([' ', 'T'])?.split_at_checked("00:00:00".len())?;
        let (fraction, zone) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
        let today = now.div_euclid(MICROSECONDS_PER_DAY);
        let day = [today, today - 1, today + 1].into_iter().find(|number| date(*number).is_some_and(|it| it == day))?;
        let local = day * MICROSECONDS_PER_DAY + time_of_day(time, 24)? + microseconds_in(fraction)?;
        let offset = match zone.split_at_checked(1) {
            None => None,
            Some(("Z", "")) => Some(0),
            Some(("+", digits)) => Some(time_of_day(digits, 16)?),
            Some(("-", digits)) => Some(-time_of_day(digits, 16)?),
            Some(_) => return None,
        };
        ((local - offset.unwrap_or(0) - now).abs() <= NEAR).then_some(Timestamp { local, offset })
    }
}

/// Reads `hh`, `hh:mm` or `hh:mm:ss`, with less than this many hours.
fn time_of_day(text: &str, hours: i64) -> Option<i64> {
    let (mut parts, mut seconds) = (text.split(':'), 0);
    for limit in [hours, 60, 60] {
        let part = parts.next().unwrap_or("00");
        seconds = 60 * seconds + number_in(part).filter(|number| part.len() == 2 && *number < limit)?;
    }
    parts.next().is_none().then_some(seconds * SECOND)
}

/// Reads nothing, or a point and up to nine digits.
fn microseconds_in(fraction: &str) -> Option<i64> {
    let Some(digits) = fraction.strip_prefix('.') else { return fraction.is_empty().then_some(0) };
    Some(number_in(digits)? * 10_i64.pow(9_u32.checked_sub(digits.len() as u32)?) / 1000)
}

fn number_in(digits: &str) -> Option<i64> {
    digits.parse::<u32>().ok().filter(|_| !digits.starts_with('+')).map(i64::from)
}

fn micros(time: Duration) -> i64 {
    time.as_micros() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600 * SECOND;

    #[test]
    fn only_a_current_time_in_the_iso_format_is_read() {
        let now = MICROSECONDS_PER_DAY + SECOND;
        for (text, expected) in [
            ("2000-01-02 00:00:01", Some((now, None))),
            ("2000-01-02T00:00:01.5Z", Some((now + SECOND / 2, Some(0)))),
            ("2000-01-01 23:59:59.999999999+00", Some((now - SECOND - 1, Some(0)))),
            ("2000-01-01 18:30:01-05:30", Some((now - 11 * HOUR / 2, Some(-11 * HOUR / 2)))),
            ("2000-01-02 00:00:12", None),
            ("2000-01-01 24:00:01", None),
            ("2000-01-02 00:00:01 BC", None),
            ("2000-01-02 00:00:01.", None),
            ("2000-01-02 00:00:01+", None),
            ("2000-01-02 00:00:01Zulu", None),
            ("2000-01-02", None),
            ("ééééééééééééééé", None),
        ] {
            assert_eq!(Timestamp::near(text, now).map(|it| (it.local, it.offset)), expected, "{text}");
        }
    }

    #[test]
    fn a_result_covers_only_the_times_between_the_ends_of_its_interval() {
        let coverage = |of, local, offset, is_in_utc| {
            let times = ReadTimes { values: [Timestamp { local, offset }].into(), now: None, is_in_utc };
            times.coverage(Some(ExactInterval { of, loaded_at: 15, start: 10, end: 20 }))
        };
        let of_utc = [10, 11, 18, 19, 20].map(|local| coverage(ClockType::Timestamptz, local, None, true));
        assert_eq!(of_utc, [Coverage::Unknown, Coverage::Exact, Coverage::Exact, Coverage::Unknown, Coverage::Ended]);
        assert_eq!(coverage(ClockType::Timestamptz, 15, None, false), Coverage::Unknown);
        assert_eq!(coverage(ClockType::Timestamptz, 15 + HOUR, Some(HOUR), false), Coverage::Exact);
        assert_eq!(coverage(ClockType::Timestamp, 15 + HOUR, Some(HOUR), true), Coverage::Ended);
    }
}
