//! Formats the results as a Markdown table that is also readable on a terminal.

use crate::rows::{Cell, Floor, Row, median};

const COLUMNS: usize = 10;

const HEADER: [&str; COLUMNS] = [
    "",
    "writes are",
    "reads",
    "median",
    "from – to",
    "p50",
    "p99",
    "p99.9",
    "CPU/request",
    "floor",
];

/// Returns the facts, and a table with one line per server and row.
pub fn render(facts: &[(&'static str, String)], rows: &[Row]) -> String {
    let mut lines = vec![HEADER.map(str::to_owned)];
    for row in rows {
        let mut title: [String; COLUMNS] = std::array::from_fn(|_| String::new());
        title[0] = format!("**{}**", row.title);
        title[3] = row.unit.name().to_owned();
        lines.push(title);
        lines.extend(row.cells.iter().enumerate().map(|(at, cell)| line(row, at, cell)));
    }
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max();
    let widths: [usize; COLUMNS] = std::array::from_fn(|column| width(column).unwrap_or(0));
    let mut text: String = facts.iter().map(|(name, fact)| format!("- {name}: {fact}\n")).collect();
    text.push('\n');
    for (at, line) in lines.iter().enumerate() {
        text += &render_line(line, &widths);
        if at == 0 {
            text += &rule(&widths);
        }
    }
    text
}

/// Returns the line below the header. A colon aligns a column to the right.
fn rule(widths: &[usize; COLUMNS]) -> String {
    let cell = |(column, width): (usize, &usize)| {
        format!("{}{}|", "-".repeat(width + 1), if column < 3 { '-' } else { ':' })
    };
    format!("|{}\n", widths.iter().enumerate().map(cell).collect::<String>())
}

fn render_line(line: &[String; COLUMNS], widths: &[usize; COLUMNS]) -> String {
    let cells = line.iter().zip(widths).enumerate().map(|(column, (cell, &width))| {
        // Names are aligned to the left, numbers to the right.
        if column < 3 { format!(" {cell:<width$} |") } else { format!(" {cell:>width$} |") }
    });
    format!("|{}\n", cells.collect::<String>())
}

fn line(row: &Row, at: usize, cell: &Cell) -> [String; COLUMNS] {
    let or_dash = |of: Option<f64>| of.map_or("–".to_owned(), number);
    let us = |of: &[f64]| median(of).map_or(String::new(), |us| format!("{} µs", number(us)));
    let (low, high) = (
        cell.rounds.iter().copied().reduce(f64::min),
        cell.rounds.iter().copied().reduce(f64::max),
    );
    let range = if cell.rounds.len() > 1 {
        format!("{} – {}", or_dash(low), or_dash(high))
    } else {
        String::new()
    };
    let name = match &cell.note {
        Some(note) => format!("{} ({note})", cell.name),
        None => cell.name.clone(),
    };
    [
        name,
        cell.promise.writes.to_owned(),
        cell.promise.reads.to_owned(),
        or_dash(cell.median()),
        range,
        us(&cell.p50_us),
        us(&cell.p99_us),
        us(&cell.p999_us),
        us(&cell.cpu_us),
        if at == 0 { verdict(row) } else { paired_ratio(cell).unwrap_or_default() },
    ]
}

/// Formats the median and the range of a cell's ratios, if its rounds are paired.
fn paired_ratio(cell: &Cell) -> Option<String> {
    let middle = median(&cell.ratios)?;
    let low = cell.ratios.iter().copied().fold(middle, f64::min);
    let high = cell.ratios.iter().copied().fold(middle, f64::max);
    Some(format!("{middle:.2} × ({low:.2} – {high:.2})"))
}

/// Formats the ratio, the floor, and whether it is met.
fn verdict(row: &Row) -> String {
    let ratio = match row.floor {
        Some(Floor::Limit(_) | Floor::AtLeast(_)) => None,
        _ => {
            let paired = row.cells.first().and_then(paired_ratio);
            paired.or_else(|| row.ratio().map(|ratio| format!("{ratio:.2} ×")))
        }
    };
    let floor = row.floor.map(|floor| floor.to_string());
    match (floor, row.is_met()) {
        (None, _) => ratio.unwrap_or_default(),
        (Some(floor), None) => format!("{floor}: not measured"),
        (Some(floor), Some(is_met)) => {
            let word = if is_met { "met" } else { "MISSED" };
            ratio.map_or(String::new(), |ratio| ratio + ", ") + &format!("{floor}: {word}")
        }
    }
}

/// Formats a number with at least three digits and a comma between thousands.
pub fn number(of: f64) -> String {
    if of == 0.0 {
        return "0".to_owned();
    }
    if of < 10.0 {
        return format!("{of:.2}");
    }
    if of < 100.0 {
        return format!("{of:.1}");
    }
    let digits = format!("{of:.0}");
    let groups = digits.as_bytes().rchunks(3).rev();
    let groups: Vec<_> = groups.map(|group| String::from_utf8_lossy(group)).collect();
    groups.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short() {
        let written = [0.0, 0.456, 12.34, 999.6, 31_900.2, 1_234_567.0].map(number);
        assert_eq!(written, ["0", "0.46", "12.3", "1,000", "31,900", "1,234,567"]);
    }
}
