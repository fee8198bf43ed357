//! Generates random commands of all value types from the files in
//! `tests/compatibility/differential/types`.
//!
//! A line is a template, or defines a choice: `$name = a|b`.
//!
//! | word | meaning |
//! |---|---|
//! | `a\|b`, `$name`, `""` | one of these words; one of a choice; the empty word |
//! | `[ … ]`, `{ … }` | optional; one to four times |
//! | `$hash`, `$list`, …, `$key` | a key that mostly has this type; any key |
//! | `unordered:`, `shape:`, `close:`, `claims:`, `ours:` | first on a line: how replies compare with Redis' |

use std::collections::BTreeMap;
use std::sync::LazyLock;

use rand::seq::IndexedRandom;
use rand::{RngExt, rngs::SmallRng};

const TYPES: [&str; 9] =
    ["hash", "list", "set", "zset", "geo", "stream", "bitmap", "hll", "string"];

const ODD_WORDS: &str = "\"\"|0|-1|1.5|1e400|nan|-inf|(|*|x|9223372036854775807|\
                         -9223372036854775808|18446744073709551616|-9999999999|$key";

/// One line of a file.
pub struct Template {
    /// The mark without its colon, or nothing.
    pub mark: String,
    pub words: Vec<String>,
    choices: BTreeMap<String, String>,
}

/// The templates of all files.
pub static ALL: LazyLock<Vec<Template>> = LazyLock::new(|| {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compatibility/differential/types");
    let mut files: Vec<_> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    // File managers and editors leave hidden files, such as `.DS_Store`.
    files.retain(|file| !file.file_name().unwrap().as_encoded_bytes().starts_with(b"."));
    files.sort();
    files.iter().flat_map(|file| parse(&std::fs::read_to_string(file).unwrap())).collect()
});

/// Reads the templates of one file.
pub fn parse(text: &str) -> Vec<Template> {
    let lines = || text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let choice = |line: &str| {
        let (name, words) = line.strip_prefix('$')?.split_once(" = ")?;
        Some((name.to_owned(), words.to_owned()))
    };
    let common = ["$word = a|b|c|d|e|1|2|10|-3", "$int = 0|1|2|3|5|-1|-2|-4"];
    let choices: BTreeMap<_, _> = common.into_iter().chain(lines()).filter_map(choice).collect();

    let template = |line: &str| {
        let (mark, words) = line.split_once(": ").unwrap_or(("", line));
        let words = words.split_whitespace().map(str::to_owned).collect();
        Template { mark: mark.to_owned(), words, choices: choices.clone() }
    };
    lines().filter(|line| choice(line).is_none()).map(template).collect()
}

/// All keys for which a placeholder such as `$key` can stand.
pub fn keys() -> impl Iterator<Item = String> {
    TYPES.into_iter().flat_map(|kind| (0..3).map(move |number| format!("{kind}:{number}")))
}

/// The position of the bracket that closes the first word, or 0 if that word is no bracket.
fn end_of_group(words: &[String]) -> usize {
    let mut depth = 0;
    let is_end = |word: &String| {
        match word.as_str() {
            "[" | "{" => depth += 1,
            "]" | "}" => depth -= 1,
            _ => {}
        }
        depth == 0
    };
    words.iter().position(is_end).unwrap()
}

impl Template {
    /// Generates a random command. With the probability `odd`, one of its arguments is dropped or
    /// wrong.
    pub fn draw(&self, rng: &mut SmallRng, odd: f64) -> Vec<String> {
        let mut words = Vec::new();
        self.expand(&self.words, rng, &mut words);
        if words.len() > 1 && rng.random_bool(odd) {
            let at = rng.random_range(1..words.len());
            match rng.random_range(0..5) {
                0 => _ = words.remove(at),
                1 => words.push(self.word(ODD_WORDS, rng)),
                _ => words[at] = self.word(ODD_WORDS, rng),
            }
        }
        words
    }

    fn expand(&self, mut rest: &[String], rng: &mut SmallRng, words: &mut Vec<String>) {
        while let Some(first) = rest.first() {
            let end = end_of_group(rest);
            if end == 0 {
                words.push(self.word(first, rng));
            } else {
                let repeats = rng.random_range(if first == "[" { 0..2 } else { 1..5 });
                for _ in 0..repeats {
                    self.expand(&rest[1..end], rng, words);
                }
            }
            rest = &rest[end + 1..];
        }
    }

    fn word(&self, choices: &str, rng: &mut SmallRng) -> String {
        let word = *choices.split('|').collect::<Vec<_>>().choose(rng).unwrap();
        match word.strip_prefix('$') {
            None | Some("") => word.replace("\"\"", ""),
            Some("key") => format!("{}:{}", TYPES.choose(rng).unwrap(), rng.random_range(0..3)),
            Some(kind) if TYPES.contains(&kind) => format!("{kind}:{}", rng.random_range(0..3)),
            Some(name) => self.word(&self.choices[name], rng),
        }
    }
}
