//! No mistake of an operator loses data. Of two shards, the first has the key `b`, and the second `a`.

use std::fs;

use super::operating::seeded;
use super::{Shards, ask, check};
use crate::disks::disasters::shell;
use crate::support::processes::eventually;

impl Shards {
    /// Starts another cluster of one node, and returns its number.
    pub fn start_another(&mut self, flags: &[&str]) -> usize {
        let number = self.all.add();
        self.all.nodes[number].flags.extend(flags.iter().map(|&flag| flag.to_owned()));
        self.all.nodes[number].start();
        self.leader(number)
    }

    /// Stops the only node of a shard, runs a line of the shell, and starts the node again.
    pub fn while_stopped(&mut self, shard: usize, line: &str) {
        self.all.nodes[shard].kill9();
        shell(&self.all, line, 0);
        self.all.nodes[shard].start();
        self.leader(shard);
    }
}

#[test]
fn relink_refuses_the_shards_of_another_cluster_whether_that_lives_or_not() {
    let mut shards = seeded(2);
    shards.start_another(&[]);
    shards.start_another(&["--shard=b"]);
    shards.says("cachecli --addr $3 seed --keys 500", 0, "500");
    shards.all.nodes[0].kill9();
    shards.says("cachecli shards relink --force --yes $3 $2", 4, "descend from different clusters");
    shards.all.nodes[0].start();

    shards.says("cachecli --addr $3 shards add --yes $4", 0, "2 shards");
    shards.all.nodes[1].kill9();
    shards.says("cachecli shards relink --force --yes $1 $4", 4, "descend from different clusters");
    shards.all.nodes[2].kill9();
    shards.says("cachecli shards relink --force --yes $1 $4", 4, "descend from different clusters");
    shards.all.nodes[2].start();
    shards.leader(2);
    eventually("the other cluster is whole", || {
        let count = ask(&mut shards.client(3), "DBSIZE");
        if count == ":500" { Ok(()) } else { Err(count) }
    });
}

#[test]
fn relink_says_what_it_deletes_and_takes_no_password_away() {
    let mut shards = Shards::start(2, 1, &["--segment-bytes=1mb"]);
    shards.says("cachecli mset a 1 {a}x 2 b 3 && cachecli backup old", 0, "3 keys");
    shards.add(1);
    shards.says("export CACHECLI_PASSWORD=x; cachecli passwd --watch 1ms && cachecli passwd --watch 1ms --require", 0, "have to log in");
    shards.while_stopped(0, "rm -r node1 && cached restore old --data-dir node1");

    let cli = "CACHECLI_PASSWORD=x cachecli";
    shards.says(&format!("{cli} shards relink $1 $2"), 4, "shard b would lose its password");
    shards.says(
        &format!("{cli} passwd --watch 1ms && {cli} passwd --watch 1ms --require"),
        0,
        "have to log in",
    );
    shards.says(&format!("{cli} shards relink --dry-run $1 $2"), 0, "Shard first deletes 2 keys");
    shards.says(&format!("{cli} dbsize"), 0, "3\n");
    shards.says(&format!("{cli} shards relink $1 $2"), 0, "Shard first deletes 2 keys");
    check(&mut shards.client(1), "GET a => -NOAUTH\nAUTH x => +OK\nMGET a b => *[$1 $3]");
}

#[test]
fn a_first_shard_that_was_rolled_back_stops_serving_the_fenced_slots_until_relink() {
    let mut shards = Shards::start(3, 1, &["--segment-bytes=1mb"]);
    shards.add(1);
    // The slot of `c` moves from the first shard to the third.
    check(&mut shards.client(0), "MSET b old c old => +OK");
    shards.while_stopped(0, "cp -a node1 copy");
    shards.add(2);
    check(&mut shards.client(2), "SET c new => +OK");
    shards.says("cachecli incr a", 0, "1");
    shards.while_stopped(0, "rm -r node1 && mv copy node1");

    shards.all.nodes[0].wait_warning("has proved that this shard was rolled back");
    check(&mut shards.client(0), "SET c two-owners => -CLUSTERDOWN\nGET b => $old");
    shards.says("cachecli shards", 4, "in doubt");
    shards.says("cachecli shards remove b", 4, "relink");
    shards.says("cachecli shards relink $1 $2 $3", 0, "3 shards are linked");
    check(
        &mut shards.client(0),
        "MGET b c => *[$old $new]\nACL SETUSER ann on nopass +get ~* => +OK",
    );
    // The first shard gives out the same ids of sessions and indexes of users as before.
    check(&mut shards.client(1), "AUTH ann x => +OK");
    shards.says("cachecli incr a", 0, "2");
}

#[test]
fn an_old_copy_that_has_only_too_many_slots_shows_in_status_counts_and_backups() {
    let mut shards = Shards::start(3, 1, &["--segment-bytes=1mb"]);
    shards.add(1);
    shards.while_stopped(1, "cp -a node2 copy");
    shards.add(2);
    shards.while_stopped(1, "rm -r node2 && mv copy node2");
    shards.all.nodes[0].wait_warning("shard b was rolled back to an old copy, so moves");
    shards.says("cachecli status", 4, "shards relink");
    shards.says("cachecli backup all", 4, "shard b was rolled back");
    check(&mut shards.client(0), "DBSIZE => -CLUSTERDOWN a shard was rolled back");
    shards.says(
        "cachecli shards relink $1 $2 $3 && cachecli backup all",
        0,
        "3 shards is complete",
    );
}

