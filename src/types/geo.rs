//! Positions on the earth. They are the members of a sorted set, and have its rows.
//!
//! ```text
//! score | 26 bits of the longitude and 26 of the latitude, in turns
//! ```

mod earth;

use super::base::args::Args;
use super::base::data::{Data, Outcome};
use super::base::definition::Code::{Change, Query};
use super::base::definition::Definition;
use super::base::facts::commands;
use super::base::syntax::SYNTAX;
use super::base::value::Value;
use super::sorted_set::{self, Add, NOT_A_FLOAT, Order, Score, parse_score, rank, score_of};
use crate::types::collection::Kind::SortedSet;
use crate::types::collection::Rows;
use earth::{Point, Shape};

commands! {
    static COMMANDS: [Definition];

    group "geo"
    /// Adds members with their positions, or moves them.
    "GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]"
    "geoadd" -5 [GROWS] [Write Geo] [UPDATE.at(1)] => Change(geoadd);
    /// Measures how far two members are apart.
    "GEODIST key member1 member2 [M | KM | FT | MI]"
    "geodist" -4 [] [Read Geo] [READ.at(1)] => Query(geodist),
        returns: Some(Args::len);
    /// Returns the positions of members as geohashes.
    "GEOHASH key [member ...]"
    "geohash" -2 [] [Read Geo] [READ.at(1)] => Query(geohash),
        returns: Some(Args::len);
    /// Returns the positions of members in degrees.
    "GEOPOS key [member ...]"
    "geopos" -2 [] [Read Geo] [READ.at(1)] => Query(geopos),
        returns: Some(Args::len);
    /// Returns or stores the members near a position.
    "GEORADIUS key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] \
     [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]"
    "georadius" -6 [GROWS STORES] [Write Geo]
        [READ.at(1), REPLACE.after("STORE", 6), REPLACE.after("STOREDIST", 6)] =>
        Change(|args, data| store(args, data, SearchForm::Position)), event: Some("georadiusstore");
    /// Returns the members near a position.
    "GEORADIUS_RO key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] \
     [WITHHASH] [COUNT count [ANY]] [ASC | DESC]"
    "georadius_ro" -6 [] [Read Geo] [READ.at(1)] =>
        Query(|args, data| query(args, data, SearchForm::Position));
    /// Returns or stores the members near a member.
    "GEORADIUSBYMEMBER key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] \
     [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]"
    "georadiusbymember" -5 [GROWS STORES] [Write Geo]
        [READ.at(1), REPLACE.after("STORE", 5), REPLACE.after("STOREDIST", 5)] =>
        Change(|args, data| store(args, data, SearchForm::Member)), event: Some("georadiusstore");
    /// Returns the members near a member.
    "GEORADIUSBYMEMBER_RO key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] \
     [COUNT count [ANY]] [ASC | DESC]"
    "georadiusbymember_ro" -5 [] [Read Geo] [READ.at(1)] =>
        Query(|args, data| query(args, data, SearchForm::Member));
    /// Returns the members in a circle or a box.
    "GEOSEARCH key <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | KM \
     | FT | MI> | BYBOX width height <M | KM | FT | MI>> [ASC | DESC] [COUNT count [ANY]] \
     [WITHCOORD] [WITHDIST] [WITHHASH]"
    "geosearch" -7 [] [Read Geo] [READ.at(1)] =>
        Query(|args, data| query(args, data, SearchForm::Options));
    /// Stores the members in a circle or a box.
    "GEOSEARCHSTORE destination source <FROMMEMBER member | FROMLONLAT longitude latitude> \
     <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI>> [ASC | DESC] \
     [COUNT count [ANY]] [STOREDIST]"
    "geosearchstore" -8 [GROWS STORES] [Write Geo] [REPLACE.at(1), READ.at(2)] =>
        Change(|args, data| store(args, data, SearchForm::Options));
}

