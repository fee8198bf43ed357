//! Tests of streams that need a clock or many entries.

use crate::collection::Kind;
use crate::types::Content;
use crate::types::tests::Keys;

#[test]
fn ids_rise_and_idle_times_are_not_negative_when_the_clock_goes_back() {
    let mut keys = Keys::default();
    keys.context.offset_ms = 500;
    keys.check(
        "XADD s * a 1 => 500-0
         XGROUP CREATE s g 0 => OK
         XREADGROUP GROUP g ada BLOCK 0 STREAMS s s > > => [s [[500-0 [a 1]]]]",
    );
    keys.context.offset_ms = 400;
    keys.check("XADD s * a 2 => 500-1 \n XPENDING s g - + 9 => [[500-0 ada 0 1]]");
    keys.context.now_ms = 130;
    keys.check(
        "XINFO CONSUMERS s g => [[name ada pending 1 idle 30 inactive 30]]
         XAUTOCLAIM s g bob 31 - => [0-0 [] []]
         XCLAIM s g bob 30 500 500 IDLE 7 => [[500-0 [a 1]]]
         XPENDING s g IDLE 7 - + 9 => [[500-0 bob 7 2]]
         XPENDING s g - + 9 ada => []",
    );
}

#[test]
fn a_rough_trim_removes_whole_blocks_and_an_emptied_stream_keeps_one_row() {
    let mut keys = Keys::default();
    (0..450).for_each(|_| _ = keys.run("XADD s 1-* a b"));
    keys.run("XGROUP CREATE s g 0");
    keys.run("XREADGROUP GROUP g ada STREAMS s >");
    keys.check(
        "XRANGE s (1-254 + COUNT 2 => [[1-255 [a b]] [1-256 [a b]]]
         XTRIM s MAXLEN ~ 351 => 0
         XTRIM s MAXLEN ~ 0 LIMIT 199 => 100
         XTRIM s MINID ~ 1-399 => 200
         XTRIM s MAXLEN ~ 0 => 150
         XPENDING s g => [450 1-0 1-449 [[ada 450]]]
         XGROUP DESTROY s g => 1",
    );
    let content = keys.find(b"s").unwrap().content;
    assert!(matches!(content, Content::Rows(Kind::Stream, rows) if rows.len() == 1));
}
