//! Plans the commands that need only a part of a value, or only its type, length or version.

use super::plan::{Invocation, PlanResult, execute};
use super::reply::shape::{self, ReplyShape};
use super::reply::writer::ReplyWriter;
use crate::request::syntax::{WRONG_TYPE, failed};
use crate::request::{Answer, Command, Key};

/// The first and the last position of a part, as GETRANGE takes them.
#[derive(Clone, Copy)]
pub struct ByteRange {
    pub from: i64,
    pub to: i64,
}

/// The part of a key that a command has read.
pub struct Peeked<'a> {
    /// The answer that `Get` would give, except for the bytes of a string.
    pub answer: &'a Answer,
    /// The wanted part of a string.
    pub bytes: &'a [u8],
    /// The length of the whole string.
    pub length: usize,
}

impl ByteRange {
    /// The part without any byte.
    pub const NONE: Self = Self { from: 1, to: 0 };

    /// The command that reads this part.
    pub fn read(self, key: Key) -> Command {
        Command::Peek { key, from: self.from, to: self.to }
    }
}

impl<'a> Peeked<'a> {
    /// Finds the part in the answer to [`ByteRange::read`]. A failure has no bytes.
    pub fn of(answer: &'a Answer) -> Self {
        if let Answer::Nested(Some(answers)) = answer
            && let [answer, Answer::Integer(length)] = &answers[..]
        {
            return Self { answer, bytes: shape::value(answer), length: *length as usize };
        }
        Self { answer, bytes: &[], length: 0 }
    }
}

/// Reads a part of the key in argument `i`. `write` makes the reply.
pub fn peek(
    call: &Invocation<'_>,
    i: usize,
    part: ByteRange,
    write: impl Fn(Peeked<'_>, &mut ReplyWriter<'_>) + Send + 'static,
) -> PlanResult {
    let name = call.spec.declaration.name;
    let shape = ReplyShape::of(move |answer, out| match Peeked::of(answer) {
        Peeked { answer: Answer::Failed(failure), .. } => out.error(&failed(name, *failure).0),
        peeked => write(peeked, out),
    });
    execute(part.read(call.key(i)), shape)
}

/// Does the same for a key that must not hold a collection.
pub fn peek_string(
    call: &Invocation<'_>,
    part: ByteRange,
    write: fn(Peeked<'_>, &mut ReplyWriter<'_>),
) -> PlanResult {
    peek(call, 1, part, move |peeked, out| match peeked.answer {
        Answer::Collection(_) => out.error(&WRONG_TYPE.0),
        _ => write(peeked, out),
    })
}

#[cfg(test)]
mod tests {
    use crate::request::command::offsets_between;

    #[test]
    fn ranges_are_those_of_redis() {
        let table: &[(i64, i64, &str)] = &[
            (0, 3, "This"),
            (-3, -1, "ing"),
            (0, -1, "This is a string"),
            (10, 100, "string"),
            (5, 3, ""),
            (100, 200, ""),
            (-100, -90, "T"),
            (-90, -100, ""),
            (-100, 0, "T"),
            (0, 0, "T"),
            (i64::MIN, i64::MAX, "This is a string"),
            (i64::MIN, i64::MIN, "T"),
        ];
        let part = |whole: &'static [u8], from, to| &whole[offsets_between(from, to, whole.len())];
        for (from, to, expected) in table {
            assert_eq!(part(b"This is a string", *from, *to), expected.as_bytes(), "{from} {to}");
        }
        assert_eq!(part(b"", 0, -1), b"");
    }
}
