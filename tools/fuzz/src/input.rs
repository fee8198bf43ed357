//! Takes inputs apart, and puts seeds together.

/// The parts of an input have a separator and no lengths, so that a mutation can resize one.
const SEPARATOR: &[u8] = b"~~~";

/// Splits an input into its parts. There is at least one.
pub fn split(mut input: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    while let Some(at) = input.windows(SEPARATOR.len()).position(|bytes| bytes == SEPARATOR) {
        parts.push(&input[..at]);
        input = &input[at + SEPARATOR.len()..];
    }
    parts.push(input);
    parts
}

pub fn join(parts: &[Vec<u8>]) -> Vec<u8> {
    parts.join(SEPARATOR)
}

/// Prepends the byte that tells a target how to treat the rest.
pub fn tagged(tag: u8, rest: &[u8]) -> Vec<u8> {
    [&[tag][..], rest].concat()
}

/// Returns the bytes that an encoder appends.
pub fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut buffer = Vec::new();
    encode(&mut buffer);
    buffer
}

/// Returns `None` unless the text consists of pairs of hexadecimal digits.
pub fn from_hex(text: &str) -> Option<Vec<u8>> {
    let byte_at = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte_at).collect()
}

/// Continues a CRC-32 over several byte strings.
pub fn crc(initial: u32, parts: &[&[u8]]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(initial);
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize()
}

/// Checks a round trip for a decoder that also accepts forms which the encoder never writes.
/// `rewrite` decodes and encodes, and has to leave its own result unchanged.
#[track_caller]
pub fn assert_stable(input: &[u8], rewrite: impl Fn(&[u8]) -> Option<Vec<u8>>) {
    let Some(once) = rewrite(input) else { return };
    let twice = rewrite(&once);
    assert_eq!(twice, Some(once), "a round trip changes the encoding");
}
