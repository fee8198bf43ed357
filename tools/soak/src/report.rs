//! What a run has found: failures, which decide its result, and figures, which are only printed.
//!
//! Some promises hold only while all nodes are healthy. Whether they were is known only when the
//! terms are compared. Until then, a broken promise of that kind is a suspicion.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::Locked;
use crate::timeline::{Period, Span, Timeline};

/// The number of failures of each check whose text is kept. Further ones are only counted.
const EXAMPLES: usize = 8;

/// The promises that a run checks. `README.md` explains each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    Linearizable,
    Values,
    Expiry,
    Jobs,
    Messages,
    Results,
    Tokens,
    Limits,
    Caches,
    /// A user that is turned off loses its permissions on connections that are already open.
    Rights,
    InTime,
    Errors,
    Room,
    Ceiling,
    Resident,
    Disk,
    Start,
    Ready,
    Nodes,
    Progress,
}

#[derive(Default)]
struct Failures {
    count: usize,
    examples: Vec<String>,
}

struct Suspicion {
    check: Check,
    span: Span,
    text: String,
}

#[derive(Default)]
pub struct Report {
    failures: Mutex<BTreeMap<Check, Failures>>,
    suspicions: Mutex<Vec<Suspicion>>,
    counts: Mutex<BTreeMap<String, u64>>,
    peaks: Mutex<BTreeMap<String, f64>>,
    is_closed: AtomicBool,
}

impl Report {
    pub fn fail(&self, check: Check, text: String) {
        let mut failures = self.failures.locked();
        if self.is_closed.load(Ordering::SeqCst) {
            return;
        }
        let failures = failures.entry(check).or_default();
        failures.count += 1;
        let is_new = failures.examples.iter().all(|example| gist(example) != gist(&text));
        if is_new && failures.examples.len() < EXAMPLES {
            crate::say(&format!("FAILED {check:?}: {text}"));
            failures.examples.push(text);
        }
    }

    /// Notes a failure that counts only if no fault turns out to overlap the span.
    pub fn suspect(&self, check: Check, span: Span, text: String) {
        self.suspicions.locked().push(Suspicion { check, span, text });
    }

    /// Turns the suspicions that no fault excuses into failures, and drops the others.
    pub fn resolve_suspicions(&self, timeline: &Timeline) {
        let suspicions = std::mem::take(&mut *self.suspicions.locked());
        for Suspicion { check, span, text } in suspicions {
            if !timeline.touches(Period::Faults, span) {
                self.fail(check, format!("{text} ({span}, with all nodes healthy)"));
            }
        }
    }

    pub fn count(&self, figure: &str, amount: usize) {
        *self.counts.locked().entry(figure.to_owned()).or_default() += amount as u64;
    }

    pub fn counted(&self, figure: &str) -> u64 {
        self.counts.locked().get(figure).copied().unwrap_or_default()
    }

    /// Keeps the largest value of a figure.
    pub fn peak(&self, figure: &str, value: f64) {
        let mut peaks = self.peaks.locked();
        let peak = peaks.entry(figure.to_owned()).or_insert(value);
        *peak = peak.max(value);
    }

    /// Ignores all later failures.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }

    pub fn is_clean(&self) -> bool {
        self.failures.locked().is_empty()
    }

    pub fn summary(&self) -> String {
        let mut text = String::new();
        for (figure, count) in self.counts.locked().iter() {
            _ = writeln!(text, "{count:>10}  {figure}");
        }
        for (figure, peak) in self.peaks.locked().iter() {
            _ = writeln!(text, "{peak:>10.1}  {figure}");
        }
        for (check, failures) in self.failures.locked().iter() {
            _ = writeln!(text, "\nFailures of {check:?}: {}", failures.count);
            for example in &failures.examples {
                _ = writeln!(text, "  {example}");
            }
        }
        text
    }
}

/// Returns what failures of one kind have in common: their first letters, without any numbers.
fn gist(text: &str) -> String {
    text.chars().filter(char::is_ascii_alphabetic).take(40).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspicion_fails_unless_a_fault_is_found_to_overlap_it() {
        let (report, timeline) = (Report::default(), Timeline::new());
        report.suspect(Check::Errors, Span::seconds(8, 11), "UNKNOWN".into());
        timeline.add(Period::Faults, Span::seconds(10, 20));
        report.resolve_suspicions(&timeline);
        assert!(report.is_clean());

        timeline.add(Period::Overload, Span::seconds(21, 30));
        report.suspect(Check::Errors, Span::seconds(21, 22), "UNKNOWN".into());
        report.resolve_suspicions(&timeline);
        assert!(!report.is_clean());
    }
}
