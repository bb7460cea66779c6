//! Commands about single sorted sets, except those about ranges of them (`sorted_set/ranges.rs`).
//!
//! Every change loads a missing sorted set first. Otherwise the cache would have only the members
//! that were added, and later reads would take them for the whole set.

pub(crate) mod algebra;
mod bounds;
pub(crate) mod geo;
pub(crate) mod pop;
pub(crate) mod ranges;
mod scored_members;

use forebay_resp::Args;
use forebay_store::{Keyspace, SortedSetMut};
use smallvec::SmallVec;

use super::argument::scores::parse_score;
use super::key::scan::zscan;
use super::random::zrandmember;
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, KeySpec, Load, Positions, Spec};
use crate::command::key_specs::{ADDED_TO, DELETED_FROM, LOOKED_AT, READ_OUT, TAKEN, UPDATED};
use pop::{zmpop, zpopmax, zpopmin};

const READ: Flags = Flags::READONLY;
const FAST_READ: Flags = READ.union(Flags::FAST);
const WRITE: Flags = Flags::WRITE;
const FAST_WRITE: Flags = WRITE.union(Flags::FAST);

const RANDOM: &[&str] = &["nondeterministic_output"];

const RANK_COST: &str = "O(log(N)), N being the size of the set";
const POP_COST: &str = "O(log(N)*M), N being the size of the set and M the number of members returned";

pub(super) const TABLE: &[Spec] = &[
    Spec::new("zadd", -4, FAST_WRITE.union(Flags::DENYOOM).union(Flags::ONLY_NAMED), Categories::SORTEDSET)
        .keys(UPDATED)
        .load(Load::Before)
        .on_keys(zadd)
        .sets(members_of_zadd)
        .docs(
            "sorted-set",
            "1.2.0",
            "O(log(N)) for each member given, N being the size of the set",
            "Adds members, or changes their scores.",
            "key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]",
        ),
    Spec::new("zcard", 2, FAST_READ, Categories::SORTEDSET).keys(LOOKED_AT).load(Load::OnMiss).on_keys(zcard).docs(
        "sorted-set",
        "1.2.0",
        "O(1)",
        "Returns the number of members.",
        "key",
    ),
    Spec::new("zincrby", 4, FAST_WRITE.union(Flags::DENYOOM).union(Flags::ONLY_NAMED), Categories::SORTEDSET)
        .keys(ADDED_TO)
        .load(Load::Before)
        .on_keys(zincrby)
        .docs("sorted-set", "1.2.0", RANK_COST, "Adds a number to the score of a member.", "key increment member"),
    Spec::new("zmpop", -4, WRITE.union(Flags::MOVABLE_KEYS), Categories::SORTEDSET)
        .keys(&[KeySpec::counted(TAKEN, 1)])
        .load(Load::AllBefore)
        .on_keys(zmpop)
        .docs(
            "sorted-set",
            "7.0.0",
            POP_COST,
            "Removes members from the first sorted set that is not empty, and returns them.",
            "numkeys key [key ...] <MIN | MAX> [COUNT count]",
        ),
    Spec::new("zmscore", -3, FAST_READ, Categories::SORTEDSET).keys(READ_OUT).load(Load::OnMiss).on_keys(zmscore).docs(
        "sorted-set",
        "6.2.0",
        "O(N), N being the number of members given",
        "Returns the scores of several members.",
        "key member [member ...]",
    ),
    Spec::new("zpopmax", -2, FAST_WRITE, Categories::SORTEDSET)
        .keys(&[KeySpec::one(TAKEN)])
        .load(Load::Before)
        .on_keys(zpopmax)
        .docs(
            "sorted-set",
            "5.0.0",
            POP_COST,
            "Removes the members with the highest scores, and returns them.",
            "key [count]",
        ),
    Spec::new("zpopmin", -2, FAST_WRITE, Categories::SORTEDSET)
        .keys(&[KeySpec::one(TAKEN)])
        .load(Load::Before)
        .on_keys(zpopmin)
        .docs(
            "sorted-set",
            "5.0.0",
            POP_COST,
            "Removes the members with the lowest scores, and returns them.",
            "key [count]",
        ),
    Spec::new("zrandmember", -2, READ, Categories::SORTEDSET)
        .keys(READ_OUT)
        .load(Load::OnMiss)
        .on_keys(zrandmember)
        .tips(RANDOM)
        .differs("With a negative `count`, a reply of more than 64 MiB is refused.")
        .docs(
            "sorted-set",
            "6.2.0",
            "O(N), N being the number of members returned",
            "Returns random members.",
            "key [count [WITHSCORES]]",
        ),
    Spec::new("zrank", -3, FAST_READ, Categories::SORTEDSET).keys(READ_OUT).load(Load::OnMiss).on_keys(zrank).docs(
        "sorted-set",
        "2.0.0",
        RANK_COST,
        "Returns the number of members with lower scores.",
        "key member [WITHSCORE]",
    ),
    Spec::new("zrem", -3, FAST_WRITE.union(Flags::ONLY_NAMED), Categories::SORTEDSET)
        .keys(DELETED_FROM)
        .load(Load::Before)
        .on_keys(zrem)
        .docs(
            "sorted-set",
            "1.2.0",
            "O(log(N)) for each member given, N being the size of the set",
            "Removes members, and returns how many of them existed. A set without members is removed, too.",
            "key member [member ...]",
        ),
    Spec::new("zrevrank", -3, FAST_READ, Categories::SORTEDSET)
        .keys(READ_OUT)
        .load(Load::OnMiss)
        .on_keys(zrevrank)
        .docs(
            "sorted-set",
            "2.0.0",
            RANK_COST,
            "Returns the number of members with higher scores.",
            "key member [WITHSCORE]",
        ),
    Spec::new("zscan", -3, READ, Categories::SORTEDSET)
        .keys(READ_OUT)
        .load(Load::OnMiss)
        .on_keys(zscan)
        .tips(RANDOM)
        .docs(
            "sorted-set",
            "2.8.0",
            "O(1) for a call, O(N) for a scan from beginning to end, N being the size of the set",
            "Iterates over the members and scores of a sorted set, a few in each call.",
            "key cursor [MATCH pattern] [COUNT count]",
        ),
    Spec::new("zscore", 3, FAST_READ, Categories::SORTEDSET).keys(READ_OUT).load(Load::OnMiss).on_keys(zscore).docs(
        "sorted-set",
        "1.2.0",
        "O(1)",
        "Returns the score of a member.",
        "key member",
    ),
];

