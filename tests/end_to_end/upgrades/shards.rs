//! Shards that run different versions, or have different formats.

use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::process::Stdio;

use super::*;
use crate::shards::Shards;
use crate::support::processes::cachecli_command;

/// The numbers of the nodes of two shards with three nodes each.
const FIRST: Range<usize> = 0..3;
const SECOND: Range<usize> = 3..6;

/// Starts two shards of the release, with the application's data.
fn start(size: usize) -> Shards {
    let shards = Shards::start_with(&released("cached"), 2, size, &COMPACTING);
    wait_for_format(&shards.all.nodes, Format::FLOOR);
    application::install(&shards.all.nodes[0]);
    let add = format!("shards add --yes {}", shards.address(1));
    cli(released("cachecli"), &shards.all.nodes[0], &add, 0);
    shards
}

/// Restarts these nodes in turn with this binary, as the manual says.
fn roll(shards: &mut Shards, numbers: Range<usize>, binary: &Path, load: &Load) {
    for number in numbers {
        let node = &mut shards.all.nodes[number];
        cli(CACHECLI, node, &format!("can-stop {} --wait 60s", node.name), 0);
        assert!(node.sigterm().success());
        node.program = binary.to_owned();
        node.start();
        wait_ready(&shards.all, number);
        load.wait_for(100);
    }
    shards.all.nodes[..SECOND.end].iter().for_each(application::assert_works);
}

/// Starts a cluster of one node that waits to become the shard `c`, and returns the node's number.
fn start_third(shards: &mut Shards, binary: &Path) -> usize {
    let number = shards.all.add();
    let node = &mut shards.all.nodes[number];
    node.program = binary.to_owned();
    node.flags.push("--shard=c".to_owned());
    node.start();
    node.wait_warning("shards add");
    number
}

fn verify(shards: &Shards, written: &Written) {
    for node in &shards.all.nodes[..SECOND.end] {
        written.verify_across_slots(&mut node.user());
        application::assert_works(node);
    }
    for node in &shards.all.nodes {
        assert!(!node.log().contains(" ERROR"), "{} has logged an error", node.name);
    }
}

/// Moves all slots between two shards of different versions under load, and then upgrades both.
pub(super) fn move_slots_between_versions() {
    let (mut shards, old, new) = (start(3), released("cached"), Path::new(CACHED));
    let load = Load::start(&shards.all, "load", 6);
    let move_all_slots_and_back = |shards: &Shards| {
        shards.cli(0, "shards remove b");
        shards.add(1);
        shards.all.nodes.iter().for_each(application::assert_works);
    };
    // The first shard coordinates the moves, so each version gets that part once.
    roll(&mut shards, SECOND, new, &load);
    move_all_slots_and_back(&shards);
    roll(&mut shards, SECOND, &old, &load);
    roll(&mut shards, FIRST, new, &load);
    move_all_slots_and_back(&shards);
    let refusal = shards.cli(4, "upgrade");
    assert!(refusal.contains(&format!("shard b reads {}", Format::FLOOR)), "{refusal}");
    wait_for_format(&shards.all.nodes, Format::FLOOR);

    roll(&mut shards, SECOND, new, &load);
    assert!(shards.cli(0, "upgrade").contains(&upgraded()));
    wait_for_format(&shards.all.nodes, Format::NEWEST);
    load.wait_for(1100);
    verify(&shards, &load.stop());
    for args in ["status", "shards", "mset a 1 b 2", "mget a b"] {
        cli(released("cachecli"), &shards.all.nodes[0], args, 0);
    }
}

