//! What formats change: the secret, the head of a snapshot, the replies that sessions keep, and the
//! options of calls.

use super::calls::{call, shown};
use super::*;
use crate::request::shards::{Change, Map, Shard};

fn node_of(format: Format, secret: Option<u128>) -> Node {
    let mut node = Node::before_first_entry();
    node.fsm.apply_format(1, format, secret.map(Secret));
    node
}

/// Nodes of different versions compare these hashes, so they must never change.
#[test]
fn format_and_secret_are_in_the_state_hash_and_in_snapshots() {
    let clusters =
        [(Format::V1, None), (Format::V2, None), (Format::V2, Some(1)), (Format::V2, Some(2))];
    let hashes = clusters.map(|(format, secret)| {
        let mut node = node_of(format, secret);
        for i in 0..200 {
            node.run(1, set(&format!("{{tag}}{i}"), "value", Expiry::AfterMs(5)));
        }

        let head = node.fsm.begin_snapshot();
        let mut pieces = Vec::new();
        while let SnapshotProgress::Piece(piece) = node.fsm.next_snapshot_piece(50) {
            let mut bytes = Vec::new();
            piece.encode(&mut bytes);
            pieces.push(bytes.into());
        }
        let mut restored =
            Node { fsm: restore(&head, pieces, Limits::default()).unwrap(), log: Vec::new() };
        assert_eq!(restored.fsm.format(), format);

        // The secret decides which of the expired keys are removed first.
        node.tick(10);
        restored.tick(10);
        assert_eq!(restored.fsm.contents_hash(), node.fsm.contents_hash());
        format!("{:016x}", node.fsm.contents_hash())
    });
    assert_eq!(
        hashes,
        ["b3d1aa4b7cf59d88", "363e9d1b9c5bf6e5", "6ed10402bed5e1d0", "175540e66c11f69a"]
    );
}

#[test]
fn a_secret_that_comes_too_late_hides_no_key() {
    let mut node = Node::before_first_entry();
    node.run(1, set("a", "1", Expiry::Never));
    node.fsm.apply_format(2, Format::V2, Some(Secret(1)));
    assert_eq!(node.value("a").unwrap(), "1");
}

/// Executes writes of one session whose replies have values of these sizes. Returns the sizes of
/// those whose reply is still known afterwards.
fn kept_replies(format: Format, sizes: &[usize]) -> Vec<usize> {
    let mut node = node_of(format, None);
    let session = node.open(1);
    let writes = || (1..).zip(sizes.iter().copied());
    for (sequence, size) in writes() {
        node.run(1, set("k", &"v".repeat(size), Expiry::Never));
        node.retry(1, session, sequence, Command::Get(key("k")));
        assert!(node.fsm.sessions_bytes() <= SessionLimits::FORMAT.replies_bytes);
    }

    let mut is_kept = |sequence| {
        matches!(node.retry(1, session, sequence, Command::Get(key("k"))), Reply::Answers(_))
    };
    writes().filter(|&(sequence, _)| is_kept(sequence)).map(|(_, size)| size).collect()
}

#[test]
fn a_large_reply_displaces_small_ones_only_in_format_1() {
    let two_large = [1, 2, 150_000, 3, 160_000];
    assert_eq!(kept_replies(Format::V1, &two_large), [3, 160_000]);
    assert_eq!(kept_replies(Format::V2, &two_large), [1, 2, 3, 160_000]);
    let one_too_large = [1, 5000, 2, (256 << 10) - 100];
    assert_eq!(kept_replies(Format::V1, &one_too_large), [0; 0]);
    assert_eq!(kept_replies(Format::V2, &one_too_large), [1, 5000, 2]);
    let many_small = [&[200_000][..], &[100; 1023]].concat();
    assert_eq!(kept_replies(Format::V2, &many_small), [100; 1023]);
}

#[test]
fn memory_settings_are_in_the_state_hash_and_in_snapshots() {
    use crate::request::EvictionPolicy::{AllKeysLru, NoEviction};
    use crate::request::{MemoryChange, MemoryLimit, MemoryValues};

    let mut fsm = node_of(Format::V2, None).fsm;
    let flags = MemoryValues { bytes: Some(7), eviction: NoEviction };
    let first = MemorySettings { values: flags, flags, machine_bytes: 9, volume_bytes: 0 };
    let with_policy = MemoryValues { eviction: AllKeysLru, ..flags };
    let mut hashes = vec![fsm.contents_hash()];
    let mut is_used = false;

    for (action, bytes, eviction) in [
        (Action::UpdateMemory(first), 7, NoEviction),
        (Action::SetWallOffset(5), 7, NoEviction),
        (Action::Configure(MemoryChange { bytes: Some(20), eviction: None }.into()), 9, NoEviction),
        // The leader proposed these before it had applied the CONFIG SET, which has to stay.
        (Action::UpdateMemory(MemorySettings { machine_bytes: 30, ..first }), 20, NoEviction),
        (Action::UpdateMemory(MemorySettings { flags: with_policy, ..first }), 9, AllKeysLru),
    ] {
        is_used |= matches!(action, Action::Configure(_));
        let proposal = Proposal { stamp_ms: 5, action };
        assert_eq!(Proposal::decode(proposal.encode()).as_ref(), Ok(&proposal));
        assert_eq!(fsm.apply(fsm.applied() + 1, &proposal), Reply::Done);
        assert_eq!(fsm.log_time_ms() > 0, is_used, "only a client's change counts as a write");
        assert!(!hashes.contains(&fsm.contents_hash()));
        hashes.push(fsm.contents_hash());
        fsm = restore(&fsm.begin_snapshot(), Vec::new(), Limits::default()).unwrap();
        assert_eq!(fsm.memory_settings().unwrap().limit(), MemoryLimit { bytes, eviction });
    }
}

