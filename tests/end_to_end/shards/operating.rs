//! The operator's commands cover all shards. Of two, the first has the key `b`, and the second `a`.

use std::fs;

use serde_json::Value;

use super::{Shards, ask, check};
use crate::disks::disasters::shell;
use crate::security::node_key::{PASSWORD, start, wait_voter};
use crate::serving::text_and_http::get;
use crate::support::processes::{Cluster, Node, contents, eventually};

/// Starts shards of one node each, with the 1,000 keys of `seed`.
pub fn seeded(count: usize) -> Shards {
    let shards = Shards::start(count, 1, &["--segment-bytes=1mb"]);
    shards.cli(0, &format!("shards add --yes {}", shards.all.addresses()[1..].join(" ")));
    shards.cli(0, "seed --keys 1000");
    shards
}

impl Shards {
    /// Runs a line of the [`shell`], which has to exit with this code and to print this text.
    #[track_caller]
    pub fn says(&self, line: &str, code: i32, text: &str) {
        let said = shell(&self.all, line, code);
        assert!(said.contains(text), "{line}: {said}");
    }

    /// Replaces the only node of a shard by one that starts from a backup.
    pub fn restore(&mut self, shard: usize, file: &str) {
        self.all.nodes[shard].kill9();
        let name = &self.all.nodes[shard].name;
        shell(&self.all, &format!("rm -r {name} && cached restore {file} --data-dir {name}"), 0);
        self.all.nodes[shard].start();
        self.all.nodes[shard].wait_warning("shards relink");
        let metrics = get(&self.all.nodes[shard], "/metrics").body;
        assert!(metrics.contains("slots_unavailable 16384\n"), "{metrics}");
    }
}

#[test]
fn commands_on_many_keys_work_across_slots() {
    let shards = seeded(2);
    for (line, text) in [
        ("read --keys 1000", "1000 keys verified"),
        ("bench --keys 100 --clients 2 --duration 100ms", "2 clients"),
        ("scan | sort -u | wc -l", "1000"),
        ("runset && cachecli runget", "K_9 = V_9"),
        ("mset a 1 b 2 {a}c 3", "OK"),
        ("mget a b {a}c --output raw", "a\t1\nb\t2\n{a}c\t3\n"),
        ("del a b none a", "2 removed"),
    ] {
        shards.says(&format!("cachecli --addr $2 {line}"), 0, text);
    }
}

#[test]
fn a_backup_has_all_shards_or_fails_and_leaves_the_last_one() {
    let mut shards = seeded(2);
    check(&mut shards.client(0), "ACL SETUSER saver on nopass +backup => +OK");
    shards.says("cachecli --user saver --addr $2 backup all", 0, "2 shards is complete");
    shards.says("cachecli --user saver export all.rdb", 0, "1000 keys");
    shards.says("cachecli backup --check all --output json", 0, "\"keys\":1000");
    shards.says("cachecli --addr $2 backup --one-shard one", 0, "of shard b alone");
    shards.says("cachecli backup one", 2, "name a directory");
    shards.says("cachecli backup - >piped", 2, "name a directory");
    shards.says("cachecli backup --check one", 0, "of shard b alone");
    shards.says("cp -r all half; rm half/b.*; cachecli backup --check half", 1, "b.backup");

    let dir = shards.all.dir.path().join("all");
    let good = contents(&dir);
    shards.cli(0, "set b 1");
    shards.all.nodes[1].kill9();
    shards.says("cachecli backup all", 3, shards.address(1));
    shards.says("cachecli export all/new.rdb", 3, shards.address(1));
    assert!(good.len() == 2 && contents(&dir) == good);
}

#[test]
fn a_backup_during_moves_has_each_key_once() {
    let shards = seeded(2);
    check(&mut shards.client(0), "ACL SETUSER saver on nopass +backup => +OK");
    shards.says("cachecli backup all && cp -r all old", 0, "2 shards");
    let mut removing = shards.command("shards remove b").spawn().unwrap();
    while removing.try_wait().unwrap().is_none() {
        let said = shell(&shards.all, "cachecli --user saver backup all", 0);
        assert!(said.contains("is complete") && !said.contains("starting over"), "{said}");
        shards.says("cachecli backup --check all --output json", 0, "\"keys\":1000");
    }
    shards.says("cachecli backup file", 0, "the backup is complete: 1000 keys");
    shards.add(1);
    shards.says("cachecli backup all", 0, "2 shards");
    shards.says("cp old/b.backup all; cachecli backup --check all", 1, "slots have moved");
}

