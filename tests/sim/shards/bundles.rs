//! The leader of a shard bundles writes on several slots, but never where a move could refuse them.

use raftcache::request::shards::{Move, Slots, slot_of};
use raftcache::request::{Answer, Batch, Command, Key};

use super::disasters::CONSOLE;
use super::*;
use crate::collections::input_for;

impl World {
    /// Returns two keys that the first shard serves, in different slots.
    fn two_own_keys(&mut self) -> [String; 2] {
        self.enter(0);
        let (_, own) = &self.shards.committed[&0];
        let names = (0..).map(|number| format!("k{number}"));
        let mut served = names.filter(|name| own.serves(slot_of(name.as_bytes())));
        let keys = [served.next().unwrap(), served.next().unwrap()];
        assert_ne!(slot_of(keys[0].as_bytes()), slot_of(keys[1].as_bytes()));
        keys
    }

    /// Sends a pipeline of SETs.
    fn send_sets(&mut self, machine: usize, keys: &[String]) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        for key in keys {
            let ticket = Ticket { connection: CONSOLE, number: self.next_number() };
            let set = Command::set(Key::new(key.clone()), "value");
            self.input(machine, input_for(ticket, Batch::of(set)));
            tickets.push(ticket);
        }
        self.pass(10 * MS);
        tickets
    }

    #[track_caller]
    fn stored_version(&mut self, ticket: Ticket) -> u64 {
        self.wait_for("a reply", TIMEOUT_US, |world| world.shards.answers.contains_key(&ticket));
        let reply = &self.shards.answers[&ticket];
        let Reply::Answers(answers) = reply else { panic!("{reply:?}") };
        let [Answer::Stored { version }] = answers[..] else { panic!("{reply:?}") };
        version
    }
}

#[test]
fn only_the_leader_bundles_the_writes_of_its_clients() {
    let mut world = World::balanced(2);
    let keys = world.two_own_keys();
    for machine in 0..world.machines.len() {
        let tickets = world.send_sets(machine, &keys);
        let share_entry = world.stored_version(tickets[0]) == world.stored_version(tickets[1]);
        assert_eq!(share_entry, world.leader() == Some(machine));
    }
}

#[test]
fn a_move_that_is_not_applied_yet_refuses_no_write_on_another_slot() {
    let mut world = World::balanced(2);
    let keys = world.two_own_keys();
    let leader = world.leader().unwrap();
    let map @ Map { revision, .. } = world.shards.map();
    let slot = slot_of(keys[0].as_bytes());
    let slots = Slots::of(slot..slot + 1);
    let target = map.shards[1].id;
    let moving = Some(Move { id: revision + 1, source: map.first(), target, slots, decided_at: 0 });

    // All of the following is proposed before any of it is applied.
    for machine in &mut world.machines {
        machine.disk_stalled_until = world.now + 100 * MS;
    }
    let reply = world.propose(Change::Map(revision, Map { revision: revision + 1, moving, ..map }));
    assert_eq!(reply, None);
    let earlier = world.send_sets(leader, &keys)[1];
    let later = world.send_sets(leader, &keys[1..])[0];

    assert!(world.stored_version(earlier) < world.stored_version(later));
}
