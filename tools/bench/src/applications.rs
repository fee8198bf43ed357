//! Measures what job queues and chat servers need beside Valkey: blocking commands and pub/sub.

use std::time::Instant;

use crate::collections::{CLIENTS, numbered, start};
use crate::resp_client::Connection;
use crate::resp_codec::put_command;
use crate::rows::{Cell, Floor, Row, Unit, median};
use crate::servers::ours::Cluster;
use crate::servers::{Server, wait_for, writing};
use crate::table::number;
use crate::{Outcome, Settings, too_many};

const SUBSCRIBERS: usize = 100;

/// Adds the figures of one round to a server's cell.
type Round = fn(&Settings, &Server, &mut Cell) -> Outcome<()>;

/// Measures all selected rows.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let mut rows = Vec::new();
    let title = "applications: deliveries to 100 subscribers";
    if settings.wants(title) {
        rows.push(compare(settings, title, 0.7, &start(settings, 3, true)?, deliveries)?);
    }
    let title = "applications: from a push to a blocked client of another node";
    if settings.wants(title) {
        rows.push(measure_wake_up(settings, title)?);
    }
    let count = if settings.is_quick { 500 } else { 10_000 };
    for (state, is_blocked) in [("blocked", true), ("subscribed", false)] {
        let title = format!("applications: SET beside {} {state} clients", number(count as f64));
        if settings.wants(&title) {
            rows.push(measure_idle_clients(settings, &title, count, is_blocked)?);
        }
    }
    Ok(rows)
}

/// Measures a rate at each server in turn. The goal is the lowest ratio of the first to the second.
fn compare(
    settings: &Settings,
    title: &str,
    goal: f64,
    servers: &[Server],
    round: Round,
) -> Outcome<Row> {
    eprintln!("{title}");
    let mut cells: Vec<_> = servers.iter().map(Cell::of).collect();
    for _ in 0..settings.rounds {
        for (server, cell) in servers.iter().zip(&mut cells) {
            round(settings, server, cell)?;
        }
    }
    let floor = Some(Floor::Minimum(goal));
    Ok(Row { title: title.to_owned(), unit: Unit::PerSecond, floor, cells })
}

/// Connects to the node that comes this many places after the leader.
fn connect(server: &Server, offset: usize) -> Outcome<Connection> {
    Connection::open(server.addresses[(server.leader + offset) % server.addresses.len()])
}

/// Lets 50 clients of the leader publish one message after the other to subscribers at all nodes.
fn deliveries(settings: &Settings, server: &Server, cell: &mut Cell) -> Outcome<()> {
    let (channel, text) = (format!("news-{}", cell.rounds.len()), "x".repeat(64));
    let mut publishers = (0..CLIENTS).map(|_| connect(server, 0)).collect::<Outcome<Vec<_>>>()?;
    let mut subscribers = Vec::new();
    for offset in 0..SUBSCRIBERS {
        subscribers.push_mut(connect(server, offset)?).call(&["SUBSCRIBE", &channel])?;
    }
    let mut message = Vec::new();
    put_command(&[b"message", channel.as_bytes(), text.as_bytes()], &mut message);
    let messages = message.repeat(publishers.len());
    let (begun, before, mut count) = (Instant::now(), server.cpu_time()?, 0.0);
    while begun.elapsed() < settings.duration {
        publishers.iter_mut().try_for_each(|it| it.send(&["PUBLISH", &channel, &text]))?;
        publishers.iter_mut().try_for_each(|it| it.receive().map(drop))?;
        subscribers.iter_mut().try_for_each(|it| it.receive_exactly(&messages))?;
        count += (publishers.len() * SUBSCRIBERS) as f64;
    }
    cell.rounds.push(count / begun.elapsed().as_secs_f64());
    cell.cpu_us.push((server.cpu_time()? - before).as_secs_f64() * 1e6 / count);
    Ok(())
}

