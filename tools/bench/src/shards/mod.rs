//! Measures a cluster that grows from one shard to two and to four. One machine can't show more
//! throughput, so these rows show what each node has to store and to do.

mod write_cost;

use std::collections::hash_map::{Entry, HashMap};
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::load::values::PREFIX;
use crate::load::{Work, histogram};
use crate::resp_client::Connection;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::{Binaries, Cluster};
use crate::servers::{Server, filling};
use crate::{Outcome, Settings};

const FIT: &str = "shards: keys of 100 bytes that fit, with the same limit per node";
const BUSIEST: &str = "shards: CPU time of the busiest node per request of the cluster";
const ERRORS: &str = "shards: a rebalance under load, errors at clients";
const TAIL: &str = "shards: a rebalance under load, p99.9";
const LONGEST: &str = "shards: a rebalance under load, longest wait";

/// The goal for the p99.9 of requests during a rebalance.
const TAIL_GOAL_MS: f64 = 260.0;

const SLOTS: usize = 16_384;

/// The checksum that determines a key's slot.
static CRC16: crc::Crc<u16> = crc::Crc::<u16>::new(&crc::CRC_16_XMODEM);
/// The time between two requests of a client.
const INTERVAL: Duration = Duration::from_millis(20);

/// The shards of a cluster, each of three nodes.
struct Shards<'a> {
    settings: &'a Settings,
    binaries: &'a Binaries,
    name: &'a str,
    flag: &'a str,
    all: Vec<Cluster>,
}

impl Shards<'_> {
    /// Starts further clusters until there are this many.
    fn start(&mut self, count: usize) -> Outcome<()> {
        for number in self.all.len()..count {
            let dir = self.settings.dir.join(format!("shards-{}-{number}", self.name));
            let flags = [self.flag, &format!("--shard=s{number}")];
            let flags = if number == 0 { &flags[..1] } else { &flags };
            self.all.push(Cluster::start(self.binaries, &dir, 3, flags)?);
        }
        Ok(())
    }

    /// Adds the new clusters, and waits until they have their slots.
    fn rebalance(&self) -> Outcome<()> {
        let all = Vec::from_iter(self.servers().map(|it| it.addresses[0].to_string()));
        let mut command = Command::new(&self.binaries.cachecli);
        let output =
            command.args(["--addr", &all[0], "shards", "add", "--yes"]).args(&all[1..]).output()?;
        output.status.success().then_some(()).ok_or(format!("{command:?}: {output:?}").into())
    }

    fn servers(&self) -> impl Iterator<Item = &Server> {
        self.all.iter().map(|it| &it.server)
    }

    /// The number of clients for each shard. Twenty send 1,000 requests per second.
    fn clients(&self) -> usize {
        if self.settings.is_quick { 4 } else { 20 }
    }

    fn keys(&self) -> Outcome<u64> {
        Ok(Connection::open(self.all[0].server.addresses[0])?.call(&["DBSIZE"])?.parse()?)
    }

    fn cell(&self) -> Cell {
        Cell::new(format!("raftcache, {} × 3 nodes", self.all.len()), self.all[0].server.promise)
    }

    /// Returns the largest share of a core that a node uses for a while.
    fn busiest_share(&self) -> Outcome<f64> {
        let times = || -> Result<Vec<_>, _> {
            self.servers().flat_map(|it| &it.nodes).map(|it| it.cpu_time()).collect()
        };
        let (before, start) = (times()?, Instant::now());
        thread::sleep(3 * self.settings.duration);
        let most = times()?.into_iter().zip(before).map(|(after, before)| after - before).max();
        Ok(most.unwrap_or_default().div_duration_f64(start.elapsed()))
    }
}

/// Returns the slot of a key that has no hash tag.
fn slot_of(key: &[u8]) -> usize {
    usize::from(CRC16.checksum(key)) % SLOTS
}

/// A client that knows the node for each slot, and follows `MOVED`.
struct Client {
    owners: Vec<SocketAddr>,
    connections: HashMap<SocketAddr, Connection>,
}

