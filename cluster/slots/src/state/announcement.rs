//! The settings that each member announces, so that the others can compare and respect them.
//!
//! Raft stores each setting as a text under its name. The names and the texts never change.

use std::str::FromStr;
use std::time::Duration;

use super::{DiskFault, Incarnation, StateChange};
use crate::slots::NodeNumber;

/// The text of a setting that is not set.
pub const UNSET: &str = "none";

/// Declares each setting once: its variant, its name, its field, and the [`Format`] of its text.
macro_rules! settings {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $field:ident: $type:ty as $format:ty;)*) => {
        /// Names a field of [`Announcement`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Setting {
            $($variant,)*
        }

        /// The settings of a member. A field is `None` until the member has announced it.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Announcement {
            $($(#[$doc])* pub $field: Option<$type>,)*
        }

        impl Setting {
            pub const ALL: &[Setting] = &[$(Setting::$variant,)*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Setting::$variant => $name,)*
                }
            }
        }

        impl Announcement {
            /// The setting as Raft stores it, and as an operator sees it.
            pub fn text(&self, setting: Setting) -> Option<String> {
                match setting {
                    $(Setting::$variant => self.$field.as_ref().map(<$format as Format<$type>>::write),)*
                }
            }

            pub(super) fn read(&mut self, setting: Setting, text: Option<&str>) {
                match setting {
                    $(Setting::$variant => self.$field = text.and_then(<$format as Format<$type>>::read),)*
                }
            }
        }
    };
}

settings! {
    Preset = "preset", preset: String as Plain;
    /// The number that applies to the member's slots, also with `--min-acks auto`.
    MinAcks = "min-acks", min_acks: usize as Plain;
    AppendOnly = "appendonly", append_only: bool as YesOrNo;
    AppendFsync = "appendfsync", append_fsync: String as Plain;
    Policy = "maxmemory-policy", policy: String as Plain;
    /// The time after which a silent member is declared down.
    NodeTimeout = "node-timeout", node_timeout: Duration as Millis;
    LastCopyWait = "last-copy-wait", last_copy_wait: Duration as LargestUnit;
    RemoveAfter = "remove-after", remove_after: Option<Duration> as LargestUnit;
    /// The cluster's [count of lost slots](super::Losses), as the member has seen it last.
    SeenLosses = "seen-losses", seen_losses: u64 as Plain;
    Databases = "databases", databases: usize as Plain;
    /// Only says whether the member has an origin, because a URL can contain a password.
    Origin = "origin", has_origin: bool as SetOrUnset;
    /// The value of `--tables`, or [`UNSET`].
    Tables = "tables", tables: String as Plain;
    /// The hash of the member's own groups file, or [`UNSET`].
    Groups = "groups", groups_hash: String as Plain;
    /// For each group of the member: the keys that it loads.
    Keys = "keys", key_patterns: Vec<String> as Lines;
    /// Only announced once the member has had a [bad disk](super::bad_disks).
    DiskFault = "disk-fault", disk_fault: Option<DiskFault> as KindAndReason;
}

impl Setting {
    /// `None` for a setting of a later release.
    pub(super) fn named(name: &str) -> Option<Setting> {
        Setting::ALL.iter().copied().find(|setting| setting.name() == name)
    }
}

impl Announcement {
    /// The names and texts of the settings that `stored` lacks, for [`StateChange::Describe`].
    pub fn changes_since(&self, stored: &Announcement) -> Vec<(String, String)> {
        let changed = |setting: &Setting| {
            let text = self.text(*setting).filter(|text| stored.text(*setting).as_ref() != Some(text))?;
            Some((setting.name().to_owned(), text))
        };
        Setting::ALL.iter().filter_map(changed).collect()
    }
}

impl StateChange {
    /// Stores the fields of `announcement` that are set.
    pub fn announce(number: NodeNumber, incarnation: Incarnation, announcement: &Announcement) -> StateChange {
        let settings = announcement.changes_since(&Announcement::default());
        StateChange::Describe { number, incarnation, settings, groups: None }
    }
}

/// The stored form of a setting.
trait Format<T> {
    fn write(value: &T) -> String;
    fn read(text: &str) -> Option<T>;
}

struct Plain;

impl<T: FromStr + ToString> Format<T> for Plain {
    fn write(value: &T) -> String {
        value.to_string()
    }

    fn read(text: &str) -> Option<T> {
        text.parse().ok()
    }
}

struct YesOrNo;

impl Format<bool> for YesOrNo {
    fn write(value: &bool) -> String {
        if *value { "yes" } else { "no" }.to_owned()
    }

    fn read(text: &str) -> Option<bool> {
        Some(text == "yes")
    }
}

struct SetOrUnset;

impl Format<bool> for SetOrUnset {
    fn write(value: &bool) -> String {
        if *value { "set" } else { UNSET }.to_owned()
    }

    fn read(text: &str) -> Option<bool> {
        Some(text != UNSET)
    }
}

struct Lines;

impl Format<Vec<String>> for Lines {
    fn write(lines: &Vec<String>) -> String {
        lines.join("\n")
    }

