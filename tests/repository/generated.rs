//! The manual's tables of flags and commands, which `make docs` writes by setting `RECORD`.
//!
//! Each page has one test, because tests run in parallel and would undo each other's changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use raftcache::protocol::calls::advice_for_command;
use raftcache::protocol::resp::RespCodec;
use raftcache::protocol::{Codec, Decoded, Limits};

use crate::docs::{help, read, root, rows};

const FLAGS_PAGE: &str = "src/docs/reference/flags.md";
const CACHECLI_PAGE: &str = "src/docs/reference/cachecli.md";
const COMMANDS_PAGE: &str = "src/docs/reference/commands.md";

/// The ACL categories that have a row in the table of working commands, with its title. A command
/// belongs to the first one that it has.
const GROUPS: [(&str, &str); 14] = [
    ("string", "Strings"),
    ("keyspace", "Keys and expiry"),
    ("hash", "Hashes"),
    ("list", "Lists"),
    ("set", "Sets"),
    ("sortedset", "Sorted sets"),
    ("geo", "Geo"),
    ("stream", "Streams"),
    ("bitmap", "Bitmaps"),
    ("hyperloglog", "HyperLogLogs"),
    ("pubsub", "Pub/sub"),
    ("transaction", "Transactions"),
    ("scripting", "Scripts"),
    ("connection", "Connections"),
];

/// The title of the row for all other commands.
const LAST_GROUP: &str = "Server and users";

/// The cells of one row of a table.
type Row = Vec<String>;

fn markdown(cells: &[String]) -> String {
    let mut line = String::from("|");
    for cell in cells {
        if !cell.is_empty() {
            line.push(' ');
            line.push_str(cell);
        }
        line.push_str(" |");
    }
    line
}

/// Compares the rows of the first table below a heading with these, or replaces them.
fn check_or_write(path: &str, heading: &str, table: &[Row]) {
    assert!(table.len() > 5, "only {table:?} was found for {heading}");
    let expected = Vec::from_iter(table.iter().map(|row| markdown(row)));

    // The rows follow the line of dashes below the table's head.
    let page = read(path);
    let mut lines = Vec::from_iter(page.lines().map(str::to_owned));
    let section = lines.iter().position(|line| line.ends_with(&format!("# {heading}"))).unwrap();
    let dashes = lines[section..].iter().position(|line| line.starts_with("|--")).unwrap();
    let start = section + dashes + 1;
    let end = start + rows(&page, heading).len();

    if std::env::var_os("RECORD").is_some() {
        lines.splice(start..end, expected);
        fs::write(root().join(path), lines.join("\n") + "\n").unwrap();
    } else {
        assert_eq!(lines[start..end], expected[..], "if this is intended, run `make docs`");
    }
}

/// Does the same for a table whose last column has notes that are written in the page itself.
fn check_or_write_with_notes(path: &str, heading: &str, mut table: Vec<Row>) {
    let page = read(path);
    let mut recorded = BTreeMap::new();
    for cells in rows(&page, heading) {
        recorded.insert(cells[0].to_owned(), cells);
    }

    for row in &mut table {
        let notes = recorded.remove(&row[0]).map_or("", |cells| cells[row.len()]);
        row.push(notes.to_owned());
    }

    // Without this check, a new name would silently lose the notes of the old one.
    assert!(recorded.is_empty(), "rename or delete these rows of {path}: {:?}", recorded.keys());
    check_or_write(path, heading, &table);
}

/// The cell for a line such as `[default: 3000]` or `[env: CACHED_ID=]` in the help of one flag.
fn attribute(entry: &str, name: &str) -> String {
    let Some((_, rest)) = entry.split_once(&format!("[{name}: ")) else { return String::new() };
    let value = rest.split(['=', ']']).next().unwrap();
    format!("`{value}`")
}

/// The row of one flag, given its part of the long help without the leading dashes.
fn flag_row(entry: &str) -> Row {
    let mut lines = entry.lines().map(str::trim);
    let usage = lines.next().unwrap().replace(['<', '>'], "");
    let summary = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join(" ");

    vec![
        format!("`--{usage}`"),
        attribute(entry, "env"),
        attribute(entry, "default"),
        summary.trim_end_matches('.').to_owned(),
    ]
}

/// The name and the summary of each subcommand in a binary's help.
fn subcommand_rows(help: &str) -> Vec<Row> {
    let mut table = Vec::new();
    for line in help.lines().take_while(|line| *line != "Options:") {
        // The further lines of the usage are indented more deeply.
        if line.starts_with("  ") && !line.starts_with("   ") {
            let (name, summary) = line.trim().split_once(' ').unwrap();
            table.push(vec![format!("`{name}`"), summary.trim().to_owned()]);
        }
    }
    table
}

