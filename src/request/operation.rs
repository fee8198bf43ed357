//! INCREX of Redis 8.8, the only command that the log holds as an [`Operation`].
//!
//! Its options are parsed where the command arrives, and every node calls the same pure function when
//! it applies them. A new command is a [call](super::call).

#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::decimal::{self, Decimal};
use super::declaration::{Access, Category, Declaration};
use super::key::{Expiry, Key};
use super::syntax::{CommandError, SYNTAX, TimeUnit, wrong_arity};
use super::value::Value;
use crate::util::encoding::{Malformed, Reader, Wire, parse_i64, wire_enum};

/// The error for a type and a number that don't stand for INCREX.
pub const UNKNOWN: Malformed = Malformed("unknown operation");

/// The error for keys or arguments that don't suit INCREX.
pub const INVALID: Malformed = Malformed("invalid keys or arguments of an operation");

/// The name, the arity, the categories and the key of INCREX.
pub static DECLARATION: Declaration = Declaration {
    name: "increx",
    arity: -2,
    categories: &[Category::Write, Category::String, Category::Fast],
    keys: &[Access::MODIFY.at(1)],
    summary: "Adds to a number within bounds, and sets its TTL.",
};

/// The arguments after the name, for help texts.
pub const USAGE: &str = "KEY [BYINT n | BYFLOAT n] [LBOUND n] [UBOUND n] [SATURATE] \
                         [EX s | PX ms | EXAT s | PXAT ms | PERSIST] [ENX]";

/// The value type and the number that name INCREX in the log and in the binary protocol.
pub(crate) const ID: (u8, u8) = (0, 0);

/// The maximum length of a number that INCREX stores, with its sign and point.
pub(crate) const NUMBER_BYTES: u64 = 40;

/// The maximum length of the encoded options.
pub(crate) const OPTIONS_BYTES: usize = 60;

/// A call of INCREX. Its constructors check it, so it can always be applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    pub(crate) key: Key,
    options: Box<Options>,
}

/// The options of INCREX, in the order in which they are encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Options {
    kind: NumberKind,
    by: i128,
    lower: i128,
    upper: i128,
    /// Whether a sum beyond a bound becomes that bound. Otherwise it leaves the key as it is.
    saturates: bool,
    expiry: Expiry,
    /// Whether a key that has an expiry time keeps it (ENX).
    keeps_expiry: bool,
}

/// The result of INCREX on a value.
pub(crate) struct Incremented {
    /// The number that the key now has, and the amount that was really added.
    pub reply: Value,
    /// The new value, or `None` if a bound leaves the key as it is.
    pub value: Option<String>,
}

impl Operation {
    /// Parses a command such as `INCREX hits EX 60`, for a key in database `db`.
    pub fn parse(db: u8, args: &[Bytes]) -> Result<Self, CommandError> {
        let name = DECLARATION.name;
        if !args.first().is_some_and(|first| first.eq_ignore_ascii_case(name.as_bytes())) {
            return Err("ERR unknown command".into());
        }
        if !DECLARATION.fits(args.len()) {
            return Err(wrong_arity(name));
        }

        let options = Box::new(Options::parse(args)?);
        Ok(Self { key: Key { db, name: args[1].clone() }, options })
    }

    /// Checks the fields of an encoded operation. The error is [`UNKNOWN`] or [`INVALID`].
    pub(crate) fn from_parts(
        id: (u8, u8),
        keys: Vec<Key>,
        options: Bytes,
    ) -> Result<Self, Malformed> {
        if id != ID {
            return Err(UNKNOWN);
        }
        let [key] = keys.try_into().or(Err(INVALID))?;
        let options = Options::decode_all(options).or(Err(INVALID))?;
        Ok(Self { key, options: Box::new(options) })
    }

    /// The options, as the log and the binary protocol have them.
    pub(crate) fn encoded_options(&self) -> Bytes {
        self.options.encoded().into()
    }

    /// The expiry that the options name.
    pub(crate) fn expiry(&self) -> Expiry {
        self.options.expiry
    }

    /// Whether a key that has an expiry time keeps it (ENX).
    pub(crate) fn keeps_expiry(&self) -> bool {
        self.options.keeps_expiry
    }

    /// Adds to a stored value, or to 0 if the key is absent.
    pub(crate) fn add_to(&self, stored: Option<&[u8]>) -> Result<Incremented, CommandError> {
        let Options { kind, by, lower, upper, saturates, .. } = *self.options;
        let reply = |new, added| Value::List(vec![kind.value(new), kind.value(added)]);
        let old = stored.map_or(Ok(0), |text| kind.stored(text))?;

        // Both numbers are within the range of their kind, so the sum fits into an i128.
        let new = (old + by).clamp(lower, upper);
        if new != old + by && !saturates {
            return Ok(Incremented { reply: reply(old, 0), value: None });
        }
        if !kind.range().contains(&(new - old)) {
            return Err("ERR applied increment would overflow".into());
        }
        Ok(Incremented { reply: reply(new, new - old), value: Some(kind.text(new)) })
    }
}