    fn read(text: &str) -> Option<Vec<String>> {
        Some(text.lines().map(str::to_owned).collect())
    }
}

/// `raft:` or `data:`, and the reason. [`UNSET`] for a disk that works.
struct KindAndReason;

impl Format<Option<DiskFault>> for KindAndReason {
    fn write(fault: &Option<DiskFault>) -> String {
        let text = |fault: &DiskFault| format!("{}:{}", if fault.stops_raft { "raft" } else { "data" }, fault.reason);
        fault.as_ref().map_or(UNSET.to_owned(), text)
    }

    fn read(text: &str) -> Option<Option<DiskFault>> {
        Some(
            text.split_once(':')
                .map(|(kind, reason)| DiskFault { reason: reason.to_owned(), stops_raft: kind == "raft" }),
        )
    }
}

/// A time such as `5000ms`.
struct Millis;

impl Format<Duration> for Millis {
    fn write(time: &Duration) -> String {
        format!("{}ms", time.as_millis())
    }

    fn read(text: &str) -> Option<Duration> {
        Some(Duration::from_millis(text.strip_suffix("ms")?.parse::<u32>().ok()?.into()))
    }
}

/// A time in the largest unit that gives a whole number, such as `5s`.
struct LargestUnit;

/// Each unit with its microseconds, the largest first.
const UNITS: [(&str, u64); 6] =
    [("d", 86_400_000_000), ("h", 3_600_000_000), ("m", 60_000_000), ("s", 1_000_000), ("ms", 1_000), ("us", 1)];

impl Format<Duration> for LargestUnit {
    fn write(time: &Duration) -> String {
        let micros = time.as_micros();
        let unit = UNITS.iter().find(|(_, unit)| micros > 0 && micros.is_multiple_of(u128::from(*unit)));
        unit.map_or("0s".to_owned(), |(name, unit)| format!("{}{name}", micros / u128::from(*unit)))
    }

    fn read(text: &str) -> Option<Duration> {
        let (count, name) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
        let (_, unit) = UNITS.iter().find(|(known, _)| *known == name)?;
        let micros = count.parse::<u128>().ok()?.checked_mul(u128::from(*unit))?;
        Some(Duration::new((micros / 1_000_000).try_into().ok()?, (micros % 1_000_000) as u32 * 1_000))
    }
}

impl Format<Option<Duration>> for LargestUnit {
    fn write(time: &Option<Duration>) -> String {
        time.as_ref().map_or(UNSET.to_owned(), <Self as Format<Duration>>::write)
    }

    fn read(text: &str) -> Option<Option<Duration>> {
        if text == UNSET { Some(None) } else { <Self as Format<Duration>>::read(text).map(Some) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As release 0.15.0 announces them.
    const RECORDED: [(&str, &str); 14] = [
        ("preset", "single-server"),
        ("min-acks", "2"),
        ("appendonly", "yes"),
        ("appendfsync", "everysec"),
        ("maxmemory-policy", "noeviction"),
        ("node-timeout", "5000ms"),
        ("last-copy-wait", "90s"),
        ("remove-after", "0s"),
        ("seen-losses", "12"),
        ("databases", "16"),
        ("origin", "none"),
        ("tables", "users,orders"),
        ("groups", "9f3a"),
        ("keys", "[\"a:{id}\",[]]\n[\"b:{id}\",[]]"),
    ];

    fn read(texts: &[(&str, &str)]) -> Announcement {
        let mut announcement = Announcement::default();
        for (name, text) in texts {
            announcement.read(Setting::named(name).unwrap(), Some(text));
        }
        announcement
    }

    #[test]
    fn recorded_settings_are_read_and_written_back() {
        let announcement = read(&RECORDED);
        assert_eq!((announcement.min_acks, announcement.seen_losses), (Some(2), Some(12)));
        assert_eq!((announcement.append_only, announcement.has_origin), (Some(true), Some(false)));
        assert_eq!(announcement.node_timeout, Some(Duration::from_secs(5)));
        assert_eq!(announcement.remove_after, Some(Some(Duration::ZERO)));
        let written = announcement.changes_since(&Announcement::default());
        assert_eq!(written, RECORDED.map(|(name, text)| (name.to_owned(), text.to_owned())));
    }

    #[test]
    fn only_changed_settings_are_announced_again() {
        let stored = read(&RECORDED);
        let changed = Announcement { remove_after: Some(None), ..stored.clone() };
        assert_eq!(changed.changes_since(&stored), [("remove-after".to_owned(), UNSET.to_owned())]);
    }

    #[test]
    fn times_are_read_back_in_each_unit() {
        for text in ["3d", "25h", "61m", "61s", "1100ms", "7us", "0s", "213503982334601d"] {
            assert_eq!(read(&[("last-copy-wait", text)]).text(Setting::LastCopyWait).as_deref(), Some(text));
        }
        for wrong in ["", "s", "5", "5 s", "-1s", "213503982334602d"] {
            assert_eq!(read(&[("last-copy-wait", wrong)]).last_copy_wait, None, "{wrong}");
        }
    }
}