/// Version 0.3 has appended these commands to its log, and has given these replies.
#[test]
fn options_of_format_4_fail_as_they_did_in_the_entries_before_the_upgrade() {
    let syntax = "ERR syntax error";
    let calls = [
        ("XADD s DELREF 9 a b", "ERR Invalid stream ID specified as stream command argument"),
        ("XTRIM s MAXLEN 1 KEEPREF", syntax),
        ("XREADGROUP GROUP g c CLAIM 0 STREAMS s >", syntax),
        ("BITOP ONE d k", syntax),
        ("ZUNIONSTORE y 1 z AGGREGATE COUNT", syntax),
        ("ZINTER 1 z AGGREGATE COUNT", syntax),
    ];

    let mut node = node_of(Format::V3, Some(1));
    for line in ["XADD s 1 a b", "XGROUP CREATE s g 0", "SETBIT k 1 1", "ZADD z 5 a"] {
        node.run(1, call(line));
    }

    let before = node.fsm.store.totals();
    for (line, error) in calls {
        assert_eq!(shown(node.run(1, call(line))), error, "{line}");
        assert_eq!(node.fsm.store.totals(), before, "{line}");
    }
    assert_eq!(shown(node.run(1, call("XREAD CLAIM 0 STREAMS s 0"))), syntax);

    node.fsm.apply_format(node.fsm.applied() + 1, Format::V4, None);
    for (line, _) in calls {
        assert!(!shown(node.run(1, call(line))).starts_with("ERR"), "{line}");
    }
}

#[test]
fn a_cluster_that_is_set_up_afresh_accepts_no_session_and_no_version_of_the_last_one() {
    let begin = |stamp_ms| {
        let mut node = node_of(Format::NEWEST, Some(1));
        let session = node.open(stamp_ms);
        let stored = one(node.retry(stamp_ms, session, 1, set("k", "v", Expiry::Never)));
        let Answer::Stored { version } = stored else { panic!("{stored:?}") };
        (node, session, version)
    };
    let (_, old_session, old_version) = begin(1_800_000_000_000);
    let (mut node, session, version) = begin(1_800_000_000_001);
    assert!(old_session < session && old_version < version && version < 1 << 53);

    let reply = node.retry(0, old_session, 1, set("k", "late", Expiry::Never));
    assert!(matches!(reply, Reply::Error(ErrorKind::SessionExpired, _)), "{reply:?}");
    node.run(0, set_if("k", "late", Expiry::Never, Condition::IfVersion(old_version)));
    assert_eq!(node.value("k").unwrap(), "v");
}

#[test]
fn a_snapshot_keeps_the_base_of_serial_numbers() {
    let mut node = node_of(Format::V6, Some(1));
    assert_eq!(node.open(1000), (1 << 20) + 2);
    let head = node.fsm.begin_snapshot();
    let mut restored =
        Node { fsm: restore(&head, Vec::new(), Limits::default()).unwrap(), log: Vec::new() };
    assert_eq!(restored.open(5000), (1 << 20) + 3);
}

/// A snapshot leaves out each key whose version is above that of the last entry.
#[test]
fn a_snapshot_is_whole_after_a_relink_has_lowered_the_offset_of_versions() {
    let link = |name: &str, horizon| {
        let first = Shard { id: 1, name: "first".into(), ..Shard::default() };
        Action::Shard(Change::Link { id: 1, name: name.into(), first, horizon }.into())
    };
    let offset = |node: &Node| node.fsm.shard_state().unwrap().version_offset;

    // The relink skips more numbers than the first offset, and fewer than the second.
    for least_version in [1 << 21, 1 << 30] {
        let mut node = node_of(Format::NEWEST, Some(1));
        node.run(1000, set("k", "v", Expiry::Never));
        node.apply(1000, link("first", 0));
        let map = Map { revision: 1, least_version, ..node.fsm.shard_state().unwrap().map.clone() };
        node.apply(1000, Action::Shard(Change::Map(0, map).into()));
        let offset_before = offset(&node);

        node.apply(60_000, link("", 1));
        assert!(offset(&node) < offset_before);
        assert!(node.fsm.version_at(node.fsm.applied()) > least_version);
        assert_eq!(copy(&mut node.fsm).shard_state(), node.fsm.shard_state());
    }
}
