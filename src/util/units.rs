//! Durations and sizes as people write them: `500ms`, `10s`, `1h30m`, `512m`, `1gb`, `4Gi`.
//!
//! Flags of both programs and the `ttl` of HTTP requests are read by these functions, so a
//! value that works in one place works in all.

use std::time::Duration;

const MILLISECONDS: [(&str, u64); 6] =
    [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000), ("", 1000)];

/// As in Redis' configuration: `k` is 1,000 and `kb` is 1,024. `KiB` and Kubernetes' `Ki` are `kb`.
const BYTES: [(&str, u64); 16] = [
    ("", 1),
    ("b", 1),
    ("k", 1000),
    ("m", 1_000_000),
    ("g", 1_000_000_000),
    ("kb", 1 << 10),
    ("mb", 1 << 20),
    ("gb", 1 << 30),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
    ("ki", 1 << 10),
    ("mi", 1 << 20),
    ("gi", 1 << 30),
    ("ti", 1 << 40),
];

/// Why a text is no duration or no size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text isn't a whole number with a known unit.
    #[error("write a whole number and its unit, like 500ms, 10s, 5m, 2h or 1d")]
    NoDuration,
    /// The text isn't a whole number with a known unit.
    #[error("write a whole number of bytes, or one with a unit, like 512mb or 1gb")]
    NoSize,
    /// A duration of zero, which no setting means.
    #[error("it has to be longer than 0")]
    Zero,
    /// The number doesn't fit into 64 bits.
    #[error("it is too large")]
    TooLarge,
}

/// Reads a duration, which may have several parts, as in `1h30m`. A number alone is in seconds.
pub fn duration(text: &str) -> Result<Duration, Error> {
    if text.is_empty() {
        return Err(Error::NoDuration);
    }

    // A new part begins wherever a digit follows a unit.
    let parts = text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() || !b.is_ascii_digit());
    let mut total_ms: u64 = 0;
    for part in parts.map(String::from_utf8_lossy) {
        // In `1h30`, the last number looks like minutes, but would be seconds.
        if part.len() < text.len() && part.ends_with(|c: char| c.is_ascii_digit()) {
            return Err(Error::NoDuration);
        }
        let ms = with_unit(&part, &MILLISECONDS, Error::NoDuration)?;
        total_ms = total_ms.checked_add(ms).ok_or(Error::TooLarge)?;
    }

    if total_ms == 0 {
        return Err(Error::Zero);
    }
    Ok(Duration::from_millis(total_ms))
}

/// Reads a size in bytes.
pub fn bytes(text: &str) -> Result<u64, Error> {
    with_unit(text, &BYTES, Error::NoSize)
}

fn with_unit(text: &str, units: &[(&str, u64)], otherwise: Error) -> Result<u64, Error> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    if digits == 0 {
        return Err(otherwise);
    }

    let (number, unit) = text.split_at(digits);
    let known = units.iter().find(|(name, _)| unit.eq_ignore_ascii_case(name));
    let &(_, factor) = known.ok_or(otherwise)?;
    let number: u64 = number.parse().map_err(|_| Error::TooLarge)?;
    number.checked_mul(factor).ok_or(Error::TooLarge)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        for (text, ms) in [("500ms", 500), ("2", 2000), ("10S", 10_000), ("1d", 86_400_000)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        assert_eq!(duration("1h30m0s5ms"), Ok(Duration::from_millis(5_400_005)));

        for text in ["", "s", "-1s", "+1s", "1.5s", "10 s", "60 seconds", "1h30", "1h 5m", "1w"] {
            assert_eq!(duration(text), Err(Error::NoDuration), "{text}");
        }
        assert_eq!(duration("0s"), Err(Error::Zero));
        assert_eq!(duration("99999999999999999999s"), Err(Error::TooLarge));
        assert_eq!(duration("9999999999999999h"), Err(Error::TooLarge));
    }

    #[test]
    fn sizes_have_the_units_of_redis() {
        for (text, size) in
            [("0", 0), ("4096", 4096), ("1k", 1000), ("1kb", 1024), ("512MB", 512 << 20)]
        {
            assert_eq!(bytes(text), Ok(size), "{text}");
        }
        assert_eq!(bytes("2GiB"), Ok(2 << 30));

        for text in ["", "gb", "-1", "1.5gb", "1 gb", "1tb"] {
            assert_eq!(bytes(text), Err(Error::NoSize), "{text}");
        }
        assert_eq!(bytes("99999999999gb"), Err(Error::TooLarge));
    }

    #[test]
    fn sizes_have_the_binary_units_of_kubernetes() {
        for (text, size) in
            [("1Ki", 1024), ("512Mi", 512 << 20), ("4Gi", 4 << 30), ("2Ti", 2 << 40)]
        {
            assert_eq!(bytes(text), Ok(size), "{text}");
        }
        assert_eq!(bytes("4G"), Ok(4_000_000_000));
        assert_eq!(bytes("1.5Gi"), Err(Error::NoSize));
        assert_eq!(bytes("16777216Ti"), Err(Error::TooLarge));
    }
}
