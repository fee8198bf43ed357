//! Measures how much of a link of 200 Mbit/s, with a round trip of 80 ms, is used by a backup, by
//! a replica that joins, and by one that catches up. Meanwhile, one client writes at the leader.
//!
//! Only the bytes of the values count, and each value counts once. So headers, copies, handshakes
//! and the loading of a snapshot all lower the share.

mod contestants;

use std::num::NonZeroU64;
use std::ops::Range;
use std::time::{Duration, Instant};
use std::{fs, thread};

use contestants::{Contestant, Ours, Valkey};

use crate::delay::Duplex;
use crate::load::Tally;
use crate::process::Process;
use crate::relay::{Link, MBIT, Shape};
use crate::resp_client::Connection;
use crate::resp_codec::put_command;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::scale::writers::write_during;
use crate::servers::ours::note_new_leader;
use crate::servers::redis::VALKEY;
use crate::servers::{Promise, wait_for};
use crate::{Outcome, Settings, noise};

const BYTES_PER_SECOND: u64 = 200 * MBIT;

/// The direction of the data. A node answers on a connection of its own, which passes no proxy, so
/// this direction has the delay of the whole round trip.
const OUTBOUND: Shape = Shape {
    delay: Duration::from_millis(80),
    bytes_per_second: NonZeroU64::new(BYTES_PER_SECOND),
    is_blocked: false,
};

const GOAL_PERCENT: f64 = 80.0;
const VALUE_BYTES: u64 = 10_000;
const SETS_PER_BATCH: u64 = 100;

/// Number of keys that the client overwrites during a transfer.
const WRITTEN_KEYS: u64 = 10_000;

/// The interval at which a transfer is checked for its end.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The time that a busy machine may add to any transfer.
const SLACK: Duration = Duration::from_secs(20);

/// The figures of one server.
struct Figures {
    backup: Cell,
    join: Cell,
    catch_up: Cell,
    /// The p99 of SET before any transfer.
    baseline: Cell,
}

/// Measures all rows. The servers run one after the other.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let dir = settings.dir.join("links");
    let ours = measure_server(settings, Ours::start(settings, &dir)?)?;
    fs::remove_dir_all(&dir)?;

    let valkey = match Valkey::start(&dir) {
        Ok(valkey) => measure_server(settings, valkey)?,
        Err(reason) => {
            let note = Some(reason.to_string());
            let cell = Cell { note, ..Cell::new(VALKEY.durable_name, Promise::NONE) };
            Figures {
                backup: cell.clone(),
                join: cell.clone(),
                catch_up: cell.clone(),
                baseline: cell,
            }
        }
    };
    // This fails if Valkey isn't installed, or if a child of it still writes. run.sh cleans up then.
    let _ = fs::remove_dir_all(&dir);

    let share_row = |transfer, cells| Row {
        title: format!("links: {transfer} at 200 Mbit/s and 80 ms, and SET meanwhile"),
        unit: Unit::PercentOfLink,
        floor: Some(Floor::AtLeast(GOAL_PERCENT)),
        cells,
    };
    Ok(vec![
        share_row("catching up", vec![ours.catch_up, valkey.catch_up]),
        share_row("joining", vec![ours.join, valkey.join]),
        share_row("a backup", vec![ours.backup, valkey.backup]),
        Row {
            title: "links: p99 of SET without a transfer".to_owned(),
            unit: Unit::Microseconds,
            floor: None,
            cells: vec![ours.baseline, valkey.baseline],
        },
    ])
}

fn measure_server(settings: &Settings, contestant: impl Contestant) -> Outcome<Figures> {
    let stored_keys = if settings.is_quick { 1200 } else { 40_000 };
    // A backlog smaller than the data set causes at most one snapshot, so it stays in the log.
    let missed_keys = stored_keys * 3 / 4;

    eprintln!("links: {}", contestant.server().name);
    let to_server = Link::new(Shape { delay: Duration::ZERO, ..OUTBOUND });
    let link = Duplex { to_server, to_client: Link::new(OUTBOUND) };
    let mut transfers = Transfers { contestant, link };
    transfers.store(0..stored_keys)?;
    Ok(Figures {
        baseline: transfers.baseline(settings.duration)?,
        backup: transfers.backup(settings, stored_keys)?,
        join: transfers.join(stored_keys)?,
        catch_up: transfers.catch_up(stored_keys..stored_keys + missed_keys)?,
    })
}

/// A server, and the link over which it sends its data.
struct Transfers<C> {
    contestant: C,
    link: Duplex,
}

