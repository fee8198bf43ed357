//! Renders the rows as a bar chart. Within a row, the length of a bar is proportional to its
//! figure.

use std::fmt::Write;

use crate::rows::{Cell, Row};
use crate::table::number;

pub const WIDTH: usize = 860;
const NAMES: usize = 250;
/// The length of the longest bar. Its figure is printed to the right of it.
const BAR: f64 = 440.0;
pub const LINE: usize = 20;
pub const TITLE: usize = 38;

const STYLE: &str = "\
text { font: 13px system-ui, 'Segoe UI', Helvetica, Arial, sans-serif; fill: #24292f }
.title { font-weight: 600; font-size: 14px }
.quiet { fill: #6e7781 }
.met { fill: #1a7f37 }
.missed { fill: #bc4c00 }
.ours { fill: #0a7ea4 }
.theirs { fill: #c3ccd5 }
.grid { stroke: #e4e8ec }
.line { fill: none; stroke-width: 2 }
.set { stroke: #0a7ea4 }
.get { stroke: #e0962f }
.dot { fill: #ffffff; stroke-width: 2 }
";

/// Returns an SVG file with a group of bars for each row.
pub fn render(rows: &[Row], caption: &str) -> String {
    let mut body = String::new();
    let mut y = 34;
    put_text(&mut body, 20, y, "quiet", caption);
    for row in rows {
        y += TITLE;
        let title = format!("{}, {}", row.title, row.unit.name());
        put_text(&mut body, 20, y, "title", &title);
        put_verdict(&mut body, row, y);
        let most = row.cells.iter().filter_map(Cell::median).fold(f64::MIN_POSITIVE, f64::max);
        for cell in &row.cells {
            y += LINE;
            put_bar(&mut body, cell, most, y);
        }
    }
    page(WIDTH, y + 24, &body)
}

/// Returns a complete SVG file that refers to no other file.
pub fn page(width: usize, height: usize, body: &str) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" \
         width=\"{width}\" height=\"{height}\">\n<style>\n{STYLE}</style>\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#ffffff\"/>\n{body}</svg>\n"
    )
}

/// Appends a server's name, bar and figure. `most` is the figure of the longest bar.
pub fn put_bar(body: &mut String, cell: &Cell, most: f64, y: usize) {
    put_text(body, 20, y, "", &cell.name);
    let Some(median) = cell.median() else {
        let why = cell.note.as_deref().unwrap_or("not measured");
        return put_text(body, NAMES, y, "quiet", why);
    };
    let length = (median / most * BAR).max(1.0);
    let class = if cell.name.starts_with("raftcache") { "ours" } else { "theirs" };
    let top = y - 11;
    put(
        body,
        format_args!(
            "<rect x=\"{NAMES}\" y=\"{top}\" width=\"{length:.1}\" height=\"14\" rx=\"2\" class=\"{class}\"/>"
        ),
    );
    put_text(body, NAMES + length as usize + 8, y, "", &number(median));
}

/// Shows at the right edge whether the floor is met.
fn put_verdict(body: &mut String, row: &Row, y: usize) {
    let Some((is_met, floor)) = row.is_met().zip(row.floor) else { return };
    let word = if is_met { "met" } else { "missed" };
    let x = WIDTH - 20;
    put(
        body,
        format_args!(
            "<text x=\"{x}\" y=\"{y}\" text-anchor=\"end\" class=\"{word}\">{floor} {word}</text>"
        ),
    );
}

/// Appends a text that starts at this position.
pub fn put_text(body: &mut String, x: usize, y: usize, class: &str, text: &str) {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    put(body, format_args!("<text x=\"{x}\" y=\"{y}\" class=\"{class}\">{text}</text>"));
}

/// Appends a line to the SVG source.
pub fn put(body: &mut String, line: std::fmt::Arguments) {
    writeln!(body, "{line}").expect("a string takes everything");
}
