//! The operations in each recorded log. The tests read the files, so a script only runs once.

use bytes::Bytes;
use raftcache::fsm::Action;
use raftcache::request::security::Rule;
use raftcache::request::shards::{Change, Map, Move, Shard, ShardId, Slots, slot_of};
use raftcache::request::{Answer, Call, Command, Key, Reply, SecurityChange, Value};
use raftcache::util::encoding::Wire;
use raftcache::util::format::Format;

use super::recorder::Recorder;

fn key(name: &str) -> Key {
    Key::new(name.to_owned())
}

fn set(name: &str, length: usize) -> Command {
    Command::set(key(name), vec![b'v'; length])
}

fn increment(name: &str) -> Command {
    Command::Increment { key: key(name), by: 1 }
}

fn set_user(log: &mut Recorder, is_on: bool) {
    let rules = vec![Rule::Enable(is_on)];
    let change = SecurityChange::SetUser { name: "shop".to_owned(), rules };
    log.propose(Action::Secure { change, by: None });
}

/// A session overflows. Format 1 drops its oldest reply, although that is small.
pub fn small_replies_kept(log: &mut Recorder) {
    log.around(Format::V2, |log| {
        log.run(vec![set("large", 100 << 10)]);
        for _ in 0..3 {
            log.run(vec![increment("count"), Command::Get(key("large"))]);
        }
    });
}

/// A batch has a reply of 65 MiB, which only format 1 drops.
pub fn large_batches(log: &mut Recorder) {
    log.around(Format::V2, |log| {
        log.run(vec![set("large", 1 << 20)]);
        let mut commands = vec![Command::Get(key("large")); 65];
        commands.push(increment("count"));
        log.run(commands);
    });
}

/// The reply of this batch is small, but its bound is 129 MiB. Formats 2 to 4 refuse the batch.
fn read_a_deleted_value(log: &mut Recorder) {
    log.run(vec![set("large", 1 << 20)]);
    let mut commands = vec![Command::Delete(key("large")), increment("count")];
    commands.extend(vec![Command::Get(key("large")); 129]);
    log.run(commands);
}

pub fn reply_limit_on_apply(log: &mut Recorder) {
    log.around(Format::V2, read_a_deleted_value);
}

pub fn reply_limit_at_leader(log: &mut Recorder) {
    log.around(Format::V5, read_a_deleted_value);
}

/// One user has as many sessions as are allowed. In format 2, each further session evicts one of
/// them, even if another user opens it.
pub fn session_shares(log: &mut Recorder) {
    log.bootstrap(Format::V2);
    set_user(log, true);
    let shop = log.fsm().users().find(b"shop").unwrap().id;
    for _ in 0..10_000 {
        log.open_session(0);
    }

    log.open_session(shop);
    assert_eq!(log.fsm().sessions(), 10_000);
    log.raise(Format::V3);
    log.open_session(shop);
    assert_eq!(log.fsm().sessions(), 10_001);
}

/// A user is disabled, which format 2 doesn't count.
pub fn ended_logins(log: &mut Recorder) {
    log.around(Format::V3, |log| {
        set_user(log, true);
        set_user(log, false);
    });
}

/// Format 3 keeps a long string whole. Each APPEND copies it, so the last ones of this batch exceed
/// the work that an entry may do.
pub fn chunked_strings(log: &mut Recorder) {
    log.around(Format::V4, |log| {
        log.run(vec![set("long", 1 << 20)]);
        log.run(vec![Command::Append { key: key("long"), value: "tail".into() }; 66]);
    });
}

/// A client writes while an import follows its source. Format 3 doesn't count that as a failure.
pub fn import_guard(log: &mut Recorder) {
    log.bootstrap(Format::V3);
    let step = Call::parse(0, &["IMPORT", "STEP", "", "follow 1"]).unwrap();
    log.run(vec![Command::Call(step)]);

    log.run(vec![increment("count")]);
    log.raise(Format::V4);
    log.run(vec![increment("count")]);
}

/// Format 3 looks each long member up in each small set, and fails because that is too much work.
pub fn united_difference(log: &mut Recorder) {
    log.around(Format::V4, |log| {
        for letter in ["a", "b", "c", "d"] {
            log.call(&format!("SADD long {}", letter.repeat(1 << 20)));
        }
        log.call("SADD small member");
        log.call(&format!("SDIFFSTORE difference long{}", " small".repeat(2000)));
    });
}

