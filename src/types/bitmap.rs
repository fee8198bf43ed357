//! Bitmaps, which are strings. Bit 0 is the highest bit of the first byte.
//!
//! A string of more than 4 KiB becomes rows when one of its bits changes:
//!
//! ```text
//! 0 | number → 1 KiB of the string
//! ```

mod bits;
mod combine;
mod search;

use std::ops::Range;

use super::base::args::{Args, positions};
use super::base::data::{Data, Outcome};
use super::base::declaration::Access;
use super::base::definition::Code::{Change, Query};
use super::base::definition::{Definition, Reach};
use super::base::facts::commands;
use super::base::key::GROWN_VALUE_BYTES;
use super::base::reply::count;
use super::base::syntax::SYNTAX;
use super::base::value::Value;
use crate::util::encoding::parse_i64;
use bits::Bits;

commands! {
    static COMMANDS: [Definition];

    group "bitmap"
    /// Counts the bits that are 1.
    "BITCOUNT key [start end [BYTE | BIT]]"
    "bitcount" -2 [] [Read Bitmap] [READ.at(1)] => Query(bitcount);
    /// Reads, writes and increments integers of any width in a string.
    "BITFIELD key [<GET encoding offset | SET encoding offset value | INCRBY encoding offset \
     increment | OVERFLOW <WRAP | SAT | FAIL>> ...]"
    "bitfield" -2 [GROWS] [Write Bitmap] [MODIFY.at(1).without(&["SET", "INCRBY"], Access::READ)] =>
        Change(bitfield), size: |args| size(length_for_fields(args)),
        event: Some("setbit"),
        reach: |args| reach(length_for_fields(args));
    /// Reads integers of any width from a string.
    "BITFIELD_RO key [GET encoding offset ...]"
    "bitfield_ro" -2 [] [Read Bitmap Fast] [READ.at(1)] => Query(bitfield_ro);
    /// Combines strings bit by bit, and stores the result.
    "BITOP <AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE> destination key [key ...]"
    "bitop" -4 [GROWS STORES] [Write Bitmap] [REPLACE.at(2), READ.rest(3, 1)] =>
        Change(combine::bitop), event: Some("set");
    /// Returns the offset of the first 0 or 1.
    "BITPOS key bit [start [end [BYTE | BIT]]]"
    "bitpos" -3 [] [Read Bitmap] [READ.at(1)] => Query(bitpos);
    /// Returns the bit at an offset.
    "GETBIT key offset"
    "getbit" 3 [] [Read Bitmap Fast] [READ.at(1)] => Query(getbit);
    /// Writes the bit at an offset, and returns the old one.
    "SETBIT key offset value"
    "setbit" 4 [GROWS] [Write Bitmap] [MODIFY.at(1)] =>
        Change(setbit), size: |args| size(length_for_bit(args)),
        reach: |args| reach(length_for_bit(args));
}

/// The memory for a string that grows to `len` bytes. A call that will fail needs none.
fn size(len: Outcome<usize>) -> u64 {
    len.ok().filter(|&len| len <= GROWN_VALUE_BYTES).unwrap_or(0) as u64
}

fn reach(len: Outcome<usize>) -> Reach {
    if len.is_ok_and(|len| len > GROWN_VALUE_BYTES) { Reach::Unbounded } else { Reach::EachRow }
}

/// The length that SETBIT needs its string to have.
fn length_for_bit(args: &Args) -> Outcome<usize> {
    parse_offset(&args[2], 1).map(|at| at / 8 + 1)
}

/// The length that BITFIELD needs its string to have.
fn length_for_fields(args: &Args) -> Outcome<usize> {
    parse_steps(args).map(|steps| needed_len(&steps))
}

/// Parses an offset that counts in units of this many bits.
fn parse_offset(arg: &[u8], unit: usize) -> Outcome<usize> {
    let offset =
        parse_i64(arg).and_then(|units| u32::try_from(units.checked_mul(unit as i64)?).ok());
    Ok(offset.ok_or("ERR bit offset is not an integer or out of range")? as usize)
}

fn getbit(args: &Args, data: &Data) -> Outcome {
    let at = parse_offset(&args[2], 1)?;
    Ok(count(Bits::open(data, &args[1])?.get(at..at + 1) == 1))
}

