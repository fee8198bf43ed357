//! Renders the charts of growth. Both axes are logarithmic, so a straight line means that cost
//! grows with a power of the setting.

use crate::chart::{page, put, put_text};
use crate::growth::{Cost, Growth, Point};
use crate::table::number;

const PLOT: (f64, f64) = (330.0, 170.0);
/// The size of a plot with its title and axis labels.
const CELL: (f64, f64) = (430.0, 250.0);
const ORIGIN: (f64, f64) = (70.0, 80.0);
const NAME_HEIGHT: f64 = 14.0;

type Of = fn(&Cost) -> f64;

/// Returns an SVG file with a row of plots for each setting that grows.
pub fn render(growths: &[Growth], caption: &str) -> String {
    let mut body = String::new();
    put_text(&mut body, 20, 34, "quiet", caption);
    let figures: [(&str, Of); 2] = [
        ("requests/s", |cost| cost.per_second),
        ("CPU µs/request of all nodes", |cost| cost.cpu_us),
    ];
    for (line, growth) in growths.iter().enumerate() {
        for (column, (name, of)) in figures.iter().enumerate() {
            let left = ORIGIN.0 + CELL.0 * column as f64;
            let top = ORIGIN.1 + CELL.1 * line as f64;
            let title = format!("{name}, by {}", growth.of);
            put_text(&mut body, left as usize, top as usize - 14, "title", &title);
            put_plot(&mut body, &growth.points, *of, (left, top));
        }
    }
    page((2.0 * CELL.0 + 20.0) as usize, (ORIGIN.1 + CELL.1 * growths.len() as f64) as usize, &body)
}

/// A logarithmic axis between two numbers.
struct Axis {
    low: f64,
    high: f64,
    length: f64,
}

impl Axis {
    fn at(&self, value: f64) -> f64 {
        (value / self.low).ln() / (self.high / self.low).ln() * self.length
    }
}

fn put_plot(body: &mut String, points: &[Point], of: Of, (left, top): (f64, f64)) {
    let [Some(first), Some(last)] = [points.first(), points.last()] else { return };
    let all = || points.iter().flat_map(|point| [of(&point.set), of(&point.get)]);
    // All plots cover whole decades, so that they can be compared.
    let low = 10f64.powf(all().fold(f64::MAX, f64::min).log10().floor());
    let high = 10f64.powf(all().fold(low * 1.1, f64::max).log10().ceil());
    let across = Axis { low: first.at as f64, high: last.at as f64, length: PLOT.0 };
    let up = Axis { low, high, length: PLOT.1 };
    let bottom = top + PLOT.1;
    let mut decade = low;
    while decade < high * 1.1 {
        let y = bottom - up.at(decade);
        let right = left + PLOT.0;
        put(body, format_args!("<path d=\"M{left:.1} {y:.1}H{right:.1}\" class=\"grid\"/>"));
        put_label(body, left - 8.0, y + 4.0, "end", &short(decade));
        decade *= 10.0;
    }
    for point in points {
        let x = left + across.at(point.at as f64);
        put_label(body, x, bottom + 18.0, "middle", &short(point.at as f64));
    }
    for (name, class) in [("SET", "set"), ("GET", "get")] {
        let height = |cost: &Cost| bottom - up.at(of(cost));
        let place = |point: &Point| {
            let cost = if class == "set" { &point.set } else { &point.get };
            (left + across.at(point.at as f64), height(cost))
        };
        let path: Vec<_> =
            points.iter().map(place).map(|(x, y)| format!("{x:.1} {y:.1}")).collect();
        put(body, format_args!("<path d=\"M{}\" class=\"line {class}\"/>", path.join("L")));
        for (x, y) in points.iter().map(place) {
            put(
                body,
                format_args!("<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\" class=\"dot {class}\"/>"),
            );
        }
        let (x, y) = place(last);
        // Where two lines end close to each other, their names are moved apart.
        let apart = y - (height(&last.set) + height(&last.get) - y);
        let aside = (NAME_HEIGHT - apart.abs()).max(0.0) / 2.0;
        put_label(body, x + 8.0, y + 4.0 + aside.copysign(apart), "start", name);
    }
}

fn put_label(body: &mut String, x: f64, y: f64, anchor: &str, text: &str) {
    put(
        body,
        format_args!(
            "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" class=\"quiet\">{text}</text>"
        ),
    );
}

/// Formats a number as `64K` or similar if nothing is rounded by that.
fn short(of: f64) -> String {
    let whole = of.round() as u64;
    for (unit, name) in [(1 << 20, "Mi"), (1_000_000, "M"), (1 << 10, "Ki"), (1000, "k")] {
        if whole >= unit && whole.is_multiple_of(unit) {
            return format!("{}{name}", whole / unit);
        }
    }
    if whole as f64 >= 1.0 && of < 1000.0 { whole.to_string() } else { number(of) }
}
