//! The results: rows, in which raftcache comes first, followed by the server that it is compared
//! with.

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use crate::load::Tally;
use crate::servers::{Promise, Server};

/// The unit of a figure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    PerSecond,
    Microseconds,
    Milliseconds,
    Bytes,
    Megabytes,
    Writes,
    Elections,
    Keys,
    Requests,
    PercentOfLink,
}

impl Unit {
    pub fn name(self) -> &'static str {
        match self {
            Self::PerSecond => "requests/s",
            Self::Microseconds => "µs",
            Self::Milliseconds => "ms",
            Self::Bytes => "bytes",
            Self::Megabytes => "MB",
            Self::Writes => "writes",
            Self::Elections => "elections",
            Self::Keys => "keys",
            Self::Requests => "requests",
            Self::PercentOfLink => "% of the link",
        }
    }
}

/// The goal of a row.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Floor {
    /// A lower limit for the ratio of the first server to the second.
    Minimum(f64),
    Maximum(f64),
    /// An upper limit for the first figure, in the unit of the row.
    Limit(f64),
    /// A lower limit for the first figure, in the unit of the row.
    AtLeast(f64),
}

/// The figures of one server, from every round.
#[derive(Debug, Clone)]
pub struct Cell {
    pub name: String,
    pub promise: Promise,
    pub rounds: Vec<f64>,
    /// Each round's figure, divided by that of the server that this one is compared with. It is
    /// empty unless the rounds are paired.
    pub ratios: Vec<f64>,
    /// CPU time of all nodes per request.
    pub cpu_us: Vec<f64>,
    /// The median latency.
    pub p50_us: Vec<f64>,
    pub p99_us: Vec<f64>,
    pub p999_us: Vec<f64>,
    /// Why there is no figure, or what was unusual.
    pub note: Option<String>,
}

impl Cell {
    pub fn new(name: impl Into<String>, promise: Promise) -> Self {
        Self {
            name: name.into(),
            promise,
            rounds: Vec::new(),
            ratios: Vec::new(),
            cpu_us: Vec::new(),
            p50_us: Vec::new(),
            p99_us: Vec::new(),
            p999_us: Vec::new(),
            note: None,
        }
    }

    /// Creates a cell with the name and the guarantees of a server.
    pub fn of(server: &Server) -> Self {
        Self::new(server.name, server.promise)
    }

    pub fn with(mut self, round: f64) -> Self {
        self.rounds.push(round);
        self
    }

    /// Keeps only the largest figure, for a goal that every round has to meet.
    pub fn worst(self) -> Self {
        Self { rounds: self.rounds.into_iter().reduce(f64::max).into_iter().collect(), ..self }
    }

    /// Adds a round whose figure is requests per second.
    pub fn record(&mut self, tally: &Tally, latencies_ns: &Histogram<u64>) {
        self.rounds.push(tally.done() as f64 / tally.duration.as_secs_f64());
        self.record_latencies(tally, latencies_ns);
    }

    /// Adds the latencies of a round, and notes its errors.
    pub fn record_latencies(&mut self, tally: &Tally, latencies_ns: &Histogram<u64>) {
        if !tally.errors.is_empty() {
            self.note = Some(format!("errors: {:?}", tally.errors));
        }
        let us = |quantile| latencies_ns.value_at_quantile(quantile) as f64 / 1000.0;
        self.p50_us.push(us(0.5));
        self.p99_us.push(us(0.99));
        self.p999_us.push(us(0.999));
    }

    /// Divides the figure of each round by the other cell's figure of the same round.
    pub fn ratios_to(&self, other: &Self) -> Vec<f64> {
        self.rounds.iter().zip(&other.rounds).map(|(ours, theirs)| ours / theirs).collect()
    }

    pub fn median(&self) -> Option<f64> {
        median(&self.rounds)
    }
}

/// Returns the median. For an even number of values it is the mean of the two in the middle.
pub fn median(of: &[f64]) -> Option<f64> {
    let mut sorted = of.to_vec();
    sorted.sort_by(f64::total_cmp);
    let (low, high) = (sorted.get(sorted.len().checked_sub(1)? / 2)?, sorted[sorted.len() / 2]);
    Some(f64::midpoint(*low, high))
}

