//! Intersections, unions and differences of sorted sets. Plain sets can take part, too: their
//! members have the score 1.
//!
//! All sets of a command are locked until it is done, as in Redis.

use std::borrow::Cow;
use std::cmp::Ordering;

use forebay_store::{Key, Keyspace, SetMember, SetRef, SortedSetRef, ValueRef};

use super::scored_members::{Form, collect_members, write_members};
use crate::base::error::CommandError;
use crate::command::argument::scores::parse_score;
use crate::command::call::Call;
use crate::command::call::options::OptionParser;
use crate::command::call::room::Room;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Spec};

const READ: Flags = Flags::READONLY.union(Flags::MOVABLE_KEYS);
const WRITE: Flags = Flags::WRITE.union(Flags::DENYOOM).union(Flags::MOVABLE_KEYS);

const COST: &str = "O(N)+O(M*log(M)), N being the number of members in all sets and M that of the result";
const INTERSECTION_COST: &str =
    "O(N*K)+O(M*log(M)), N being the size of the smallest set, K the number of sets and M the size of the result";

pub(crate) const TABLE: &[Spec] = &[
    read("zdiff").on_keys(|call, keyspace| run(call, keyspace, Operation::Difference, Purpose::Reply)).docs(
        "sorted-set",
        "6.2.0",
        COST,
        "Returns the members of the first set that no other set has.",
        "numkeys key [key ...] [WITHSCORES]",
    ),
    store("zdiffstore").on_keys(|call, keyspace| run(call, keyspace, Operation::Difference, Purpose::Store)).docs(
        "sorted-set",
        "6.2.0",
        COST,
        "Stores the members of the first set that no other set has under another key.",
        "destination numkeys key [key ...]",
    ),
    read("zinter").on_keys(|call, keyspace| run(call, keyspace, Operation::Intersection, Purpose::Reply)).docs(
        "sorted-set",
        "6.2.0",
        INTERSECTION_COST,
        "Returns the members that all sets have.",
        "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX>] [WITHSCORES]",
    ),
    read("zintercard").on_keys(|call, keyspace| run(call, keyspace, Operation::Intersection, Purpose::Count)).docs(
        "sorted-set",
        "7.0.0",
        INTERSECTION_COST,
        "Returns the number of members that all sets have.",
        "numkeys key [key ...] [LIMIT limit]",
    ),
    store("zinterstore").on_keys(|call, keyspace| run(call, keyspace, Operation::Intersection, Purpose::Store)).docs(
        "sorted-set",
        "2.0.0",
        INTERSECTION_COST,
        "Stores the members that all sets have under another key.",
        "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX>]",
    ),
    read("zunion").on_keys(|call, keyspace| run(call, keyspace, Operation::Union, Purpose::Reply)).docs(
        "sorted-set",
        "6.2.0",
        COST,
        "Returns the members of all sets.",
        "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX>] [WITHSCORES]",
    ),
    store("zunionstore").on_keys(|call, keyspace| run(call, keyspace, Operation::Union, Purpose::Store)).docs(
        "sorted-set",
        "2.0.0",
        COST,
        "Stores the members of all sets under another key.",
        "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX>]",
    ),
];

const fn read(name: &'static str) -> Spec {
    const KEYS: &[KeySpec] = &[KeySpec::counted(KeyUse::RO.union(KeyUse::ACCESS), 1)];
    Spec::new(name, -3, READ, Categories::SORTEDSET).keys(KEYS).load(Load::OnMiss)
}

const fn store(name: &'static str) -> Spec {
    const KEYS: &[KeySpec] =
        &[KeySpec::at(KeyUse::OW.union(KeyUse::UPDATE), 1), KeySpec::counted(KeyUse::RO.union(KeyUse::ACCESS), 2)];
    Spec::new(name, -4, WRITE, Categories::SORTEDSET).keys(KEYS).load(Load::AllBefore)
}

/// The way in which sets are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Difference,
    Intersection,
    Union,
}

/// What happens with the result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Reply,
    Count,
    Store,
}

/// The scores of a member that several sets have are combined by this function.
type Aggregate = fn(f64, f64) -> f64;

