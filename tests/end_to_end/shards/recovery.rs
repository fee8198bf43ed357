//! A recovery gives the right data, or names its obstacle and the way out. Of two shards, the first has
//! the key `b`, and the second `a`.

use std::thread;
use std::time::Duration;

use raftcache::client::Error;
use raftcache::request::ErrorKind;
use raftcache::request::shards::Order;
use raftcache::request::shards::relink::Candidate;
use raftcache::util::encoding::Wire;

use super::lost_disks::lose_disk;
use super::operating::seeded;
use super::{Shards, ask, check};
use crate::disks::disasters::shell;
use crate::security::node_key::{PASSWORD, start, wait_voter};
use crate::support::processes::{User, eventually};

const LIBRARY: &str = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";

impl Shards {
    /// Puts an empty cluster in the place of a shard with one node.
    fn replace_by_empty(&mut self, shard: usize) {
        lose_disk(&mut self.all.nodes[shard]);
        self.all.nodes[shard].start();
        self.leader(shard);
    }
}

/// Starts two linked shards that require [`PASSWORD`].
fn with_password() -> Shards {
    let mut shards = Shards::start(2, 1, &["--segment-bytes=1mb"]);
    for node in &mut shards.all.nodes {
        lose_disk(node);
        start(node, PASSWORD);
        wait_voter(node);
    }
    shards.says("cachecli --password-file node1.password shards add --yes $2", 0, "2 shards");
    shards
}

#[test]
fn an_empty_first_shard_inherits_from_the_survivor_that_has_missed_nothing() {
    for (stale, current) in [(1, 2), (2, 1)] {
        let mut shards = seeded(3);
        check(&mut shards.client(0), "ACL SETUSER app on >old ~* +@all => +OK");
        shards.all.nodes[stale].kill9();
        check(&mut shards.client(0), "ACL SETUSER app resetpass >new => -UNKNOWN");
        shards.replace_by_empty(0);
        shards.all.nodes[stale].start();
        shards.leader(stale);
        check(&mut shards.client(stale), "AUTH app old => +OK");
        check(&mut shards.client(current), "AUTH app new => +OK");

        shards.says("cachecli shards relink --force $1 $2 $3", 0, "3 shards are linked");
        for shard in 0..3 {
            check(&mut shards.client(shard), "AUTH app old => -WRONGPASS\nAUTH app new => +OK");
        }
    }
}

#[test]
fn an_empty_first_shard_gets_the_settings_and_then_works_like_any_other() {
    let mut shards = seeded(2);
    let settings = [
        ("maxmemory-policy", "allkeys-lru"),
        ("election-timeout-ms", "700"),
        ("notify-keyspace-events", "xE"),
        ("notify-all-shards", "yes"),
    ];
    for (name, value) in settings {
        check(&mut shards.client(1), &format!("CONFIG SET {name} {value} => +OK"));
    }
    assert_eq!(shards.client(0).ask(&["FUNCTION", "LOAD", LIBRARY]).text(), "$shop");
    check(&mut shards.client(0), "ACL SETUSER app on >word ~* +@all => +OK");
    let mut application = shards.client(1);
    check(&mut application, "AUTH app word => +OK");

    shards.replace_by_empty(0);
    shards.says(
        "cachecli shards relink --force --dry-run $1 $2",
        0,
        "databases 1 to 15 begin empty",
    );
    check(&mut shards.client(0), "ACL USERS => *[$default]");
    shards.says("cachecli shards relink --force $1,$2", 0, "cachecli import DIR --shard first");

    let first = &mut shards.client(0);
    for (name, value) in settings {
        check(first, &format!("CONFIG GET {name} => *[${name} ${value}]"));
    }
    check(first, "FCALL one 1 a => :1\nFCALL one 1 b => :1");
    // A client that stayed connected without its login would get NOAUTH for ever.
    assert!(application.is_closed());

    // A cluster that was ever linked as a further shard would keep this message in its outbox.
    let subscriber = &mut shards.client(1);
    check(subscriber, "SUBSCRIBE news => *[$subscribe");
    check(first, "PUBLISH news hello => :1");
    assert_eq!(subscriber.receive().text(), "*[$message $news $hello]");

    // With the ids of the old log, a later user would make each snapshot unreadable.
    check(first, "ACL SETUSER later on nopass => +OK");
    shards.says("cachecli backup all && cachecli backup --check all", 0, "is intact");

    // The hash secrets differ, which must not make the coordinator copy the users at each report.
    assert_ne!(shards.report(0).common_hash, shards.report(1).common_hash);
    let copied_at = || shards.report(1).standing.unwrap().common_index;
    eventually("the copies end", || {
        let before = copied_at();
        check(first, "INCR b => :");
        thread::sleep(Duration::from_secs(1));
        if copied_at() == before { Ok(()) } else { Err("the users were copied again".to_owned()) }
    });
}

