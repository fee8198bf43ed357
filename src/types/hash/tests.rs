//! Tests what depends on time, which a comparison with Redis can't.

use crate::types::Call;
use crate::types::tests::Keys;

#[test]
fn a_field_expires_at_its_latest_expiry_time() {
    let mut keys = Keys::default();
    keys.context.offset_ms = 5000;
    keys.check(
        "HSETEX h PX 10 FIELDS 4 a 1 b 2 c 3 d 4 => 1
         HINCRBY h a 1 => 2
         HSET h b 5 => 0
         HPEXPIREAT h 5011 GT FIELDS 3 b c x => [0 1 -2]
         HGETDEL h FIELDS 2 d d => [4 nil]",
    );

    keys.context.now_ms = 10;
    keys.check(
        "HLEN h => 2
         HTTL h FIELDS 3 a b c => [-2 -1 1]
         HPEXPIRETIME h FIELDS 1 c => [5011]
         HINCRBY h a 1 => 1
         HGETALL h => [b 5 c 3 a 1]",
    );
}

#[test]
fn no_reply_depends_on_whether_due_fields_are_removed() {
    let script = "HLEN h, HGETALL h, HGET h 0, HDEL h 0, HSCAN h 0, HRANDFIELD h -20, \
        HRANDFIELD h 999, HPERSIST h FIELDS 1 0, HSETEX h FXX FIELDS 1 0 v, HSET h 9 v x v 5 v, \
        HSETEX h KEEPTTL FIELDS 1 1 v, HINCRBY h 2 1, HLEN h, HKEYS h";
    for live in [3, 127, 128, 300] {
        let [hidden, removed] = [1, 0].map(|ttl| {
            let mut keys = Keys::default();
            for i in (0..200 + live).rev() {
                keys.run(&format!("HSET h {i} v"));
            }
            for i in 0..200 {
                keys.run(&format!("HPEXPIRE h {ttl} FIELDS 1 {i}"));
            }

            keys.context.now_ms = 1;
            script.split(',').map(|line| keys.run(line)).collect::<Vec<_>>()
        });
        assert_eq!(hidden, removed, "{live} live fields");
    }
}

#[test]
fn only_an_option_is_an_absolute_expiry_time() {
    let call = |line: &str| Call::parse(0, &line.split(' ').collect::<Vec<_>>()).unwrap();
    assert!(call("HSETEX h FIELDS 1 a b EXAT 5").has_absolute_expiry());
    assert!(!call("HSETEX h FIELDS 1 EXAT 5").has_absolute_expiry());
}