/// The arguments behind the keys.
struct Options {
    /// One for each key. Scores are multiplied by it.
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// The most members to count. 0 for no limit.
    limit: usize,
}

fn sum(first: f64, second: f64) -> f64 {
    // An infinity and its opposite add up to 0, as in Redis.
    let sum = first + second;
    if sum.is_nan() { 0.0 } else { sum }
}

impl Options {
    /// Reads the arguments from `at` on. `keys` is the number of keys.
    fn parse(
        call: &Call<'_>,
        at: usize,
        keys: usize,
        operation: Operation,
        purpose: Purpose,
    ) -> Result<Options, CommandError> {
        let mut options = Options { weights: vec![1.0; keys], aggregate: sum, with_scores: false, limit: 0 };
        let has_weights = operation != Operation::Difference && purpose != Purpose::Count;
        let mut parser = OptionParser::new(call.args, at);
        while parser.has_more() {
            if has_weights && let Some(first) = parser.values("WEIGHTS", keys) {
                for (at, weight) in (first..).zip(&mut options.weights) {
                    *weight = parse_score(call.arg(at)).ok_or(CommandError::text("ERR weight value is not a float"))?;
                }
            } else if has_weights && let Some(at) = parser.value("AGGREGATE") {
                options.aggregate = match call.arg(at).to_ascii_uppercase().as_slice() {
                    b"SUM" => sum,
                    b"MIN" => f64::min,
                    b"MAX" => f64::max,
                    _ => return Err(CommandError::Syntax),
                };
            } else if purpose == Purpose::Reply && parser.flag("WITHSCORES") {
                options.with_scores = true;
            } else {
                let at = parser.value("LIMIT").filter(|_| purpose == Purpose::Count).ok_or(CommandError::Syntax)?;
                options.limit = call.count(at, "ERR LIMIT can't be negative")?;
            }
        }
        Ok(options)
    }
}

fn run(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    operation: Operation,
    purpose: Purpose,
) -> Result<(), CommandError> {
    let count_at = if purpose == Purpose::Store { 2 } else { 1 };
    let keys = call.integer(count_at)?;
    let Some(keys) = usize::try_from(keys).ok().filter(|keys| *keys > 0) else {
        let name = call.command.full_name;
        return Err(CommandError::from(format!("ERR at least 1 input key is needed for '{name}' command")));
    };
    let after_keys = count_at.saturating_add(1).saturating_add(keys);
    if after_keys > call.args.len() {
        return Err(CommandError::Syntax);
    }
    let (destination, keys) = match purpose {
        Purpose::Store => call.keys.split_at(1),
        Purpose::Reply | Purpose::Count => call.keys.split_at(0),
    };
    // As in Redis, a value of another type is reported before errors in the options.
    let sources = sources(keyspace, keys)?;
    let options = Options::parse(call, after_keys, keys.len(), operation, purpose)?;
    let mut result = combine(sources, operation, &options, &mut call.room())?;
    match destination {
        [] if purpose == Purpose::Count => call.reply.integer(result.len() as i64),
        [] => {
            // No score is NaN.
            let by_score = |first: f64, second: f64| first.partial_cmp(&second).unwrap_or(Ordering::Equal);
            result.sort_by(|first, second| by_score(first.1, second.1).then_with(|| first.0.cmp(&second.0)));
            let form = if options.with_scores { Form::WithScores } else { Form::Members };
            write_members(call, result.len(), result.into_iter(), form)?;
        }
        [destination, ..] => collect_members(call, result.into_iter())?.store(call, keyspace, destination),
    }
    Ok(())
}

/// A sorted set, or a plain one.
#[derive(Clone, Copy)]
enum Source<'a> {
    Scored(SortedSetRef<'a>),
    Plain(SetRef<'a>),
    Missing,
}

/// The sets under the keys.
fn sources<'k>(keyspace: &'k mut Keyspace<'_>, keys: &[Key<'_>]) -> Result<Vec<Source<'k>>, CommandError> {
    let source = |value| match value {
        None => Ok(Source::Missing),
        Some(ValueRef::SortedSet(set)) => Ok(Source::Scored(set)),
        Some(ValueRef::Set(set)) => Ok(Source::Plain(set)),
        Some(_) => Err(CommandError::WrongType),
    };
    keyspace.read_all(keys).into_iter().map(source).collect()
}

