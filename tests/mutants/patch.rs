//! Puts the hooks of all mutants into a copy of the source tree. `make mutants` builds that copy.
//!
//! The files `*.txt` in this folder hold the replacements, in the notation of a diff:
//!
//! ```text
//! @@ src/raft/leader.rs
//!      fn knows_commit(&self, core: &Core) -> bool {
//! +        if mutants::on(Mutant::ReadsBeforeFirstCommit) {
//! +            return true;
//! +        }
//! ```
//!
//! The lines that begin with a space or with `-` are the true text, which must occur exactly once in
//! the file. The lines that begin with a space or with `+` take its place. Lines that begin with `#`
//! are comments, and empty lines are ignored.
//!
//! This file uses only the standard library, so that `rustc` can build it without the product.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The parts of the tree that a build of the tests reads.
const COPIED: [&str; 7] =
    ["Cargo.toml", "Cargo.lock", "Makefile", "README.md", "src", "tests", "tools"];

/// Folders with installed packages or build results, which aren't copied.
const SKIPPED: [&str; 2] = ["target", "node_modules"];

/// One place in the source, without and with its hook.
#[derive(Debug, Default)]
pub struct Replacement {
    /// The file and the line at which this replacement is written.
    origin: String,
    /// The source file, relative to the root of the tree.
    file: PathBuf,
    true_text: String,
    hooked_text: String,
}

/// Reads the replacements in the text of the file with this name.
pub fn parse(name: &str, text: &str) -> Result<Vec<Replacement>, String> {
    let mut replacements: Vec<Replacement> = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let origin = format!("{name}:{number}");
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(file) = line.strip_prefix("@@ ") {
            replacements.push(Replacement { origin, file: file.into(), ..Replacement::default() });
            continue;
        }
        let (Some(replacement), Some((sign @ (" " | "-" | "+"), code))) =
            (replacements.last_mut(), line.split_at_checked(1))
        else {
            return Err(format!("{origin}: expected `@@ FILE`, then lines with a space, - or +"));
        };
        if sign != "+" {
            replacement.true_text += &format!("{code}\n");
        }
        if sign != "-" {
            replacement.hooked_text += &format!("{code}\n");
        }
    }
    Ok(replacements)
}

/// Applies the replacements to the text of their file.
pub fn apply(source: &str, replacements: &[Replacement]) -> Result<String, String> {
    // A true text consists of whole lines, so the search includes the end of the line before.
    let mut patched = format!("\n{source}");
    for Replacement { origin, file, true_text, hooked_text } in replacements {
        let true_text = format!("\n{true_text}");
        let count = patched.matches(&true_text).count();
        if count != 1 {
            return Err(format!(
                "{origin}: the true text occurs {count} times in {}, and must occur once: adapt \
                 the replacement to the source, and run `make mutants`",
                file.display()
            ));
        }
        patched = patched.replacen(&true_text, &format!("\n{hooked_text}"), 1);
    }
    Ok(patched.split_off(1))
}

/// Returns the text of each file that has hooks, by its path in the tree.
pub fn hooked_files(root: &Path) -> Result<BTreeMap<PathBuf, String>, String> {
    let read = |file: &Path| {
        fs::read_to_string(root.join(file)).map_err(|error| format!("{}: {error}", file.display()))
    };
    let mut by_file: BTreeMap<PathBuf, Vec<Replacement>> = BTreeMap::new();
    let lists = files_below(root, Path::new("tests/mutants")).map_err(|error| error.to_string())?;
    for list in lists.iter().filter(|file| file.extension().is_some_and(|it| it == "txt")) {
        for replacement in parse(&list.display().to_string(), &read(list)?)? {
            by_file.entry(replacement.file.clone()).or_default().push(replacement);
        }
    }
    let mut hooked = BTreeMap::new();
    for (file, replacements) in by_file {
        let mut text = apply(&read(&file)?, &replacements)?;
        if replacements.iter().any(|replacement| replacement.hooked_text.contains("Mutant::")) {
            let library = if file.starts_with("src") { "crate" } else { "raftcache" };
            text += &format!("\nuse {library}::util::mutants::{{self, Mutant}};\n");
        }
        hooked.insert(file, text);
    }
    Ok(hooked)
}

/// Returns the files at or below a path, in order and relative to the root.
fn files_below(root: &Path, path: &Path) -> io::Result<Vec<PathBuf>> {
    let full_path = root.join(path);
    if !full_path.is_dir() {
        return Ok(if full_path.exists() { vec![path.to_owned()] } else { Vec::new() });
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(full_path)? {
        let name = entry?.file_name();
        if !SKIPPED.iter().any(|skipped| name == *skipped) {
            files.extend(files_below(root, &path.join(name))?);
        }
    }
    files.sort();
    Ok(files)
}

/// Brings the copy up to date. Files that are right already keep their time, so that cargo doesn't
/// build them again.
pub fn write_copy(root: &Path, copy: &Path, hooked: &BTreeMap<PathBuf, String>) -> io::Result<()> {
    for part in COPIED.map(Path::new) {
        for file in files_below(copy, part)? {
            if !root.join(&file).exists() {
                fs::remove_file(copy.join(file))?;
            }
        }
        for file in files_below(root, part)? {
            let (original, copied) = (root.join(&file), copy.join(&file));
            let bytes = match hooked.get(&file) {
                Some(text) => text.clone().into_bytes(),
                None => fs::read(&original)?,
            };
            if fs::read(&copied).is_ok_and(|present| present == bytes) {
                continue;
            }
            fs::create_dir_all(copied.parent().unwrap_or(copy))?;
            fs::write(&copied, bytes)?;
            fs::set_permissions(&copied, original.metadata()?.permissions())?;
        }
    }
    Ok(())
}

/// `patch FOLDER`, in the root of the tree, writes the copy to that folder.
pub fn main() -> ExitCode {
    let Some(copy) = std::env::args_os().nth(1).map(PathBuf::from) else {
        eprintln!("name the folder for the copy");
        return ExitCode::FAILURE;
    };
    let root = Path::new(".");
    let written = hooked_files(root).and_then(|hooked| {
        write_copy(root, &copy, &hooked).map_err(|error| format!("{}: {error}", copy.display()))
    });
    if let Err(reason) = written {
        eprintln!("{reason}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
