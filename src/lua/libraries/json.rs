//! The library `cjson`.
//!
//! A standard codec wouldn't do: strings are any bytes, numbers are those of C, and scripts see
//! the texts of errors.

#![expect(unsafe_code, reason = "numbers are read by `strtod`, as in Redis")]

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Table, Value};

use super::call::{
    Buffer, FunctionCall, LibraryContext, MAX_DEPTH, Result, VALUE_STEPS, as_number, bad_argument,
    fail, type_name,
};

/// The values of the settings, by the indexes below. A switch holds the index of its keyword.
pub type Settings = [i64; 10];
pub const DEFAULTS: Settings = [0, 2, 10, MAX_DEPTH, MAX_DEPTH, 14, 1, 0, 1, 0];

const SPARSE_AS_OBJECT: usize = 0;
const SPARSE_RATIO: usize = 1;
const SPARSE_SAFE_LENGTH: usize = 2;
const ENCODE_DEPTH: usize = 3;
const DECODE_DEPTH: usize = 4;
const PRECISION: usize = 5;
const KEEP_BUFFER: usize = 6;
const ENCODE_INVALID: usize = 7;
const DECODE_INVALID: usize = 8;
const MARK_ARRAYS: usize = 9;

/// The values that a setting can have.
enum Choice {
    Switch(&'static [&'static str]),
    Between(i32, i32),
}

const FLAG: Choice = Choice::Switch(&["off", "on"]);
const COUNT: Choice = Choice::Between(0, i32::MAX);

/// The functions that change settings, with the first setting and a choice for each argument.
const SETTERS: [(&str, usize, &[Choice]); 8] = [
    ("encode_sparse_array", SPARSE_AS_OBJECT, &[FLAG, COUNT, COUNT]),
    ("encode_max_depth", ENCODE_DEPTH, &[Choice::Between(1, i32::MAX)]),
    ("decode_max_depth", DECODE_DEPTH, &[Choice::Between(1, i32::MAX)]),
    ("encode_number_precision", PRECISION, &[Choice::Between(1, 14)]),
    ("encode_keep_buffer", KEEP_BUFFER, &[FLAG]),
    ("encode_invalid_numbers", ENCODE_INVALID, &[Choice::Switch(&["off", "on", "null"])]),
    ("decode_invalid_numbers", DECODE_INVALID, &[FLAG]),
    ("decode_array_with_array_mt", MARK_ARRAYS, &[FLAG]),
];

/// The field of a metatable that makes even an empty table an array.
const ARRAY_MARK: &str = "__is_cjson_array";
/// The bytes that have a short escape, and in the same order their letters.
const ESCAPED: &[u8] = b"\"\\/\x08\x0c\n\r\t";
const LETTERS: &[u8] = b"\"\\/bfnrt";

pub fn library(
    lua: &Lua,
    context: &Rc<LibraryContext>,
    settings: &Rc<Cell<Settings>>,
) -> mlua::Result<Table> {
    let table = context.library(lua, &[("new", new)])?;
    for (name, codec) in
        [("encode", encode as fn(&FunctionCall, Settings) -> _), ("decode", decode)]
    {
        let settings = settings.clone();
        let body = move |call: &mut FunctionCall| match call.arguments.len() {
            1 => call.results(codec(call, settings.get())?),
            _ => bad_argument(1, "expected 1 argument"),
        };
        table.set(name, context.function(lua, body)?)?;
    }

    for (name, first, choices) in SETTERS {
        let all = settings.clone();
        let body =
            move |call: &mut FunctionCall| set(call, &all.as_array_of_cells()[first..], choices);
        table.set(name, context.function(lua, body)?)?;
    }

    table.set("null", Value::NULL)?;
    table.set("_NAME", "cjson")?;
    table.set("_VERSION", "2.1.0")?;
    Ok(table)
}

fn new(call: &mut FunctionCall) -> Result {
    call.results(library(call.lua, call.context, &Rc::new(Cell::new(DEFAULTS)))?)
}