impl Client {
    /// Returns the master of each slot, as the node at this cluster port knows it.
    fn masters(address: SocketAddr) -> Outcome<Vec<SocketAddr>> {
        let mut owners = vec![address; SLOTS];
        for line in Connection::open(address)?.call(&["CLUSTER", "NODES"])?.lines() {
            let fields = Vec::from_iter(line.split([' ', '@']));
            for range in &fields[9..] {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                owners[first.parse()?..=last.parse()?].fill(fields[1].parse()?);
            }
        }
        Ok(owners)
    }

    /// Sends a command whose first argument is its key. A missing key is an error.
    fn call(&mut self, args: &[&str]) -> Outcome<String> {
        let slot = slot_of(args[1].as_bytes());
        // Common libraries follow this many redirections.
        for _ in 0..16 {
            let address = self.owners[slot];
            let connection = match self.connections.entry(address) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(Connection::open(address)?),
            };
            match connection.call(args) {
                Err(error) if error.to_string().contains("-MOVED ") => {
                    self.owners = Self::masters(address)?;
                }
                reply => return reply,
            }
        }
        Err("too many redirections".into())
    }
}

/// Runs a client for each table of owners until `meanwhile` ends. Each sends GET and SET in turn.
/// Returns the errors, and the latencies in µs from the times at which the requests were due.
fn under_load(
    tables: Vec<Vec<SocketAddr>>,
    keys: u64,
    meanwhile: impl FnOnce() -> Outcome<()>,
) -> Outcome<(Vec<String>, Histogram<u64>)> {
    let (count, start, has_ended) = (tables.len(), Instant::now(), AtomicBool::new(false));
    let run = &|number: usize, owners| {
        let mut client = Client { owners, connections: HashMap::new() };
        let (mut errors, mut waits, value) = (Vec::new(), histogram::new(), "x".repeat(100));
        for turn in (0..).take_while(|_| !has_ended.load(Ordering::Relaxed)) {
            let request = turn * count + number;
            let due = start + INTERVAL * request as u32 / count as u32;
            thread::sleep(due.saturating_duration_since(Instant::now()));
            let key = format!("{PREFIX}{:012}", request as u64 * 7919 % keys);
            let args: &[&str] =
                if turn % 2 == number % 2 { &["GET", &key] } else { &["SET", &key, &value] };
            errors.extend(client.call(args).err().map(|error| error.to_string()));
            waits.saturating_record(due.elapsed().as_micros() as u64);
        }
        (errors, waits)
    };
    thread::scope(|scope| {
        let spawn = |(number, owners)| scope.spawn(move || run(number, owners));
        let clients = Vec::from_iter(tables.into_iter().enumerate().map(spawn));
        let outcome = meanwhile();
        has_ended.store(true, Ordering::Relaxed);
        let (errors, waits): (Vec<_>, Vec<_>) =
            clients.into_iter().map(|it| it.join().expect("a client does not panic")).unzip();
        outcome.map(|()| (errors.concat(), waits.into_iter().sum()))
    })
}

/// Names the first error, or says that the clients couldn't keep their rate.
fn note(errors: &[String], waits: &Histogram<u64>) -> Option<String> {
    let is_saturated = waits.value_at_quantile(0.5) > INTERVAL.as_micros() as u64;
    errors.first().cloned().or(is_saturated.then(|| "saturated".to_owned()))
}

/// Makes a row of the cells for one, two and four shards, whose ratio is that of four to one.
fn four_to_one(title: &str, unit: Unit, floor: Floor, mut cells: Vec<Cell>) -> Row {
    cells.rotate_right(1);
    Row { title: title.to_owned(), unit, floor: Some(floor), cells }
}

/// Writes keys until the first one is refused, and then adds shards to the full cluster.
fn measure_fit(settings: &Settings) -> Outcome<Row> {
    const STEP: u64 = 100;
    eprintln!("{FIT}");
    let flag = &format!("--max-memory-bytes={}mb", if settings.is_quick { 2 } else { 32 });
    let mut shards =
        Shards { settings, binaries: &settings.binaries, name: "fit", flag, all: Vec::new() };
    let (mut cells, mut next) = (Vec::new(), 0);
    for count in [1, 2, 4] {
        shards.start(count)?;
        if count > 1 {
            shards.rebalance()?;
        }
        loop {
            let work = Work { clients: 1, pipeline: 100, ..filling(next..next + STEP, 100) };
            match shards.all[0].server.run(&work)?.last_error {
                None => next += STEP,
                Some(error) if error.kind == "OOM" => break,
                Some(error) => return Err(error.into()),
            }
        }
        cells.push(shards.cell().with(shards.keys()? as f64));
    }
    Ok(four_to_one(FIT, Unit::Keys, Floor::Minimum(3.8), cells))
}