/// Moves slots between a shard in the newest format and shards of the release. This is the state
/// after an upgrade that was interrupted, if the first shard then goes back.
pub(super) fn move_slots_between_formats() {
    let (mut shards, new) = (start(3), Path::new(CACHED));
    let load = Load::start(&shards.all, "load", 6);
    let third = start_third(&mut shards, &released("cached"));
    shards.cli(0, &format!("shards add --yes {}", shards.all.nodes[third].address));
    assert!(shards.all.nodes[third].user().status().unwrap().keys > 0);
    roll(&mut shards, SECOND, new, &load);
    eventually("shard b is upgraded", || {
        let mut user = shards.all.nodes[SECOND.start].user();
        user.ask(async |client| client.upgrade().await).map_err(|error| error.to_string())
    });
    wait_for_format(&shards.all.nodes[SECOND], Format::NEWEST);
    wait_for_format(&shards.all.nodes[FIRST], Format::FLOOR);
    shards.cli(0, "shards remove c");
    shards.all.nodes[..SECOND.end].iter().for_each(application::assert_works);

    // The shard in the newer format gives no slots, and keeps serving them.
    let mut removal = cachecli_command();
    removal.args(["--addr", &shards.all.nodes[0].address, "shards", "remove", "b"]);
    let mut removal = removal.stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(removal.stderr.take().unwrap()).lines().map(Result::unwrap);
    let refusal = lines.find(|line| line.contains("waiting:")).unwrap();
    assert!(refusal.contains("run `cachecli upgrade`"), "{refusal}");
    removal.kill().unwrap();
    removal.wait().unwrap();
    shards.all.nodes[..SECOND.end].iter().for_each(application::assert_works);

    roll(&mut shards, FIRST, new, &load);
    assert!(shards.cli(0, "upgrade").contains(&upgraded()));
    wait_for_format(&shards.all.nodes[..third], Format::NEWEST);
    shards.cli(0, "shards remove b");
    shards.add(1);
    verify(&shards, &load.stop());
}

/// Tries to add a shard that this version has bootstrapped, before and after the upgrade.
pub(super) fn add_a_new_shard() {
    let mut shards = start(1);
    let third = start_third(&mut shards, Path::new(CACHED));
    let add = format!("shards add --yes {}", shards.all.nodes[third].address);
    let refusal = shards.cli(4, &add);
    assert!(refusal.contains(&format!("it has {}", Format::NEWEST)), "{refusal}");
    assert!(refusal.contains(&format!("the cluster has {}", Format::FLOOR)), "{refusal}");
    for node in &mut shards.all.nodes[..third] {
        node.program = CACHED.into();
        node.restart();
    }
    (0..third).for_each(|node| shards.all.wait_serving(node));
    shards.cli(0, "upgrade");
    shards.cli(0, &add);
    shards.all.nodes.iter().for_each(application::assert_works);
}

/// Restores one shard after the other. A restored shard has the newest format, so in between it works
/// with a shard of the release in an older one.
pub(super) fn restore_each_shard() {
    for order in [[(1, "b"), (0, "first")], [(0, "first"), (1, "b")]] {
        let mut shards = start(1);
        shards.cli(0, "seed --keys 1000");
        // Each shard stores the scripts that it has run.
        shards.all.nodes.iter().for_each(application::assert_works);
        let backups = shards.all.dir.path().join("backups");
        let backup = format!("backup {}", backups.display());
        cli(released("cachecli"), &shards.all.nodes[0], &backup, 0);
        for (number, name) in order {
            let node = &mut shards.all.nodes[number];
            node.kill9();
            std::fs::remove_dir_all(&node.data_dir).unwrap();
            let mut restore = cached();
            restore.arg("restore").arg(backups.join(format!("{name}.backup")));
            assert!(
                restore.arg("--data-dir").arg(&node.data_dir).output().unwrap().status.success()
            );
            node.program = CACHED.into();
            node.start();
            node.wait_warning("shards relink");
            shards.cli(0, &format!("shards relink {} {}", shards.address(0), shards.address(1)));
            shards.cli(0, "read --keys 1000");
            shards.all.nodes.iter().for_each(application::assert_works);
        }
        wait_for_format(&shards.all.nodes, Format::NEWEST);
    }
}
