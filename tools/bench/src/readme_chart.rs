//! Renders the README's chart from the rows about throughput, with the rate and the p99 of each
//! server. The servers that wait for a second disk come first, and then the Valkey that doesn't.

use crate::chart::{LINE, TITLE, WIDTH, page, put_bar, put_text};
use crate::rows::{Row, median};
use crate::table::number;
use crate::throughput::{PREFIX, Who};

const SERVERS: [Who; 4] = [Who::Ours, Who::Etcd, Who::ValkeyWaitAof, Who::ValkeyReplicated];

const LEGEND: &str = "All have three nodes on one machine, and sync every write. \
                      Only those marked with * don't wait for a second disk.";

const READ_MODE: &str = "raftcache has its default read mode, read-index.";

const LEFT: usize = 20;
const P99_LEFT: usize = WIDTH - 90;

/// Returns an SVG file, unless the run had none of its rows. `peers` are the lines that the other
/// servers print for `--version`.
pub fn render(rows: &[Row], caption: &str, peers: &[&str]) -> Option<String> {
    let mut body = String::new();
    let mut y = 0;
    for row in rows.iter().filter(|row| row.cell(Who::Etcd.name()).is_some()) {
        if let Some(load) = row.title.strip_prefix(PREFIX) {
            y = put_row(&mut body, load, row, y + TITLE);
        }
    }
    if body.is_empty() {
        return None;
    }

    // Valkey appends details of its build to its version.
    let versions: Vec<_> = peers.iter().filter_map(|line| line.split(" sha=").next()).collect();
    y += LINE;
    for line in [LEGEND, READ_MODE, caption, &versions.join(", ")] {
        y += LINE;
        put_text(&mut body, LEFT, y, "quiet", line);
    }
    Some(page(WIDTH, y + LINE, &body))
}

/// Appends a group of bars, and returns the position of its last line.
fn put_row(body: &mut String, load: &str, row: &Row, mut y: usize) -> usize {
    put_text(body, LEFT, y, "title", &format!("{load}: {}", row.unit.name()));
    put_text(body, P99_LEFT, y, "title", "p99");

    let rates = SERVERS.iter().filter_map(|&who| row.cell(who.name())?.median());
    let most = rates.fold(f64::MIN_POSITIVE, f64::max);
    for who in SERVERS {
        let Some(mut cell) = row.cell(who.name()).cloned() else { continue };
        if who == Who::ValkeyReplicated {
            cell.name += " *";
        }

        y += LINE;
        put_bar(body, &cell, most, y);
        if let Some(p99_us) = median(&cell.p99_us) {
            put_text(body, P99_LEFT, y, "", &format!("{} ms", number(p99_us / 1000.0)));
        }
    }
    y
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::{Cell, Unit};
    use crate::servers::Promise;

    fn row(title: &str, servers: &[Who]) -> Row {
        let cell = |who: &Who| Cell {
            p99_us: vec![2500.0],
            ..Cell::new(who.name(), Promise::NONE).with(24_000.0)
        };
        let cells = servers.iter().map(cell).collect();
        Row { title: title.to_owned(), unit: Unit::PerSecond, floor: None, cells }
    }

    #[test]
    fn the_peers_that_wait_for_a_second_disk_come_first() {
        let servers = [Who::Ours, Who::ValkeyReplicated, Who::Redis, Who::Etcd, Who::ValkeyWaitAof];
        let chart = render(&[row("throughput: SET", &servers)], "", &[]).expect("it has a row");

        let names = ["raftcache", "etcd", "WAITAOF", "two replicas *"];
        assert!(names.map(|name| chart.find(name).expect(name)).is_sorted());
        assert_eq!(chart.matches(">24,000<").count(), 4);
        assert_eq!(chart.matches(">2.50 ms<").count(), 4);
    }

    #[test]
    fn a_run_of_other_rows_does_not_replace_the_chart() {
        let rows = [row("zones: SET", &SERVERS), row("throughput: GET", &[Who::Ours])];
        assert_eq!(render(&rows, "", &[]), None);
    }
}
