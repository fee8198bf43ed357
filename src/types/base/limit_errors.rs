//! The errors for limits that Redis doesn't have.
//!
//! A program that was written for Redis doesn't expect these errors, so it continues as if the
//! command had succeeded: it deletes the list that it couldn't read. Therefore each of them cancels
//! the whole transaction or script. An error counts as that of a limit only if its text is declared
//! here.
//!
//! Sessions store the replies to writes, so the texts of calls are a part of the log's format.

use super::answer::{Answer, Failure};
use super::value::Value;

macro_rules! limit_errors {
    ($($name:ident = $text:literal;)+) => {
        $(pub const $name: &str = $text;)+

        const ALL: &[&str] = &[$($name),+];
    };
}

limit_errors! {
    TOO_MANY_STEPS = "ERR too many elements for one command or transaction";
    TOO_MANY_ELEMENTS = "ERR the reply is too large, ask for fewer elements";
    TOO_MUCH_COPIED = "ERR too much work for one batch or transaction";
    TOO_MANY_KEYS = "ERR this command takes at most 10000 keys";
    REPLY_TOO_LARGE = "ERR the reply is too large";
    STRING_TOO_LONG = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
    PAYLOAD_TOO_LARGE = "ERR the value in the payload is too large";
    SCAN_PATTERN_TOO_LONG = "ERR a pattern has at most 1024 bytes";
    LCS_TOO_LONG = "ERR the product of both lengths exceeds the limit of 262144";
    TOO_MANY_KEYS_TO_SCAN = "ERR too many keys for KEYS in a transaction, use SCAN";
    TOO_MANY_KEYS_TO_LIST = "ERR too many keys for one reply, use SCAN";

    CHANNEL_TOO_LONG = "ERR a channel's name has at most 64 KiB";
    CHANNEL_PATTERN_TOO_LONG = "ERR a pattern has at most 1 KiB";
    OUTBOX_FULL = "ERR the messages that wait for the first shard exceed 15 MiB";

    SOURCE_TOO_LONG = "ERR the text of a script or a library has at most 1 MiB";
    SCRIPTS_TOO_LARGE = "ERR the loaded scripts would exceed 32 MiB, use SCRIPT FLUSH";
    LIBRARIES_TOO_LARGE = "ERR the libraries would exceed 16 MiB, use FUNCTION DELETE";

    NAME_TOO_LONG = "ERR names of clients and libraries must not exceed the limit of 1024 bytes";
    TOO_MANY_PREFIXES = "ERR a connection can track at most 256 prefixes of up to 1024 bytes";
    TOO_MANY_COMMAND_NAMES = "ERR too many names, the limit is 1022";
}

/// Whether an error says that one of our limits was exceeded.
pub fn is_limit(error: &str) -> bool {
    ALL.contains(&error)
}

/// Returns the first error of a limit among the answers to a batch.
pub fn find_in(answers: &[Answer]) -> Option<&str> {
    answers.iter().find_map(|answer| match answer {
        Answer::Failed(Failure::TooLong) => Some(STRING_TOO_LONG),
        Answer::Failed(Failure::TooMuch) => Some(TOO_MUCH_COPIED),
        Answer::Value(Value::Error(error)) if is_limit(error) => Some(error),
        Answer::Nested(Some(answers)) => find_in(answers),
        _ => None,
    })
}
