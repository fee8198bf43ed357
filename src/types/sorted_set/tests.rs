//! Tests of scores, and of sorted sets that are trees.

use super::*;
use crate::types::tests::Keys;
use crate::util::encoding::digest;

#[test]
fn scores_print_as_in_redis() {
    let texts = "-0 -inf 0.1 0.00001 1e-7 1.2345678e-4 5e-324 3479099956230698 4000000000000000000 \
                 5e+18 1234567890123456800000 99999999999999990000000 1.7976931348623157e+308";
    for text in texts.split(' ') {
        assert_eq!(Score(parse_score(text.as_bytes()).unwrap()).to_string(), text);
    }
}

#[test]
fn scores_of_every_exponent_survive_their_text_and_their_rows() {
    for exponent in 0..2047u64 {
        for fraction in [0, 1, digest(&exponent.to_le_bytes()) >> 12, (1 << 52) - 1] {
            let size = f64::from_bits(exponent << 52 | fraction);
            for score in [size, -size] {
                assert_eq!(parse_score(Score(score).to_string().as_bytes()), Some(score));
                let mut set = crate::types::collection::Rows::default();
                super::insert(&mut set, b"member", score);
                assert_eq!(super::score_of(&set, b"member"), Some(score));
                assert_eq!(score::from_number(score::to_number(score)), score);
                assert!(score::to_number(score) < score::to_number(score.next_up()));
            }
        }
    }
}

#[test]
fn both_rows_of_a_member_change_together_in_a_tree() {
    let mut keys = Keys::default();
    keys.run(&(0..1000).fold("ZADD z".to_owned(), |line, i| format!("{line} {i} m{i:03}")));
    keys.check(
        "ZRANGE z (m500 - BYLEX REV LIMIT 1 2 => [m498 m497]
         ZINCRBY z -1000.5 m999 => -1.5
         ZREMRANGEBYSCORE z (0 996 => 996
         ZMPOP 2 none z MAX => [z [[m998 998]]]
         ZSCAN z 0 => [0 [m999 -1.5 m000 0 m997 997]]
         ZRANDMEMBER z -9999999999 => ERR the reply is too large, ask for fewer elements",
    );
}
