//! Commands that read, set and remove whole strings.

pub(crate) mod bitfield;
pub(crate) mod bitmaps;
mod bits;
pub(crate) mod conditional;
pub(crate) mod lcs;
pub(crate) mod numbers;
mod packed_integer;
pub(crate) mod substrings;

use forebay_resp::{Args, Reply};
use forebay_store::{Expiry, Key, Keyspace, NotLoaded, Presence, StringRef, StringView, ValueRef, WrongType};

use super::argument::expire_options::{ExpireTime, Lifetime, TimeForm};
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Merge, Spec};

const READ_FAST: Flags = Flags::READONLY.union(Flags::FAST);
const WRITE_FAST: Flags = Flags::WRITE.union(Flags::FAST);
const GROW: Flags = Flags::WRITE.union(Flags::DENYOOM);
const GROW_FAST: Flags = GROW.union(Flags::FAST);

const READ: KeyUse = KeyUse::RO.union(KeyUse::ACCESS);
const REPLACE: KeyUse = KeyUse::RW.union(KeyUse::ACCESS).union(KeyUse::UPDATE);

pub(super) static TABLE: &[Spec] = &[
    Spec::new("get", 2, READ_FAST, Categories::STRING)
        .keys(&[KeySpec::one(READ)])
        .load(Load::OnMiss)
        .on_keys(get)
        .docs("string", "1.0.0", "O(1)", "Returns the string value of a key.", "key"),
    Spec::new("getdel", 2, WRITE_FAST, Categories::STRING)
        .keys(&[KeySpec::one(KeyUse::RW.union(KeyUse::ACCESS).union(KeyUse::DELETE))])
        .load(Load::OnMiss)
        .on_keys(getdel)
        .docs("string", "6.2.0", "O(1)", "Returns the string value of a key, and removes the key.", "key"),
    Spec::new("getex", -2, WRITE_FAST.union(Flags::CACHE_ONLY), Categories::STRING)
        .keys(&[KeySpec::one(REPLACE).noted("RW and UPDATE because it changes the TTL")])
        .load(Load::OnMiss)
        .event(Classes::GENERIC, "expire")
        .on_keys(getex)
        .docs(
            "string",
            "6.2.0",
            "O(1)",
            "Returns the string value of a key, and sets or removes its TTL.",
            "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]",
        ),
    Spec::new("getset", 3, GROW_FAST, Categories::STRING)
        .keys(&[KeySpec::one(REPLACE)])
        .load(Load::Before)
        .event(Classes::STRING, "set")
        .on_keys(getset)
        .deprecated("6.2.0", "`SET` with `GET`")
        .docs("string", "1.0.0", "O(1)", "Sets a key to a string, and returns the old value.", "key value"),
    Spec::new("mget", -2, READ_FAST, Categories::STRING)
        .keys(&[KeySpec::range(READ, 1, -1, 1)])
        .load(Load::OnMiss)
        .on_keys(mget)
        .split(Merge::Elements)
        .tips(&["request_policy:multi_shard"])
        .docs(
            "string",
            "1.0.0",
            "O(N), N being the number of keys",
            "Returns the string values of several keys.",
            "key [key ...]",
        ),
    Spec::new("mset", -3, GROW, Categories::STRING)
        .keys(&[KeySpec::range(KeyUse::OW.union(KeyUse::UPDATE), 1, -1, 2)])
        .event(Classes::STRING, "set")
        .on_keys(mset)
        .split(Merge::AllOk)
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .differs("In a cluster, each node sets its own keys. If one node fails, the others may have set theirs.")
        .docs(
            "string",
            "1.0.1",
            "O(N), N being the number of keys",
            "Sets several keys to strings.",
            "key value [key value ...]",
        ),
    Spec::new("msetnx", -3, GROW, Categories::STRING)
        .keys(&[KeySpec::range(KeyUse::OW.union(KeyUse::INSERT), 1, -1, 2)])
        .load(Load::AllBefore)
        .event(Classes::STRING, "set")
        .on_keys(msetnx)
        .tips(&["request_policy:multi_shard", "response_policy:agg_min"])
        .differs("Refused if a group [writes](writes.md) one of the keys to the SQL database.")
        .docs(
            "string",
            "1.0.1",
            "O(N), N being the number of keys",
            "Sets several keys to strings if none of them exists.",
            "key value [key value ...]",
        ),
    Spec::new("psetex", 4, GROW, Categories::STRING)
        .keys(&[KeySpec::one(KeyUse::OW.union(KeyUse::UPDATE))])
        .on_keys(psetex)
        .deprecated("2.6.12", "`SET` with `PX`")
        .docs(
            "string",
            "2.6.0",
            "O(1)",
            "Sets a key to a string that expires after some milliseconds.",
            "key milliseconds value",
        ),
    Spec::new("set", -3, GROW, Categories::STRING)
        .keys(&[KeySpec::one(REPLACE.union(KeyUse::VARIABLE_FLAGS))
            .noted("RW and ACCESS due to the optional `GET` argument")])
        .variable_use(use_of_set)
        .load(Load::BeforeWhen(set_needs_current_value))
        .on_keys(set)
        .differs("`IFEQ` is from Valkey 8.1. It sets the key only if its present value equals `expected`.")
        .docs(
            "string",
            "1.0.0",
            "O(1)",
            "Sets a key to a string. The old value may have any type.",
            "key value [NX | XX | IFEQ expected] [GET] [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
             PXAT unix-time-milliseconds | KEEPTTL]",
        ),
    Spec::new("setex", 4, GROW, Categories::STRING)
        .keys(&[KeySpec::one(KeyUse::OW.union(KeyUse::UPDATE))])
        .on_keys(setex)
        .deprecated("2.6.12", "`SET` with `EX`")
        .docs(
            "string",
            "2.0.0",
            "O(1)",
            "Sets a key to a string that expires after some seconds.",
            "key seconds value",
        ),
    Spec::new("setnx", 3, GROW_FAST, Categories::STRING)
        .keys(&[KeySpec::one(KeyUse::OW.union(KeyUse::INSERT))])
        .load(Load::Before)
        .event(Classes::STRING, "set")
        .on_keys(setnx)
        .deprecated("2.6.12", "`SET` with `NX`")
        .docs("string", "1.0.0", "O(1)", "Sets a key to a string if it does not exist.", "key value"),
];

