//! Makes the reply of a script from the answers to the commands that replace it.

use crate::protocol::resp::format::{integer, time, write_item};
use crate::protocol::resp::write::Writer;
use crate::request::Answer;
use crate::request::syntax::{CommandError, failed};

/// The rule that makes the reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReplyRule {
    /// Each command is a `When`. The first one whose tests passed determines the reply. If there is
    /// none, it is this value.
    First(Vec<Part>, Returns),
    /// Each of this many commands is a `When`. The reply is the number of those whose tests passed.
    Count(usize),
    /// An increment, whose result is the reply, and a `When` that sets the TTL of a new window.
    Window(Call, Part),
    /// A `Chain` that counts and ends with TTL. The reply is the count and the remaining time.
    Hits {
        /// The position of the command that counts.
        counted: usize,
        /// The calls in the script that the commands stand for.
        calls: Vec<Call>,
    },
    /// The reply is a value and its remaining time.
    ValueAndTime,
}

/// The value that a script returns if the tests of a `When` passed, and the call that can fail
/// then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) returns: Returns,
    pub(super) call: Call,
}

/// A call in a script: the command's name, and the number of calls before it in the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Call(pub(super) &'static str, pub(super) usize);

/// The value that a script returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Returns {
    /// `+OK`.
    Ok,
    /// Nil.
    Null,
    /// This number.
    Number(i64),
    /// The integer that the command returned.
    CommandResult,
    /// 1 if SET stored the value, else 0.
    Stored,
    /// The remaining time in milliseconds, or 0 for a key without a TTL.
    Milliseconds,
    /// The remaining time in seconds, as TTL returns it.
    Seconds,
    /// An error that the script itself returns.
    Error(&'static str),
    /// The error of a call with an invalid argument.
    Refused(CommandError),
}

/// Writes the reply of a script.
pub(super) struct ScriptWriter<'a, 'b> {
    pub(super) digest: &'a str,
    pub(super) call_lines: &'a [usize],
    pub(super) out: &'a mut Writer<'b>,
}

impl ScriptWriter<'_, '_> {
    pub(super) fn write(&mut self, reply: &ReplyRule, answers: &[&Answer]) {
        match reply {
            ReplyRule::First(parts, or) => self.write_first(parts, or, answers),
            ReplyRule::Count(_) => {
                let held = answers.iter().filter(|answer| nested_answers(answer).is_some()).count();
                self.out.integer(held as i64);
            }
            ReplyRule::Window(call, part) => self.write_window(*call, part, answers),
            ReplyRule::Hits { counted, calls } => {
                let parts = nested_answers(answers[0]).unwrap_or_default();
                if !self.write_failure(calls.iter().copied().zip(parts)) {
                    self.out.array(2);
                    self.write_lua_number(parts.get(*counted).map_or(0, integer));
                    self.write_lua_number(parts.last().map_or(0, |answer| time(answer, 1)));
                }
            }
            ReplyRule::ValueAndTime => {
                self.out.array(2);
                write_item(answers[0], self.out);
                self.write_lua_number(time(answers[1], 1));
            }
        }
    }

    fn write_first(&mut self, parts: &[Part], or: &Returns, answers: &[&Answer]) {
        let held = parts
            .iter()
            .zip(answers)
            .find_map(|(part, answer)| Some((part, nested_answers(answer)?)));
        match held {
            Some((part, nested_answers)) => {
                if !self.write_failure(nested_answers.iter().map(|answer| (part.call, answer))) {
                    self.write_value(&part.returns, part.call, nested_answers.first());
                }
            }
            None => self.write_value(or, Call("", 0), None),
        }
    }

    fn write_window(&mut self, call: Call, part: &Part, answers: &[&Answer]) {
        let expired = nested_answers(answers[1]).unwrap_or_default();
        let is_begun = nested_answers(answers[1]).is_some();
        let calls = expired.iter().map(|answer| (part.call, answer));
        if self.write_failure([(call, answers[0])].into_iter().chain(calls)) {
            return;
        }
        match &part.returns {
            Returns::Refused(error) if is_begun => self.write_call_error(&error.0, part.call),
            _ => self.write_lua_number(integer(answers[0])),
        }
    }

    fn write_value(&mut self, returns: &Returns, call: Call, answer: Option<&Answer>) {
        let answer = answer.unwrap_or(&Answer::Done);
        match returns {
            Returns::Ok => self.out.ok(),
            Returns::Null => self.out.null(),
            Returns::Number(number) => self.out.integer(*number),
            Returns::CommandResult => self.write_lua_number(integer(answer)),
            Returns::Stored => self.out.integer(matches!(answer, Answer::Stored { .. }).into()),
            Returns::Milliseconds => self.write_lua_number(time(answer, 1).max(0)),
            Returns::Seconds => self.write_lua_number(time(answer, 1000)),
            Returns::Error(text) => self.out.error(text),
            Returns::Refused(error) => self.write_call_error(&error.0, call),
        }
    }

    /// Writes a number as Lua returns it. Its numbers are 64-bit floats, so integers above 2^53 are
    /// rounded. If that exceeds the range of integers, the result is the smallest one, as in Redis.
    fn write_lua_number(&mut self, number: i64) {
        let rounded = i128::from(number) as f64 as i128;
        self.out.integer(i64::try_from(rounded).unwrap_or(i64::MIN));
    }

    /// If one of these calls has failed, writes its error and returns true.
    fn write_failure<'a>(&mut self, calls: impl IntoIterator<Item = (Call, &'a Answer)>) -> bool {
        for (call, answer) in calls {
            if let Answer::Failed(failure) = answer {
                self.write_call_error(&failed(call.0, *failure).0, call);
                return true;
            }
        }
        false
    }

    /// Writes the error of a call, with the script's digest and the line, as in Redis.
    fn write_call_error(&mut self, text: &str, Call(_, i): Call) {
        let (digest, line) = (self.digest, self.call_lines.get(i).unwrap_or(&1));
        self.out.error(&format!("{text} script: {digest}, on @user_script:{line}."));
    }
}

/// Returns the answers within a `When`, or `None` if its tests failed.
fn nested_answers(answer: &Answer) -> Option<&[Answer]> {
    match answer {
        Answer::Nested(Some(answers)) => Some(answers),
        _ => None,
    }
}
