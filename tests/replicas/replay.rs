//! Entries of old formats keep the effect that they had when they were acknowledged.
//!
//! Wherever applying an entry depends on the cluster format, the folder `replay` has a log whose
//! state hash depends on that condition, and `tests/mutants/replay.txt` has a mutant. A log begins
//! in the last format without the feature. Most logs are then raised to the feature's first format
//! and repeat their operations, so both sides of the condition are pinned. The logs represent the
//! disks of users, so they may never change.
//!
//! A file `NAME.log.gz` is a list of sections, each with the state hash after its last entry:
//!
//! ```text
//! section  count u32 | entry … | state hash u64
//! ```
//!
//! To add a log, write its script in [`scripts`], list its name below, and run the test with
//! `RECORD=1`. That only writes the files that are missing.

mod recorder;
mod scripts;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use raftcache::fsm::{Fsm, Limits, Proposal};
use raftcache::raft::{Entry, Payload};
use raftcache::request::{ErrorKind, Reply};
use raftcache::util::encoding::Reader;

use recorder::Recorder;

/// The logs have no members.
const MEMBERSHIP_HASH: u64 = 0;

/// Decodes and applies an entry. Only a command has a reply.
fn apply(fsm: &mut Fsm, entry: Entry) -> Option<Reply> {
    let index = entry.id.index.0;
    match entry.payload {
        Payload::Command(bytes) => {
            return Some(fsm.apply(index, &Proposal::decode(bytes).unwrap()));
        }
        Payload::Format { format, secret } => fsm.apply_format(index, format, secret),
        Payload::Noop | Payload::Membership(_) => fsm.apply_non_command(index),
    }
    None
}

/// Applies a recorded log to a new state machine, and compares the state hash after each section.
/// Returns the reply to the last entry of each section.
fn assert_replays(path: &Path) -> Vec<Option<Reply>> {
    let mut bytes = Vec::new();
    let file = File::open(path).expect("the log is missing: record a new one with RECORD=1");
    GzDecoder::new(file).read_to_end(&mut bytes).unwrap();

    let mut reader = Reader::new(bytes.into());
    let mut fsm = Fsm::new(Limits::default());
    let mut last_replies = Vec::new();
    while reader.remaining() > 0 {
        let mut reply = None;
        for _ in 0..reader.u32().unwrap() {
            reply = apply(&mut fsm, Entry::decode(&mut reader).unwrap());
        }
        last_replies.push(reply);

        assert_eq!(
            fsm.state_hash(MEMBERSHIP_HASH),
            reader.u64().unwrap(),
            "the entries up to {}, in {}, no longer have their recorded effect",
            fsm.applied(),
            fsm.format()
        );
    }
    assert!(fsm.applied() > 1, "the log is empty");
    last_replies
}

fn path_of(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/replicas/replay/{name}.log.gz"))
}

/// Declares a test for each log. The log and its script have the name of the test.
macro_rules! logs {
    ($($name:ident,)+) => {$(
        #[test]
        fn $name() {
            let path = path_of(stringify!($name));
            if std::env::var_os("RECORD").is_some() && !path.exists() {
                Recorder::record(&path, scripts::$name);
            }
            assert_replays(&path);
        }
    )+};
}

logs! {
    small_replies_kept,
    large_batches,
    reply_limit_on_apply,
    session_shares,
    ended_logins,
    chunked_strings,
    import_guard,
    united_difference,
    aggregate_count,
    bitop_operators,
    stream_delete_policies,
    claim_keeps_deleted,
    read_group_claims,
    fencing_of_links,
    fencing_of_forgotten_moves,
    fencing_of_incomplete_moves,
    fencing_of_unmoved_slots,
    move_arrivals,
    last_shard_unsharded,
    reply_limit_at_leader,
    serial_base_in_format_5,
    serial_base_in_format_6,
    lost_serials,
    seeded_writes,
    active_times_in_dump,
    idempotent_producers,
    released_entries_restored,
    larger_small_hashes,
    shared_field_names,
    weights_in_sessions,
    expiring_ids,
}

/// A session stores neither a large reply nor the error that replaces it. So in format 1, the limit
/// on a reply never reaches the state hash.
#[test]
fn large_batches_lose_their_answers_only_in_format_1() {
    let replies = assert_replays(&path_of("large_batches"));
    assert!(matches!(&replies[0], Some(Reply::Error(ErrorKind::Unknown, _))));
    assert!(matches!(&replies[1], Some(Reply::Answers(answers)) if answers.len() == 66));
}
