//! The parts of a bar chart in SVG: the page, its texts and its bars.

use std::fmt::Write;

use crate::rows::Cell;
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
.ours { fill: #0a7ea4 }
.theirs { fill: #c3ccd5 }
";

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

/// Appends a text that starts at this position.
pub fn put_text(body: &mut String, x: usize, y: usize, class: &str, text: &str) {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    put(body, format_args!("<text x=\"{x}\" y=\"{y}\" class=\"{class}\">{text}</text>"));
}

/// Appends a line to the SVG source.
fn put(body: &mut String, line: std::fmt::Arguments) {
    writeln!(body, "{line}").expect("a string takes everything");
}