/// Changes the settings whose argument isn't nil, and returns all of them.
fn set(call: &FunctionCall, settings: &[Cell<i64>], choices: &[Choice]) -> Result {
    if call.arguments.len() > choices.len() {
        return bad_argument(choices.len() + 1, "found too many arguments");
    }

    let mut results = MultiValue::new();
    for (number, (setting, choice)) in (1..).zip(settings.iter().zip(choices)) {
        let value: i64 = match (choice, call.get(number)) {
            (_, Value::Nil) => setting.get(),
            (Choice::Switch(_), &Value::Boolean(flag)) => flag.into(),
            (Choice::Switch(words), _) => {
                let word = call.string(number)?.to_string_lossy();
                match words.iter().position(|known| *known == word) {
                    Some(index) => index as i64,
                    None => return bad_argument(number, format!("invalid option '{word}'")),
                }
            }
            (&Choice::Between(low, high), _) => match call.number(number)? as i32 {
                value if (low..=high).contains(&value) => value.into(),
                _ => return bad_argument(1, format!("expected integer between {low} and {high}")),
            },
        };
        setting.set(value);

        results.push_back(match (choice, setting.get()) {
            (Choice::Switch(_), flag @ (0 | 1)) => Value::Boolean(flag == 1),
            (Choice::Switch(words), index) => call.new_string(words[index as usize].as_bytes())?,
            (_, value) => Value::Number(value as f64),
        });
    }
    Ok(results)
}

fn encode(call: &FunctionCall, settings: Settings) -> Result<Value> {
    let mut writer = JsonWriter { out: call.buffer(), settings };
    writer.value(call.get(1), 0)?;
    writer.out.finish()
}

fn refuse(kind: &str, reason: &str) -> Result<()> {
    fail(format!("Cannot serialise {kind}: {reason}"))
}

struct JsonWriter<'a> {
    out: Buffer<'a>,
    settings: Settings,
}

impl JsonWriter<'_> {
    fn value(&mut self, value: &Value, depth: i64) -> Result<()> {
        self.out.call.spend(VALUE_STEPS)?;
        match (value, as_number(value)) {
            (_, Some(number)) => self.number(number),
            (Value::String(text), _) => self.string(&text.as_bytes()),
            (Value::Table(table), _) => self.table(table, depth + 1),
            (&Value::Boolean(flag), _) => self.out.put(if flag { b"true" } else { b"false" }),
            _ if value.is_nil() || value.is_null() => self.out.put(b"null"),
            _ => refuse(type_name(value), "type not supported"),
        }
    }

    fn number(&mut self, number: f64) -> Result<()> {
        if !number.is_finite() {
            // The values of the setting are "off", "on" and "null".
            match self.settings[ENCODE_INVALID] {
                0 => return refuse("number", "must not be NaN or Inf"),
                2 => return self.out.put(b"null"),
                _ if number.is_nan() => return self.out.put(b"nan"),
                _ => {}
            }
        }

        // A short integer needs no call into Lua. Comparing the bits excludes -0.
        let whole = number as u64;
        let digits = self.settings[PRECISION] as u32;
        if (whole as f64).to_bits() == number.to_bits() && whole < 10_u64.pow(digits) {
            return self.out.put(whole.to_string().as_bytes());
        }

        let text = self.out.call.context.format.call((format!("%.{digits}g"), number))?;
        self.out.put_text(&text).map(drop)
    }

    fn string(&mut self, mut text: &[u8]) -> Result<()> {
        self.out.put(b"\"")?;
        while let Some(at) =
            text.iter().position(|byte| matches!(byte, ..32 | b'"' | b'/' | b'\\' | 127))
        {
            self.out.put(&text[..at])?;
            match ESCAPED.iter().position(|&byte| byte == text[at]) {
                Some(index) => self.out.put(&[b'\\', LETTERS[index]])?,
                None => self.out.put(format!("\\u{:04x}", text[at]).as_bytes())?,
            }
            text = &text[at + 1..];
        }
        self.out.put(text)?;
        self.out.put(b"\"")
    }

    fn table(&mut self, table: &Table, depth: i64) -> Result<()> {
        if depth > self.settings[ENCODE_DEPTH].min(MAX_DEPTH) {
            return fail(format!("Cannot serialise, excessive nesting ({depth})"));
        }

        if table.metatable().map_or(Ok(false), |metatable| metatable.raw_get(ARRAY_MARK))? {
            return self.array(table, table.raw_len() as i64, depth);
        }
        let (count, Some(length @ 1..)) = self.out.call.shape(table)? else {
            return self.object(table, depth);
        };

        // All keys are positive integers, so this is an array unless it has too many holes.
        let ratio = self.settings[SPARSE_RATIO];
        if ratio == 0 || length <= self.settings[SPARSE_SAFE_LENGTH].max(count * ratio) {
            self.array(table, length, depth)
        } else if self.settings[SPARSE_AS_OBJECT] == 1 {
            self.object(table, depth)
        } else {
            refuse("table", "excessively sparse array")
        }
    }

    fn array(&mut self, table: &Table, length: i64, depth: i64) -> Result<()> {
        for index in 1..=length {
            self.out.put(if index == 1 { b"[" } else { b"," })?;
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.out.put(if length == 0 { b"[]" } else { b"]" })
    }

    fn object(&mut self, table: &Table, depth: i64) -> Result<()> {
        let mut is_empty = true;
        self.out.call.each(table, |key, value| {
            self.out.put(if is_empty { b"{" } else { b"," })?;
            is_empty = false;
            self.key(&key)?;
            self.value(&value, depth)
        })?;
        self.out.put(if is_empty { b"{}" } else { b"}" })
    }

    fn key(&mut self, key: &Value) -> Result<()> {
        if let Value::String(text) = key {
            self.string(&text.as_bytes())?;
            self.out.put(b":")
        } else if let Some(number) = as_number(key) {
            self.out.put(b"\"")?;
            self.number(number)?;
            self.out.put(b"\":")
        } else {
            refuse(type_name(key), "table key must be a number or string")
        }
    }
}