/// The option is a syntax error in format 3.
pub fn aggregate_count(log: &mut Recorder) {
    log.around(Format::V4, |log| {
        log.call("ZADD first 5 a 6 b");
        log.call("ZADD second 7 b");
        log.call("ZUNIONSTORE union 2 first second AGGREGATE COUNT");
        log.call("ZINTERSTORE intersection 2 first second AGGREGATE COUNT");
    });
}

/// The operators are syntax errors in format 3.
pub fn bitop_operators(log: &mut Recorder) {
    log.around(Format::V4, |log| {
        log.run(vec![Command::set(key("first"), "abc"), Command::set(key("second"), "xy")]);
        for operator in ["DIFF", "DIFF1", "ANDOR", "ONE"] {
            log.call(&format!("BITOP {operator} {operator} first second"));
        }
    });
}

/// Makes a new stream with three entries, of which the first two are pending for `alice`.
fn fill_stream(log: &mut Recorder) {
    log.run(vec![Command::Delete(key("stream"))]);
    for id in 1..=3 {
        log.call(&format!("XADD stream {id}-1 field value"));
    }
    log.call("XGROUP CREATE stream group 0");
    log.call("XREADGROUP GROUP group alice COUNT 2 STREAMS stream >");
}

/// The options are errors in format 3.
pub fn stream_delete_policies(log: &mut Recorder) {
    log.around(Format::V4, |log| {
        fill_stream(log);
        log.call("XADD stream KEEPREF MAXLEN 3 4-1 field value");
        log.call("XTRIM stream MAXLEN 2 ACKED");
        log.call("XTRIM stream MAXLEN 1 DELREF");
    });
}

/// The option is an error in format 3.
pub fn claim_keeps_deleted(log: &mut Recorder) {
    log.around(Format::V4, |log| {
        fill_stream(log);
        log.call("XDEL stream 1-1");
        log.call("XCLAIM stream group bob 0 1-1 2-1 KEEPREF");
    });
}

/// The option is a syntax error in format 3.
pub fn read_group_claims(log: &mut Recorder) {
    log.around(Format::V4, |log| {
        fill_stream(log);
        log.call("XREADGROUP GROUP group bob CLAIM 0 STREAMS stream >");
    });
}

/// In format 6, the choice doesn't depend on the index.
pub fn seeded_writes(log: &mut Recorder) {
    log.around(Format::V7, |log| {
        let members = Vec::from_iter((0..50).map(|number| number.to_string())).join(" ");
        log.call(&format!("SADD prizes {members}"));
        log.call("SPOP prizes 20");
    });
}

/// In format 6, the payload lacks the active time of a consumer that was seen again later.
pub fn active_times_in_dump(log: &mut Recorder) {
    log.around(Format::V7, |log| {
        fill_stream(log);
        log.call("XGROUP CREATECONSUMER stream group idle");
        let dump = Command::Call(Call::parse(0, &["DUMP", "stream"]).unwrap());
        log.run(vec![increment("count"), dump]);
    });
}

/// The options are errors in format 6.
pub fn idempotent_producers(log: &mut Recorder) {
    log.around(Format::V7, |log| {
        fill_stream(log);
        for _ in 0..2 {
            log.call("XADD stream IDMP producer first * field value");
            log.call("XADD stream IDMPAUTO producer * field value");
        }
    });
    log.call("XIDMPRECORD stream producer second 1-1");
    log.call("XNACK stream group SILENT IDS 2 2-1 3-1 FORCE");
    log.call("XCFGSET stream IDMP-MAXSIZE 1");
}

/// In format 6, the released entry goes to a consumer with the empty name.
pub fn released_entries_restored(log: &mut Recorder) {
    let mut source = Recorder::new();
    source.bootstrap(Format::V7);
    fill_stream(&mut source);
    source.call("XNACK stream group FAIL IDS 1 1-1");
    let dump = source.run(vec![Command::Call(Call::parse(0, &["DUMP", "stream"]).unwrap())]);
    let Reply::Answers(answers) = dump else { panic!("{dump:?}") };
    let [Answer::Value(Value::Bytes(payload))] = &answers[..] else { panic!("{answers:?}") };

    log.around(Format::V7, |log| {
        let restore = Call::parse(0, &[&b"RESTORE"[..], b"stream", b"0", payload, b"REPLACE"]);
        log.run(vec![Command::Call(restore.unwrap())]);
    });
}