/// The same work, done by several servers.
#[derive(Debug, Clone)]
pub struct Row {
    pub title: String,
    pub unit: Unit,
    pub floor: Option<Floor>,
    pub cells: Vec<Cell>,
}

impl Row {
    /// Returns the cell of the server with this name, if the row has one.
    pub fn cell(&self, name: &str) -> Option<&Cell> {
        self.cells.iter().find(|cell| cell.name == name)
    }

    /// Returns the figure of the first server divided by that of the second. If their rounds are
    /// paired, it is the median of the rounds' ratios.
    pub fn ratio(&self) -> Option<f64> {
        let [ours, other, ..] = &self.cells[..] else { return None };
        if !ours.ratios.is_empty() {
            return median(&ours.ratios);
        }
        Some(ours.median()? / other.median()?)
    }

    /// Whether the floor is met. `None` if there is no floor or no figure.
    pub fn is_met(&self) -> Option<bool> {
        match self.floor? {
            Floor::Minimum(bound) => Some(self.ratio()? >= bound),
            Floor::Maximum(bound) => Some(self.ratio()? <= bound),
            Floor::Limit(bound) => Some(self.cells.first()?.median()? <= bound),
            Floor::AtLeast(bound) => Some(self.cells.first()?.median()? >= bound),
        }
    }

    pub fn json(&self) -> Value {
        let cell = |cell: &Cell| {
            json!({
                "server": cell.name,
                "writes": cell.promise.writes,
                "reads": cell.promise.reads,
                "median": cell.median(),
                "rounds": cell.rounds,
                "ratios": cell.ratios,
                "cpu_us_per_request": median(&cell.cpu_us),
                "p50_us": median(&cell.p50_us),
                "p99_us": median(&cell.p99_us),
                "p99.9_us": median(&cell.p999_us),
                "note": cell.note,
            })
        };
        json!({
            "title": self.title,
            "unit": self.unit.name(),
            "ratio": self.ratio(),
            "floor": self.floor.map(|floor| floor.to_string()),
            "floor_is_met": self.is_met(),
            "servers": self.cells.iter().map(cell).collect::<Vec<_>>(),
        })
    }
}

impl std::fmt::Display for Floor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Minimum(bound) => write!(f, "≥ {bound} ×"),
            Self::Maximum(bound) => write!(f, "≤ {bound} ×"),
            Self::Limit(bound) => write!(f, "≤ {bound}"),
            Self::AtLeast(bound) => write!(f, "≥ {bound}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(floor: Floor, ours: &[f64], theirs: &[f64]) -> Row {
        let promise = Promise { writes: "", reads: "" };
        let cell = |rounds: &[f64]| Cell { rounds: rounds.to_vec(), ..Cell::new("", promise) };
        let cells = vec![cell(ours), cell(theirs)];
        Row { title: String::new(), unit: Unit::PerSecond, floor: Some(floor), cells }
    }

    #[test]
    fn a_floor_is_compared_with_the_medians() {
        let row = |floor| row(floor, &[900.0, 8.0, 7.0], &[10.0, 10.0]);
        assert_eq!(row(Floor::Minimum(0.8)).is_met(), Some(true));
        assert_eq!(row(Floor::Minimum(0.9)).is_met(), Some(false));
        assert_eq!(row(Floor::Maximum(0.7)).is_met(), Some(false));
        assert_eq!(row(Floor::Limit(8.0)).is_met(), Some(true));
        assert_eq!(row(Floor::AtLeast(8.0)).is_met(), Some(true));
        assert_eq!(row(Floor::AtLeast(8.1)).is_met(), Some(false));
    }

    #[test]
    fn paired_rounds_are_divided_before_the_median_is_taken() {
        let mut row = row(Floor::Minimum(2.0), &[2.0, 4.0, 9.0], &[1.0, 8.0, 3.0]);
        row.cells[0].ratios = row.cells[0].ratios_to(&row.cells[1]);
        assert_eq!(row.ratio(), Some(2.0));
    }

    #[test]
    fn rows_without_figures_have_no_verdict() {
        assert_eq!(row(Floor::Minimum(0.8), &[1.0], &[]).is_met(), None);
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[1.0, 4.0, 2.0, 3.0]), Some(2.5));
    }
}
