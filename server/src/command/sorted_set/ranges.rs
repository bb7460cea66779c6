//! Commands about ranges of a sorted set: by rank, by score, or by the order of the members.

use std::ops::Range;

use forebay_store::{Keyspace, SortedSetRef};

use super::bounds::{Bounds, Order};
use super::scored_members::{Form, collect_members, write_members};
use crate::base::error::CommandError;
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Spec};
use crate::command::key_specs::{DELETED_FROM, READ_OUT};

const READ: Flags = Flags::READONLY;
const FAST_READ: Flags = READ.union(Flags::FAST);
const WRITE: Flags = Flags::WRITE;

const COST: &str = "O(log(N)+M), N being the size of the set and M the number of members returned";
const REMOVAL_COST: &str = "O(M*log(N)), N being the size of the set and M the number of members removed";
const COUNT_COST: &str = "O(log(N)), N being the size of the set";

pub(crate) const TABLE: &[Spec] = &[
    count("zcount").on_keys(|call, keyspace| count_within(call, keyspace, Order::Score)).docs(
        "sorted-set",
        "2.0.0",
        COUNT_COST,
        "Returns the number of members with scores in a range.",
        "key min max",
    ),
    count("zlexcount").on_keys(|call, keyspace| count_within(call, keyspace, Order::Member)).docs(
        "sorted-set",
        "2.8.9",
        COUNT_COST,
        "Returns the number of members between two members. All scores must be equal.",
        "key min max",
    ),
    read("zrange").on_keys(zrange).docs(
        "sorted-set",
        "1.2.0",
        COST,
        "Returns the members in a range of ranks, of scores, or of members.",
        "key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
    ),
    read("zrangebylex").on_keys(zrangebylex).deprecated("6.2.0", "`ZRANGE` with `BYLEX`").docs(
        "sorted-set",
        "2.8.9",
        COST,
        "Returns the members between two members. All scores must be equal.",
        "key min max [LIMIT offset count]",
    ),
    read("zrangebyscore").on_keys(zrangebyscore).deprecated("6.2.0", "`ZRANGE` with `BYSCORE`").docs(
        "sorted-set",
        "1.0.5",
        COST,
        "Returns the members with scores in a range.",
        "key min max [WITHSCORES] [LIMIT offset count]",
    ),
    Spec::new("zrangestore", -5, WRITE.union(Flags::DENYOOM), Categories::SORTEDSET)
        .keys(&[KeySpec::at(KeyUse::OW.union(KeyUse::UPDATE), 1), KeySpec::at(KeyUse::RO.union(KeyUse::ACCESS), 2)])
        .load(Load::AllBefore)
        .on_keys(zrangestore)
        .docs(
            "sorted-set",
            "6.2.0",
            "O(M*log(M)), M being the number of members stored",
            "Stores a range of members under another key.",
            "dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
        ),
    remove("zremrangebylex").on_keys(|call, keyspace| remove_within(call, keyspace, Order::Member)).docs(
        "sorted-set",
        "2.8.9",
        REMOVAL_COST,
        "Removes the members between two members. All scores must be equal.",
        "key min max",
    ),
    remove("zremrangebyrank").on_keys(|call, keyspace| remove_within(call, keyspace, Order::Rank)).docs(
        "sorted-set",
        "2.0.0",
        REMOVAL_COST,
        "Removes the members in a range of ranks.",
        "key start stop",
    ),
    remove("zremrangebyscore").on_keys(|call, keyspace| remove_within(call, keyspace, Order::Score)).docs(
        "sorted-set",
        "1.2.0",
        REMOVAL_COST,
        "Removes the members with scores in a range.",
        "key min max",
    ),
    read("zrevrange").on_keys(zrevrange).deprecated("6.2.0", "`ZRANGE` with `REV`").docs(
        "sorted-set",
        "1.2.0",
        COST,
        "Returns the members in a range of ranks, beginning with the highest score.",
        "key start stop [WITHSCORES]",
    ),
    read("zrevrangebylex").on_keys(zrevrangebylex).deprecated("6.2.0", "`ZRANGE` with `REV` and `BYLEX`").docs(
        "sorted-set",
        "2.8.9",
        COST,
        "Returns the members between two members in reverse order. All scores must be equal.",
        "key max min [LIMIT offset count]",
    ),
    read("zrevrangebyscore").on_keys(zrevrangebyscore).deprecated("6.2.0", "`ZRANGE` with `REV` and `BYSCORE`").docs(
        "sorted-set",
        "2.2.0",
        COST,
        "Returns the members with scores in a range, beginning with the highest score.",
        "key max min [WITHSCORES] [LIMIT offset count]",
    ),
];

const fn read(name: &'static str) -> Spec {
    Spec::new(name, -4, READ, Categories::SORTEDSET).keys(READ_OUT).load(Load::OnMiss)
}

const fn count(name: &'static str) -> Spec {
    Spec::new(name, 4, FAST_READ, Categories::SORTEDSET).keys(READ_OUT).load(Load::OnMiss)
}

const fn remove(name: &'static str) -> Spec {
    Spec::new(name, 4, WRITE, Categories::SORTEDSET).keys(DELETED_FROM).load(Load::Before)
}