/// The options of ZADD.
#[derive(Clone, Copy, Default)]
struct Options {
    only_new: bool,
    only_known: bool,
    only_greater: bool,
    only_less: bool,
    /// Reply with the number of changed members, not only of new ones.
    count_changed: bool,
    increment: bool,
}

impl Options {
    /// Adds the options of the call. Also returns the position of the first score.
    fn parse(mut self, call: &Call<'_>) -> Result<(Options, usize), CommandError> {
        let mut at = 2;
        while at < call.args.len() {
            let option = match () {
                () if call.is(at, "NX") => &mut self.only_new,
                () if call.is(at, "XX") => &mut self.only_known,
                () if call.is(at, "GT") => &mut self.only_greater,
                () if call.is(at, "LT") => &mut self.only_less,
                () if call.is(at, "CH") => &mut self.count_changed,
                () if call.is(at, "INCR") => &mut self.increment,
                () => break,
            };
            *option = true;
            at += 1;
        }
        self.check(call.args.len() - at).map(|()| (self, at))
    }

    /// `left` is the number of arguments after the options.
    fn check(self, left: usize) -> Result<(), CommandError> {
        let Options { only_new, only_known, only_greater, only_less, increment, .. } = self;
        if left == 0 || !left.is_multiple_of(2) {
            return Err(CommandError::Syntax);
        }
        let conflict = match () {
            () if only_new && only_known => "ERR XX and NX options at the same time are not compatible",
            () if usize::from(only_new) + usize::from(only_greater) + usize::from(only_less) > 1 => {
                "ERR GT, LT, and/or NX options at the same time are not compatible"
            }
            () if increment && left > 2 => "ERR INCR option supports a single increment-element pair",
            () => return Ok(()),
        };
        Err(CommandError::text(conflict))
    }

    /// Adds a member or changes its score. Returns the former score, and the new one. The new one
    /// is `None` if an option forbids the change.
    fn apply(
        self,
        set: &mut SortedSetMut<'_, '_>,
        member: &[u8],
        score: f64,
    ) -> Result<(Option<f64>, Option<f64>), CommandError> {
        let mut wanted = None;
        let before = set.update(member, |before| {
            let score = before.filter(|_| self.increment).map_or(score, |before| before + score);
            wanted = self.allows(before, score).then_some(score);
            wanted.filter(|score| !score.is_nan())
        });
        if wanted.is_some_and(f64::is_nan) {
            Err(CommandError::text("ERR resulting score is not a number (NaN)"))
        } else {
            Ok((before, wanted))
        }
    }

    /// True if the reply counts a member with this result of [`Self::apply`].
    #[inline]
    fn counts(self, before: Option<f64>, after: Option<f64>) -> bool {
        after.is_some() && (before.is_none() || self.count_changed && before != after)
    }

