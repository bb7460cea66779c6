//! HRANDFIELD, SRANDMEMBER and ZRANDMEMBER return random elements. SPOP also removes them.

use forebay_resp::Protocol;
use forebay_store::{Encoding, HashRef, Keyspace, SetMember, SetRef, SortedSetRef};
use rand::seq::SliceRandom;

use crate::base::error::CommandError;
use crate::command::call::Call;

/// The longest reply with elements that may repeat, in bytes. Without this limit, a client could
/// ask for any number of elements, and the part of the store that holds the collection would stay
/// locked until all are picked.
const MAX_REPEATED_BYTES: usize = 64 << 20;

/// The bytes of an empty bulk string: `$0` and two line ends.
const SHORTEST_BULK: usize = 6;

/// If at most a third of a large collection is wanted, elements are drawn until enough of them
/// differ. For a larger part, all elements are listed, and a partial shuffle picks from the list.
const SPARSE_SHARE: usize = 3;

/// A collection from which elements can be drawn.
pub(super) enum Pool<'c> {
    Hash(HashRef<'c>),
    Set(SetRef<'c>),
    SortedSet(SortedSetRef<'c>),
}

/// A field or member. Its name differs from those of all other elements.
#[derive(Clone, Copy)]
pub(super) struct Element<'c> {
    pub(super) name: SetMember<'c>,
    value: ElementValue<'c>,
}

#[derive(Clone, Copy)]
enum ElementValue<'c> {
    None,
    Bytes(&'c [u8]),
    Score(f64),
}

impl<'c> Pool<'c> {
    /// The number of elements, and whether each draw would walk through them.
    fn size(&self) -> (usize, bool) {
        let (len, encoding) = match self {
            Pool::Hash(hash) if hash.is_sparse() => return (hash.len(), true),
            Pool::Hash(hash) => (hash.len(), hash.encoding()),
            Pool::Set(set) => (set.len(), set.encoding()),
            Pool::SortedSet(set) => (set.len(), set.encoding()),
        };
        (len, encoding == Encoding::Compact)
    }

    fn draw(&self, random: u64) -> Option<Element<'c>> {
        match self {
            Pool::Hash(hash) => hash.random(random).map(field),
            Pool::Set(set) => set.random(random).map(member),
            Pool::SortedSet(set) => set.random(random).map(scored),
        }
    }

    fn all(&self) -> Vec<Element<'c>> {
        match self {
            Pool::Hash(hash) => hash.iter().map(field).collect(),
            Pool::Set(set) => set.iter().map(member).collect(),
            Pool::SortedSet(set) => set.iter().map(scored).collect(),
        }
    }
}

fn field<'c>((name, value): (&'c [u8], &'c [u8])) -> Element<'c> {
    Element { name: SetMember::Bytes(name), value: ElementValue::Bytes(value) }
}

fn member(name: SetMember<'_>) -> Element<'_> {
    Element { name, value: ElementValue::None }
}

fn scored((name, score): (&[u8], f64)) -> Element<'_> {
    Element { name: SetMember::Bytes(name), value: ElementValue::Score(score) }
}

/// The arguments after the key.
struct Request {
    count: Count,
    with_values: bool,
}

/// The number of elements in the reply.
#[derive(Clone, Copy)]
enum Count {
    /// One element, which is not in an array.
    One,
    /// This many different elements, or all if there are fewer.
    Different(usize),
    /// This many elements, which may repeat.
    Repeating(usize),
}

impl Request {
    /// `with_values` is the option that adds values or scores. `None` for sets.
    fn parse(call: &Call<'_>, with_values: Option<&str>) -> Result<Request, CommandError> {
        if call.args.len() == 2 {
            return Ok(Request { count: Count::One, with_values: false });
        }
        if with_values.is_none() && call.args.len() > 3 {
            return Err(CommandError::Syntax);
        }
        let count = call.integer_within(2, -i64::MAX..=i64::MAX)?;
        let with_values = match call.args.len() {
            3 => false,
            4 if with_values.is_some_and(|option| call.is(3, option)) => true,
            _ => return Err(CommandError::Syntax),
        };
        // With values, the reply has twice as many elements. As in Redis, that number must fit into
        // 64 bits, too.
        if with_values && count.unsigned_abs() > i64::MAX as u64 / 2 {
            return Err(CommandError::text("ERR value is out of range"));
        }
        let magnitude = count.unsigned_abs() as usize;
        let count = if count < 0 { Count::Repeating(magnitude) } else { Count::Different(magnitude) };
        Ok(Request { count, with_values })
    }
}