fn parse_point(args: &Args, i: usize) -> Outcome<Point> {
    let degrees = parse_score(&args[i]).zip(parse_score(&args[i + 1]));
    let (longitude, latitude) = degrees.ok_or(NOT_A_FLOAT)?;
    let point = Point { longitude, latitude };
    if !point.is_on_map() {
        let error = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(error.into());
    }
    Ok(point)
}

/// Returns the meters in a unit.
fn parse_unit(args: &Args, i: usize) -> Outcome<f64> {
    match &args.keyword(i)[..] {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err("ERR unsupported unit provided. please use M, KM, FT, MI".into()),
    }
}

/// Returns a circle and its unit.
fn parse_circle(args: &Args, i: usize) -> Outcome<(Shape, f64)> {
    let radius = parse_score(&args[i]).ok_or("ERR need numeric radius")?;
    if radius < 0.0 {
        return Err("ERR radius cannot be negative".into());
    }
    parse_unit(args, i + 1).map(|unit| (Shape::Circle(radius * unit), unit))
}

/// Returns a box and its unit.
fn parse_box(args: &Args, i: usize) -> Outcome<(Shape, f64)> {
    let width = parse_score(&args[i]).ok_or("ERR need numeric width")?;
    let height = parse_score(&args[i + 1]).ok_or("ERR need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err("ERR height or width cannot be negative".into());
    }
    let unit = parse_unit(args, i + 2)?;
    Ok((Shape::Box { east: width * unit / 2.0, north: height * unit / 2.0 }, unit))
}

fn position(set: &Rows, member: &[u8]) -> Option<Point> {
    score_of(set, member).map(Point::from_score)
}

/// The position of the member at the center of a search. An absent key is no error.
fn center_at(set: &Rows, member: &[u8]) -> Outcome<Point> {
    let center = position(set, member).or(set.is_empty().then(Point::default));
    Ok(center.ok_or("ERR could not decode requested zset member")?)
}

fn coordinates(point: Point) -> Value {
    Value::List(vec![Score(point.longitude).into(), Score(point.latitude).into()])
}

fn rounded(distance: f64) -> Value {
    Value::Bytes(format!("{distance:.4}").into())
}

fn geoadd(args: &Args, data: &mut Data) -> Outcome {
    let is_geo = true;
    let (add, first) = Add::parse(args, is_geo);
    let left = args.len() - first;
    if left == 0 || !left.is_multiple_of(3) || (add.only_new && add.only_existing) {
        return Err(SYNTAX);
    }

    let entry = |i| Ok((&args[i + 2], parse_point(args, i)?.score()));
    let entries: Outcome<Vec<_>> = (first..args.len()).step_by(3).map(entry).collect();
    add.apply(data, &args[1], &entries?)
}

fn geodist(args: &Args, data: &Data) -> Outcome {
    let unit = match args.len() {
        4 => 1.0,
        5 => parse_unit(args, 4)?,
        _ => return Err(SYNTAX),
    };
    let set = data.get(&args[1], SortedSet)?;
    let ends = position(set, &args[2]).zip(position(set, &args[3]));
    Ok(ends.map_or(Value::Null, |(from, to)| rounded(from.meters_to(to) / unit)))
}

fn geohash(args: &Args, data: &Data) -> Outcome {
    let set = data.get(&args[1], SortedSet)?;
    data.list(
        args.from(2).map(|member| Some(Value::Bytes(position(set, member)?.geohash().into()))),
    )
}

fn geopos(args: &Args, data: &Data) -> Outcome {
    let set = data.get(&args[1], SortedSet)?;
    data.list(args.from(2).map(|member| position(set, member).map_or(data.no_list(), coordinates)))
}

/// What follows the key of a search.
#[derive(Clone, Copy, PartialEq)]
enum SearchForm {
    Position,
    Member,
    Options,
}