fn setbit(args: &Args, data: &mut Data) -> Outcome {
    let at = parse_offset(&args[2], 1)?;
    let new = args.at_least(3, 0).filter(|&bit| bit <= 1);
    let new = new.ok_or("ERR bit is not an integer or out of range")?;

    let mut bits = Bits::open(data, &args[1])?;
    bits.grow(data, at / 8 + 1)?;
    let old = bits.get(at..at + 1);
    bits.flip(at..at + 1, old ^ new as u64);
    bits.save(data, &args[1])?;
    Ok(count(old == 1))
}

/// Parses the optional argument BYTE or BIT as a number of bits.
fn parse_unit(args: &Args, i: usize) -> Outcome<usize> {
    if i >= args.len() || args.is(i, "byte") {
        Ok(8)
    } else {
        args.is(i, "bit").then_some(1).ok_or(SYNTAX)
    }
}

/// The bits from `start` to `stop`. Unlike in a list, a `stop` before the beginning counts as 0.
fn bit_range(bits: &Bits, start: i64, stop: i64, unit: usize) -> Range<usize> {
    let len = bits.len * 8 / unit;
    let units = positions(start, stop.max(-(len as i64)), len);
    units.start * unit..units.end * unit
}

fn bitcount(args: &Args, data: &Data) -> Outcome {
    let (start, stop) = match args.len() {
        2 => (0, -1),
        4 | 5 => (args.integer(2)?, args.integer(3)?),
        _ => return Err(SYNTAX),
    };
    let unit = parse_unit(args, 4)?;
    let bits = Bits::open(data, &args[1])?;

    let range = if stop < start && start < 0 { 0..0 } else { bit_range(&bits, start, stop, unit) };
    data.spend_bytes(range.len() / 8)?;
    Ok(count(bits.pieces(range).map(|piece| piece.count_ones()).sum::<usize>()))
}

fn bitpos(args: &Args, data: &Data) -> Outcome {
    let bit = match args.integer(2)? {
        0 | 1 if args.len() > 6 => return Err(SYNTAX),
        bit @ (0 | 1) => bit == 1,
        _ => return Err("ERR The bit argument must be 1 or 0.".into()),
    };
    let optional = |i| args.get(i).map(|_| args.integer(i)).transpose();
    let start = optional(3)?;
    let unit = parse_unit(args, 5)?;
    let stop = optional(4)?;

    let bits = Bits::open(data, &args[1])?;
    let range = bit_range(&bits, start.unwrap_or(0), stop.unwrap_or(-1), unit);
    for piece in bits.pieces(range.clone()) {
        data.spend_bytes(piece.bytes.len())?;
        if let Some(offset) = piece.position(bit) {
            return Ok(count(offset));
        }
    }

    let zeros_follow = data.object(&args[1])?.is_none() || (stop.is_none() && !range.is_empty());
    Ok(if zeros_follow && !bit { count(range.end) } else { Value::Integer(-1) })
}

/// A subcommand of BITFIELD, with the integer that it works on.
struct BitfieldCommand {
    action: BitfieldAction,
    bits: Range<usize>,
    is_signed: bool,
    overflow: Overflow,
}

