//! Measures the memory that common shapes of data count for, in one node and in Valkey.

use crate::resp_client::Connection;
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::Server;
use crate::{Outcome, Settings, collections};

const TITLE: &str = "shapes";

/// A time in milliseconds since 1970.
const NOW_MS: u64 = 1_800_000_000_000;

/// The commands that are sent before their replies are read.
const PIPELINE: usize = 100;

struct Shape {
    name: &'static str,
    /// The rows of one key or element. Shapes with more are stored less often.
    rows: u64,
    /// The highest ratio to Valkey that meets the goal.
    goal: f64,
    /// The command for the key or the element with a number.
    command: fn(u64) -> String,
}

/// A number below `bound` that looks random. Different places give different numbers, if `bound` is a prime
/// above them.
fn scattered(number: u64, place: u64, bound: u64) -> u64 {
    (number * 104_729 + place * 7919) % bound
}

fn repeated(count: u64, part: impl Fn(u64) -> String) -> String {
    (0..count).map(part).collect()
}

fn job(number: u64) -> String {
    let arguments = "a".repeat(100 + scattered(number, 0, 601) as usize);
    format!("job:{number}:{arguments}")
}

const SHAPES: [Shape; 11] = [
    Shape {
        name: "a string of 16 bytes",
        rows: 1,
        goal: 0.9,
        command: |number| format!("SET key:{number:016} v{number:015}"),
    },
    Shape {
        name: "a counter with a TTL",
        rows: 1,
        goal: 1.0,
        command: |number| {
            format!(
                "SET key:{number:016} {} EX {}",
                number % 999,
                3600 + scattered(number, 0, 3607)
            )
        },
    },
    Shape {
        name: "a hash of 5 fields",
        rows: 5,
        goal: 0.95,
        command: |number| {
            let fields = format!("first n{number:011} mail m{number:09}@example.org tier basic");
            format!("HSET key:{number:016} {fields} since {} seen {}", NOW_MS / 1000, number % 499)
        },
    },
    Shape {
        name: "a hash of 50 fields",
        rows: 50,
        goal: 0.9,
        command: |number| {
            let pair = |at| format!(" property_{at} t{number:016} measure_{at} {}", number + at);
            format!("HSET key:{number:016}{}", repeated(25, pair))
        },
    },
    Shape {
        name: "a hash of 400 numbers",
        rows: 400,
        goal: 0.95,
        command: |number| {
            let pair = |at| format!(" {} {}", 400 * number + at, scattered(number, at, 9_999_991));
            format!("HSET key:{number:016}{}", repeated(400, pair))
        },
    },
    Shape {
        name: "a set of 500 integers",
        rows: 500,
        goal: 1.0,
        command: |number| {
            let member = |at| format!(" {}", scattered(number, at, 29_989));
            format!("SADD key:{number:016}{}", repeated(500, member))
        },
    },
    Shape {
        name: "a sorted set of 10 members",
        rows: 20,
        goal: 0.9,
        command: |number| {
            let pair = |at| {
                format!(" {} user:{}", scattered(number, at, 997), scattered(number, at, 999_983))
            };
            format!("ZADD key:{number:016}{}", repeated(10, pair))
        },
    },
    Shape {
        name: "a rate limiter's window of 60 requests",
        rows: 120,
        goal: 0.9,
        command: |number| {
            let pair = |at| format!(" {0} {0}:{at:06}", NOW_MS + scattered(number, at, 59_999));
            format!("ZADD key:{number:016}{}", repeated(60, pair))
        },
    },
    Shape {
        name: "a scheduled job",
        rows: 10,
        goal: 1.05,
        command: |number| {
            format!("ZADD jobs {} {}", NOW_MS + scattered(number, 0, 86_399_977), job(number))
        },
    },
    Shape {
        name: "a list of 100 ids",
        rows: 100,
        goal: 0.9,
        command: |number| {
            let id = |at| format!(" {}", 1_000_000_000 + scattered(number, at, 999_999_937));
            format!("RPUSH key:{number:016}{}", repeated(100, id))
        },
    },
    Shape {
        name: "a stream's entry",
        rows: 2,
        goal: 1.1,
        command: |number| {
            let [device, heat, load] = [97, 251, 89].map(|bound| scattered(number, 0, bound));
            let fields = format!("device {device} heat {heat} load {load} level {device} state on");
            format!("XADD events {}-0 {fields}", NOW_MS + 5 * number)
        },
    },
];

/// Measures the selected shapes.
pub fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let mut rows = Vec::new();
    for shape in &SHAPES {
        let title = format!("{TITLE}: counted memory of {}", shape.name);
        if !settings.wants(&title) {
            continue;
        }

        eprintln!("{title}");
        let count = (settings.many_keys / 2 / shape.rows).max(PIPELINE as u64);
        let mut cells = Vec::new();
        for server in collections::start(settings, 1, true)? {
            cells.push(Cell::of(&server).with(bytes_for_each(&server, shape, count)?));
        }
        rows.push(Row { title, unit: Unit::Bytes, floor: Some(Floor::Maximum(shape.goal)), cells });
    }
    Ok(rows)
}

/// The growth of `used_memory` for each key or element. The first ones fill the buffers, and don't count.
fn bytes_for_each(server: &Server, shape: &Shape, count: u64) -> Outcome<f64> {
    let mut connection = Connection::open(server.addresses[server.leader])?;
    let first = count / 4;
    let mut used_bytes = Vec::new();
    for numbers in [0..first, first..first + count] {
        for lines in Vec::from_iter(numbers.map(shape.command)).chunks(PIPELINE) {
            connection.send_lines(lines)?;
            lines.iter().try_for_each(|_| connection.receive().map(drop))?;
        }

        let info = connection.call(&["INFO", "memory"])?;
        let used = info.lines().find_map(|line| line.strip_prefix("used_memory:"));
        used_bytes.push(used.ok_or("INFO has no used_memory")?.parse::<f64>()?);
    }
    Ok((used_bytes[1] - used_bytes[0]) / count as f64)
}
