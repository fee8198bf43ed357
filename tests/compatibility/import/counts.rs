//! Each key of a source is in exactly one count, also when it is compared in parts.

use serde_json::Value;

use super::doubles::{bulk, page, payload, scripted};
use super::{fill_large, import, node, save, server, url, wait_for};
use crate::differential::{REDIS_8, ask};
use crate::export::{fill, numbered, run};
use crate::support::processes::cachecli_command;

/// The counts of imported, expired, filtered and left-out keys in the JSON of an import.
fn counts_in(log: &str) -> [u64; 4] {
    let json: Value = serde_json::from_str(&log[log.find('{').unwrap()..]).unwrap();
    ["keys", "expired", "filtered", "left_out"].map(|name| json[name].as_u64().unwrap())
}

#[test]
fn each_key_of_a_file_is_counted_once() {
    let flags = ["--databases", "20", "--enable-debug-command", "yes"];
    let Some((_theirs, mut client)) = server(REDIS_8, &flags) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    let pairs = numbered(20_000, |i| format!("{i:x>30} v"));
    run(&mut client, &format!("SET kept 1; RPUSH kept-large {pairs}"));
    run(&mut client, &format!("SET skip 1; RPUSH skip-large {pairs}; ARSET skip-array 1 a"));
    // These have two reasons each to be left out.
    let too_long = "x".repeat(17 << 20);
    run(&mut client, &format!("SET taken 1; RPUSH taken-large {pairs} {too_long}"));
    run(&mut client, &format!("SELECT 17; RPUSH far {pairs} {too_long}; SELECT 0"));
    run(&mut ours, "MSET taken old taken-large old");
    // Redis saves the keys that have expired, as long as it hasn't removed them.
    run(
        &mut client,
        "DEBUG SET-ACTIVE-EXPIRE 0; SET old 1 PX 1; HSETEX old-hash PX 1 FIELDS 1 f v",
    );
    run(&mut client, &format!("RPUSH old-large {pairs}; PEXPIRE old-large 1"));
    run(
        &mut client,
        &format!("HSETEX old-large-hash PX 500 FIELDS 20000 {pairs}; SET timer 1 PX 500"),
    );
    wait_for(&mut client, "EXISTS timer", ":0");
    let file = save(&mut client);
    let words = [file.to_str().unwrap(), "--exclude", "skip*", "--output", "json"];
    assert_eq!(counts_in(&import(&address, &words).ends(4, &[])), [2, 4, 3, 3]);
    assert_eq!(ask(&mut ours, "DBSIZE").integer(), Some(4));
}

#[test]
fn the_keys_of_a_backup_that_have_expired_since_are_counted() {
    let (cluster, address, mut ours) = node(&[]);
    let backup = cluster.dir.path().join("backup");
    run(&mut ours, "MSET lasting 1 other 1; SET session 1 PX 5000");
    let mut command = cachecli_command();
    command.args(["--addr", &address, "backup"]).arg(&backup);
    assert!(command.output().unwrap().status.success());
    // On a slow machine, the key may be gone before the backup is taken.
    let was_saved = ask(&mut ours, "EXISTS session").integer() == Some(1);
    wait_for(&mut ours, "EXISTS session", ":0");
    let words = [backup.to_str().unwrap(), "--replace", "--exclude", "other"];
    let counts = if was_saved { "; 0 left out, 1 expired, 1 filtered" } else { "1 filtered" };
    import(&address, &words).ends(0, &["imported 1 keys", counts]);
}

#[test]
fn a_key_that_a_scan_repeats_is_counted_once() {
    let (_cluster, address, _) = node(&[]);
    let source = scripted(vec![
        ("FUNCTION DUMP", b"-NOPERM not for this user\r\n".into()),
        ("SCAN 0", page("7", "a a skip gone broken")),
        ("SCAN 7", page("0", "b a skip gone broken")),
        ("DUMP gone", b"$-1\r\n".into()),
        ("PTTL gone", b":-2\r\n".into()),
        ("DUMP broken", bulk(b"nonsense")),
        ("DUMP", bulk(&payload(b"\x00\x01v", 10))),
        ("PTTL", b":-1\r\n".into()),
    ]);
    let words = [&source, "--exclude", "skip"];
    let log = import(&address, &[&words[..], &["--output", "json"]].concat()).ends(4, &[]);
    assert_eq!(counts_in(&log), [2, 1, 1, 1]);
    import(&address, &[&words[..], &["--replace"]].concat())
        .ends(4, &["imported 2 keys", "1 left out, 1 expired, 1 filtered; besides keys, 1 "]);
}

#[test]
fn a_collection_that_is_too_large_for_one_reply_is_compared() {
    let Some((theirs, mut client)) = server(REDIS_8, &["--rdbcompression", "no"]) else { return };
    let (_cluster, address, mut ours) =
        node(&["--max-memory-bytes=512mb", "--request-timeout-ms=60000"]);
    // The pages grow on the short elements, until one of them has all the long ones.
    let (short, long) = (numbered(63, |i| i.to_string()), "x".repeat(8 << 20));
    for side in [&mut client, &mut ours] {
        run(side, &format!("RPUSH queue {short}"));
        (0..16).for_each(|_| _ = side.ask(&["RPUSH", "queue", &long]));
    }
    assert!(ask(&mut ours, "DUMP queue").text().contains("too large"));
    let verify = || import(&address, &[&url(&theirs), "--verify"]);
    verify().ends(0, &["1 keys are equal, 0 differ"]);
    ours.ask(&["LSET", "queue", "-1", &long.replace('x', "y")]);
    verify().ends(1, &["its value differs", "0 keys are equal, 1 differ"]);
}

/// A user without DUMP gets the same refusal for every value that a large one would cause.
#[test]
fn values_of_all_types_have_the_same_hash_in_parts() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (cluster, address, mut ours) = node(&[]);
    fill(&mut client);
    fill_large(&mut client);
    run(&mut client, "XADD last 18446744073709551615-18446744073709551615 a b");
    import(&address, &[&url(&theirs)]).ends(0, &[]);
    run(&mut ours, "ACL SETUSER reader on >pw ~* +@all -dump");
    let password = cluster.dir.path().join("password");
    std::fs::write(&password, "pw").unwrap();
    let login = ["--user", "reader", "--password-file", password.to_str().unwrap()];
    let verify = || import(&address, &[&login[..], &[&url(&theirs), "--verify"]].concat());
    verify().ends(0, &[", 0 differ"]);
    run(&mut ours, "SELECT 2; LSET list 9000 x; SADD set x; ZINCRBY zset 1 x; XACK stream g 1-1");
    run(&mut ours, "HPERSIST hash FIELDS 1 f1");
    verify().ends(1, &[", 5 differ"]);

    // A key that can't be read here isn't also called missing.
    run(&mut ours, "ACL SETUSER reader -xinfo");
    let log = verify().ends(1, &["\"last\" of database 2: NOPERM"]);
    assert!(!log.contains("missing"), "{log}");
}