#[test]
fn the_users_and_functions_are_shown_only_to_a_user_who_may_take_backups() {
    let shards = seeded(2);
    let order = Order::Common.encoded();
    let ask_as = |rules: &str| {
        check(&mut shards.client(0), &format!("ACL SETUSER planner reset on >x {rules} => +OK"));
        let mut user = User::new([shards.address(0)]);
        user.client = user.client.with_login("planner", "x");
        user.ask(async |client| client.run_call(0, &[&b"SHARDS"[..], b"ORDER", &order]).await)
    };

    assert!(matches!(ask_as("+shards"), Err(Error::Refused(ErrorKind::NoPermission, _))));
    assert!(ask_as("+shards +backup").is_ok());
}

#[test]
fn a_shard_that_is_younger_than_the_backup_has_to_be_named_or_stopped() {
    let mut shards = Shards::start(3, 1, &["--segment-bytes=1mb"]);
    shards.add(1);
    shards.says("cachecli backup all", 0, "2 shards");
    shards.add(2);
    check(&mut shards.client(2), "SET a holder NX => +OK");
    assert_eq!(shards.report(2).keys, 1, "the lock is in the young shard");

    shards.all.nodes[1].kill9();
    shards.restore(0, "all/first.backup");
    shell(&shards.all, "rm -r node2 && cached restore all/b.backup --data-dir node2", 0);
    shards.all.nodes[1].start();
    shards.all.nodes[1].wait_warning(&format!("calls this node from {}", shards.address(2)));

    shards.says("cachecli shards relink $1 $2", 4, &format!("from {}", shards.address(2)));
    shards.says("cachecli shards relink --force --dry-run $1 $2", 0, "may serve the same slots");
    check(&mut shards.client(0), "SET a other NX => -CLUSTERDOWN");

    shards.says("cachecli shards relink $1 $2 $3", 0, "3 shards are linked");
    check(&mut shards.client(0), "SET a other NX => $-1");
    assert!(!shards.cli(0, "status").contains("unlinked"));
}

#[test]
fn backup_and_relink_name_a_shard_that_is_down_and_the_way_out() {
    let mut shards = seeded(2);
    shards.all.nodes[1].kill9();
    for (line, code, texts) in [
        ("backup all", 3, ["shard b doesn't answer", "--one-shard"]),
        ("shards relink --force $1 $2", 3, ["shard b at", "start an empty cluster"]),
        ("shards relink --force $1", 4, ["shard b too", "start an empty cluster"]),
    ] {
        let said = shell(&shards.all, &format!("cachecli {line}"), code);
        assert!(texts.iter().all(|text| said.contains(text)), "{line}: {said}");
    }

    // The shard that is replaced may be silent.
    shards.start_another(&["--shard=b"]);
    shards.says("cachecli shards relink --force $1 $2 $3", 0, "2 shards are linked");
}

#[test]
fn a_password_is_reset_at_the_first_shard_and_by_force_at_a_restored_one() {
    let mut shards = with_password();
    let old = "cachecli --password-file node1.password";
    shards.says(&format!("{old} backup all"), 0, "2 shards");

    let reset = "CACHED_PASSWORD=new cached reset-password --data-dir";
    shards.all.nodes[1].kill9();
    let refusal = shell(&shards.all, &format!("{reset} node2"), 1);
    assert!(refusal.contains(shards.address(0)) && refusal.contains("--force"), "{refusal}");
    assert!(!shards.all.nodes[1].data_dir.join("reset-password").exists());

    shell(&shards.all, "rm -r node2 && cached restore all/b.backup --data-dir node2", 0);
    shards.says(&format!("{reset} node2 --force"), 1, "start its node once");
    shards.all.nodes[0].kill9();
    shell(&shards.all, &format!("{reset} node1"), 0);
    let wait_for_login = |shards: &Shards, shard: usize, password: &str| {
        eventually("the shard has a leader and the password", || {
            let mut user = User::new([shards.address(shard)]);
            user.client = user.client.with_login("default", password);
            let status = user.status().map_err(|error| error.to_string())?;
            if status.leader.is_some() && status.applied > 0 {
                Ok(())
            } else {
                Err(format!("{status:?}"))
            }
        });
    };
    for (shard, password) in [(0, "new"), (1, PASSWORD)] {
        shards.all.nodes[shard].start();
        wait_for_login(&shards, shard, password);
    }

    let relink = "CACHECLI_PASSWORD=new cachecli shards relink $1 $2";
    let refusal = shell(&shards.all, relink, 4);
    assert!(
        refusal.contains("shard b at") && refusal.contains("reset-password --force"),
        "{refusal}"
    );

    shards.all.nodes[1].kill9();
    shell(&shards.all, &format!("{reset} node2"), 1);
    shell(&shards.all, &format!("{reset} node2 --force"), 0);
    shards.all.nodes[1].start();
    wait_for_login(&shards, 1, "new");
    shards.says(relink, 0, "2 shards are linked");
}

