//! Writes groups as TOML. The nodes of a cluster share their groups in this form, and the commands
//! `forebay groups show` and `forebay groups suggest` print it.

use std::fmt::{self, Write};
use std::time::Duration;

use crate::group::{GroupConfig, Reads, Refresh, WriteStrategy};

impl GroupConfig {
    /// The group as a `[[group]]` table, without comments and default values. So groups with the
    /// same rules have the same text.
    pub fn to_toml(&self) -> String {
        let mut text = "[[group]]\n".to_owned();
        let mut set = |setting: &str, value: &dyn fmt::Display| {
            // Writing to a string cannot fail.
            let _written = writeln!(text, "{setting} = {value}");
        };
        set("name", &Quoted(&self.name));
        set("key", &Quoted(&self.key.to_string()));
        set("load", &Quoted(&self.load));
        if let Some(many) = &self.load_many {
            set("load_many", &Quoted(many));
        }
        set("as", &Quoted(self.as_.as_str()));
        if let Some(ttl) = self.ttl {
            set("ttl", &Quoted(&length(ttl)));
        }
        if self.ttl_jitter != Self::DEFAULT_TTL_JITTER {
            set("ttl_jitter", &self.ttl_jitter);
        }
        if self.absent_ttl != Some(Self::DEFAULT_ABSENT_TTL) {
            set("absent_ttl", &Quoted(&length(self.absent_ttl.unwrap_or_default())));
        }
        match self.refresh {
            Refresh::Off => {}
            Refresh::Early => set("refresh", &Quoted("early")),
            Refresh::OnChange => set("refresh", &Quoted("on_change")),
        }
        if let Some(preload) = &self.preload {
            set("preload", &Quoted(preload));
        }
        if let Some(stale) = self.stale_if_error {
            set("stale_if_error", &Quoted(&length(stale)));
        }
        if self.write != WriteStrategy::None {
            set("write", &Quoted(self.write.as_str()));
        }
        for (setting, statement) in [("save", &self.save), ("remove", &self.remove)] {
            if let Some(statement) = statement {
                set(setting, &Quoted(statement));
            }
        }
        if !self.is_implied && (self.has_rules() || !self.kind.is_of_table()) {
            let tables = self.invalidated_by.iter().map(|table| Quoted(&table.to_string()).to_string());
            let list = format!("[{}]", tables.collect::<Vec<_>>().join(", "));
            set("invalidated_by", &if self.is_auto { "\"auto\"" } else { &list });
            // `feed` is refused with an empty list.
            if let Some(feed) = self.feed.filter(|_| self.has_rules()) {
                set("feed", &Quoted(feed.as_str()));
            }
        }
        if let Some(read_only) = self.read_only {
            set("read_only", &read_only);
        }
        if self.compresses {
            set("compress", &true);
        }
        if self.reads == Reads::Current {
            set("reads", &Quoted("current"));
        }
        text
    }
}

/// The groups as one file.
pub fn to_toml<'g>(groups: impl IntoIterator<Item = &'g GroupConfig>) -> String {
    groups.into_iter().map(GroupConfig::to_toml).collect::<Vec<_>>().join("\n")
}

/// Any text as comment lines.
pub fn comment(text: &str) -> String {
    let line = |line: &str| format!("# {}", line.replace(char::is_control, "")).trim_end().to_owned() + "\n";
    text.split(['\n', '\r']).map(line).collect()
}

/// A length of time, in the largest unit that gives a whole number.
pub fn length(time: Duration) -> String {
    const UNITS: [(u128, &str); 5] =
        [(86_400_000_000, "d"), (3_600_000_000, "h"), (60_000_000, "m"), (1_000_000, "s"), (1_000, "ms")];
    let micros = time.as_micros();
    let fits = |(unit, _): &&(u128, &str)| micros > 0 && micros.is_multiple_of(*unit);
    match UNITS.iter().find(fits) {
        Some((unit, name)) => format!("{}{name}", micros / unit),
        None if micros == 0 => "0s".to_owned(),
        None => format!("{micros}us"),
    }
}

