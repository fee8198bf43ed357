//! `relink` keeps the users and functions, and finds shards whose names have changed. Of two shards, the
//! first has the key `b`, and the second `a`.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;
use std::{io, thread};

use raftcache::request::shards::relink::Candidate;
use raftcache::request::shards::{Change, Order, ShardState};
use raftcache::util::encoding::Wire;

use super::lost_disks::lose_disk;
use super::operating::seeded;
use super::{Shards, ask, check};
use crate::disks::disasters::shell;
use crate::support::processes::eventually;

/// What has become of the first shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    Replaced,
    RolledBack,
}

/// Proxies in front of all shards, which hold each request until the test lets it pass.
struct Gates {
    addresses: Vec<String>,
    /// A message to one of these senders lets its request pass.
    held: Receiver<Sender<()>>,
}

impl Gates {
    fn before(shards: &Shards) -> Self {
        let (hold, held) = mpsc::channel();
        let mut addresses = Vec::new();
        for target in shards.all.addresses() {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            addresses.push(listener.local_addr().unwrap().to_string());
            let hold = hold.clone();
            thread::spawn(move || {
                for tool in listener.incoming().flatten() {
                    let node = TcpStream::connect(&target).unwrap();
                    let hold = hold.clone();
                    thread::spawn(move || carry(tool, node, &hold));
                }
            });
        }
        Self { addresses, held }
    }
}

fn carry(mut tool: TcpStream, mut node: TcpStream, hold: &Sender<Sender<()>>) -> io::Result<()> {
    let mut from_node = node.try_clone()?;
    let mut to_tool = tool.try_clone()?;
    thread::spawn(move || io::copy(&mut from_node, &mut to_tool));

    let mut buffer = [0; 1 << 16];
    while let Ok(length @ 1..) = tool.read(&mut buffer) {
        let (pass, may_pass) = mpsc::channel();
        if hold.send(pass).is_err() || may_pass.recv().is_err() {
            break;
        }
        node.write_all(&buffer[..length])?;
    }
    node.shutdown(Shutdown::Both)
}

impl Shards {
    fn load_library(&self, name: &str, result: u32) -> String {
        let source = format!(
            "#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"
        );
        self.client(0).ask(&["FUNCTION", "LOAD", "REPLACE", &source]).text()
    }

    /// All that a step of `relink` can change.
    fn links_and_settings(&self) -> Vec<(u64, String, Option<ShardState>)> {
        let reports = (0..self.all.nodes.len()).map(|shard| self.report(shard));
        reports.map(|report| (report.common_hash, report.settings, report.standing)).collect()
    }

    /// Runs `relink`, and kills it when it has made this many changes.
    fn interrupt_relink(&self, changes: usize) {
        let gates = Gates::before(self);
        let mut known = self.links_and_settings();
        let _tool = self.spawn(&format!("shards relink --force {}", gates.addresses.join(" ")));

        let mut made = 0;
        loop {
            let pass = gates.held.recv_timeout(Duration::from_secs(60)).expect("relink continues");
            let present = self.links_and_settings();
            made += usize::from(present != known);
            if made == changes {
                return;
            }
            known = present;
            pass.send(()).unwrap();
        }
    }

    /// Stops all nodes, runs a line of the shell, and starts them again.
    fn while_all_are_stopped(&mut self, line: &str) {
        self.all.nodes.iter_mut().for_each(|node| node.kill9());
        shell(&self.all, line, 0);
        self.all.nodes.iter_mut().for_each(|node| node.start());
        (0..self.all.nodes.len()).for_each(|shard| _ = self.leader(shard));
    }

    /// Restarts the only node of a shard with another `--shard`.
    fn rename(&mut self, shard: usize, name: &str) {
        let node = &mut self.all.nodes[shard];
        node.kill9();
        node.flags.retain(|flag| !flag.starts_with("--shard="));
        node.flags.push(format!("--shard={name}"));
        node.start();
        self.leader(shard);
    }

