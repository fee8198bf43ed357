//! Races that seeds seldom find, and the cost of a request with many shards.

use raftcache::acl::AuthContext;
use raftcache::request::shards::{HOLD_MS, Move, SLOTS, slot_of};
use raftcache::request::{Answer, Command, Condition, ErrorKind, Expiry, Key, Request};
use raftcache::util::encoding::Wire;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::*;
use crate::faulty_disk::Crash;
use crate::pipelines::{By, increment};
use crate::plan::Plan;
use crate::starts::Start;

const CLIENT: u64 = 10;

pub(super) fn key_in_last_slot() -> String {
    let mut names = (0..).map(|number| format!("k{number}"));
    names.find(|name| slot_of(name.as_bytes()) == SLOTS - 1).unwrap()
}

impl World {
    pub(super) fn balanced(shards: usize) -> Self {
        Self::with_spares(shards, 0)
    }

    /// Returns clusters that know nothing of each other yet.
    fn unlinked(clusters: usize) -> Self {
        Self::unlinked_from(Start::NEWEST, clusters)
    }

    pub(super) fn unlinked_from(start: Start, clusters: usize) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let mut plan = Plan::calm(&mut rng, clusters);
        plan.start = start;
        let mut world = Self::with_plan(plan, rng, false);
        world.in_each_shard(Self::wait_until_formed);
        world
    }

    /// Returns balanced shards, beside clusters that aren't added.
    fn with_spares(shards: usize, spares: usize) -> Self {
        let mut world = Self::unlinked(shards + spares);
        world.shards.wanted.extend(1..shards);
        world.reshard();
        world.wait_for_balance();
        world.pass(SECOND);
        world
    }

    /// A key that the present shard serves.
    pub(super) fn own_key(&self) -> String {
        let (_, own) = &self.shards.committed[&self.shard];
        let mut names = (0..).map(|number| format!("k{number}"));
        names.find(|name| own.serves(slot_of(name.as_bytes()))).unwrap()
    }

    /// Has the leader propose a change, as another node would. Returns the reply if it comes soon.
    pub(super) fn propose(&mut self, change: Change) -> Option<Reply> {
        let ticket = Ticket { connection: TOOL, number: self.next_number() };
        let request = change.into();
        self.shards.replies.clear();
        self.input(
            self.leader().unwrap(),
            Input::Request { ticket, request, auth: AuthContext::OF_NODE },
        );
        self.pass(10 * MS);
        self.shards.replies.remove(&self.shard)
    }

    fn increment(&mut self, connection: u64, by: By) {
        self.pipe(self.leader().unwrap(), connection, 0, increment(&self.own_key(), by));
        self.pass(10 * MS);
    }
}

#[test]
fn a_late_map_and_a_late_piece_are_refused() {
    let mut world = World::balanced(2);
    let map = world.shards.map();
    let records = Vec::<u64>::new().encoded().into();
    let piece = Change::Piece { id: map.moved_at - 1, number: 0, growth_bytes: 0, records };
    for (shard, change) in [(0, Change::Map(map.revision - 1, map)), (1, piece)] {
        world.enter(shard);
        let reply = world.propose(change);
        assert!(matches!(reply, Some(Reply::Error(ErrorKind::Refused, _))), "s{shard}: {reply:?}");
    }
}

#[test]
fn a_shard_that_is_linked_again_ignores_a_map_from_before_its_removal() {
    let mut world = World::balanced(2);
    let old = world.shards.map();
    world.shards.wanted.clear();
    world.wait_for_balance();

    world.enter(1);
    let first = old.shards[0].clone();
    let Shard { id, name, .. } = old.shards[1].clone();
    world.propose(Change::Link { id, name, first, horizon: 0 }).unwrap();
    world.propose(Change::Map(0, old)).unwrap();
    assert_eq!(world.shards.committed[&1].1.map.revision, 0);
}

