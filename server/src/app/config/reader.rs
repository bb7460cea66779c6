//! Finds the value of a setting. A flag overrides the environment, the environment overrides the
//! file, the file overrides the preset, the preset overrides the default.

use std::cmp::Ordering;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use forebay_origin::{Diagnostic, Span, TextFileError, read_text_file, secret_lines};

use super::command_line::CommandLine;
use super::file::ConfigFile;
use super::setting::Setting;
use super::task::Task;
use crate::core::identity::Preset;

/// Looks up the value of an environment variable.
pub(super) type Environment<'e> = dyn Fn(&str) -> Option<OsString> + 'e;

/// Reads settings and collects their errors.
pub(super) struct SettingsReader<'r> {
    pub(super) command_line: &'r CommandLine,
    pub(super) environment: &'r Environment<'r>,
    pub(super) file: Option<ConfigFile>,
    pub(super) diagnostics: Vec<Diagnostic>,
    /// Warnings about variables that have no effect.
    pub(super) ignored: Vec<Diagnostic>,
    pub(super) preset: Preset,
}

/// Why a text is not a valid value of a setting.
pub(super) struct BadValue {
    pub(super) problem: String,
    pub(super) hint: String,
}

/// Where a value comes from.
#[derive(Clone)]
enum Source {
    Flag,
    Environment,
    File(Span),
    Default,
}

impl Source {
    fn priority(&self) -> u8 {
        match self {
            Source::Flag => 3,
            Source::Environment => 2,
            Source::File(_) => 1,
            Source::Default => 0,
        }
    }
}

impl BadValue {
    pub(super) fn new(problem: impl Into<String>, hint: impl Into<String>) -> BadValue {
        BadValue { problem: problem.into(), hint: hint.into() }
    }
}