#[test]
fn status_can_stop_and_upgrade_ask_the_nodes_of_all_shards() {
    let mut shards = Shards::start(2, 3, &[]);
    shards.says("cachecli --addr $1,$4 status", 4, "different clusters");
    shards.add(1);
    let status = shell(&shards.all, "cachecli --addr $4,$1 status --output json", 0);
    let nodes: Vec<Value> = serde_json::from_str(&status).unwrap();
    assert!(nodes.iter().map(|it| &it["shard"]).eq(&["first", "first", "first", "b", "b", "b"]));
    shards.says("cachecli upgrade", 0, "the newest");
    shards.says("cachecli can-stop node5 --wait 60s", 0, "keeps working");

    shards.all.nodes[3].kill9();
    shards.says("cachecli can-stop node5", 4, "would stop");
    shards.says("cachecli --addr $5 can-stop node1 --wait 60s", 0, "keeps working");
    shards.leader(1);
    shards.says("cachecli status", 0, "warning: b/node4");
    shards.all.nodes[4].kill9();
    shards.all.nodes[5].wait_warning("no leader");
    shards.says("cachecli --addr $6 status", 4, "node1");
    shards.all.nodes[5].kill9();
    shards.says("cachecli status", 4, &format!("warning: b/{}", shards.address(1)));
    shards.says("cachecli upgrade", 3, "shard b");
}

#[test]
fn passwd_and_tls_wait_for_the_clients_and_nodes_of_all_shards() {
    let shards = seeded(2);
    shards.says("cachecli tls require", 4, "first/node1 has no valid certificate");
    let (passwd, mut client) =
        ("CACHECLI_PASSWORD=x cachecli passwd --watch 1ms", shards.client(1));
    check(&mut client, "SET b 1 => +OK");
    shards.says(passwd, 0, "b/node2");
    shards.says(&format!("{passwd} --require"), 4, "b/node2 serves clients without it");
    check(&mut client, "AUTH x => +OK");
    shards.says(&format!("{passwd} --require"), 0, "have to log in");
    check(&mut shards.client(1), "GET a => -NOAUTH\nAUTH x => +OK\nGET b => $1");
}

#[test]
fn a_restored_first_shard_is_relinked_and_the_others_lose_no_key() {
    let mut shards = seeded(2);
    shards.says("cachecli backup all && cachecli mset a 1 b 2", 0, "OK");
    shards.restore(0, "all/first.backup");
    check(&mut shards.client(0), "GET b => -CLUSTERDOWN");
    check(&mut shards.client(1), "INCR a => :2");
    shards.says("cachecli --addr $2 status", 4, "shards relink");
    shards.says("cachecli backup all", 4, "isn't linked");
    shards.says("cachecli shards relink $1", 4, "shard b too");
    shards.says("cachecli shards relink $1 $2", 0, "2 shards are linked");
    (0..2).for_each(|it| check(&mut shards.client(it), "MGET a b => *[$2 $-1]"));
    shards.says("cachecli read --keys 1000 && cachecli incr a", 0, "\n3\n");
}

#[test]
fn a_restored_shard_that_has_gained_slots_needs_force_and_versions_rise() {
    let mut shards = seeded(3);
    shards.says("cachecli backup all && cachecli shards remove c", 0, "is removed");
    let versions = |it: &Shards| ["a", "b"].map(|key| it.all.user().set(key, "v").unwrap());
    let highest = versions(&shards).into_iter().max().unwrap();
    shards.restore(1, "all/b.backup");
    let kept: u64 = shards.all.statuses()[..2].iter().map(|it| it.1.keys).sum();
    shards.says("cachecli shards relink $1 $2", 4, "with --force, they begin empty");
    shards.says("cachecli shards relink --force $1 $2", 0, "2 shards are linked");
    assert_eq!(shards.cli(0, "dbsize"), format!("{kept}\n"));
    assert!(versions(&shards).iter().all(|&version| version > highest + (1 << 10)));
}