fn decode(call: &FunctionCall, settings: Settings) -> Result<Value> {
    let text = call.string(1)?.as_bytes_with_nul();
    if text.len() > 2 && text[..2].contains(&0) {
        return fail("JSON parser does not support UTF-16 or UTF-32");
    }

    let mut mark = None;
    if settings[MARK_ARRAYS] == 1 {
        mark = Some(call.lua.create_table_from([(ARRAY_MARK, true)])?);
    }

    let mut reader = JsonReader { call, settings, mark, text: &text, start: 0, at: 0 };
    let token = reader.token()?;
    let value = reader.value(token, 0)?;
    reader.sign(0, "the end")?;
    Ok(value)
}

enum Token {
    /// A bracket, a colon, a comma, or 0 for the end.
    Sign(u8),
    Scalar(Value),
    Invalid(&'static str),
}

struct JsonReader<'a> {
    call: &'a FunctionCall<'a>,
    settings: Settings,
    /// The metatable of arrays, if they get one.
    mark: Option<Table>,
    /// The input with a zero at its end.
    text: &'a [u8],
    /// The offset of the last token.
    start: usize,
    /// The offset after the last token, or that of its mistake.
    at: usize,
}

impl JsonReader<'_> {
    /// Reads the value that begins with `token`, inside `depth` arrays and objects.
    fn value(&mut self, token: Token, depth: i64) -> Result<Value> {
        let (close, expected) = match token {
            Token::Scalar(value) => return Ok(value),
            Token::Sign(b'[') => (b']', "comma or array end"),
            Token::Sign(b'{') => (b'}', "comma or object end"),
            _ => return self.unexpected(&token, "value"),
        };
        if depth >= self.settings[DECODE_DEPTH].min(MAX_DEPTH) {
            let place = format!("({}) at character {}", depth + 1, self.at);
            return fail(format!("Found too many nested data structures {place}"));
        }

        let is_array = close == b']';
        let table = self.call.lua.create_table()?;
        if is_array && self.mark.is_some() {
            table.set_metatable(self.mark.clone())?;
        }

        for index in 1.. {
            let token = match self.token()? {
                Token::Sign(sign) if sign == close => break,
                token if index == 1 => token,
                Token::Sign(b',') => self.token()?,
                token => return self.unexpected(&token, expected),
            };
            let (key, token) = match token {
                _ if is_array => (Value::Integer(index), token),
                Token::Scalar(key @ Value::String(_)) => {
                    self.sign(b':', "colon")?;
                    (key, self.token()?)
                }
                _ => return self.unexpected(&token, "object key string"),
            };
            table.raw_set(key, self.value(token, depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn sign(&mut self, wanted: u8, name: &str) -> Result<()> {
        match self.token()? {
            Token::Sign(sign) if sign == wanted => Ok(()),
            token => self.unexpected(&token, name),
        }
    }

    fn unexpected<T>(&self, token: &Token, expected: &str) -> Result<T> {
        let found = match token {
            Token::Sign(b'{') => "T_OBJ_BEGIN",
            Token::Sign(b'}') => "T_OBJ_END",
            Token::Sign(b'[') => "T_ARR_BEGIN",
            Token::Sign(b']') => "T_ARR_END",
            Token::Sign(b':') => "T_COLON",
            Token::Sign(b',') => "T_COMMA",
            Token::Sign(_) => "T_END",
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::Invalid(reason) => reason,
        };
        let at = if matches!(token, Token::Invalid(_)) { self.at } else { self.start };
        fail(format!("Expected {expected} but found {found} at character {}", at + 1))
    }

    fn token(&mut self) -> Result<Token> {
        while matches!(self.text[self.at], b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.call.spend(VALUE_STEPS + (self.at - self.start) / 16)?;
        self.start = self.at;

        let rest = &self.text[self.at..];
        let (token, length) = match rest[0] {
            0 => (Token::Sign(0), 0),
            sign @ (b'{' | b'}' | b'[' | b']' | b':' | b',') => (Token::Sign(sign), 1),
            b'"' => return self.string(),
            _ if rest.starts_with(b"true") => (Token::Scalar(Value::Boolean(true)), 4),
            _ if rest.starts_with(b"false") => (Token::Scalar(Value::Boolean(false)), 5),
            _ if rest.starts_with(b"null") => (Token::Scalar(Value::NULL), 4),
            _ => number(rest, self.settings[DECODE_INVALID] == 1),
        };
        self.at += length;
        Ok(token)
    }

    fn string(&mut self) -> Result<Token> {
        let mut out = self.call.buffer();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let (plain, rest) = rest.split_at(memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(0));
            out.put(plain)?;
            self.at += plain.len();

            let (character, length) = match rest {
                [b'"', ..] => break,
                [b'\\', b'u', ..] => match unicode_escape(rest) {
                    // Each UTF-16 unit takes the six bytes of `\uXXXX`.
                    Some(character) => (character, 6 * character.len_utf16()),
                    None => return Ok(Token::Invalid("invalid unicode escape code")),
                },
                [b'\\', letter, ..] => match LETTERS.iter().position(|known| known == letter) {
                    Some(index) => (ESCAPED[index].into(), 2),
                    None => return Ok(Token::Invalid("invalid escape code")),
                },
                _ => return Ok(Token::Invalid("unexpected end of string")),
            };
            out.put(character.encode_utf8(&mut [0; 4]).as_bytes())?;
            self.at += length;
        }

        self.at += 1;
        out.finish().map(Token::Scalar)
    }
}

/// Reads the escape such as `\u00e9`, or the pair of them, with which the text begins.
fn unicode_escape(text: &[u8]) -> Option<char> {
    let units = text.as_chunks::<6>().0.iter().map_while(|escape| {
        let mut digits =
            escape.strip_prefix(b"\\u")?.iter().map(|&byte| char::from(byte).to_digit(16));
        digits.try_fold(0, |unit, digit| Some(unit * 16 + digit? as u16))
    });
    char::decode_utf16(units).next()?.ok()
}

/// Reads a number and its length. If `lenient`, it also takes `+1`, `01`, `0x1`, `inf` and `nan`.
fn number(text: &[u8], lenient: bool) -> (Token, usize) {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    let begins =
        |word: &[u8]| unsigned.get(..3).is_some_and(|start| start.eq_ignore_ascii_case(word));
    let is_irregular = matches!(unsigned, [b'+', ..] | [b'0', b'x' | b'X' | b'0'..=b'9', ..])
        || begins(b"inf")
        || begins(b"nan");
    if !(matches!(text[0], b'-' | b'0'..=b'9') || (is_irregular && lenient)) {
        return (Token::Invalid("invalid token"), 0);
    }

    assert_eq!(text.last(), Some(&0));
    let mut end = std::ptr::null_mut();
    // SAFETY: The text ends with a zero.
    let number = unsafe { crate::os::strtod(text.as_ptr().cast(), &raw mut end) };
    match end.addr() - text.as_ptr().addr() {
        length @ 1.. if lenient || !is_irregular => (Token::Scalar(Value::Number(number)), length),
        _ => (Token::Invalid("invalid number"), 0),
    }
}
