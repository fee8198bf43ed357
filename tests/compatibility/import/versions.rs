//! What newer servers write and replicate, and nodes accept only in another form.

use std::fs;

use super::doubles::{bulk, page, payload, scripted};
use super::{Import, assert_same, import, node, save, server, url};
use crate::differential::{REDIS_8, VALKEY_9, ask};
use crate::export::{LIBRARY, fill, run};
use crate::support::resp_client::command;

/// The encodings of a list with the element `a`, and of the beginning of a compact hash.
const LIST: &[u8] = b"\x01\x01\x01a";
const COMPACT: &[u8] = b"\x1f\x01\x01f\x01v";

/// A file of version 15 with these records, and without a checksum.
fn file_of(records: &[u8]) -> Vec<u8> {
    [b"REDIS0015", records, b"\xff", &[0; 8]].concat()
}

/// The payload of FUNCTION DUMP in version 15.
fn functions() -> Vec<u8> {
    let length = (LIBRARY.len() as u32).to_be_bytes();
    payload(&[&[245, 0x80], &length[..], LIBRARY.as_bytes()].concat(), 15)
}

#[test]
fn a_file_of_redis_8_10_is_read_unless_it_has_compact_hashes() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (cluster, address, mut ours) = node(&[]);
    let path = cluster.dir.path().join("dump.rdb");
    let import_bytes = |bytes: Vec<u8>| {
        fs::write(&path, bytes).unwrap();
        import(&address, &[path.to_str().unwrap()])
    };
    for code in [242, 29, 30, 31, 32] {
        import_bytes(file_of(&[0, 1, b'k', 1, b'v', code, 1, b'h']))
            .ends(1, &["compact hashes of Redis 8.10", "nothing was written"]);
    }
    import_bytes([b"REDIS0016\xff", &[0; 8][..]].concat()).ends(1, &["newer than"]);
    assert_eq!(ask(&mut ours, "DBSIZE").integer(), Some(0));

    fill(&mut client);
    let saved = fs::read(save(&mut client)).unwrap();
    import_bytes(file_of(&saved[9..saved.len() - 9])).ends(0, &["; 0 left out"]);
    assert_same(&address, &theirs);
}

#[test]
fn payloads_of_redis_8_10_are_scanned_but_restore_still_refuses_them() {
    let (_cluster, address, mut ours) = node(&[]);
    let mut damaged = payload(LIST, 15);
    damaged[3] = b'b';
    let source = scripted(vec![
        ("FUNCTION DUMP", bulk(&functions())),
        ("SCAN", page("0", "list compact damaged")),
        ("DUMP list", bulk(&payload(LIST, 15))),
        ("DUMP compact", bulk(&payload(COMPACT, 15))),
        ("DUMP damaged", bulk(&damaged)),
        ("PTTL", b":-1\r\n".into()),
    ]);
    let compact = "\"compact\" of database 0: it is a compact hash of Redis 8.10";
    import(&address, &[&source])
        .ends(4, &[compact, "payload is damaged", "imported 1 keys, 1 libraries", "2 left out"]);
    assert_eq!(ask(&mut ours, "LRANGE list 0 -1").text(), "*[$a]");

    // Released versions refuse this entry, so all nodes have to.
    ours.send(&command(&[b"RESTORE".into(), b"k".into(), b"0".into(), payload(LIST, 15)]));
    assert!(ours.receive().text().contains("payload version"));
}

#[test]
fn payloads_of_redis_8_10_are_followed_up_to_a_compact_hash() {
    let (_cluster, address, mut ours) = node(&[]);
    let restore = |key: &str, body| {
        command(&[b"RESTORE".into(), key.into(), b"0".into(), payload(body, 15), b"REPLACE".into()])
    };
    let follow = |stream: &[Vec<u8>]| {
        let file = file_of(b"");
        let head = format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), file.len());
        let replies = vec![
            ("PSYNC", [head.into_bytes(), file, stream.concat()].concat()),
            ("REPLCONF ACK", Vec::new()),
        ];
        import(&address, &[&scripted(replies), "--follow"])
    };
    let load = command(&[b"FUNCTION".into(), b"RESTORE".into(), functions()]);
    let running = follow(&[restore("list", LIST), load]).after("can be switched");
    running.signal("-INT");
    running.ends(0, &["2 commands"]);
    assert_eq!(ask(&mut ours, "LRANGE list 0 -1").text(), "*[$a]");
    assert!(ask(&mut ours, "FUNCTION LIST").text().contains("lib"));

    run(&mut ours, "FLUSHALL");
    follow(&[restore("user", COMPACT)]).ends(4, &["\"user\"", "a compact hash of Redis 8.10"]);
}

#[test]
fn valkeys_two_conditions_for_the_expiry_of_fields_are_followed() {
    let Some((theirs, mut client)) = server(VALKEY_9, &[]) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    let running = Import::follow(&address, &theirs);
    // Each of these commands meets `a` and `e` with an expiry time, `b` without, and no `c`.
    let changes = [
        "PING",
        "HSET # a 2 c 2",
        "HSETNX # c 2",
        "HINCRBY # a 1; HINCRBY # c 1",
        "HDEL # a; HSETEX # KEEPTTL FIELDS 2 a 2 e 2",
        "HGETDEL # FIELDS 1 b; HSETEX # EX 9000 FIELDS 2 b 2 c 2",
        "HSETEX # FIELDS 1 a 2",
        "HPERSIST # FIELDS 1 a",
        "HEXPIRE # 8000 NX FIELDS 2 b c",
        "HEXPIRE # 9500 GT FIELDS 2 a b",
        "HEXPIRE # 9500 XX GT FIELDS 2 a b",
        "HEXPIRE # 7000 LT XX FIELDS 1 a",
        "DEL #; HSETEX # KEEPTTL FIELDS 1 a 2; HSETEX # EX 9000 FIELDS 1 e 2",
        "SELECT 3; HSETEX # EX 9000 FIELDS 2 b 2 e 2; HSET # a 2",
        "SELECT 4; HSET # a 2; SELECT 0",
    ];
    let mut keys = Vec::new();
    for change in changes {
        for (begin, end) in [("PING", "PING"), ("MULTI", "EXEC")] {
            let key = format!("h{}", keys.len());
            let lines = format!(
                "SELECT 0; HSET # b 1; HSETEX # EX 9000 FIELDS 2 a 1 e 1; \
                 {begin}; {change}; HEXPIRE # 5000 XX LT FIELDS 4 a b c e; {end}"
            );
            run(&mut client, &lines.replace('#', &key));
            keys.push(key);
        }
    }
    running.signal("-INT");
    running.ends(0, &[]);
    for (db, key) in [0, 3].into_iter().flat_map(|db| keys.iter().map(move |key| (db, key))) {
        let [here, there] = [&mut ours, &mut client].map(|client| {
            run(client, &format!("SELECT {db}"));
            ask(client, &format!("HPEXPIRETIME {key} FIELDS 4 a b c e")).text()
        });
        assert_eq!(here, there, "{key} of database {db}");
    }
    import(&address, &[&url(&theirs), "--verify"]).ends(0, &[", 0 differ"]);

    // The cluster can't tell beforehand which fields this transaction will meet.
    run(&mut ours, "FLUSHALL; SELECT 0");
    let running = Import::follow(&address, &theirs);
    run(
        &mut client,
        "SELECT 0; MULTI; RENAME h0 moved; HEXPIRE moved 4000 XX LT FIELDS 2 a b; EXEC",
    );
    running.ends(4, &["has moved or restored a hash"]);
    assert_eq!(ask(&mut ours, "EXISTS moved").integer(), Some(0));
}
