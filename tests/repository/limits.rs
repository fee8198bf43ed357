//! Checks that each limit in `src/docs/reference/limits.md` has the value that the code gives it.
//!
//! Most limits are private constants, so their values are read from the sources. `limits.txt` says
//! where.

use crate::docs::{read, rows};

/// Returns the number in a cell such as `1,024`, `64 KiB` or `30 s`.
fn documented_value(cell: &str) -> u64 {
    let (digits, unit) = cell.split_once(' ').unwrap_or((cell, ""));
    let factor = match unit {
        "" | "bytes" | "s" => 1,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        _ => panic!("{cell} has an unknown unit"),
    };
    digits.replace(',', "").parse::<u64>().unwrap() * factor
}

/// Returns the value of an expression such as `10_000`, `64 << 10` or `Duration::from_secs(30)`.
fn evaluate(expression: &str) -> Option<u64> {
    let expression = expression.trim().trim_start_matches("Duration::from_secs(");
    let number = |text: &str| text.trim().replace('_', "").parse::<u64>().ok();
    match expression.split_once("<<") {
        Some((base, shift)) => Some(number(base)? << number(shift)?),
        None => number(expression),
    }
}

/// Returns the first value that follows this text in a source file: that of a constant, or that of
/// a field where it is set.
fn value_in_code(file: &str, text: &str) -> Option<u64> {
    let source = read(&format!("src/{file}"));
    source.match_indices(text).find_map(|(start, _)| {
        let is_part_of_name = source[..start].ends_with(|c: char| c.is_alphabetic());
        let rest = source[start + text.len()..].split([',', ';', ')', '}', '\n']).next()?;
        // The type of a constant stands between its name and its value.
        let expression = rest.rsplit('=').next()?;
        if is_part_of_name { None } else { evaluate(expression) }
    })
}

#[test]
fn every_limit_has_the_value_of_the_code() {
    let page = read("src/docs/reference/limits.md");
    let limits =
        [rows(&page, "Limits"), rows(&page, "Files of settings and certificates")].concat();
    let places = include_str!("limits.txt").lines().filter(|line| !line.starts_with('#'));
    let places: Vec<Vec<&str>> = places.map(|line| line.split(" | ").collect()).collect();
    assert_eq!(limits.len(), places.len(), "limits.txt needs one line for each row of limits.md");
    for (limit, place) in limits.iter().zip(&places) {
        let [name, file, text] = place[..] else { panic!("{place:?} needs three columns") };
        assert_eq!(limit[0], name, "limits.txt has to follow the order of limits.md");
        let documented = Some(documented_value(limit[1]));
        assert_eq!(documented, value_in_code(file, text), "{name}: see `{text}` in src/{file}");
    }
}
