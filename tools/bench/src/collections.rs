//! Measures the value types beside Valkey: their memory, their speed, and how the cost of a command
//! grows with its collection. In a command, `#` is a placeholder for a number of eight digits.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Instant;

use crate::resp_client::Connection;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::{Cluster, RELEASE_NAME};
use crate::servers::redis::VALKEY;
use crate::servers::{Promise, Server};
use crate::table::number;
use crate::{Outcome, Settings};

pub const CLIENTS: u64 = 50;

/// The beginning of a command that fills a key, and its arguments for each element. Without such
/// arguments, each element takes a command.
type Filling<'a> = (&'a str, &'a str);

const HASH: Filling = ("HSET k", " # ##");
const SET: Filling = ("SADD k", " #");
const SORTED_SET: Filling = ("ZADD k", " # #");

/// The keys, with the commands that write them and the one that reads them. The strings come first,
/// because the goals of the other types follow from their ratios.
const LOADS: [(Filling, &[&str], Option<&str>); 6] = [
    (("MSET", " # ##"), &["SET # ##"], Some("GET #")),
    (HASH, &["HSET k # ##"], Some("HGET k #")),
    (("RPUSH k", " ##"), &["LPUSH k ##", "RPOP k"], Some("LRANGE k 0 9")),
    (SET, &["SADD k +#"], Some("SISMEMBER k #")),
    (SORTED_SET, &["ZADD k #.5 #"], Some("ZRANGE k 0 9")),
    (("XADD k * job ##", ""), &["XADD k * job ##"], None),
];

/// Measures all selected rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let mut rows = Vec::new();
    if settings.wants("collections: memory") {
        measure_memory(settings, &mut rows)?;
    }
    if settings.wants("collections: speed") {
        measure_speed(settings, &mut rows)?;
    }
    if settings.wants("collections: size") {
        measure_size(settings, &mut rows)?;
    }
    Ok(rows)
}

/// Starts a cluster of this size in an empty directory, and Valkey if it is wanted and installed.
pub fn start(settings: &Settings, nodes: usize, has_peer: bool) -> Outcome<Vec<Server>> {
    let dir = directory(settings);
    let _ = std::fs::remove_dir_all(&dir);
    let mut servers = vec![Cluster::start(&settings.binaries, &dir, nodes, &[])?.server];
    if has_peer && VALKEY.version().is_ok() {
        servers.push(VALKEY.start_durable(&dir.join("valkey"), &[])?);
    }
    Ok(servers)
}

fn directory(settings: &Settings) -> PathBuf {
    settings.dir.join("collections")
}

fn measure_memory(settings: &Settings, rows: &mut Vec<Row>) -> Outcome<()> {
    let many = settings.many_keys;
    let job = format!(" {}", "#".repeat(25));
    let hash = "HSET # field-01 ## field-02 ## field-03 ## field-04 ## field-05 ##";
    // The members aren't numbers, for which Valkey has a special encoding.
    let set = "SADD # a# b# c# d# e#";
    let sorted_set = "ZADD # 1 a# 2 b# 3 c# 4 d# 5 e#";
    let entry = ("XADD # * field-01 ##", "");
    let loads: [(&str, u64, &[Filling], Option<f64>); 8] = [
        ("hashes of 5 fields", many, &[(hash, "")], Some(1.1)),
        ("sets of 5 members", many, &[(set, "")], None),
        ("sorted sets of 5 members", many, &[(sorted_set, "")], None),
        // There are fewer streams, because Valkey reserves several kilobytes for each.
        ("streams of 5 entries", many / 10, &[entry; 5], None),
        ("jobs of 200 B in a list", many, &[("RPUSH k", &job)], Some(1.1)),
        ("fields of a hash", many, &[HASH], Some(0.8)),
        ("members of a set", many, &[SET], Some(0.8)),
        ("members of a sorted set", many, &[SORTED_SET], Some(0.8)),
    ];
    for (what, count, fillings, goal) in loads {
        let title = format!("collections: memory of {} {what}", number(count as f64));
        eprintln!("{title}");
        let mut servers = start(settings, 3, true)?;
        if let Some(released) = &settings.released {
            let cluster = Cluster::start(released, &directory(settings).join("released"), 3, &[])?;
            servers.push(Server { name: RELEASE_NAME, ..cluster.server });
        }
        let mut cells = Vec::new();
        for server in servers {
            fillings.iter().try_for_each(|&filling| fill(&server, filling, 0..count))?;
            cells.push(Cell::of(&server).with(server.resident_mb()?));
        }
        // The goal refers to the second cell, so the release must not take Valkey's place.
        if let Err(reason) = VALKEY.version() {
            let missing = Cell::new(VALKEY.durable_name, Promise::NONE);
            cells.insert(1, Cell { note: Some(reason.to_string()), ..missing });
        }
        rows.push(Row { title, unit: Unit::Megabytes, floor: goal.map(Floor::Maximum), cells });
    }
    Ok(())
}

