//! Gives `string.format` and `tonumber` the integers that they have on Linux on x86-64.
//!
//! Lua converts through C's `long`, so on Windows `string.format('%d', 2^40)` would be wrong. C leaves
//! a number out of range to the CPU, so on arm64 `string.format('%x', -1)` would be 0. A flag for
//! the C compiler can't be set for every way to install this crate. So the integers are converted
//! here, as Linux on x86-64 does it, and Lua's own functions do the rest and raise the errors.

use std::rc::Rc;

use mlua::{Function, Lua, Table, Value};

use super::call::{FunctionCall, LibraryContext, Result};
use super::stack::with_rewritten_arguments;

/// Whether C's `long` has only 32 bits.
const HAS_NARROW_LONG: bool = size_of::<std::ffi::c_long>() < size_of::<i64>();

/// Whether Lua's own `string.format` converts some numbers differently on this platform.
const FORMATS_DIFFERENTLY: bool = HAS_NARROW_LONG || !cfg!(target_arch = "x86_64");

/// The flags of a conversion. Lua allows as many in a row as there are different ones.
const FLAGS: &[u8] = b"-+ #0";

/// The lowest number that doesn't fit into an `i64`.
const SIGNED_END: f64 = (1_u64 << 63) as f64;

/// Wraps only the functions that differ on this platform, because a wrapper makes each call slower.
pub fn install(lua: &Lua, context: &Rc<LibraryContext>) -> mlua::Result<()> {
    if FORMATS_DIFFERENTLY {
        wrap_format(lua, context)?;
    }
    if HAS_NARROW_LONG {
        wrap_tonumber(lua, context)?;
    }
    Ok(())
}

fn wrap_format(lua: &Lua, context: &Rc<LibraryContext>) -> mlua::Result<()> {
    let rewrite = context.function(lua, format_integers)?;
    wrap(lua, &lua.globals().raw_get("string")?, "format", &rewrite)
}

fn wrap_tonumber(lua: &Lua, context: &Rc<LibraryContext>) -> mlua::Result<()> {
    let rewrite = context.function(lua, parse_integer)?;
    wrap(lua, &lua.globals(), "tonumber", &rewrite)
}

/// Makes a function of a library pass its arguments through `rewrite` first.
fn wrap(lua: &Lua, library: &Table, name: &str, rewrite: &Function) -> mlua::Result<()> {
    let inner = library.raw_get(name)?;
    library.raw_set(name, with_rewritten_arguments(lua, &inner, rewrite)?)
}

/// One conversion in a format, such as `%-8.3x`.
struct Conversion<'a> {
    flags: &'a [u8],
    width: usize,
    precision: Option<usize>,
    letter: u8,
}

impl<'a> Conversion<'a> {
    /// Reads what follows a `%`, and advances `text`. Returns `None` if Lua refuses it.
    fn take(text: &mut &'a [u8]) -> Option<Self> {
        let count = text.iter().take_while(|byte| FLAGS.contains(byte)).count();
        let flags = text.split_off(..count).filter(|_| count <= FLAGS.len())?;
        let width = take_number(text)?;
        let mut precision = None;
        if let Some(rest) = text.strip_prefix(b".") {
            *text = rest;
            precision = Some(take_number(text)?);
        }
        Some(Self { flags, width, precision, letter: *text.split_off_first()? })
    }

