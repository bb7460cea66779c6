//! Reads the rules of `ACL SETUSER`, and writes a user as such rules.

use super::commands;
use crate::redis::users::user::{DEFAULT, KeyAccess, PasswordHash, Passwords, Selector, User, hash};

/// The longest name of a user in bytes. A forwarded request has its length in one byte.
const MAX_NAME: usize = u8::MAX as usize;

/// A login compares each password of the user.
const MAX_PASSWORDS: usize = 16;

/// A request may have to try each pattern of each selector.
const MAX_SELECTORS: usize = 32;
const MAX_RULES: usize = 1024;

/// The facts on which the meaning of a rule depends.
#[derive(Default)]
pub(crate) struct RuleContext {
    /// `acl-pubsub-default allchannels`.
    pub has_all_channels: bool,
    /// The hashes of this process' `requirepass`.
    pub requirepass: Vec<PasswordHash>,
    /// True for agreed rules, which may name commands of a later release.
    pub is_agreed: bool,
}

/// The reason why a rule is refused. Most texts are those of Redis.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RuleError {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    Unknown,
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
    #[error(
        "Adding a pattern after the * pattern (or the 'all{0}' flag) is not valid and does not have any effect. Try \
         'reset{0}' to start with an empty list of {1}"
    )]
    AfterAll(&'static str, &'static str),
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error("The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters")]
    Hash,
    #[error("A user may have at most {0} {1}")]
    TooMany(usize, &'static str),
}

impl RuleContext {
    pub(super) fn new_user(&self, name: String, created: u64) -> User {
        User { selectors: vec![self.new_selector()], ..User::new(name, created) }
    }

    fn new_selector(&self) -> Selector {
        Selector { has_all_channels: self.has_all_channels, ..Selector::default() }
    }

    /// Applies one rule. After an error, the user must be discarded.
    pub(super) fn apply(&self, user: &mut User, rule: &[u8]) -> Result<(), RuleError> {
        match &rule.to_ascii_lowercase()[..] {
            b"" => {}
            b"on" => user.is_enabled = true,
            b"off" => user.is_enabled = false,
            b"sanitize-payload" => user.skips_sanitizing = false,
            b"skip-sanitize-payload" => user.skips_sanitizing = true,
            b"nopass" => user.passwords = Passwords { any: true, ..Passwords::default() },
            b"resetpass" => user.passwords = Passwords::default(),
            b"requirepass" if user.name == DEFAULT => {
                (user.passwords.any, user.passwords.has_requirepass) = (false, true);
            }
            b"clearselectors" => user.selectors.truncate(1),
            b"reset" => *user = self.new_user(user.name.clone(), user.created),
            _ => match rule {
                [b'>', password @ ..] => add_password(&mut user.passwords, hash(password))?,
                [b'#', digits @ ..] => add_password(&mut user.passwords, parse_hash(digits)?)?,
                [b'<', password @ ..] => self.remove_password(&mut user.passwords, hash(password))?,
                [b'!', digits @ ..] => self.remove_password(&mut user.passwords, parse_hash(digits)?)?,
                [b'(', rules @ .., b')'] => self.add_selector(user, rules)?,
                _ => self.apply_to_selector(&mut user.selectors[0], rule)?,
            },
        }
        Ok(())
    }

    fn remove_password(&self, passwords: &mut Passwords, removed: PasswordHash) -> Result<(), RuleError> {
        if passwords.has_requirepass && self.requirepass.contains(&removed) {
            passwords.has_requirepass = false;
            self.requirepass.iter().try_for_each(|own| add_password(passwords, *own))?;
        }
        let at = passwords.hashes.iter().position(|own| *own == removed).ok_or(RuleError::NoSuchPassword)?;
        passwords.hashes.remove(at);
        // Removing the last password must lock the user, and not open it.
        passwords.has_requirepass &= !passwords.hashes.is_empty() || !self.requirepass.is_empty();
        Ok(())
    }

    fn add_selector(&self, user: &mut User, rules: &[u8]) -> Result<(), RuleError> {
        let mut selector = self.new_selector();
        words(rules).try_for_each(|rule| self.apply_to_selector(&mut selector, rule))?;
        user.selectors.push(selector);
        limit(user.selectors.len() - 1, MAX_SELECTORS, "selectors")
    }

