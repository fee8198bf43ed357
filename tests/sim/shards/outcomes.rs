//! What a client can know about its write when it crosses shards: by a read after UNKNOWN, and by
//! its session.

use raftcache::request::{
    Answer, Batch, Call, Command, Consistency, ErrorKind, Key, Request, SessionStamp, Value,
};

use super::tests::key_in_last_slot;
use super::*;
use crate::collections::{call, script};
use crate::recordings::OF_EACH_FORMAT;
use crate::starts::Start;

const PUSH: &str = "return redis.call('RPUSH', KEYS[1], 1)";

fn is_error(reply: &Reply, kind: ErrorKind) -> bool {
    matches!(reply, Reply::Error(found, _) if *found == kind)
}

fn length(key: &str) -> Request {
    Request::run(call(&format!("LLEN {key}")))
}

fn number(value: i64) -> Vec<Answer> {
    vec![Answer::Value(Value::Integer(value))]
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_write_that_a_read_has_missed_after_unknown_never_takes_effect() {
    let key = key_in_last_slot();
    for write in [call(&format!("RPUSH {key} 1")), script(PUSH, &[&key])] {
        let mut world = World::balanced(2);
        let own_key = world.own_key();
        let arrives_at = world.now + 12 * SECOND;
        world.delay_at_second_shard(arrives_at);
        let reply = world.ask(0, Request::run(write));
        assert!(is_error(&reply, ErrorKind::Unknown), "{reply:?}");
        assert_eq!(world.ask(0, length(&own_key)), Reply::Answers(number(0)));

        let seen = world.insist(0, length(&key));
        world.pass(arrives_at.saturating_sub(world.now) + 2 * SECOND);
        assert_eq!(world.insist(0, length(&key)), seen);
    }
}

#[test]
fn a_script_that_arrives_after_its_table_is_sealed_has_no_effect() {
    let mut world = World::balanced(2);
    let key = key_in_last_slot();
    let request = Request::run(script(PUSH, &[&key]));
    assert_eq!(world.insist(0, request.clone()), number(1));

    // Only the first attempt is late, so the second overtakes it in another tunnel.
    world.tunnels.delays_next_batch_until = Some(world.now + SECOND);
    assert_eq!(world.ask(0, request), Reply::Answers(number(2)));
    world.pass(2 * SECOND);
    assert_eq!(world.insist(0, length(&key)), number(2));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_write_of_a_session_that_a_read_has_missed_never_takes_effect() {
    let mut world = World::balanced(2);
    let session = world.open_session();
    assert_eq!(world.count(session, 1), counted(1));
    let read = Request::run(Command::Get(Key::new(key_in_last_slot())));
    let mut missed = 0;
    for sequence in 2..40 {
        let before = world.insist(0, read.clone());
        world.tunnels.delays_next_batch_until = Some(world.now + sequence * sequence * MS / 4);
        assert!(is_error(&world.count(session, sequence), ErrorKind::Unknown));

        let seen = world.insist(0, read.clone());
        missed += usize::from(seen == before);
        world.pass(SECOND);
        assert_eq!(world.insist(0, read.clone()), seen);
        assert_eq!(world.count(session, sequence), counted(sequence as i64), "it can be repeated");
    }
    assert!(missed > 0);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_write_of_a_session_does_not_follow_a_seal_that_is_not_applied_yet() {
    let mut world = World::balanced(2);
    let session = world.open_session();
    assert_eq!(world.count(session, 1), counted(1));

    let commits_at = world.now + 600 * MS;
    world.stall_second_shard(commits_at);
    world.tunnels.delays_next_batch_until = Some(commits_at - 200 * MS);
    assert!(is_error(&world.count(session, 2), ErrorKind::Unknown));
    world.pass(2 * SECOND);
    assert_eq!(world.count(session, 3), counted(2));
}

#[test]
fn a_read_only_script_whose_tunnel_breaks_is_repeated() {
    let mut world = World::balanced(2);
    let args = ["EVAL_RO", "return redis.call('LLEN', KEYS[1])", "1", &key_in_last_slot()];
    let request = Request::run(Command::Call(Call::parse(0, &args).unwrap()));
    world.insist(0, request.clone());

    world.tunnels.cut_off(1, world.now + 50 * MS);
    assert_eq!(world.ask(0, request), Reply::Answers(number(0)));
    assert!(world.trace.count_of("broken tunnels") > 0);
}

#[test]
fn opening_a_session_is_repeated_if_its_tunnel_breaks() {
    let mut world = World::balanced(2);
    world.tunnels.cut_off(0, world.now + 50 * MS);
    let reply = world.ask(1, Request::OpenSession);
    assert!(matches!(reply, Reply::SessionOpened { .. }), "{reply:?}");
    assert!(world.trace.count_of("broken tunnels") > 0);
}

impl World {
    /// Lets the second shard commit nothing until this time, and breaks its tunnels once the next
    /// request has arrived. Its leader keeps serving reads.
    fn delay_at_second_shard(&mut self, until: u64) {
        self.stall_second_shard(until);
        self.tunnels.stall(0, self.now + 2 * SECOND);
    }

    fn stall_second_shard(&mut self, until: u64) {
        self.in_shard(1, |world| {
            let leader = world.leader().unwrap();
            for (_, machine) in
                world.machines.iter_mut().enumerate().filter(|(number, _)| *number != leader)
            {
                machine.disk_stalled_until = until;
            }
        });
    }

    fn open_session(&mut self) -> u64 {
        match self.ask(0, Request::OpenSession) {
            Reply::SessionOpened { session } => session,
            reply => panic!("{reply:?}"),
        }
    }

    /// Increments a counter in the last slot, as a write of a session.
    fn count(&mut self, session: u64, sequence: u64) -> Reply {
        let batch = Batch::of(Command::Increment { key: Key::new(key_in_last_slot()), by: 1 });
        let session = Some(SessionStamp { session, sequence });
        self.ask(0, Request::Run { batch, consistency: Consistency::Linearizable, session })
    }
}

fn counted(value: i64) -> Reply {
    Reply::Answers(vec![Answer::Integer(value)])
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_session_survives_an_upgrade_and_follows_its_slot() {
    // The session ids of a cluster from before format 6 count from 0.
    let recording = OF_EACH_FORMAT[4];
    let recorded = Start::Recorded { recording, late_member: None, is_upgraded: true };
    for start in [Start::NEWEST, Start::Upgraded, recorded] {
        let mut world = World::unlinked_from(start, 2);
        let session = world.open_session();
        assert_eq!(session > 1 << 40, start != recorded);
        assert_eq!(world.count(session, 1), counted(1));
        if start.is_upgraded() {
            world.in_each_shard(World::finish_upgrade);
        }

        world.reshard();
        for (sequence, wanted) in [(2, vec![1]), (3, vec![])] {
            world.shards.wanted = wanted.into_iter().collect();
            world.wait_for_balance();
            assert!(is_error(&world.count(session, sequence - 1), ErrorKind::Unknown));
            assert_eq!(world.count(session, sequence), counted(sequence as i64));
            assert!(is_error(&world.count(session - 1, 1), ErrorKind::SessionExpired));
        }
        assert!(world.open_session() > session);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_relinked_shard_takes_no_earlier_session() {
    for disaster in [Disaster::Restored, Disaster::RolledBack] {
        for victim in [0, 1] {
            let mut world = World::balanced(2);
            let old = world.open_session();
            assert_eq!(world.count(old, 1), counted(1));

            world.strike(disaster, victim, None);
            let reply = world.count(old, 1);
            assert!(
                is_error(&reply, ErrorKind::SessionExpired),
                "{disaster:?} {victim}: {reply:?}"
            );
            let new = world.open_session();
            assert!(new > old);
            assert_eq!(world.count(new, 1), counted(2));
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_first_shard_that_was_rolled_back_skips_the_ids_of_lost_sessions() {
    let mut world = World::balanced(2);
    let copy = world.copy_disks(0);
    let lost = (0..200).map(|_| world.open_session()).max().unwrap();

    world.shards.is_in_disaster = true;
    world.in_shard(0, |world| world.roll_back(&copy));
    world.pass(8 * SECOND);
    world.relink();
    world.shards.is_in_disaster = false;
    world.wait_for_balance();
    assert!(world.open_session() > lost);
    assert!(is_error(&world.count(lost, 1), ErrorKind::SessionExpired));
}
