//! One user: its passwords, and the selectors that allow commands on keys and channels.

use sha2::{Digest, Sha256};

use crate::base::glob;

/// The user of connections that have not named another.
pub const DEFAULT: &str = "default";

/// The SHA-256 of a password, as Redis stores it.
pub type PasswordHash = [u8; 32];

#[derive(Clone, PartialEq, Eq)]
pub struct User {
    pub name: String,
    /// The version of the users that has added this one.
    pub created: u64,
    pub is_enabled: bool,
    /// Redis' flag `skip-sanitize-payload`. It has no effect, because every payload is checked.
    pub skips_sanitizing: bool,
    pub passwords: Passwords,
    /// The user's own rules, and then its selectors. One of them must allow the whole request.
    pub selectors: Vec<Selector>,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Passwords {
    /// `nopass`: every password is right.
    pub any: bool,
    pub hashes: Vec<PasswordHash>,
    /// True if each process' `requirepass` counts, too. Only for the default user.
    pub has_requirepass: bool,
}

/// Commands, and the keys and channels that they may use.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Selector {
    pub commands: CommandRules,
    pub has_all_keys: bool,
    pub keys: Vec<(Vec<u8>, KeyAccess)>,
    pub has_all_channels: bool,
    pub channels: Vec<Vec<u8>>,
}

/// The rules about commands, and their result.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct CommandRules {
    /// True for `+@all`, and false for `-@all`.
    pub begins_with_all: bool,
    /// The later rules in lower case, each with its sign.
    pub rules: Vec<String>,
    /// By the id of a command. Empty without later rules.
    pub allowed: Vec<bool>,
    /// The same by the categories that commands have for a user who may read all keys.
    pub allowed_to_readers: Vec<bool>,
    /// Commands that are allowed only with this first argument, such as `+select|0`.
    pub first_arguments: Vec<(usize, String)>,
}

bitflags::bitflags! {
    /// The uses of a key that a pattern allows, or that a command needs.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct KeyAccess: u8 {
        const READ = 1;
        const WRITE = 2;
    }
}

impl User {
    /// A user that is disabled, and may do nothing.
    pub fn new(name: String, created: u64) -> User {
        let (passwords, selectors) = (Passwords::default(), vec![Selector::default()]);
        User { name, created, is_enabled: false, skips_sanitizing: false, passwords, selectors }
    }

    /// The default user before any rule.
    pub fn built_in() -> User {
        let commands = CommandRules { begins_with_all: true, ..CommandRules::default() };
        let all = Selector { commands, has_all_keys: true, has_all_channels: true, ..Selector::default() };
        let passwords = Passwords::of_requirepass();
        User { is_enabled: true, passwords, selectors: vec![all], ..User::new(DEFAULT.to_owned(), 0) }
    }

    pub fn is_unrestricted(&self) -> bool {
        self.selectors.iter().any(|own| own.has_all_keys && own.has_all_channels && own.commands.allow_all())
    }

    /// True if some selector may read every key.
    pub fn reads_all_keys(&self) -> bool {
        self.selectors.iter().any(Selector::reads_all_keys)
    }

    /// True if a subscription may stay.
    pub fn has_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.selectors.iter().any(|selector| selector.has_channel(name, is_pattern))
    }
}

impl Passwords {
    pub fn of_requirepass() -> Passwords {
        Passwords { has_requirepass: true, ..Passwords::default() }
    }

    /// The time of the comparison does not show how many bytes are right.
    pub(super) fn admit(&self, given: &PasswordHash) -> bool {
        let difference = |own: &PasswordHash| own.iter().zip(given).fold(0, |all, (own, given)| all | (own ^ given));
        self.any || self.hashes.iter().any(|own| difference(own) == 0)
    }

    /// True if these admit every password that `others` admit.
    pub(super) fn cover(&self, others: &Passwords) -> bool {
        self.any || !others.any && others.hashes.iter().all(|other| self.hashes.contains(other))
    }
}

impl Selector {
    pub fn has_key(&self, key: &[u8], needed: KeyAccess) -> bool {
        let allows = |(pattern, access): &(Vec<u8>, KeyAccess)| access.contains(needed) && glob::matches(pattern, key);
        self.has_all_keys || self.keys.iter().any(allows)
    }

    pub fn reads_all_keys(&self) -> bool {
        let is_all = |(pattern, access): &(Vec<u8>, KeyAccess)| pattern == b"*" && access.contains(KeyAccess::READ);
        self.has_all_keys || self.keys.iter().any(is_all)
    }

    /// True if the rules about commands allow the command with this id.
    pub fn has_command(&self, id: usize, first_argument: Option<&[u8]>) -> bool {
        self.commands.allow(id, first_argument)
            || self.commands.allowed_to_readers.get(id) == Some(&true) && self.reads_all_keys()
    }

    /// The pattern of a subscription must equal one of the selector's patterns.
    pub fn has_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let allows = |pattern: &Vec<u8>| if is_pattern { pattern == name } else { glob::matches(pattern, name) };
        self.has_all_channels || self.channels.iter().any(allows)
    }
}

impl CommandRules {
    fn allow(&self, id: usize, first_argument: Option<&[u8]>) -> bool {
        let is_listed = |first: &[u8]| {
            self.first_arguments.iter().any(|(of, own)| *of == id && own.as_bytes().eq_ignore_ascii_case(first))
        };
        self.allowed.get(id).copied().unwrap_or(self.begins_with_all) || first_argument.is_some_and(is_listed)
    }

    fn allow_all(&self) -> bool {
        self.begins_with_all && self.allowed.iter().all(|is_allowed| *is_allowed)
    }
}

pub fn hash(password: &[u8]) -> PasswordHash {
    Sha256::digest(password).into()
}
