//! LCS: the longest common subsequence of two values, found by dynamic programming.
//!
//! The table has 4 bytes for each pair of bytes. For two values of 16 MiB that would be a petabyte,
//! so the size of the table is limited.

use super::writer::ReplyWriter;
use crate::request::Answer;
use crate::types::base::limit_errors::LCS_TOO_LONG;

/// The maximum number of cells. Such a table takes 1 MiB and about a millisecond.
const MAX_TABLE_CELLS: usize = 256 << 10;

/// The options of LCS. Without options it returns the subsequence itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lcs {
    /// LEN: return only the length.
    pub length_only: bool,
    /// IDX: return the positions of the matches in both values.
    pub positions: bool,
    /// WITHMATCHLEN: also return the length of each match.
    pub with_lengths: bool,
    /// MINMATCHLEN: leave out shorter matches.
    pub min_match_length: i64,
}

/// A run of bytes that both values have.
struct Match {
    start_in_a: usize,
    start_in_b: usize,
    length: usize,
}

impl Lcs {
    /// Writes the reply for the values `a` and `b`.
    pub fn write(&self, a: &[u8], b: &[u8], out: &mut ReplyWriter<'_>) {
        let Some(table) = Table::of(a, b) else {
            return out.error(LCS_TOO_LONG);
        };
        let number = |number: usize| i64::try_from(number).expect("a value fits into memory");
        if self.length_only {
            return out.integer(number(table.length()));
        }

        let (common, matches) = table.backtrack(a, b);
        if !self.positions {
            return out.bulk(&common);
        }

        let wanted = |found: &&Match| number(found.length) >= self.min_match_length;
        let matches: Vec<&Match> = matches.iter().filter(wanted).collect();
        out.map(2);
        out.bulk("matches");
        out.array(matches.len());
        for &Match { start_in_a, start_in_b, length } in matches {
            out.array(if self.with_lengths { 3 } else { 2 });
            for start in [start_in_a, start_in_b] {
                out.array(2);
                out.integer(number(start));
                out.integer(number(start + length - 1));
            }
            if self.with_lengths {
                out.integer(number(length));
            }
        }
        out.bulk("len");
        out.integer(number(table.length()));
    }
}

/// The size of the table for two values, or `None` if that exceeds the limit.
fn count_cells(a: &[u8], b: &[u8]) -> Option<usize> {
    if a.is_empty() || b.is_empty() {
        return Some(1);
    }
    (a.len() + 1).checked_mul(b.len() + 1).filter(|&cells| cells <= MAX_TABLE_CELLS)
}

/// Checks that the two values which LCS has read are short enough.
pub fn check_answers(answers: &[Answer]) -> Result<(), &'static str> {
    let [Answer::Item(Some(a)), Answer::Item(Some(b))] = answers else { return Ok(()) };
    count_cells(&a.value, &b.value).map(drop).ok_or(LCS_TOO_LONG)
}

/// `cells[i * width + j]` is the length of the longest common subsequence of the first `i` bytes of
/// one value and the first `j` bytes of the other.
struct Table {
    cells: Vec<u32>,
    width: usize,
}

impl Table {
    fn of(a: &[u8], b: &[u8]) -> Option<Self> {
        if a.is_empty() || b.is_empty() {
            return Some(Self { cells: vec![0; 1], width: 1 });
        }

        let mut table = Self { cells: vec![0; count_cells(a, b)?], width: b.len() + 1 };
        for (i, x) in (1..).zip(a) {
            for (j, y) in (1..).zip(b) {
                table.cells[i * table.width + j] = if x == y {
                    table.at(i - 1, j - 1) + 1
                } else {
                    table.at(i - 1, j).max(table.at(i, j - 1))
                };
            }
        }
        Some(table)
    }

    fn at(&self, i: usize, j: usize) -> u32 {
        self.cells[i * self.width + j]
    }

    fn length(&self) -> usize {
        self.cells.last().map_or(0, |&length| length as usize)
    }

    /// Returns the subsequence, and its matches from the last to the first, in the order of Redis.
    fn backtrack(&self, a: &[u8], b: &[u8]) -> (Vec<u8>, Vec<Match>) {
        let mut common = Vec::with_capacity(self.length());
        let mut matches = Vec::<Match>::new();

        let mut i = a.len();
        let mut j = b.len();
        while i > 0 && j > 0 {
            if a[i - 1] == b[j - 1] {
                i -= 1;
                j -= 1;
                common.push(a[i]);
                match matches.last_mut() {
                    Some(last) if last.start_in_a == i + 1 && last.start_in_b == j + 1 => {
                        *last = Match { start_in_a: i, start_in_b: j, length: last.length + 1 };
                    }
                    _ => matches.push(Match { start_in_a: i, start_in_b: j, length: 1 }),
                }
            } else if self.at(i - 1, j) > self.at(i, j - 1) {
                i -= 1;
            } else {
                j -= 1;
            }
        }

        common.reverse();
        (common, matches)
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::commands::reply::writer::Dialect;

    fn reply(lcs: &Lcs, a: &str, b: &str) -> String {
        let mut bytes = BytesMut::new();
        lcs.write(
            a.as_bytes(),
            b.as_bytes(),
            &mut ReplyWriter { bytes: &mut bytes, dialect: Dialect::Resp2 },
        );
        String::from_utf8(bytes.to_vec()).unwrap().replace("\r\n", " ")
    }

    /// The example is that of the Redis documentation.
    #[test]
    fn lcs_replies_are_those_of_redis() {
        let reply = |lcs| reply(&lcs, "ohmytext", "mynewtext");
        assert_eq!(reply(Lcs::default()), "$6 mytext ");
        assert_eq!(reply(Lcs { length_only: true, ..Lcs::default() }), ":6 ");
        let positions = Lcs { positions: true, ..Lcs::default() };
        assert_eq!(
            reply(positions.clone()),
            "*4 $7 matches *2 *2 *2 :4 :7 *2 :5 :8 *2 *2 :2 :3 *2 :0 :1 $3 len :6 "
        );
        assert_eq!(
            reply(Lcs { min_match_length: 4, with_lengths: true, ..positions }),
            "*4 $7 matches *1 *3 *2 :4 :7 *2 :5 :8 :4 $3 len :6 "
        );
    }

    #[test]
    fn large_values_are_refused() {
        let long = "x".repeat(1 << 20);
        assert!(reply(&Lcs::default(), &long, &long).starts_with("-ERR"));
        assert_eq!(reply(&Lcs::default(), "", ""), "$0  ");
    }
}
