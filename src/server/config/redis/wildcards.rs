//! Finds the files that an `include` with wildcards names, as glob(3) does.
//!
//! The C library matches each name. The walk is ours, because that of glob(3) has no limit.

use std::ffi::OsStr;
use std::io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use crate::os;
use crate::request::glob::Pattern;

/// The maximum number of paths that all patterns of a start may look at. This also ends a circle of links.
const MAX_VISITS: usize = 100_000;

/// Whether Redis takes the value of an `include` for a pattern.
pub fn is_pattern(path: &Path) -> bool {
    path.to_string_lossy().contains(['*', '?', '['])
}

/// The search for the files of a configuration.
#[derive(Default)]
pub struct FileSearch {
    visits: usize,
}

impl FileSearch {
    /// Returns the files that match, in the order of their bytes. A relative pattern counts from `dir`,
    /// whose own name is no pattern.
    pub fn expand(&mut self, dir: &Path, pattern: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = vec![dir.to_owned()];
        for component in pattern.components() {
            let mut next_paths = Vec::new();
            for folder in &paths {
                self.add_matches(folder, component, &mut next_paths)?;
            }
            paths = next_paths;
        }

        paths.retain(|path| !path.is_dir());
        paths.sort_by(|one, other| one.as_os_str().cmp(other.as_os_str()));
        Ok(paths)
    }

    fn add_matches(
        &mut self,
        folder: &Path,
        component: Component<'_>,
        matches: &mut Vec<PathBuf>,
    ) -> io::Result<()> {
        self.count_visit()?;
        let pattern = component.as_os_str();
        let is_special =
            is_pattern(pattern.as_ref()) || pattern.as_encoded_bytes().contains(&b'\\');
        if !is_special || !matches!(component, Component::Normal(_)) {
            let path = folder.join(component);
            // A folder that can't be searched may hold the password, so reading it has to fail.
            let is_denied = |error: io::Error| error.kind() == PermissionDenied;
            if path.symlink_metadata().map_or_else(is_denied, |_| true) {
                matches.push(path);
            }
            return Ok(());
        }

        // The dot makes the empty path name the working directory.
        let entries = match fs::read_dir(folder.join(".")) {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            self.count_visit()?;
            let name = entry?.file_name();
            if is_match(pattern, &name) {
                matches.push(folder.join(name));
            }
        }
        Ok(())
    }

    fn count_visit(&mut self) -> io::Result<()> {
        self.visits += 1;
        if self.visits > MAX_VISITS {
            return Err(io::Error::other(format!(
                "wildcards can look at {MAX_VISITS} paths in all"
            )));
        }
        Ok(())
    }
}

fn is_match(pattern: &OsStr, name: &OsStr) -> bool {
    if let Some(is_match) = os::matches_wildcards(pattern, name) {
        return is_match;
    }

    let is_hidden = |text: &OsStr| text.as_encoded_bytes().starts_with(b".");
    is_hidden(name) == is_hidden(pattern)
        && Pattern::new(pattern.as_encoded_bytes()).matches(name.as_encoded_bytes())
}
