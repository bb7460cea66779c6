//! SORT and SORT_RO.
//!
//! The keys that a BY or GET pattern names are known only when the elements are. So a node locks
//! its whole store for these commands, and a cluster with several owners refuses such patterns, as
//! Redis Cluster does. Missing keys of a pattern are not loaded from the origin.

use std::cmp::Ordering;

use forebay_resp::{Args, Reply};
use forebay_store::{Keyspace, ValueRef};

use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::argument::scores::parse_score;
use crate::command::call::options::OptionParser;
use crate::command::call::spec::{Begin, Categories, Find, Flags, KeySpec, KeyUse, Load, Spec};
use crate::command::call::{Call, permission};

const SORTED: KeySpec = KeySpec::one(KeyUse::RO.union(KeyUse::ACCESS));
const STORED: KeySpec = KeySpec {
    uses: KeyUse::OW.union(KeyUse::UPDATE),
    begin: Begin::Search(destination),
    find: Find::Range { last: 0, step: 1, limit: 0 },
    notes: None,
};

const COST: &str = "O(N+M*log(M)), N being the number of elements and M the number of elements returned";

pub(crate) const TABLE: &[Spec] = &[
    Spec::new(
        "sort",
        -2,
        Flags::WRITE.union(Flags::DENYOOM).union(Flags::MOVABLE_KEYS).union(Flags::OTHER_KEYS),
        Categories::LIST.union(Categories::SET).union(Categories::SORTEDSET).union(Categories::DANGEROUS),
    )
    .keys(&[SORTED, STORED])
    .load(Load::AllBefore)
    .event(Classes::LIST, "sortstore")
    .on_keys(sort)
    .differs("`BY` and `GET` do not load missing keys from the SQL database.")
    .docs(
        "generic",
        "1.0.0",
        COST,
        "Sorts the elements of a list, a set or a sorted set, and returns or stores them.",
        "key [BY by-pattern] [LIMIT offset count] [GET get-pattern [GET get-pattern ...]] [ASC | DESC] [ALPHA] [STORE destination]",
    ),
    Spec::new(
        "sort_ro",
        -2,
        Flags::READONLY.union(Flags::MOVABLE_KEYS).union(Flags::OTHER_KEYS),
        Categories::LIST.union(Categories::SET).union(Categories::SORTEDSET).union(Categories::DANGEROUS),
    )
    .keys(&[SORTED])
    .load(Load::OnMiss)
    .on_keys(sort_ro)
    .differs("`BY` and `GET` do not load missing keys from the SQL database.")
    .docs(
        "generic",
        "7.0.0",
        COST,
        "Sorts the elements of a list, a set or a sorted set, and returns them.",
        "key [BY by-pattern] [LIMIT offset count] [GET get-pattern [GET get-pattern ...]] [ASC | DESC] [ALPHA]",
    ),
];

/// The argument behind the option STORE. If the option is repeated, the last one counts. The word
/// can also be a pattern or the name of the destination, so the options are read from the start.
fn destination(args: Args<'_>) -> Option<usize> {
    let (mut at, mut found) = (2, None);
    while at + 1 < args.len() {
        let is = |word: &str| args[at].eq_ignore_ascii_case(word.as_bytes());
        if is("STORE") {
            found = Some(at + 1);
        }
        at += match () {
            () if is("LIMIT") => 3,
            () if is("STORE") || is("BY") || is("GET") => 2,
            () => 1,
        };
    }
    found
}

/// The arguments after the key.
struct Options<'c> {
    is_descending: bool,
    is_alphabetic: bool,
    /// The number of elements to skip, and the most elements. A negative maximum means no limit.
    limit: (i64, i64),
    by: Option<&'c [u8]>,
    /// True if a BY pattern has no `*`. The elements then keep their order.
    keeps_order: bool,
    get: Vec<&'c [u8]>,
    stores: bool,
}

