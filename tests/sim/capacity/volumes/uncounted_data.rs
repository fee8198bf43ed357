//! Data that takes more of a snapshot than the keys or the log suggest.

use raftcache::replica::group::{Input, Ticket};
use raftcache::request::call::pubsub::{TopicKind, request_for};
use raftcache::request::{Call, Command, Key};
use rand::distr::{Alphanumeric, SampleString};

use super::foreign_files::three;
use super::{SEGMENT_BYTES, key};
use crate::collections::call;
use crate::plan::{MS, SECOND};
use crate::world::World;

/// The connection that subscribes.
const SUBSCRIBER: u64 = 1 << 47;

/// The size of the channels of one request, or of one script.
const PART_BYTES: usize = 4000;

impl World {
    fn subscribe_to_random_channels(&mut self, machine: usize, connection: u64) {
        let mut channel =
            || (TopicKind::Channel, Alphanumeric.sample_string(&mut self.rng, 200).into());
        let changes = (0..PART_BYTES / 200).map(|_| (channel(), true)).collect();
        let ticket = Ticket { connection, number: self.next_number() };
        let request = request_for(&changes);
        self.input(machine, Input::Request { ticket, request, auth: Default::default() });
    }

    fn load_random_script(&mut self, machine: usize) {
        let source = format!("return '{}'", Alphanumeric.sample_string(&mut self.rng, PART_BYTES));
        let load = Call::parse(0, &["SCRIPT", "LOAD", &source]).unwrap();
        self.send_bulk(machine, vec![Command::Call(load)]);
    }

    /// Sends subscriptions and scripts of about this size.
    pub(super) fn store_hidden_data(&mut self, bytes: u64) {
        for _ in 0..bytes / (2 * PART_BYTES as u64) {
            if let Some(leader) = self.leader() {
                self.subscribe_to_random_channels(leader, SUBSCRIBER);
                self.load_random_script(leader);
            }
            self.pass(20 * MS);
        }
    }

    fn assert_writes_after(&mut self, machine: usize, removal: Command) {
        self.insist_at(machine, removal);
        self.insist_at(machine, Command::set(Key::new("last"), "value"));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn subscriptions_and_scripts_leave_room_for_their_removal() {
    let subscribe = |world: &mut World, at| world.subscribe_to_random_channels(at, SUBSCRIBER);
    for send in [subscribe, World::load_random_script] {
        let (mut world, [leader, ..]) = three(1);
        for _ in 0..2 * world.plan.volume.unwrap().bytes / PART_BYTES as u64 {
            send(&mut world, leader);
            world.pass(20 * MS);
        }
        world.pass(5 * SECOND);

        world.input(leader, Input::ConnectionClosed { connection: SUBSCRIBER });
        world.assert_writes_after(leader, call("SCRIPT FLUSH"));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_flush_is_taken_after_computed_values_have_outgrown_the_snapshot() {
    const SOURCES: u64 = 7;
    const BITMAPS: u64 = 120;
    let (mut world, [leader, ..]) = three(1);
    let volume_bytes = world.plan.volume.unwrap().bytes;
    let bytes = volume_bytes / 110;
    let write_log = |world: &mut World, total_bytes| {
        for _ in 0..total_bytes / (SEGMENT_BYTES / 8) {
            let set = world.set_random(Key::new("other"), SEGMENT_BYTES / 8);
            world.succeeds_at(leader, set);
        }
    };

    // A snapshot has the empty bitmaps, which compress to almost nothing.
    for number in 0..SOURCES {
        let set = world.set_random(Key::new(format!("source{number}")), bytes);
        world.insist_at(leader, set);
    }
    for number in 0..BITMAPS {
        world.insist_at(leader, call(&format!("SETBIT bitmap{number} {} 0", 8 * bytes - 1)));
    }
    write_log(&mut world, volume_bytes / 2);

    for number in 0..BITMAPS {
        let sources = (0..SOURCES).filter(|source| (number + 1) >> source & 1 == 1);
        let sources = String::from_iter(sources.map(|source| format!(" source{source}")));
        world.succeeds_at(leader, call(&format!("BITOP XOR bitmap{number}{sources}")));
    }
    write_log(&mut world, volume_bytes);

    // Deletes that free nothing take most of the space that no snapshot can use.
    for _ in 0..volume_bytes / 4096 {
        let is_nearly_full = world.machines[leader].disk.used_bytes() > volume_bytes / 10 * 9;
        if !is_nearly_full {
            world.succeeds_at(leader, Command::Clear { db: Some(1) });
        }
    }

    assert!(!world.succeeds_at(leader, Command::set(key(0), "v")), "the data fits");
    world.assert_writes_after(leader, Command::Clear { db: None });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn subscriptions_are_removed_while_other_clients_keep_being_refused() {
    let (mut world, [leader, ..]) = three(1);
    for _ in 0..2 * world.plan.volume.unwrap().bytes / PART_BYTES as u64 {
        world.subscribe_to_random_channels(leader, SUBSCRIBER);
        world.pass(20 * MS);
    }
    assert!(!world.succeeds_at(leader, Command::set(key(0), "v")), "the volume is full");

    let stored_bytes = |world: &World| {
        world.processes().map(|process| process.router.group().fsm().uncompressed_bytes()).max()
    };
    let full_bytes = stored_bytes(&world).unwrap();
    world.subscribe_to_random_channels(leader, SUBSCRIBER + 1);
    world.input(leader, Input::ConnectionClosed { connection: SUBSCRIBER });
    for _ in 0..1000 {
        if stored_bytes(&world) < Some(full_bytes / 10 * 9) {
            return;
        }
        world.subscribe_to_random_channels(leader, SUBSCRIBER + 1);
        world.pass(20 * MS);
    }
    panic!("the subscriptions of the closed connection are still stored");
}