/// Compares the time from a push at the leader to the pop at a follower with that of a SET.
fn measure_wake_up(settings: &Settings, title: &str) -> Outcome<Row> {
    eprintln!("{title}");
    let mut cells = Vec::new();
    for server in start(settings, 3, true)? {
        let (mut writer, mut waiter) = (connect(&server, 0)?, connect(&server, 1)?);
        let mut observer = connect(&server, 1)?;
        let mut pops = Cell::of(&server);
        let mut sets = Cell::new(format!("{}, SET of 1 client", server.name), server.promise);
        for _ in 0..settings.rounds {
            pops.rounds.extend(median_of(settings, || {
                waiter.send(&["BRPOP", "jobs", "0"])?;
                // This write ends after the first attempt of BRPOP, which must not find the job.
                observer.call(&["SET", "key", "value"])?;
                wait_until_blocked(&mut observer, 1)?;
                let us = time_us(|| {
                    writer.send(&["LPUSH", "jobs", "job"])?;
                    waiter.receive()
                })?;
                writer.receive().map(|_| us)
            })?);
            let set = || time_us(|| writer.call(&["SET", "key", "value"]));
            sets.rounds.extend(median_of(settings, set)?);
        }
        cells.extend([pops, sets]);
    }
    let floor = Some(Floor::Maximum(2.5));
    Ok(Row { title: title.to_owned(), unit: Unit::Microseconds, floor, cells })
}

fn time_us(request: impl FnOnce() -> Outcome<String>) -> Outcome<f64> {
    let begun = Instant::now();
    request().map(|_| begun.elapsed().as_secs_f64() * 1e6)
}

/// Takes samples for half the time of a round.
fn median_of(
    settings: &Settings,
    mut sample: impl FnMut() -> Outcome<f64>,
) -> Outcome<Option<f64>> {
    let (begun, mut samples) = (Instant::now(), Vec::new());
    while begun.elapsed() < settings.duration / 2 {
        samples.push(sample()?);
    }
    Ok(median(&samples))
}

fn wait_until_blocked(observer: &mut Connection, count: usize) -> Outcome<()> {
    let line = format!("blocked_clients:{count}");
    wait_for(&line, || {
        observer.call(&["INFO", "clients"]).ok()?.lines().any(|it| it == line).then_some(())
    })
}

/// Compares two clusters. The leader of the first has idle clients, each on its own key or channel.
fn measure_idle_clients(
    settings: &Settings,
    title: &str,
    count: usize,
    is_blocked: bool,
) -> Outcome<Row> {
    const STEP: usize = 100;
    let start = |name| -> Outcome<Server> {
        let (dir, flags) = (settings.dir.join(title).join(name), ["--max-connections", "15000"]);
        Ok(Server { name, ..Cluster::start(&settings.binaries, &dir, 3, &flags)?.server })
    };
    let servers = [start("raftcache")?, start("raftcache, SET alone")?];
    if let note @ Some(_) = too_many(count, settings.descriptors) {
        let cells = vec![Cell { note, ..Cell::of(&servers[0]) }];
        return Ok(Row { title: title.to_owned(), unit: Unit::PerSecond, floor: None, cells });
    }
    let (mut observer, mut idle) = (connect(&servers[0], 0)?, Vec::new());
    let command = if is_blocked { "BRPOP idle-# 0" } else { "SUBSCRIBE idle-#" };
    for first in (0..count).step_by(STEP) {
        for client in first..first + STEP {
            idle.push_mut(connect(&servers[0], 0)?)
                .send_lines(&[numbered(command, client as u64)])?;
        }
        match is_blocked {
            true => wait_until_blocked(&mut observer, idle.len())?,
            false => idle[first..].iter_mut().try_for_each(|it| it.receive().map(drop))?,
        }
    }
    compare(settings, title, 0.95, &servers, |settings, server, cell| {
        let work = writing(0..settings.keys, 16, settings.duration);
        let (tally, cpu) = server.measure(&[server.addresses[server.leader]], &work)?;
        cell.record(&tally, &tally.writes);
        cell.cpu_us.push(cpu.as_secs_f64() * 1e6 / tally.done() as f64);
        Ok(())
    })
}
