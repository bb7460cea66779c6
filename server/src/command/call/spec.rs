//! A row of the command table ([`Spec`]): the facts about a command by which the server routes,
//! locks, loads, replicates and documents it.
//!
//! Names and numbers (arity, flags, key specifications, categories, tips) are those of Redis,
//! because clients depend on them. They are explained at
//! <https://redis.io/docs/latest/commands/command/>.

mod flags;
mod keys;

use forebay_resp::Args;
use forebay_store::Keyspace;
use smallvec::SmallVec;

use super::{Call, Flow};
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::writes::change::WriteSpec;

pub use flags::{Categories, Flags};
pub use keys::{Begin, Find, InvalidKeyCount, KeySpec, KeyUse};

/// When a missing key is loaded from the origin for this command.
#[derive(Clone, Copy)]
pub enum Load {
    /// Never, because the command does not use the current value, or reports on the cache itself.
    Never,
    /// After a run that has read a key and found nothing. That run is discarded, so the handler
    /// must not have changed anything.
    OnMiss,
    /// Before the command changes its only key, because the change builds on the current value. A
    /// handler that finds no value calls [`Keyspace::expect_known`] before it changes anything.
    /// That call ends the run if the key must be loaded first. The store's own update methods do
    /// the same. An existing value needs no such check, so it is looked up only once.
    Before,
    /// Like `Before` if the function returns true for the arguments, because they make the command
    /// depend on the current value (`SET … GET`). Otherwise like `Never`.
    BeforeWhen(fn(Args<'_>) -> bool),
    /// Before the command runs, because it has several keys, and may change one before it looks at
    /// another.
    AllBefore,
    /// Like `AllBefore` if the function returns true for the arguments. Otherwise like `Never`.
    AllBeforeWhen(fn(Args<'_>) -> bool),
}

/// The way in which the replies of several nodes are merged into one. It applies to a command that
/// is split among the owners of its keys, or that runs on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// Each reply is an array with one element per key. The result has them in the order of the
    /// keys.
    Elements,
    /// Each reply is a number. The result is their sum.
    Sum,
    /// Each reply is a number. The result is the lowest.
    Least,
    /// Each reply is the same status, such as OK.
    AllOk,
    /// Each reply is an array. The result has the elements of all arrays.
    Append,
    /// The nodes are asked one after the other, until a reply is not null.
    Any,
    /// A scan: each reply lists keys, and has the point where the node stopped.
    Scan,
}

/// The kind of handler that runs a command.
#[derive(Clone, Copy)]
pub enum Run {
    /// Receives a locked view of the keys that [`Spec::keys`] declares. With [`Flags::OTHER_KEYS`],
    /// the view has all keys.
    Keys(fn(&mut Call<'_>, &mut Keyspace<'_>) -> Result<(), CommandError>),
    /// Receives the session and the node. Takes the locks that it needs.
    Node(fn(&mut Call<'_>) -> Result<Flow, CommandError>),
    /// The command has no handler: only its subcommands can run.
    Subcommand,
}

/// The form in which a command's first argument has the script that it runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Code {
    Source,
    /// The SHA-1 of a cached script.
    Digest,
    /// The name of a function.
    Function,
}

/// The arguments of a command that a user's channel patterns must allow.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ChannelArguments {
    None,
    First,
    All,
    /// All arguments, which are patterns themselves.
    Patterns,
}

/// A command or subcommand.
#[derive(Clone, Copy)]
pub struct Spec {
    /// Lower case. For a subcommand, only its own word.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative number is a minimum.
    pub arity: i16,
    pub flags: Flags,
    pub categories: Categories,
    pub keys: &'static [KeySpec],
    pub channels: ChannelArguments,
    pub load: Load,
    /// Merges the replies if the request is split among the owners of its keys. `None` if it must
    /// run as a whole.
    pub split: Option<Merge>,
    /// Merges the replies of all nodes, if the command is about all keys. Each node runs the
    /// command on its own keys.
    pub everywhere: Option<Merge>,
    pub run: Run,
    pub subcommands: &'static [Spec],
    /// Hints for clients and proxies (`request_policy:…`, `nondeterministic_output` …).
    pub tips: &'static [&'static str],
    /// The Redis version in which the command appeared.
    pub since: &'static str,
    /// Redis' documentation group.
    pub group: &'static str,
    pub complexity: &'static str,
    pub summary: &'static str,
    /// The arguments in the notation of Redis' documentation
    /// (`key [EX seconds | PX milliseconds]`). `COMMAND DOCS` returns them as a tree.
    pub syntax: &'static str,
    /// The differences from Redis, for the manual. Empty if there are none.
    pub differs: &'static str,
    pub deprecated: Option<Deprecation>,
    /// Finds the arguments that are secret, and must not appear in a log.
    pub secrets: fn(Args<'_>) -> Positions,
    /// Returns how the command uses the key at an argument, if that depends on the arguments
    /// ([`KeyUse::VARIABLE_FLAGS`]).
    pub variable_use: fn(Args<'_>, usize) -> KeyUse,
    /// Finds the fields or members that the command sets regardless of their present values.
    pub sets: fn(Args<'_>) -> Positions,
    /// For a command on keys with [`Flags::BLOCKING`]: true if these arguments let the client wait.
    /// The handler itself never waits.
    pub waits: Option<fn(Args<'_>) -> bool>,
    /// The class and the name of the command's keyspace event, if they do not follow from its
    /// categories and its name.
    pub event: Option<(Classes, &'static str)>,
    /// For a command that runs a script: how the request names it.
    pub code: Option<Code>,
    /// The command's ACL categories for a user who may read all keys, if they differ. Such a user
    /// may run the command if its rules allow it by these categories or by the ordinary ones.
    pub reader_categories: Option<Categories>,
    /// For a command that Redis Cluster restricts: returns the error with which the cluster port
    /// refuses these arguments.
    pub refused_in_cluster: Option<fn(Args<'_>) -> Option<&'static str>>,
}

/// The version that deprecated a command, and the replacement.
#[derive(Debug, Clone, Copy)]
pub struct Deprecation {
    pub since: &'static str,
    pub replaced_by: &'static str,
}

/// The default of [`Spec::variable_use`]: the command may read and change its keys.
fn read_and_write(_: Args<'_>, _: usize) -> KeyUse {
    KeyUse::RW | KeyUse::ACCESS | KeyUse::UPDATE
}

/// The default of [`Spec::secrets`] and [`Spec::sets`].
fn no_arguments(_: Args<'_>) -> Positions {
    Positions::new()
}

/// Indexes of arguments, such as the keys of a command, or its secrets. Up to 16 of them need no
/// allocation.
pub type Positions = SmallVec<u32, 16>;

impl Spec {
    pub fn for_origin(&self) -> WriteSpec {
        let has = |flag| self.flags.contains(flag);
        WriteSpec { removes_row: has(Flags::REMOVES_ROW), only_named: has(Flags::ONLY_NAMED), sets: self.sets }
    }

    /// A row with the fields that every command has. The methods below set the others.
    pub const fn new(name: &'static str, arity: i16, flags: Flags, categories: Categories) -> Spec {
        Spec {
            name,
            arity,
            flags,
            categories,
            keys: &[],
            channels: ChannelArguments::None,
            load: Load::Never,
            split: None,
            everywhere: None,
            run: Run::Subcommand,
            subcommands: &[],
            tips: &[],
            since: "1.0.0",
            group: "generic",
            complexity: "",
            summary: "",
            syntax: "",
            differs: "",
            deprecated: None,
            secrets: no_arguments,
            sets: no_arguments,
            waits: None,
            event: None,
            code: None,
            reader_categories: None,
            refused_in_cluster: None,
            variable_use: read_and_write,
        }
    }

    pub const fn keys(mut self, keys: &'static [KeySpec]) -> Spec {
        self.keys = keys;
        self
    }

    pub const fn channels(mut self, channels: ChannelArguments) -> Spec {
        self.channels = channels;
        self
    }

    pub const fn load(mut self, load: Load) -> Spec {
        self.load = load;
        self
    }

    /// Allows splitting the request among the owners of its keys. Each owner runs the command on
    /// its own keys.
    pub const fn split(mut self, merge: Merge) -> Spec {
        self.split = Some(merge);
        self
    }

    /// Makes every node run the command, because it is about all keys.
    pub const fn everywhere(mut self, merge: Merge) -> Spec {
        self.everywhere = Some(merge);
        self
    }

    /// Runs the handler on the locked keys.
    pub const fn on_keys(mut self, run: fn(&mut Call<'_>, &mut Keyspace<'_>) -> Result<(), CommandError>) -> Spec {
        self.run = Run::Keys(run);
        self
    }

    /// Runs the handler on the session and the node.
    pub const fn on_node(mut self, run: fn(&mut Call<'_>) -> Result<Flow, CommandError>) -> Spec {
        self.run = Run::Node(run);
        self
    }

    pub const fn subcommands(mut self, subcommands: &'static [Spec]) -> Spec {
        self.subcommands = subcommands;
        self
    }

    pub const fn tips(mut self, tips: &'static [&'static str]) -> Spec {
        self.tips = tips;
        self
    }

    /// Marks the command as deprecated.
    pub const fn deprecated(mut self, since: &'static str, replaced_by: &'static str) -> Spec {
        self.deprecated = Some(Deprecation { since, replaced_by });
        self
    }

    /// True if the command changes whole databases, as FLUSHALL does.
    pub fn replaces_databases(&self) -> bool {
        self.flags.contains(Flags::WRITE)
            && self.keys.is_empty()
            && self.acl_categories().contains(Categories::DANGEROUS)
    }

    /// Sets the function that finds secret arguments.
    pub const fn secrets(mut self, secrets: fn(Args<'_>) -> Positions) -> Spec {
        self.secrets = secrets;
        self
    }

    /// Sets the function that returns how the keys are used.
    pub const fn variable_use(mut self, variable_use: fn(Args<'_>, usize) -> KeyUse) -> Spec {
        self.variable_use = variable_use;
        self
    }

    /// Sets the function that finds the fields or members that the command sets.
    pub const fn sets(mut self, sets: fn(Args<'_>) -> Positions) -> Spec {
        self.sets = sets;
        self
    }

    /// Sets the function that says whether a request waits.
    pub const fn waits(mut self, waits: fn(Args<'_>) -> bool) -> Spec {
        self.waits = Some(waits);
        self
    }

    /// True if the client's node must turn this request on keys into attempts.
    #[inline]
    pub fn is_waiting(&self, args: Args<'_>) -> bool {
        self.flags.contains(Flags::BLOCKING) && self.waits.is_some_and(|waits| waits(args))
    }

    /// Sets the keyspace event.
    pub const fn event(mut self, class: Classes, name: &'static str) -> Spec {
        self.event = Some((class, name));
        self
    }

    /// Marks the command as one that runs a script.
    pub const fn code(mut self, code: Code) -> Spec {
        self.code = Some(code);
        self
    }

    /// True if a script may call the command.
    pub fn runs_in_scripts(&self) -> bool {
        let can_nest = match self.run {
            Run::Keys(_) => !self.flags.intersects(Flags::ADMIN | Flags::INVALIDATES),
            _ if self.flags.contains(Flags::BLOCKING) => !self.keys.is_empty(),
            _ => self.flags.intersects(Flags::IN_SCRIPTS | Flags::BORROWS_LOCKS),
        };
        can_nest && !self.flags.contains(Flags::NOSCRIPT)
    }

    /// The flags that clients see. The engine treats a script as a write, but Redis does not list
    /// it as one.
    pub fn public_flags(&self) -> Flags {
        if self.code.is_some() { self.flags - Flags::WRITE } else { self.flags }
    }

    /// False if the key belongs to a learned query, and the command does not.
    #[inline]
    pub fn may_use(&self, key: &[u8]) -> bool {
        !forebay_origin::is_query_key(key) || self.flags.contains(Flags::OF_QUERIES)
    }

    /// True if a missing key is loaded for this request.
    #[inline]
    pub fn loads(&self, args: Args<'_>) -> bool {
        match self.load {
            Load::Never => false,
            Load::OnMiss | Load::Before | Load::AllBefore => true,
            Load::BeforeWhen(depends) | Load::AllBeforeWhen(depends) => depends(args),
        }
    }

    /// The lowest number of keys that a request may announce.
    #[inline]
    pub fn least_keys(&self) -> usize {
        usize::from(!self.flags.contains(Flags::NO_MANDATORY_KEYS))
    }

    /// Sets [`Spec::reader_categories`].
    pub const fn for_readers(mut self, categories: Categories) -> Spec {
        self.reader_categories = Some(categories);
        self
    }

    /// Sets the function that finds the error at the cluster port.
    pub const fn refused_in_cluster(mut self, error: fn(Args<'_>) -> Option<&'static str>) -> Spec {
        self.refused_in_cluster = Some(error);
        self
    }

    /// Sets the documentation: group, first version, complexity, summary, and the syntax of the
    /// arguments.
    pub const fn docs(
        mut self,
        group: &'static str,
        since: &'static str,
        complexity: &'static str,
        summary: &'static str,
        syntax: &'static str,
    ) -> Spec {
        self.group = group;
        self.since = since;
        self.complexity = complexity;
        self.summary = summary;
        self.syntax = syntax;
        self
    }

    /// Sets the differences from Redis, in whole sentences. They may use Markdown.
    pub const fn differs(mut self, differs: &'static str) -> Spec {
        self.differs = differs;
        self
    }

    /// True if the command accepts `count` arguments, including its name.
    #[inline]
    pub fn accepts(&self, count: usize) -> bool {
        match self.arity {
            exact @ 0.. => count == exact as usize,
            least => count >= usize::from(least.unsigned_abs()),
        }
    }

    /// The positions of the keys in `args`.
    ///
    /// # Errors
    /// When the argument with the number of keys is invalid.
    #[inline]
    pub fn key_positions(&self, args: Args<'_>) -> Result<Positions, InvalidKeyCount> {
        let mut positions = Positions::new();
        for spec in self.keys {
            if !spec.uses.contains(KeyUse::NOT_KEY) {
                spec.collect(args, self.least_keys(), &mut positions)?;
            }
        }
        Ok(positions)
    }

    /// True if there is exactly one key, right after the name.
    pub fn has_one_key(&self) -> bool {
        let [KeySpec { uses, begin: Begin::Index(1), find: Find::Range { last: 0, .. }, .. }] = self.keys else {
            return false;
        };
        !uses.contains(KeyUse::NOT_KEY) && self.arity.unsigned_abs() >= 2
    }

    /// True if a replica with the owner's entries gives the owner's reply. A command with several
    /// keys must work across owners, too, or else its errors would depend on the leases.
    pub fn reads_replicas(&self) -> bool {
        let needs_owner = Flags::OTHER_KEYS | Flags::MAY_REPLICATE | Flags::AT_OWNER;
        let is_for_clients = !self.flags.contains(Flags::INTERNAL) || self.flags.contains(Flags::OF_QUERIES);
        self.flags.contains(Flags::READONLY)
            && is_for_clients
            && !self.flags.intersects(needs_owner)
            && (self.has_one_key() || self.split.is_some())
            && !self.tips.contains(&"nondeterministic_output")
    }

    /// How the command uses the key at argument `at`, which `keys` has found.
    #[inline]
    pub fn use_of(&self, keys: &KeySpec, args: Args<'_>, at: usize) -> KeyUse {
        if keys.uses.contains(KeyUse::VARIABLE_FLAGS) { (self.variable_use)(args, at) } else { keys.uses }
    }

    /// The keys in `args`, each with the command's use of it.
    ///
    /// # Errors
    /// As for [`Spec::key_positions`].
    pub fn key_uses(&self, args: Args<'_>) -> Result<Vec<(usize, KeyUse)>, InvalidKeyCount> {
        let mut found = Vec::new();
        for spec in self.keys.iter().filter(|spec| !spec.uses.contains(KeyUse::NOT_KEY)) {
            let mut positions = Positions::new();
            spec.collect(args, self.least_keys(), &mut positions)?;
            found.extend(positions.into_iter().map(|at| (at as usize, self.use_of(spec, args, at as usize))));
        }
        Ok(found)
    }

    /// True for scripts and for the internal commands of transactions, which run other commands.
    /// The only internal commands that write for a client themselves are those that wait.
    pub fn is_wrapper(&self) -> bool {
        self.flags.contains(Flags::INTERNAL) && !self.flags.contains(Flags::BLOCKING) || self.code.is_some()
    }

    /// The first key, the last key and the step, which `COMMAND` returns for clients that do not
    /// know key specifications. Series of keys at variable positions are left out, and adjacent
    /// series are joined. The result is three zeros unless exactly one range remains.
    pub fn legacy_range(&self) -> (i64, i64, i64) {
        let mut ranges = self.keys.iter().filter_map(KeySpec::legacy_range);
        let whole = ranges.next().unwrap_or((0, 0, 0));
        let joined = ranges.try_fold(whole, |before, next| match (before, next) {
            ((first, last, 1), (behind, end, 1)) if last + 1 == behind => Some((first, end, 1)),
            _ => None,
        });
        joined.unwrap_or((0, 0, 0))
    }

    /// All ACL categories: the categories of the row, and the categories that follow from its
    /// flags.
    pub fn acl_categories(&self) -> Categories {
        let mut all = self.categories;
        all.set(Categories::WRITE, self.public_flags().contains(Flags::WRITE));
        let is_special = self.categories.intersects(Categories::SCRIPTING | Categories::ADMIN);
        all.set(Categories::READ, self.flags.contains(Flags::READONLY) && !is_special);
        if self.flags.contains(Flags::ADMIN) {
            all |= Categories::ADMIN | Categories::DANGEROUS;
        }
        if self.flags.contains(Flags::PUBSUB) {
            all |= Categories::PUBSUB;
        }
        if self.flags.contains(Flags::BLOCKING) {
            all |= Categories::BLOCKING;
        }
        let fast = self.flags.contains(Flags::FAST);
        all | if fast { Categories::FAST } else { Categories::SLOW }
    }

    /// All ACL categories for a user who may read all keys.
    pub fn acl_categories_for_readers(&self) -> Categories {
        self.reader_categories.unwrap_or_else(|| self.acl_categories())
    }

    /// The categories that can allow the command to some user, as `ACL CAT` and `COMMAND` list them.
    pub fn listed_categories(&self) -> Categories {
        self.acl_categories() | self.acl_categories_for_readers()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Range = (i64, i64, i64);

    /// From `COMMAND INFO` of redis-server 7.0.15.
    const RANGES: &[(&[KeySpec], Range)] = &[
        (&[], (0, 0, 0)),
        (&[KeySpec::one(KeyUse::RO)], (1, 1, 1)),
        (&[KeySpec::range(KeyUse::OW, 1, -1, 2)], (1, -1, 2)),
        (&[KeySpec::at(KeyUse::RW, 1), KeySpec::at(KeyUse::OW, 2)], (1, 2, 1)),
        (&[KeySpec::at(KeyUse::OW, 2), KeySpec::range(KeyUse::RO, 3, -1, 1)], (2, -1, 1)),
        (&[KeySpec::at(KeyUse::RW, 1), KeySpec::at(KeyUse::OW, 3)], (0, 0, 0)),
        (&[KeySpec::counted(KeyUse::RO, 1)], (0, 0, 0)),
        (&[KeySpec::at(KeyUse::OW, 1), KeySpec::counted(KeyUse::RO, 2)], (1, 1, 1)),
    ];

    #[test]
    fn adjacent_series_of_keys_are_joined() {
        for (keys, range) in RANGES {
            let spec = Spec { keys, ..Spec::new("command", 1, Flags::empty(), Categories::empty()) };
            assert_eq!(spec.legacy_range(), *range, "{keys:?}");
        }
    }
}
