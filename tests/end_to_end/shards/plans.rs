//! `shards add` and `remove` check their plan before they change anything. Of two shards, the first has
//! the key `b`, and the second `a`.

use std::time::Instant;

use raftcache::request::shards::Shard;

use super::lost_disks::lose_disk;
use super::operating::seeded;
use super::{Shards, check};
use crate::disks::disasters::shell;
use crate::support::processes::{PATIENCE, eventually};

impl Shards {
    /// Bootstraps a shard of one node anew, with a peer address at which no node listens.
    fn advertise_wrong_address(&mut self, shard: usize) {
        let unused = self.all.add();
        let address = self.all.nodes.remove(unused).peer_address;

        let node = &mut self.all.nodes[shard];
        lose_disk(node);
        node.flags.push(format!("--peer-advertise={address}"));
        node.start_afresh();
        assert_eq!(self.report(shard).shard.nodes[0].peer_address, address);
    }

    /// Restarts that node without the wrong address, and waits until it has stored its own.
    fn correct_address(&mut self, shard: usize) {
        let node = &mut self.all.nodes[shard];
        node.flags.retain(|flag| !flag.starts_with("--peer-advertise"));
        node.restart();
        node.wait_log(&format!("has moved to {}", node.peer_address));
    }

    fn names_in_map(&self) -> Vec<String> {
        self.map(0).shards.into_iter().map(|shard| shard.name).collect()
    }
}

#[test]
fn no_resize_begins_while_a_shard_that_would_give_or_take_slots_is_down() {
    let mut shards = Shards::start(4, 1, &[]);
    shards.says("cachecli shards add --yes $2,$3", 0, "3 shards");
    shards.all.nodes[1].kill9();
    let before = shards.map(0).shards;

    for line in ["remove b", "remove --force b", "remove c", "add $4", "add --force $4"] {
        shards.says(&format!("cachecli shards {line}"), 3, "shard b doesn't answer");
    }
    let stages = |all: &[Shard]| Vec::from_iter(all.iter().map(|shard| shard.stage));
    assert_eq!(stages(&shards.map(0).shards), stages(&before));
    assert_eq!(shards.report(3).standing, None);

    // These change no map, or none that concerns the silent shard.
    shards.says("cachecli shards pause && cachecli shards resume", 0, "can move again");
    shards.says("cachecli shards add $3", 0, "3 shards");
}

#[test]
fn the_table_shows_that_a_shard_is_both_down_and_leaving_and_add_cancels_the_removal() {
    let mut shards = seeded(2);
    shards.cli(0, "shards pause");
    let removal = shards.spawn("shards remove b");
    shards.all.nodes[0].wait_warning("the moves are paused");
    drop(removal);

    shards.all.nodes[1].kill9();
    shards.says("cachecli shards", 4, "down, leaving");
    shards.says("cachecli shards --output raw", 4, "b\tdown\t8192");
    shards.all.nodes[1].start();
    shards.leader(1);
    shards.says("cachecli shards add $2", 0, "spread over 2 shards");
}

#[test]
fn no_command_at_a_restored_copy_reaches_the_original_shards() {
    let mut shards = seeded(3);
    shards.says("cachecli backup all", 0, "3 shards");
    shell(&shards.all, "cached restore --copy all/b.backup --data-dir node4", 0);
    shards.start_another(&["--shard=b"]);
    shards.start_another(&["--shard=d"]);

    for line in ["shards remove c", "shards add $5", "shards pause", "shards"] {
        shards.says(&format!("cachecli --addr $4 {line}"), 4, "was restored");
    }
    shards.says("cachecli shards", 0, "the slots are balanced");
    assert_eq!(shards.names_in_map(), ["first", "b", "c"]);
}

#[test]
fn add_takes_out_a_shard_with_a_wrong_address_and_works_once_that_is_corrected() {
    // If the first shard has the wrong address, the new one receives a map, and otherwise it doesn't.
    for (wrong, gap) in [(1, "first doesn't reach shard b"), (0, "b doesn't reach shard first")] {
        let mut shards = Shards::start(2, 1, &[]);
        shards.advertise_wrong_address(wrong);
        check(&mut shards.client(0), "SET a 1 => +OK");
        shards.says("cachecli shards add --yes $2", 4, gap);
        assert_eq!(shards.names_in_map(), ["first"]);
        check(&mut shards.client(0), "RENAME a b => +OK");

        shards.correct_address(wrong);
        shards.add(1);
        check(&mut shards.client(1), "GET b => $1");
    }
}

#[test]
fn without_the_tool_a_shard_gets_no_slots_before_it_reaches_all_shards_that_have_some() {
    let mut shards = Shards::start(2, 1, &[]);
    shards.advertise_wrong_address(0);
    let tool = shards.spawn(&format!("shards add --yes {}", shards.address(1)));
    eventually("the shard is in the map", || match shards.names_in_map() {
        names if names.len() == 2 => Ok(()),
        names => Err(format!("{names:?}")),
    });
    drop(tool);

    shards.all.nodes[0].wait_warning("shard b doesn't reach shard first");
    assert!(shards.map(0).shards[1].slots.is_empty());
    shards.correct_address(0);
    shards.wait_balanced();
}

#[test]
fn add_never_takes_out_a_shard_that_has_slots() {
    let mut shards = Shards::start(3, 1, &[]);
    shards.add(1);
    shards.advertise_wrong_address(2);
    shards.says("cachecli shards add $2 $3", 4, "cannot add shard c");
    assert_eq!(shards.names_in_map(), ["first", "b"]);
    assert!(shards.map(0).is_balanced());
}

#[test]
fn a_refused_add_changes_no_setting_and_a_new_shard_inherits_the_election_timeout() {
    let mut shards = Shards::start(2, 1, &[]);
    check(&mut shards.client(0), "CONFIG SET election-timeout-ms 700 => +OK");
    shards.add(1);
    check(&mut shards.client(1), "CONFIG GET election-timeout-ms => *[$election-timeout-ms $700]");

    let other = shards.start_another(&["--max-memory-policy=allkeys-lfu"]);
    shards.says("cachecli --addr $3 shards add --yes $2", 4, "it is a shard already");
    assert_eq!(shards.report(1).settings, shards.report(0).settings);
    assert_ne!(shards.report(1).settings, shards.report(other).settings);
}

#[test]
fn add_explains_a_peer_port_at_once_and_says_that_other_databases_stay() {
    let shards = Shards::start(2, 1, &[]);
    let start = Instant::now();
    let line = format!("cachecli shards add --yes {}", shards.all.nodes[1].peer_address);
    shards.says(&line, 3, "port for other nodes");
    assert!(start.elapsed() < PATIENCE, "the tool has waited for a leader");

    check(&mut shards.client(0), "SELECT 1 => +OK\nMSET a 1 b 2 => +OK");
    shards.says("cachecli shards add --yes $2", 0, "2 keys are in the databases 1 to 15");
}
