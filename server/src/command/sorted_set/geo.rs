//! Geo commands: sorted sets whose scores are places on the earth.

mod area;
mod grid;
mod query;
mod search;

use forebay_resp::{Args, Protocol, Reply};
use forebay_store::Keyspace;

use super::{Options, READ, READ_OUT, UPDATED, WRITE};
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::Call;
use crate::command::call::spec::{Begin, Categories, Find, Flags, KeySpec, KeyUse, Load, Positions, Spec};
use grid::Point;
use query::{Dialect, destination, parse_point, parse_unit};
use search::search;

const GROW: Flags = WRITE.union(Flags::DENYOOM);
const SEARCHED: KeyUse = KeyUse::RO.union(KeyUse::ACCESS);
const STORED: KeyUse = KeyUse::OW.union(KeyUse::UPDATE);

const MEMBERS_COST: &str = "O(1) for each member given";
const SEARCH_COST: &str = "O(log(N)+M*log(M)), N being the size of the set and M the number of members near the area";

/// The first option of GEORADIUS and of GEORADIUSBYMEMBER.
const AFTER_POINT: u16 = 6;
const AFTER_MEMBER: u16 = 5;

pub(crate) const TABLE: &[Spec] = &[
    Spec::new("geoadd", -5, GROW.union(Flags::ONLY_NAMED), Categories::GEO)
        .keys(UPDATED)
        .load(Load::Before)
        .event(Classes::SORTED_SET, "zadd")
        .on_keys(geoadd)
        .sets(members_of_geoadd)
        .docs(
            "geo",
            "3.2.0",
            "O(log(N)) for each member given, N being the size of the set",
            "Adds members with their places, or moves them.",
            "key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]",
        ),
    read("geodist", -4).on_keys(geodist).docs(
        "geo",
        "3.2.0",
        "O(1)",
        "Returns the distance between two members.",
        "key member1 member2 [M | KM | FT | MI]",
    ),
    read("geohash", -2).on_keys(geohash).docs(
        "geo",
        "3.2.0",
        MEMBERS_COST,
        "Returns the places of members as geohash strings.",
        "key [member [member ...]]",
    ),
    read("geopos", -2).on_keys(geopos).docs(
        "geo",
        "3.2.0",
        MEMBERS_COST,
        "Returns the longitude and latitude of members.",
        "key [member [member ...]]",
    ),
    storing("georadius", -6)
        .keys(&[
            KeySpec::one(SEARCHED),
            stored_after("STORE", AFTER_POINT, |args| destination(args, AFTER_POINT, "STORE")),
            stored_after("STOREDIST", AFTER_POINT, |args| destination(args, AFTER_POINT, "STOREDIST")),
        ])
        .on_keys(|call, keyspace| search(call, keyspace, Dialect::AroundPoint))
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with `BYRADIUS`")
        .docs(
            "geo",
            "3.2.0",
            SEARCH_COST,
            "Returns or stores the members within a distance of a place.",
            "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] \
             [ASC | DESC] [STORE destination] [STOREDIST destination]",
        ),
    read("georadius_ro", -6)
        .on_keys(|call, keyspace| search(call, keyspace, Dialect::AroundPoint))
        .deprecated("6.2.0", "`GEOSEARCH` with `BYRADIUS`")
        .docs(
            "geo",
            "3.2.10",
            SEARCH_COST,
            "Returns the members within a distance of a place.",
            "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] \
             [ASC | DESC]",
        ),
    storing("georadiusbymember", -5)
        .keys(&[
            KeySpec::one(SEARCHED),
            stored_after("STORE", AFTER_MEMBER, |args| destination(args, AFTER_MEMBER, "STORE")),
            stored_after("STOREDIST", AFTER_MEMBER, |args| destination(args, AFTER_MEMBER, "STOREDIST")),
        ])
        .on_keys(|call, keyspace| search(call, keyspace, Dialect::AroundMember))
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with `FROMMEMBER`")
        .docs(
            "geo",
            "3.2.0",
            SEARCH_COST,
            "Returns or stores the members within a distance of a member.",
            "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] \
             [STORE destination] [STOREDIST destination]",
        ),
    read("georadiusbymember_ro", -5)
        .on_keys(|call, keyspace| search(call, keyspace, Dialect::AroundMember))
        .deprecated("6.2.0", "`GEOSEARCH` with `FROMMEMBER`")
        .docs(
            "geo",
            "3.2.10",
            SEARCH_COST,
            "Returns the members within a distance of a member.",
            "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
        ),
    read("geosearch", -7).on_keys(|call, keyspace| search(call, keyspace, Dialect::Search)).docs(
        "geo",
        "6.2.0",
        SEARCH_COST,
        "Returns the members in a circle or a box.",
        "key <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | KM | FT | MI> | \
         BYBOX width height <M | KM | FT | MI>> [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
    ),
    Spec::new("geosearchstore", -8, GROW, Categories::GEO)
        .keys(&[KeySpec::one(STORED), KeySpec::at(SEARCHED, 2)])
        .load(Load::AllBefore)
        .event(Classes::SORTED_SET, "geosearchstore")
        .on_keys(|call, keyspace| search(call, keyspace, Dialect::SearchStore))
        .docs(
            "geo",
            "6.2.0",
            SEARCH_COST,
            "Stores the members in a circle or a box, with their places or their distances.",
            "destination source <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius \
             <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI>> [ASC | DESC] [COUNT count [ANY]] [STOREDIST]",
        ),
];

