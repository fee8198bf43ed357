//! What a test does if a third-party tool isn't installed.

use std::io::Write;

/// Says that a test is skipped. With `CI=true` the test fails instead, so that a green run has
/// checked everything.
#[track_caller]
pub fn skip(reason: &str) {
    let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    assert!(!is_ci, "{reason}; with CI=true, no test may be skipped");
    // The test harness would hide what `eprintln!` prints.
    let _ = writeln!(std::io::stderr(), "skipped: {reason}");
}