#[test]
fn an_import_runs_and_can_be_repeated_while_a_resize_is_paused() {
    let shards = seeded(2);
    shards.says("cachecli set a 1 && cachecli backup all && cachecli shards pause", 0, "paused");
    let _removal = shards.spawn("shards remove b");
    shards.all.nodes[0].wait_warning("the moves are paused");

    check(&mut shards.client(0), "DEL a => :1");
    // This file ends early, so its import stays unfinished.
    shell(&shards.all, r"printf 'REDIS0010\0\1k\1v' | cachecli import -", 1);
    shards.says("cachecli import all --match a --replace", 0, "imported 1 keys");
    check(&mut shards.client(0), "GET a => $1");
}

#[test]
fn fields_with_expiry_times_are_equal_after_a_move_unless_they_were_changed() {
    let shards = Shards::start(2, 1, &[]);
    let client = &mut shards.client(0);
    for number in 0..50 {
        check(client, &format!("HSETEX {{a}}{number} EX 9000 FIELDS 2 f 1 g 2 => :1"));
    }
    shards.says("cachecli backup before", 0, "50 keys");
    let expiry_ms = ask(client, "HPEXPIRETIME {a}0 FIELDS 1 f");
    eventually("a move changes the expiry time", || {
        shards.add(1);
        if ask(client, "HPEXPIRETIME {a}0 FIELDS 1 f") != expiry_ms {
            return Ok(());
        }
        Err(shards.cli(0, "shards remove b"))
    });
    shards.says("cachecli import before --verify", 0, "50 keys are equal");

    check(
        client,
        "HEXPIRE {a}0 8000 FIELDS 1 f => *[:1]
         HPERSIST {a}1 FIELDS 1 f => *[:1]
         HSETEX {a}2 KEEPTTL FIELDS 1 f other => :1
         HDEL {a}3 g => :1",
    );
    shards.says("cachecli import before --verify", 1, "46 keys are equal, 4 differ");
}

#[test]
fn a_script_exists_only_if_it_also_runs_in_a_shard_that_was_down() {
    let mut shards = seeded(2);
    shards.all.nodes[1].kill9();
    let client = &mut shards.client(0);
    let digest = ask(client, "SCRIPT LOAD return(5)").replace('$', "");
    check(client, &format!("SCRIPT EXISTS {digest} => *[:1]"));

    shards.all.nodes[1].start();
    shards.all.wait_serving(1);
    eventually("the first shard reaches the second", || match ask(client, "EXISTS a") {
        reply if reply.starts_with(':') => Ok(()),
        reply => Err(reply),
    });
    let lines = format!(
        "EVALSHA {digest} 1 a => -NOSCRIPT
         SCRIPT EXISTS {digest} => *[:0]
         SCRIPT LOAD return(5) => ${digest}
         SCRIPT EXISTS {digest} none => *[:1 :0]
         EVALSHA {digest} 1 a => :5"
    );
    check(client, &lines);
}

#[test]
fn a_restored_shard_gives_no_users_to_an_empty_first_one_while_another_has_survived() {
    let mut shards = seeded(3);
    shards.says("cachecli acl setuser gone && cachecli backup all", 0, "3 shards");
    shards.says("cachecli acl deluser gone && cachecli acl setuser later", 0, "OK");
    shards.says("cachecli shards relink $1 $2 $3", 0, "3 shards are linked");

    shards.replace_by_empty(0);
    shards.restore(1, "all/b.backup");
    let index = |shard| shards.report(shard).standing.unwrap().common_index;
    assert!(index(1) > index(2), "the relink has reset the survivor's index");

    shards.says("cachecli shards relink --force $1 $2 $3", 0, "the users and functions of shard c");
    check(&mut shards.client(1), "ACL USERS => *[$default $later]");
}

#[test]
fn an_interrupted_relink_is_repeated_once_the_writes_to_the_empty_first_shard_are_gone() {
    let mut shards = seeded(2);
    shards.replace_by_empty(0);
    let relink = "cachecli shards relink --force $1 $2";

    // These are the first steps of a relink: the empty cluster is linked, and then the other.
    let first = shards.report(0);
    for shard in 0..2 {
        let candidate = Candidate::new(shards.report(shard), Default::default());
        let named = Candidate::new(first.clone(), Default::default()).shard();
        let order = Order::Change(candidate.link(named, first.index, shard == 0)).encoded();
        let words = [&b"SHARDS"[..], b"ORDER", &order];
        let mut user = shards.all.nodes[shard].user();
        user.ask(async |client| client.run_call(0, &words).await).unwrap();

        shards.all.nodes[0].user().set_patiently("stray", "write");
        shards.says(relink, 4, &format!("cachecli --addr {} flushall", shards.address(0)));
    }

    shards.says("cachecli --addr $1 flushall", 0, "OK");
    shards.says(relink, 0, "cachecli import DIR --shard first");
}
