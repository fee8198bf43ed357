//! A shard is lost at a random moment of a resize, and the operator follows the manual.
//!
//! Afterwards the lost slots have to equal the backup. All other slots, the users and the functions have
//! to equal the present. `FAULTS_SEED` chooses other data and other moments.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use raftcache::request::shards::{SLOTS, Slots, slot_of};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::lost_disks::lose_disk;
use super::{Shards, ask, check};
use crate::disks::disasters::shell;
use crate::support::processes::{Node, eventually};

const NAMES: [&str; 3] = ["first", "b", "c"];
const KEYS: usize = 1500;
const SEEDS: u64 = 2;

/// The number of slots that the resize moves to shard c, or away from it.
const MOVED_SLOTS: usize = SLOTS / 3;

/// A busy machine may let the resize end before the test has lost its shard.
const MAX_SETUPS: usize = 5;

type Data = BTreeMap<String, String>;

/// What happens to shard c.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resize {
    Add,
    Remove,
}

#[test]
fn the_first_shard_is_lost() {
    lose_with_each_seed(0, Resize::Add);
}

#[test]
fn a_source_is_lost() {
    lose_with_each_seed(1, Resize::Add);
}

#[test]
fn a_target_is_lost() {
    lose_with_each_seed(2, Resize::Add);
}

#[test]
fn a_shard_that_leaves_is_lost() {
    lose_with_each_seed(2, Resize::Remove);
}

fn lose_with_each_seed(victim: usize, resize: Resize) {
    let first_seed = std::env::var("FAULTS_SEED").map_or(1, |text| text.parse().expect("a number"));
    for seed in first_seed..first_seed + SEEDS {
        println!("FAULTS_SEED={seed}");
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed * 4 + victim as u64 + resize as u64);
        let disaster = (0..MAX_SETUPS).find_map(|_| Disaster::cause(&mut rng, victim, resize));
        let disaster = disaster.expect("the shard is lost before the resize ends");

        disaster.recover();
        disaster.check_keys();
        disaster.check_users_and_functions();
        disaster.check_status();
    }
}

/// Three shards, of which one is an empty cluster by now.
struct Disaster {
    shards: Shards,
    victim: usize,
    backup: Data,
    present: Data,
    /// The slots of the victim, according to the newest map of the others.
    lost: Slots,
}

impl Disaster {
    /// Returns `None` if the resize has ended too early.
    fn cause(rng: &mut Xoshiro256PlusPlus, victim: usize, resize: Resize) -> Option<Self> {
        let mut shards = Shards::start(3, 1, &["--segment-bytes=1mb"]);
        shards.add(1);
        if resize == Resize::Remove {
            shards.add(2);
        }

        let backup = write_old_state(&shards);
        shards.says("cachecli backup nightly", 0, "is complete");
        let present = write_present_state(&shards, rng, &backup);

        let tool = match resize {
            Resize::Add => shards.spawn(&format!("shards add {}", shards.address(2))),
            Resize::Remove => shards.spawn("shards remove c"),
        };
        wait_for_moves(&shards, resize, rng.random_range(1..MOVED_SLOTS * 3 / 4));
        // A move and the rest after it take some tens of milliseconds.
        thread::sleep(Duration::from_micros(rng.random_range(0..50_000)));
        lose_disk(&mut shards.all.nodes[victim]);
        drop(tool);

        shards.all.nodes[victim].start();
        shards.leader(victim);
        let lost = slots_of_unfinished(&shards, victim)?;
        Some(Self { shards, victim, backup, present, lost })
    }

    /// Relinks the shards, and takes the steps that `relink` prints.
    fn recover(&self) {
        let name = NAMES[self.victim];
        let preview = shell(&self.shards.all, "cachecli shards relink --force --dry-run $@", 0);
        let loss = format!("{} slots of shard {name} begin empty", self.lost.count());
        assert!(preview.contains(&loss), "{preview}");
        assert_eq!(preview.matches("slots of shard").count(), 1, "{preview}");

        let said = shell(&self.shards.all, "cachecli shards relink --force $@", 0);
        let steps = Vec::from_iter(said.lines().filter(|line| line.starts_with("  cachecli")));
        assert!(steps.contains(&&*format!("  cachecli import DIR --shard {name}")), "{said}");

        // Without a pause, the moves would have begun again by now.
        thread::sleep(Duration::from_millis(1500));
        for step in steps {
            shell(&self.shards.all, &step.replace("DIR", "nightly"), 0);
        }
        self.shards.wait_balanced();
    }