/// The members that a command selects.
struct Selection {
    bounds: Bounds,
    is_reversed: bool,
    /// The number of members to skip, and the most members. A negative number of members to skip
    /// selects nothing, and a negative maximum means no limit.
    limit: Option<(i64, i64)>,
    with_scores: bool,
}

impl Selection {
    /// Reads the two ends of the range at argument `at`, and the options behind them. `order` and
    /// `is_reversed` are given by some commands. The others have options for them.
    fn parse(
        call: &Call<'_>,
        at: usize,
        order: Option<Order>,
        is_reversed: Option<bool>,
        allows_scores: bool,
    ) -> Result<Selection, CommandError> {
        let (mut chosen_order, mut chosen_direction, mut limit, mut with_scores) = (order, is_reversed, None, false);
        let mut option = at + 2;
        while option < call.args.len() {
            if call.is(option, "WITHSCORES") && allows_scores {
                with_scores = true;
            } else if call.is(option, "LIMIT") && option + 2 < call.args.len() {
                limit = Some((call.integer(option + 1)?, call.integer(option + 2)?));
                option += 2;
            } else if call.is(option, "REV") && chosen_direction.is_none() {
                chosen_direction = Some(true);
            } else if call.is(option, "BYLEX") && chosen_order.is_none() {
                chosen_order = Some(Order::Member);
            } else if call.is(option, "BYSCORE") && chosen_order.is_none() {
                chosen_order = Some(Order::Score);
            } else {
                return Err(CommandError::Syntax);
            }
            option += 1;
        }
        let (order, is_reversed) = (chosen_order.unwrap_or(Order::Rank), chosen_direction.unwrap_or(false));
        // As in Redis, a limit without an effect is allowed.
        if order == Order::Rank && limit.is_some_and(|(_, most)| most != -1) {
            return Err(CommandError::text(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if order == Order::Member && with_scores {
            return Err(CommandError::text("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        let ends = if is_reversed && order != Order::Rank { [at + 1, at] } else { [at, at + 1] };
        Ok(Selection { bounds: Bounds::parse(call, order, ends)?, is_reversed, limit, with_scores })
    }

    /// The ranks of the selected members.
    fn ranks(&self, set: SortedSetRef<'_>) -> Range<usize> {
        let mut ranks = self.bounds.ranks(set);
        if let (Bounds::Ranks(_), true) = (&self.bounds, self.is_reversed) {
            ranks = set.len() - ranks.end..set.len() - ranks.start;
        }
        let Some((skipped, most)) = self.limit.filter(|_| !matches!(self.bounds, Bounds::Ranks(_))) else {
            return ranks;
        };
        let skipped = usize::try_from(skipped).unwrap_or(usize::MAX).min(ranks.len());
        let count = usize::try_from(most).unwrap_or(usize::MAX).min(ranks.len() - skipped);
        if self.is_reversed {
            ranks.end - skipped - count..ranks.end - skipped
        } else {
            ranks.start + skipped..ranks.start + skipped + count
        }
    }
}

fn zrange(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    reply_with(call, keyspace, None, None)
}

fn zrevrange(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    reply_with(call, keyspace, Some(Order::Rank), Some(true))
}

fn zrangebyscore(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    reply_with(call, keyspace, Some(Order::Score), Some(false))
}

fn zrevrangebyscore(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    reply_with(call, keyspace, Some(Order::Score), Some(true))
}

fn zrangebylex(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    reply_with(call, keyspace, Some(Order::Member), Some(false))
}

fn zrevrangebylex(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    reply_with(call, keyspace, Some(Order::Member), Some(true))
}

fn reply_with(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    order: Option<Order>,
    is_reversed: Option<bool>,
) -> Result<(), CommandError> {
    let selection = Selection::parse(call, 2, order, is_reversed, true)?;
    let Some(set) = keyspace.read_sorted_set(&call.keys[0])? else {
        call.reply.array(0);
        return Ok(());
    };
    let ranks = selection.ranks(set);
    let (count, members) = (ranks.len(), set.range(ranks));
    let form = if selection.with_scores { Form::WithScores } else { Form::Members };
    if selection.is_reversed {
        write_members(call, count, members.rev(), form)
    } else {
        write_members(call, count, members, form)
    }
}

fn zrangestore(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let selection = Selection::parse(call, 3, None, None, false)?;
    let [destination, source] = [&call.keys[0], &call.keys[1]];
    let members = keyspace.read_sorted_set(source)?.into_iter().flat_map(|set| set.range(selection.ranks(set)));
    collect_members(call, members)?.store(call, keyspace, destination);
    Ok(())
}

fn count_within(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, order: Order) -> Result<(), CommandError> {
    let bounds = Bounds::parse(call, order, [2, 3])?;
    let count = keyspace.read_sorted_set(&call.keys[0])?.map_or(0, |set| bounds.ranks(set).len());
    call.reply.integer(count as i64);
    Ok(())
}

fn remove_within(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, order: Order) -> Result<(), CommandError> {
    let bounds = Bounds::parse(call, order, [2, 3])?;
    let removed = keyspace.update_sorted_set(&call.keys[0], false, |set| {
        let ranks = bounds.ranks(set.as_ref());
        let removed = ranks.len();
        set.remove_range(ranks);
        removed
    })?;
    call.reply.integer(removed.unwrap_or(0) as i64);
    Ok(())
}