#[derive(PartialEq, Eq)]
enum BitfieldAction {
    Get,
    Set(i64),
    Add(i64),
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

impl BitfieldCommand {
    fn run(&self, bits: &mut Bits) -> Value {
        let modulus = 1i128 << self.bits.len();
        let least = if self.is_signed { -modulus / 2 } else { 0 };
        let wrap = |number: i128| (number - least).rem_euclid(modulus) + least;

        let old = wrap(bits.get(self.bits.clone()).into());
        let exact = match self.action {
            BitfieldAction::Get => old,
            BitfieldAction::Set(new) if self.is_signed => new.into(),
            BitfieldAction::Set(new) => new.cast_unsigned().into(),
            BitfieldAction::Add(by) => old + i128::from(by),
        };
        let new = match self.overflow {
            Overflow::Saturate => exact.clamp(least, least + modulus - 1),
            Overflow::Fail if wrap(exact) != exact => return Value::Null,
            Overflow::Fail | Overflow::Wrap => wrap(exact),
        };

        bits.flip(self.bits.clone(), (old ^ new) as u64);
        let reply = if let BitfieldAction::Set(_) = self.action { old } else { new };
        Value::Integer(reply as i64)
    }
}

/// Parses the GET, SET and INCRBY operations of BITFIELD. OVERFLOW applies to those that follow it.
fn parse_steps(args: &Args) -> Outcome<Vec<BitfieldCommand>> {
    const INVALID_TYPE: &str = "ERR Invalid bitfield type. Use something like i16 u8. \
        Note that u64 is not supported but i64 is.";

    let mut steps = Vec::new();
    let mut overflow = Overflow::Wrap;
    let mut rest = 2..args.len();
    while let Some(i) = rest.next() {
        // `rest.nth(n)` consumes the operation's n + 1 arguments, and is `None` if one is missing.
        // A bad value is reported only after the type and the offset are checked.
        let action = match &args.keyword(i)[..] {
            b"get" if rest.nth(1).is_some() => Ok(BitfieldAction::Get),
            b"set" if rest.nth(2).is_some() => args.integer(i + 3).map(BitfieldAction::Set),
            b"incrby" if rest.nth(2).is_some() => args.integer(i + 3).map(BitfieldAction::Add),
            b"overflow" if rest.next().is_some() => {
                overflow = match &args.keyword(i + 1)[..] {
                    b"wrap" => Overflow::Wrap,
                    b"sat" => Overflow::Saturate,
                    b"fail" => Overflow::Fail,
                    _ => return Err("ERR Invalid OVERFLOW type specified".into()),
                };
                continue;
            }
            _ => return Err(SYNTAX),
        };

        let (sign, width) = args[i + 1].split_first().ok_or(INVALID_TYPE)?;
        let width = match (sign, parse_i64(width)) {
            (b'i', Some(width @ 1..=64)) | (b'u', Some(width @ 1..=63)) => width as usize,
            _ => return Err(INVALID_TYPE.into()),
        };
        // An offset with `#` counts fields of this width, and any other counts bits.
        let at = match &args[i + 2] {
            [b'#', index @ ..] => parse_offset(index, width)?,
            offset => parse_offset(offset, 1)?,
        };

        steps.push(BitfieldCommand {
            action: action?,
            bits: at..at + width,
            is_signed: *sign == b'i',
            overflow,
        });
    }
    Ok(steps)
}

/// The length of a string that has room for all writes; 0 if the steps only read.
fn needed_len(steps: &[BitfieldCommand]) -> usize {
    let writes = steps.iter().filter(|step| step.action != BitfieldAction::Get);
    writes.map(|step| step.bits.end.div_ceil(8)).max().unwrap_or(0)
}

fn bitfield(args: &Args, data: &mut Data) -> Outcome {
    let steps = parse_steps(args)?;
    let mut bits = Bits::open(data, &args[1])?;
    bits.grow(data, needed_len(&steps))?;
    let reply = data.list(steps.iter().map(|step| step.run(&mut bits)))?;
    bits.save(data, &args[1])?;
    Ok(reply)
}

fn bitfield_ro(args: &Args, data: &Data) -> Outcome {
    let steps = parse_steps(args)?;
    if needed_len(&steps) > 0 {
        return Err("ERR BITFIELD_RO only supports the GET subcommand".into());
    }
    let mut bits = Bits::open(data, &args[1])?;
    data.list(steps.iter().map(|step| step.run(&mut bits)))
}

#[cfg(test)]
mod tests {
    use crate::types::tests::Keys;
    use crate::types::{Content, Object};

    #[test]
    fn a_bitmap_becomes_chunks_with_the_same_expiry_time_and_grows_to_16_mib() {
        let mut keys = Keys::default();
        keys.check("SETBIT b 32767 1 => 0");
        assert!(matches!(keys.find(b"b").unwrap().content, Content::String(_)));
        keys.objects.values_mut().for_each(|object| object.expiry_ms = Some(9));
        keys.check("BITFIELD b INCRBY u4 32766 1 => [5]");
        let object = keys.find(b"b").unwrap();
        assert!(matches!(object, Object { content: Content::Rows(..), expiry_ms: Some(9) }));
        keys.check(
            "BITCOUNT b 32767 32768 BIT => 1
             SETBIT b 134217727 1 => 0
             BITPOS b 1 -2000 => 134217727
             SETBIT b 134217728 1 => ERR string exceeds maximum allowed size (proto-max-bulk-len)
             GETBIT b 4294967295 => 0",
        );
    }
}