const fn read(name: &'static str, arity: i16) -> Spec {
    Spec::new(name, arity, READ, Categories::GEO).keys(READ_OUT).load(Load::OnMiss)
}

/// A search with the options STORE and STOREDIST.
const fn storing(name: &'static str, arity: i16) -> Spec {
    Spec::new(name, arity, GROW.union(Flags::MOVABLE_KEYS), Categories::GEO)
        .load(Load::AllBefore)
        .event(Classes::SORTED_SET, "georadiusstore")
}

const fn stored_after(word: &'static str, from: u16, search: fn(Args<'_>) -> Option<usize>) -> KeySpec {
    let find = Find::Range { last: 0, step: 1, limit: 0 };
    KeySpec { uses: STORED, begin: Begin::Keyword { word, from, search }, find, notes: None }
}

fn geoadd(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (options, first) = options_of_geoadd(call.args);
    let rest = call.args.len() - first;
    if rest == 0 || !rest.is_multiple_of(3) || options.only_new && options.only_known {
        return Err(CommandError::Syntax);
    }
    let place = |at: usize| Ok((call.arg(at + 2), parse_point(call.args, at)?.score()));
    let places: Vec<_> = (first..call.args.len()).step_by(3).map(place).collect::<Result<_, CommandError>>()?;
    let counted = keyspace.update_sorted_set(&call.keys[0], !options.only_known, |set| {
        places.iter().try_fold(0, |counted, (member, score)| {
            let (before, after) = options.apply(set, member, *score)?;
            Ok::<_, CommandError>(counted + i64::from(options.counts(before, after)))
        })
    })?;
    call.reply.integer(counted.transpose()?.unwrap_or_default());
    Ok(())
}

/// Also returns the position of the first longitude.
fn options_of_geoadd(args: Args<'_>) -> (Options, usize) {
    let mut options = Options::default();
    for (at, word) in args.iter().enumerate().skip(2) {
        match word {
            word if word.eq_ignore_ascii_case(b"NX") => options.only_new = true,
            word if word.eq_ignore_ascii_case(b"XX") => options.only_known = true,
            word if word.eq_ignore_ascii_case(b"CH") => options.count_changed = true,
            _ => return (options, at),
        }
    }
    (options, args.len())
}

/// The members that GEOADD sets. With NX, that depends on the present members.
fn members_of_geoadd(args: Args<'_>) -> Positions {
    match options_of_geoadd(args) {
        (Options { only_new: true, .. }, _) => Positions::new(),
        (_, first) => (first as u32 + 2..args.len() as u32).step_by(3).collect(),
    }
}

fn geodist(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let unit = match call.args.len() {
        4 => 1.0,
        5 => parse_unit(call.arg(4))?,
        _ => return Err(CommandError::Syntax),
    };
    let set = keyspace.read_sorted_set(&call.keys[0])?;
    let point = |at| set?.score(call.arg(at)).map(Point::of_score);
    match point(2).zip(point(3)) {
        Some((one, other)) => write_distance(call.reply, one.meters_to(other) / unit),
        None => call.reply.null(),
    }
    Ok(())
}

fn geohash(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    write_each_member(call, keyspace, |reply, point| match point {
        Some(point) => reply.bulk(&point.geohash()),
        None => reply.null(),
    })
}

fn geopos(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    write_each_member(call, keyspace, |reply, point| match point {
        Some(point) => write_point(reply, point),
        None => reply.null_array(),
    })
}

fn write_each_member(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    write: fn(&mut Reply, Option<Point>),
) -> Result<(), CommandError> {
    let (set, members) = (keyspace.read_sorted_set(&call.keys[0])?, call.args.skip(2));
    call.reply.array(members.len());
    for member in members.iter() {
        write(call.reply, set.and_then(|set| set.score(member)).map(Point::of_score));
    }
    Ok(())
}

/// Writes four decimals. As in Redis, the number is scaled before it is rounded.
fn write_distance(reply: &mut Reply, distance: f64) {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    reply.bulk_text(format_args!("{}.{:04}", scaled / 10_000, scaled % 10_000));
}

/// Writes each coordinate with up to 17 decimals, as Redis does. [`Reply::double`] would write
/// fewer.
fn write_point(reply: &mut Reply, point: Point) {
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        let text = format!("{degrees:.17}");
        let text = text.trim_end_matches('0').trim_end_matches('.');
        match reply.protocol() {
            Protocol::Resp2 => reply.bulk(text.as_bytes()),
            Protocol::Resp3 => reply.raw(format!(",{text}\r\n").as_bytes()),
        }
    }
}
