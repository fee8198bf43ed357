//! Compares `cachecli import` of a running Redis with `redis-cli --pipe` of the same keys.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crate::delay::delayed;
use crate::resp_client::Connection;
use crate::resp_codec::put_command;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::Cluster;
use crate::servers::redis::REDIS;
use crate::table::number;
use crate::{Outcome, Settings};

/// The milliseconds that are added to each round trip of both tools.
const DELAYS_MS: [u64; 2] = [0, 1];

/// The way in which the keys get into the cluster.
#[derive(Clone, Copy)]
enum Way {
    Pipe,
    Copy,
    Scan,
    Follow,
}

const IMPORTS: [(Way, &str); 3] =
    [(Way::Copy, "as a replica"), (Way::Scan, "key by key"), (Way::Follow, "followed")];

/// Measures the selected rows, if Redis is installed.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let subject = format!("import of {} keys of 100 bytes", number(settings.many_keys as f64));
    if !settings.wants(&subject) || REDIS.version().is_err() {
        return Ok(Vec::new());
    }
    eprintln!("{subject}");
    let (file, mut commands) = (settings.dir.join("commands"), Vec::new());
    for i in 0..settings.many_keys {
        let (key, value) = (format!("key:{i}"), format!("{i:x>100}"));
        put_command(&[b"SET", key.as_bytes(), value.as_bytes()], &mut commands);
    }
    fs::write(&file, commands)?;
    let redis = REDIS.start_volatile(&settings.dir.join("import-source"))?;
    let cluster = Cluster::start(&settings.binaries, &settings.dir.join("import"), 3, &[])?;
    let (source, server) = (redis.addresses[0], &cluster.server);
    let mut client = Connection::open(source)?;
    // By default, Redis waits 5 s for more replicas before it sends anything.
    client.call(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"])?;
    client.call(&["ACL", "SETUSER", "scan", "on", ">scan", "~*", "+@all", "-sync", "-psync"])?;

    let (leader, mut rows) = (server.addresses[server.leader], Vec::new());
    for delay_ms in DELAYS_MS {
        let delay = Duration::from_millis(delay_ms);
        let (from, to) = (delayed(source, delay)?, delayed(leader, delay)?);
        let route = Route { settings, file: file.clone(), source, leader, from, to };
        route.pipe(source)?;
        let mut piped = Cell::new("redis-cli --pipe", server.promise);
        let mut cells = IMPORTS.map(|_| Cell::new("cachecli import", server.promise));
        for _ in 0..settings.rounds {
            let ways = IMPORTS.iter().map(|&(way, _)| way).zip(&mut cells);
            for (way, cell) in ways.chain([(Way::Pipe, &mut piped)]) {
                server.settle()?;
                cell.rounds.push(route.time_ms(way)?);
            }
        }
        for ((_, name), cell) in IMPORTS.iter().zip(cells) {
            let title = format!("{subject}, {name}, {delay_ms} ms of delay");
            let (floor, cells) = (Some(Floor::Maximum(2.0)), vec![cell, piped.clone()]);
            rows.push(Row { title, unit: Unit::Milliseconds, floor, cells });
        }
    }
    Ok(rows)
}

/// The way from a Redis that has the keys to an empty cluster.
struct Route<'a> {
    settings: &'a Settings,
    /// The commands that write the keys.
    file: PathBuf,
    source: SocketAddr,
    leader: SocketAddr,
    /// The addresses of both with the delay.
    from: SocketAddr,
    to: SocketAddr,
}

impl Route<'_> {
    /// Fills the cluster, and empties it again.
    fn time_ms(&self, way: Way) -> Outcome<f64> {
        let time = match way {
            Way::Pipe => self.pipe(self.to)?,
            Way::Copy => time(&mut self.import(""))?,
            Way::Scan => time(&mut self.import("scan:scan@"))?,
            Way::Follow => self.follow()?,
        };
        let mut client = Connection::open(self.leader)?;
        if client.call(&["DBSIZE"])? != self.settings.many_keys.to_string() {
            return Err("keys are missing after an import".into());
        }
        client.call(&["FLUSHALL"])?;
        Ok(time.as_secs_f64() * 1000.0)
    }

    fn pipe(&self, to: SocketAddr) -> Outcome<Duration> {
        let args = ["-p", &to.port().to_string(), "--pipe"];
        time(Command::new("redis-cli").args(args).stdin(File::open(&self.file)?))
    }

    fn import(&self, login: &str) -> Command {
        let mut command = Command::new(&self.settings.binaries.cachecli);
        let url = format!("redis://{login}{}", self.from);
        command.args(["--addr", &self.to.to_string(), "import", &url]);
        command
    }

    /// Writes the keys to a followed source, and returns the time until the cluster has them all.
    fn follow(&self) -> Outcome<Duration> {
        Connection::open(self.source)?.call(&["FLUSHALL"])?;
        let mut import = self.import("").arg("--follow").stderr(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(import.stderr.take().ok_or("no pipe")?).lines();
        lines.find(|line| line.as_ref().is_ok_and(|line| line.contains("caught up")));
        let (start, mut client) = (Instant::now(), Connection::open(self.leader)?);
        self.pipe(self.source)?;
        while client.call(&["DBSIZE"])? != self.settings.many_keys.to_string() {
            if let Some(status) = import.try_wait()? {
                return Err(
                    format!("the import has exited with {status}: {:?}", lines.last()).into()
                );
            }
            thread::sleep(Duration::from_millis(10));
        }
        let elapsed = start.elapsed();
        import.kill().and_then(|()| import.wait())?;
        let args = ["--addr", &self.leader.to_string(), "import", "--finish"];
        time(Command::new(&self.settings.binaries.cachecli).args(args)).map(|_| elapsed)
    }
}

fn time(command: &mut Command) -> Outcome<Duration> {
    let start = Instant::now();
    let output = command.output()?;
    if !output.status.success() {
        return Err(format!("{command:?} has failed: {output:?}").into());
    }
    Ok(start.elapsed())
}
