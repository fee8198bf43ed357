//! Measures for how long one `DEL` of a million keys stops another client, beside Valkey.

use std::thread;
use std::time::{Duration, Instant};

use crate::collections::start;
use crate::resp_client::{Connection, Deletion};
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::{Server, filling};
use crate::table::number;
use crate::{Outcome, Settings};

const VALUE_BYTES: usize = 100;

/// Measures the row if it is selected.
pub fn measure(settings: &Settings) -> Outcome<Option<Row>> {
    let keys = settings.many_keys;
    let title = format!("DEL of {} keys: longest wait of another client", number(keys as f64));
    if !settings.wants(&title) {
        return Ok(None);
    }
    eprintln!("{title}");
    let servers = start(settings, 3, true)?;
    let mut cells = Vec::from_iter(servers.iter().map(Cell::of));
    for _ in 0..settings.rounds {
        for (server, cell) in servers.iter().zip(&mut cells) {
            server.run_all(&filling(0..keys, VALUE_BYTES))?;
            server.settle()?;
            cell.rounds.push(longest_wait(server, &Deletion::of(0..keys))?.as_secs_f64() * 1e3);
        }
    }
    Ok(Some(Row { title, unit: Unit::Milliseconds, floor: Some(Floor::Maximum(1.0)), cells }))
}

/// Writes and reads another key until the deletion has its reply.
fn longest_wait(server: &Server, deletion: &Deletion) -> Outcome<Duration> {
    let address = server.addresses[server.leader];
    let (mut other, mut longest) = (Connection::open(address)?, Duration::ZERO);
    thread::scope(|scope| {
        let deleting = scope.spawn(|| Connection::open(address)?.delete(deletion));
        while !deleting.is_finished() {
            for command in [&["SET", "other", "value"][..], &["GET", "other"]] {
                let begun = Instant::now();
                other.call(command)?;
                longest = longest.max(begun.elapsed());
            }
        }
        deleting.join().expect("the client does not panic").map(|()| longest)
    })
}