/// Measures the busiest node while cluster clients send the same rate to each shard.
fn measure_busiest(shards: &Shards) -> Outcome<Cell> {
    let (mut cell, clients) = (shards.cell(), shards.clients() * shards.all.len());
    let tables = vec![Client::masters(shards.all[0].cluster_address())?; clients];
    shards.servers().try_for_each(Server::settle)?;
    for _ in 0..shards.settings.rounds {
        let (mut share, start) = (0.0, Instant::now());
        let look = || shards.busiest_share().map(|found| share = found);
        let (errors, waits) = under_load(tables.clone(), shards.settings.many_keys, look)?;
        cell.rounds.push(share * start.elapsed().as_micros() as f64 / waits.len() as f64);
        cell.p50_us.push(waits.value_at_quantile(0.5) as f64);
        cell.note = cell.note.or(note(&errors, &waits));
    }
    Ok(cell)
}

/// Doubles the shards under the load for one, of which half comes from cluster clients.
/// Returns the cells for the errors, the p99.9 and the longest wait.
fn measure_rebalance(shards: &mut Shards) -> Outcome<[Cell; 3]> {
    let (old, keys) = (shards.all.len(), shards.settings.many_keys);
    let mut tables = vec![Client::masters(shards.all[0].cluster_address())?; shards.clients() / 2];
    let nodes = Vec::from_iter(shards.servers().flat_map(|it| &it.addresses));
    tables.extend(
        nodes.into_iter().cycle().take(shards.clients() / 2).map(|&node| vec![node; SLOTS]),
    );
    shards.start(2 * old)?;
    let start = Instant::now();
    let (errors, waits) = under_load(tables, keys, || shards.rebalance())?;
    let name = format!("{keys} keys, {old} to {} shards in {:.1?}", 2 * old, start.elapsed());
    if shards.keys()? != keys {
        return Err(format!("the number of keys has changed: {name}").into());
    }
    let cell = Cell { name, note: note(&errors, &waits), ..shards.cell() };
    let ms = |quantile| waits.value_at_quantile(quantile) as f64 / 1e3;
    Ok([errors.len() as f64, ms(0.999), ms(1.0)].map(|figure| cell.clone().with(figure)))
}

/// Measures the rows that are selected.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let mut rows = Vec::from_iter(settings.wants(FIT).then(|| measure_fit(settings)).transpose()?);
    if settings.wants(write_cost::TITLE) {
        rows.push(write_cost::measure(settings)?);
    }
    if ![BUSIEST, ERRORS, TAIL, LONGEST].iter().any(|title| settings.wants(title)) {
        return Ok(rows);
    }
    eprintln!("{BUSIEST}");
    let mut shards = Shards {
        settings,
        binaries: &settings.binaries,
        name: "load",
        flag: "--listen-cluster",
        all: Vec::new(),
    };
    shards.start(1)?;
    shards.all[0].server.run_all(&filling(0..settings.many_keys, 100))?;
    let (mut busiest, mut rebalances) = (vec![measure_busiest(&shards)?], Vec::new());
    for _ in 0..2 {
        rebalances.push(measure_rebalance(&mut shards)?);
        busiest.push(measure_busiest(&shards)?);
    }
    rows.push(four_to_one(BUSIEST, Unit::Microseconds, Floor::Maximum(0.3), busiest));
    let kinds = [
        (ERRORS, Unit::Requests, Some(0.0)),
        (TAIL, Unit::Milliseconds, Some(TAIL_GOAL_MS)),
        (LONGEST, Unit::Milliseconds, None),
    ];
    for (at, (title, unit, limit)) in kinds.into_iter().enumerate() {
        // The goal concerns the first cell, so that has to be the worse rebalance.
        let mut cells = Vec::from_iter(rebalances.iter().map(|cells| cells[at].clone()));
        cells.sort_by(|a, b| b.rounds[0].total_cmp(&a.rounds[0]));
        rows.push(Row { title: title.to_owned(), unit, floor: limit.map(Floor::Limit), cells });
    }
    Ok(rows)
}
