//! Scores as rows hold them, and as text. Rows hold -0 as 0, because the two are equal.

use std::fmt;
use std::sync::LazyLock;

use crate::types::base::data::Outcome;
use crate::types::base::reply::Element;
use crate::types::base::value::Value;

pub const NOT_A_FLOAT: &str = "ERR value is not a valid float";

const SIGN: u64 = 1 << 63;

/// A number that sorts like the score.
pub fn to_number(score: f64) -> u64 {
    if score < 0.0 { !score.to_bits() } else { score.to_bits() | SIGN }
}

pub fn from_number(number: u64) -> f64 {
    f64::from_bits(if number < SIGN { !number } else { number ^ SIGN })
}

pub fn from_bytes(bytes: &[u8]) -> f64 {
    f64::from_be_bytes(std::array::from_fn(|i| bytes.get(i).copied().unwrap_or(0)))
}

/// Parses a score. It refuses NaN, and a number that would be rounded to 0 or to infinity.
pub fn parse_score(text: &[u8]) -> Option<f64> {
    let score = parse(text)?;
    if score != 0.0 && score.is_finite() {
        return Some(score);
    }

    let mut mantissa = text.iter().take_while(|byte| !b"eEpP".contains(byte));
    let was_rounded = mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
    (!was_rounded).then_some(score)
}

/// Parses the bound of a range, which may also be empty, rounded, or begin with spaces.
pub fn parse_bound(text: &[u8]) -> Option<f64> {
    if text.is_empty() { Some(0.0) } else { parse(text.trim_ascii_start()) }
}

fn parse(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    text.parse().ok().or_else(|| parse_hexadecimal(text)).filter(|score| !score.is_nan())
}

/// Parses a number such as `-0x1.8p3`, as C does.
fn parse_hexadecimal(text: &str) -> Option<f64> {
    let (prefix, rest) = text.split_once(['x', 'X'])?;
    if !["0", "+0", "-0"].contains(&prefix) {
        return None;
    }
    let (mantissa, exponent) = rest.split_once(['p', 'P']).unwrap_or((rest, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));

    let digits = u128::from_str_radix(&format!("+{whole}{fraction}"), 16).ok()? as f64;
    let fraction_bits = i32::try_from(4 * fraction.len()).ok()?;
    let exponent = exponent.parse::<i32>().ok()?.checked_sub(fraction_bits)?;
    Some(libm::scalbn(if prefix == "-0" { -digits } else { digits }, exponent))
}

/// A number in a reply, with the digits and the notation of Redis.
pub struct Score(pub f64);

impl From<Score> for Value {
    fn from(score: Score) -> Self {
        Self::Double(score.to_string())
    }
}

impl Element for Score {
    fn put(self, buffer: &mut Vec<u8>) -> Outcome<()> {
        Value::from(self).put(buffer)
    }
}

impl fmt::Display for Score {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str(if self.0.is_sign_negative() { "-" } else { "" })?;
        let size = self.0.abs();
        let whole = size as u64;
        if !size.is_finite() {
            return out.write_str("inf");
        }
        if whole as f64 == size && whole <= 1 << 62 {
            return whole.fmt(out);
        }

        let (digits, power) = decimal(size);
        let exponent = power + digits.max(1).ilog10() as i32;
        let is_plain = if power < 0 { power > -7 || exponent.abs() < 4 } else { power < 8 };

        // A negative number of decimal places stands for zeros before the point.
        let places = if is_plain { -power } else { exponent - power };
        let unit = 10u128.pow(places.unsigned_abs());
        let width = places as usize;
        match places {
            ..=0 => write!(out, "{}", digits * unit)?,
            _ => write!(out, "{}.{:0width$}", digits / unit, digits % unit)?,
        }
        if is_plain { Ok(()) } else { write!(out, "e{exponent:+}") }
    }
}

/// Ten to the power of `decimal` is about `mantissa` times two to the power of `binary`.
struct Power {
    decimal: i32,
    /// It has 64 bits.
    mantissa: u128,
    binary: i32,
}

/// Every eighth power of ten, in rising order. They are computed with 124 bits, and then rounded.
static POWERS: LazyLock<Vec<Power>> = LazyLock::new(|| {
    let power = |decimal: i32| {
        let mut mantissa = 1u128 << 123;
        let mut binary = -123;
        for _ in 0..decimal.abs() {
            mantissa = if decimal < 0 { mantissa / 10 } else { mantissa * 10 };
            binary += 4 - mantissa.leading_zeros() as i32;
            mantissa = mantissa << mantissa.leading_zeros() >> 4;
        }
        Power { decimal, mantissa: (mantissa + (1 << 59)) >> 60, binary: binary + 60 }
    };
    (-348..=340).step_by(8).map(power).collect()
});

/// Returns the digits of a positive, finite number, and the power of ten of the last digit.
///
/// This is Loitsch's algorithm Grisu2, which Redis uses. Rust's own digits are sometimes fewer or
/// closer, as for 1e23, and a user's program that compares scores as text would notice.
fn decimal(number: f64) -> (u128, i32) {
    // A double has 52 bits of fraction, and 1075 is its exponent's bias of 1023 plus those 52.
    // The number equals `(mantissa << zeros) * 2^binary`.
    let biased = (number.to_bits() >> 52) as i32;
    let fraction = number.to_bits() % (1 << 52);
    let mantissa = fraction | u64::from(biased > 0) << 52;
    let zeros = mantissa.leading_zeros();
    let binary = biased.max(1) - 1075 - zeros as i32;

    // The number is scaled to a fixed point, with 32 to 60 bits after the point.
    let point = |power: &Power| -(binary + power.binary + 64);
    let power = &POWERS[POWERS.partition_point(|power| point(power) > 60)];
    let scale =
        |quarters: u64| (u128::from(quarters << (zeros - 2)) * power.mantissa + (1 << 63)) >> 64;

    // In quarters of the last bit, the midpoints to the neighbouring doubles are 2 away. Below a
    // power of two, doubles are twice as dense, so that one is 1 away. Each `- 1` allows for rounding.
    // Every decimal from `top` down to `top - room` is parsed as the number, which is `top - target`.
    let top = scale(4 * mantissa + 2) - 1;
    let mut room = top - scale(4 * mantissa - if fraction == 0 { 1 } else { 2 }) - 1;
    let mut target = top - scale(4 * mantissa);

    // The digits are those of `top`, without as large a rest as the room allows.
    let mut unit: u128 = 1 << point(power);
    let mut exponent = -power.decimal;
    let mut digits = top / unit;
    let mut rest = top % unit;
    let needs_fraction = rest > room;
    if needs_fraction {
        while rest >= room {
            digits = digits * 10 + ((rest * 10) >> point(power));
            rest = (rest * 10) & (unit - 1);
            room *= 10;
            target *= 10;
            exponent -= 1;
        }
    } else {
        while top % (unit * 10) <= room {
            unit *= 10;
            exponent += 1;
            digits = top / unit;
            rest = top % unit;
        }
    }

    // The last digit is lowered while that brings the decimal closer to the number.
    while rest + unit <= room && target.abs_diff(rest + unit) < target.abs_diff(rest) {
        digits -= 1;
        rest += unit;
    }
    (digits, exponent)
}
