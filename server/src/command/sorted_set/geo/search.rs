//! Finds the members in an area, and returns or stores them.

use forebay_resp::Reply;
use forebay_store::{Keyspace, SortedSetRef};

use super::area::Area;
use super::grid::Point;
use super::query::{Dialect, Order, Query, StoredScore};
use super::{write_distance, write_point};
use crate::base::error::CommandError;
use crate::command::call::Call;
use crate::command::sorted_set::scored_members::collect_members;

/// A member in the area.
struct Match<'s> {
    member: &'s [u8],
    score: f64,
    /// From the center.
    meters: f64,
    /// The same in the query's unit.
    distance: f64,
}

/// The handler of GEOSEARCH, GEORADIUS and their variants.
pub(super) fn search(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, dialect: Dialect) -> Result<(), CommandError> {
    let (source, destination) = match dialect {
        Dialect::SearchStore => (&call.keys[1], call.keys.first()),
        _ => (&call.keys[0], call.keys.get(1)),
    };
    let set = keyspace.read_sorted_set(source)?;
    let query = Query::parse(call, dialect, set)?;
    let matches = set.zip(query.area()).map(|(set, area)| find(set, &area, &query)).unwrap_or_default();
    let Some((stored, destination)) = query.stores.zip(destination) else {
        write_matches(call.reply, &matches, &query);
        return Ok(());
    };
    let score = |found: &Match<'_>| if stored == StoredScore::Distance { found.distance } else { found.score };
    let members: Vec<_> = matches.iter().map(|found| (found.member.to_vec(), score(found))).collect();
    collect_members(call, members.into_iter())?.store(call, keyspace, destination);
    Ok(())
}

fn find<'s>(set: SortedSetRef<'s>, area: &Area, query: &Query) -> Vec<Match<'s>> {
    let rank_of = |limit: f64| set.partition_point(|_, score| score < limit);
    let candidates = area.cells().into_iter().flat_map(|cell| {
        let scores = cell.scores();
        set.range(rank_of(scores.start)..rank_of(scores.end))
    });
    let inside = candidates.filter_map(|(member, score)| {
        let meters = area.meters_to(Point::of_score(score))?;
        Some(Match { member, score, meters, distance: meters / area.unit })
    });
    let count = query.count.unwrap_or(usize::MAX);
    let mut matches: Vec<_> = inside.take(if query.takes_any { count } else { usize::MAX }).collect();
    // COUNT without ANY asks for the nearest members.
    match query.order.or((query.count.is_some() && !query.takes_any).then_some(Order::NearestFirst)) {
        Some(Order::NearestFirst) => matches.sort_by(|one, other| one.meters.total_cmp(&other.meters)),
        Some(Order::FarthestFirst) => matches.sort_by(|one, other| other.meters.total_cmp(&one.meters)),
        None => {}
    }
    matches.truncate(count);
    matches
}

fn write_matches(reply: &mut Reply, matches: &[Match<'_>], query: &Query) {
    let details = usize::from(query.with_distance) + usize::from(query.with_score) + usize::from(query.with_point);
    reply.array(matches.len());
    for found in matches {
        if details > 0 {
            reply.array(1 + details);
        }
        reply.bulk(found.member);
        if query.with_distance {
            write_distance(reply, found.distance);
        }
        if query.with_score {
            reply.integer(found.score as i64);
        }
        if query.with_point {
            write_point(reply, Point::of_score(found.score));
        }
    }
}
