//! The shapes of replies. A shape turns the answers of the state machine into the reply to a command.

use std::slice::Iter;

use bytes::Bytes;

use super::lcs::Lcs;
use super::writer::ReplyWriter;
use crate::request::syntax::{OUT_OF_MEMORY, WRONG_TYPE, failed};
use crate::request::{Answer, ErrorKind, Failure, Reply, Ttl};

/// How the answers to a command become its reply.
pub enum ReplyShape {
    /// The reply is known already and needs no answer.
    Encoded(Bytes),
    /// `+OK`, or nil if the condition of a SET was not met.
    Ok,
    /// `+OK` after this many commands, or the first error among them.
    AllOk(usize),
    /// An integer. For a conditional write, it is 1 if the write took place, else 0.
    Integer,
    /// The sum of this many integers.
    Sum(usize),
    /// A value or nil, or the reply of an operation.
    Bulk,
    /// The value before a write. If the write fails, the reply is its error.
    OldValue,
    /// The value before a GETEX, or the error if it fails. If the key doesn't exist, the reply is
    /// nil, even if the TTL is invalid.
    OldValueIfPresent,
    /// An array of this many values.
    Bulks(usize),
    /// A remaining time or an expiry time.
    Time {
        /// The unit of the reply, in milliseconds.
        unit_ms: u64,
    },
    /// The reply to COPY and MOVE: 1, or 0 if nothing was copied or moved.
    Copied,
    /// The reply to LCS.
    Lcs(Lcs),
    /// This function writes the reply.
    Custom(Box<WriteReply>),
}

/// Writes a reply, and takes as many answers as it needs.
type WriteReply = dyn Fn(&mut Iter<'_, Answer>, &mut ReplyWriter<'_>) + Send;