    fn apply_to_selector(&self, selector: &mut Selector, rule: &[u8]) -> Result<(), RuleError> {
        if rule.iter().any(is_separator) {
            return Err(RuleError::Syntax);
        }
        match &rule.to_ascii_lowercase()[..] {
            b"allkeys" | b"~*" => (selector.has_all_keys, selector.keys) = (true, Vec::new()),
            b"resetkeys" => (selector.has_all_keys, selector.keys) = (false, Vec::new()),
            b"allchannels" | b"&*" => (selector.has_all_channels, selector.channels) = (true, Vec::new()),
            b"resetchannels" => (selector.has_all_channels, selector.channels) = (false, Vec::new()),
            // Valkey 9.1 writes this for a user of all databases, which every user is here.
            b"alldbs" => {}
            b"allcommands" => commands::apply(&mut selector.commands, "+@all", false)?,
            b"nocommands" => commands::apply(&mut selector.commands, "-@all", false)?,
            [b'~' | b'%', ..] => add_key_pattern(selector, rule)?,
            [b'&', ..] => add_channel_pattern(selector, &rule[1..])?,
            lower @ [b'+' | b'-', ..] => {
                let rule = str::from_utf8(lower).map_err(|_| RuleError::Unknown)?;
                commands::apply(&mut selector.commands, rule, self.is_agreed)?;
            }
            _ => return Err(RuleError::Syntax),
        }
        let count = selector.keys.len() + selector.channels.len() + selector.commands.rules.len();
        limit(count, MAX_RULES, "rules in a selector")
    }
}

/// Checks the name of a new user.
pub(super) fn parse_name(name: &[u8]) -> Result<String, String> {
    match str::from_utf8(name) {
        _ if name.iter().any(is_separator) => Err("Usernames can't contain spaces or null characters".to_owned()),
        Ok(name) if (1..=MAX_NAME).contains(&name.len()) => Ok(name.to_owned()),
        _ => Err(format!("Usernames must have 1 to {MAX_NAME} bytes of UTF-8")),
    }
}

/// Joins the words of each selector into one rule. The error is the first word of a selector
/// without an end.
pub(super) fn join_selectors<'w>(words: impl IntoIterator<Item = &'w [u8]>) -> Result<Vec<Vec<u8>>, &'w [u8]> {
    let (mut words, mut rules) = (words.into_iter(), Vec::new());
    while let Some(first) = words.next() {
        let mut rule = first.to_vec();
        while first.starts_with(b"(") && !rule.ends_with(b")") {
            rule.push(b' ');
            rule.extend_from_slice(words.next().ok_or(first)?);
        }
        rules.push(rule);
    }
    Ok(rules)
}

pub(super) fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}

pub(super) fn is_about_passwords(rule: &[u8]) -> bool {
    let word = rule.to_ascii_lowercase();
    matches!(&word[..], b"nopass" | b"resetpass" | b"requirepass" | b"reset" | [b'>' | b'<' | b'#' | b'!', ..])
}

/// The rules that give a new user the state of `user`, with these passwords.
pub(super) fn of_user(user: &User, passwords: &Passwords) -> Vec<Vec<u8>> {
    let flags = flags(user, passwords).into_iter().map(Vec::from);
    let hashes = passwords.hashes.iter().map(|hash| format!("#{}", hexadecimal(hash)).into_bytes());
    let in_brackets = |selector| [&b"("[..], &of_selector(selector).join(&b' '), b")"].concat();
    let selectors = user.selectors[1..].iter().map(in_brackets);
    flags.chain(hashes).chain(of_selector(&user.selectors[0])).chain(selectors).collect()
}

/// A line of `ACL LIST`, or of a file.
pub(super) fn line(user: &User, passwords: &Passwords) -> Vec<u8> {
    [b"user ", user.name.as_bytes(), b" ", &of_user(user, passwords).join(&b' ')].concat()
}

