//! What the parsers of commands share: the errors of Redis, and the options for times.

use std::borrow::Cow;

use super::answer::Failure;
use super::key::Expiry;
use super::limit_errors::{STRING_TOO_LONG, TOO_MUCH_COPIED};
use crate::util::encoding::parse_i64;

/// Why a command had no effect: the text of its error reply, which begins with a code word.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CommandError(pub Cow<'static, str>);

impl From<&'static str> for CommandError {
    fn from(text: &'static str) -> Self {
        Self(text.into())
    }
}

impl From<String> for CommandError {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

/// The error for an unknown option, or for options that contradict each other.
pub const SYNTAX: CommandError = CommandError(Cow::Borrowed("ERR syntax error"));

/// The error for an argument or a value that isn't a 64-bit integer.
pub const NOT_AN_INTEGER: CommandError =
    CommandError(Cow::Borrowed("ERR value is not an integer or out of range"));

/// The error for a command on a key of another type.
pub const WRONG_TYPE: CommandError = CommandError(Cow::Borrowed(
    "WRONGTYPE Operation against a key holding the wrong kind of value",
));

/// The error for a command that needs memory when there is none.
pub(crate) const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// Parses the cursor of a scan as C's `strtoul` does: an empty text is 0, and a sign is allowed.
pub(crate) fn parse_cursor(text: &[u8]) -> Result<u64, CommandError> {
    let number = |digits| std::str::from_utf8(digits).ok()?.parse::<u64>().ok();
    let cursor = match text {
        [] => Some(0),
        [b'-', digits @ ..] if !digits.starts_with(b"+") => number(digits).map(u64::wrapping_neg),
        digits => number(digits),
    };
    Ok(cursor.ok_or("ERR invalid cursor")?)
}

/// Returns the error for a command with too few or too many arguments.
pub fn wrong_arity(command: &str) -> CommandError {
    format!("ERR wrong number of arguments for '{command}' command").into()
}

/// Returns the error of Redis for a command that has failed.
pub fn failed(command: &str, failure: Failure) -> CommandError {
    match failure {
        Failure::InvalidExpiry => format!("ERR invalid expire time in '{command}' command").into(),
        Failure::TooLong => STRING_TOO_LONG.into(),
        Failure::TooMuch => TOO_MUCH_COPIED.into(),
        Failure::WrongType => WRONG_TYPE,
        failure => format!("ERR {failure}").into(),
    }
}

/// What the number of an option such as EX means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeUnit {
    /// The length of the unit: 1000 for seconds, 1 for milliseconds.
    pub unit_ms: i64,
    /// Whether the number is an expiry time instead of a TTL.
    pub absolute: bool,
}

impl TimeUnit {
    /// Returns the unit of the option EX, PX, EXAT or PXAT, and `None` for any other argument.
    pub fn of(arg: &[u8]) -> Option<Self> {
        match &arg.to_ascii_uppercase()[..] {
            b"EX" => Some(Self { unit_ms: 1000, absolute: false }),
            b"PX" => Some(Self { unit_ms: 1, absolute: false }),
            b"EXAT" => Some(Self { unit_ms: 1000, absolute: true }),
            b"PXAT" => Some(Self { unit_ms: 1, absolute: true }),
            _ => None,
        }
    }

    /// Parses the number for `command`, which is EXPIRE or one of its relatives.
    pub fn expiry(self, number: &[u8], command: &str) -> Result<Expiry, CommandError> {
        let ms = parse_i64(number).ok_or(NOT_AN_INTEGER)?.checked_mul(self.unit_ms);
        let ms = ms.ok_or_else(|| failed(command, Failure::InvalidExpiry))?;
        Ok(match u64::try_from(ms) {
            Ok(ms) if self.absolute => Expiry::AtMs(ms),
            Ok(ms) => Expiry::AfterMs(ms),
            // A negative time is in the past, so the key expires at once.
            Err(_) => Expiry::AtMs(0),
        })
    }

    /// Parses the number for `command`, which is SET or another command that takes only positive
    /// times.
    pub fn positive(self, number: &[u8], command: &str) -> Result<Expiry, CommandError> {
        match self.expiry(number, command)? {
            // A negative time is `AtMs(0)`.
            Expiry::AtMs(0) | Expiry::AfterMs(0) => Err(failed(command, Failure::InvalidExpiry)),
            expiry => Ok(expiry),
        }
    }
}