#[test]
fn a_copy_replaces_no_living_shard_but_copies_of_all_make_a_cluster() {
    let mut shards = seeded(2);
    shards.says("cachecli backup all", 0, "2 shards");
    for name in ["first", "b"] {
        let copy = shards.all.add();
        let line = format!("cached restore --copy all/{name}.backup --data-dir node{}", copy + 1);
        shell(&shards.all, &line, 0);
        shards.all.nodes[copy].start();
        shards.all.nodes[copy].wait_warning("shards relink");
    }
    shards.says("cachecli shards relink --force $1 $4", 4, "shard b still serves");
    shards.says("cachecli shards relink --force $3 $2", 4, "shard first still serves");
    shards.says("cachecli shards relink $3 $4", 0, "2 shards are linked");
    check(&mut shards.client(3), "DBSIZE => :1000\nFLUSHALL => +OK");
    shards.cli(0, "read --keys 1000");
}

#[test]
fn a_dead_shard_without_slots_is_removed_by_force_and_then_gets_no_tunnel() {
    let mut shards = Shards::start(2, 1, &[]);
    // An unfinished import keeps all slots in the first shard.
    shell(&shards.all, r"printf 'REDIS0010\0\1k\1v' | cachecli import -", 1);
    let line = format!("shards add --yes {}", shards.address(1));
    let mut adding = shards.command(&line).spawn().unwrap();
    shards.all.nodes[1].wait_warning("slots can't move");
    adding.kill().and_then(|()| adding.wait()).unwrap();
    check(&mut shards.client(1), "SET a 1 => +OK");
    shards.all.nodes[1].kill9();
    shards.cli(0, "shards remove --force b");

    shards.all.nodes[1].start();
    shards.leader(1);
    check(&mut shards.client(1), "SET a 2 => -");
    shards.all.nodes[1].wait_log("don't know each other's keys");
    check(&mut shards.client(0), "GET a => $1");
}

#[test]
fn a_cluster_with_authentication_and_tls_adds_a_shard_and_both_change_their_node_keys() {
    let mut shards = Shards::start(2, 1, &[]);
    shell(&shards.all, "cachecli cert node=${1%:*} --dir .", 0);
    for node in &mut shards.all.nodes {
        node.kill9();
        fs::remove_dir_all(&node.data_dir).unwrap();
        for (flag, file) in [("cert", "node.crt"), ("key", "node.key"), ("ca", "ca.crt")] {
            node.flags.push(format!("--tls-{flag}={}", shards.all.dir.path().join(file).display()));
        }
        node.flags.push("--tls=optional".to_owned());
        start(node, PASSWORD);
        wait_voter(node);
    }
    let cli = "cachecli --password-file node1.password --tls-ca ca.crt";
    shards.says(&format!("{cli} tls require && {cli} shards add --yes $2"), 0, "2 shards");
    shards.says(&format!("{cli} tls allow && {cli} --addr $2 tls require"), 0, "is required");
    for node in &shards.all.nodes {
        let count = || node.log().matches("all members have the new node key").count();
        let before = count();
        shards.says(&format!("{cli} --addr {} node-key", node.address), 0, "a new key");
        eventually("the old key is retired", || (count() > before).then_some(()).ok_or(node.log()));
    }
    shards.says(&format!("{cli} mset a 1 b 2"), 0, "OK");
    shards.all.nodes.iter_mut().for_each(Node::restart);
    shards.all.nodes.iter().for_each(wait_voter);
    for client in &mut [0, 1].map(|it| shards.client(it)) {
        assert_eq!(ask(client, &format!("AUTH {PASSWORD}")), "+OK");
        check(client, "MGET a b => *[$1 $2]");
    }
}

#[test]
fn connections_from_other_shards_do_not_keep_a_restored_shard_from_bootstrapping() {
    let mut shards = Shards::start(2, 3, &["--segment-bytes=1mb"]);
    shards.add(1);
    shards.says("cachecli set a 1 && cachecli backup all", 0, "2 shards");
    shards.all.nodes[3..].iter_mut().for_each(|node| node.kill9());
    shell(&shards.all, "rm -r node[456] && cached restore all/b.backup --data-dir node4", 0);
    shards.all.nodes[3..].iter_mut().for_each(|node| node.start());
    shards.all.nodes[3].wait_warning("shards relink");
    shards.says("cachecli shards relink $1 $4", 0, "2 shards are linked");
    shards.says("cachecli shards", 0, "the slots are balanced\n");
    check(&mut shards.client(0), "GET a => $1");
}

#[test]
fn a_shard_that_is_down_is_named_as_the_reason_for_an_old_node_key() {
    let mut shards = seeded(2);
    shards.all.nodes[1].kill9();
    shards.cli(0, "node-key");
    shards.all.nodes[0].wait_warning("until all shards have the new one");
}

