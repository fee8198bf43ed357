//! The library `bit`: operations on 32 bits, with signed results.

use super::call::{FunctionCall, Functions, Result};

pub const FUNCTIONS: Functions = &[
    ("tobit", |call| call.results(bits(call, 1)?)),
    ("bnot", |call| call.results(!bits(call, 1)?)),
    ("bswap", |call| call.results(bits(call, 1)?.swap_bytes())),
    ("band", |call| fold(call, |a, b| a & b)),
    ("bor", |call| fold(call, |a, b| a | b)),
    ("bxor", |call| fold(call, |a, b| a ^ b)),
    ("lshift", |call| shift(call, i32::wrapping_shl)),
    ("rshift", |call| shift(call, |bits, by| (bits as u32).wrapping_shr(by) as i32)),
    ("arshift", |call| shift(call, i32::wrapping_shr)),
    ("rol", |call| shift(call, i32::rotate_left)),
    ("ror", |call| shift(call, i32::rotate_right)),
    ("tohex", to_hex),
];

fn bits(call: &FunctionCall, argument: usize) -> Result<i32> {
    // The sum has no fraction, so its mantissa ends with the rounded argument modulo 2^32.
    Ok((call.number(argument)? + (3_u64 << 51) as f64).to_bits() as i32)
}

fn fold(call: &FunctionCall, combine: fn(i32, i32) -> i32) -> Result {
    let mut result = bits(call, 1)?;
    for argument in (2..=call.arguments.len()).rev() {
        result = combine(result, bits(call, argument)?);
    }
    call.results(result)
}

fn shift(call: &FunctionCall, shift: fn(i32, u32) -> i32) -> Result {
    call.results(shift(bits(call, 1)?, bits(call, 2)? as u32))
}

fn to_hex(call: &mut FunctionCall) -> Result {
    let value = bits(call, 1)?;
    let digits = if call.arguments.len() < 2 { 8 } else { bits(call, 2)? };
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    call.results(&text[8 - digits.unsigned_abs().min(8) as usize..])
}
