//! Counts the elections in an hour in which every sync takes 50 to 500 ms, and one node after the
//! other is paused for 200 ms. A cluster of the last release runs beside this version and gets the
//! same treatment. Its count is the limit.

use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::load::Work;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::{Binaries, Cluster};
use crate::servers::{run, writing};
use crate::slow_disk::{check_delay, launcher};
use crate::{Outcome, Settings};

const TITLE: &str = "an hour of syncs of 50 to 500 ms and pauses of 200 ms";

const SHORTEST_SYNC: Duration = Duration::from_millis(50);
const LONGEST_SYNC: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(200);

/// The times between two pauses, in ms. Their number is no multiple of three, so that every node
/// is paused after each of them.
const GAPS_MS: [u64; 5] = [50, 3000, 400, 1700, 900];

/// Measures the row.
pub fn measure(settings: &Settings) -> Outcome<Row> {
    eprintln!("{TITLE}");
    let launcher = launcher(SHORTEST_SYNC..=LONGEST_SYNC)?;
    let start = |name, binaries: &Binaries| {
        let binaries = Binaries { launcher: launcher.clone(), ..binaries.clone() };
        let mut cluster = Cluster::start(&binaries, &settings.dir.join(name), 3, &[])?;
        cluster.server.name = name;
        check_delay(&cluster.server, SHORTEST_SYNC).map(|()| cluster)
    };
    let mut clusters = vec![start("raftcache", &settings.binaries)?];
    if let Some(released) = &settings.released {
        clusters.push(start("the last release", released)?);
    }
    let terms = clusters.iter().map(Cluster::term).collect::<Outcome<Vec<_>>>()?;
    let work = &Work { clients: 9, ..writing(0..1000, 100, settings.stability_load) };
    let tallies = thread::scope(|scope| {
        let write = |cluster: &Cluster| {
            let (speaks, addresses) = (cluster.server.speaks, cluster.server.addresses.clone());
            scope.spawn(move || run(speaks, &addresses, work))
        };
        let loads: Vec<_> = clusters.iter().map(write).collect();
        pause_in_turn(&clusters, work.duration)?;
        let tallies = loads.into_iter().map(|it| it.join().expect("the generator does not panic"));
        tallies.collect::<Outcome<Vec<_>>>()
    })?;
    let mut cells = Vec::new();
    for ((cluster, term), tally) in clusters.iter().zip(terms).zip(tallies) {
        let note =
            format!("{} writes, {} errors", tally.done(), tally.errors.values().sum::<u64>());
        let cell = Cell::of(&cluster.server).with((cluster.term()? - term) as f64);
        cells.push(Cell { note: Some(note), ..cell });
    }
    let limit = cells.get(1).and_then(Cell::median).unwrap_or(0.0);
    let floor = Some(Floor::Limit(limit));
    Ok(Row { title: TITLE.to_owned(), unit: Unit::Elections, floor, cells })
}

/// Pauses one node of every cluster at a time, until `duration` has passed.
fn pause_in_turn(clusters: &[Cluster], duration: Duration) -> Outcome<()> {
    let begun = Instant::now();
    let turns = (0..3).cycle().zip(GAPS_MS.into_iter().cycle());
    for (node, gap_ms) in turns.take_while(|_| begun.elapsed() < duration) {
        let send = |signal| clusters.iter().try_for_each(|it| it.server.nodes[node].signal(signal));
        thread::sleep(Duration::from_millis(gap_ms));
        send(Signal::STOP)?;
        thread::sleep(PAUSE);
        send(Signal::CONT)?;
    }
    Ok(())
}
