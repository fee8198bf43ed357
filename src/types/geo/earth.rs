//! Points and areas on a sphere, and the grid that turns them into scores.
//!
//! At *level* n, each axis has 2^n cells. The number of a cell has the bits of its column and its
//! row in turns, so all points of a cell are one range of scores. The trigonometry is that of
//! `libm`, which rounds alike on all nodes.

use std::ops::Range;

use libm::{asin, cos, sin};

const RADIUS_M: f64 = 6_372_797.560_856;

/// Half of the width of a Mercator map.
const HALF_MAP_M: f64 = 20_037_726.37;

/// The level of the cells whose numbers are scores.
const FINEST: u32 = 26;

/// An axis that reaches this many degrees to both sides of 0.
#[derive(Clone, Copy)]
struct Axis(f64);

const LONGITUDE: Axis = Axis(180.0);
const LATITUDE: Axis = Axis(85.051_128_78);

/// The cells of one axis that a search visits.
struct Cover {
    /// The cell of the center, and the next and the previous one if they are within reach.
    cells: [Option<i64>; 3],
    /// Whether three cells are enough.
    is_complete: bool,
}

impl Axis {
    fn cell(self, degrees: f64, level: u32) -> i64 {
        ((degrees + self.0) / (2.0 * self.0) * f64::from(1 << level)) as i64
    }

    /// The degrees at which a cell begins.
    fn edge(self, cell: i64, level: u32) -> f64 {
        cell as f64 / f64::from(1 << level) * (2.0 * self.0) - self.0
    }

    fn middle(self, cell: i64) -> f64 {
        self.edge(cell, FINEST).midpoint(self.edge(cell + 1, FINEST)).clamp(-self.0, self.0)
    }

    /// Finds the cells within `reach` degrees of `center`.
    fn cover(self, center: f64, reach: f64, level: u32) -> Cover {
        let cell = self.cell(center, level);
        let next = (cell + 1).rem_euclid(1 << level);
        let previous = (cell - 1).rem_euclid(1 << level);

        let edge = |cell| self.edge(cell, level);
        let low = center - reach;
        let high = center + reach;
        let cells = [
            Some(cell),
            (level == 1 || edge(cell + 1) <= high).then_some(next),
            (level == 1 || edge(cell) >= low).then_some(previous),
        ];
        Cover { cells, is_complete: edge(previous) <= low && high <= edge(next + 1) }
    }
}

fn interleave(column: i64, row: i64) -> i64 {
    let spread = |bits: i64| (0..=FINEST).map(|i| (bits >> i & 1) << (2 * i)).sum::<i64>();
    spread(column) << 1 | spread(row)
}

/// A position in degrees.
#[derive(Clone, Copy, Default)]
pub struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

impl Point {
    /// The middle of the cell with this number.
    pub fn from_score(score: f64) -> Self {
        // ZADD can set any score. One beyond 64 bits counts as 0, as in Redis on x86.
        let cell = if score < u64::MAX as f64 { score as i64 } else { 0 };
        let bits = |first: u32| (0..32).map(|i| (cell >> (2 * i + first) & 1) << i).sum();
        Self { longitude: LONGITUDE.middle(bits(1)), latitude: LATITUDE.middle(bits(0)) }
    }

    pub fn is_on_map(self) -> bool {
        self.longitude.abs() <= LONGITUDE.0 && self.latitude.abs() <= LATITUDE.0
    }

    pub fn score(self) -> f64 {
        self.cell(LATITUDE) as f64
    }

    fn cell(self, latitude: Axis) -> i64 {
        interleave(LONGITUDE.cell(self.longitude, FINEST), latitude.cell(self.latitude, FINEST))
    }

    /// The standard geohash, whose grid reaches the poles. Redis fills it up with a zero.
    pub fn geohash(self) -> Vec<u8> {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let cell = self.cell(Axis(90.0));
        (1..=10)
            .map(|i| DIGITS[(cell >> (2 * FINEST - 5 * i) & 31) as usize])
            .chain(*b"0")
            .collect()
    }

    /// The distance by the haversine formula.
    pub fn meters_to(self, other: Self) -> f64 {
        let from = self.latitude.to_radians();
        let to = other.latitude.to_radians();
        let east = sin((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0);
        if east == 0.0 {
            return RADIUS_M * (to - from).abs();
        }
        let north = sin((to - from) / 2.0);
        2.0 * RADIUS_M * asin((north * north + cos(from) * cos(to) * east * east).sqrt().min(1.0))
    }
}

/// An area around a center, by the meters from there to its border.
#[derive(Clone, Copy)]
pub enum Shape {
    Circle(f64),
    Box { east: f64, north: f64 },
}

impl Shape {
    /// The meters from the center to a point, if the point is inside.
    pub fn locate(self, center: Point, point: Point) -> Option<f64> {
        match self {
            Self::Circle(radius) => {
                Some(center.meters_to(point)).filter(|&meters| meters <= radius)
            }
            Self::Box { east, north } => {
                let corner = Point { latitude: point.latitude, ..center };
                let is_inside =
                    corner.meters_to(center) <= north && point.meters_to(corner) <= east;
                is_inside.then(|| center.meters_to(point))
            }
        }
    }

    /// The scores of up to nine cells that cover the area. The cells and their order are those of
    /// Redis, because they decide the order of an unsorted reply.
    pub fn scores(self, center: Point) -> impl Iterator<Item = Range<f64>> {
        const ORDER: [(usize, usize); 9] =
            [(0, 0), (0, 1), (0, 2), (1, 0), (2, 0), (1, 1), (2, 1), (1, 2), (2, 2)];
        let (east, north, radius) = match self {
            Self::Circle(radius) => (radius, radius, radius),
            Self::Box { east, north } => (east, north, (east * east + north * north).sqrt()),
        };

        // Towards a pole, a meter has more degrees of longitude, so the cells have to be larger.
        let latitude = center.latitude.abs();
        let north = (north / RADIUS_M).to_degrees();
        let east = (east / RADIUS_M / cos((latitude + north).to_radians())).to_degrees();
        let coarser = 1 + u32::from(latitude > 66.0) + u32::from(latitude > 80.0);
        let halvings = (0..30).take_while(|i| radius * f64::from(1 << i) < HALF_MAP_M).count();
        let level = (halvings as u32).saturating_sub(coarser).clamp(1, FINEST);

        let columns = |level| LONGITUDE.cover(center.longitude, east, level);
        let rows = |level| LATITUDE.cover(center.latitude, north, level);
        // If three columns and three rows don't cover the area, the next larger cells are used.
        let fits = level == 1 || (columns(level).is_complete && rows(level).is_complete);
        let level = if fits { level } else { level - 1 };
        let columns = columns(level).cells;
        let rows = rows(level).cells;

        let cells = ORDER.map(|(column, row)| Some(interleave(columns[column]?, rows[row]?)));
        let distinct =
            (0..9).filter_map(move |i| cells[i].filter(|_| !cells[..i].contains(&cells[i])));
        let start = move |cell: i64| (cell << (2 * (FINEST - level))) as f64;
        distinct.map(move |cell| start(cell)..start(cell + 1))
    }
}