    /// A shard that has kept its id counts as down until it answers the next probe.
    fn wait_reaching_all(&self, shard: usize) {
        eventually("the shard reaches all others", || {
            let reply = ask(&mut self.client(shard), "DBSIZE");
            if reply.starts_with(':') { Ok(()) } else { Err(reply) }
        });
    }

    fn change(&self, shard: usize, change: Change) {
        let order = Order::Change(change).encoded();
        let args = [&b"SHARDS"[..], b"ORDER", &order];
        self.all.nodes[shard].user().ask(async |client| client.run_call(0, &args).await).unwrap();
    }

    fn names(&self) -> Vec<String> {
        self.map(0).shards.into_iter().map(|shard| shard.name).collect()
    }
}

/// Returns three shards whose first one is blank. Shard c has missed the last changes of the users and
/// the functions.
fn with_blank_first(loss: Loss) -> Shards {
    let mut shards = Shards::start(3, 1, &["--segment-bytes=1mb"]);
    assert_eq!(shards.load_library("early", 0), "$early");
    shards.while_stopped(0, "cp -a node1 blank");
    check(&mut shards.client(0), "FUNCTION DELETE early => +OK");
    shards.says("cachecli shards add --yes $2 $3", 0, "3 shards");
    check(&mut shards.client(0), "ACL SETUSER app on >old ~* +@all => +OK");
    assert_eq!(shards.load_library("shop", 1), "$shop");

    shards.all.nodes[2].kill9();
    check(&mut shards.client(0), "ACL SETUSER app resetpass >new => -UNKNOWN");
    assert!(shards.load_library("till", 2).starts_with("-UNKNOWN"));
    eventually("shard b has the changes", || {
        let is_equal = shards.report(0).common_hash == shards.report(1).common_hash;
        if is_equal { Ok(()) } else { Err(String::new()) }
    });

    lose_disk(&mut shards.all.nodes[0]);
    if loss == Loss::RolledBack {
        shell(&shards.all, "mv blank node1", 0);
    }
    for shard in [0, 2] {
        shards.all.nodes[shard].start();
        shards.leader(shard);
    }
    check(&mut shards.client(2), "AUTH app old => +OK");
    shards
}

fn interrupt_after_each_step(loss: Loss) {
    let mut shards = with_blank_first(loss);
    shards.while_all_are_stopped("mkdir saved && cp -a node1 node2 node3 saved");

    for changes in 1.. {
        shards.interrupt_relink(changes);
        let was_last_step = shards.map(0).revision > 0;

        // The first shard serves from its link on, so its copy may differ from that of each survivor.
        let is_linked =
            |shard| shards.report(shard).standing.is_some_and(|own| own.common_index == 0);
        if is_linked(0) && is_linked(1) != is_linked(2) && !was_last_step {
            assert_eq!(shards.load_library("stray", 0), "$stray");
        }

        shards.says("cachecli shards relink --force $1 $2 $3", 0, "3 shards are linked");
        for shard in 0..3 {
            shards.wait_reaching_all(shard);
            let lines = "AUTH app new => +OK\nFCALL shop 1 a => :1\nFCALL till 1 b => :2";
            println!("shard {shard}, after {changes} changes");
            check(&mut shards.client(shard), lines);
        }

        if was_last_step {
            assert!(changes >= 7, "a user, two libraries, three links and the map are steps");
            return;
        }
        shards.while_all_are_stopped("rm -r node1 node2 node3 && cp -a saved/* .");
    }
}

#[test]
fn a_rolled_back_first_shard_inherits_wherever_relink_is_interrupted() {
    interrupt_after_each_step(Loss::RolledBack);
}

#[test]
fn an_empty_first_shard_inherits_wherever_relink_is_interrupted() {
    interrupt_after_each_step(Loss::Replaced);
}