fn measure_speed(settings: &Settings, rows: &mut Vec<Row>) -> Outcome<()> {
    let (strings, size) = (rows.len(), settings.many_keys);
    for (filling, writes, read) in LOADS {
        let servers = start(settings, 3, true)?;
        servers.iter().try_for_each(|server| fill(server, filling, 0..size))?;
        for command in writes.iter().copied().chain(read) {
            let title = format!("collections: speed of {command}");
            eprintln!("{title}");
            let mut cells: Vec<_> = servers.iter().map(Cell::of).collect();
            for round in 0..settings.rounds {
                for (server, cell) in servers.iter().zip(&mut cells) {
                    let (rate, cpu_us) = load(settings, server, command, size, round)?;
                    cell.rounds.push(rate);
                    cell.cpu_us.push(cpu_us);
                }
            }
            let model = rows.get(strings + usize::from(read == Some(command)));
            let floor =
                model.and_then(Row::ratio).map(|it| Floor::Minimum((it * 90.0).round() / 100.0));
            rows.push(Row { title, unit: Unit::PerSecond, floor, cells });
        }
    }
    Ok(())
}

/// Compares the CPU time of one node on a collection and on one of ten times the size.
fn measure_size(settings: &Settings, rows: &mut Vec<Row>) -> Outcome<()> {
    for (filling, writes, read) in LOADS.into_iter().skip(1) {
        let (server, size) = (start(settings, 1, false)?.remove(0), settings.many_keys);
        let commands: Vec<_> = writes.iter().copied().chain(read).collect();
        let mut cells = vec![Vec::new(); commands.len()];
        for elements in [0..size, size..10 * size] {
            fill(&server, filling, elements.clone())?;
            for (command, cells) in commands.iter().zip(&mut cells) {
                let name = format!("{} elements", number(elements.end as f64));
                let mut cell = Cell::new(name, server.promise);
                for round in 0..settings.rounds {
                    cell.rounds.push(load(settings, &server, command, elements.end, round)?.1);
                }
                cells.insert(0, cell);
            }
        }
        for (command, cells) in commands.iter().zip(cells) {
            let title = format!("collections: size and CPU time of {command}");
            eprintln!("{title}");
            rows.push(Row {
                title,
                unit: Unit::Microseconds,
                floor: Some(Floor::Maximum(1.3)),
                cells,
            });
        }
    }
    Ok(())
}

pub fn numbered(pattern: &str, number: u64) -> String {
    pattern.replace('#', &format!("{number:08}"))
}

/// Adds these elements, and waits until the server is idle.
fn fill(server: &Server, (command, element): Filling, numbers: Range<u64>) -> Outcome<()> {
    const STEP: u64 = 1000;
    let mut connection = Connection::open(server.addresses[server.leader])?;
    for first in numbers.step_by(STEP as usize) {
        let all = |pattern| (first..first + STEP).map(move |number| numbered(pattern, number));
        let lines = match element {
            "" => all(command).collect(),
            _ => vec![command.to_owned() + &all(element).collect::<String>()],
        };
        connection.send_lines(&lines)?;
        lines.iter().try_for_each(|_| connection.receive().map(drop))?;
    }
    server.settle()
}

/// Lets each client send one command after the other, with scattered numbers below `size`. Returns
/// the requests per second, and the CPU time of each in µs. An error or a nil ends the run.
fn load(
    settings: &Settings,
    server: &Server,
    command: &str,
    size: u64,
    round: usize,
) -> Outcome<(f64, f64)> {
    let open = |_| Connection::open(server.addresses[server.leader]);
    let mut clients = (0..CLIENTS).map(open).collect::<Outcome<Vec<_>>>()?;
    let requests = settings.many_keys / 25;
    let (begun, before) = (Instant::now(), server.cpu_time()?);
    for request in 0..requests + CLIENTS {
        let client = &mut clients[(request % CLIENTS) as usize];
        if request >= CLIENTS {
            client.receive()?;
        }
        if request < requests {
            let number = (round as u64 * requests + request) * 2_654_435_761 % size;
            client.send_lines(&[numbered(command, number)])?;
        }
    }
    let cpu_us = (server.cpu_time()? - before).as_secs_f64() * 1e6;
    Ok((requests as f64 / begun.elapsed().as_secs_f64(), cpu_us / requests as f64))
}
