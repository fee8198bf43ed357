//! The patterns of Lua 5.1, matched by backtracking that counts its steps.
//!
//! As in Lua, a pattern ends at a zero byte, and a mistake in it is an error only once a match
//! gets that far.

use std::ops::Range;

use mlua::Value;

use super::call::{FunctionCall, MAX_DEPTH, Result, fail};

const MAX_CAPTURES: usize = 32;

#[derive(Clone, Copy)]
enum Capture {
    Position(usize),
    Open(usize),
    Closed(usize, usize),
}

pub struct Matcher<'a> {
    call: &'a FunctionCall<'a>,
    text: &'a [u8],
    captures: Vec<Capture>,
    depth: i64,
}

/// Returns the bytes before the first zero.
pub fn until_zero(bytes: &[u8]) -> &[u8] {
    &bytes[..memchr::memchr(0, bytes).unwrap_or(bytes.len())]
}

impl<'a> Matcher<'a> {
    pub fn new(call: &'a FunctionCall, text: &'a [u8]) -> Self {
        Self { call, text, captures: Vec::new(), depth: 0 }
    }

    /// Finds the first match from an offset on. If `anchored`, the pattern begins with `^`.
    pub fn find(
        &mut self,
        pattern: &[u8],
        from: usize,
        anchored: bool,
    ) -> Result<Option<Range<usize>>> {
        self.captures.clear();
        let last_start = if anchored { from } else { self.text.len() };
        for start in from..=last_start {
            if let Some(end) = self.walk(start, &pattern[anchored.into()..])? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// Returns a capture of the last match. Without captures, the first is the `whole` match.
    pub fn capture(&self, index: usize, whole: &Range<usize>) -> Result<Value> {
        match self.captures.get(index) {
            Some(&Capture::Position(at)) => Ok(Value::Number((at + 1) as f64)),
            Some(&Capture::Closed(start, end)) => self.call.new_string(&self.text[start..end]),
            Some(Capture::Open(_)) => fail("unfinished capture"),
            None if index == 0 => self.call.new_string(&self.text[whole.clone()]),
            None => fail("invalid capture index"),
        }
    }

    pub fn captures(&self, at_least: usize, whole: &Range<usize>) -> Result {
        (0..self.captures.len().max(at_least)).map(|index| self.capture(index, whole)).collect()
    }

    fn descend(&mut self, at: usize, pattern: &[u8]) -> Result<Option<usize>> {
        if self.depth == MAX_DEPTH {
            return fail("pattern too complex");
        }
        self.depth += 1;
        let end = self.walk(at, pattern);
        self.depth -= 1;
        end
    }

    /// Returns the end of a match that begins at `at`. Without one, the captures are unchanged.
    fn walk(&mut self, mut at: usize, mut pattern: &[u8]) -> Result<Option<usize>> {
        loop {
            self.call.spend(1)?;
            let text = &self.text[at..];

            // `length` is the number of bytes that the first item matches, if it matches.
            let (length, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok(text.is_empty().then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(Capture::Position(at), at, rest),
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest),
                [b')', rest @ ..] => return self.close(at, rest),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(text, *open, *close)?, rest),
                [b'%', b'b', ..] => return fail("unbalanced pattern"),
                [b'%', b'f', b'[', ..] => {
                    let (set, rest) = self.split_class(&pattern[2..])?;
                    let has = |byte: Option<&u8>| contains(set, *byte.unwrap_or(&0));
                    let is_frontier = !has(self.text[..at].last()) && has(text.first());
                    (is_frontier.then_some(0), rest)
                }
                [b'%', b'f', ..] => return fail("missing '[' after '%f' in pattern"),
                // This is a back-reference. The invalid `%0` wraps around to an index without a capture.
                [b'%', digit @ b'0'..=b'9', rest @ ..] => {
                    match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
                        Some(&Capture::Closed(start, end)) => {
                            // Comparing 32 bytes counts as one step of work.
                            self.call.spend((end - start) / 32)?;
                            (text.starts_with(&self.text[start..end]).then_some(end - start), rest)
                        }
                        Some(Capture::Position(_)) => (None, rest),
                        _ => return fail("invalid capture index"),
                    }
                }
                _ => match self.split_class(pattern)? {
                    (class, [kind @ (b'?' | b'*' | b'+' | b'-'), rest @ ..]) => {
                        return self.repeat(at, class, *kind, rest);
                    }
                    (class, rest) => (self.accepts(class, at)?.then_some(1), rest),
                },
            };

            let Some(length) = length else { return Ok(None) };
            at += length;
            pattern = rest;
        }
    }