impl ReplyShape {
    /// Returns the shape in which `write` makes the reply of one answer.
    pub fn of(write: impl Fn(&Answer, &mut ReplyWriter<'_>) + Send + 'static) -> Self {
        Self::Custom(Box::new(move |answers, out| {
            if let Some(answer) = answers.next() {
                write(answer, out);
            }
        }))
    }

    /// Does the same for the answer to a `Get` whose key must not hold a collection.
    pub fn of_string(write: impl Fn(&Answer, &mut ReplyWriter<'_>) + Send + 'static) -> Self {
        Self::of(move |answer, out| match answer {
            Answer::Collection(_) => out.error(&WRONG_TYPE.0),
            _ => write(answer, out),
        })
    }

    /// Returns the shape in which `write` makes the reply of a value. Without a value it is nil.
    pub fn of_value(write: impl Fn(&[u8], &mut ReplyWriter<'_>) + Send + 'static) -> Self {
        Self::of_string(move |answer, out| match answer {
            Answer::Item(Some(item)) => write(&item.value, out),
            _ => out.null(),
        })
    }

    /// Writes the reply to `command`. Takes as many of `answers` as it needs, and panics if there
    /// are too few.
    pub fn write(&self, command: &str, answers: &mut Iter<'_, Answer>, out: &mut ReplyWriter<'_>) {
        let mut next = || answers.next().expect("each command has an answer");

        // A shape either writes its whole reply here, or picks the one answer that determines it.
        let answer = match self {
            Self::Encoded(bytes) => return out.bytes.extend_from_slice(bytes),
            Self::AllOk(count) => {
                (0..*count).map(|_| next()).find(is_failure).unwrap_or(&Answer::Done)
            }
            Self::Sum(count) => return out.integer((0..*count).map(|_| integer(next())).sum()),
            Self::Bulks(count) => {
                out.array(*count);
                for _ in 0..*count {
                    write_item(next(), out);
                }
                return;
            }
            Self::OldValue | Self::OldValueIfPresent => match next() {
                Answer::Nested(Some(answers)) => match (self, &answers[..]) {
                    // GETEX reads the key, and then sets its TTL. An absent key gives nil, even if
                    // the TTL is invalid.
                    (Self::OldValueIfPresent, [absent @ Answer::Item(None), _]) => absent,
                    _ => failure_or_first(answers),
                },
                answer => answer,
            },
            Self::Integer => match next() {
                Answer::Nested(Some(answers)) => failure_or_first(answers),
                answer => answer,
            },
            Self::Custom(write) => return write(answers, out),
            Self::Lcs(lcs) => {
                return match (next(), next()) {
                    (Answer::Collection(_), _) | (_, Answer::Collection(_)) => {
                        out.error("ERR The specified keys must contain string values")
                    }
                    (a, b) => lcs.write(value(a), value(b), out),
                };
            }
            _ => next(),
        };

        match (self, answer) {
            (Self::Copied, Answer::Failed(Failure::NoSuchKey)) => out.integer(0),
            (_, Answer::Failed(failure)) => out.error(&failed(command, *failure).0),
            (_, Answer::Collection(_)) => out.error(&WRONG_TYPE.0),
            (Self::Ok, Answer::NotStored { .. }) => out.null(),
            (Self::Ok | Self::AllOk(_), _) => out.ok(),
            (Self::Integer | Self::Copied, _) => out.integer(integer(answer)),
            (Self::Time { unit_ms }, _) => out.integer(time(answer, *unit_ms)),
            _ => write_item(answer, out),
        }
    }
}

fn is_failure(answer: &&Answer) -> bool {
    matches!(answer, Answer::Failed(_))
}

/// Returns the answer that stands for all steps of a conditional command.
fn failure_or_first(answers: &[Answer]) -> &Answer {
    answers.iter().find(is_failure).or(answers.first()).unwrap_or(&Answer::Done)
}

/// Returns the value of a key, or an empty one if the key doesn't exist.
pub fn value(answer: &Answer) -> &[u8] {
    match answer {
        Answer::Item(Some(item)) => &item.value,
        _ => &[],
    }
}

/// Returns the number in an answer. A SET counts as 1 if it has stored its value.
pub fn integer(answer: &Answer) -> i64 {
    match answer {
        Answer::Integer(number) => *number,
        Answer::Stored { .. } => 1,
        _ => 0,
    }
}

fn write_item(answer: &Answer, out: &mut ReplyWriter<'_>) {
    match answer {
        Answer::Item(Some(item)) => out.bulk(&item.value),
        Answer::Value(value) => out.value(value),
        _ => out.null(),
    }
}

/// Returns a time in units of `unit_ms`, rounded as in Redis: -1 for a key without a TTL, -2 if the
/// key doesn't exist.
fn time(answer: &Answer, unit_ms: u64) -> i64 {
    match answer {
        Answer::Ttl(Ttl::Ms(ms)) => {
            i64::try_from((ms + unit_ms / 2) / unit_ms).expect("expiry times fit into an i64")
        }
        Answer::Ttl(Ttl::Never) => -1,
        _ => -2,
    }
}

/// The error for a reply that doesn't match its request. That would be a bug, but without an answer
/// the client would wait forever.
pub const NO_VALID_REPLY: &str = "UNKNOWN the node lost the answer";

/// The error codes with which a reason may begin already.
const OWN_CODES: [&str; 4] = ["MOVED ", "CROSSSLOT ", "TRYAGAIN ", "READONLY "];

/// Writes the error of a request that failed as a whole. `UNKNOWN` isn't an error code of Redis, so
/// no client library repeats the command on its own. Any other reply becomes [`NO_VALID_REPLY`].
pub fn write_error(reply: &Reply, out: &mut ReplyWriter<'_>) {
    let Reply::Error(kind, reason) = reply else { return out.error(NO_VALID_REPLY) };
    if OWN_CODES.iter().any(|code| reason.starts_with(code)) {
        return out.error(reason);
    }

    let code = match kind {
        ErrorKind::NoLeader | ErrorKind::NotServing => "CLUSTERDOWN",
        ErrorKind::Unknown => "UNKNOWN",
        ErrorKind::OutOfMemory if reason.starts_with("OOM ") => return out.error(reason),
        ErrorKind::OutOfMemory => return out.error(OUT_OF_MEMORY),
        ErrorKind::NoAuth | ErrorKind::WrongPassword | ErrorKind::NoPermission => {
            return out.error(&kind.with_word(reason));
        }
        ErrorKind::DiskFull => "MISCONF",
        ErrorKind::Busy => "BUSY",
        ErrorKind::Invalid | ErrorKind::SessionExpired | ErrorKind::Refused => "ERR",
    };
    out.error(&format!("{code} {reason}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_times_are_rounded_as_in_redis() {
        let left = |ms, unit_ms| time(&Answer::Ttl(Ttl::Ms(ms)), unit_ms);
        assert_eq!(
            [left(1, 1000), left(499, 1000), left(500, 1000), left(1499, 1000)],
            [0, 0, 1, 1]
        );
        assert_eq!(left(1, 1), 1);
        assert_eq!(left(i64::MAX as u64, 1), i64::MAX);
        assert_eq!(time(&Answer::Ttl(Ttl::Never), 1), -1);
        assert_eq!(time(&Answer::Ttl(Ttl::Absent), 1), -2);
    }
}
