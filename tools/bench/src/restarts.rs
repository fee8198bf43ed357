//! Compares the restart of one node with that of one Valkey, like for like: first from a snapshot alone,
//! and then with the same writes in the log behind it.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use crate::many_keys::time_restart;
use crate::resp_client::Connection;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::{Binaries, Cluster};
use crate::servers::redis::VALKEY;
use crate::servers::{Promise, Server, filling, wait_for};
use crate::table::number;
use crate::{Outcome, Settings};

pub const TITLE: &str = "restart:";

const VALUE_BYTES: usize = 16;

pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let dir = settings.dir.join("restarts");
    let keys = 5 * settings.many_keys;
    let writes = 2 * settings.many_keys;
    eprintln!("{TITLE} {keys} keys");

    let ours = start_ours(&settings.binaries, &dir, keys)?;
    let data_dir = ours.data_dir(0);
    let mut servers = vec![ours.server];
    let missing = start_valkey(&dir.join("valkey"), keys).map(|valkey| servers.push(valkey)).err();

    let from_snapshot = compare(settings, &mut servers)?;
    let snapshots = snapshots_in(&data_dir)?;
    for server in &servers {
        server.run_all(&filling(0..writes, VALUE_BYTES))?;
        server.settle()?;
    }
    let mut with_log = compare(settings, &mut servers)?;
    if snapshots_in(&data_dir)? != snapshots {
        with_log[0].note = Some("INVALID: a snapshot has shortened the log".to_owned());
    }

    let row = |what: String, goal: f64, mut cells: Vec<Cell>| {
        if let Some(reason) = &missing {
            let note = Some(reason.to_string());
            cells.push(Cell { note, ..Cell::new(VALKEY.durable_name, Promise::NONE) });
        }
        let title = format!("{TITLE} {} keys, {what}", number(keys as f64));
        Row { title, unit: Unit::Milliseconds, floor: Some(Floor::Maximum(goal)), cells }
    };
    let rows = vec![
        row("from a snapshot".to_owned(), 0.33, from_snapshot),
        row(format!("and {} writes in the log", number(writes as f64)), 0.5, with_log),
    ];

    drop(servers);
    std::fs::remove_dir_all(dir)?;
    Ok(rows)
}

/// Starts a node whose log is empty. No command takes a snapshot, but a restored node begins with one.
fn start_ours(binaries: &Binaries, dir: &Path, keys: u64) -> Outcome<Cluster> {
    let source = Cluster::start(binaries, &dir.join("source"), 1, &[])?;
    source.server.run_all(&filling(0..keys, VALUE_BYTES))?;
    let backup = dir.join("backup");
    let address = source.server.addresses[0].to_string();
    succeed(Command::new(&binaries.cachecli).args(["--addr", &address, "backup"]).arg(&backup))?;
    drop(source);

    let mut restore = Command::new(&binaries.cached);
    restore.args(["restore", "--copy"]).arg(&backup);
    succeed(restore.arg("--data-dir").arg(dir.join("ours/node1")))?;
    Cluster::start(binaries, &dir.join("ours"), 1, &["--snapshot-log-bytes", "100gb"])
}

fn succeed(command: &mut Command) -> Outcome<()> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned().into());
    }
    Ok(())
}

/// Starts a Valkey whose append-only file is a snapshot without any commands behind it.
fn start_valkey(dir: &Path, keys: u64) -> Outcome<Server> {
    let server = VALKEY.start_without_rewrites(dir)?;
    server.run_all(&filling(0..keys, VALUE_BYTES))?;

    let mut connection = Connection::open(server.addresses[0])?;
    connection.call(&["BGREWRITEAOF"])?;
    wait_for("the rewrite", || {
        let info = connection.call(&["INFO", "persistence"]).ok()?;
        info.contains("aof_rewrite_in_progress:0").then_some(())
    })?;
    Ok(server)
}

/// Restarts the servers in turns, and returns their times.
fn compare(settings: &Settings, servers: &mut [Server]) -> Outcome<Vec<Cell>> {
    let mut cells = Vec::from_iter(servers.iter().map(Cell::of));
    for _ in 0..settings.paired_rounds {
        for (server, cell) in servers.iter_mut().zip(&mut cells) {
            cell.rounds.push(time_restart(server, 0)?.as_secs_f64() * 1e3);
            server.settle_briefly()?;
        }
    }

    if let [ours, valkey] = &mut cells[..] {
        ours.ratios = ours.ratios_to(valkey);
    }
    Ok(cells)
}

fn snapshots_in(data_dir: &Path) -> Outcome<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in std::fs::read_dir(data_dir)? {
        names.insert(entry?.file_name().to_string_lossy().into_owned());
    }
    names.retain(|name| name.starts_with("snapshot-"));
    Ok(names)
}