/// In format 6, the fields after the 128th have no order, and a scan takes several calls.
pub fn larger_small_hashes(log: &mut Recorder) {
    log.around(Format::V7, |log| {
        log.run(vec![Command::Delete(key("hash"))]);
        let pairs = Vec::from_iter((0..520).map(|number| format!("field{number} {number}")));
        for added in [&pairs[..200], &pairs[200..]] {
            log.call(&format!("HSET hash {}", added.join(" ")));
            let scan = Call::parse(0, &["HSCAN", "hash", "0", "NOVALUES"]).unwrap();
            log.run(vec![increment("count"), Command::Call(scan)]);
        }
    });
}

/// In format 6, each entry has its own field names.
pub fn shared_field_names(log: &mut Recorder) {
    log.around(Format::V7, |log| {
        fill_stream(log);
        for number in 0..20 {
            log.call(&format!("XADD stream 4-* field{number} value other value"));
        }
        log.call(&format!("XADD stream 5-* {} value", "n".repeat(300)));
    });
}

/// A stored reply has the weight of a packed collection in every format, and a copy has its hash.
pub fn weights_in_sessions(log: &mut Recorder) {
    log.around(Format::V7, |log| {
        for count in [20, 500] {
            let members = Vec::from_iter((0..count).map(|number| number.to_string())).join(" ");
            log.call(&format!("SADD set {members}"));
            let copy = Command::Copy { from: key("set"), to: key("copy"), replace: true };
            log.run(vec![copy, Command::Get(key("copy")), Command::Delete(key("set"))]);
            log.call("SPOP copy 5");
        }
    });
}

const FIRST: ShardId = 1;
const SECOND: ShardId = 2;

fn shard(id: ShardId, slots: Slots) -> Shard {
    let name = if id == FIRST { "first" } else { "second" };
    Shard { id, name: name.to_owned(), slots, ..Shard::default() }
}

/// The slot of a key.
fn slot(name: &str) -> Slots {
    let slot = slot_of(name.as_bytes());
    Slots::of(slot..slot + 1)
}

/// Bootstraps a cluster, and adds it as the shard with this id.
fn add_shard(log: &mut Recorder, format: Format, id: ShardId) {
    log.bootstrap(format);
    let name = shard(id, Slots::default()).name;
    let first = shard(FIRST, Slots::all());
    assert!(log.change_shard(Change::Link { id, name, first, horizon: 0 }));
}

/// Links the second shard again, as `relink` does.
fn relink(log: &mut Recorder) {
    let first = shard(FIRST, Slots::all());
    assert!(log.change_shard(Change::Link { id: SECOND, name: String::new(), first, horizon: 50 }));
}

/// The next revision of the stored map, with no move. It gives these further slots to the second shard.
fn next_map(log: &Recorder, gained: &Slots) -> Map {
    let stored = &log.fsm().shard_state().unwrap().map;
    let of_first = stored.shards[0].slots.without(gained);
    let of_second = Slots::all().without(&of_first);

    let revision = stored.revision + 1;
    let moved_at = if gained.is_empty() { stored.moved_at } else { revision };
    let shards = vec![shard(FIRST, of_first), shard(SECOND, of_second)];
    Map { revision, moved_at, shards, moving: None, ..stored.clone() }
}

fn store_map(log: &mut Recorder, map: Map) -> bool {
    log.change_shard(Change::Map(map.revision - 1, map))
}

/// Opens the move of a key's slot to the second shard, and stores a piece with that key. Only if
/// `is_complete` does the piece have the record that ends the move.
fn receive(log: &mut Recorder, name: &str, is_complete: bool) {
    let mut map = next_map(log, &Slots::default());
    let id = map.revision;
    map.moving = Some(Move { id, source: FIRST, target: SECOND, slots: slot(name), decided_at: 0 });
    assert!(store_map(log, map));

    // The records are private to `fsm/sharding/moves.rs`, which has their encoding.
    let (string_tag, end_tag) = (0_u8, 3_u8);
    let (version, horizon) = (7_u64, 0_u64);
    let sent_ms = log.fsm().log_time_ms() - 500;
    let mut records = (1 + u32::from(is_complete)).encoded();
    (string_tag, name.to_owned(), version).encode(&mut records);
    (sent_ms, Some(sent_ms + 60_000), Bytes::from("value")).encode(&mut records);
    if is_complete {
        (end_tag, horizon, version).encode(&mut records);
    }

    let piece = Change::Piece { id, number: 0, growth_bytes: 1000, records: records.into() };
    assert!(log.change_shard(piece));
}

