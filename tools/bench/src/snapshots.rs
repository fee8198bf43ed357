//! Measures whether snapshots slow writes down. One cluster takes snapshots and another one never
//! does; they are measured in turn. A second row puts all keys under one hash tag. They then share
//! one of Redis' slots, which must not make a snapshot's steps longer.

use std::net::SocketAddr;

use crate::load::{Work, values};
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::{Cluster, metric};
use crate::servers::{filling, writing};
use crate::{Outcome, Settings};

/// The title of each row, and the prefix of its keys.
const ROWS: [(&str, &str); 2] = [
    ("SET while snapshots are taken, p99.9", values::PREFIX),
    ("SET under one hash tag while snapshots are taken, p99.9", "{k}:"),
];

const VALUE_BYTES: usize = 100;

/// Measures the selected rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let rows = ROWS.iter().filter(|(title, _)| settings.wants(title));
    rows.map(|(title, prefix)| measure_one(settings, title, prefix)).collect()
}

fn measure_one(settings: &Settings, title: &str, prefix: &'static str) -> Outcome<Row> {
    eprintln!("{title}");
    let dir = settings.dir.join(title);
    let start = |name, log_bytes: u64| {
        let flags = ["--snapshot-log-bytes", &log_bytes.to_string()];
        let cluster = Cluster::start(&settings.binaries, &dir.join(name), 3, &flags)?;
        let work = filling(0..settings.many_keys, VALUE_BYTES);
        cluster.server.run_all(&Work { prefix, ..work })?;
        Outcome::Ok(cluster)
    };
    let clusters = [start("with", settings.snapshot_log_bytes)?, start("without", 1 << 40)?];
    let promise = clusters[0].server.promise;
    let names = ["raftcache", "raftcache that takes none"];
    let mut cells = names.map(|name| Cell::new(name, promise));
    let mut snapshots = 0;
    for _ in 0..settings.rounds.min(3) {
        for (cluster, cell) in clusters.iter().zip(&mut cells) {
            let before = snapshots_of(&cluster.server.addresses)?;
            let work = writing(0..settings.many_keys, VALUE_BYTES, settings.snapshot_load);
            let tally = cluster.server.run(&Work { prefix, ..work })?;
            let written = snapshots_of(&cluster.server.addresses)? - before;
            snapshots += written;
            // A round without a snapshot says nothing about their cost.
            if written == 0 && cell.name == names[0] {
                continue;
            }
            let us = |at| tally.writes.value_at_quantile(at) as f64 / 1000.0;
            cell.rounds.push(us(0.999));
            cell.p50_us.push(us(0.5));
        }
    }
    cells[0].note = Some(format!("{snapshots} snapshots"));
    let floor = Some(Floor::Maximum(3.0));
    Ok(Row { title: title.to_owned(), unit: Unit::Microseconds, floor, cells: cells.into() })
}

/// Returns the number of snapshots that these nodes have written.
pub fn snapshots_of(nodes: &[SocketAddr]) -> Outcome<u64> {
    nodes.iter().map(|&node| metric(node, "raftcache_snapshots_written_total")).sum()
}