#[test]
fn relink_asks_if_an_interruption_has_left_no_sign_of_the_newest_survivor() {
    let shards = with_blank_first(Loss::Replaced);
    let first = shards.report(0);
    let named = Candidate::new(first.clone(), Default::default()).shard();
    for shard in 0..3 {
        let candidate = Candidate::new(shards.report(shard), Default::default());
        shards.change(shard, candidate.link(named.clone(), first.index, shard == 0));
    }

    let doubt = "has the newer users and functions";
    shards.says("cachecli shards relink --force --dry-run $1 $2 $3", 0, doubt);
    shards.says("! cachecli shards relink --force $1 $2 $3", 0, "--yes");
}

#[test]
fn relink_asks_if_a_stray_write_keeps_a_rolled_back_first_shard_from_inheriting() {
    let mut shards = Shards::start(2, 1, &["--segment-bytes=1mb"]);
    shards.while_stopped(0, "cp -a node1 blank");
    shards.says("cachecli shards add --yes $2", 0, "2 shards");
    check(&mut shards.client(0), "ACL SETUSER app on >secret ~* +@all => +OK");

    // The first shard serves only until it learns that it was rolled back.
    shards.all.nodes.iter_mut().for_each(|node| node.kill9());
    shell(&shards.all, "rm -r node1 && mv blank node1", 0);
    shards.all.nodes[0].start();
    shards.all.nodes[0].user().set_patiently("a", "stray");
    shards.all.nodes[1].start();
    shards.leader(1);

    shards.says("! cachecli shards relink --force $1 $2", 0, "flushall");
    check(&mut shards.client(1), "AUTH app secret => +OK");
}

#[test]
fn a_dry_run_names_what_a_blank_first_shard_and_a_lagging_one_lose() {
    let shards = with_blank_first(Loss::RolledBack);
    let said = shell(&shards.all, "cachecli shards relink --force --dry-run $1 $2 $3", 0);
    for loss in [
        "gets the users and functions of shard b",
        "Shard first loses the function library early.",
        "Shard c loses its version of the user app.",
    ] {
        assert!(said.contains(loss), "{said}");
    }
    assert!(!said.contains("Shard b loses"), "{said}");
}

#[test]
fn a_dry_run_names_each_user_and_library_that_an_old_first_shard_takes_away() {
    let mut shards = seeded(2);
    check(&mut shards.client(0), "ACL SETUSER leaver => +OK\nACL SETUSER app >old => +OK");
    assert_eq!(shards.load_library("shop", 1), "$shop");
    shards.says("cachecli backup all", 0, "2 shards");
    shards.while_stopped(0, "cp -a node1 copy");
    shards.all.wait_serving(0);

    // The shard ignores the users of a first shard whose log is shorter than it was at their last copy.
    check(&mut shards.client(0), &"INCR b => :\n".repeat(200));
    check(&mut shards.client(0), "ACL SETUSER later => +OK\nACL SETUSER app >new => +OK");
    check(&mut shards.client(0), "ACL DELUSER leaver => :1");
    assert_eq!(shards.load_library("shop", 2), "$shop");
    assert_eq!(shards.load_library("till", 3), "$till");

    let loss = "Shard b loses the user later, the function library till, its version of the user app, \
                its version of the function library shop.\nShard b gets back the user leaver.";
    shards.while_stopped(0, "rm -r node1 && mv copy node1");
    shards.says("cachecli shards relink --dry-run $1 $2", 0, loss);
    shards.restore(0, "all/first.backup");
    shards.says("cachecli shards relink --dry-run $1 $2", 0, loss);
}

/// Returns two clusters, of which the second has been the shard b, and now has `--shard c`.
fn with_renamed_cluster() -> Shards {
    let mut shards = seeded(2);
    shards.says("cachecli set a kept && cachecli backup as-b", 0, "2 shards");
    shards.says("cachecli shards remove b", 0, "");
    shards.rename(1, "c");
    shards
}

