//! Makes the reply of a script from the answers to the commands that replace it.

use crate::commands::reply::shape::{integer, time, write_item};
use crate::commands::reply::writer::ReplyWriter;
use crate::request::syntax::{CommandError, WRONG_TYPE, failed};
use crate::request::{Answer, Failure};

/// The rule that makes the reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplyRule {
    /// Each command is a `When`. The first one whose tests passed determines the reply. If there is
    /// none, it is this value.
    First(Vec<Branch>, Returns),
    /// Each command is a `When`. The reply is the number of those whose tests passed.
    Count,
    /// An increment, whose result is the reply, and a `When` that sets the TTL of a new window.
    Window(CallSite, Branch),
    /// A `Chain` that counts and ends with TTL. The reply is the count and the remaining time.
    Hits {
        /// The position of the command that counts.
        counted: usize,
        /// The calls in the script that the commands stand for.
        calls: Vec<CallSite>,
    },
    /// The reply is a value and its remaining time.
    ValueAndTime,
}

/// The value that a script returns if the tests of a `When` passed, and the call that can fail
/// then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Branch {
    pub returns: Returns,
    pub call: CallSite,
    /// The error of the call, if it has an invalid argument.
    pub refusal: Option<CommandError>,
}

/// A call in a script: the command's name, and the number of calls before it in the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallSite(pub &'static str, pub usize);

/// The value that a script returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Returns {
    /// `+OK`.
    Ok,
    /// Nil.
    Null,
    /// This number.
    Number(i64),
    /// The integer that the command returned. For SET, it is 1 if the value was stored, else 0.
    CommandResult,
    /// The remaining time in milliseconds, or 0 for a key without a TTL.
    Milliseconds,
    /// The remaining time in seconds, as TTL returns it.
    Seconds,
    /// An error that the script itself returns.
    Error(&'static str),
}

/// An error that ends a script, and the call that has caused it.
type CallError = (CommandError, CallSite);

impl ReplyRule {
    /// Writes the reply of a script. If one of its calls has failed, nothing is written.
    pub fn write(&self, answers: &[&Answer], out: &mut ReplyWriter<'_>) -> Result<(), CallError> {
        const IN_MILLISECONDS: u64 = 1;

        // A key of another type is reported as the failure of a GET that is the script's first call.
        let is_wrong_type = |answer: &&Answer| {
            matches!(answer, Answer::Collection(_) | Answer::Failed(Failure::WrongType))
        };
        if answers.iter().any(is_wrong_type) {
            return Err((WRONG_TYPE, CallSite("get", 0)));
        }

        match self {
            // The first command whose tests passed has nested answers, and gives the reply.
            Self::First(parts, fallback) => {
                let mut parts = parts.iter().zip(answers);
                match parts.find_map(|(part, answer)| Some((part, nested_answers(answer)?))) {
                    Some((part, answers)) => {
                        part.check(answers)?;
                        part.returns.write(answers.first().unwrap_or(&Answer::Done), out);
                    }
                    None => fallback.write(&Answer::Done, out),
                }
            }
            Self::Count => {
                let passed =
                    answers.iter().filter(|answer| nested_answers(answer).is_some()).count();
                out.integer(passed as i64);
            }
            // The answers are those of an increment, and of setting the TTL of a new window.
            Self::Window(call, part) => {
                check_call(*call, answers[0])?;
                if let Some(nested) = nested_answers(answers[1]) {
                    part.check(nested)?;
                }
                out.integer(lua_number(integer(answers[0])));
            }
            Self::Hits { counted, calls } => {
                let parts = nested_answers(answers[0]).unwrap_or_default();
                for (call, answer) in calls.iter().zip(parts) {
                    check_call(*call, answer)?;
                }
                out.array(2);
                out.integer(lua_number(parts.get(*counted).map_or(0, integer)));
                out.integer(lua_number(parts.last().map_or(0, |ttl| time(ttl, IN_MILLISECONDS))));
            }
            Self::ValueAndTime => {
                out.array(2);
                write_item(answers[0], out);
                out.integer(lua_number(time(answers[1], IN_MILLISECONDS)));
            }
        }
        Ok(())
    }
}

impl Branch {
    /// Checks the arguments and the answers of a part whose tests have passed.
    fn check(&self, answers: &[Answer]) -> Result<(), CallError> {
        match &self.refusal {
            Some(error) => Err((error.clone(), self.call)),
            None => answers.iter().try_for_each(|answer| check_call(self.call, answer)),
        }
    }
}

impl Returns {
    fn write(&self, answer: &Answer, out: &mut ReplyWriter<'_>) {
        match self {
            Self::Ok => out.ok(),
            Self::Null => out.null(),
            Self::Number(number) => out.integer(*number),
            Self::CommandResult => out.integer(lua_number(integer(answer))),
            Self::Milliseconds => out.integer(lua_number(time(answer, 1).max(0))),
            Self::Seconds => out.integer(lua_number(time(answer, 1000))),
            Self::Error(text) => out.error(text),
        }
    }
}

/// Returns a number as Lua does. Its numbers are 64-bit floats, so integers above 2^53 are rounded.
/// If that exceeds the range of integers, the result is the smallest one, as in Redis.
fn lua_number(number: i64) -> i64 {
    i64::try_from(number as f64 as i128).unwrap_or(i64::MIN)
}

fn check_call(call: CallSite, answer: &Answer) -> Result<(), CallError> {
    let Answer::Failed(failure) = answer else { return Ok(()) };
    let CallSite(name, _) = call;
    Err((failed(name, *failure), call))
}

/// Returns the answers within a `When`, or `None` if its tests failed.
fn nested_answers(answer: &Answer) -> Option<&[Answer]> {
    match answer {
        Answer::Nested(Some(answers)) => Some(answers),
        _ => None,
    }
}
