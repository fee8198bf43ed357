//! Reads a `redis.conf` and the files that it includes.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::directive::{Directive, Directives, Origin};
use crate::request::glob::Pattern;

/// The maximum size of all files together. A stock file has about 120 KiB, nearly all in comments.
const MAX_BYTES: usize = 4 << 20;

/// The maximum number of files that include one another. This also ends a circle.
const MAX_DEPTH: usize = 16;

/// The maximum number of files that are read.
const MAX_FILES: usize = 1024;

/// Returns the directives in a text. It starts at the maximum depth, so an `include` is refused
/// before any file is looked up.
pub fn parse_without_includes(content: &[u8]) -> Result<Directives, String> {
    let mut reader = Reader { depth: MAX_DEPTH, ..Reader::default() };
    reader.add_lines(Path::new("redis.conf"), content)?;
    Ok(reader.directives)
}

/// Collects the directives of files and flags.
#[derive(Default)]
pub struct Reader {
    pub directives: Directives,
    read_bytes: usize,
    read_files: usize,
    depth: usize,
}

impl Reader {
    /// Adds the directives of a file that the command line names.
    pub fn read(&mut self, file: &Path) -> Result<(), String> {
        let content = self.load(file).map_err(|error| cannot_read(file, &error))?;
        self.add_lines(file, &content)
    }

    /// Adds a directive. For an `include`, it adds those of the files.
    pub fn add(&mut self, directive: Directive) -> Result<(), String> {
        if directive.setting != "include" {
            return self.directives.push(directive);
        }
        if self.depth == MAX_DEPTH {
            let reason = format!("{MAX_DEPTH} files include one another: look for a circle");
            return Err(directive.explain(reason));
        }

        let pattern = self.directives.dir.join(directive.path()?);
        let unreadable = |path: &Path, error| directive.explain(cannot_read(path, &error));
        self.depth += 1;
        for file in expand(&pattern).map_err(|error| unreadable(&pattern, error))? {
            let content = self.load(&file).map_err(|error| unreadable(&file, error))?;
            self.add_lines(&file, &content)?;
        }
        self.depth -= 1;
        Ok(())
    }

    fn load(&mut self, file: &Path) -> io::Result<Vec<u8>> {
        // A node reads its files again when it starts over, and a pipe would then be empty.
        if !fs::metadata(file)?.is_file() {
            return Err(io::Error::other("it is no regular file"));
        }
        let mut content = Vec::new();
        File::open(file)?.take(MAX_BYTES as u64 + 1).read_to_end(&mut content)?;

        self.read_bytes += content.len();
        self.read_files += 1;
        if self.read_bytes > MAX_BYTES || self.read_files > MAX_FILES {
            let mib = MAX_BYTES >> 20;
            let reason =
                format!("a configuration can have {MAX_FILES} files, with {mib} MiB in all");
            return Err(io::Error::other(reason));
        }
        if content.contains(&0) {
            return Err(io::Error::other("it is binary or in UTF-16: save it as UTF-8"));
        }
        Ok(content)
    }

    fn add_lines(&mut self, file: &Path, content: &[u8]) -> Result<(), String> {
        let content = content.strip_prefix("\u{feff}".as_bytes()).unwrap_or(content);
        for (line, number) in content.split(|&byte| byte == b'\n').zip(1..) {
            let line = line.trim_ascii();
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }

            let origin = Origin::Line { file: file.to_owned(), number };
            let Some(directive) = Directive::parse(line, origin) else {
                return Err(format!(
                    "{}, line {number}: the quotes are unbalanced",
                    file.display()
                ));
            };
            self.add(directive)?;
        }
        Ok(())
    }
}

fn cannot_read(file: &Path, error: &io::Error) -> String {
    format!("cannot read {}: {error}", file.display())
}

/// Returns the paths that match a pattern, in alphabetical order. A path without a wildcard is
/// returned even if it doesn't exist, so that reading it fails.
fn expand(pattern: &Path) -> io::Result<Vec<PathBuf>> {
    let has_wildcard = |path: &Path| path.to_string_lossy().contains(['*', '?', '[']);
    let (Some(parent), Some(name)) = (pattern.parent(), pattern.file_name()) else {
        return Ok(vec![pattern.to_owned()]);
    };
    if !has_wildcard(pattern) {
        return Ok(vec![pattern.to_owned()]);
    }

    let mut wanted = Pattern::new(name.as_encoded_bytes());
    let wants_hidden = name.as_encoded_bytes().starts_with(b".");
    let mut paths = Vec::new();
    for folder in expand(parent)? {
        // The dot makes the empty path name the working directory.
        let listed = folder.join(".");
        if !listed.is_dir() {
            continue;
        }
        for entry in fs::read_dir(listed)? {
            let name = entry?.file_name();
            let is_hidden = name.as_encoded_bytes().starts_with(b".");
            if wanted.matches(name.as_encoded_bytes()) && is_hidden == wants_hidden {
                paths.push(folder.join(name));
            }
        }
    }
    paths.sort();
    Ok(paths)
}