pub(super) fn flags(user: &User, passwords: &Passwords) -> Vec<&'static str> {
    let mut flags = vec![if user.is_enabled { "on" } else { "off" }];
    flags.extend(passwords.any.then_some("nopass"));
    flags.extend(passwords.has_requirepass.then_some("requirepass"));
    flags.push(if user.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" });
    flags
}

fn of_selector(selector: &Selector) -> Vec<Vec<u8>> {
    let reset = (!selector.has_all_channels).then(|| Vec::from("resetchannels"));
    [of_keys(selector), Vec::from_iter(reset), of_channels(selector), of_commands(selector)].concat()
}

pub(super) fn of_keys(selector: &Selector) -> Vec<Vec<u8>> {
    let prefix = |pattern: &[u8], access: KeyAccess| match access {
        KeyAccess::READ => "%R~",
        KeyAccess::WRITE => "%W~",
        // `~*` would allow no further pattern.
        _ if pattern == b"*" => "%RW~",
        _ => "~",
    };
    let patterns = selector.keys.iter().map(|(own, access)| [prefix(own, *access).as_bytes(), own].concat());
    selector.has_all_keys.then(|| Vec::from("~*")).into_iter().chain(patterns).collect()
}

pub(super) fn of_channels(selector: &Selector) -> Vec<Vec<u8>> {
    let patterns = selector.channels.iter().map(|pattern| [b"&", &pattern[..]].concat());
    selector.has_all_channels.then(|| Vec::from("&*")).into_iter().chain(patterns).collect()
}

pub(super) fn of_commands(selector: &Selector) -> Vec<Vec<u8>> {
    let first = if selector.commands.begins_with_all { "+@all" } else { "-@all" };
    std::iter::once(first).chain(selector.commands.rules.iter().map(String::as_str)).map(Vec::from).collect()
}

pub(crate) fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn parse_hash(digits: &[u8]) -> Result<PasswordHash, RuleError> {
    let value = |digit: &u8| b"0123456789abcdef".iter().position(|known| known == digit);
    let byte = |pair: &[u8]| Some(((value(&pair[0])? << 4) | value(pair.get(1)?)?) as u8);
    let bytes: Option<Vec<u8>> = digits.chunks(2).map(byte).collect();
    bytes.and_then(|bytes| bytes.try_into().ok()).ok_or(RuleError::Hash)
}

fn add_password(passwords: &mut Passwords, added: PasswordHash) -> Result<(), RuleError> {
    passwords.any = false;
    if !passwords.hashes.contains(&added) {
        passwords.hashes.push(added);
    }
    limit(passwords.hashes.len(), MAX_PASSWORDS, "passwords")
}

fn add_key_pattern(selector: &mut Selector, rule: &[u8]) -> Result<(), RuleError> {
    if selector.has_all_keys {
        return Err(RuleError::AfterAll("keys", "patterns"));
    }
    let tilde = rule.iter().position(|byte| *byte == b'~').ok_or(RuleError::Syntax)?;
    let access = match &rule[..tilde].to_ascii_uppercase()[..] {
        b"%R" => KeyAccess::READ,
        b"%W" => KeyAccess::WRITE,
        b"" | b"%RW" | b"%WR" => KeyAccess::all(),
        _ => return Err(RuleError::Syntax),
    };
    let pattern = &rule[tilde + 1..];
    match selector.keys.iter_mut().find(|(known, _)| known == pattern) {
        Some((_, known)) => *known |= access,
        None => selector.keys.push((pattern.to_vec(), access)),
    }
    Ok(())
}

fn add_channel_pattern(selector: &mut Selector, pattern: &[u8]) -> Result<(), RuleError> {
    if selector.has_all_channels {
        return Err(RuleError::AfterAll("channels", "channels"));
    }
    if !selector.channels.iter().any(|known| known == pattern) {
        selector.channels.push(pattern.to_vec());
    }
    Ok(())
}

fn limit(count: usize, most: usize, what: &'static str) -> Result<(), RuleError> {
    if count > most { Err(RuleError::TooMany(most, what)) } else { Ok(()) }
}

fn is_separator(byte: &u8) -> bool {
    matches!(byte, 0 | b'\t'..=b'\r' | b' ')
}

#[cfg(test)]
mod tests;
