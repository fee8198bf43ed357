//! Reads a `redis.conf` and the files that it includes.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use super::directive::{Directive, DirectiveOrigin, Directives, shown};
use super::wildcards::{FileSearch, is_pattern};
use crate::os;

/// The maximum size of all files together. A stock file has about 120 KiB, nearly all in comments.
const MAX_BYTES: usize = 4 << 20;

/// The maximum length of a line that is no comment.
const MAX_LINE_BYTES: usize = 64 << 10;

/// The maximum number of such lines in all files. Redis has about 500 settings.
const MAX_DIRECTIVES: usize = 20_000;

/// The maximum number of files that include one another. This also ends a circle.
const MAX_DEPTH: usize = 16;

/// The maximum number of files that are read.
const MAX_FILES: usize = 1024;

/// Returns the directives in a text. It starts at the maximum depth, so an `include` is refused
/// before any file is looked up.
pub fn parse_without_includes(content: &[u8]) -> Result<Directives, String> {
    let mut reader = DirectiveReader { depth: MAX_DEPTH, ..DirectiveReader::default() };
    reader.add_lines(Path::new("redis.conf"), content)?;
    Ok(reader.directives)
}

/// Collects the directives of files and flags.
#[derive(Default)]
pub struct DirectiveReader {
    pub directives: Directives,
    search: FileSearch,
    read_directives: usize,
    read_bytes: usize,
    read_files: usize,
    depth: usize,
}

impl DirectiveReader {
    /// Adds the directives of a file that the command line names.
    pub fn read(&mut self, file: &Path) -> Result<(), String> {
        let content = self.load(file).map_err(|error| cannot_read(file, &error))?;
        self.add_lines(file, &content)
    }

    /// Adds a directive. For an `include`, it adds those of the files.
    pub fn add(&mut self, directive: Directive) -> Result<(), String> {
        self.read_directives += 1;
        if self.read_directives > MAX_DIRECTIVES {
            let reason = format!("a configuration can have {MAX_DIRECTIVES} settings");
            return Err(directive.origin.explain(reason));
        }
        if directive.setting != "include" {
            return self.directives.push(directive);
        }
        if self.depth == MAX_DEPTH {
            let reason = format!("{MAX_DEPTH} files include one another: look for a circle");
            return Err(directive.explain(reason));
        }

        let path = directive.path()?;
        let dir = &self.directives.dir;
        let unreadable = |path: &Path, error| directive.explain(cannot_read(path, &error));
        let files = if is_pattern(&path) {
            self.search.expand(dir, &path).map_err(|error| unreadable(&path, error))?
        } else {
            vec![dir.join(path)]
        };

        self.depth += 1;
        for file in files {
            let content = self.load(&file).map_err(|error| unreadable(&file, error))?;
            self.add_lines(&file, &content)?;
        }
        self.depth -= 1;
        Ok(())
    }

    /// Returns the content of a file, which counts towards the limits.
    pub fn load(&mut self, file: &Path) -> io::Result<Vec<u8>> {
        if file == Path::new(os::NULL_DEVICE) {
            return Ok(Vec::new());
        }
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

            let origin = DirectiveOrigin::Line { file: file.to_owned(), number };
            if line.len() > MAX_LINE_BYTES {
                return Err(origin.explain(format!("a line can have {MAX_LINE_BYTES} bytes")));
            }
            let Some(directive) = Directive::parse(line, origin.clone()) else {
                return Err(origin.explain("the quotes are unbalanced"));
            };
            self.add(directive)?;
        }
        Ok(())
    }
}

pub fn cannot_read(file: &Path, error: &io::Error) -> String {
    format!("cannot read {}: {error}", shown(file.display()))
}