    /// Writes a number as C's `printf` does.
    fn write(&self, number: f64) -> String {
        let has = |flag: u8| self.flags.contains(&flag);
        let is_signed = matches!(self.letter, b'd' | b'i');
        let magnitude =
            if is_signed { to_signed(number).unsigned_abs() } else { to_unsigned(number) };
        let prefix = match self.letter {
            _ if is_signed && to_signed(number) < 0 => "-",
            _ if is_signed && has(b'+') => "+",
            _ if is_signed && has(b' ') => " ",
            b'x' if has(b'#') && magnitude != 0 => "0x",
            b'X' if has(b'#') && magnitude != 0 => "0X",
            _ => "",
        };

        let digits = match self.letter {
            _ if magnitude == 0 && self.precision == Some(0) => String::new(),
            b'o' => format!("{magnitude:o}"),
            b'x' => format!("{magnitude:x}"),
            b'X' => format!("{magnitude:X}"),
            _ => magnitude.to_string(),
        };
        let least_digits = match self.precision {
            Some(precision) => precision,
            None if has(b'0') && !has(b'-') => self.width.saturating_sub(prefix.len()),
            None => 0,
        };
        let mut digits = format!("{digits:0>least_digits$}");
        if self.letter == b'o' && has(b'#') && !digits.starts_with('0') {
            digits.insert(0, '0');
        }

        let text = format!("{prefix}{digits}");
        let width = self.width;
        if has(b'-') { format!("{text:<width$}") } else { format!("{text:>width$}") }
    }
}

/// Reads a width or a precision, which has at most two digits and is 0 without any.
fn take_number(text: &mut &[u8]) -> Option<usize> {
    let count = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let digits = text.split_off(..count).filter(|_| count <= 2)?;
    Some(digits.iter().fold(0, |number, digit| number * 10 + usize::from(digit - b'0')))
}

/// A number that doesn't fit becomes the lowest integer.
fn to_signed(number: f64) -> i64 {
    if number < SIGNED_END { number as i64 } else { i64::MIN }
}

/// A negative number wraps around.
fn to_unsigned(number: f64) -> u64 {
    if number >= SIGNED_END {
        return to_signed(number - SIGNED_END).cast_unsigned() ^ (1 << 63);
    }
    to_signed(number).cast_unsigned()
}

/// Rewrites the arguments of `string.format`: each integer becomes its text, and its conversion `%s`.
fn format_integers(call: &mut FunctionCall) -> Result {
    let Value::String(format) = call.get(1).clone() else { return Ok(take_arguments(call)) };
    let format = format.as_bytes();

    let mut rest = &format[..];
    let mut rewritten = Vec::new();
    let mut argument_number = 1;
    while let Some(at) = memchr::memchr(b'%', rest) {
        let mut after = &rest[at + 1..];
        // Lua raises an error at an invalid conversion, so the text after it doesn't matter.
        let Some(conversion) = Conversion::take(&mut after) else { break };
        let whole = &rest[..rest.len() - after.len()];
        rest = after;
        if conversion.letter != b'%' {
            argument_number += 1;
        }

        if b"diouxX".contains(&conversion.letter)
            && let Some(number) = call.to_number(call.get(argument_number))?
        {
            call.arguments[argument_number - 1] =
                call.new_string(conversion.write(number).as_bytes())?;
            rewritten.extend_from_slice(&whole[..at]);
            rewritten.extend_from_slice(b"%s");
        } else {
            rewritten.extend_from_slice(whole);
        }
    }

    rewritten.extend_from_slice(rest);
    call.arguments[0] = call.new_string(&rewritten)?;
    Ok(take_arguments(call))
}

/// Rewrites the arguments of `tonumber`: a valid integer in another base than 10 becomes its number.
fn parse_integer(call: &mut FunctionCall) -> Result {
    let base = call.to_number(call.get(2))?.map_or(10, |base| base as u32);
    if base != 10
        && (2..=36).contains(&base)
        && let Some(text) = call.lua.coerce_string(call.get(1).clone())?
    {
        call.spend(text.as_bytes().len())?;
        if let Some(number) = parse_unsigned(&text.as_bytes(), base) {
            return call.results(number as f64);
        }
    }
    Ok(take_arguments(call))
}

