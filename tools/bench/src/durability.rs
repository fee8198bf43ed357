//! Tests durability: kills all nodes at once while clients write, and checks that every
//! acknowledged write is still there.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::Cluster;
use crate::servers::{filling, reading_back, run};
use crate::{Outcome, Settings};

pub const TITLE: &str = "kill -9 of all nodes: acknowledged writes that are lost";

/// How long clients write before the nodes are killed, and how long they wait for replies
/// afterwards.
const BEFORE: Duration = Duration::from_millis(700);
const AFTER: Duration = Duration::from_millis(300);

/// Kills all nodes and counts the acknowledged writes that are lost.
///
/// # Errors
///
/// If a write is lost. Then no other figure matters.
pub fn check(settings: &Settings) -> Outcome<Row> {
    eprintln!("{TITLE}");
    let dir = settings.dir.join("durability");
    let mut cluster = Cluster::start(&settings.binaries, &dir, 3, &[])?;
    // Each key is written once, so every acknowledged key has to exist.
    let work = crate::load::Work { duration: BEFORE + AFTER, ..filling(0..u64::MAX, 100) };
    let (speaks, addresses) = (cluster.server.speaks, cluster.server.addresses.clone());
    let written = thread::scope(|scope| {
        let load = scope.spawn(|| run(speaks, &addresses, &work));
        thread::sleep(BEFORE);
        cluster.server.nodes.iter_mut().for_each(crate::process::Process::kill);
        load.join().expect("the generator does not panic")
    })?;
    let written: BTreeSet<_> = written.good.unwrap_or_default().into_iter().collect();
    let Some(last) = written.last() else { return Err("no write was acknowledged".into()) };
    cluster.server.nodes.iter_mut().try_for_each(crate::process::Process::restart)?;
    cluster.wait_until_ready()?;
    let found = cluster.server.run_to_end(&reading_back(0..last + 1))?;
    let found: BTreeSet<_> = found.good.unwrap_or_default().into_iter().collect();
    let lost = written.difference(&found).count();
    if lost > 0 {
        return Err(format!("{lost} of {} acknowledged writes are lost", written.len()).into());
    }
    let cell = Cell::of(&cluster.server).with(lost as f64);
    let cell = Cell { note: Some(format!("of {}", written.len())), ..cell };
    let floor = Some(Floor::Limit(0.0));
    Ok(Row { title: TITLE.to_owned(), unit: Unit::Writes, floor, cells: vec![cell] })
}
