//! The warnings of a node's status, each with a code, a level and a remedy.
//!
//! A producer makes a [`Warning`] with the function of its kind, such as `disk_full()`. A [`Status`]
//! and a [`Problem`](super::Problem) carry only its text, as in all released versions, and
//! [`Warning::read`] finds the kind again.

mod catalogue;

use std::fmt::{self, Display};

pub use catalogue::*;

use super::{Status, released};

/// The severity of a kind of warning, for the node that reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// The node is healthy. A notice isn't among [`Status::warnings`], so it fires no alert.
    Notice,
    /// The node or its cluster needs attention.
    Warning,
    /// The node doesn't count as a working member.
    Critical,
}

impl Level {
    /// The name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Notice => "notice",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// The description of a kind of warning.
#[derive(Debug)]
#[non_exhaustive]
pub struct Row {
    /// The kind.
    pub kind: Kind,
    /// Its name in JSON and in metrics.
    pub code: &'static str,
    /// Its severity.
    pub level: Level,
    /// The first words of its text, which identify the kind. A `{value}` stands for one word.
    pub opening: &'static str,
    /// The rest of its text. A `{value}` stands for any text.
    pub rest: &'static str,
    /// The advice for the operator.
    pub remedy: &'static str,
}

/// A warning or a notice.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Warning {
    text: String,
    kind: Kind,
}

impl Warning {
    /// Classifies the text that a node of any version has reported.
    pub fn read(text: &str) -> Self {
        match released::kind_of_warning(text) {
            Some(kind) => Self { kind, text: text.to_owned() },
            None => other(text),
        }
    }

    /// The description of its kind.
    pub fn row(&self) -> &'static Row {
        &CATALOGUE[self.kind as usize]
    }

    /// The sentence for the operator.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Its element of `warning_details`, in `/status` and in `cachecli status`.
    pub fn to_json(&self) -> serde_json::Value {
        let row = self.row();
        serde_json::json!({
            "code": row.code,
            "severity": row.level.name(),
            "text": self.text,
            "remedy": row.remedy,
        })
    }
}

impl Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<Warning> for String {
    fn from(warning: Warning) -> Self {
        warning.text
    }
}

impl Status {
    pub(crate) fn add_warnings(&mut self, warnings: impl IntoIterator<Item = Warning>) {
        self.warnings.extend(warnings.into_iter().map(String::from));
    }
}

/// The warnings in the status of a node.
pub fn of_node(status: &Status) -> Vec<Warning> {
    status.warnings.iter().map(|text| Warning::read(text)).collect()
}

/// Formats a value for an opening. With spaces, a name could imitate the opening of another kind.
fn one_word(value: &dyn Display) -> String {
    value.to_string().replace(' ', "_")
}