    fn repeat(&mut self, at: usize, class: &[u8], kind: u8, rest: &[u8]) -> Result<Option<usize>> {
        let mut next = at;

        // `-` tries the shortest repetition first.
        if kind == b'-' {
            loop {
                let end = self.descend(next, rest)?;
                if end.is_some() || !self.accepts(class, next)? {
                    return Ok(end);
                }
                next += 1;
            }
        }

        // `?`, `*` and `+` take as much as they can, and backtrack from there.
        while (kind != b'?' || next == at) && self.accepts(class, next)? {
            next += 1;
        }
        let shortest = at + usize::from(kind == b'+');
        for next in (shortest..=next).rev() {
            if let Some(end) = self.descend(next, rest)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn open(&mut self, capture: Capture, at: usize, rest: &[u8]) -> Result<Option<usize>> {
        if self.captures.len() == MAX_CAPTURES {
            return fail("too many captures");
        }

        self.captures.push(capture);
        let end = self.descend(at, rest)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &[u8]) -> Result<Option<usize>> {
        for index in (0..self.captures.len()).rev() {
            let Capture::Open(start) = self.captures[index] else { continue };
            self.captures[index] = Capture::Closed(start, at);
            let end = self.descend(at, rest)?;
            if end.is_none() {
                self.captures[index] = Capture::Open(start);
            }
            return Ok(end);
        }
        fail("invalid pattern capture")
    }

    /// Returns the length of the balanced brackets with which the text begins.
    fn balanced(&self, text: &[u8], open: u8, close: u8) -> Result<Option<usize>> {
        let mut level = 1;
        for (index, &byte) in text.strip_prefix(&[open]).unwrap_or_default().iter().enumerate() {
            self.call.spend(1)?;
            if byte == close {
                level -= 1;
            } else if byte == open {
                level += 1;
            }
            if level == 0 {
                return Ok(Some(index + 2));
            }
        }
        Ok(None)
    }

    fn accepts(&self, class: &[u8], at: usize) -> Result<bool> {
        self.call.spend(1 + class.len() / 8)?;
        Ok(self.text.get(at).is_some_and(|&byte| contains(class, byte)))
    }

    /// Splits a pattern after its first class, such as `x`, `%d` or `[^a-z]`.
    fn split_class<'p>(&self, pattern: &'p [u8]) -> Result<(&'p [u8], &'p [u8])> {
        let mut end = match pattern {
            [b'%'] => return fail("malformed pattern (ends with '%')"),
            [b'%', ..] => return Ok(pattern.split_at(2)),
            [b'[', b'^', ..] => 2,
            [b'[', ..] => 1,
            _ => return Ok(pattern.split_at(1)),
        };

        while let Some(&byte) = pattern.get(end) {
            self.call.spend(1)?;
            end += 1 + usize::from(byte == b'%');
            if pattern.get(end) == Some(&b']') {
                return Ok(pattern.split_at(end + 1));
            }
        }
        fail("malformed pattern (missing ']')")
    }
}

fn contains(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => named_class_contains(*letter, byte),
        [b'[', b'^', set @ ..] => !set_contains(set, byte),
        [b'[', set @ ..] => set_contains(set, byte),
        _ => class == [byte],
    }
}

/// Whether a set, which is given with its closing bracket, contains the byte.
fn set_contains(mut set: &[u8], byte: u8) -> bool {
    loop {
        let (found, length) = match *set {
            [] | [_] => return false,
            [b'%', letter, ..] => (named_class_contains(letter, byte), 2),
            [low, b'-', high, _, ..] => ((low..=high).contains(&byte), 3),
            [single, ..] => (single == byte, 1),
        };
        if found {
            return true;
        }
        set = &set[length..];
    }
}

fn named_class_contains(letter: u8, byte: u8) -> bool {
    let found = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    found == letter.is_ascii_lowercase()
}