    fn check_keys(&self) {
        let client = &mut self.shards.client(0);
        let mut expected_count = 0;
        let mut differing = [0, 0];
        for key in (0..KEYS).map(key_name) {
            let is_lost = self.lost.has(slot_of(key.as_bytes()));
            let expected = if is_lost { self.backup.get(&key) } else { self.present.get(&key) };
            let reply = expected.map_or("$-1".to_owned(), |value| format!("${value}"));
            assert_eq!(ask(client, &format!("GET {key}")), reply, "{key} is lost: {is_lost}");

            expected_count += usize::from(expected.is_some());
            differing[usize::from(is_lost)] +=
                usize::from(self.backup.get(&key) != self.present.get(&key));
        }
        assert!(!differing.contains(&0), "the backup has to differ in lost and in other slots");
        assert_eq!(ask(client, "DBSIZE"), format!(":{expected_count}"));

        let expected = if self.victim == 0 { "old" } else { "new" };
        check(client, &format!("SELECT 1 => +OK\nGET other => ${expected}"));
    }

    /// A shard that has left the map warns until it is stopped, so only the listed shards are asked.
    fn check_status(&self) {
        let listed = self.shards.map(0).shards.len();
        self.shards.all.nodes[..listed].iter().for_each(Node::wait_clean_status);
    }

    /// Asks each shard of the map, and runs the function on a key of its own.
    fn check_users_and_functions(&self) {
        for (number, shard) in self.shards.map(0).shards.iter().enumerate() {
            let mut keys = (0..KEYS).map(key_name);
            let key = keys.find(|key| shard.slots.has(slot_of(key.as_bytes()))).unwrap();
            let lines = format!(
                "ACL USERS => *[$app $default $later]
                 FCALL age 1 {key} => $new
                 AUTH app old => -WRONGPASS
                 AUTH app new => +OK"
            );
            check(&mut self.shards.client(number), &lines);
        }
    }
}

fn key_name(number: usize) -> String {
    format!("key{number}")
}

fn write_keys(shards: &Shards, data: &Data) {
    let pairs = data.iter().map(|(key, value)| format!(" {key} {value}"));
    check(&mut shards.client(0), &format!("MSET{} => +OK", String::from_iter(pairs)));
}

/// Sets the password of the user `app`, the result of the function `age`, and a key in database 1.
fn write_besides_slots(shards: &Shards, value: &str) {
    let client = &mut shards.client(0);
    let library =
        format!("#!lua name=shop\nredis.register_function('age', function() return '{value}' end)");
    assert_eq!(client.ask(&["FUNCTION", "LOAD", "REPLACE", &library]).text(), "$shop");

    let lines = format!(
        "ACL SETUSER app reset on >{value} ~* +@all => +OK
         SELECT 1 => +OK
         SET other {value} => +OK"
    );
    check(client, &lines);
}

fn write_old_state(shards: &Shards) -> Data {
    let data =
        Data::from_iter((0..KEYS * 4 / 5).map(|number| (key_name(number), "old".to_owned())));
    write_keys(shards, &data);
    write_besides_slots(shards, "old");
    check(&mut shards.client(0), "ACL SETUSER former on nopass => +OK");
    data
}

/// Overwrites, creates and deletes keys, and changes the users and the function.
fn write_present_state(shards: &Shards, rng: &mut Xoshiro256PlusPlus, backup: &Data) -> Data {
    let mut data = backup.clone();
    let mut deleted = Vec::new();
    for key in (0..KEYS).map(key_name) {
        match rng.random_range(0..3) {
            0 => _ = data.insert(key, "new".to_owned()),
            1 => deleted.extend(data.remove_entry(&key).map(|(key, _)| key)),
            _ => {}
        }
    }

    write_keys(shards, &data);
    write_besides_slots(shards, "new");
    let lines = format!(
        "DEL {} => :{}
         ACL DELUSER former => :1
         ACL SETUSER later on nopass => +OK",
        deleted.join(" "),
        deleted.len()
    );
    check(&mut shards.client(0), &lines);
    data
}

/// Waits until shard c has learned that at least this many slots have moved.
fn wait_for_moves(shards: &Shards, resize: Resize, count: usize) {
    eventually("slots move", || {
        let owned = shards.report(2).standing.map_or(0, |own| own.slots.count());
        let moved = if resize == Resize::Add { owned } else { MOVED_SLOTS - owned };
        if moved >= count { Ok(()) } else { Err(format!("{moved} of {count} have moved")) }
    });
}

/// Returns the slots of the lost shard, unless the resize has ended or has left it none.
fn slots_of_unfinished(shards: &Shards, victim: usize) -> Option<Slots> {
    let map = eventually("no move of the lost shard can be decided", || {
        let maps = (0..3).filter(|&shard| shard != victim).map(|shard| shards.map(shard));
        let map = maps.max_by_key(|map| (map.moved_at, map.revision)).unwrap();
        let Some(lost) = map.shards.get(victim) else { return Ok(map) };

        let is_open =
            map.open_move().is_some_and(|open| [open.source, open.target].contains(&lost.id));
        if is_open && victim != 0 { Err(format!("{map:?}")) } else { Ok(map) }
    });

    let lost = map.shards.get(victim)?.slots.clone();
    let has_moves_left = map.excesses().any(|(_, excess)| excess != 0);
    (has_moves_left && !lost.is_empty()).then_some(lost)
}
