//! Commands that set, remove and return the deadlines of hash fields, and HGETDEL.

use forebay_resp::{Args, Reply};
use forebay_store::{HashMut, Keyspace, LATEST_FIELD_DEADLINE, UnixMillis, parse_integer};
use smallvec::SmallVec;

use super::field_list::{FieldList, GetOptions, SetOptions, parse_conditions};
use super::replay::replicate_fields;
use super::{ADDED_TO, FAST_READ, FAST_WRITE, PER_FIELD, READ_OUT, UPDATED, write_value};
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::argument::expire_options::{ExpireTime, Lifetime, TimeForm};
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Positions, Spec};

/// These commands never change a key of a group, because its fields cannot get deadlines.
const OF_DEADLINES: Flags = Flags::WRITE.union(Flags::FAST).union(Flags::CACHE_ONLY);

const TAKEN_FROM: &[KeySpec] = &[KeySpec::one(KeyUse::RW.union(KeyUse::ACCESS).union(KeyUse::DELETE))];

/// A hint for clients: the remaining time changes by itself.
const CHANGING: &[&str] = &["nondeterministic_output"];

const FIELDS: &str = "key FIELDS numfields field [field ...]";
const RANKED: &str = "O(N log M), N being the number of fields, and M the number of the hash's TTLs";

const NOT_IN_GROUPS: &str = "Refused for keys of groups. `XX` can be combined with `GT` or `LT`, as in Valkey.";
const ROUNDED_UP: &str = "Rounds up, as in Redis. Valkey rounds to the nearest second.";

const fn setter(name: &'static str, summary: &'static str, syntax: &'static str) -> Spec {
    Spec::new(name, -6, OF_DEADLINES, Categories::HASH)
        .keys(UPDATED)
        .load(Load::Before)
        .differs(NOT_IN_GROUPS)
        .docs("hash", "7.4.0", RANKED, summary, syntax)
}

const fn getter(name: &'static str, summary: &'static str) -> Spec {
    let spec = Spec::new(name, -5, FAST_READ, Categories::HASH).keys(READ_OUT).load(Load::OnMiss);
    spec.docs("hash", "7.4.0", PER_FIELD, summary, FIELDS)
}

