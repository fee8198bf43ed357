//! Round trips, each encoding, refusals, and a fuzzer that runs for `FUZZ_SECONDS` from `SEED`.

use std::time::Instant;

use super::code::*;
use super::packed::Listpack;
use super::*;
use crate::types::tests::{Keys, show};
use crate::types::{Call, Content};
use crate::util::encoding::digest;

fn restore(keys: &mut Keys, payload: &[u8]) -> String {
    show(&keys.call(&Call::parse(0, &[b"RESTORE", &b"k"[..], b"0", payload, b"REPLACE"]).unwrap()))
}

fn dump(keys: &mut Keys) -> Option<Vec<u8>> {
    keys.call(&Call::parse(0, &["DUMP", "k"]).unwrap()).text().map(<[u8]>::to_vec)
}

/// Shows the key `k`, whatever its type.
fn content(keys: &mut Keys) -> String {
    if let Some(Object { content: Content::String(bytes), .. }) = keys.find(b"k") {
        return bytes.escape_ascii().to_string();
    }
    let queries = "LRANGE k 0 -1,SMEMBERS k,ZRANGE k 0 -1 WITHSCORES,HGETALL k,\
                   HPEXPIRETIME k FIELDS 1 a,XRANGE k - +,XPENDING k g - + 999";
    queries
        .split(',')
        .map(|query| keys.run(query))
        .filter(|reply| !reply.starts_with("WRONGTYPE"))
        .collect()
}

fn assert_round_trip(keys: &mut Keys) {
    let Some(payload) = dump(keys) else { return };
    let mut other = Keys { context: keys.context, ..Keys::default() };
    assert_eq!(restore(&mut other, &payload), "OK");
    assert_eq!(content(&mut other), content(keys));
    assert_eq!(other.run("XINFO GROUPS k"), keys.run("XINFO GROUPS k"));
    assert_eq!(dump(&mut other), Some(payload));
}

#[test]
fn a_consumer_that_has_never_read_stays_inactive_in_a_payload() {
    let mut keys = Keys::default();
    keys.run("XGROUP CREATE k g 0 MKSTREAM");
    keys.run("XGROUP CREATECONSUMER k g idle");
    let consumers = keys.run("XINFO CONSUMERS k g");
    assert!(consumers.contains("-1"), "{consumers}");

    let payload = dump(&mut keys).unwrap();
    assert_eq!(restore(&mut keys, &payload), "OK");
    assert_eq!(keys.run("XINFO CONSUMERS k g"), consumers);
}

fn string(bytes: &[u8]) -> Vec<u8> {
    [&[0x80], &(bytes.len() as u32).to_be_bytes()[..], bytes].concat()
}

fn listpack(elements: &str) -> Vec<u8> {
    let mut block = Listpack::default();
    for element in elements.split_whitespace() {
        match element.parse() {
            Ok(number) => block.number(number),
            Err(_) => block.string(element.as_bytes()),
        }
    }
    string(&block.finish())
}

fn payload(code: u8, parts: &[&[u8]]) -> Vec<u8> {
    seal([&[code], &parts.concat()[..]].concat(), REDIS_8_8)
}

/// A stream with the pending entry `0-1`, and a consumer that lists these sequence numbers.
fn stream(code: u8, owned: &[u128]) -> Vec<u8> {
    let since = |first, bytes: &'static [u8]| if code >= first { bytes } else { &[] };
    let id = &1u128.to_be_bytes();
    let block = listpack("2 1 1 a 0  2 0 0 x 4  3 0 1 y 4  0 1 -1 1 b z 6");
    let entries =
        [b"\x01\x10", &id[..], &block, b"\x02\x01\0", since(STREAM_2, b"\0\x01\0\x02\x03")];
    let group =
        [b"\x01\x01g\0\x01", since(STREAM_2, &[1]), &[1], id, &[0; 8], b"\x07\x01\x01c", &[0; 8]];
    let ids: Vec<u8> = owned.iter().flat_map(|id| id.to_be_bytes()).collect();
    let consumer = [since(STREAM_3, &[0; 8]), &[owned.len() as u8], &ids, since(STREAM_5, &[0])];
    let producers = since(STREAM_4, b"\x09\x09\x01\x01p\x01\x01i\0\x01\x01\0");
    payload(code, &[&entries.concat(), &group.concat(), &consumer.concat(), producers])
}