/// SET reveals the old value only with the options `GET` and `IFEQ`.
fn use_of_set(args: Args<'_>, _: usize) -> KeyUse {
    if args.iter().skip(3).any(|word| word.eq_ignore_ascii_case(b"get") || word.eq_ignore_ascii_case(b"ifeq")) {
        REPLACE
    } else {
        KeyUse::OW | KeyUse::UPDATE
    }
}

fn get(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    write_string_or_null(call.reply, keyspace.read_string(&call.keys[0])?);
    Ok(())
}

fn mget(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    call.reply.array(call.keys.len());
    for key in call.keys {
        write_string_or_null(call.reply, keyspace.read_string(key).unwrap_or(None));
    }
    Ok(())
}

fn getset(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let key = &call.keys[0];
    write_current(call, keyspace, key)?;
    call.set_string(keyspace, key, 2, Expiry::None);
    Ok(())
}

fn getdel(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let key = &call.keys[0];
    match keyspace.read_string(key)? {
        None => call.reply.null(),
        Some(value) => {
            write_string(call.reply, value);
            keyspace.remove(key);
        }
    }
    Ok(())
}

fn getex(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let lifetime = getex_lifetime(call.args)?;
    let key = &call.keys[0];
    let Some(value) = keyspace.read_string(key)? else {
        call.reply.null();
        return Ok(());
    };
    write_string(call.reply, value);
    match lifetime {
        Lifetime::Unspecified | Lifetime::Keep => {}
        Lifetime::Persist => remove_deadline(call, keyspace, key),
        Lifetime::Until(time) => {
            let deadline = time.deadline(call.now, call.command.full_name)?;
            set_deadline(keyspace, key, time, deadline);
        }
    }
    Ok(())
}