impl SettingsReader<'_> {
    /// The value of a setting that has a default.
    ///
    /// # Panics
    /// When the default in the table of settings is not valid, which is a mistake in the table.
    pub(super) fn value<T>(&mut self, name: &str, parse: impl Fn(&str) -> Result<T, BadValue>) -> T {
        let setting = Setting::named(name);
        self.optional(name, &parse).unwrap_or_else(|| match parse(self.command_line.task.default_of(setting)) {
            Ok(value) => value,
            Err(bad_value) => panic!("the default of {name} is not valid: {}", bad_value.problem),
        })
    }

    /// The value of a setting, if a valid one is given.
    pub(super) fn optional<T>(&mut self, name: &str, parse: impl Fn(&str) -> Result<T, BadValue>) -> Option<T> {
        self.all(name, parse).pop()
    }

    /// Every valid value of a setting that may be given several times.
    pub(super) fn all<T>(&mut self, name: &str, parse: impl Fn(&str) -> Result<T, BadValue>) -> Vec<T> {
        let (setting, texts, sources) = self.given_or_read(Setting::named(name));
        let mut values = Vec::new();
        for (text, source) in texts.iter().zip(sources) {
            match parse(text) {
                Ok(value) => values.push(value),
                Err(bad_value) => self.diagnostic(setting, &source, bad_value),
            }
        }
        values
    }

    /// The path of a file that a setting names. A relative path in the configuration file is looked
    /// up in the working directory, and then beside the configuration file. So both files can be
    /// moved together.
    pub(super) fn file_path(&mut self, name: &str, config_file: Option<&PathBuf>) -> Option<PathBuf> {
        let path = self.optional(name, super::parse::path)?;
        let (_, sources) = self.given(Setting::named(name));
        let is_in_file = matches!(sources.last(), Some(Source::File(_)));
        let beside = config_file.filter(|_| is_in_file && !path.exists()).and_then(|file| file.parent());
        let beside = beside.map(|directory| directory.join(&path)).filter(|path| path.exists());
        Some(beside.unwrap_or(path))
    }

    pub(super) fn is_of_preset(&self, name: &str) -> bool {
        matches!(self.given(Setting::named(name)).1[..], [Source::Default])
    }

    /// Adds an error of a setting whose value is valid by itself, but does not fit the other
    /// settings.
    pub(super) fn refuse(&mut self, name: &str, bad_value: BadValue) {
        let setting = Setting::named(name);
        let (_, sources) = self.given(setting);
        let source = sources.into_iter().next_back().unwrap_or(Source::Default);
        self.diagnostic(setting, &source, bad_value);
    }

    /// As [`Self::given`], but reads a secret from its file if that is named at a source with a
    /// higher priority. Also returns the setting that was given.
    fn given_or_read(&mut self, setting: &'static Setting) -> (&'static Setting, Vec<String>, Vec<Source>) {
        let (texts, sources) = self.given(setting);
        let named = setting.file().and_then(|file| {
            let (mut paths, mut sources) = self.given(file);
            Some((file, paths.pop()?, sources.pop()?))
        });
        let Some((file, path, source)) = named else { return (setting, texts, sources) };
        let lines = match sources.last().map(|direct| direct.priority().cmp(&source.priority())) {
            Some(Ordering::Greater) => return (setting, texts, sources),
            // A container's start script may have read the file into the variable itself.
            Some(Ordering::Equal) if matches!(source, Source::Environment) => {
                let other =
                    || BadValue::new(format!("{} has another value", setting.variable()), "set only one of them");
                self.lines_of_secret(&path, setting)
                    .and_then(|lines| (lines == texts).then_some(lines).ok_or_else(other))
            }
            Some(Ordering::Equal) => {
                Err(BadValue::new(format!("{} is given, too", setting.flag()), "give only one of them"))
            }
            Some(Ordering::Less) | None => self.lines_of_secret(&path, setting),
        };
        let lines = lines.map_err(|bad_value| self.diagnostic(file, &source, bad_value)).unwrap_or_default();
        let sources = vec![source; lines.len()];
        (file, lines, sources)
    }

    /// The values of the setting, as text, from the source with the highest priority that has it.
    /// An empty variable counts as unset, because a compose file can only unset an inherited
    /// variable by making it empty.
    fn given(&self, setting: &Setting) -> (Vec<String>, Vec<Source>) {
        if !self.command_line.task.has(setting) {
            return Default::default();
        }
        let flags = self.command_line.values(setting);
        if !flags.is_empty() {
            let sources = vec![Source::Flag; flags.len()];
            return (flags, sources);
        }
        if let Some(text) = variable(self.environment, setting) {
            let texts: Vec<String> =
                if setting.repeats { text.split_whitespace().map(str::to_owned).collect() } else { vec![text] };
            let sources = vec![Source::Environment; texts.len()];
            return (texts, sources);
        }
        let values = self.file.iter().flat_map(|file| file.values(setting));
        let mut values = values.map(|value| (value.text.clone(), Source::File(value.span.clone()))).peekable();
        let of_preset = super::preset::value(self.preset, setting.name).filter(|_| values.peek().is_none());
        values.chain(of_preset.map(|text| (text.to_owned(), Source::Default))).unzip()
    }

    fn diagnostic(&mut self, setting: &Setting, source: &Source, bad_value: BadValue) {
        let BadValue { problem, hint } = bad_value;
        let diagnostic = match (source, &self.file) {
            (Source::File(span), Some(file)) => file.diagnostic(span, setting, problem, hint),
            (Source::Environment, _) => Diagnostic::unplaced(setting.variable(), problem, hint),
            (Source::Flag | Source::Default | Source::File(_), _) => {
                Diagnostic::unplaced(setting.flag(), problem, hint)
            }
        };
        if !self.diagnostics.contains(&diagnostic) {
            self.diagnostics.push(diagnostic);
        }
    }

    /// The values in the file of a secret. An empty file is refused, because a node would otherwise
    /// start without its password.
    fn lines_of_secret(&mut self, path: &str, secret: &Setting) -> Result<Vec<String>, BadValue> {
        let bad_value = |problem: &str, hint| BadValue::new(format!("{path} {problem}"), hint);
        let text = read_text_file(Path::new(path)).map_err(|error| match error {
            TextFileError::Io(error) => bad_value(&format!("cannot be read: {error}"), ""),
            TextFileError::Encoding(_) => bad_value("is not text", "save it in UTF-8"),
        })?;
        let lines: Vec<String> = secret_lines(&text).map(str::to_owned).collect();
        let is_trimmed = lines.iter().any(|value| text.lines().all(|line| line != value));
        if is_trimmed && matches!(self.command_line.task, Task::Check(_)) {
            let problem = format!("{path} has white space around its value, which is not part of the value");
            let hint = "remove it, and make sure that clients and other nodes use the value without it";
            self.ignored.push(Diagnostic::unplaced(format!("{}-file", secret.flag()), problem, hint));
        }
        match lines.len() {
            0 => Err(bad_value("is empty", "write the value into it")),
            2.. if !secret.repeats => Err(bad_value("has several lines", "write only the value into it")),
            _ => Ok(lines),
        }
    }
}

/// The value of a setting's environment variable. Bytes that are not UTF-8 become U+FFFD. Most
/// parsers refuse this character, but some accept it, such as those of passwords, URLs and paths.
pub(super) fn variable(environment: &Environment<'_>, setting: &Setting) -> Option<String> {
    let value = environment(&setting.variable())?;
    Some(value.to_string_lossy().into_owned()).filter(|text| !text.is_empty())
}
