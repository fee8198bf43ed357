//! The library `struct`, with the sizes and the byte order of x86-64 on every machine.

use mlua::{MultiValue, Value};

use super::call::{FunctionCall, Functions, Result, add_result, bad_argument, fail};
use super::pattern::until_zero;

pub const FUNCTIONS: Functions = &[("pack", pack), ("unpack", unpack), ("size", size)];

const MAX_INTEGER_BYTES: usize = 32;

struct Field {
    letter: u8,
    /// The position in the data, after any padding.
    offset: usize,
    /// The length in bytes, or 0 if the format doesn't fix it.
    size: usize,
    big_endian: bool,
}

/// Visits the fields of the format in the first argument, and returns the offset after the last.
/// `visit` returns the length of the field's data.
fn fields(
    call: &FunctionCall,
    mut offset: usize,
    mut visit: impl FnMut(Field) -> Result<usize>,
) -> Result<usize> {
    let format = call.string(1)?.as_bytes();
    let mut format = until_zero(&format);
    let mut big_endian = false;
    let mut alignment = 1;

    while let Some(&letter) = format.split_off_first() {
        call.spend(2)?;
        let size = match letter {
            b' ' | b's' => 0,
            b'<' | b'>' => {
                big_endian = letter == b'>';
                0
            }
            b'!' => {
                alignment = take_number(&mut format, 8)?;
                if !alignment.is_power_of_two() {
                    return fail(format!("alignment {alignment} is not a power of 2"));
                }
                0
            }
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'c' => take_number(&mut format, 1)?,
            b'i' | b'I' => take_number(&mut format, 4)?,
            _ => return bad_argument(1, format!("invalid format option '{}'", letter as char)),
        };

        if letter != b'c' && size > 0 {
            if size > MAX_INTEGER_BYTES {
                return fail(format!("integral size {size} is larger than limit of 32"));
            }
            // This pads the offset to the field's alignment. Redis uses a mask for that even if the
            // size is no power of 2.
            let mask = size.min(alignment) - 1;
            offset = offset.saturating_add((mask + 1 - (offset & mask)) & mask);
        }

        // A space, `<`, `>` or `!` has no data, so it is visited as the padding `x` with the size 0.
        let letter = if letter.is_ascii_alphabetic() { letter } else { b'x' };
        let length = visit(Field { letter, offset, size, big_endian })?;
        offset = offset.saturating_add(length);
    }
    Ok(offset)
}

fn take_number(format: &mut &[u8], default: usize) -> Result<usize> {
    let count = format.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (digits, rest) = format.split_at(count);
    *format = rest;
    match String::from_utf8_lossy(digits).parse::<i32>() {
        Ok(number) => Ok(number as usize),
        Err(_) if digits.is_empty() => Ok(default),
        Err(_) => fail("integral size overflow"),
    }
}

fn size(call: &mut FunctionCall) -> Result {
    call.results(fields(call, 0, |field| match (field.letter, field.size) {
        (b's', _) => bad_argument(1, "option 's' has no fixed size"),
        (b'c', 0) => bad_argument(1, "option 'c0' has no fixed size"),
        (_, size) => Ok(size),
    })?)
}

/// `struct.pack(format, value, …)`. Each field but the padding `x` takes the next value.
fn pack(call: &mut FunctionCall) -> Result {
    let mut out = call.buffer();
    let mut argument = 1;
    fields(call, 0, |Field { letter, offset, size, big_endian }| {
        let mut bytes = [0; MAX_INTEGER_BYTES];
        let padding = offset - out.length();
        out.put(&bytes[..padding])?;
        if letter != b'x' {
            argument += 1;
        }

        if matches!(letter, b'c' | b's') {
            let text = call.string(argument)?;
            let text = if letter == b's' { text.as_bytes_with_nul() } else { text.as_bytes() };
            let size = if size == 0 { text.len() } else { size };
            let Some(text) = text.get(..size) else {
                return bad_argument(argument, "string too short");
            };
            return out.put(text).map(|()| size);
        }

        let bits = match letter {
            b'x' => 0,
            b'f' => (call.number(argument)? as f32).to_bits().into(),
            b'd' => call.number(argument)?.to_bits(),
            // Through `i128`, a negative number wraps around, where a direct cast would give 0.
            _ => call.number(argument)? as i128 as u64,
        };
        bytes[..8].copy_from_slice(&bits.to_le_bytes());
        if big_endian {
            bytes[..size].reverse();
        }
        out.put(&bytes[..size]).map(|()| size)
    })?;
    call.results(out.finish()?)
}

/// `struct.unpack(format, data, position)`. The position counts from 1, and is optional.
fn unpack(call: &mut FunctionCall) -> Result {
    let data = call.string(2)?.as_bytes();
    let Ok(start) = usize::try_from(call.integer_or(3, 1)?.saturating_sub(1)) else {
        return bad_argument(3, "offset must be 1 or greater");
    };

    let mut results = MultiValue::new();
    let end = fields(call, start, |Field { letter, offset, mut size, big_endian }| {
        let too_short = || bad_argument(2, "data string too short");
        let Some(rest) = data.get(offset..) else { return too_short() };
        if letter == b's' {
            size = until_zero(rest).len() + 1;
            if size > rest.len() {
                return fail("unfinished string in data");
            }
        } else if letter == b'c' && size == 0 {
            // `c0` takes its length from the previous value, which is then no longer a result.
            let last_result = results.pop_back().unwrap_or_default();
            let Some(previous) = call.to_number(&last_result)? else {
                return fail("format 'c0' needs a previous size");
            };
            size = previous as i128 as usize;
        }
        let Some(bytes) = rest.get(..size) else { return too_short() };

        let byte = |index: usize| bytes[if big_endian { index } else { size - 1 - index }];
        let bits = || (0..size).fold(0, |bits, index| (bits << 8) | u64::from(byte(index)));
        let unused_bits = 64 - 8 * size.clamp(1, 8);
        let value = match letter {
            b'x' => return Ok(size),
            b'c' => call.new_string(bytes)?,
            b's' => call.new_string(&bytes[..size - 1])?,
            b'f' => Value::Number(f32::from_bits(bits() as u32).into()),
            b'd' => Value::Number(f64::from_bits(bits())),
            // A capital letter stands for an unsigned integer.
            b'A'..=b'Z' => Value::Number(bits() as f64),
            // The two shifts extend the sign of a signed integer.
            _ => Value::Number(((bits() << unused_bits) as i64 >> unused_bits) as f64),
        };
        add_result(&mut results, value).map(|()| size)
    })?;

    // The last result is the position of the first unread byte, counted from 1.
    results.push_back(Value::Number(end as f64 + 1.0));
    Ok(results)
}
