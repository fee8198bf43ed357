//! Races that seeds seldom find, and the cost of a request with many shards.

use raftcache::acl::Claim;
use raftcache::encoding::Wire;
use raftcache::request::ErrorKind;
use raftcache::request::shards::{Move, slot_of};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::*;
use crate::pipelines::increment;
use crate::plan::Plan;

const CLIENT: u64 = 10;

impl World {
    fn balanced(shards: usize) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let mut world = Self::with_plan(Plan::calm(&mut rng, shards), rng, false);
        world.in_each_shard(Self::wait_until_formed);
        world.shards.wanted.extend(1..shards);
        world.reshard();
        world.wait_for_balance();
        world.pass(SECOND);
        world
    }

    fn pass(&mut self, time_us: u64) {
        self.run_until(self.now + time_us, |_| false);
    }

    /// A key that the present shard serves.
    fn own_key(&self) -> String {
        let own = &self.shards.committed[&self.shard].1;
        (0..).map(|it| format!("k{it}")).find(|it| own.serves(slot_of(it.as_bytes()))).unwrap()
    }

    /// Has the leader propose a change, as another node would. Returns the reply if it comes soon.
    fn propose(&mut self, change: Change) -> Option<Reply> {
        let (ticket, request) =
            (Ticket { connection: TOOL, number: self.next_number() }, change.into());
        self.shards.replies.clear();
        self.input(
            self.leader().unwrap(),
            Input::Request { ticket, request, claim: Claim::OF_NODE },
        );
        self.pass(10 * MS);
        self.shards.replies.remove(&self.shard)
    }

    fn increment(&mut self, connection: u64, by_script: bool) {
        self.pipe(self.leader().unwrap(), connection, 0, increment(&self.own_key(), by_script));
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
    let (first, Shard { id, name, .. }) = (old.shards[0].clone(), old.shards[1].clone());
    world.propose(Change::Link { id, name, first, horizon: 0 }).unwrap();
    world.propose(Change::Map(0, old)).unwrap();
    assert_eq!(world.shards.committed[&1].1.map.revision, 0);
}

#[test]
fn a_write_that_an_aborted_move_refuses_is_not_seen_by_a_script_or_repeated_out_of_order() {
    let mut world = World::balanced(2);
    let map @ Map { revision, .. } = world.shards.map();
    let (source, target, slots) = (map.first(), map.shards[1].id, map.shards[0].slots.clone());
    let moving = Some(Move { id: revision + 1, source, target, slots, decided_at: 0 });
    world.increment(CLIENT, true);
    // All of the following is proposed before any of it is applied.
    world.machines.iter_mut().for_each(|it| it.disk_stalled_until = world.now + 100 * MS);
    world.propose(Change::Map(revision, Map { revision: revision + 1, moving, ..map.clone() }));
    world.increment(CLIENT, false);
    world.propose(Change::Map(revision + 1, Map { revision: revision + 2, ..map }));
    world.increment(CLIENT, false);
    world.increment(CLIENT + 1, true);
    world.pass(SECOND);
    assert_eq!(Vec::from_iter(world.pipelines.0[0].values().copied()), [1, 2, 3].map(Some));
}

/// Each shard's leader gets 100 writes a second from a cluster client. Heartbeats count too.
fn messages_per_request(shards: usize) -> f64 {
    const ROUNDS: usize = 500;
    let mut world = World::balanced(shards);
    world.in_each_shard(|it| it.input(it.leader().unwrap(), Input::ClusterClient(CLIENT)));
    world.trace = Default::default();
    for _ in 0..ROUNDS {
        world.in_each_shard(|it| {
            it.pipe(it.leader().unwrap(), CLIENT, 0, increment(&it.own_key(), false))
        });
        world.pass(10 * MS);
    }
    let requests = world.pipelines.0[0].values().flatten().count();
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