#[test]
fn a_removed_shard_takes_the_name_of_its_flag() {
    let shards = with_renamed_cluster();
    shards.add(1);
    assert_eq!(shards.names(), ["first", "c"]);
    assert_eq!(shards.report(1).standing.unwrap().name, "c");
}

#[test]
fn a_shard_that_stores_its_former_name_is_known_by_the_name_in_its_map() {
    // Version 0.7 has linked such a shard with its former name, and then listed it with the new one.
    let mut shards = with_renamed_cluster();
    let first = shards.map(0).shards.remove(0);
    let link = Change::Link { id: shards.report(1).shard.id, name: "b".into(), first, horizon: 0 };
    shards.change(1, link);
    let mut map = shards.map(0);
    let replaces = map.revision;
    map.revision += 1;
    map.shards.push(shards.report(1).shard);
    shards.change(0, Change::Map(replaces, map));
    shards.wait_balanced();
    assert_eq!(shards.names(), ["first", "c"]);
    assert_eq!(shards.report(1).standing.unwrap().name, "b");

    let warnings = shards.all.nodes[1].user().status().unwrap().warnings;
    assert!(!warnings.concat().contains("--shard"), "{warnings:?}");
    shards.says("cachecli backup all && cachecli backup --check all && ls all", 0, "c.backup");
    shards.says("cachecli import all --verify", 0, "1001 keys are equal");

    // The last of these backups has the former name in its map too.
    shards.while_all_are_stopped("mkdir saved && cp -a node1 node2 saved");
    for (shard, file) in [(0, "all/first.backup"), (1, "all/c.backup"), (1, "as-b/b.backup")] {
        shards.restore(shard, file);
        shards.says("cachecli shards relink $1 $2", 0, "2 shards are linked");
        assert_eq!(shards.names(), ["first", "c"]);
        shards.wait_reaching_all(0);
        check(&mut shards.client(0), "GET a => $kept");
        shards.while_all_are_stopped("rm -r node1 node2 && cp -a saved/* .");
    }
}

#[test]
fn an_old_copy_of_a_renamed_shard_is_relinked_beside_the_heir_of_its_name() {
    let mut shards = with_renamed_cluster();
    shards.add(1);
    shards.start_another(&["--shard=b"]);
    shards.add(2);

    shards.restore(1, "as-b/b.backup");
    shards.says("cachecli shards relink --force $1 $2 $3", 0, "3 shards are linked");
    assert_eq!(shards.names(), ["first", "c", "b"]);
    assert_eq!(shards.map(0).shards[1].id, shards.report(1).shard.id);
}

#[test]
fn relink_doubts_a_shard_that_has_joined_another_cluster_under_a_new_name() {
    // The second addition makes the map of the backup newer than the other cluster's will be.
    let mut shards = seeded(2);
    let line = "cachecli shards remove b && cachecli shards add --yes $2 && cachecli backup all";
    shards.says(line, 0, "2 shards");
    shards.says("cachecli shards remove b", 0, "is removed");

    shards.rename(1, "c");
    shards.start_another(&[]);
    shards.says("cachecli --addr $3 shards add --yes $2", 0, "2 shards");
    shards.all.nodes[2].kill9();

    shards.restore(0, "all/first.backup");
    shards.says(
        "cachecli shards relink --force --dry-run $1 $2",
        0,
        "may belong to another cluster",
    );
}

#[test]
fn a_removed_shard_that_restarts_causes_no_warning_at_the_first() {
    let mut shards = seeded(2);
    shards.says("cachecli shards remove b", 0, "");
    shards.all.nodes[1].restart();
    shards.all.nodes[1].wait_warning("shards add");

    let warnings = shards.all.nodes[0].user().status().unwrap().warnings;
    assert!(!warnings.concat().contains("calls"), "{warnings:?}");
}
