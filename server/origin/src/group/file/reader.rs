//! Reads one `[[group]]` table.

use std::borrow::Cow;
use std::time::Duration;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::config::diagnostic::{Diagnostic, GroupSubject, nearest};
use crate::config::duration;
use crate::config::lines::{Lines, Span};
use crate::group::diagnostics::check_group;
use crate::group::feed_choice::ChosenFeed;
use crate::group::invalidation::{Invalidation, InvalidationError};
use crate::group::kind::GroupKind;
use crate::group::pattern::KeyPattern;
use crate::group::{Feed, GroupConfig, Places, Reads, Refresh, Shape, WriteStrategy};

/// The settings of a group.
pub(super) const SETTINGS: [&str; 20] = [
    "name",
    "key",
    "load",
    "load_many",
    "as",
    "ttl",
    "ttl_jitter",
    "absent_ttl",
    "refresh",
    "preload",
    "stale_if_error",
    "write",
    "save",
    "remove",
    "invalidated_by",
    "feed",
    "reads",
    "read_only",
    "compress",
    "min_acks",
];

/// Reads one table. If a setting is wrong, it adds an error and reads the next setting.
pub(super) struct GroupReader<'r, 'i> {
    table: &'r DeTable<'i>,
    span: Span,
    name: Option<String>,
    lines: &'r Lines<'r>,
    diagnostics: &'r mut Vec<Diagnostic>,
}

impl<'r, 'i> GroupReader<'r, 'i> {
    pub(super) fn new(
        table: &'r DeTable<'i>,
        span: Span,
        lines: &'r Lines<'r>,
        diagnostics: &'r mut Vec<Diagnostic>,
    ) -> Self {
        let mut reader = GroupReader { table, span, name: None, lines, diagnostics };
        reader.name = reader.text("name").map(Cow::into_owned);
        reader
    }

    /// Reads the group. `None` if `name`, `key` or `load` is missing or cannot be read. With other
    /// errors, it still returns a group, so that other checks find more errors.
    pub(super) fn read(mut self) -> Option<GroupConfig> {
        self.refuse_unknown_settings();
        let name = self.required("name")?.into_owned();
        if name.is_empty() {
            self.refuse("name", "it is empty", "write the name that logs and metrics use for the group");
        }
        let key = self.key();
        let load = self.required("load").map(Cow::into_owned);
        let as_ = self.shape();
        if self.value("min_acks").is_some() {
            self.refuse("min_acks", "this setting applies to all keys of a node", "set --min-acks on each node");
        }
        let (invalidated_by, feed) = (self.invalidated_by(), self.feed());
        let (refresh, reads) = (self.refresh(), self.reads());
        let needs_feed = feed.is_some() || refresh == Refresh::OnChange || reads == Reads::Current;
        let is_implied = self.value("invalidated_by").is_none() && !needs_feed;
        let group = GroupConfig {
            load_many: self.text("load_many").map(Cow::into_owned),
            ttl: self.ttl(),
            ttl_jitter: self.ttl_jitter(),
            absent_ttl: self.absent_ttl(),
            refresh,
            stale_if_error: self.duration("stale_if_error"),
            write: self.write(),
            preload: self.text("preload").map(Cow::into_owned),
            save: self.text("save").map(Cow::into_owned),
            remove: self.text("remove").map(Cow::into_owned),
            is_auto: invalidated_by.is_empty() && !self.is_unfollowed(),
            is_implied,
            invalidated_by,
            feed,
            // An implied group gets its feed when all nodes can follow it.
            chosen: ChosenFeed((!is_implied).then_some(Feed::Wal)),
            reads,
            read_only: self.value("read_only").is_some().then(|| self.switch("read_only")),
            compresses: self.switch("compress"),
            places: self.places(),
            // This is evaluated last, so a group without `key` or `load` still gets the errors above.
            ..GroupConfig::new(name, key?, load?, as_)
        };
        check_group(&group, None, self.diagnostics);
        Some(group)
    }

    fn refuse_unknown_settings(&mut self) {
        for setting in self.table.keys() {
            let name = setting.get_ref().as_ref();
            if SETTINGS.contains(&name) {
                continue;
            }
            let hint = match nearest(name, &SETTINGS) {
                Some(meant) => format!("did you mean `{meant}`?"),
                None => {
                    let available = SETTINGS.iter().filter(|setting| **setting != "min_acks").copied();
                    format!(
                        "the settings of a group are {}; settings of the node do not belong below [[group]]",
                        available.collect::<Vec<_>>().join(", ")
                    )
                }
            };
            self.diagnostics.push(self.diagnostic_at(setting.span(), name, "there is no such setting", hint));
        }
    }

