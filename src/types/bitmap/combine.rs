//! BITOP, which combines strings bit by bit. Shorter ones are padded with zeros.

use super::bits::Bits;
use crate::types::base::args::Args;
use crate::types::base::data::{Content, Data, Object, Outcome};
use crate::types::base::reply::count;
use crate::types::base::syntax::SYNTAX;
use crate::types::collection::CHUNK_BYTES;
use crate::util::format::{Format, Stored};

/// The rule for the bits that are 1 in the result.
#[derive(Clone, Copy)]
enum Operator {
    And,
    Or,
    Xor,
    Not,
    /// They are 1 in the first source, and in no other.
    Diff,
    /// They are 1 in another source, but not in the first.
    Diff1,
    /// They are 1 in the first source, and in at least one other.
    AndOr,
    /// They are 1 in exactly one source.
    One,
}

impl Operator {
    fn of(args: &Args) -> Option<Self> {
        match &args.keyword(1)[..] {
            b"and" => Some(Self::And),
            b"or" => Some(Self::Or),
            b"xor" => Some(Self::Xor),
            b"not" => Some(Self::Not),
            b"diff" => Some(Self::Diff),
            b"diff1" => Some(Self::Diff1),
            b"andor" => Some(Self::AndOr),
            b"one" => Some(Self::One),
            _ => None,
        }
    }

    fn is_known_in(self, format: Format) -> bool {
        match self {
            Self::And | Self::Or | Self::Xor | Self::Not => true,
            Self::Diff | Self::Diff1 | Self::AndOr | Self::One => {
                format.has(Stored::BitopOperators)
            }
        }
    }

    fn check_sources(self, args: &Args) -> Outcome<()> {
        let rule = match (self, args.from(3).len()) {
            (Self::Not, 2..) => "a single source key",
            (Self::Diff | Self::Diff1 | Self::AndOr, ..2) => "at least two source keys",
            _ => return Ok(()),
        };
        let name = args.shown(1).to_ascii_uppercase();
        Err(format!("ERR BITOP {name} must be called with {rule}.").into())
    }

    /// Computes a chunk of the result, which holds zeros so far, from that chunk of each source.
    /// It reads `chunks` to the end, which moves each source on to its next chunk.
    fn apply<'a>(self, result: &mut [u8], chunks: impl Iterator<Item = &'a [u8]>) {
        match self {
            Self::And => {
                result.fill(0xff);
                chunks.for_each(|chunk| fold(result, chunk, |a, b| a & b));
            }
            Self::Or => chunks.for_each(|chunk| fold(result, chunk, |a, b| a | b)),
            Self::Xor => chunks.for_each(|chunk| fold(result, chunk, |a, b| a ^ b)),
            Self::Not => chunks.for_each(|chunk| fold(result, chunk, |_, b| !b)),
            Self::Diff => against_others(result, chunks, |others, first| first & !others),
            Self::Diff1 => against_others(result, chunks, |others, first| others & !first),
            Self::AndOr => against_others(result, chunks, |others, first| first & others),
            Self::One => {
                let mut repeated = [0; CHUNK_BYTES];
                for chunk in chunks {
                    for ((seen, repeated), byte) in result.iter_mut().zip(&mut repeated).zip(chunk)
                    {
                        *repeated |= *seen & byte;
                        *seen |= byte;
                    }
                }
                fold(result, &repeated, |seen, repeated| seen & !repeated);
            }
        }
    }
}

/// Joins each byte of the result with that of a chunk, or with 0 beyond the end of the chunk.
fn fold(result: &mut [u8], chunk: &[u8], join: impl Fn(u8, u8) -> u8) {
    result.iter_mut().zip(chunk).for_each(|(byte, &other)| *byte = join(*byte, other));
    result.iter_mut().skip(chunk.len()).for_each(|byte| *byte = join(*byte, 0));
}

/// Joins the OR of all chunks but the first with the first.
fn against_others<'a>(
    result: &mut [u8],
    mut chunks: impl Iterator<Item = &'a [u8]>,
    join: impl Fn(u8, u8) -> u8,
) {
    let first = chunks.next().unwrap_or_default();
    chunks.for_each(|chunk| fold(result, chunk, |a, b| a | b));
    fold(result, first, join);
}

pub fn bitop(args: &Args, data: &mut Data) -> Outcome {
    let is_known = |operator: &Operator| operator.is_known_in(data.format);
    let operator = Operator::of(args).filter(is_known).ok_or(SYNTAX)?;
    operator.check_sources(args)?;

    let sources = args.from(3).map(|key| Bits::open(data, key)).collect::<Outcome<Vec<_>>>()?;
    let len = sources.iter().map(|source| source.len).max().unwrap_or(0);
    data.spend_bytes(len.saturating_mul(sources.len() + 1))?;

    let mut result = vec![0; len];
    let numbers = 0..len.div_ceil(CHUNK_BYTES);
    let mut readers = Vec::from_iter(sources.iter().map(|source| source.chunks(numbers.clone())));
    for part in result.chunks_mut(CHUNK_BYTES) {
        operator.apply(part, readers.iter_mut().map(|chunks| chunks.next().unwrap_or_default()));
    }

    // An empty result deletes the destination.
    if len > 0 || data.object(&args[2])?.is_some() {
        let object = Object { content: Content::String(result.into()), expiry_ms: None };
        *data.object_mut(&args[2]) = (len > 0).then_some(object);
    }
    Ok(count(len))
}