pub(super) fn hrandfield(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let request = Request::parse(call, Some("WITHVALUES"))?;
    let hash = keyspace.read_hash(&call.keys[0])?;
    reply_with(call, hash.map(Pool::Hash), &request)
}

pub(super) fn srandmember(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let request = Request::parse(call, None)?;
    let set = keyspace.read_set(&call.keys[0])?;
    reply_with(call, set.map(Pool::Set), &request)
}

pub(super) fn zrandmember(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let request = Request::parse(call, Some("WITHSCORES"))?;
    let set = keyspace.read_sorted_set(&call.keys[0])?;
    reply_with(call, set.map(Pool::SortedSet), &request)
}

fn reply_with(call: &mut Call<'_>, collection: Option<Pool<'_>>, request: &Request) -> Result<(), CommandError> {
    match (request.count, collection) {
        (Count::One, collection) => match collection.and_then(|collection| collection.draw(rand::random())) {
            Some(element) => write(call, element, false),
            None => call.reply.null(),
        },
        (Count::Different(_) | Count::Repeating(_), None) => call.reply.array(0),
        (Count::Different(count), Some(collection)) => {
            let picked = pick_different(&collection, count);
            write_head(call, picked.len(), request.with_values);
            for element in picked {
                write(call, element, request.with_values);
            }
        }
        (Count::Repeating(count), Some(collection)) => {
            return write_repeating(call, &collection, count, request.with_values);
        }
    }
    Ok(())
}

/// Picks `count` different elements, or all if there are fewer.
pub(super) fn pick_different<'c>(collection: &Pool<'c>, count: usize) -> Vec<Element<'c>> {
    let (len, is_compact) = collection.size();
    if count >= len {
        return collection.all();
    }
    if is_compact || count > len / SPARSE_SHARE {
        let mut all = collection.all();
        let (picked, _) = all.partial_shuffle(&mut rand::rng(), count);
        return picked.to_vec();
    }
    let draws = std::iter::from_fn(|| collection.draw(rand::random()));
    let mut seen = foldhash::HashSet::with_capacity_and_hasher(count, Default::default());
    draws.filter(|element| seen.insert(element.name)).take(count).collect()
}

fn write_repeating(
    call: &mut Call<'_>,
    collection: &Pool<'_>,
    count: usize,
    with_values: bool,
) -> Result<(), CommandError> {
    if count > MAX_REPEATED_BYTES / SHORTEST_BULK {
        return Err(too_many());
    }
    write_head(call, count, with_values);
    let limit = call.reply.len() + MAX_REPEATED_BYTES;
    // Each pick from a compact collection would walk through it. So list its elements once.
    let (_, is_compact) = collection.size();
    let listed = if is_compact { collection.all() } else { Vec::new() };
    for _ in 0..count {
        let draw: u64 = rand::random();
        let picked = match listed.as_slice() {
            [] => collection.draw(draw),
            listed => Some(listed[(draw % listed.len() as u64) as usize]),
        };
        if let Some(element) = picked {
            write(call, element, with_values);
        }
        if call.reply.len() > limit {
            return Err(too_many());
        }
    }
    Ok(())
}

fn too_many() -> CommandError {
    CommandError::from(format!(
        "ERR the reply would be longer than {MAX_REPEATED_BYTES} bytes; ask for fewer elements at a time"
    ))
}

/// In RESP3, an element and its value form an array of their own.
fn write_head(call: &mut Call<'_>, count: usize, with_values: bool) {
    match (with_values, call.reply.protocol()) {
        (true, Protocol::Resp2) => call.reply.array(count * 2),
        (true, Protocol::Resp3) | (false, _) => call.reply.array(count),
    }
}

fn write(call: &mut Call<'_>, element: Element<'_>, with_values: bool) {
    if with_values && call.reply.protocol() == Protocol::Resp3 {
        call.reply.array(2);
    }
    call.reply.bulk(element.name.as_bytes(&mut itoa::Buffer::new()));
    match element.value {
        ElementValue::Bytes(value) if with_values => call.reply.bulk(value),
        ElementValue::Score(score) if with_values => call.reply.double(score),
        _ => {}
    }
}
