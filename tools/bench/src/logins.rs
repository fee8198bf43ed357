//! Measures whether a thousand logins a second at the leader delay its other clients.
//!
//! Making the logins takes processor time on the same machine. So there are two runs to compare
//! with: one in which they are sent to sockets that no process reads, and one without them.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpListener};
use std::thread;
use std::time::{Duration, Instant};

use crate::load::Work;
use crate::resp_client::Connection;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::Cluster;
use crate::servers::{filling, writing};
use crate::{Outcome, Settings};

/// The title of each row, its share of reads, and whether the logins succeed.
const ROWS: [(&str, f64, bool); 4] = [
    ("GET beside 1,000 failed logins a second, p99", 1.0, false),
    ("GET beside 1,000 new connections with logins a second, p99", 1.0, true),
    ("SET beside 1,000 failed logins a second, p99", 0.0, false),
    ("SET beside 1,000 new connections with logins a second, p99", 0.0, true),
];

const VALUE_BYTES: usize = 256;

/// The reply to a login is read after this many further ones, because a refusal is delayed.
const IN_FLIGHT: usize = 150;

/// Measures the selected rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let wanted: Vec<_> = ROWS.into_iter().filter(|row| settings.wants(row.0)).collect();
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    let server = Cluster::start(&settings.programs, &settings.dir.join("logins"), 3, &[])?.server;
    let leader = server.addresses[server.leader];
    server.run_all(&filling(0..settings.keys, VALUE_BYTES))?;
    Connection::open(leader)?.call(&["ACL", "SETUSER", "app", "on", ">right"])?;
    let measure_one = |(title, read_share, succeeds): (&str, f64, bool)| {
        eprintln!("{title}");
        let duration = settings.duration / 2;
        let work = Work { read_share, ..writing(0..settings.keys, VALUE_BYTES, duration) };
        let p99_us = || {
            let tally = server.run(&work)?;
            Outcome::Ok((tally.reads + tally.writes).value_at_quantile(0.99) as f64 / 1000.0)
        };
        let names = ["raftcache", "logins sent elsewhere", "no logins"];
        let mut cells = names.map(|name| Cell::new(name, server.promise));
        // A p99 varies more than a mean, so it needs more rounds.
        for _ in 0..settings.rounds.pow(2) {
            for (cell, node) in cells.iter_mut().zip([Some(leader), None]) {
                let logins = thread::spawn(move || log_in(node, succeeds, duration));
                cell.rounds.push(p99_us()?);
                logins.join().expect("the thread doesn't panic")?;
            }
            cells[2].rounds.push(p99_us()?);
        }
        let floor = Some(Floor::Maximum(1.1));
        Ok(Row { title: title.to_owned(), unit: Unit::Microseconds, floor, cells: cells.into() })
    };
    wanted.into_iter().map(measure_one).collect()
}

/// Logs in once a millisecond. A connection tries other passwords until one is right.
fn log_in(node: Option<SocketAddr>, succeeds: bool, duration: Duration) -> Outcome<()> {
    // The system queues more than a hundred connections for each listener.
    let unread = (0..=duration.as_millis() / 100).map(|_| TcpListener::bind("127.0.0.1:0"));
    let unread = unread.collect::<Result<Vec<_>, _>>()?;
    let (begun, mut waiting) = (Instant::now(), VecDeque::<Connection>::new());
    for ms in 0..duration.as_millis() as u64 {
        thread::sleep(Duration::from_millis(ms).saturating_sub(begun.elapsed()));
        let mut oldest = if waiting.len() == IN_FLIGHT { waiting.pop_front() } else { None };
        if let (Some(oldest), Some(_)) = (&mut oldest, node)
            && oldest.receive().is_ok() != succeeds
        {
            return Err("a login got the wrong reply".into());
        }
        let address = node.unwrap_or(unread[ms as usize / 100].local_addr()?);
        let mut next =
            oldest.filter(|_| !succeeds).map_or_else(|| Connection::open(address), Ok)?;
        let password = if succeeds { "right".to_owned() } else { format!("wrong{ms}") };
        next.send(&["AUTH", "app", &password])?;
        waiting.push_back(next);
    }
    Ok(())
}