/// Moves the slot of a key to the second shard.
fn move_key(log: &mut Recorder, name: &str) {
    receive(log, name, true);
    log.end_section();
    assert!(store_map(log, next_map(log, &slot(name))));
    assert!(log.fsm().find(&key(name)).is_some());
}

/// In format 3, the link of `relink` only tells the shard the ids, so its sessions stay.
pub fn fencing_of_links(log: &mut Recorder) {
    add_shard(log, Format::V3, SECOND);
    assert!(store_map(log, next_map(log, &Slots::default())));
    assert!(log.change_shard(Change::Session(10, 0)));

    relink(log);
    assert_eq!(log.fsm().sessions(), 1);
    log.raise(Format::V4);
    relink(log);
    assert_eq!(log.fsm().sessions(), 0);
}

/// Format 3 accepts a newer map that has forgotten the last move.
pub fn fencing_of_forgotten_moves(log: &mut Recorder) {
    let is_accepted = |log: &mut Recorder, name| {
        move_key(log, name);
        store_map(log, Map { moved_at: 0, ..next_map(log, &Slots::default()) })
    };
    add_shard(log, Format::V3, SECOND);
    assert!(is_accepted(log, "early"));
    log.raise(Format::V4);
    assert!(!is_accepted(log, "late"));
}

/// `relink --force` gives a shard the slots of an unfinished move. Format 3 installs the keys that
/// have arrived.
pub fn fencing_of_incomplete_moves(log: &mut Recorder) {
    let is_installed = |log: &mut Recorder, name| {
        receive(log, name, false);
        relink(log);
        let mut map = next_map(log, &slot(name));
        map.least_version += 1000;
        assert!(store_map(log, map));
        log.fsm().find(&key(name)).is_some()
    };
    add_shard(log, Format::V3, SECOND);
    assert!(is_installed(log, "early"));
    log.raise(Format::V4);
    assert!(!is_installed(log, "late"));
}

/// A map gives a shard a slot without a move. Format 3 serves that slot.
pub fn fencing_of_unmoved_slots(log: &mut Recorder) {
    let is_served = |log: &mut Recorder, name: &str| {
        assert!(store_map(log, next_map(log, &slot(name))));
        log.fsm().shard_state().unwrap().serves(slot_of(name.as_bytes()))
    };
    add_shard(log, Format::V3, SECOND);
    assert!(is_served(log, "early"));
    log.raise(Format::V4);
    assert!(!is_served(log, "late"));
}

/// Format 3 stores a piece without the time of its arrival, from which the TTLs of its keys count.
pub fn move_arrivals(log: &mut Recorder) {
    add_shard(log, Format::V3, SECOND);
    move_key(log, "early");
    log.raise(Format::V4);
    move_key(log, "late");
}

/// The first shard is the only one. Format 3 still refuses a batch that needs all slots.
pub fn last_shard_unsharded(log: &mut Recorder) {
    let is_flushed = |log: &mut Recorder| {
        log.run(vec![increment("count")]);
        log.run(vec![Command::Clear { db: Some(0) }]);
        log.fsm().find(&key("count")).is_none()
    };
    add_shard(log, Format::V3, FIRST);
    let shards = vec![shard(FIRST, Slots::all())];
    assert!(store_map(log, Map { revision: 1, shards, ..Map::default() }));

    assert!(!is_flushed(log));
    log.raise(Format::V4);
    assert!(is_flushed(log));
}

/// A cluster that is first written in format 5 keeps the base 0, also after the raise.
pub fn serial_base_in_format_5(log: &mut Recorder) {
    log.around(Format::V6, |log| {
        log.run(vec![increment("count")]);
    });
}

/// A cluster that is first written after the raise takes its base from the time of that write.
pub fn serial_base_in_format_6(log: &mut Recorder) {
    log.bootstrap(Format::V5);
    log.raise(Format::V6);
    log.run(vec![increment("count")]);
}

/// In format 5, `relink` skips no serial numbers.
pub fn lost_serials(log: &mut Recorder) {
    add_shard(log, Format::V5, SECOND);
    assert!(store_map(log, next_map(log, &Slots::default())));

    relink(log);
    log.raise(Format::V6);
    relink(log);
}

/// In format 7, the expired id of an idle stream stays. Each section is a second later than the last.
pub fn expiring_ids(log: &mut Recorder) {
    log.around(Format::V8, |log| {
        log.call("XADD stream * field value");
        log.call("XCFGSET stream IDMP-DURATION 1");
        log.call("XADD stream IDMP producer id * field value");
        log.end_section();
        log.propose(Action::Tick);
    });
}