/// A payload in each encoding, with its content.
fn samples() -> Vec<(Vec<u8>, &'static str)> {
    let ziplist = b"\x17\x17\0\0\0\x14\0\0\0\x04\0\0\x01a\x03\xc0\xfe\xff\x04\x01b\x03\xf4\xff";
    let pairs = &listpack("a -2 b 3");
    let triples = &listpack("a x 9 b y 0");
    let time = &9u64.to_le_bytes();

    let mut samples = vec![
        (payload(STRING, &[b"\xc1\x00\x80"]), "-32768"),
        (payload(STRING, &[b"\xc3\x06\x0d\x01ab\xe0\x02\x01"]), "ababababababa"),
        (payload(LIST, &[b"\x02\x01a\xc0\x07"]), "[a 7]"),
        (payload(LIST_ZIPLIST, &[ziplist]), "[a -2 b 3]"),
        (payload(QUICKLIST_1, &[&[1], ziplist]), "[a -2 b 3]"),
        (payload(QUICKLIST_2, &[b"\x02\x01\x01x\x02", pairs]), "[x a -2 b 3]"),
        (payload(SET, &[b"\x02\x012\x011"]), "[1 2]"),
        (payload(SET_INTSET, &[b"\x0c\x02\0\0\0\x02\0\0\0\xff\xff\x05\0"]), "[-1 5]"),
        (payload(SET_LISTPACK, &[b"\x0a\x0a\0\0\0\x01\0\xdf\xfe\x02\xff"]), "[-2]"),
        (payload(ZSET_TEXT, &[b"\x02\x01a\x031.5\x01b\xff"]), "[[b -inf] [a 1.5]]"),
        (payload(ZSET, &[b"\x01\x01a", &1.5f64.to_le_bytes()]), "[[a 1.5]]"),
        (payload(ZSET_ZIPLIST, &[ziplist]), "[[a -2] [b 3]]"),
        (payload(ZSET_LISTPACK, &[pairs]), "[[a -2] [b 3]]"),
        (payload(HASH, &[b"\x01\x01a\x01x"]), "[a x][-1]"),
        (payload(HASH_ZIPMAP, &[b"\x09\x01\x01a\x01\x02x..\xff"]), "[a x][-1]"),
        (payload(HASH_ZIPLIST, &[ziplist]), "[a -2 b 3][-1]"),
        (payload(HASH_LISTPACK, &[pairs]), "[a -2 b 3][-1]"),
        (payload(HASH_TTL_1, &[b"\x01\x09\x01a\x01x"]), "[a x][9]"),
        (payload(HASH_TTL_2, &[time, b"\x02\x03\x01a\x01x\0\x01b\x01y"]), "[a x b y][11]"),
        (payload(HASH_TTL_LISTPACK_1, &[triples]), "[a x b y][9]"),
        (payload(HASH_TTL_LISTPACK_2, &[time, triples]), "[a x b y][9]"),
        (seal([b"\x16\x01\x01a\x01x", &time[..]].concat(), VALKEY_9), "[a x][9]"),
    ];
    for code in [STREAM_1, STREAM_2, STREAM_3, STREAM_4, STREAM_5] {
        samples.push((stream(code, &[1]), "[[0-1 [a x]] [1-0 [b z]]][[0-1 c 0 7]]"));
    }
    samples
}

/// Commands for each type. A `#` stands for a number, and a `?` for a word.
const WRITES: [&str; 5] = [
    "RPUSH k ? #,LPUSH k ?,LINSERT k BEFORE a ?,RPOP k",
    "SADD k ? #,SADD k #,SPOP k",
    "ZADD k -#.# ? inf #,ZINCRBY k # a,ZPOPMIN k",
    "HSET k a # ? ? # #,HPEXPIRE k # FIELDS 2 a #,HINCRBY k b 1,HDEL k #",
    "XADD k * a ?,XADD k MAXLEN ~ 200 #-# ? # b ?,XGROUP CREATE k g 0,XDEL k 0-#,XACK k g 0-#,\
     XREADGROUP GROUP g # STREAMS k k > 0,XAUTOCLAIM k g c 0 #,XINFO STREAM k FULL,\
     XINFO CONSUMERS k g,XCLAIM k g ? # 0-1 FORCE,XGROUP DELCONSUMER k g c",
];

/// A generator that names its seed when a test fails.
struct Chance {
    seed: u64,
    generated: u64,
}

impl Chance {
    fn from(first: u64) -> impl Iterator<Item = Self> {
        (first..).map(|seed| Self { seed, generated: 0 })
    }

    fn below(&mut self, bound: usize) -> usize {
        self.generated += 1;
        digest([self.seed, self.generated].map(u64::to_le_bytes).as_flattened()) as usize % bound
    }

    fn write(&mut self, keys: &mut Keys, commands: &str) {
        let fill = |letter| match letter {
            '#' => (self.below(1 << 40) >> self.below(48)).to_string(),
            '?' => "w".repeat(1 + self.below(150)),
            _ => letter.to_string(),
        };
        let commands: String = commands.chars().map(fill).collect();
        for line in commands.split(',') {
            if self.below(3) > 0 {
                keys.run(line);
            }
        }
    }
}

impl Drop for Chance {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("repeat with: SEED={} cargo test --lib types::rdb", self.seed);
        }
    }
}

fn setting(name: &str) -> u64 {
    std::env::var(name).map_or(0, |text| text.parse().unwrap())
}

#[test]
fn every_encoding_is_read() {
    for (payload, expected) in samples() {
        let keys = &mut Keys::default();
        assert_eq!([restore(keys, &payload), content(keys)], ["OK", expected], "{}", payload[0]);
    }
}