#[derive(Default)]
struct GeoSearch<'a> {
    source: &'a [u8],
    target: Option<&'a [u8]>,
    center: Option<Point>,
    /// The shape, with the meters in its unit.
    area: Option<(Shape, f64)>,
    order: Option<Order>,
    limit: Option<usize>,
    /// Whether the search ends at the limit, although it could still find nearer members.
    takes_any: bool,
    stores_distance: bool,
    with_distance: bool,
    with_score: bool,
    with_position: bool,
}

struct Found<'a> {
    member: &'a [u8],
    score: f64,
    /// In the unit of the search.
    distance: f64,
}

impl<'a> GeoSearch<'a> {
    /// Parses GEOSEARCH, GEORADIUS or one of their variants.
    fn parse(args: &'a Args, data: &Data, form: SearchForm, may_store: bool) -> Outcome<Self> {
        let is_geosearch = form == SearchForm::Options;
        let target = (is_geosearch && may_store).then(|| &args[1]);
        let key = 1 + usize::from(target.is_some());
        let set = data.get(&args[key], SortedSet)?;

        // The GEORADIUS commands have their center and radius before the `first` option.
        let (center, area, first) = match form {
            SearchForm::Position => (Some(parse_point(args, 2)?), Some(parse_circle(args, 4)?), 6),
            // If the key is absent, neither the member nor the radius is checked.
            SearchForm::Member if set.is_empty() => (None, None, 5),
            SearchForm::Member => {
                (Some(center_at(set, &args[2])?), Some(parse_circle(args, 3)?), 5)
            }
            SearchForm::Options => (None, None, key + 1),
        };
        let mut search = Self { source: &args[key], target, center, area, ..Self::default() };

        let mut center_option = None;
        let mut shape_option = None;
        let mut options = first..args.len();
        while let Some(i) = options.next() {
            let option = args.keyword(i);
            // An option for the center or the shape can be repeated, but excludes its alternative.
            let choose = |chosen: &mut Option<_>| {
                is_geosearch && *chosen.get_or_insert(option.clone()) == option
            };
            match &option[..] {
                b"withdist" => search.with_distance = true,
                b"withhash" => search.with_score = true,
                b"withcoord" => search.with_position = true,
                b"any" => search.takes_any = true,
                b"asc" => search.order = Some(Order::Ascending),
                b"desc" => search.order = Some(Order::Descending),
                b"count" if options.next().is_some() => {
                    // A count that isn't an integer has another error than one below 1.
                    args.integer(i + 1)?;
                    search.limit = Some(args.at_least(i + 1, 1).ok_or("ERR COUNT must be > 0")?);
                }
                b"storedist" if may_store && is_geosearch => search.stores_distance = true,
                b"store" | b"storedist"
                    if may_store && !is_geosearch && options.next().is_some() =>
                {
                    search.target = Some(&args[i + 1]);
                    search.stores_distance = args.is(i, "storedist");
                }
                b"frommember" if choose(&mut center_option) && options.next().is_some() => {
                    search.center = Some(center_at(set, &args[i + 1])?);
                }
                b"fromlonlat" if choose(&mut center_option) && options.nth(1).is_some() => {
                    search.center = Some(parse_point(args, i + 1)?);
                }
                b"byradius" if choose(&mut shape_option) && options.nth(1).is_some() => {
                    search.area = Some(parse_circle(args, i + 1)?);
                }
                b"bybox" if choose(&mut shape_option) && options.nth(2).is_some() => {
                    search.area = Some(parse_box(args, i + 1)?);
                }
                _ => return Err(SYNTAX),
            }
        }
        search.checked(args, is_geosearch)
    }