impl Options {
    /// Parses the options after `INCREX key`. It checks them in the same order as Redis, so that the
    /// same error comes first.
    fn parse(args: &[Bytes]) -> Result<Self, CommandError> {
        let mut by = None;
        let mut lower = None;
        let mut upper = None;
        let mut time = None;
        let mut saturates = false;
        let mut persists = false;
        let mut keeps_expiry = false;

        let mut args = args[2..].iter();
        while let Some(option) = args.next() {
            let mut next = || args.next().ok_or(SYNTAX);
            match &option.to_ascii_uppercase()[..] {
                b"BYINT" if by.is_none() => by = Some(NumberKind::Integer.increment(next()?)?),
                b"BYFLOAT" if by.is_none() => by = Some(NumberKind::Decimal.increment(next()?)?),
                b"LBOUND" if lower.is_none() => lower = Some(next()?),
                b"UBOUND" if upper.is_none() => upper = Some(next()?),
                b"SATURATE" if !saturates => saturates = true,
                b"ENX" if !keeps_expiry && !persists => keeps_expiry = true,
                b"PERSIST" if !keeps_expiry && !persists && time.is_none() => persists = true,
                _ if persists || time.is_some() => return Err(SYNTAX),
                unit => time = Some((TimeUnit::of(unit).ok_or(SYNTAX)?, next()?)),
            }
        }

        // The bounds are parsed only now, because BYFLOAT may come after them.
        let (kind, by) = by.unwrap_or((NumberKind::Integer, 1));
        let (least, most) = kind.range().into_inner();
        let lower = lower.map_or(Ok(least), |arg| kind.bound("LBOUND", arg))?.max(least);
        let upper = upper.map_or(Ok(most), |arg| kind.bound("UBOUND", arg))?.min(most);
        if lower > upper {
            return Err("ERR LBOUND can't be greater than UBOUND".into());
        }

        let expiry = match time {
            Some((unit, number)) => unit.positive(number, "increx")?,
            None if keeps_expiry => return Err("ERR ENX flag requires an expiration".into()),
            None if persists => Expiry::Never,
            None => Expiry::Keep,
        };
        Ok(Self { kind, by, lower, upper, saturates, expiry, keeps_expiry })
    }
}

impl Wire for Options {
    fn encode(&self, buffer: &mut Vec<u8>) {
        self.kind.encode(buffer);
        (self.by, self.lower, self.upper).encode(buffer);
        (self.saturates, self.expiry, self.keeps_expiry).encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let kind = NumberKind::decode(reader)?;
        let (by, lower, upper) = Wire::decode(reader)?;
        let (saturates, expiry, keeps_expiry) = Wire::decode(reader)?;

        let are_in_range = [by, lower, upper].iter().all(|number| kind.range().contains(number));
        if !are_in_range || lower > upper || matches!(expiry, Expiry::LaterMs(_)) {
            return Err(Malformed("an argument of INCREX is out of range"));
        }
        Ok(Self { kind, by, lower, upper, saturates, expiry, keeps_expiry })
    }
}

/// The meaning of the numbers of INCREX.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NumberKind {
    /// They are 64-bit integers.
    Integer,
    /// They are in the units of a [`Decimal`].
    Decimal,
}

wire_enum! { NumberKind, "unknown kind of number";
    0 (NumberKind::Integer);
    1 (NumberKind::Decimal);
}

impl NumberKind {
    fn range(self) -> RangeInclusive<i128> {
        match self {
            Self::Integer => i64::MIN.into()..=i64::MAX.into(),
            Self::Decimal => -decimal::LIMIT..=decimal::LIMIT,
        }
    }

    /// Parses a number. `what` names it in the error.
    fn parse(self, what: &str, text: &[u8]) -> Result<i128, CommandError> {
        let (number, expected) = match self {
            Self::Integer => (parse_i64(text).map(i128::from), "an integer or out of range"),
            Self::Decimal => (Decimal::parse(text).map(|number| number.0), "a valid float"),
        };
        number.ok_or_else(|| format!("ERR {what} is not {expected}").into())
    }

    fn is_infinity(self, text: &[u8]) -> bool {
        let ([b'+' | b'-', arg @ ..] | arg) = text;
        self == Self::Decimal
            && (arg.eq_ignore_ascii_case(b"inf") || arg.eq_ignore_ascii_case(b"infinity"))
    }

    fn increment(self, arg: &[u8]) -> Result<(Self, i128), CommandError> {
        if self.is_infinity(arg) {
            return Err("ERR BYFLOAT increment cannot be Infinity".into());
        }
        Ok((self, self.parse("Increment", arg)?))
    }

    fn stored(self, value: &[u8]) -> Result<i128, CommandError> {
        if self.is_infinity(value) {
            return Err("ERR value cannot be Infinity".into());
        }
        self.parse("value", value)
    }

    /// Parses a bound. A decimal one may be beyond the range, as `inf` and `1e300` are.
    fn bound(self, option: &str, arg: &[u8]) -> Result<i128, CommandError> {
        let parsed = self.parse(option, arg);
        let may_be_float = self == Self::Decimal && arg.len() <= decimal::TEXT_BYTES;
        if parsed.is_ok() || !may_be_float {
            return parsed;
        }

        match String::from_utf8_lossy(arg).parse::<f64>() {
            Ok(1e20..) => Ok(i128::MAX),
            Ok(..=-1e20) => Ok(i128::MIN),
            _ => parsed,
        }
    }

    fn text(self, number: i128) -> String {
        match self {
            Self::Integer => number.to_string(),
            Self::Decimal => Decimal(number).to_string(),
        }
    }

    /// Returns a number of this kind's range as a reply.
    fn value(self, number: i128) -> Value {
        match self {
            Self::Integer => Value::Integer(number as i64),
            Self::Decimal => Value::Double(self.text(number)),
        }
    }
}
