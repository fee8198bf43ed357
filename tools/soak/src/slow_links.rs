//! The fault that gives a node's peer links a finite rate and a delay, and overloads them.

use std::num::NonZeroU64;
use std::thread::sleep;
use std::time::{Duration, Instant};

use fastrand::Rng;

use crate::command;
use crate::operator::Operator;
use crate::relay::{MBIT, Shape};
use crate::report::Check;
use crate::run::{Run, both, in_parallel};

/// Each writer has one key. So many keys reach every shard.
const WRITERS: usize = 16;
const VALUE_BYTES: usize = 128 << 10;

/// The writers offer each shard this multiple of the link's rate.
const OVERLOAD: f64 = 1.5;

/// A connection that the victim opens during the fault stays fast for up to this long.
const CLAIM_INTERVAL: Duration = Duration::from_millis(500);

/// Slows down both directions of the victim's links, and reports their traffic.
pub fn inject(run: &Run, victim: usize, leader: usize, length: Duration, rng: &mut Rng) {
    let name = &run.cluster.nodes[victim].name;
    let interface = &run.cluster.interfaces[victim];
    let rate = rng.u64(4..=32) * MBIT;
    let delay = Duration::from_millis(rng.u64(10..=100));
    let shape = Shape { delay, bytes_per_second: NonZeroU64::new(rate), is_blocked: false };
    let mut value = vec![0; VALUE_BYTES];
    rng.fill(&mut value);
    run.tell(&format!("{name} has {} Mbit/s and a round trip of {:?}", rate / MBIT, 2 * delay));

    let started_at = Instant::now();
    interface.uplink.reshape(shape);
    interface.downlink.reshape(shape);
    let end = started_at + length;
    both(|| keep_claiming(run, victim, end), || overload(run, leader, &value, rate, end));

    interface.release_connections();
    let sent = interface.uplink.reshape(Shape::default());
    let received = interface.downlink.reshape(Shape::default());
    let capacity_bytes = rate as f64 * started_at.elapsed().as_secs_f64();

    for (verb, traffic) in [("sent", sent), ("received", received)] {
        let kib = traffic.bytes as usize / 1024;
        let throttled_kib = traffic.throttled_bytes as usize / 1024;
        let percent = 100.0 * traffic.bytes as f64 / capacity_bytes;
        run.tell(&format!(
            "{name} has {verb} {kib} KiB, {percent:.0} % of its rate; \
             {throttled_kib} KiB were throttled"
        ));
        run.report.count("slow links: KiB carried", kib);
        run.report.count("slow links: KiB throttled", throttled_kib);
        run.report.peak("% of its rate, the busiest slow link", percent);

        // Heartbeats flow even without writes, so a silent link means that the fault had no effect.
        if traffic.bytes == 0 {
            run.report
                .fail(Check::Progress, format!("{name} has {verb} nothing over its slow link"));
        }
    }
}

fn keep_claiming(run: &Run, victim: usize, end: Instant) {
    while Instant::now() < end
        && let Some(pid) = run.cluster.nodes[victim].pid()
    {
        run.cluster.interfaces[victim].claim_connections(pid);
        sleep(CLAIM_INTERVAL);
    }
}

/// Writes more than a link with this rate carries. The steady workloads alone wouldn't fill it.
fn overload(run: &Run, node: usize, value: &[u8], bytes_per_second: u64, end: Instant) {
    let offered_rate = OVERLOAD * bytes_per_second as f64 * run.plan.shards as f64;
    let interval = Duration::from_secs_f64((WRITERS * value.len()) as f64 / offered_rate);
    in_parallel(WRITERS, |writer| {
        let mut operator = Operator::new(run, node);
        let set = command!["SET", format!("ballast:{writer}"), value, "PX", 1000];
        while Instant::now() < end {
            let next_at = end.min(Instant::now() + interval);
            // The workloads check the cluster's answers. These writes only make traffic.
            _ = operator.ask::<()>(&set);
            sleep(next_at.saturating_duration_since(Instant::now()));
        }
    });
}
