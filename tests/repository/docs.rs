//! Checks that the README and the manual in `src/docs` agree with the binaries and with each other.
//! `generated.rs` checks the tables of flags and commands.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A longer README hides the first commands from a new user.
const README_LINES: usize = 150;

/// The first page of the manual, which links to all others.
const INDEX: &str = "src/docs/README.md";

/// The most words that a newcomer reads on the way to production, commands included.
const SHORT_PATH_WORDS: usize = 6000;

/// The most words in the folder `start`.
const START_WORDS: usize = 2500;

/// The pages in `use` of which a newcomer reads one.
const LANGUAGES: [&str; 7] = ["python", "javascript", "ruby", "php", "go", "java", "dotnet"];

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

pub fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Every file below a folder, except installed packages and build results.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if !path.is_dir() {
            files.push(path);
        } else if !path.ends_with("node_modules") && !path.ends_with("target") {
            files.extend(files_below(&path));
        }
    }
    files
}

/// The READMEs and every page of the manual, by their paths.
pub fn pages() -> Vec<PathBuf> {
    let mut pages = files_below(&root().join("src/docs"));
    pages.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    pages.extend(["README.md", "tests/README.md", "tools/README.md"].map(|name| root().join(name)));
    pages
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
    let mut count = 0;
    let mut broken = Vec::new();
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

pub fn help(binary: &str, flag: &str) -> String {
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

/// The cells of each row of the first table below this heading, without the table's head.
pub fn rows<'a>(page: &'a str, heading: &str) -> Vec<Vec<&'a str>> {
    let (_, section) = page.split_once(&format!("# {heading}\n")).unwrap();
    let is_row = |line: &&str| line.starts_with('|');
    let table = section.lines().skip_while(|line| !is_row(line)).take_while(is_row);
    table.skip(2).map(|row| row.split('|').skip(1).map(str::trim).collect()).collect()
}

#[test]
fn the_index_lists_every_page() {
    let index = read(INDEX);
    let manual = root().join("src/docs");
    let linked = BTreeSet::from_iter(links(&index).into_iter().map(|link| manual.join(link)));

    for page in pages() {
        let is_listed = page.ends_with("README.md") || linked.contains(&page);
        assert!(is_listed, "the index lacks {}", page.display());
    }
}

fn word_count(page: &Path) -> usize {
    fs::read_to_string(page).unwrap().split_whitespace().count()
}

#[test]
fn the_path_to_production_is_short() {
    let manual = root().join("src/docs");
    let start = pages().into_iter().filter(|page| page.starts_with(manual.join("start")));
    let start_words: usize = start.map(|page| word_count(&page)).sum();
    assert!(start_words <= START_WORDS, "`start` has {start_words} words");

    // The path is what the index tells a newcomer to read, and the longest page of a language.
    let index = read(INDEX);
    let (directions, _) = index.split_once("**In an emergency").unwrap();
    let path = links(directions);
    for page in ["start/install.md", "operate/deploy.md", "operate/backup.md", "use/connect.md"] {
        assert!(path.contains(&page), "the path lacks {page}");
    }

    let common_words: usize = path.iter().map(|page| word_count(&manual.join(page))).sum();
    let language_words = LANGUAGES.map(|name| word_count(&manual.join(format!("use/{name}.md"))));
    let words = common_words + language_words.into_iter().max().unwrap();
    assert!(
        words <= SHORT_PATH_WORDS,
        "the path has {words} words; keep only what a user does, sees or must plan for"
    );
}

/// The pages that a text names, each as a link from the index, with its anchor if it has one.
fn named_pages(text: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for word in text.split(|c: char| !c.is_alphanumeric() && !"_/.#-".contains(c)) {
        let word = word.trim_end_matches('.');
        let is_page = word != ".md" && (word.ends_with(".md") || word.contains(".md#"));
        if is_page {
            // The folder is `src/docs` in a checkout, and `manual` in a package.
            let parts = word.split_once("docs/").or_else(|| word.split_once("manual/"));
            names.push(parts.map_or(word, |(_, name)| name));
        }
    }
    names
}

#[test]
fn names_of_pages_are_found() {
    let text = "See `src/docs/a/b.md`, file:/usr/manual/c.md, *.md and d/e-f.md#g-h.";
    assert_eq!(named_pages(text), ["a/b.md", "c.md", "d/e-f.md#g-h"]);
}

#[test]
fn messages_units_and_the_chart_name_pages_and_headings_that_exist() {
    let mut files = Vec::new();
    for folder in ["src", "tools/cachecli", "tools/dist", "tools/clients", ".github"] {
        files.extend(files_below(&root().join(folder)));
    }
    files.retain(|file| !file.starts_with(root().join("src/docs")));

    let mut count = 0;
    let mut broken = Vec::new();
    for file in files {
        // Images and archives aren't UTF-8.
        let Ok(text) = fs::read_to_string(&file) else { continue };
        for name in named_pages(&text) {
            count += 1;
            if let Some(problem) = problem(&root().join(INDEX), name) {
                broken.push(format!("{}: {name}: {problem}", file.display()));
            }
        }
    }

    assert!(count > 30, "only {count} names were found");
    assert!(broken.is_empty(), "\n{}\n", broken.join("\n"));
}