    fn allows(self, before: Option<f64>, score: f64) -> bool {
        match before {
            None => !self.only_known,
            Some(before) => {
                // An increment that leads to no number is an error in any case.
                let is_less = self.only_greater && score <= before;
                let is_greater = self.only_less && score >= before;
                !self.only_new && !is_less && !is_greater
            }
        }
    }
}

fn zadd(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    add(call, keyspace, Options::default())
}

/// The members that ZADD sets. Returns none with NX, GT, LT or INCR, because the result then
/// depends on the present score.
fn members_of_zadd(args: Args<'_>) -> Positions {
    let is_set_anyway = |arg: &&[u8]| arg.eq_ignore_ascii_case(b"ch") || arg.eq_ignore_ascii_case(b"xx");
    let first = 2 + args.iter().skip(2).take_while(is_set_anyway).count();
    match args.get(first).and_then(parse_score) {
        Some(_) => (first as u32 + 1..args.len() as u32).step_by(2).collect(),
        None => Positions::new(),
    }
}

fn zincrby(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    // As in Redis, ZINCRBY also has the options of ZADD.
    add(call, keyspace, Options { increment: true, ..Options::default() })
}

/// Adds the pairs of scores and members.
fn add(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, options: Options) -> Result<(), CommandError> {
    let (options, at) = options.parse(call)?;
    let pairs = call.args.skip(at);
    let scores = (0..pairs.len()).step_by(2).map(|at| parse_score(&pairs[at]).ok_or(CommandError::NotAFloat));
    let scores: SmallVec<f64, 8> = scores.collect::<Result<_, _>>()?;
    let changes = keyspace.changes();
    let counted = keyspace.update_sorted_set(&call.keys[0], !options.only_known, |set| {
        let (mut counted, mut last) = (0, None);
        for (number, score) in scores.iter().enumerate() {
            let member = &pairs[2 * number + 1];
            let before;
            (before, last) = options.apply(set, member, *score)?;
            counted += i64::from(options.counts(before, last));
        }
        Ok::<_, CommandError>((counted, last))
    })?;
    let (counted, last) = counted.transpose()?.unwrap_or_default();
    if options.increment && keyspace.changes() > changes {
        call.notify(keyspace, Classes::SORTED_SET, "zincr", &call.keys[0]);
    }
    match (options.increment, last) {
        (false, _) => call.reply.integer(counted),
        (true, Some(score)) => call.reply.double(score),
        (true, None) => call.reply.null(),
    }
    Ok(())
}

fn zrem(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let members = call.args.skip(2);
    let removed = keyspace.update_sorted_set(&call.keys[0], false, |set| {
        members.iter().filter(|member| set.remove(member).is_some()).count()
    })?;
    call.reply.integer(removed.unwrap_or(0) as i64);
    Ok(())
}

fn zcard(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let members = keyspace.read_sorted_set(&call.keys[0])?.map_or(0, |set| set.len());
    call.reply.integer(members as i64);
    Ok(())
}

fn zscore(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let set = keyspace.read_sorted_set(&call.keys[0])?;
    write_score(call, set.and_then(|set| set.score(call.arg(2))));
    Ok(())
}

fn zmscore(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let set = keyspace.read_sorted_set(&call.keys[0])?;
    let members = call.args.skip(2);
    call.reply.array(members.len());
    members.iter().for_each(|member| write_score(call, set.and_then(|set| set.score(member))));
    Ok(())
}

fn write_score(call: &mut Call<'_>, score: Option<f64>) {
    match score {
        Some(score) => call.reply.double(score),
        None => call.reply.null(),
    }
}

fn zrank(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    write_rank(call, keyspace, |rank, _| rank)
}

fn zrevrank(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    write_rank(call, keyspace, |rank, len| len - 1 - rank)
}

/// `counted` gets the member's rank and the size of the set, and returns the rank for the reply.
fn write_rank(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    counted: fn(usize, usize) -> usize,
) -> Result<(), CommandError> {
    let with_score = match call.args.len() {
        3 => false,
        4 if call.is(3, "WITHSCORE") => true,
        4 => return Err(CommandError::Syntax),
        _ => return Err(CommandError::Arity(call.command.full_name)),
    };
    let (set, member) = (keyspace.read_sorted_set(&call.keys[0])?, call.arg(2));
    match (set.and_then(|set| Some(counted(set.rank(member)?, set.len()))), with_score) {
        (None, false) => call.reply.null(),
        (None, true) => call.reply.null_array(),
        (Some(rank), false) => call.reply.integer(rank as i64),
        (Some(rank), true) => {
            call.reply.array(2);
            call.reply.integer(rank as i64);
            write_score(call, set.and_then(|set| set.score(member)));
        }
    }
    Ok(())
}