#[test]
fn both_forms_of_the_length_after_a_listpack_element_are_read() {
    for end in [&b"\x7f\xff\xff"[..], b"\0\xff\xff\xff"] {
        let size = (16_389 + end.len() as u32).to_le_bytes();
        let block = [&size[..], b"\x01\0\xf0\xfa\x3f\0\0", &[b'x'; 16_378], end].concat();
        assert_eq!(restore(&mut Keys::default(), &payload(SET_LISTPACK, &[&string(&block)])), "OK");
    }
}

#[test]
fn random_values_survive_a_round_trip_and_their_memory_is_estimated() {
    for mut chance in Chance::from(setting("SEED")).take(15) {
        let keys = &mut Keys::default();
        let commands = WRITES[chance.seed as usize % 5];
        keys.context.offset_ms = chance.below(3) as i64;
        for _ in 0..=chance.below(400) >> chance.below(6) {
            chance.write(keys, commands);
        }
        assert_round_trip(keys);

        if let Some(Object { content: Content::Rows(_, rows), .. }) = keys.find(b"k") {
            let ratio = estimate(&dump(keys).unwrap()).memory_bytes as f64
                / rows.totals().weight_bytes as f64;
            assert!((0.7..2.0).contains(&ratio), "{ratio}");
        }
    }
}

#[test]
fn fuzzed_payloads_are_refused_or_give_values_that_work() {
    let samples = samples();
    let start = Instant::now();
    let seconds = setting("FUZZ_SECONDS");
    let rounds = (0..).take_while(|&round| round < 5000 || start.elapsed().as_secs() < seconds);
    for (_, mut chance) in rounds.zip(Chance::from(setting("SEED"))) {
        let (body, end) = samples[chance.below(samples.len())].0.split_last_chunk::<10>().unwrap();
        let mut body = body.to_vec();

        for _ in 0..=chance.below(3) {
            let at = chance.below(body.len());
            let span = at..body.len().min(at + 1 + chance.below(20));
            match chance.below(8) {
                0 if at > 0 => _ = body.drain(span),
                1 => _ = body.splice(at..at, body[span].to_vec()),
                2 => body[span].fill([0, 0x7f, 0x80, 0xff][chance.below(4)]),
                3 => {
                    let number = (u64::MAX >> chance.below(3)).to_be_bytes();
                    body.splice(at..=at, [0x81].into_iter().chain(number));
                }
                4 | 5 => body[at] ^= 1 << chance.below(8),
                _ => body[at] = chance.below(256) as u8,
            }
        }

        let keys = &mut Keys::default();
        if restore(keys, &seal(body, end[0].into())) == "OK" {
            assert_round_trip(keys);
            for commands in WRITES {
                chance.write(keys, commands);
            }
            assert_round_trip(keys);
        } else {
            assert!(keys.objects.is_empty());
        }
    }
}

#[test]
fn inconsistent_and_oversized_payloads_change_nothing() {
    let inconsistent = [
        payload(LIST, &[&[0]]),
        payload(STRING, &[b"\x01ab"]),
        payload(SET_LISTPACK, &[&listpack("a a")]),
        payload(HASH_LISTPACK, &[&listpack("a 1 a 2")]),
        payload(ZSET_LISTPACK, &[&listpack("a 1 a 2")]),
        payload(ZSET_LISTPACK, &[&listpack("a nan")]),
        stream(STREAM_3, &[]),
        stream(STREAM_3, &[2]),
        stream(STREAM_3, &[1, 1]),
    ];

    let zeros = |steps: u32| {
        let [stored, plain] = [2 + 3 * steps, 1 + 264 * steps].map(u32::to_be_bytes);
        [b"\xc3\x80", &stored[..], b"\x80", &plain, b"\0\0", &b"\xe0\xff\0".repeat(steps as usize)]
            .concat()
    };
    let entries: String = (1..=3000).map(|i| format!(" 2 0 {i} 0 4")).collect();
    let repeated = listpack(&format!("3000 0 1 {} 0 {entries}", "f".repeat(100_000)));
    let oversized = [
        payload(STRING, &[&zeros(64_000)]),
        payload(LIST, &[&[7], &string(&vec![0; 40_000]), &zeros(60_000).repeat(6)]),
        payload(STREAM_1, &[b"\x01\x10", &[0; 16], &repeated]),
    ];

    let keys = &mut Keys::default();
    keys.run("SADD k old");
    for payload in &inconsistent {
        assert_eq!(restore(keys, payload), DAMAGED.0);
    }
    for payload in &oversized {
        assert_eq!(restore(keys, payload), TOO_LARGE.0);
    }
    assert_eq!(content(keys), "[old]");
}

#[test]
fn expiry_times_in_a_payload_are_unix_times_and_expired_fields_are_dropped() {
    let hash = payload(HASH_TTL_LISTPACK_1, &[&listpack("a x 150 b y 110")]);
    let keys = &mut Keys::default();
    keys.context.now_ms = 10;
    keys.context.offset_ms = 100;
    restore(keys, &hash);
    keys.check("HPTTL k FIELDS 2 a b => [40 -2]");

    keys.run("HSET k c z");
    keys.context.now_ms = 50;
    assert_eq!(restore(keys, &hash), "OK");
    assert!(keys.objects.is_empty());
}
