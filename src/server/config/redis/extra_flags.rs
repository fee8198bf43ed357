//! Appends `VALKEY_EXTRA_FLAGS` to the arguments of a node in the image, as Valkey's entrypoint does.
//!
//! Each process reads the variable itself, and its flags never enter the real arguments. So they count
//! once, also after `hide_passwords`, after a node has started over, and in the entrypoint's run.

use std::ffi::{OsStr, OsString};

use clap::Command;

use super::arguments::Arguments;
use super::data::HasBeenUsed;
use super::{invalid, translate};
use crate::os;
use crate::server::config::Flags;

/// The variable.
pub const EXTRA_FLAGS: &str = "VALKEY_EXTRA_FLAGS";

/// Reads the arguments, followed by the flags in `text`.
pub fn append(
    command: &Command,
    arguments: &Arguments,
    text: &OsStr,
    has_been_used: HasBeenUsed,
) -> Result<Flags, clap::Error> {
    let appended = arguments.with_appended(command, split(text)).map_err(invalid);
    let result = appended.and_then(|all| translate(command, &all));

    match (result, translate(command, arguments)) {
        // The node would start empty.
        (Ok(flags), Ok(plain))
            if has_been_used(&plain.data_dir)
                && flags.data_dir.canonicalize().ok() != plain.data_dir.canonicalize().ok() =>
        {
            Err(invalid(format!(
                "{} has the data of this node, but the flags in {EXTRA_FLAGS} lead to {}: remove \
                 the flag that names this directory, or give it in the command if you mean it",
                plain.data_dir.display(),
                flags.data_dir.display(),
            )))
        }
        (Ok(flags), _) => Ok(flags),
        // The arguments themselves ask for the help or the version, or have this mistake.
        (Err(error), Err(own)) if !own.use_stderr() || own.to_string() == error.to_string() => {
            Err(own)
        }
        (Err(error), _) => {
            let reason = reason_of(&error);
            Err(invalid(format!(
                "with the flags in {EXTRA_FLAGS}: {reason}. Quotes have no effect in that \
                 variable, so give a value with spaces in the command"
            )))
        }
    }
}

/// Splits the variable as a shell splits one without quotes, so a quote in it is an ordinary character.
fn split(text: &OsStr) -> impl Iterator<Item = OsString> {
    let words = text.as_encoded_bytes().split(|byte| b" \t\n".contains(byte));
    let words = words.filter(|bytes| !bytes.is_empty());
    words.map(|bytes| os::string_from_bytes(bytes.to_vec()).unwrap_or_default())
}

/// Returns the message of an error in one line, without the usage that clap adds.
fn reason_of(error: &clap::Error) -> String {
    if !error.use_stderr() {
        return "a node starts with neither --help nor --version".to_owned();
    }

    let text = error.to_string();
    let message = text.split("\n\n").next().unwrap_or_default();
    let lines = message.lines().map(|line| line.trim().trim_start_matches("error: "));
    Vec::from_iter(lines).join("; ")
}