impl<'c> Options<'c> {
    fn parse(call: &Call<'c>, keyspace: &Keyspace<'_>, may_store: bool) -> Result<Options<'c>, CommandError> {
        let mut options = Options {
            is_descending: false,
            is_alphabetic: false,
            limit: (0, -1),
            by: None,
            keeps_order: false,
            get: Vec::new(),
            stores: false,
        };
        let denied = |option: &str| {
            let reason = if !keyspace.holds_all() {
                "in cluster mode"
            } else if !permission::reads_all_keys(call.node, call.session, call.command, call.args) {
                "due to insufficient ACL permissions"
            } else {
                return Ok(());
            };
            Err(CommandError::from(format!("ERR {option} option of SORT denied {reason}.")))
        };
        let mut parser = OptionParser::new(call.args, 2);
        while parser.has_more() {
            if parser.flag("ASC") {
                options.is_descending = false;
            } else if parser.flag("DESC") {
                options.is_descending = true;
            } else if parser.flag("ALPHA") {
                options.is_alphabetic = true;
            } else if let Some(at) = parser.values("LIMIT", 2) {
                options.limit = (call.integer(at)?, call.integer(at + 1)?);
            } else if may_store && parser.value("STORE").is_some() {
                options.stores = true;
            } else if let Some(pattern) = parser.value("BY").map(|at| call.arg(at)) {
                if pattern.contains(&b'*') {
                    denied("BY")?;
                    options.by = Some(pattern);
                } else {
                    options.keeps_order = true;
                }
            } else {
                options.get.push(call.arg(parser.value("GET").ok_or(CommandError::Syntax)?));
                denied("GET")?;
            }
        }
        Ok(options)
    }
}

fn sort(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let options = Options::parse(call, keyspace, true)?;
    await_other_keys(call, &options);
    let results = sorted(call, keyspace, &options)?;
    if !options.stores {
        write(call, &results);
        return Ok(());
    }
    let destination = &call.keys[1];
    keyspace.remove(destination);
    keyspace.update_list(destination, true, |list| {
        results.iter().for_each(|result| list.push_back(result.as_deref().unwrap_or_default()));
    })?;
    call.reply.integer(results.len() as i64);
    Ok(())
}

fn sort_ro(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let options = Options::parse(call, keyspace, false)?;
    await_other_keys(call, &options);
    let results = sorted(call, keyspace, &options)?;
    write(call, &results);
    Ok(())
}

/// A pattern may show the change of any key, so the reply waits until no node has an older copy.
fn await_other_keys(call: &mut Call<'_>, options: &Options<'_>) {
    if let Some(member) = call.node.member().filter(|_| options.by.is_some() || !options.get.is_empty()) {
        call.session.await_all_older_copies(member);
    }
}

fn write(call: &mut Call<'_>, results: &[Option<Vec<u8>>]) {
    call.reply.array(results.len());
    for result in results {
        call.reply.optional(result.as_deref(), Reply::bulk);
    }
}

/// The sorted elements, or for each of them the values that GET patterns name. `None` stands for a
/// missing value.
fn sorted(
    call: &Call<'_>,
    keyspace: &mut Keyspace<'_>,
    options: &Options<'_>,
) -> Result<Vec<Option<Vec<u8>>>, CommandError> {
    // The elements are copied for sorting, and once more into the reply or the list.
    let mut room = call.room();
    room.take(2 * keyspace.peek(&call.keys[0]).map_or(0, |entry| entry.memory_usage()))?;
    let (mut elements, is_set) = elements(call, keyspace)?;
    let is_fixed = options.stores || call.session.run.is_in_script;
    if options.keeps_order && is_set && is_fixed {
        // The order of a set's members can differ between runs, but a stored list and a script's
        // result must not.
        elements.sort();
    }
    if !options.keeps_order {
        elements = sort_elements(call, keyspace, elements, options)?;
    } else if options.is_descending && (!is_set || is_fixed) {
        elements.reverse();
    }
    let skipped = usize::try_from(options.limit.0).unwrap_or(0);
    let most = usize::try_from(options.limit.1).unwrap_or(usize::MAX);
    let selected = elements.into_iter().skip(skipped).take(most);
    if options.get.is_empty() {
        return Ok(selected.map(Some).collect());
    }
    let mut results = Vec::new();
    for element in selected {
        results.extend(options.get.iter().map(|pattern| look_up(call, keyspace, pattern, &element)));
    }
    Ok(results)
}