fn getex_lifetime(args: Args<'_>) -> Result<Lifetime<'_>, CommandError> {
    let mut lifetime = Lifetime::Unspecified;
    let mut at = 2;
    while let Some(word) = args.get(at) {
        let (added, taken) = lifetime.with_option(word, args.get(at + 1)).ok_or(CommandError::Syntax)?;
        if added == Lifetime::Keep {
            return Err(CommandError::Syntax);
        }
        lifetime = added;
        at += taken;
    }
    Ok(lifetime)
}

fn remove_deadline(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, key: &Key<'_>) {
    if keyspace.deadline(key).flatten().is_some() {
        keyspace.set_deadline(key, None);
        call.notify(keyspace, Classes::GENERIC, "persist", key);
    }
}

/// A deadline that was given as a Unix time may have passed. Then the key is removed at once.
fn set_deadline(keyspace: &mut Keyspace<'_>, key: &Key<'_>, time: ExpireTime<'_>, deadline: i64) {
    if !time.is_relative() && deadline <= keyspace.now() {
        keyspace.remove(key);
    } else {
        keyspace.set_deadline(key, Some(deadline));
    }
}

/// The options of SET.
struct SetOptions<'c> {
    condition: Option<Condition<'c>>,
    /// `GET`: the reply is the old value.
    get: bool,
    lifetime: Lifetime<'c>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition<'c> {
    Missing,
    Present,
    Equal(&'c [u8]),
}

impl<'c> SetOptions<'c> {
    /// Reads the options from argument `at` on.
    #[inline]
    fn parse(args: Args<'c>, mut at: usize) -> Result<SetOptions<'c>, CommandError> {
        let mut options = SetOptions { condition: None, get: false, lifetime: Lifetime::Unspecified };
        while let Some(word) = args.get(at) {
            at += options.add(word, args.get(at + 1)).ok_or(CommandError::Syntax)?;
        }
        Ok(options)
    }

    #[inline]
    fn expiry(&self, call: &Call<'_>) -> Result<Expiry, CommandError> {
        Ok(match self.lifetime {
            Lifetime::Keep => Expiry::Keep,
            Lifetime::Until(time) => Expiry::At(time.deadline(call.now, call.command.full_name)?),
            Lifetime::Unspecified | Lifetime::Persist => Expiry::None,
        })
    }

    /// Adds an option, and returns the number of arguments that it takes. `None` if there is no
    /// such option, or if it contradicts an earlier one.
    fn add(&mut self, word: &[u8], next: Option<&'c [u8]>) -> Option<usize> {
        if word.eq_ignore_ascii_case(b"GET") {
            self.get = true;
            return Some(1);
        }
        if let Some(condition) = Condition::named(word) {
            let contradicts = self.condition.is_some_and(|earlier| earlier != condition);
            self.condition = Some(condition);
            return (!contradicts).then_some(1);
        }
        if word.eq_ignore_ascii_case(b"IFEQ") {
            return self.condition.replace(Condition::Equal(next?)).is_none().then_some(2);
        }
        let (lifetime, taken) = self.lifetime.with_option(word, next)?;
        self.lifetime = lifetime;
        (lifetime != Lifetime::Persist).then_some(taken)
    }
}

impl Condition<'_> {
    fn named(word: &[u8]) -> Option<Self> {
        match word {
            word if word.eq_ignore_ascii_case(b"NX") => Some(Condition::Missing),
            word if word.eq_ignore_ascii_case(b"XX") => Some(Condition::Present),
            _ => None,
        }
    }

    fn holds(self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Result<bool, CommandError> {
        match self {
            Condition::Missing => Ok(!is_known_to_exist(keyspace, key)?),
            Condition::Present => Ok(is_known_to_exist(keyspace, key)?),
            Condition::Equal(expected) => match current(keyspace, key)? {
                Some(value) => Ok(value.len() == expected.len() && value.as_bytes(&mut Vec::new()) == expected),
                None => Ok(keyspace.expect_known(key).map(|()| false)?),
            },
        }
    }
}

fn set_needs_current_value(args: Args<'_>) -> bool {
    need_current_value(args.skip(3))
}

/// True if an option of SET depends on the current value. The argument of an option such as `EX` is
/// compared, too, but a number never equals one of `WORDS`.
#[inline]
fn need_current_value(options: Args<'_>) -> bool {
    const WORDS: [&[u8]; 5] = [b"NX", b"XX", b"GET", b"KEEPTTL", b"IFEQ"];
    options.iter().any(|arg| WORDS.iter().any(|word| arg.eq_ignore_ascii_case(word)))
}

fn set(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let options = SetOptions::parse(call.args, 3)?;
    let key = &call.keys[0];
    let expiry = options.expiry(call)?;
    if options.get {
        write_current(call, keyspace, key)?;
    }
    let sets = match options.condition {
        Some(condition) => condition.holds(keyspace, key)?,
        None if expiry == Expiry::Keep => keyspace.expect_known(key).map(|()| true)?,
        None => true,
    };
    if sets {
        call.set_string(keyspace, key, 2, expiry);
        if matches!(expiry, Expiry::At(_)) {
            notify_with_deadline(call, keyspace, key);
        }
    }
    match (options.get, sets) {
        (true, _) => {}
        (false, true) => call.reply.ok(),
        (false, false) => call.reply.null(),
    }
    Ok(())
}

fn setnx(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let key = &call.keys[0];
    let sets = !is_known_to_exist(keyspace, key)?;
    if sets {
        call.set_string(keyspace, key, 2, Expiry::None);
    }
    call.reply.integer(i64::from(sets));
    Ok(())
}

fn setex(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    set_with_deadline(call, keyspace, TimeForm::SECONDS)
}

fn psetex(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    set_with_deadline(call, keyspace, TimeForm::MILLISECONDS)
}

fn set_with_deadline(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, form: TimeForm) -> Result<(), CommandError> {
    let time = ExpireTime { form, amount: call.arg(2) };
    let deadline = time.deadline(call.now, call.command.full_name)?;
    call.set_string(keyspace, &call.keys[0], 3, Expiry::At(deadline));
    notify_with_deadline(call, keyspace, &call.keys[0]);
    call.reply.ok();
    Ok(())
}

#[inline]
fn notify_with_deadline(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, key: &Key<'_>) {
    call.notify(keyspace, Classes::STRING, "set", key);
    call.notify(keyspace, Classes::GENERIC, "expire", key);
}

fn mset(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    check_pairs(call)?;
    set_pairs(call, keyspace);
    call.reply.ok();
    Ok(())
}

fn msetnx(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    check_pairs(call)?;
    let sets = !call.keys.iter().any(|key| exists(keyspace, key));
    if sets {
        set_pairs(call, keyspace);
    }
    call.reply.integer(i64::from(sets));
    Ok(())
}

/// Checks that every key has a value. The arity alone would allow a last key without one.
fn check_pairs(call: &Call<'_>) -> Result<(), CommandError> {
    match call.args.len() % 2 {
        0 => Err(CommandError::Arity(call.command.full_name)),
        _ => Ok(()),
    }
}

fn set_pairs(call: &Call<'_>, keyspace: &mut Keyspace<'_>) {
    for (pair, key) in call.keys.iter().enumerate() {
        keyspace.set_string(key, call.arg(2 * pair + 2), Expiry::None);
    }
}

/// Replies with the present string, which the command may replace afterwards, or with null.
fn write_current(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Result<(), CommandError> {
    match keyspace.read_string(key)? {
        Some(value) => write_string(call.reply, value),
        None => {
            keyspace.expect_known(key)?;
            call.reply.null();
        }
    }
    Ok(())
}

/// Like [`exists`], for a change that depends on the result. Fails if the key must be loaded first.
fn is_known_to_exist(keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Result<bool, NotLoaded> {
    let exists = exists(keyspace, key);
    if !exists {
        keyspace.expect_known(key)?;
    }
    Ok(exists)
}

/// True if the key exists. This does not count as a use of the value.
fn exists(keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
    keyspace.presence(key) == Presence::Present
}

/// The string that a command is about to change. This does not count as a read. If there is no
/// string, the command has to call [`Keyspace::expect_known`], because the key may have to be
/// loaded.
pub(super) fn current<'k>(keyspace: &'k mut Keyspace<'_>, key: &Key<'_>) -> Result<Option<StringRef<'k>>, WrongType> {
    match keyspace.peek(key).map(|entry| entry.value()) {
        None => Ok(None),
        Some(ValueRef::String(value)) => Ok(Some(value)),
        Some(_) => Err(WrongType),
    }
}

#[inline]
fn write_string_or_null(reply: &mut Reply, value: Option<StringRef<'_>>) {
    match value {
        Some(value) => write_string(reply, value),
        None => reply.null(),
    }
}

/// Writes a value as a bulk string. A number is formatted directly into the reply. A large value is
/// not copied, because the reply can share its memory.
#[inline(always)]
fn write_string(reply: &mut Reply, value: StringRef<'_>) {
    match value.view() {
        StringView::Integer(number) => reply.bulk_integer(number),
        StringView::Bytes(bytes) => reply.bulk(bytes),
        StringView::Shared(bytes) => reply.bulk_shared(bytes),
        StringView::Unpacked(bytes) => reply.bulk_shared(bytes.into()),
    }
}