impl<C: Contestant> Transfers<C> {
    /// Writes random values, and waits for the snapshots that they cause. No key is written twice, so
    /// a snapshot and the log behind it hold each value once.
    fn store(&self, keys: Range<u64>) -> Outcome<()> {
        let mut connection = Connection::open(self.contestant.leader())?;
        for first in keys.clone().step_by(SETS_PER_BATCH as usize) {
            let batch = first..keys.end.min(first + SETS_PER_BATCH);
            let mut requests = Vec::new();
            for key in batch.clone() {
                let mut value = Vec::new();
                noise::put(VALUE_BYTES as usize, &mut value);
                put_command(&[b"SET", format!("bulk:{key}").as_bytes(), &value], &mut requests);
            }

            connection.send_encoded(&requests)?;
            for _ in batch {
                connection.receive()?;
            }
        }
        wait_for("the snapshots", || (!self.contestant.is_writing_snapshot()).then_some(()))
    }

    fn baseline(&self, duration: Duration) -> Outcome<Cell> {
        let ((), tally) = write_during(self.contestant.leader(), WRITTEN_KEYS, 1, || {
            thread::sleep(duration);
            Ok(())
        })?;
        let cell = self.cell_with_latencies(&tally)?;
        Ok(Cell { rounds: cell.p99_us.clone(), ..cell })
    }

    fn backup(&mut self, settings: &Settings, keys: u64) -> Outcome<Cell> {
        let dir = settings.dir.join("links");
        let proxy = self.link.proxy(self.contestant.leader())?;
        let command = self.contestant.backup_command(proxy, &dir.join("backup"));
        self.time(keys, |_, deadline| {
            let mut tool = Process::start(command, &dir.join("backup.log"))?;
            poll_until(deadline, || tool.has_succeeded())
        })
    }

    fn join(&mut self, keys: u64) -> Outcome<Cell> {
        let position = self.contestant.leader_position()?;
        self.time(keys, |Self { contestant, link }, deadline| {
            contestant.add_replica(link)?;
            poll_until(deadline, || Ok(contestant.has_replica_applied(position)))
        })
    }

    fn catch_up(&mut self, keys: Range<u64>) -> Outcome<Cell> {
        // The replica first has to apply the writes that were made while it joined.
        let position = self.contestant.leader_position()?;
        poll_until(Instant::now() + SLACK, || Ok(self.contestant.has_replica_applied(position)))?;

        // Pausing the replica instead would let a part of the backlog cross into its socket buffers.
        self.link.to_client.reshape(Shape { is_blocked: true, ..OUTBOUND });
        self.store(keys.clone())?;

        let position = self.contestant.leader_position()?;
        self.time(keys.end - keys.start, |Self { contestant, .. }, deadline| {
            poll_until(deadline, || Ok(contestant.has_replica_applied(position)))
        })
    }

    /// Unblocks the link, and times the transfer of this many keys. `transfer` gets a deadline, and
    /// returns the time of its end unless it has missed that deadline.
    fn time(
        &mut self,
        keys: u64,
        transfer: impl FnOnce(&mut Self, Instant) -> Outcome<Option<Instant>>,
    ) -> Outcome<Cell> {
        let useful_bytes = keys * VALUE_BYTES;
        let ideal_time = Duration::from_secs_f64(useful_bytes as f64 / BYTES_PER_SECOND as f64);
        let patience = 4 * ideal_time + SLACK;

        let started_at = Instant::now();
        self.link.to_client.reshape(OUTBOUND);
        let (ended_at, tally) = write_during(self.contestant.leader(), WRITTEN_KEYS, 1, || {
            transfer(self, started_at + patience)
        })?;
        let sent_bytes = self.link.to_client.reshape(OUTBOUND).bytes;

        let mut cell = self.cell_with_latencies(&tally)?;
        let mut notes = Vec::from_iter(cell.note.take());
        match ended_at {
            None => {
                cell.rounds.push(0.0);
                notes.push(format!("unfinished after {patience:.0?}"));
            }
            Some(_) if sent_bytes < useful_bytes => {
                notes.push("INVALID: data has bypassed the link".to_owned());
            }
            Some(ended_at) => {
                let time = ended_at - started_at;
                cell.rounds.push(100.0 * ideal_time.div_duration_f64(time));
                notes.push(format!("{} MB in {time:.1?}", useful_bytes / 1_000_000));
            }
        }
        notes.push(format!("{} MB sent", sent_bytes / 1_000_000));
        Ok(Cell { note: Some(notes.join(", ")), ..cell })
    }

    /// Returns a cell with the client's latencies and errors, but without a figure.
    fn cell_with_latencies(&self, tally: &Tally) -> Outcome<Cell> {
        let mut cell = Cell::of(self.contestant.server());
        cell.record_latencies(tally, &tally.writes);
        note_new_leader(self.contestant.server(), &mut cell)?;
        Ok(cell)
    }
}

/// Returns the time at which `is_done` first holds, unless the deadline comes before.
fn poll_until(
    deadline: Instant,
    mut is_done: impl FnMut() -> Outcome<bool>,
) -> Outcome<Option<Instant>> {
    while Instant::now() < deadline {
        if is_done()? {
            return Ok(Some(Instant::now()));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(None)
}
