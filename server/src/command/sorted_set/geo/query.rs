//! Reads the arguments of GEOSEARCH, GEORADIUS and their variants.

use forebay_resp::Args;
use forebay_store::SortedSetRef;

use super::area::{Area, Outline};
use super::grid::Point;
use super::{AFTER_MEMBER, AFTER_POINT};
use crate::base::error::CommandError;
use crate::command::argument::scores::parse_score;
use crate::command::call::Call;
use crate::command::call::options::OptionParser;
use crate::command::call::spec::Flags;

/// The units of distances, with their meters.
const UNITS: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];

/// The way in which a command names its area.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    /// GEORADIUS.
    AroundPoint,
    /// GEORADIUSBYMEMBER.
    AroundMember,
    /// GEOSEARCH.
    Search,
    /// GEOSEARCHSTORE.
    SearchStore,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    NearestFirst,
    FarthestFirst,
}

/// The scores with which a result is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StoredScore {
    Place,
    Distance,
}

#[derive(Clone, Copy)]
enum Center {
    Point(Point),
    /// A member's place. `None` if the key is missing.
    Member(Option<Point>),
}

/// A search with its options.
#[derive(Default)]
pub(super) struct Query {
    center: Option<Center>,
    /// With the meters in its unit.
    outline: Option<(Outline, f64)>,
    pub(super) order: Option<Order>,
    pub(super) count: Option<usize>,
    /// The search ends with the first `count` members that it finds.
    pub(super) takes_any: bool,
    pub(super) with_distance: bool,
    pub(super) with_score: bool,
    pub(super) with_point: bool,
    pub(super) stores: Option<StoredScore>,
}

impl Query {
    /// `set` is the searched set, if it exists.
    pub(super) fn parse(
        call: &Call<'_>,
        dialect: Dialect,
        set: Option<SortedSetRef<'_>>,
    ) -> Result<Query, CommandError> {
        let mut query = Query::default();
        let mut options = OptionParser::new(call.args, query.read_fixed_arguments(call, dialect, set)?);
        while options.has_more() {
            let is_known = query.read_common_option(call, &mut options)?
                || match dialect {
                    Dialect::AroundPoint | Dialect::AroundMember => query.read_destination(call, &mut options),
                    Dialect::Search | Dialect::SearchStore => query.read_search_option(call, &mut options, set)?,
                };
            if !is_known {
                return Err(CommandError::Syntax);
            }
        }
        query.check(call, dialect).map(|()| query)
    }

    /// `None` if the center is a member of a missing key.
    pub(super) fn area(&self) -> Option<Area> {
        let (Center::Point(center) | Center::Member(Some(center))) = self.center? else { return None };
        self.outline.map(|(outline, unit)| Area { center, outline, unit })
    }

    /// Returns the position of the first option.
    fn read_fixed_arguments(
        &mut self,
        call: &Call<'_>,
        dialect: Dialect,
        set: Option<SortedSetRef<'_>>,
    ) -> Result<usize, CommandError> {
        match dialect {
            Dialect::AroundPoint => {
                self.center = Some(Center::Point(parse_point(call.args, 2)?));
                self.outline = Some(parse_circle(call, 4)?);
                Ok(AFTER_POINT.into())
            }
            Dialect::AroundMember => {
                self.center = Some(member_as_center(set, call.arg(2))?);
                // As in Redis, the radius is not checked if the key is missing.
                self.outline = set.map(|_| parse_circle(call, 3)).transpose()?;
                Ok(AFTER_MEMBER.into())
            }
            Dialect::Search => Ok(2),
            Dialect::SearchStore => {
                self.stores = Some(StoredScore::Place);
                Ok(3)
            }
        }
    }

    /// False if the next option is not one that all dialects have.
    fn read_common_option(&mut self, call: &Call<'_>, options: &mut OptionParser<'_>) -> Result<bool, CommandError> {
        match () {
            () if options.flag("WITHDIST") => self.with_distance = true,
            () if options.flag("WITHHASH") => self.with_score = true,
            () if options.flag("WITHCOORD") => self.with_point = true,
            () if options.flag("ANY") => self.takes_any = true,
            () if options.flag("ASC") => self.order = Some(Order::NearestFirst),
            () if options.flag("DESC") => self.order = Some(Order::FarthestFirst),
            () => {
                let Some(at) = options.value("COUNT") else { return Ok(false) };
                let count = usize::try_from(call.integer(at)?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or(CommandError::text("ERR COUNT must be > 0"))?);
            }
        }
        Ok(true)
    }

    /// The key itself is found by [`destination`].
    fn read_destination(&mut self, call: &Call<'_>, options: &mut OptionParser<'_>) -> bool {
        self.stores = match () {
            () if !call.command.spec.flags.contains(Flags::WRITE) => return false,
            () if options.value("STORE").is_some() => Some(StoredScore::Place),
            () if options.value("STOREDIST").is_some() => Some(StoredScore::Distance),
            () => return false,
        };
        true
    }

