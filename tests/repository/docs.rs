//! Checks that the README and the manual in `src/docs` agree with the binaries and with each other.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use raftcache::protocol::resp::RespCodec;
use raftcache::protocol::{Codec, Decoded, Limits};

/// A longer README hides the first commands from a new user.
const README_LINES: usize = 150;

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

pub fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The README and every page of the manual, by their paths.
pub fn pages() -> Vec<PathBuf> {
    let entries = fs::read_dir(root().join("src/docs")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let pages = paths.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    [root().join("README.md")].into_iter().chain(pages).collect()
}

/// The lines that aren't in a fenced code block.
pub fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The anchors that a code host gives to the headings of a page.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = prose(text).filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
    };
    headings.map(anchor).collect()
}

/// The targets of all links in a page: `](target)`.
fn links(text: &str) -> Vec<&str> {
    let targets = |line| str::split(line, "](").skip(1).filter_map(|rest| rest.split(')').next());
    prose(text).flat_map(targets).collect()
}

/// Returns why a link in this page is broken, if it is. Links to other sites aren't checked.
fn problem(page: &Path, link: &str) -> Option<String> {
    if link.contains("://") {
        return None;
    }
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        file => page.parent().unwrap().join(file),
    };
    if !target.exists() {
        return Some("there is no such file".to_owned());
    }
    let has_anchor = || anchors(&fs::read_to_string(&target).unwrap()).contains(anchor);
    (!anchor.is_empty() && !has_anchor()).then(|| "there is no such heading".to_owned())
}

#[test]
fn links_lead_to_files_and_headings_that_exist() {
    let (mut count, mut broken) = (0, Vec::new());
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        for link in links(&text) {
            count += 1;
            if let Some(problem) = problem(&page, link) {
                broken.push(format!("{}: {link}: {problem}", page.display()));
            }
        }
    }
    assert!(count > 50, "only {count} links were found");
    assert!(broken.is_empty(), "\n{}\n", broken.join("\n"));
}

#[test]
fn readme_is_short() {
    let lines = read("README.md").lines().count();
    assert!(lines <= README_LINES, "README.md has {lines} lines; move details to src/docs");
}

fn help(binary: &str, flag: &str) -> String {
    let output = Command::new(binary).arg(flag).env("COLUMNS", "100").output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_short_help_has_one_line_of_a_terminal_for_each_flag_and_command() {
    for binary in [env!("CARGO_BIN_EXE_cached"), env!("CARGO_BIN_EXE_cachecli")] {
        let help = help(binary, "-h");
        assert!(help.lines().filter(|line| line.ends_with(':')).count() >= 5, "{help}");
        for line in help.lines() {
            let is_continued = line.starts_with("        ");
            assert!(line.chars().count() <= 80 && !is_continued, "shorten this line:\n{line}");
        }
    }
}

/// The value behind `[name: ` in a line of the help.
fn note<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    line.trim().strip_prefix(&format!("[{name}: "))?.strip_suffix(']')
}

#[test]
fn every_flag_is_in_the_manual_with_its_variable_and_default() {
    let (help, manual) =
        (help(env!("CARGO_BIN_EXE_cached"), "--help"), read("src/docs/configuration.md"));
    let (mut count, mut row) = (0, String::new());
    for line in help.lines() {
        let mut words = line.split_whitespace();
        let is_flag = line.starts_with("      --") || line.starts_with("  -");
        if let Some(flag) = words.find(|word| is_flag && word.starts_with("--")) {
            count += 1;
            let is_about_it =
                |row: &&str| row.starts_with('|') && row.contains(&format!("`{flag}`"));
            let found = manual.lines().find(is_about_it);
            // The manual writes large numbers with commas.
            row = found.unwrap_or_else(|| panic!("configuration.md lacks {flag}")).replace(',', "");
        }
        let variable = note(line, "env").map(|variable| variable.split('=').next().unwrap());
        for text in variable.into_iter().chain(note(line, "default")) {
            assert!(row.contains(text), "configuration.md lacks {text} in this row:\n{row}");
        }
    }
    assert!(count > 10, "only {count} flags were found in:\n{help}");
}

