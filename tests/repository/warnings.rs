//! The catalogue of warnings: its page in the manual, and the recognition of each kind by its text.

use std::collections::BTreeSet;
use std::fs;

use raftcache::request::released::Terms;
use raftcache::request::warnings::{CATALOGUE, Kind, Row, Warning};

use crate::docs::{read, root};

const PAGE: &str = "src/docs/reference/warnings.md";
const TABLE_HEAD: &str = "| code | severity | text | remedy |\n|---|---|---|---|\n";

/// Replaces each `{value}` of a template.
fn fill(template: &str, value: &str) -> String {
    Vec::from_iter(template.split(['{', '}']).step_by(2)).join(value)
}

/// A text has details and advice behind its colon. The table leaves those to the remedy.
fn table_row(row: &Row) -> String {
    let mut text = fill(&[row.opening, row.rest].concat(), "…");
    if let Some((finding, _)) = text.split_once(": ") {
        text = format!("{finding}: …");
    }
    format!("| `{}` | {} | {text} | {} |\n", row.code, row.level.name(), row.remedy)
}

#[test]
fn the_table_of_warnings_is_that_of_the_catalogue() {
    let table: String = CATALOGUE.iter().map(table_row).collect();
    let page = read(PAGE);
    let (before, recorded) = page.split_once(TABLE_HEAD).unwrap();

    if std::env::var_os("RECORD").is_some() {
        fs::write(root().join(PAGE), [before, TABLE_HEAD, &table].concat()).unwrap();
    } else {
        assert_eq!(recorded, table, "if this is intended, run `make docs`");
    }
}

#[test]
fn a_remedy_names_every_command_and_flag_that_its_text_advises() {
    for row in CATALOGUE {
        let text = fill(&[row.opening, row.rest].concat(), "");
        let Some((_, advice)) = text.split_once(": ") else { continue };

        let commands = advice.split('`').skip(1).step_by(2);
        let flags = advice.split([' ', ',', '`']).filter(|word| word.starts_with("--"));
        for name in commands.chain(flags).map(str::trim) {
            assert!(row.remedy.contains(name), "the remedy of {} lacks `{name}`", row.code);
        }
    }
}

/// The names are all words of the catalogue's openings, and the other values are whole warnings.
#[test]
fn no_name_or_other_value_changes_the_kind_of_a_warning() {
    let mut names = BTreeSet::from_iter(CATALOGUE.iter().flat_map(|row| row.opening.split(' ')));
    names.extend(["\"quoted\"", "serving:"]);
    let texts = CATALOGUE.iter().map(|row| [row.opening, row.rest].concat());
    let all_texts = Vec::from_iter(texts).join(" ");

    for row in CATALOGUE.iter().filter(|row| !row.opening.is_empty()) {
        for name in &names {
            let mut value = format!("{name} {all_texts}");
            // A node puts the value of a flag in quotes.
            if row.kind == Kind::SuspiciousFlag {
                value = format!("{value:?}");
            }

            let text = fill(row.opening, name) + &fill(row.rest, &value);
            assert_eq!(Warning::read(&text).row().kind, row.kind, "with the name {name:?}");
        }
    }
}

#[test]
fn the_warnings_that_decide_a_verdict_are_recognised_as_released_versions_word_them() {
    let kind = |text: &str| Warning::read(text).row().kind;
    let calls = "calls this node, which belongs to another cluster: stop that one";
    for caller in [
        "the member \"not serving\" of cluster 5, at b:1,",
        "the node \"b\" of a shard, at b:1,",
        "the restored node \"b\", at b:1,",
    ] {
        assert_eq!(kind(&format!("{caller} {calls}")), Kind::CalledByOtherCluster);
        assert_eq!(kind(&format!("not serving: {caller} {calls}")), Kind::BlockedByOtherCluster);
    }

    assert_eq!(kind("not serving: committed entry 1 conflicts"), Kind::NotServing);
    assert_eq!(kind("the disk is full, so this node stores only what it must"), Kind::DiskFull);
    assert_eq!(kind("this node doesn't vote until a majority has confirmed"), Kind::NotVoting);
    assert_eq!(kind("a sentence of a later version"), Kind::Other);
    assert_eq!(kind(""), Kind::Other);
}

#[test]
fn the_terms_of_a_shard_are_printed_as_they_were_read() {
    for sentence in [
        "format 5, noeviction, a password, TLS between nodes not required",
        "format 3, allkeys-lru, no password, TLS between nodes required",
    ] {
        assert_eq!(Terms::read(sentence).to_string(), sentence);
    }
}