#[test]
fn moves_are_paused_and_resumed_and_the_table_names_a_slot_that_is_too_large() {
    let shards = seeded(2);
    shards.says("cachecli shards pause", 0, "the moves are paused");
    let mut removing = shards.command("shards remove b").spawn().unwrap();
    shards.all.nodes[0].wait_warning("the moves are paused");
    shards.says("cachecli shards --output raw", 0, "b\tleaving\t8192\t");
    shards.says("cachecli shards resume", 0, "can move again");
    assert!(removing.wait().unwrap().success());

    let client = &mut shards.client(0);
    (0..9).for_each(|number| check(client, &format!("SETRANGE {{a}}{number} 8000000 x => :")));
    shards.says("cachecli shards", 0, "slot 15495 of shard first has 7");
}

#[test]
fn a_cluster_without_other_shards_has_no_restrictions_and_its_backup_needs_no_relink() {
    let mut shards = seeded(2);
    let before = shards.all.user_from(0).set("a", "1").unwrap();
    check(&mut shards.client(0), "RENAME a b => -CROSSSLOT");
    shards.says("cachecli shards remove b && cachecli backup alone", 0, "the backup is complete");
    check(&mut shards.client(0), "RENAME a b => +OK\nEVAL return(redis.call('get','b')) 0 => $1");
    assert!(shards.all.nodes[0].user().set("a", "2").unwrap() > before);

    shards.all.nodes[0].kill9();
    shell(&shards.all, "rm -r node1 && cached restore alone --data-dir node1", 0);
    shards.all.nodes[0].start();
    shards.all.wait_serving(0);
    check(&mut shards.client(0), "RENAME a b => +OK");
    shards.says("cachecli backup again && cachecli shards add $2", 0, "2 shards");
    check(&mut shards.client(1), "RENAME b a => -CROSSSLOT\nDBSIZE => :1001");
}

#[test]
fn a_shard_whose_members_all_get_a_first_password_names_a_way_out_that_works() {
    let mut shards = Shards::start(2, 1, &[]);
    shards.add(1);
    let restart = |shards: &mut Shards, has_password: bool| {
        let node = &mut shards.all.nodes[1];
        node.kill9();
        node.flags.retain(|flag| flag != "--requirepass=new");
        node.flags.extend(has_password.then(|| "--requirepass=new".to_owned()));
        node.start();
    };

    restart(&mut shards, true);
    shards.all.nodes[1].wait_log("at the first shard, and then `cachecli passwd --require`");
    restart(&mut shards, false);
    shards.leader(1);
    for line in ["passwd", "passwd --require"] {
        eventually(line, || {
            let output = shards.command(line).env("CACHED_PASSWORD", "new").output().unwrap();
            if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
        });
    }
    shards.all.nodes[1].wait_log("clients have to log in");

    restart(&mut shards, true);
    shards.all.nodes[1].wait_log("has recorded");
    check(&mut shards.client(1), "AUTH new => +OK\nSET a 1 => +OK");
}

#[test]
fn an_edited_password_reaches_a_shard_whose_members_all_have_it_already() {
    let mut shards = Shards { all: Cluster::empty(&["--requirepass=old"]), size: 1 };
    for flags in [vec![], vec!["--shard=b".to_owned()]] {
        let number = shards.all.add();
        let node = &mut shards.all.nodes[number];
        node.join.clear();
        node.flags.extend(flags);
        node.start_afresh();
        node.wait_log("has recorded");
    }
    let mut add = shards.command(&format!("shards add --yes {}", shards.address(1)));
    let added = add.env("CACHED_PASSWORD", "old").output().unwrap();
    assert!(added.status.success(), "{added:?}");
    check(&mut shards.client(0), "AUTH old => +OK\nSET a 1 => +OK");

    for node in &mut shards.all.nodes {
        node.kill9();
        node.flags.retain(|flag| flag != "--requirepass=old");
        node.flags.push("--requirepass=new".to_owned());
    }
    shards.all.nodes[1].start();
    shards.all.nodes[1].wait_log("give every member the password that your clients should use");
    shards.all.nodes[0].start();

    eventually("the second shard serves its key", || {
        let mut client = shards.client(1);
        let replies = [ask(&mut client, "AUTH new"), ask(&mut client, "GET a")];
        if replies == ["+OK", "$1"] { Ok(()) } else { Err(format!("{replies:?}")) }
    });
}