    fn key(&mut self) -> Option<KeyPattern> {
        let text = self.required("key")?;
        KeyPattern::parse(&text).map_err(|error| self.refuse("key", error.to_string(), error.hint())).ok()
    }

    /// The shape. If it is missing or wrong, this adds an error and returns `Shape::String`, so that
    /// the group's other errors are reported as well.
    fn shape(&mut self) -> Shape {
        let Some(name) = self.required("as") else { return Shape::String };
        Shape::of(&name.to_ascii_lowercase()).unwrap_or_else(|| {
            let hint = "string, json, json_array, rows, hash, list, set and zset are available";
            self.refuse("as", format!("`{name}` is not a type of value"), hint);
            Shape::String
        })
    }

    fn ttl(&mut self) -> Option<Duration> {
        let ttl = self.duration("ttl")?;
        if ttl.is_zero() {
            self.refuse("ttl", "entries would expire at once", "leave ttl out to keep entries until they are evicted");
        }
        Some(ttl)
    }

    fn ttl_jitter(&mut self) -> f64 {
        let share = match self.value("ttl_jitter") {
            None => return GroupConfig::DEFAULT_TTL_JITTER,
            Some(DeValue::Float(number)) => number.as_str().parse().ok(),
            Some(DeValue::Integer(number)) => number.as_str().parse().ok(),
            Some(_) => None,
        };
        share.filter(|share| (0.0..1.0).contains(share)).unwrap_or_else(|| {
            self.refuse("ttl_jitter", "it is not a share of the ttl", "write a number from 0 to below 1, such as 0.1");
            GroupConfig::DEFAULT_TTL_JITTER
        })
    }

    fn absent_ttl(&mut self) -> Option<Duration> {
        match self.value("absent_ttl") {
            None => Some(GroupConfig::DEFAULT_ABSENT_TTL),
            Some(_) => self.duration("absent_ttl").filter(|length| !length.is_zero()),
        }
    }

    fn refresh(&mut self) -> Refresh {
        match self.word("refresh").as_deref() {
            None | Some("off") => Refresh::Off,
            Some("early") => {
                if self.value("ttl").is_none() {
                    self.refuse(
                        "refresh",
                        "it has no effect without a ttl, because entries do not expire",
                        "set a ttl",
                    );
                }
                Refresh::Early
            }
            Some("on_change") => {
                if self.is_unfollowed() {
                    self.refuse("refresh", "it has no effect with invalidated_by = []", "leave invalidated_by out");
                }
                Refresh::OnChange
            }
            Some(other) => {
                let problem = format!("`{other}` is not a way to refresh");
                self.refuse("refresh", problem, "write \"off\", \"early\" or \"on_change\"");
                Refresh::Off
            }
        }
    }

    fn reads(&mut self) -> Reads {
        match self.word("reads").as_deref() {
            None | Some("cached") => Reads::Cached,
            Some("current") => Reads::Current,
            Some(other) => {
                self.refuse("reads", format!("`{other}` is not a way to read"), "write \"cached\" or \"current\"");
                Reads::Cached
            }
        }
    }

    fn write(&mut self) -> WriteStrategy {
        match self.word("write").as_deref() {
            None | Some("none") => WriteStrategy::None,
            Some("through") => WriteStrategy::Through,
            Some("behind") => WriteStrategy::Behind,
            Some("around") => WriteStrategy::Around,
            Some(other) => {
                let problem = format!("`{other}` is not a write strategy");
                self.refuse("write", problem, "write \"none\", \"through\", \"behind\" or \"around\"");
                WriteStrategy::None
            }
        }
    }

    /// A setting that is off unless it is given.
    fn switch(&mut self, setting: &'static str) -> bool {
        match self.value(setting) {
            None => false,
            Some(DeValue::Boolean(is_on)) => *is_on,
            Some(_) => {
                self.refuse(setting, "it is neither true nor false", "write true or false, without quotes");
                false
            }
        }
    }

