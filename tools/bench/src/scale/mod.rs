//! Compares a cluster of twenty million keys with one of two million. No cost may grow faster than
//! the data, no election may happen, and a restart has to be faster than Valkey's.

mod life;
pub mod writers;

use crate::rows::{Cell, Floor, Row, Unit};
use crate::{Outcome, Settings};

/// The large data set has this many times the keys of the small one.
const GROWTH: u64 = 10;

/// Measures all rows. The servers run one after the other, because they need much memory.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let few_keys = if settings.is_quick { settings.keys } else { 2 * settings.many_keys };
    let small = life::of_ours(settings, few_keys)?;
    let large = life::of_ours(settings, GROWTH * few_keys)?;
    let peer = life::of_peer(settings, GROWTH * few_keys)?;

    let linear = Floor::Maximum(GROWTH as f64);
    let faster = Floor::Maximum(1.0);
    let restart = |title, floor, ours: &Cell, other: &Cell| {
        row(title, Unit::Milliseconds, floor, vec![ours.clone(), other.clone()])
    };
    let (best, worst) = (&large.best_restart, &large.worst_restart);
    Ok(vec![
        row(
            "resident memory per node",
            Unit::Megabytes,
            linear,
            vec![large.memory, small.memory, peer.memory],
        ),
        row("most disk per node", Unit::Megabytes, linear, vec![large.disk, small.disk, peer.disk]),
        row(
            "SET during a snapshot, p99.9",
            Unit::Microseconds,
            linear,
            vec![large.snapshot, small.snapshot],
        ),
        restart("restart after a snapshot", linear, best, &small.best_restart),
        restart("restart after a snapshot, beside valkey", faster, best, &peer.restart),
        restart("restart with the longest log", linear, worst, &small.worst_restart),
        restart("restart with the longest log, beside valkey", faster, worst, &peer.restart),
        row("a fourth node joins", Unit::Milliseconds, linear, vec![large.join, small.join]),
        row(
            "elections in all these steps",
            Unit::Elections,
            Floor::Limit(0.0),
            vec![large.elections, small.elections],
        ),
    ])
}

fn row(title: &str, unit: Unit, floor: Floor, cells: Vec<Cell>) -> Row {
    Row { title: format!("scale: {title}"), unit, floor: Some(floor), cells }
}