/// The elements of the key's value, and whether it is a set. Those of a sorted set come in the
/// order of their scores.
fn elements(call: &Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(Vec<Vec<u8>>, bool), CommandError> {
    let mut scratch = itoa::Buffer::new();
    match keyspace.read(&call.keys[0]) {
        None => Ok((Vec::new(), false)),
        Some(ValueRef::List(list)) => Ok((list.iter().map(<[u8]>::to_vec).collect(), false)),
        Some(ValueRef::Set(set)) => {
            Ok((set.iter().map(|member| member.as_bytes(&mut scratch).to_vec()).collect(), true))
        }
        Some(ValueRef::SortedSet(set)) => Ok((set.iter().map(|(member, _)| member.to_vec()).collect(), false)),
        Some(ValueRef::String(_) | ValueRef::Hash(_) | ValueRef::Stream(_)) => Err(CommandError::WrongType),
    }
}

/// The value by which an element is sorted.
#[derive(PartialEq, PartialOrd)]
enum Weight {
    Number(f64),
    /// `None` if the key of the BY pattern is missing.
    Text(Option<Vec<u8>>),
}

/// Redis reads a weight only up to the first zero byte, and an empty one as 0.
fn parse_weight(number: &[u8]) -> Option<f64> {
    match number.split(|byte| *byte == 0).next() {
        None | Some([]) => Some(0.0),
        Some(number) => parse_score(number.trim_ascii_start()),
    }
}

fn sort_elements(
    call: &Call<'_>,
    keyspace: &mut Keyspace<'_>,
    elements: Vec<Vec<u8>>,
    options: &Options<'_>,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let mut weighted = Vec::with_capacity(elements.len());
    for element in elements {
        let value = match options.by {
            None => Some(element.clone()),
            Some(pattern) => look_up(call, keyspace, pattern, &element),
        };
        let weight = match (options.is_alphabetic, value) {
            (true, value) => Weight::Text(value),
            (false, None) => Weight::Number(0.0),
            (false, Some(number)) => Weight::Number(
                parse_weight(&number)
                    .ok_or(CommandError::text("ERR One or more scores can't be converted into double"))?,
            ),
        };
        weighted.push((weight, element));
    }
    weighted.sort_by(|first, second| {
        // No number is NaN. Elements with equal numbers are sorted by their bytes.
        let order = first.0.partial_cmp(&second.0).unwrap_or(Ordering::Equal);
        let order = if options.is_alphabetic { order } else { order.then_with(|| first.1.cmp(&second.1)) };
        if options.is_descending { order.reverse() } else { order }
    });
    Ok(weighted.into_iter().map(|(_, element)| element).collect())
}

/// The value that a pattern names for an element: the string under a key, or the field of a hash
/// (`prefix*suffix->field`). `#` stands for the element itself.
fn look_up(call: &Call<'_>, keyspace: &mut Keyspace<'_>, pattern: &[u8], element: &[u8]) -> Option<Vec<u8>> {
    if pattern == b"#" {
        return Some(element.to_vec());
    }
    let star = pattern.iter().position(|&byte| byte == b'*')?;
    let (prefix, rest) = (&pattern[..star], &pattern[star + 1..]);
    let arrow = rest.windows(2).position(|bytes| bytes == b"->").filter(|at| at + 2 < rest.len());
    let (suffix, field) = match arrow {
        Some(at) => (&rest[..at], Some(&rest[at + 2..])),
        None => (rest, None),
    };
    let name = Some([prefix, element, suffix].concat()).filter(|name| call.command.spec.may_use(name))?;
    let key = call.node.store.key(call.session.db, forebay_cluster::slot_of(&name), &name);
    match (keyspace.read(&key)?, field) {
        (ValueRef::Hash(hash), Some(field)) => hash.get(field).map(<[u8]>::to_vec),
        (ValueRef::String(string), None) => Some(string.to_vec()),
        _ => None,
    }
}