    /// A setting whose value is one of some words, in any case.
    fn word(&mut self, setting: &'static str) -> Option<String> {
        self.text(setting).map(|text| text.to_ascii_lowercase())
    }

    fn is_unfollowed(&self) -> bool {
        matches!(self.value("invalidated_by"), Some(DeValue::Array(list)) if list.is_empty())
    }

    fn invalidated_by(&mut self) -> Vec<Invalidation> {
        let texts: Option<Vec<&str>> = match self.value("invalidated_by") {
            None => return Vec::new(),
            Some(DeValue::String(text)) if text.eq_ignore_ascii_case("auto") => return Vec::new(),
            Some(DeValue::Array(list)) => list.iter().map(|item| item.get_ref().as_str()).collect(),
            Some(_) => None,
        };
        let Some(texts) = texts else {
            self.refuse(
                "invalidated_by",
                "it is not a list of tables",
                "write \"auto\"; or [\"products(id)\"] with a column for each {…} in `key`, in the same order, or [\"products\"]",
            );
            return Vec::new();
        };
        let mut tables = Vec::with_capacity(texts.len());
        for text in texts {
            match text.parse() {
                Ok(table) => tables.push(table),
                Err(error) => {
                    self.refuse("invalidated_by", format!("`{text}`: {error}"), InvalidationError::hint(&error))
                }
            }
        }
        tables
    }

    fn feed(&mut self) -> Option<Feed> {
        match self.word("feed")?.as_str() {
            "wal" => Some(Feed::Wal),
            "notify" => Some(Feed::Notify),
            "kafka" => Some(Feed::Kafka),
            other => {
                let problem = format!("`{other}` is not a change feed");
                self.refuse("feed", problem, "write \"wal\", \"notify\" or \"kafka\"");
                None
            }
        }
    }

    fn duration(&mut self, setting: &'static str) -> Option<Duration> {
        let text = self.text(setting)?;
        let length = duration::parse(&text);
        if length.is_none() {
            let problem = format!("`{text}` is not a length of time");
            self.refuse(setting, problem, "write numbers with units us, ms, s, m, h or d, such as \"10m\"");
        }
        length
    }

    fn required(&mut self, setting: &'static str) -> Option<Cow<'r, str>> {
        if self.value(setting).is_none() {
            self.refuse(setting, "it is missing", format!("every group needs {setting} = …"));
            return None;
        }
        self.text(setting)
    }

    fn text(&mut self, setting: &'static str) -> Option<Cow<'r, str>> {
        match self.value(setting)? {
            DeValue::String(text) => Some(Cow::Borrowed(text.as_ref())),
            _ => {
                self.refuse(setting, "it is not a text", "write it in quotes");
                None
            }
        }
    }

    fn value(&self, setting: &str) -> Option<&'r DeValue<'i>> {
        self.entry(setting).map(Spanned::get_ref)
    }

    fn entry(&self, setting: &str) -> Option<&'r Spanned<DeValue<'i>>> {
        self.table.iter().find(|(name, _)| name.get_ref() == setting).map(|(_, value)| value)
    }

    /// Adds an error at the value of `setting`, unless another check has added it already.
    fn refuse(&mut self, setting: &'static str, problem: impl Into<String>, hint: impl Into<String>) {
        let at = self.entry(setting).map_or(self.span.clone(), Spanned::span);
        let diagnostic = self.diagnostic_at(at, setting, problem, hint);
        if !self.diagnostics.contains(&diagnostic) {
            self.diagnostics.push(diagnostic);
        }
    }

    fn diagnostic_at(
        &self,
        at: Span,
        setting: &str,
        problem: impl Into<String>,
        hint: impl Into<String>,
    ) -> Diagnostic {
        let Some(name) = &self.name else {
            return self.lines.diagnostic(at, format!("group.{setting}"), problem, hint);
        };
        let diagnostic = self.lines.diagnostic(at, format!("group \"{name}\".{setting}"), problem, hint);
        diagnostic.about(GroupSubject::new(name, GroupKind::Written, setting))
    }

    fn places(&self) -> Places {
        let place = |setting: &&'static str| {
            let value = self.entry(setting)?;
            Some((*setting, self.lines.place_of(value.span().start)))
        };
        Places {
            file: self.lines.file().to_owned(),
            table: self.lines.place_of(self.span.start),
            settings: SETTINGS.iter().filter_map(place).collect(),
        }
    }
}
