//! Measures what `--history` costs: two clusters take turns, one with it and one without.

use crate::load::Work;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::Cluster;
use crate::servers::writing;
use crate::{Outcome, Settings};

const TITLE: &str = "history: SET, 256 B, clients 50, pipeline 16";

/// Measures the row, if it is selected.
pub fn measure(settings: &Settings) -> Outcome<Option<Row>> {
    if !settings.wants(TITLE) {
        return Ok(None);
    }
    eprintln!("{TITLE}");
    // The history is this small so that it is also pruned during the measurement.
    let keeping = ["--history=24h", "--history-bytes=512mb"];
    let start = |dir, flags| Cluster::start(&settings.binaries, &settings.dir.join(dir), 3, flags);
    let mut clusters = [start("history", &keeping)?, start("no-history", &[])?];
    let promise = clusters[0].server.promise;
    let mut cells = ["with --history", "without"].map(|name| Cell::new(name, promise));
    let load = writing(0..settings.keys, 256, 3 * settings.duration);
    let work = Work { clients: 50, pipeline: 16, ..load };
    for _ in 0..settings.rounds {
        for (cluster, cell) in clusters.iter_mut().zip(&mut cells) {
            cluster.wait_until_ready()?;
            let tally = cluster.server.run(&work)?;
            cell.record(&tally, &tally.writes);
            cluster.server.settle()?;
        }
    }
    let (title, floor) = (TITLE.to_owned(), Some(Floor::Minimum(0.97)));
    Ok(Some(Row { title, unit: Unit::PerSecond, floor, cells: cells.into() }))
}
