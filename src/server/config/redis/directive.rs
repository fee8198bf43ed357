//! One setting of Redis with its values, and the place at which the operator has written it.

use std::fmt::{self, Display};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use crate::os;
use crate::protocol::resp::split_args;

/// The maximum length of a path, as on Linux.
const MAX_PATH_BYTES: usize = 4096;

/// The settings whose values are passwords.
pub const SECRETS: [&str; 4] =
    ["requirepass", "masterauth", "primaryauth", "tls-client-key-file-pass"];

/// Returns a text of the operator as an error may show it. It is short, and ends before a password that
/// a missing quote or line end has put into it.
pub fn shown(text: impl Display) -> String {
    const MAX_CHARS: usize = 300;

    let whole = text.to_string();
    let mut shown: String = whole.chars().take(MAX_CHARS).collect();
    for name in SECRETS {
        if let Some(start) = shown.to_ascii_lowercase().find(name) {
            shown.truncate(start + name.len());
        }
    }

    if shown.len() < whole.len() { shown + "…" } else { shown }
}

/// The place of a directive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DirectiveOrigin {
    /// A line of a file. The first one has the number 1.
    Line { file: PathBuf, number: usize },
    /// The command line.
    Flag,
}

/// A line of a `redis.conf`, or a flag of `redis-server`. Its errors show no value that may be a
/// secret.
#[derive(Clone)]
pub struct Directive {
    /// The name of the setting, in lower case.
    pub setting: String,
    pub values: Vec<Vec<u8>>,
    pub origin: DirectiveOrigin,
}

impl DirectiveOrigin {
    /// Makes a message about this place, without the name of a setting.
    pub fn explain(&self, reason: impl Display) -> String {
        match self {
            Self::Line { file, number } => format!("{}, line {number}: {reason}", file.display()),
            Self::Flag => reason.to_string(),
        }
    }
}

/// Names the place and the setting.
impl Display for Directive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dashes = if self.is_flag() { "--" } else { "" };
        let name = shown(self.setting.escape_debug());
        f.write_str(&self.origin.explain(format!("{dashes}{name}")))
    }
}

impl Directive {
    /// Splits a text into a name and its values, with the quotes and escapes of Redis. Returns `None`
    /// if it has no name, or unbalanced quotes.
    pub fn parse(text: &[u8], origin: DirectiveOrigin) -> Option<Self> {
        let args = split_args(text).ok()?;
        let mut words = args.from(0);
        let setting = String::from_utf8_lossy(words.next()?).to_ascii_lowercase();
        let values = words.map(<[u8]>::to_vec).collect();
        Some(Self { setting, values, origin })
    }

    pub fn is_flag(&self) -> bool {
        self.origin == DirectiveOrigin::Flag
    }

    /// Makes a message about this directive.
    pub fn explain(&self, reason: impl Display) -> String {
        format!("{self}: {reason}")
    }

    /// Returns the value of a setting that takes exactly one.
    pub fn value(&self) -> Result<&[u8], String> {
        match &self.values[..] {
            [value] => Ok(value),
            [] => Err(self.explain("it needs a value")),
            _ => Err(self.explain(
                "it takes one value: put quotes around one with spaces, and a comment on its own line",
            )),
        }
    }

    pub fn text(&self) -> Result<&str, String> {
        str::from_utf8(self.value()?).map_err(|_| self.explain("its value isn't in UTF-8"))
    }

    pub fn path(&self) -> Result<PathBuf, String> {
        if self.value()?.len() > MAX_PATH_BYTES {
            return Err(self.explain(format!("a path can have {MAX_PATH_BYTES} bytes")));
        }
        let path = os::string_from_bytes(self.value()?.to_vec());
        path.map(PathBuf::from).ok_or_else(|| self.explain("its value isn't in UTF-8"))
    }

    /// Returns the elements of a list. As in Redis, it may also be one value with spaces.
    pub fn words(&self) -> Vec<String> {
        let mut joined = self.values.join(&b' ');
        // Redis reads the quotes in such a value too, so `--save '""'` is an empty list.
        if let [only] = &self.values[..]
            && let Ok(args) = split_args(only)
        {
            joined = Vec::from_iter(args.from(0)).join(&b' ');
        }
        String::from_utf8_lossy(&joined).split_whitespace().map(str::to_owned).collect()
    }

    pub fn number(&self, range: RangeInclusive<i64>) -> Result<i64, String> {
        let text = self.text()?;
        let number = text.parse().ok().filter(|number| range.contains(number));
        number.ok_or_else(|| {
            let text = shown(text);
            self.explain(format!("{text:?} is no number from {} to {}", range.start(), range.end()))
        })
    }

    /// Returns what the value stands for, in any letter case.
    pub fn choose<T: Copy>(&self, choices: &[(&str, T)]) -> Result<T, String> {
        let text = self.text()?;
        if let Some(&(_, meaning)) =
            choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(text))
        {
            return Ok(meaning);
        }

        let names: Vec<_> = choices.iter().map(|&(name, _)| name).collect();
        Err(self.explain(format!("{:?} is none of these: {}", shown(text), names.join(", "))))
    }

    pub fn is_yes(&self) -> Result<bool, String> {
        self.choose(&[("yes", true), ("no", false)])
    }
}

/// All directives of a start, those of the files first.
#[derive(Default)]
pub struct Directives {
    pub all: Vec<Directive>,
    /// The directory from which relative paths count. It is empty until a `dir` changes it.
    pub dir: PathBuf,
    /// The last `requirepass` that `VALKEY_EXTRA_FLAGS` gives, unless it is empty. It isn't in `all`.
    pub appended_requirepass: Option<Directive>,
}

impl Directives {
    /// Adds a directive. Redis changes its working directory at each `dir`, so later paths count from
    /// there.
    pub fn push(&mut self, directive: Directive) -> Result<(), String> {
        if directive.setting == "dir" {
            self.dir.push(directive.path()?);
        }
        if self.dir.as_os_str().len() > MAX_PATH_BYTES {
            return Err(directive.explain(format!("a path can have {MAX_PATH_BYTES} bytes")));
        }
        self.all.push(directive);
        Ok(())
    }

    /// Returns the directive that is in force for a setting.
    pub fn get(&self, name: &str) -> Option<&Directive> {
        self.all.iter().rfind(|directive| directive.setting == name)
    }

    /// Returns all directives of a setting, for one whose lines add up.
    pub fn each(&self, name: &str) -> impl Iterator<Item = &Directive> {
        self.all.iter().filter(move |directive| directive.setting == name)
    }

    /// Returns the directives that no later one overrides.
    pub fn in_force(&self) -> impl Iterator<Item = &Directive> {
        let mut seen = std::collections::BTreeSet::new();
        let mut last = Vec::new();
        for directive in self.all.iter().rev() {
            let is_last = seen.insert(&directive.setting);
            if is_last {
                last.push(directive);
            }
        }
        last.reverse();
        last.into_iter()
    }

    /// Returns the file that a setting names, unless it is absent or empty.
    pub fn file(&self, name: &str) -> Result<Option<PathBuf>, String> {
        let Some(directive) = self.get(name) else { return Ok(None) };
        let path = directive.path()?;
        if path.as_os_str().is_empty() {
            return Ok(None);
        }
        Ok(Some(self.dir.join(path)))
    }
}