    /// An option may be repeated, but it may not follow its alternative.
    fn read_search_option(
        &mut self,
        call: &Call<'_>,
        options: &mut OptionParser<'_>,
        set: Option<SortedSetRef<'_>>,
    ) -> Result<bool, CommandError> {
        if self.stores.is_some() && options.flag("STOREDIST") {
            self.stores = Some(StoredScore::Distance);
        } else if !matches!(self.center, Some(Center::Point(_)))
            && let Some(at) = options.value("FROMMEMBER")
        {
            self.center = Some(member_as_center(set, call.arg(at))?);
        } else if !matches!(self.center, Some(Center::Member(_)))
            && let Some(at) = options.values("FROMLONLAT", 2)
        {
            self.center = Some(Center::Point(parse_point(call.args, at)?));
        } else if !matches!(self.outline, Some((Outline::Box { .. }, _)))
            && let Some(at) = options.values("BYRADIUS", 2)
        {
            self.outline = Some(parse_circle(call, at)?);
        } else if !matches!(self.outline, Some((Outline::Circle { .. }, _)))
            && let Some(at) = options.values("BYBOX", 3)
        {
            self.outline = Some(parse_box(call, at)?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn check(&self, call: &Call<'_>, dialect: Dialect) -> Result<(), CommandError> {
        let problem = if self.stores.is_some() && (self.with_distance || self.with_score || self.with_point) {
            let subject = if dialect == Dialect::SearchStore { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            format!("{subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if self.center.is_none() {
            format!("exactly one of FROMMEMBER or FROMLONLAT can be specified for {}", call.text(0))
        } else if self.outline.is_none() && dialect != Dialect::AroundMember {
            format!("exactly one of BYRADIUS and BYBOX can be specified for {}", call.text(0))
        } else if self.takes_any && self.count.is_none() {
            "the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(());
        };
        Err(format!("ERR {problem}").into())
    }
}

/// The position of the key after `word`, among the options from argument `at` on. Only the last
/// STORE or STOREDIST counts, so a request has at most one destination.
pub(super) fn destination(args: Args<'_>, at: u16, word: &str) -> Option<usize> {
    let is = |at: usize, word: &str| args[at].eq_ignore_ascii_case(word.as_bytes());
    let (mut at, mut last) = (usize::from(at), None);
    while at + 1 < args.len() {
        if is(at, "STORE") || is(at, "STOREDIST") {
            last = Some(at);
            at += 1;
        }
        at += 1;
    }
    last.filter(|at| is(*at, word)).map(|at| at + 1)
}

/// Reads the longitude at argument `at`, and the latitude after it.
pub(super) fn parse_point(args: Args<'_>, at: usize) -> Result<Point, CommandError> {
    let degrees = |at: usize| parse_score(&args[at]).ok_or(CommandError::NotAFloat);
    let point = Point { longitude: degrees(at)?, latitude: degrees(at + 1)? };
    if point.is_on_the_grid() {
        return Ok(point);
    }
    Err(format!("ERR invalid longitude,latitude pair {:.6},{:.6}", point.longitude, point.latitude).into())
}

/// The meters in a unit.
pub(super) fn parse_unit(word: &[u8]) -> Result<f64, CommandError> {
    let unit = UNITS.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    unit.map(|(_, meters)| *meters).ok_or(CommandError::text("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn member_as_center(set: Option<SortedSetRef<'_>>, member: &[u8]) -> Result<Center, CommandError> {
    let score =
        set.map(|set| set.score(member).ok_or(CommandError::text("ERR could not decode requested zset member")));
    Ok(Center::Member(score.transpose()?.map(Point::of_score)))
}

fn parse_circle(call: &Call<'_>, at: usize) -> Result<(Outline, f64), CommandError> {
    let radius = parse_score(call.arg(at)).ok_or(CommandError::text("ERR need numeric radius"))?;
    if radius < 0.0 {
        return Err(CommandError::text("ERR radius cannot be negative"));
    }
    Ok((Outline::Circle { radius }, parse_unit(call.arg(at + 1))?))
}

fn parse_box(call: &Call<'_>, at: usize) -> Result<(Outline, f64), CommandError> {
    let width = parse_score(call.arg(at)).ok_or(CommandError::text("ERR need numeric width"))?;
    let height = parse_score(call.arg(at + 1)).ok_or(CommandError::text("ERR need numeric height"))?;
    if width < 0.0 || height < 0.0 {
        return Err(CommandError::text("ERR height or width cannot be negative"));
    }
    Ok((Outline::Box { width, height }, parse_unit(call.arg(at + 2))?))
}