/// Reads a whole text as C's `strtoul` does: a minus wraps around, and an overflow is the maximum.
fn parse_unsigned(text: &[u8], base: u32) -> Option<u64> {
    let text = str::from_utf8(super::pattern::until_zero(text)).ok()?;
    let text = text.trim_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
    let mut digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if base == 16 {
        digits = digits.strip_prefix("0x").or(digits.strip_prefix("0X")).unwrap_or(digits);
    }
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(base)) {
        return None;
    }

    match u64::from_str_radix(digits, base) {
        Ok(number) if text.starts_with('-') => Some(number.wrapping_neg()),
        parsed => Some(parsed.unwrap_or(u64::MAX)),
    }
}

fn take_arguments(call: &mut FunctionCall) -> mlua::MultiValue {
    std::mem::take(&mut call.arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn widened() -> Lua {
        let lua = Lua::new();
        let halt = Box::new(|reason: &str| mlua::Error::runtime(reason));
        let context = LibraryContext::new(&lua, Rc::new(|| Ok(())), halt).unwrap();
        wrap_format(&lua, &context).unwrap();
        wrap_tonumber(&lua, &context).unwrap();
        lua
    }

    fn evaluate(lua: &Lua, expression: &str) -> String {
        let script =
            format!("return tostring(select(2, pcall(function() return {expression} end)))");
        lua.load(script).set_name("=script").call(()).unwrap()
    }

    #[test]
    fn integers_have_64_bits() {
        let lua = widened();
        for (expression, expected) in [
            ("string.format('%d', 2^40)", "1099511627776"),
            (
                "('%s %% %5.1f %+d|'):format('a', 1.25, '-1700000000000')",
                "a %   1.2 -1700000000000|",
            ),
            ("string.format('%#x %u', 2^63 + 2^11, -1)", "0x8000000000000800 18446744073709551615"),
            ("tonumber(' 0xffFFffFFff ', 16)", "1099511627775"),
            ("tonumber('-1', 2) == 2^64", "true"),
        ] {
            assert_eq!(evaluate(&lua, expression), expected, "{expression}");
        }
    }

    /// C leaves the result for a number out of range to the CPU, so only x86-64 is compared there.
    #[test]
    fn results_and_errors_are_those_of_luas_own_functions() {
        let mut numbers = vec!["0", "7", "255.9", "'12'", "'x'", "{}", "nil"];
        let mut texts = vec!["'11'", "11", "' +11 '", "'1 1'", "''", "'0x'", "'0x1f'", "'z'", "{}"];
        let mut all_flags = vec!["", "-", "0", "-0", "------"];
        // MinGW's own `printf` differs in these flags, for example by a sign before `%+u`.
        if !HAS_NARROW_LONG {
            all_flags.extend(["+", " ", "#", "+ #0"]);
        }
        if !FORMATS_DIFFERENTLY {
            numbers.extend(["-1", "2^40", "-2^53", "2^63", "2^64", "-2^70", "1/0", "0/0"]);
            texts.extend(["'-11'", "('1'):rep(15)", "('1'):rep(70)", "'-' .. ('1'):rep(70)"]);
        }

        let mut expressions = Vec::new();
        for flags in all_flags {
            for size in ["", "9", "25", ".0", "9.4", ".", "100", "1.100"] {
                for letter in "diouxX%y".chars() {
                    let format = format!("'%%%s<%{flags}{size}{letter}>%d'");
                    let call = |number| format!("(string.format({format}, 'a', {number}, 1))");
                    expressions.extend(numbers.iter().map(call));
                }
            }
        }
        for base in ["2", "8", "10", "16", "'36'", "1", "37", "nil", "'b'"] {
            expressions.extend(texts.iter().map(|text| format!("(tonumber({text}, {base}))")));
        }
        let others =
            ["(tonumber())", "(string.format())", "(('%d'):format())", "(('%'):format(1))"];
        expressions.extend(others.map(str::to_owned));

        let ours = widened();
        let original = Lua::new();
        for expression in &expressions {
            assert_eq!(
                evaluate(&ours, expression),
                evaluate(&original, expression),
                "{expression}"
            );
        }
    }
}