#[test]
fn the_tables_of_cached_are_those_of_its_help() {
    let help = help(env!("CARGO_BIN_EXE_cached"), "--help");
    let flags = Vec::from_iter(help.split("\n      --").skip(1).map(flag_row));

    check_or_write_with_notes(FLAGS_PAGE, "Flags", flags);
    check_or_write_with_notes(FLAGS_PAGE, "Subcommands", subcommand_rows(&help));
}

#[test]
fn the_table_of_cachecli_is_that_of_its_help() {
    let help = help(env!("CARGO_BIN_EXE_cachecli"), "--help");
    check_or_write_with_notes(CACHECLI_PAGE, "Commands", subcommand_rows(&help));
}

/// The commands that COMMAND describes, such as `GET` and `CLIENT LIST`, each with its group.
fn commands_of_a_node() -> BTreeMap<String, &'static str> {
    let decoded = RespCodec::new(Limits::default(), 1, 1).decode(&mut "COMMAND\r\n".into());
    let Ok(Some(Decoded::EncodedReply(reply))) = decoded else { panic!("{decoded:?}") };
    let reply = String::from_utf8_lossy(&reply).replace('|', " ");

    // Each description has ten fields, of which the first is the name.
    let mut commands = BTreeMap::new();
    for fields in reply.split("*10\r\n$").skip(1) {
        let Some(name) = fields.lines().nth(1) else { continue };

        // Only COMMAND has subcommands and also works without one. One sentence covers every HELP.
        let needs_subcommand = name != "command" && reply.contains(&format!("\n{name} help\r"));
        if needs_subcommand || name.ends_with(" help") {
            continue;
        }

        let group = GROUPS.iter().find(|(category, _)| fields.contains(&format!("@{category}\r")));
        commands.insert(name.to_uppercase(), group.map_or(LAST_GROUP, |&(_, title)| title));
    }
    commands
}

/// The names between backticks in one column of the table below a heading.
fn names_in<'a>(page: &'a str, heading: &str, column: usize) -> Vec<&'a str> {
    let cells = rows(page, heading).into_iter().map(|row| row[column]);
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect()
}

fn working_rows(commands: &BTreeMap<String, &str>) -> Vec<Row> {
    let mut table = Vec::new();
    for title in GROUPS.into_iter().map(|(_, title)| title).chain([LAST_GROUP]) {
        let members = commands.iter().filter(|(_, group)| **group == title);
        let names = Vec::from_iter(members.map(|(name, _)| format!("`{name}`")));
        table.push(vec![title.to_owned(), names.join(" ")]);
    }
    table
}

/// The missing commands for which a node has advice, with a row for each advice.
fn missing_rows() -> Vec<Row> {
    // Their list is private, so ask for the advice on each word of its file.
    let source = read("src/commands/unknown.rs");
    let mut by_advice: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for word in source.split(|c: char| !c.is_alphanumeric() && !"_|-".contains(c)) {
        if let Some(advice) = advice_for_command(word.as_bytes()) {
            by_advice.entry(advice).or_default().insert(word.to_uppercase().replace('|', " "));
        }
    }

    let mut table = Vec::new();
    for (advice, names) in by_advice {
        let names = Vec::from_iter(names.iter().map(|name| format!("`{name}`")));
        table.push(vec![names.join(" "), advice.to_owned()]);
    }
    table.sort();
    table
}

#[test]
fn the_tables_of_commands_are_those_of_a_node() {
    check_or_write(COMMANDS_PAGE, "Missing commands", &missing_rows());

    let page = read(COMMANDS_PAGE);
    let mut commands = commands_of_a_node();
    assert!(commands.len() > 100, "only {commands:?} were found");
    for heading in ["Missing commands", "Missing commands whose error has no advice"] {
        for name in names_in(&page, heading, 0) {
            assert!(!commands.contains_key(name), "commands.md calls {name} missing");
        }
    }

    // The commands that remain work as in Redis, so no difference may be described for them.
    for name in names_in(&page, "Commands that differ", 2) {
        let removed = commands.remove(name);
        assert!(removed.is_some(), "commands.md lists {name} twice, or a node doesn't have it");
    }
    for heading in ["Strings and keys", "Collections", "Transactions", "Connections and the server"]
    {
        for name in names_in(&page, heading, 0) {
            assert!(!commands.contains_key(name), "{name} has a difference under {heading}");
        }
    }

    check_or_write(COMMANDS_PAGE, "Commands that work as in Redis", &working_rows(&commands));
}
