//! Refuses a global option that a command would ignore, although the user expects it to have an
//! effect.
//!
//! An option that is merely irrelevant to a command is accepted, such as `--db` with `status`. So a
//! shell alias, or cachecli's interactive prompt, can pass the same options to all commands.

use crate::args::{Command, Options};
use crate::commands::Failure;

/// Checks `--db` and `--key-hex`. The other global options need no check, because they take effect
/// in every command that connects to a node.
pub fn check(options: &Options, command: &Command) -> Result<(), Failure> {
    let has_other_db = options.chosen_db.is_some_and(|db| db != 0);
    let reason = match command {
        Command::Backup(_) if has_other_db => {
            "a backup has all databases, so name none with --db or in the address; \
             to save only one, use `export --db N`"
        }
        Command::Call { words, .. }
            if has_other_db && words[0].eq_ignore_ascii_case(b"flushall") =>
        {
            "flushall empties all databases, so name none with --db or in the address; \
             `flushdb --db N` empties one"
        }
        Command::Import(plan) if options.key_hex && plan.has_patterns() => {
            "--key-hex doesn't apply to patterns, so leave --key-hex out and write them as text"
        }
        _ => return Ok(()),
    };
    Err(Failure::Usage(reason.to_owned()))
}