pub(crate) const TABLE: &[Spec] =
    &[
        setter(
            "hexpire",
            "Sets fields to expire after some seconds.",
            "key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        )
        .on_keys(|call, keyspace| hexpire(call, keyspace, TimeForm::SECONDS)),
        setter(
            "hexpireat",
            "Sets fields to expire at a Unix time in seconds.",
            "key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        )
        .on_keys(|call, keyspace| hexpire(call, keyspace, TimeForm::UNIX_SECONDS)),
        setter(
            "hpexpire",
            "Sets fields to expire after some milliseconds.",
            "key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        )
        .on_keys(|call, keyspace| hexpire(call, keyspace, TimeForm::MILLISECONDS)),
        setter(
            "hpexpireat",
            "Sets fields to expire at a Unix time in milliseconds.",
            "key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
        )
        .on_keys(|call, keyspace| hexpire(call, keyspace, TimeForm::UNIX_MILLISECONDS)),
        getter("hexpiretime", "Returns the expiry times of fields as Unix times in seconds.")
            .differs(ROUNDED_UP)
            .on_keys(|call, keyspace| write_deadlines(call, keyspace, TimeForm::UNIX_SECONDS)),
        getter("hpexpiretime", "Returns the expiry times of fields as Unix times in milliseconds.")
            .on_keys(|call, keyspace| write_deadlines(call, keyspace, TimeForm::UNIX_MILLISECONDS)),
        getter("httl", "Returns the remaining times of fields in seconds.")
            .tips(CHANGING)
            .differs(ROUNDED_UP)
            .on_keys(|call, keyspace| write_deadlines(call, keyspace, TimeForm::SECONDS)),
        getter("hpttl", "Returns the remaining times of fields in milliseconds.")
            .tips(CHANGING)
            .on_keys(|call, keyspace| write_deadlines(call, keyspace, TimeForm::MILLISECONDS)),
        Spec::new("hpersist", -5, OF_DEADLINES, Categories::HASH)
            .keys(UPDATED)
            .load(Load::Before)
            .on_keys(hpersist)
            .docs("hash", "7.4.0", RANKED, "Removes the TTLs of fields.", FIELDS),
        Spec::new("hgetdel", -5, Flags::WRITE.union(Flags::FAST), Categories::HASH)
            .keys(TAKEN_FROM)
            .load(Load::Before)
            .on_keys(hgetdel)
            .docs("hash", "8.0.0", PER_FIELD, "Returns the values of fields, and removes the fields.", FIELDS),
        Spec::new("hgetex", -5, OF_DEADLINES, Categories::HASH)
            .keys(ADDED_TO)
            .load(Load::Before)
            .on_keys(hgetex)
            .differs("A time is refused for keys of groups.")
            .docs(
                "hash",
                "8.0.0",
                RANKED,
                "Returns the values of fields, and sets or removes their TTLs.",
                "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] \
             FIELDS numfields field [field ...]",
            ),
        Spec::new("hsetex", -6, FAST_WRITE, Categories::HASH)
            .keys(UPDATED)
            .load(Load::Before)
            .on_keys(hsetex)
            .sets(fields_set_in_any_case)
            .differs("A time is refused for keys of groups. `NX` and `XX` are conditions on the key, as in Valkey.")
            .docs(
                "hash",
                "8.0.0",
                RANKED,
                "Sets fields with a TTL. `FNX` requires that none of them exists, and `FXX` that all exist.",
                "key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT \
             unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value ...]",
            ),
    ];

/// The replies for each field.
const NO_FIELD: i64 = -2;
const NEVER: i64 = -1;
const NOT_ADMITTED: i64 = 0;
const CHANGED: i64 = 1;
const REMOVED: i64 = 2;

/// The change that a command makes to each of its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldChange {
    ExpireAt(UnixMillis),
    Persist,
    Remove,
}

/// A field before its change.
#[derive(Clone, Copy)]
struct Field<'h> {
    value: &'h [u8],
    deadline: Option<UnixMillis>,
}

fn hexpire(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, form: TimeForm) -> Result<(), CommandError> {
    let deadline = deadline_of(call, ExpireTime { form, amount: call.arg(2) })?;
    let (condition, fields) = parse_conditions(call.args)?;
    let change = FieldChange::expire(deadline, call.now);
    call.reply.array(fields.len());
    change_fields(call, keyspace, fields, change, |reply, field| {
        let outcome = match field {
            None => NO_FIELD,
            Some(field) if !condition.admits(deadline, field.deadline) => NOT_ADMITTED,
            Some(_) if change == FieldChange::Remove => REMOVED,
            Some(_) => CHANGED,
        };
        reply.integer(outcome);
        outcome >= CHANGED
    })
}

fn hpersist(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let fields = FieldList::after_key(call.args)?;
    call.reply.array(fields.len());
    change_fields(call, keyspace, fields, FieldChange::Persist, |reply, field| {
        reply.integer(field.map_or(NO_FIELD, |field| field.deadline.map_or(NEVER, |_| CHANGED)));
        true
    })
}

fn write_deadlines(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, form: TimeForm) -> Result<(), CommandError> {
    let fields = FieldList::after_key(call.args)?;
    let hash = keyspace.read_hash(&call.keys[0])?;
    call.reply.array(fields.len());
    for field in fields.names() {
        call.reply.integer(match hash.and_then(|hash| hash.deadline(field)) {
            None => NO_FIELD,
            Some(None) => NEVER,
            Some(Some(deadline)) => form.amount_rounded_up(deadline, call.now),
        });
    }
    Ok(())
}

fn hgetdel(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let fields = FieldList::after_key(call.args)?;
    get_and_change(call, keyspace, fields, FieldChange::Remove)
}

fn hgetex(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let GetOptions { lifetime, fields } = GetOptions::parse(call.args)?;
    if let Some(change) = FieldChange::of(call, lifetime)? {
        return get_and_change(call, keyspace, fields, change);
    }
    let hash = keyspace.read_hash(&call.keys[0])?;
    call.reply.array(fields.len());
    for field in fields.names() {
        write_value(call.reply, hash.and_then(|hash| hash.get(field)));
    }
    Ok(())
}

fn get_and_change(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    fields: FieldList<'_>,
    change: FieldChange,
) -> Result<(), CommandError> {
    call.reply.array(fields.len());
    change_fields(call, keyspace, fields, change, |reply, field| {
        write_value(reply, field.map(|field| field.value));
        true
    })
}

fn hsetex(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let options = SetOptions::parse(call.args)?;
    let (change, key) = (FieldChange::of(call, options.lifetime)?, call.keys[0]);
    let deadline = if let Some(FieldChange::ExpireAt(deadline)) = change { Some(deadline) } else { None };
    let is_set = super::change(call, keyspace, |hash| set_fields(hash, &options, deadline))?;
    call.reply.integer(i64::from(is_set));
    if !is_set {
        return Ok(());
    }
    call.notify(keyspace, Classes::HASH, "hset", &key);
    if change == Some(FieldChange::Remove) {
        return change_fields(call, keyspace, options.fields, FieldChange::Remove, |_, _| true);
    }
    if deadline.is_some() {
        call.notify(keyspace, Classes::HASH, "hexpire", &key);
    }
    replicate_fields(call, keyspace, options.fields.names());
    Ok(())
}

/// Sets all fields, or none if a condition does not hold.
fn set_fields(hash: &mut HashMut<'_, '_>, options: &SetOptions<'_>, deadline: Option<UnixMillis>) -> bool {
    let SetOptions { key_exists, fields_exist, lifetime, fields } = *options;
    let is_admitted = key_exists.is_none_or(|exists| hash.is_empty() != exists)
        && fields_exist.is_none_or(|exists| fields.names().all(|field| hash.contains(field) == exists));
    if !is_admitted {
        return false;
    }
    for (field, value) in fields.pairs() {
        if lifetime == Lifetime::Keep {
            hash.insert_keeping_deadline(field, value);
        } else {
            hash.insert(field, value);
            hash.set_deadline(field, deadline);
        }
    }
    true
}

/// The fields of an HSETEX without conditions.
fn fields_set_in_any_case(args: Args<'_>) -> Positions {
    match SetOptions::parse(args) {
        Ok(SetOptions { key_exists: None, fields_exist: None, fields, .. }) => fields.positions(),
        _ => Positions::new(),
    }
}

/// Changes each field for which `answer` returns true. `answer` writes the field's part of the
/// reply, and gets `None` for a missing field.
fn change_fields(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    fields: FieldList<'_>,
    change: FieldChange,
    mut answer: impl FnMut(&mut Reply, Option<Field<'_>>) -> bool,
) -> Result<(), CommandError> {
    let (key, mut changed) = (call.keys[0], SmallVec::<_, 8>::new());
    let found = keyspace.update_hash(&key, false, |hash| {
        for name in fields.names() {
            let before = hash.as_ref();
            let field = before.get(name).map(|value| Field { value, deadline: before.deadline(name).flatten() });
            if answer(call.reply, field) && field.is_some_and(|field| change.affects(field)) {
                change.apply(hash, name);
                changed.push(name);
            }
        }
    })?;
    if found.is_none() {
        for _ in fields.names() {
            answer(call.reply, None);
        }
    }
    if !changed.is_empty() {
        call.notify(keyspace, Classes::HASH, change.event(), &key);
        replicate_fields(call, keyspace, changed);
    }
    Ok(())
}

impl FieldChange {
    /// The change for an option of HGETEX or HSETEX.
    fn of(call: &Call<'_>, lifetime: Lifetime<'_>) -> Result<Option<FieldChange>, CommandError> {
        Ok(match lifetime {
            Lifetime::Unspecified | Lifetime::Keep => None,
            Lifetime::Persist => Some(FieldChange::Persist),
            Lifetime::Until(time) => Some(FieldChange::expire(deadline_of(call, time)?, call.now)),
        })
    }

    fn expire(deadline: UnixMillis, now: UnixMillis) -> FieldChange {
        if deadline <= now { FieldChange::Remove } else { FieldChange::ExpireAt(deadline) }
    }

    fn affects(self, field: Field<'_>) -> bool {
        self != FieldChange::Persist || field.deadline.is_some()
    }

    fn apply(self, hash: &mut HashMut<'_, '_>, field: &[u8]) {
        match self {
            FieldChange::ExpireAt(deadline) => hash.set_deadline(field, Some(deadline)),
            FieldChange::Persist => hash.set_deadline(field, None),
            FieldChange::Remove => hash.remove(field),
        };
    }

    fn event(self) -> &'static str {
        match self {
            FieldChange::ExpireAt(_) => "hexpire",
            FieldChange::Persist => "hpersist",
            FieldChange::Remove => "hdel",
        }
    }
}

/// The deadline that the client asks for. It may be in the past.
///
/// # Errors
/// When the time is invalid, or the key belongs to a group.
fn deadline_of(call: &Call<'_>, ExpireTime { form, amount }: ExpireTime<'_>) -> Result<UnixMillis, CommandError> {
    let amount = parse_integer(amount).ok_or(CommandError::NotAnInteger)?;
    if amount < 0 {
        return Err(CommandError::text("ERR invalid expire time, must be >= 0"));
    }
    refuse_group_key(call)?;
    let deadline = form.deadline(amount, call.now).filter(|deadline| *deadline <= LATEST_FIELD_DEADLINE);
    deadline.ok_or(CommandError::InvalidExpire(call.command.full_name))
}

/// An expired field would not be loaded again, because the cache still has its hash. So readers
/// would get a row without one of its columns.
fn refuse_group_key(call: &Call<'_>) -> Result<(), CommandError> {
    let key = &call.keys[0];
    // A replica must repeat each write that the owner has accepted, whatever its own groups say.
    if key.db() != 0 || call.session.caller.is_replaying || !call.node.cache.may_be_row(key.bytes()) {
        return Ok(());
    }
    Err(CommandError::from(format!(
        "ERR the key {} belongs to a group, so its fields cannot expire: readers would get its row without them. Use \
         EXPIRE to have the whole key loaded again",
        forebay_origin::shown_key(key.bytes())
    )))
}
