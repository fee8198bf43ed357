//! Exact decimal numbers with 17 places, for INCRBYFLOAT and INCREX.
//!
//! Binary floating-point numbers would give 0.30000000000000004 for 0.1 + 0.2, and the extended
//! precision that Redis uses differs between machines. Here a number is an integer in units of
//! 10^-17, so sums are exact. Redis prints at most 17 places, too. Further places are rounded to
//! the nearest number, and halves to the even one.
//!
//! Numbers are limited to ±10^20, which fits into an i128. Redis allows 10^4932, with a precision
//! of 19 digits.

/// The number of decimal places.
const PLACES: i32 = 17;

/// The number 1.
const ONE: i128 = 100_000_000_000_000_000;

/// The largest number.
pub(crate) const LIMIT: i128 = 100_000_000_000_000_000_000 * ONE;

/// The maximum length of a number's text. Redis has the same limit. Reading 16 MiB of zeros would
/// take a tenth of a second, on every node and for every command.
pub(crate) const TEXT_BYTES: usize = 5 * 1024;

/// A number within ±10^20, in units of 10^-17.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decimal(pub(crate) i128);

impl Decimal {
    /// The number 0.
    pub const ZERO: Self = Self(0);

    /// Parses a number such as `-12.5`, `.5`, `3.` or `1.5e3`. Spaces, words like `inf`, exponents
    /// beyond ±10,000 and texts above 5 KiB are not allowed.
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text.len() > TEXT_BYTES {
            return None;
        }

        let (negative, rest) = match text {
            [b'-', rest @ ..] => (true, rest),
            [b'+', rest @ ..] => (false, rest),
            rest => (false, rest),
        };
        let end = rest.iter().position(|byte| matches!(byte, b'e' | b'E'));
        let (digits, exponent) = match end {
            Some(end) => (&rest[..end], parse_exponent(&rest[end + 1..])?),
            None => (rest, 0),
        };

        let value = scale(digits, exponent)?;
        let signed = if negative { -value } else { value };
        (signed.abs() <= LIMIT).then_some(Self(signed))
    }

    /// Adds two numbers. Returns `None` if the sum is out of range.
    pub fn checked_add(self, other: Self) -> Option<Self> {
        Some(Self(self.0 + other.0)).filter(|sum| sum.0.abs() <= LIMIT)
    }
}

/// Writes the number without trailing zeros.
impl std::fmt::Display for Decimal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let whole = self.0.abs() / ONE;
        let fraction = self.0.abs() % ONE;
        let sign = if self.0 < 0 { "-" } else { "" };
        let places = format!("{fraction:017}");
        match places.trim_end_matches('0') {
            "" => write!(f, "{sign}{whole}"),
            places => write!(f, "{sign}{whole}.{places}"),
        }
    }
}

fn parse_exponent(text: &[u8]) -> Option<i32> {
    let text = std::str::from_utf8(text).ok()?;
    text.parse().ok().filter(|exponent: &i32| exponent.unsigned_abs() <= 10_000)
}

/// Multiplies digits, which may contain a point, by 10 to the power of `exponent`. The result is in
/// units of 10^-17.
fn scale(digits: &[u8], exponent: i32) -> Option<i128> {
    let point = digits.iter().position(|&byte| byte == b'.').unwrap_or(digits.len());
    let fraction = digits.get(point + 1..).unwrap_or_default();
    let all = || digits[..point].iter().chain(fraction);
    if all().next().is_none() || !all().all(u8::is_ascii_digit) {
        return None;
    }

    // The exponent of the first digit, in these units.
    let first = i32::try_from(point).ok()? - 1 + exponent + PLACES;
    let mut value = 0i128;
    // Digits beyond the last place, which determine how the number is rounded.
    let mut first_dropped = 0;
    let mut more_dropped = false;
    for (i, byte) in (0..).zip(all()) {
        let digit = byte - b'0';
        let place = first - i;
        if place >= 0 && digit > 0 {
            let weight = 10i128.checked_pow(place.cast_unsigned())?;
            value = value.checked_add(weight.checked_mul(i128::from(digit))?)?;
            if value > LIMIT {
                return None;
            }
        } else if place == -1 {
            first_dropped = digit;
        } else if place < -1 {
            more_dropped |= digit != 0;
        }
    }

    // An exact half is rounded to the even number.
    let is_odd = value % 2 != 0;
    let rounds_up = first_dropped > 5 || (first_dropped == 5 && (more_dropped || is_odd));
    Some(value + i128::from(rounds_up))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(a: &str, b: &str) -> Option<String> {
        let a = Decimal::parse(a.as_bytes())?;
        let b = Decimal::parse(b.as_bytes())?;
        Some(a.checked_add(b)?.to_string())
    }

    #[test]
    fn sums_are_exact() {
        let table = [
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("0.1", "0.2", "0.3"),
            ("3", "-5.5", "-2.5"),
            ("-0.5", "0.5", "0"),
            (".5", "3.", "3.5"),
            ("+1", "0", "1"),
            ("1e-17", "0", "0.00000000000000001"),
            ("1e-18", "0", "0"),
            ("15e-18", "0", "0.00000000000000002"),
            ("25e-18", "0", "0.00000000000000002"),
            ("25.1e-18", "0", "0.00000000000000003"),
            ("0.000000000000000009999", "0", "0.00000000000000001"),
            ("1e20", "0", "100000000000000000000"),
            ("000000000000000000000000000000000000000000000000001", "0", "1"),
        ];
        for (a, b, expected) in table {
            assert_eq!(sum(a, b).as_deref(), Some(expected), "{a} + {b}");
        }
    }

    #[test]
    fn invalid_numbers_are_refused() {
        let texts = [
            "",
            ".",
            "-",
            "+-1",
            "1e",
            "e1",
            "1.2.3",
            " 1",
            "1 ",
            "nan",
            "inf",
            "0x1",
            "1e21",
            "1e99999999999",
            "1e-2147483648",
            "-1e21",
            "2e21",
            "34e20",
            "9999999999999999999999",
            "100000000000000000000.1",
            "1e5.5",
            "\u{661}",
        ];
        for text in texts {
            assert_eq!(Decimal::parse(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(Decimal::parse(&[b'0'; TEXT_BYTES]), Some(Decimal::ZERO));
        assert_eq!(Decimal::parse(&[b'0'; TEXT_BYTES + 1]), None);
        assert_eq!(sum("1e20", "1"), None);
        assert_eq!(sum("-1e20", "-0.1"), None);
    }

    #[test]
    fn a_printed_number_is_parsed_as_the_same_number() {
        for value in [0, 1, -1, ONE, -ONE, LIMIT, -LIMIT, LIMIT - 1, 123_456_789, ONE / 3] {
            let decimal = Decimal(value);
            assert_eq!(Decimal::parse(decimal.to_string().as_bytes()), Some(decimal));
        }
    }
}