impl<'a> Source<'a> {
    fn len(&self) -> usize {
        match self {
            Source::Scored(set) => set.len(),
            Source::Plain(set) => set.len(),
            Source::Missing => 0,
        }
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            Source::Scored(set) => set.score(member),
            Source::Plain(set) => set.contains(member).then_some(1.0),
            Source::Missing => None,
        }
    }

    /// The members with their scores. Only the text of an integer is a copy.
    fn members(self) -> Box<dyn Iterator<Item = (Cow<'a, [u8]>, f64)> + 'a> {
        let text = |member| match member {
            SetMember::Bytes(bytes) => Cow::Borrowed(bytes),
            SetMember::Integer(number) => Cow::Owned(number.to_string().into_bytes()),
        };
        match self {
            Source::Scored(set) => Box::new(set.iter().map(|(member, score)| (Cow::Borrowed(member), score))),
            Source::Plain(set) => Box::new(set.iter().map(move |member| (text(member), 1.0))),
            Source::Missing => Box::new(std::iter::empty()),
        }
    }
}

/// Members of the sources, with their scores in the result.
type Members<'a> = Vec<(Cow<'a, [u8]>, f64)>;

/// The most bytes that a member takes in [`Members`], and in the table of a union while it grows.
const LISTED_BYTES: usize = 2 * size_of::<(Cow<'_, [u8]>, f64)>();

/// A score multiplied by its set's weight. Zero times infinity is 0, as in Redis.
fn weighted(score: f64, weight: f64) -> f64 {
    let product = score * weight;
    if product.is_nan() { 0.0 } else { product }
}

fn combine<'a>(
    sources: Vec<Source<'a>>,
    operation: Operation,
    options: &Options,
    room: &mut Room<'_>,
) -> Result<Members<'a>, CommandError> {
    let mut weighted: Vec<(Source<'_>, f64)> = sources.into_iter().zip(options.weights.iter().copied()).collect();
    if operation != Operation::Difference {
        // Redis adds up the scores in this order, and sums of floating-point numbers depend on it.
        weighted.sort_by_key(|(set, _)| set.len());
    }
    let Some((first, others)) = weighted.split_first() else { return Ok(Vec::new()) };
    let list = |member| room.take(LISTED_BYTES).map(|()| member);
    match operation {
        Operation::Difference => subtract(first.0, others).map(list).collect(),
        Operation::Intersection => intersect(*first, others, options).map(list).collect(),
        Operation::Union => unite(&weighted, options.aggregate, room),
    }
}

fn subtract<'a>(first: Source<'a>, others: &[(Source<'_>, f64)]) -> impl Iterator<Item = (Cow<'a, [u8]>, f64)> {
    first.members().filter(|(member, _)| others.iter().all(|(set, _)| set.score(member).is_none()))
}

fn intersect<'a>(
    (smallest, weight): (Source<'a>, f64),
    others: &[(Source<'_>, f64)],
    options: &Options,
) -> impl Iterator<Item = (Cow<'a, [u8]>, f64)> {
    let shared = smallest.members().filter_map(move |(member, score)| {
        let score = others.iter().try_fold(weighted(score, weight), |combined, (set, weight)| {
            Some((options.aggregate)(combined, weighted(set.score(&member)?, *weight)))
        });
        Some((member, score?))
    });
    shared.take(if options.limit == 0 { usize::MAX } else { options.limit })
}

fn unite<'a>(
    sources: &[(Source<'a>, f64)],
    aggregate: Aggregate,
    room: &mut Room<'_>,
) -> Result<Members<'a>, CommandError> {
    let mut scores = foldhash::HashMap::default();
    for (set, weight) in sources {
        for (member, score) in set.members() {
            let score = weighted(score, *weight);
            room.take(LISTED_BYTES)?;
            scores.entry(member).and_modify(|known| *known = aggregate(*known, score)).or_insert(score);
        }
    }
    Ok(scores.into_iter().collect())
}
