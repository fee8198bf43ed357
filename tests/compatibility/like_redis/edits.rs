//! An edited file takes effect at the next start, or the node says why it doesn't.

use std::fs;

use super::{Site, assert_success, wait_reply};
use crate::differential::{REDIS_8, Redis, ask};
use crate::support::processes::{cached, eventually};
use crate::support::resp_client::RespClient;

/// Checks that the first requests of a client with this password succeed, without a retry.
#[track_caller]
fn assert_served_at_once(client: &mut RespClient, password: &str) {
    assert_eq!(ask(client, &format!("AUTH {password}")).text(), "+OK");
    assert_eq!(ask(client, "GET key").text(), "$value");
}

fn accepts(address: &str, password: &str) -> bool {
    ask(&mut RespClient::to(address), &format!("AUTH {password}")).text() == "+OK"
}

#[test]
fn a_single_node_takes_a_first_and_a_changed_password_and_keeps_a_removed_one() {
    let mut site = Site::new();
    wait_reply(&mut site.start(&[]), "SET key value", "+OK");

    assert_served_at_once(&mut site.start(&["--requirepass", "first"]), "first");
    assert!(ask(&mut RespClient::to(&site.address()), "GET key").text().starts_with("-NOAUTH"));
    site.wait_log("has recorded");

    // A client with the old password doesn't get in before the edit either.
    let mut early = site.start(&["--requirepass", "second"]);
    assert!(ask(&mut early, "AUTH first").text().starts_with("-WRONGPASS"));
    assert_served_at_once(&mut RespClient::to(&site.address()), "second");
    assert!(ask(&mut early, "GET key").text().starts_with("-NOAUTH"));
    assert!(!accepts(&site.address(), "first"));
    site.wait_log("has recorded");
    assert!(!site.stderr().contains("password of its own"), "{}", site.stderr());

    let mut client = site.start(&[]);
    site.wait_log("no requirepass any more");
    assert!(ask(&mut client, "GET key").text().starts_with("-NOAUTH"));
    assert_served_at_once(&mut client, "second");
}

#[test]
fn a_retired_password_does_not_come_back_and_a_later_edit_replaces_its_successor() {
    let mut site = Site::new();
    let mut client = site.start(&["--requirepass", "old"]);
    site.wait_log("has recorded");
    wait_reply(&mut client, "AUTH old", "+OK");
    wait_reply(&mut client, "SET key value", "+OK");
    wait_reply(&mut client, "ACL SETUSER default >new <old", "+OK");

    assert_served_at_once(&mut site.start(&["--requirepass", "old"]), "new");
    site.wait_status("new", "correct requirepass", true);
    assert!(!accepts(&site.address(), "old"));

    assert_served_at_once(&mut site.start(&["--requirepass", "third"]), "third");
    assert!(!accepts(&site.address(), "new"));
}

#[test]
fn a_given_setting_that_an_older_config_set_overrides_gets_a_notice() {
    const NOTICE: &str = "CONFIG SET maxmemory-policy noeviction";
    let mut site = Site::new();
    let flags = ["--maxmemory", "50mb", "--maxmemory-policy", "noeviction"];
    wait_reply(&mut site.start(&flags), "CONFIG SET maxmemory-policy allkeys-lru", "+OK");

    let mut client = site.start(&flags);
    site.wait_log(NOTICE);
    site.wait_status("", NOTICE, true);
    assert!(!site.stderr().contains("CONFIG SET maxmemory 5"), "{}", site.stderr());
    assert_eq!(
        site.cluster.nodes[0].user().status().unwrap().warnings,
        [""; 0],
        "it fires no alert"
    );
    assert!(site.cluster.nodes[0].http_get("/status").contains("setting_overridden"));

    wait_reply(&mut client, NOTICE, "+OK");
    site.wait_status("", NOTICE, false);

    let mut client = site.start(&["--maxmemory", "0"]);
    eventually("the flag is adopted", || {
        let limit = ask(&mut client, "CONFIG GET maxmemory").text();
        if limit.contains("$52428800]") || limit.starts_with('-') { Err(limit) } else { Ok(()) }
    });
    wait_reply(&mut client, "CONFIG SET maxmemory 9mb", "+OK");
    site.start(&["--maxmemory", "0"]);
    site.wait_log("it is 9437184");
}

#[test]
fn changed_files_of_redis_cause_a_warning_until_they_are_imported_or_moved_away() {
    const WARNING: &str = "the data of Redis has changed";
    let mut site = Site::new();
    let dir = site.path("");
    let flags = ["--dir", dir.to_str().unwrap()];
    let save_in_redis = |value: &str| {
        let redis = Redis::with_flags(REDIS_8, &flags)?;
        let mut writer = RespClient::to(&redis.address);
        wait_reply(&mut writer, &format!("SET key {value}"), "+OK");
        wait_reply(&mut writer, "SAVE", "+OK");
        Some(())
    };
    wait_reply(&mut site.start(&flags), "PING", "+PONG");
    site.stop();
    let Some(()) = save_in_redis("first") else { return };

    let mut client = site.start(&flags);
    site.wait_log(WARNING);
    site.wait_status("", WARNING, true);
    assert_success(site.cachecli("", &["import", "dump.rdb"]));
    wait_reply(&mut client, "GET key", "$first");
    site.wait_status("", WARNING, false);

    // The import counts beyond this process instance, but not for a later file.
    wait_reply(&mut site.start(&flags), "PING", "+PONG");
    assert!(!site.stderr().contains(WARNING));
    save_in_redis("second");
    site.wait_status("", WARNING, true);

    // This import leaves the key out, because it exists.
    site.cachecli("", &["import", "dump.rdb"]);
    let mut client = site.start(&flags);
    wait_reply(&mut client, "GET key", "$first");
    site.wait_status("", WARNING, true);
    fs::rename(site.path("dump.rdb"), site.path("moved")).unwrap();
    site.wait_status("", WARNING, false);
}

#[test]
fn a_second_instance_with_another_dbfilename_does_not_get_the_folder() {
    let mut site = Site::new();
    wait_reply(&mut site.start(&["--dbfilename", "jobs.rdb"]), "SET key value", "+OK");
    site.stop();

    let refusal = site.refusal(&["--dbfilename", "cache.rdb"]);
    assert!(
        refusal.contains("\"jobs.rdb\"") && refusal.contains("--data-dir raftcache"),
        "{refusal}"
    );
    let named = ["--dbfilename", "cache.rdb", "--data-dir", "raftcache"];
    wait_reply(&mut site.start(&named), "GET key", "$value");
    wait_reply(&mut site.start(&["--dbfilename", "jobs.rdb"]), "GET key", "$value");
}

#[test]
fn a_node_does_not_begin_empty_beside_its_data_in_the_other_default_place() {
    let mut site = Site::new();
    wait_reply(&mut site.start(&[]), "SET key value", "+OK");
    assert_success(site.cachecli("", &["backup", "all.backup"]));
    site.stop();

    let own_ports =
        ["--listen", &site.address(), "--peer-listen", &site.cluster.nodes[0].peer_address];
    let output = cached().current_dir(site.path("")).args(own_ports).output().unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("give --data-dir raftcache"),
        "{output:?}"
    );
    assert!(!site.path("data").exists());

    fs::remove_dir_all(site.path("raftcache")).unwrap();
    assert_success(
        cached().current_dir(site.path("")).args(["restore", "all.backup"]).output().unwrap(),
    );
    assert!(site.refusal(&[]).contains("give --data-dir data"));
    wait_reply(&mut site.start(&["--data-dir", "data"]), "GET key", "$value");
}