#[test]
fn a_shard_that_was_replaced_stops_serving_when_it_comes_back() {
    let mut shards = seeded(2);
    shards.says("cachecli backup all", 0, "2 shards");
    shards.all.nodes[1].kill9();
    let successor = shards.all.add();
    shell(&shards.all, "cached restore --copy all/b.backup --data-dir node3", 0);
    shards.all.nodes[successor].start();
    shards.all.nodes[successor].wait_warning("shards relink");
    shards.says("cachecli shards relink $1 $3", 0, "2 shards are linked");
    shards.all.nodes[1].start();
    shards.all.nodes[1].wait_warning("have replaced or dropped this one");
    check(&mut shards.client(1), "SET a two-owners => -CLUSTERDOWN");
    shards.says("cachecli --addr $2 status", 4, "stop its nodes");
    check(&mut shards.client(0), "SET a 1 => +OK");
}

#[test]
fn add_and_remove_refuse_what_does_not_fit_unless_forced() {
    let shards = Shards::start(2, 1, &[]);
    let [first, second] = &mut [0, 1].map(|shard| shards.client(shard));
    check(first, "CONFIG SET maxmemory-policy allkeys-lru => +OK");
    // All of these keys are in the half that moves.
    (0..30).for_each(|number| check(first, &format!("SET {{a}}{number} {:050000} => +OK", 0)));
    check(second, "CONFIG SET maxmemory 1mb => +OK");
    shards.says("cachecli shards add --yes $2", 4, "shard b would need 1.");
    check(second, "CONFIG SET maxmemory 2mb => +OK");
    shards.add(1);
    check(
        second,
        "CONFIG GET maxmemory-policy => *[$maxmemory-policy $allkeys-lru]\nDBSIZE => :30",
    );

    (0..30).for_each(|number| check(first, &format!("SET {{b}}{number} {:050000} => +OK", 0)));
    check(first, "CONFIG SET maxmemory 2mb => +OK");
    shards.says("cachecli shards remove b", 4, "shard first would need 2.");
    check(first, "DBSIZE => :60");
    shards.says("cachecli shards remove --force b", 0, "is removed");
}

#[test]
fn add_checks_the_memory_and_the_weight_each_against_its_own_limit() {
    if !crate::support::processes::disk::is_permitted() {
        return;
    }
    let mut shards = Shards::start(2, 1, &["--segment-bytes=256kb"]);
    let small = &mut shards.all.nodes[1];
    small.kill9();
    fs::remove_dir_all(&small.data_dir).unwrap();
    small.use_disk_of("30m");
    small.start();
    small.wait_warning("shards add");

    // The half of these keys that moves takes 1.3 MB, and weighs 11.5 MB.
    let [first, second] = &mut [0, 1].map(|shard| shards.client(shard));
    let members = String::from_iter((0..500).map(|member| format!(" {}", 10_000 + member)));
    (0..2400).for_each(|number| check(first, &format!("SADD {number}{members} => :500")));
    check(second, "CONFIG SET maxmemory 6mb => +OK");
    shards.says("cachecli shards add --yes $2", 4, "shard b would need a weight of 1");

    // Now it takes 0.8 MB, and weighs 7.2 MB. A move needs 4 MiB more, or it would wait for ever.
    (0..900).for_each(|number| check(first, &format!("DEL {number} => :1")));
    check(second, "CONFIG SET maxmemory 3mb => +OK");
    shards.says("cachecli shards add --yes $2", 4, "shard b would need 4.");
    check(second, "CONFIG SET maxmemory 6mb => +OK");
    shards.add(1);
    check(second, "DBSIZE => :1500");
}

#[test]
fn tls_is_required_only_if_the_tunnels_have_it_and_is_allowed_again_without_them() {
    let mut shards = Shards::start(2, 1, &[]);
    shell(
        &shards.all,
        "cachecli cert node=${1%:*} --dir one && cachecli cert node=${1%:*} --dir two",
        0,
    );
    let dir = shards.all.dir.path().to_owned();
    let use_ca = |shards: &mut Shards, shard: usize, name: &str| {
        let node = &mut shards.all.nodes[shard];
        node.flags.retain(|flag| !flag.starts_with("--tls"));
        for (flag, file) in [("cert", "node.crt"), ("key", "node.key"), ("ca", "ca.crt")] {
            let path = fs::canonicalize(dir.join(name).join(file)).unwrap();
            node.flags.push(format!("--tls-{flag}={}", path.display()));
        }
        node.flags.push("--tls=optional".to_owned());
        node.restart();
        shards.leader(shard);
    };
    use_ca(&mut shards, 0, "one");
    use_ca(&mut shards, 1, "two");
    shards.add(1);
    shards.says("cachecli tls require", 4, "doesn't reach shard b with TLS");

    use_ca(&mut shards, 1, "one");
    shards.says("cachecli tls require", 0, "is required");
    use_ca(&mut shards, 1, "two");
    shards.all.nodes[0].wait_warning("shard b doesn't answer");
    shards.says("cachecli status", 4, "the certificates between the shards");
    shards.says("cachecli shards", 4, "cut off");
    shards.says("cachecli tls allow", 0, "is optional");
    check(&mut shards.client(0), "MSET a 1 b 2 => +OK");
}