#[test]
fn every_command_of_cachecli_is_in_the_manual() {
    let (help, manual) =
        (help(env!("CARGO_BIN_EXE_cachecli"), "--help"), read("src/docs/cachecli.md"));
    let commands = help.lines().take_while(|line| *line != "Options:");
    let names: Vec<&str> =
        commands.filter_map(|it| it.strip_prefix("  ")?.split(' ').next()).collect();
    assert!(names.len() > 10, "only {names:?} were found in:\n{help}");
    let has =
        |name: &str| manual.contains(&format!("`{name}`")) || manual.contains(&format!("`{name} "));
    let missing: Vec<&str> = names.into_iter().filter(|name| !has(name)).collect();
    assert!(missing.is_empty(), "cachecli.md lacks {missing:?}");
}

/// The commands that COMMAND describes, such as `GET` and `CLIENT LIST`.
fn redis_commands() -> Vec<String> {
    let decoded = RespCodec::new(Limits::default(), 1, 1).decode(&mut "COMMAND\r\n".into());
    let Ok(Some(Decoded::EncodedReply(reply))) = decoded else { panic!("{decoded:?}") };
    let reply = String::from_utf8_lossy(&reply).replace('|', " ").to_uppercase();
    // Each description has ten fields, of which the first is the name.
    let names = reply.split("*10\r\n$").skip(1).filter_map(|fields| fields.lines().nth(1));
    let has_subcommands = |name: &str| reply.contains(&format!("\n{name} HELP\r"));
    names.filter(|name| !has_subcommands(name)).map(str::to_owned).collect()
}

/// The cells of each row of the first table below this heading, without the table's head.
pub fn rows<'a>(page: &'a str, heading: &str) -> Vec<Vec<&'a str>> {
    let (_, section) = page.split_once(&format!("# {heading}\n")).unwrap();
    let is_row = |line: &&str| line.starts_with('|');
    let table = section.lines().skip_while(|line| !is_row(line)).take_while(is_row);
    table.skip(2).map(|row| row.split('|').skip(1).map(str::trim).collect()).collect()
}

/// The texts between backticks.
fn quoted(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

#[test]
fn the_page_of_commands_has_each_command_of_a_node_once() {
    let page = read("src/docs/commands.md");
    let mut commands = redis_commands();
    assert!(commands.len() > 100, "only {commands:?} were found");
    // The page has one sentence for HELP of every command.
    commands.retain(|command| !command.ends_with(" HELP"));
    // This is the only command that has subcommands and also works without one.
    commands.push("COMMAND".to_owned());

    let available = rows(&page, "Available commands");
    let listed: Vec<&str> = available.iter().flat_map(|row| quoted(row[2])).collect();
    for command in &commands {
        let count = listed.iter().filter(|name| *name == command).count();
        assert_eq!(count, 1, "commands.md has to list {command} once");
    }
    let exists = |name: &str| commands.iter().any(|command| command == name);
    for name in listed {
        assert!(exists(name), "commands.md lists {name}, which a node doesn't have");
    }
    for name in rows(&page, "Missing commands").iter().flat_map(|row| quoted(row[0])) {
        assert!(!exists(name), "commands.md calls {name} missing");
    }
}

#[test]
fn a_command_with_a_difference_is_marked_as_differing() {
    let page = read("src/docs/commands.md");
    let available = rows(&page, "Available commands");
    let working = available.iter().filter(|row| row[1] == "works");
    let working: BTreeSet<&str> = working.flat_map(|row| quoted(row[2])).collect();
    for heading in ["Strings and keys", "Collections", "Transactions", "Connections and the server"]
    {
        for name in rows(&page, heading).iter().flat_map(|row| quoted(row[0])) {
            assert!(!working.contains(name), "{name} has a difference under {heading}");
        }
    }
}

#[test]
fn the_index_lists_every_page() {
    let index = read("src/docs/README.md");
    let linked = links(&index);
    for page in pages() {
        let name = page.file_name().unwrap().to_str().unwrap();
        assert!(name == "README.md" || linked.contains(&name), "the index lacks {name}");
    }
}