    /// Refuses options that are missing or don't go together.
    fn checked(self, args: &Args, is_geosearch: bool) -> Outcome<Self> {
        if self.target.is_some() && self.has_details() {
            let store = if is_geosearch { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            let error = format!(
                "ERR {store} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            );
            return Err(error.into());
        }

        let needs = |options| {
            format!("ERR exactly one of {options} can be specified for {}", args.shown(0))
        };
        if is_geosearch && self.center.is_none() {
            return Err(needs("FROMMEMBER or FROMLONLAT").into());
        }
        if is_geosearch && self.area.is_none() {
            return Err(needs("BYRADIUS and BYBOX").into());
        }
        if self.takes_any && self.limit.is_none() {
            return Err("ERR the ANY argument requires COUNT argument".into());
        }
        Ok(self)
    }

    fn has_details(&self) -> bool {
        self.with_distance || self.with_score || self.with_position
    }

    fn run<'d>(&self, data: &'d Data) -> Outcome<Vec<Found<'d>>> {
        let set = data.get(self.source, SortedSet)?;
        let mut found = Vec::new();
        let Some((center, (shape, unit))) = self.center.zip(self.area) else { return Ok(found) };

        // The cells cover more than the shape, so each of their members is checked.
        let cells = shape
            .scores(center)
            .map(|scores| rank(set, (&[], scores.start))..rank(set, (&[], scores.end)));
        for (member, score) in cells.flat_map(|ranks| sorted_set::slice(set, ranks)) {
            data.spend(1)?;
            if let Some(meters) = shape.locate(center, Point::from_score(score)) {
                found.push(Found { member, score, distance: meters / unit });
            }
            if self.takes_any && self.limit == Some(found.len()) {
                break;
            }
        }

        // COUNT without ANY asks for the nearest members, so it implies ASC.
        if self.order == Some(Order::Descending) {
            found.sort_by(|a, b| b.distance.total_cmp(&a.distance));
        } else if self.order.is_some() || (self.limit.is_some() && !self.takes_any) {
            found.sort_by(|a, b| a.distance.total_cmp(&b.distance));
        }
        found.truncate(self.limit.unwrap_or(usize::MAX));
        Ok(found)
    }

    fn reply(&self, data: &Data) -> Outcome {
        let details = |Found { member, score, distance }| {
            let mut parts = vec![data.bulk(Some(member))?];
            if self.with_distance {
                parts.push(rounded(distance));
            }
            if self.with_score {
                parts.push(Value::Integer(score as i64));
            }
            if self.with_position {
                parts.push(coordinates(Point::from_score(score)));
            }
            Ok(Value::List(parts))
        };

        let found = self.run(data)?.into_iter();
        if self.has_details() {
            data.list(found.map(details))
        } else {
            data.list(found.map(|found| found.member))
        }
    }
}

fn query(args: &Args, data: &Data, form: SearchForm) -> Outcome {
    let may_store = false;
    GeoSearch::parse(args, data, form, may_store)?.reply(data)
}

/// Runs a search, and stores the result if the call names a key for it.
fn store(args: &Args, data: &mut Data, form: SearchForm) -> Outcome {
    let may_store = true;
    let search = GeoSearch::parse(args, data, form, may_store)?;
    let Some(target) = search.target else { return search.reply(data) };
    let score = |found: &Found| if search.stores_distance { found.distance } else { found.score };
    let set = sorted_set::collect(
        data,
        search.run(data)?.iter().map(|found| (found.member, score(found))),
    )?;
    Ok(sorted_set::store(data, target, set))
}

#[cfg(test)]
mod tests {
    use crate::types::tests::{Keys, show};
    use crate::types::{Budget, Call};

    #[test]
    fn a_search_across_the_date_line_visits_only_members_nearby() {
        let mut keys = Keys::default();
        keys.run(&(-179..180).fold("GEOADD g".to_owned(), |line, i| format!("{line} {i} 10 {i}")));
        let call =
            Call::parse(0, &["GEORADIUS_RO", "g", "179.9", "10", "150", "km", "ASC"]).unwrap();
        let mut slots = call.slots(|key| keys.find(&key.name));
        let budget = &mut Budget { rows: 40, ..Budget::QUERY };
        let reply =
            call.run(&mut slots, &|_| None, keys.context, budget, &mut Default::default()).unwrap();
        assert_eq!(show(&reply), "[179 -179]");
    }
}
