//! Refuses words in pages, messages and comments for which Raft or Redis has a term of its own.
//!
//! Only words with a single meaning are listed. Text in backticks isn't checked, because flags,
//! commands and public items keep their names.

use std::fs;

use crate::compared_texts::literals;
use crate::docs::{pages, prose};
use crate::tidy::{all_sources, short};

/// The refused phrases, and what to write instead.
const REFUSED: [(&str, &str); 20] = [
    ("to found|founds|founded|founding|founder|founders", "to bootstrap, or initial member"),
    ("draw a key|draws a key|drawing", "to generate a key, or diagram"),
    ("put back", "rolled back"),
    ("open cluster|open clusters", "cluster without authentication"),
    ("closed cluster|closed clusters", "cluster with authentication"),
    ("rights", "permissions"),
    ("confirmed write|confirmed writes|unconfirmed write", "acknowledged write"),
    ("processor time", "CPU time"),
    ("stand for election|stands for election", "campaigns"),
    ("hear|hears|heard", "receives heartbeats or messages from"),
    ("under way", "in flight"),
    ("outlast|outlasts", "survives"),
    ("takes the log|has the end of the log", "is appended to the log, or holds back other writes"),
    ("lane|lanes", "queue"),
    ("preview|previews", "speculative state"),
    ("trial|trials", "dry run"),
    ("evidence", "acknowledged indexes"),
    ("testimony|testimonies|in doubt", "another shard's view, or fenced"),
    ("receipt|receipts", "stored reply"),
    ("has a say|judge|judges|judged|judging", "is trusted, or to check"),
];

/// The beginnings of texts that keep such a word, because programs compare or store them.
const KEPT: [&str; 2] = ["the leader doesn't hear ", "in doubt"];

/// Returns advice for each refused phrase in a text.
fn advice(text: &str) -> Vec<String> {
    let outside_backticks =
        Vec::from_iter(text.split('`').step_by(2)).join(" code ").to_lowercase();
    // Paths, flags and identifiers count as one word.
    let is_separator = |letter: char| !letter.is_alphanumeric() && !"_-/".contains(letter);
    let words = outside_backticks.split(is_separator).filter(|word| !word.is_empty());
    let words = format!(" {} ", Vec::from_iter(words).join(" "));
    let mut found = Vec::new();
    for (phrases, instead) in REFUSED {
        for phrase in phrases.split('|').filter(|phrase| words.contains(&format!(" {phrase} "))) {
            found.push(format!("instead of \"{phrase}\", write: {instead}"));
        }
    }
    found
}

/// Joins neighbouring lines, so that a phrase is also found across the end of a line.
fn paragraphs<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<String> {
    let text = Vec::from_iter(lines.map(str::trim)).join("\n");
    text.split("\n\n").map(str::to_owned).collect()
}

#[test]
fn pages_messages_and_comments_use_the_words_of_the_field() {
    let mut texts = Vec::new();
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        texts.push((short(&page), paragraphs(prose(&text))));
    }
    for file in all_sources() {
        let (name, source) = (short(&file), fs::read_to_string(&file).unwrap());
        // The help of flags and commands is written as comments.
        let comments = source.lines().map(|line| {
            line.trim().strip_prefix("//").unwrap_or_default().trim_start_matches(['/', '!'])
        });
        texts.push((name.clone(), paragraphs(comments)));
        let is_product = name.starts_with("src/") || name.starts_with("tools/cachecli/");
        if is_product && !name.contains("/tests") {
            let is_kept = |text: &String| KEPT.iter().any(|kept| text.starts_with(kept));
            let is_message = |text: &String| text.contains(' ') && !is_kept(text);
            texts.push((name, literals(&source).into_iter().filter(is_message).collect()));
        }
    }
    let mut wrong = Vec::new();
    for (file, texts) in texts {
        let found = texts.iter().flat_map(|text| advice(text));
        wrong.extend(found.map(|advice| format!("{file}: {advice}")));
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn refused_words_are_found() {
    for text in ["node1 is to found it", "The disk was put\nback.", "Evidence: none", "a (trial)"] {
        assert_eq!(advice(text).len(), 1, "{text}");
    }
    for text in ["Run `cachecli found`.", "The key wasn't found.", "a plane", "heard_at"] {
        assert_eq!(advice(text), [""; 0], "{text}");
    }
}
