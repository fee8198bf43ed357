//! Compares `cachecli import` of a running Redis with `redis-cli --pipe` of the same keys.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::Command;
use std::time::Instant;

use crate::load::resp::put_command;
use crate::resp_client::Connection;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::Cluster;
use crate::servers::redis::REDIS;
use crate::table::number;
use crate::{Outcome, Settings};

/// Measures the row, if it is selected and Redis is installed.
pub fn measure(settings: &Settings) -> Outcome<Option<Row>> {
    let title = format!("import of {} keys of 100 bytes", number(settings.many_keys as f64));
    if !settings.wants(&title) || REDIS.version().is_err() {
        return Ok(None);
    }
    eprintln!("{title}");
    let (file, mut commands) = (settings.dir.join("commands"), Vec::new());
    for i in 0..settings.many_keys {
        let (key, value) = (format!("key:{i}"), format!("{i:x>100}"));
        put_command(&[b"SET", key.as_bytes(), value.as_bytes()], &mut commands);
    }
    fs::write(&file, commands)?;
    let pipe = |to: SocketAddr| {
        let words = ["-p", &to.port().to_string(), "--pipe"];
        time_ms(Command::new("redis-cli").args(words).stdin(File::open(&file)?))
    };
    let source = REDIS.start_volatile(&settings.dir.join("import-source"))?;
    let from = source.addresses[0];
    pipe(from)?;
    // By default, Redis waits 5 s for more replicas before it sends anything.
    Connection::open(from)?.call(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"])?;
    let import = |to: SocketAddr| {
        let words = ["--addr", &to.to_string(), "import", &format!("redis://{from}")];
        time_ms(Command::new(&settings.programs.cachecli).args(words))
    };
    let cluster = Cluster::start(&settings.programs, &settings.dir.join("import"), 3, &[])?;
    let (server, names) = (&cluster.server, ["cachecli import", "redis-cli --pipe"]);
    let mut cells = names.map(|name| Cell::new(name, server.promise));
    let leader = server.addresses[server.leader];
    for way in (0..settings.rounds).flat_map(|_| [0, 1]) {
        server.settle()?;
        cells[way].rounds.push(if way == 0 { import(leader) } else { pipe(leader) }?);
        let mut client = Connection::open(leader)?;
        if client.call(&["DBSIZE"])? != settings.many_keys.to_string() {
            return Err(format!("keys are missing after {}", names[way]).into());
        }
        client.call(&["FLUSHALL"])?;
    }
    let floor = Some(Floor::Maximum(1.5));
    Ok(Some(Row { title, unit: Unit::Milliseconds, floor, cells: cells.into() }))
}

fn time_ms(command: &mut Command) -> Outcome<f64> {
    let start = Instant::now();
    let output = command.output()?;
    if !output.status.success() {
        return Err(format!("{command:?} has failed: {output:?}").into());
    }
    Ok(start.elapsed().as_secs_f64() * 1000.0)
}