/// Writes a text as a TOML string. Line ends stay line ends if TOML allows it.
pub(crate) struct Quoted<'t>(pub(crate) &'t str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0;
        let is_plain = |c: char| c == '\n' || c == '\t' || !c.is_control();
        if text.contains('\n') && text.chars().all(is_plain) && !text.contains("'''") && !text.ends_with('\'') {
            // TOML ignores a line end right after the opening quotes.
            return write!(f, "'''\n{text}'''");
        }
        f.write_char('"')?;
        for c in text.chars() {
            match c {
                '"' | '\\' => write!(f, "\\{c}")?,
                '\n' => f.write_str("\\n")?,
                c if c.is_control() => write!(f, "\\u{:04X}", u32::from(c))?,
                c => f.write_char(c)?,
            }
        }
        f.write_char('"')
    }
}

/// A value as a string of TOML, for a hint.
pub fn quoted(value: &impl fmt::Display) -> String {
    Quoted(&value.to_string()).to_string()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::group::file::parse_groups;
    use crate::group::invalidation::{Invalidation, TableName};
    use crate::group::pattern::KeyPattern;
    use crate::group::{Feed, Shape};

    #[test]
    fn default_values_are_left_out() {
        let key = KeyPattern::parse("product:{id}").unwrap();
        let group = GroupConfig::new("product", key, "SELECT * FROM products WHERE id = $1", Shape::Json);
        let text = "[[group]]\nname = \"product\"\nkey = \"product:{id}\"\n\
                    load = \"SELECT * FROM products WHERE id = $1\"\nas = \"json\"\n";
        assert_eq!(parse_groups(text, "").unwrap()[0].to_toml(), text);
        // `feed` would be refused with an empty list.
        let with_feed = GroupConfig { feed: Some(Feed::Notify), ..group };
        assert_eq!(with_feed.to_toml(), format!("{text}invalidated_by = []\n"));
    }

    #[test]
    fn lengths_are_written_in_the_largest_unit_that_fits() {
        for text in ["2d", "36h", "90m", "10m", "61s", "1500ms", "7us", "0s"] {
            assert_eq!(length(crate::config::duration::parse(text).unwrap()), text);
        }
        assert_eq!(length(Duration::from_secs(3600)), "1h");
    }

    proptest! {
        #[test]
        fn a_printed_group_is_read_back(
            name in "\\PC{1,8}",
            note in "[ -~\\n\\t'\"\\\\é\u{7f}\r\u{1}]{0,20}",
            times in prop::array::uniform3(prop::option::of(1u64..10_000_000_000)),
            jitter in 0.0..0.99f64,
            [early, many] in any::<[bool; 2]>(),
            table in "[\\PC]{1,6}",
            feed in prop::option::of(prop::sample::select(vec![Feed::Wal, Feed::Notify])),
        ) {
            let key = KeyPattern::parse("a:{x}").unwrap();
            // A comment of SQL may contain any text except its own marks.
            let note = note.replace("*/", "").replace("/*", "").replace(['*', '/'], "");
            let mut group = GroupConfig::new(name, key, format!("SELECT $1 /* {note} */"), Shape::Hash);
            let [ttl, absent, stale] = times.map(|time| time.map(Duration::from_micros));
            (group.ttl, group.absent_ttl, group.stale_if_error) = (ttl, absent, stale);
            group.ttl_jitter = jitter;
            group.load_many = many.then(|| format!("SELECT unnest($1) AS x /* {note} */"));
            group.refresh = if early && ttl.is_some() { Refresh::Early } else { Refresh::Off };
            if feed.is_some() {
                let name = TableName { schema: None, name: table };
                let one = Invalidation { relevant: vec!["a b".to_owned()], ..Invalidation::of(name.clone(), vec!["id".to_owned()]) };
                group.invalidated_by = vec![one, Invalidation::of(name, Vec::new())];
                group.feed = feed;
            }
            let text = group.to_toml();
            let read = parse_groups(&text, "").map_err(|diagnostics| TestCaseError::fail(format!("{diagnostics:?}\n{text}")))?;
            prop_assert_eq!(read.len(), 1);
            prop_assert!(read[0].is_defined_as(&group));
            prop_assert_eq!(&read[0].name, &group.name);
            prop_assert_eq!(&read[0].invalidated_by, &group.invalidated_by);
            prop_assert_eq!(read[0].change_feed(), group.change_feed());
            prop_assert_eq!(read[0].to_toml(), text);
        }
    }
}