#[test]
fn a_write_that_an_aborted_move_refuses_is_not_seen_by_a_script_or_repeated_out_of_order() {
    let mut world = World::balanced(2);
    let map @ Map { revision, .. } = world.shards.map();
    let source = map.first();
    let target = map.shards[1].id;
    let slots = map.shards[0].slots.clone();
    let moving = Some(Move { id: revision + 1, source, target, slots, decided_at: 0 });
    world.increment(CLIENT, By::Script);

    // All of the following is proposed before any of it is applied.
    for machine in &mut world.machines {
        machine.disk_stalled_until = world.now + 100 * MS;
    }
    world.propose(Change::Map(revision, Map { revision: revision + 1, moving, ..map.clone() }));
    world.increment(CLIENT, By::Command);
    world.propose(Change::Map(revision + 1, Map { revision: revision + 2, ..map }));
    world.increment(CLIENT, By::Command);
    world.increment(CLIENT + 1, By::Script);

    world.pass(SECOND);
    assert_eq!(Vec::from_iter(world.pipelines.counters[0].values().copied()), [1, 2, 3].map(Some));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_write_from_before_the_shards_is_not_overtaken_while_its_slot_leaves_and_comes_back() {
    let mut world = World::unlinked(2);
    world.enter(0);
    let key = key_in_last_slot();

    // The follower learns of all moves, but its first write doesn't reach the leader.
    let follower = (world.leader().unwrap() + 1) % world.machines.len();
    world.block_links(|from, _| from == follower);
    world.pipe(follower, CLIENT, 0, increment(&key, By::Command));

    let is_served_by = |shard: usize| {
        move |world: &World| {
            world.shards.committed.get(&shard).is_some_and(|(_, own)| own.serves(SLOTS - 1))
        }
    };
    world.shards.wanted.insert(1);
    world.reshard();
    world.wait_for("the move", TIMEOUT_US, is_served_by(1));
    world.pass(2 * world.plan.heartbeat_ms * MS);

    world.enter(0);
    world.pipe(follower, CLIENT, 0, increment(&key, By::Command));
    world.pass(50 * MS);

    world.shards.wanted.clear();
    world.wait_for("the move back", TIMEOUT_US, is_served_by(0));
    world.enter(0);
    world.heal();
    world.pass(5 * SECOND);
    assert_eq!(Vec::from_iter(world.pipelines.counters[0].values().copied()), [1, 2].map(Some));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_shard_that_was_rolled_back_serves_no_slot_that_has_come_or_gone_since() {
    for victim in [0, 1] {
        World::with_spares(2, 1).strike(Disaster::RolledBack, victim, Some(2));
        World::balanced(3).strike(Disaster::RolledBack, victim, Some(2));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_shard_that_was_replaced_stops_serving_when_it_comes_back() {
    for victim in [0, 1] {
        let mut world = World::with_spares(2, 1);
        let original = world.strike(Disaster::Restored, victim, None);
        world.shards.is_in_disaster = true;
        world.in_shard(2, |world| world.roll_back(&original));
        world.pass(5 * SECOND);
        world.check_owners();
        assert!(!world.shards.serves(2) && world.shards.serves(1));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_cut_off_follower_does_not_fence_its_shard_because_of_another_shards_view() {
    let mut world = World::with_spares(2, 1);

    // The follower's requests still reach its leader, but no entry reaches the follower.
    world.enter(1);
    let leader = world.leader().unwrap();
    let follower = (leader + 1) % 3;
    world.blocked.insert((leader, follower));
    world.shards.wanted.insert(2);
    world.reshard();
    world.wait_for_balance();
    world.pass(10 * SECOND);

    world.enter(1);
    let process = world.machines[follower].process.as_ref().unwrap();
    let stale = process.router.group().fsm().shard_state().unwrap();
    let view = world.shards.committed[&0].1.view_of(stale.id);
    assert!(stale.doubt_after(&view).is_some(), "the view doesn't contradict the follower");
    assert!(!world.invariants.logs.is_fenced);
}

#[test]
fn a_shard_refuses_a_newer_map_that_has_forgotten_moves() {
    let mut world = World::balanced(2);
    let mut map = world.shards.map();
    map.revision += 100;
    map.moved_at -= 1;
    world.enter(1);
    assert!(matches!(
        world.propose(Change::Map(0, map)),
        Some(Reply::Error(ErrorKind::Refused, _))
    ));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_hold_stops_a_move_that_was_already_chosen_and_ends_by_itself() {
    let mut world = World::balanced(2);
    world.insist(1, Order::Hold(7, true));

    let map @ Map { revision, moved_at, .. } = world.shards.map();
    let source = map.first();
    let target = map.shards[1].id;
    let slots = map.shards[0].slots.clone();
    let moving = Some(Move { id: revision + 1, source, target, slots, decided_at: 0 });
    let reply = world.propose(Change::Map(revision, Map { revision: revision + 1, moving, ..map }));
    assert!(matches!(reply, Some(Reply::Error(ErrorKind::Refused, _))), "{reply:?}");

    world.shards.wanted.clear();
    world.pass(HOLD_MS * MS - SECOND);
    assert_eq!(world.shards.map().moved_at, moved_at);
    world.wait_for_balance();
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn an_outage_of_the_target_is_not_added_to_expiry_times() {
    const TTL_MS: u64 = 60_000;
    let mut world = World::balanced(2);
    let key = Key::new(key_in_last_slot());
    let set = Command::Set {
        key: key.clone(),
        value: "v".into(),
        expiry: Expiry::AfterMs(TTL_MS),
        condition: Condition::Always,
    };
    let written_at = world.now;
    world.insist(0, Request::run(set));

    world.shards.wanted.clear();
    world.wait_for_balance();
    world.shards.wanted.insert(1);
    world.wait_for("a decision", TIMEOUT_US, |world| {
        world.shards.map().moving.is_some_and(|moving| moving.decided_at > 0)
    });
    assert!(world.shards.committed[&1].1.map.open_move().is_some(), "the target has the decision");

    world.tunnels.cut_off(1, world.now + 8 * SECOND);
    world.in_shard(1, |world| {
        for machine in 0..world.machines.len() {
            world.crash(machine, Crash::Killed);
            world.after(8 * SECOND, Event::Start { machine });
        }
    });
    world.pass(8 * SECOND);
    world.wait_for_balance();

    world.pass(written_at + (TTL_MS - 100) * MS - world.now);
    assert_eq!(world.insist(0, Request::run(Command::Exists(key.clone()))), [Answer::Integer(1)]);
    world.pass(2 * SECOND);
    assert_eq!(world.insist(0, Request::run(Command::Exists(key))), [Answer::Integer(0)]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn writes_whose_tunnel_breaks_take_effect_once_and_have_their_replies() {
    for by in [By::Command, By::Script] {
        increment_through_breaking_tunnels(by);
    }
}

fn increment_through_breaking_tunnels(by: By) {
    let mut world = World::balanced(2);
    world.enter(1);
    let key = world.own_key();
    world.enter(0);

    for round in 0..40 {
        for _ in 0..3 {
            world.pipe(world.leader().unwrap(), CLIENT, 0, increment(&key, by));
            world.pass(round * 30);
        }
        world.tunnels.cut_off(1, world.now + 50 * MS);
        world.pass(4 * SECOND);
    }

    assert!(
        world.pipelines.counters[0].values().copied().eq((1..=120).map(Some)),
        "{:?}",
        world.pipelines.counters[0]
    );
}

/// Each shard's leader gets 100 writes a second from a cluster client. Heartbeats count too.
fn messages_per_request(shards: usize) -> f64 {
    const ROUNDS: usize = 500;
    let mut world = World::balanced(shards);
    world.in_each_shard(|world| world.input(world.leader().unwrap(), Input::ClusterClient(CLIENT)));
    world.trace = Default::default();

    for _ in 0..ROUNDS {
        world.in_each_shard(|world| {
            world.pipe(world.leader().unwrap(), CLIENT, 0, increment(&world.own_key(), By::Command))
        });
        world.pass(10 * MS);
    }

    let requests = world.pipelines.counters[0].values().flatten().count();
    assert_eq!((requests, world.trace.count_of("batches in tunnels")), (ROUNDS * shards, 0));
    let [messages, reports] = [world.trace.messages, world.trace.count_of("events in tunnels")]
        .map(|count| count as f64 / requests as f64);
    println!("{shards} shards: {messages:.2} messages per request, and {reports:.2} for reports");
    messages
}

#[test]
#[ignore = "a measurement with 99 nodes"]
fn messages_per_request_do_not_grow_with_the_shards() {
    assert!(messages_per_request(33) <= 1.1 * messages_per_request(2));
}
