//! The library `cmsgpack`. As in Redis, it knows neither binary values nor extensions.

use std::rc::Rc;

use mlua::{Lua, MultiValue, Table, Value};

use super::call::{
    Buffer, Call, Context, Functions, MAX_DEPTH, Result, VALUE_STEPS, add_result, fail,
};

/// Tables at this depth are packed as nil, which also ends cycles.
const MAX_PACKED_DEPTH: usize = 16;

const FUNCTIONS: Functions = &[
    ("pack", pack),
    ("unpack", |call| unpack(call, 0, 0)),
    ("unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)?)),
    ("unpack_limit", |call| unpack(call, call.number(2)? as i64, call.integer_or(3, 0)?)),
];

pub fn library(lua: &Lua, context: &Rc<Context>) -> mlua::Result<Table> {
    let library = context.library(lua, FUNCTIONS)?;
    library.set("_NAME", "cmsgpack")?;
    library.set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(library)
}

fn pack(call: &mut Call) -> Result {
    if call.arguments.is_empty() {
        return fail("bad argument #0 to 'pack' (MessagePack pack needs input.)");
    }
    let mut out = call.buffer();
    call.arguments.iter().try_for_each(|value| put_value(&mut out, value, 0))?;
    call.results(out.finish()?)
}

fn put_value(out: &mut Buffer, value: &Value, depth: usize) -> Result<()> {
    let call = out.call;
    call.spend(VALUE_STEPS)?;
    match *value {
        Value::Boolean(flag) => out.put(&[0xc2 + u8::from(flag)]),
        Value::Integer(small @ -32..128) => out.put(&[small as u8]),
        Value::Integer(whole) => put_integer(out, if whole < 0 { 0xd0 } else { 0xcc }, 1, whole),
        // This is -0, which `mlua` doesn't pass as an integer.
        Value::Number(0.0) => out.put(&[0]),
        Value::Number(number) if f64::from(number as f32) == number => {
            out.put(&[0xca])?;
            out.put(&(number as f32).to_be_bytes())
        }
        Value::Number(number) => {
            out.put(&[0xcb])?;
            out.put(&number.to_be_bytes())
        }
        Value::String(ref text) => {
            let text = text.as_bytes();
            match text.len() {
                short @ ..32 => out.put(&[0xa0 + short as u8])?,
                long => put_integer(out, 0xd9, 1, long as i64)?,
            }
            out.put(&text)
        }
        Value::Table(ref table) if depth < MAX_PACKED_DEPTH => {
            let (count, highest) = call.shape(table)?;
            let is_array = highest == Some(count);
            match count {
                ..16 => out.put(&[count as u8 + if is_array { 0x90 } else { 0x80 }])?,
                _ => put_integer(out, if is_array { 0xdc } else { 0xde }, 2, count)?,
            }
            let mut put = |value| put_value(out, &value, depth + 1);
            if is_array {
                (1..=count).try_for_each(|index| put(table.raw_get(index)?))
            } else {
                call.each(table, |key, value| put(key).and_then(|()| put(value)))
            }
        }
        _ => out.put(&[0xc0]),
    }
}

/// Appends the shortest form. `tag` stands for `bytes` bytes, and each next tag for twice as many.
fn put_integer(out: &mut Buffer, mut tag: u8, mut bytes: usize, number: i64) -> Result<()> {
    let bits = if number < 0 { 65 - number.leading_ones() } else { 64 - number.leading_zeros() };
    while bytes * 8 < bits as usize {
        (tag, bytes) = (tag + 1, bytes * 2);
    }
    out.put(&[tag])?;
    out.put(&number.to_be_bytes()[8 - bytes..])
}

/// Returns the next offset, or -1 at the end, and up to `limit` values. If `limit` and `offset`
/// are both 0, it returns all values and no offset.
fn unpack(call: &Call, limit: i64, offset: i64) -> Result {
    let data = call.string(1)?.as_bytes();
    if limit < 0 || offset < 0 {
        let request = format!("offset of {offset} and limit of {limit}");
        return fail(format!("Invalid request to unpack with {request}."));
    }
    let Some(rest) = data.get(offset as usize..) else {
        return fail(format!("Start offset {offset} greater than input length {}.", data.len()));
    };
    let all = limit == 0 && offset == 0;
    let (mut reader, mut results) = (Reader { call, rest }, MultiValue::new());
    while !reader.rest.is_empty() && (all || results.len() < limit as usize) {
        add_result(&mut results, reader.value(0)?)?;
    }
    let next = if reader.rest.is_empty() { -1 } else { (data.len() - reader.rest.len()) as i64 };
    if all { Ok(results) } else { call.results((next, results)) }
}

struct Reader<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: u64) -> Result<&'a [u8]> {
        self.rest.split_off(..bytes as usize).map_or_else(|| fail("Missing bytes in input."), Ok)
    }

    fn unsigned(&mut self, bytes: u64) -> Result<u64> {
        Ok(self.take(bytes)?.iter().fold(0, |number, &byte| (number << 8) | u64::from(byte)))
    }

    fn value(&mut self, depth: i64) -> Result<Value> {
        self.call.spend(VALUE_STEPS)?;
        let tag = self.take(1)?[0];
        // The tag holds a number or a length, or says how many bytes do.
        let number = match tag {
            0x80..=0x9f => Ok((tag & 15).into()),
            0xca | 0xcb => self.unsigned(4 << (tag & 1)),
            0xcc..=0xd3 => self.unsigned(1 << (tag & 3)),
            0xd9..=0xdb => self.unsigned(1 << (tag - 0xd9)),
            0xdc..=0xdf => self.unsigned(2 << (tag & 1)),
            _ => Ok((tag & 31).into()),
        }?;
        Ok(Value::Number(match tag {
            ..=0x7f | 0xe0.. => (tag as i8).into(),
            0xca => f32::from_bits(number as u32).into(),
            0xcb => f64::from_bits(number),
            0xcc..=0xce => number as f64,
            0xd0 => (number as i8).into(),
            0xd1 => (number as i16).into(),
            0xd2 => (number as i32).into(),
            // Redis takes all integers of 64 bits as signed.
            0xcf | 0xd3 => number as i64 as f64,
            0xc0 => return Ok(Value::Nil),
            0xc2 | 0xc3 => return Ok(Value::Boolean(tag == 0xc3)),
            0xa0..=0xbf | 0xd9..=0xdb => return self.call.new_string(self.take(number)?),
            0x80..=0x8f | 0xde | 0xdf => return self.table(number, true, depth),
            0x90..=0x9f | 0xdc | 0xdd => return self.table(number, false, depth),
            _ => return fail("Bad data format in input."),
        }))
    }

    fn table(&mut self, count: u64, is_map: bool, depth: i64) -> Result<Value> {
        if depth == MAX_DEPTH {
            return fail("stack overflow (too many nested tables)");
        }
        // The table grows by itself, as in Redis: a capacity would change `#` of one with holes.
        let table = self.call.lua.create_table()?;
        for index in 1..=count {
            let key = if is_map { self.value(depth + 1)? } else { Value::Number(index as f64) };
            match (key, self.value(depth + 1)?) {
                (Value::Nil, _) => return fail("table index is nil"),
                (Value::Number(key), _) if key.is_nan() => return fail("table index is NaN"),
                (key, value) => table.raw_set(key, value)?,
            }
        }
        Ok(Value::Table(table))
    }
}
