//! The variables of other images in ours, and variables that contradict the `requirepass` of a file.

use std::fs;
use std::process::{Command, Stdio};

use raftcache::request::warnings::{Kind, Warning};

use super::{Site, wait_reply};
use crate::differential::ask;
use crate::support::processes::eventually;
use crate::support::resp_client::RespClient;

const EXTRA_FLAGS: &str = "VALKEY_EXTRA_FLAGS";

/// Starts the program as `tools/dist/like-redis/redis-server` does, with one variable.
fn in_image(site: &Site, args: &[&str], name: &str, value: &str) -> Command {
    let defaults = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/dist/like-redis/defaults.conf");
    let mut command = site.command(&[&[defaults], args].concat());
    command.env("RAFTCACHE_IN_IMAGE", "1").env(name, value);
    command
}

fn start_with_extra(site: &mut Site, args: &[&str], extra: &str) -> RespClient {
    site.run(in_image(site, args, EXTRA_FLAGS, extra))
}

/// Returns the error of a start. If the node does start, it exits with the failed test.
fn error_of(mut command: Command) -> String {
    command.env("CACHED_EXIT_WITH_STDIN", "1").stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut node = command.spawn().unwrap();
    eventually("the start is refused", || node.try_wait().unwrap().ok_or("it runs".to_owned()));

    let output = node.wait_with_output().unwrap();
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

/// Returns the data directory that the entrypoint is told.
fn printed_data_dir(mut command: Command) -> String {
    let output = command.env("RAFTCACHE_PRINT_PATHS", "1").output().unwrap();
    let paths = String::from_utf8(output.stdout).unwrap();
    paths.lines().find_map(|line| line.strip_prefix("data ")).unwrap().to_owned()
}

#[track_caller]
fn assert_only_password(client: &mut RespClient, password: &str, others: &[&str]) {
    wait_reply(client, "SET key value", "-NOAUTH");
    wait_reply(client, &format!("AUTH {password}"), "+OK");
    wait_reply(client, "SET key value", "+OK");
    for other in others {
        assert!(ask(client, &format!("AUTH {other}")).text().starts_with("-WRONGPASS"), "{other}");
    }
}

#[test]
fn the_flags_of_valkeys_variable_follow_the_arguments_once_and_only_in_the_image() {
    let mut site = Site::new();
    fs::create_dir(site.path("sub")).unwrap();
    fs::write(site.path("more.conf"), "timeout 77").unwrap();

    // The secret in the arguments replaces the process. A second `--dir sub` would name `sub/sub`.
    let args = ["--masterauth", "other", "--maxmemory-policy", "volatile-ttl"];
    let extra = " more.conf --dir sub\t--maxmemory-policy allkeys-lru\n--requirepass --sesame ";
    let mut client = start_with_extra(&mut site, &args, extra);
    assert_only_password(&mut client, "--sesame", &[]);
    wait_reply(&mut client, "CONFIG GET maxmemory-policy", "allkeys-lru");
    wait_reply(&mut client, "CONFIG GET timeout", "$77");
    assert!(site.path("sub/raftcache/identity").exists());
    assert!(!site.stderr().contains(EXTRA_FLAGS), "{}", site.stderr());
    assert!(
        printed_data_dir(in_image(&site, &args, EXTRA_FLAGS, extra)).ends_with("sub/raftcache")
    );

    let mut outside = in_image(&site, &[], EXTRA_FLAGS, extra);
    outside.env_remove("RAFTCACHE_IN_IMAGE");
    wait_reply(&mut site.run(outside), "DBSIZE", ":0");
}

#[test]
fn a_refused_flag_in_valkeys_variable_stops_a_first_start() {
    let site = Site::new();
    fs::write(site.path("users.acl"), "user default on >sesame ~* &* +@all").unwrap();
    fs::create_dir(site.path("raftcache")).unwrap();
    fs::write(site.path("raftcache/log"), "").unwrap();

    for extra in [
        "--aclfile users.acl",
        "--user default on >sesame ~* +@all",
        "--include absent.conf",
        "--requirepass open sesame",
        "--requirepass",
        "--requirepas sesame",
        "requirepass sesame",
    ] {
        let error = error_of(in_image(&site, &[], EXTRA_FLAGS, extra));
        assert!(error.contains(EXTRA_FLAGS) && !error.contains("sesame"), "{extra}: {error}");
    }

    let error = error_of(in_image(&site, &["--maxmemory", "lots"], EXTRA_FLAGS, "--timeout 1"));
    assert!(error.contains("--maxmemory") && !error.contains(EXTRA_FLAGS), "{error}");
}

#[test]
fn a_node_with_data_refuses_the_flags_that_it_would_refuse_at_first_or_that_hide_its_data() {
    let mut site = Site::new();
    wait_reply(&mut start_with_extra(&mut site, &[], ""), "SET key value", "+OK");
    site.stop();
    fs::create_dir(site.path("other")).unwrap();

    let error = error_of(in_image(&site, &[], EXTRA_FLAGS, "--requirepass sesame yes"));
    assert!(error.contains(EXTRA_FLAGS) && !error.contains("sesame"), "{error}");
    let error = error_of(in_image(&site, &[], EXTRA_FLAGS, "--dbfilename other.rdb"));
    assert!(error.contains("other.rdb"), "{error}");
    for extra in ["--dir other", "--data-dir other"] {
        let error = error_of(in_image(&site, &[], EXTRA_FLAGS, extra));
        assert!(error.contains("raftcache has the data") && error.contains("other"), "{error}");
    }

    let mut client = start_with_extra(&mut site, &[], "--dir . --timeout 77");
    wait_reply(&mut client, "GET key", "$value");
    wait_reply(&mut client, "CONFIG GET timeout", "$77");

    // A node that starts over as a new one has only an empty folder left.
    site.stop();
    fs::rename(site.path("raftcache"), site.path("raftcache.old-1")).unwrap();
    fs::create_dir(site.path("raftcache")).unwrap();
    assert!(error_of(in_image(&site, &[], EXTRA_FLAGS, "--dir other")).contains(EXTRA_FLAGS));
}

#[test]
fn the_flags_of_a_first_start_still_hold_once_the_node_has_data() {
    let mut site = Site::new();
    let extra = format!("--dir {} --dbfilename own.rdb --logfile log", site.path("").display());
    wait_reply(&mut start_with_extra(&mut site, &[], &extra), "SET key value", "+OK");
    site.stop();
    fs::remove_file(site.path("log")).unwrap();

    wait_reply(&mut start_with_extra(&mut site, &[], &extra), "GET key", "$value");
    assert!(site.path("log").exists());
}

#[test]
fn the_password_in_valkeys_variable_yields_to_flags_and_to_our_variables() {
    const EXTRA: &str = "--requirepass extra";
    let start = |args: &[&str], variable: Option<(&str, &str)>| {
        let mut site = Site::new();
        fs::write(site.path("password"), "ours").unwrap();
        let mut command = in_image(&site, args, EXTRA_FLAGS, EXTRA);
        command.envs(variable);
        let client = site.run(command);
        site.wait_log("the requirepass from VALKEY_EXTRA_FLAGS has no effect");
        (site, client)
    };

    for (args, variable) in [
        (&["--requirepass", "ours"][..], None),
        (&["--password-file", "password"], None),
        (&[], Some(("CACHED_PASSWORD", "ours"))),
        (&[], Some(("CACHED_PASSWORD_FILE", "password"))),
    ] {
        let (_site, mut client) = start(args, variable);
        assert_only_password(&mut client, "ours", &["extra"]);
    }

    let (mut site, mut client) = start(&["--requirepass", ""], None);
    wait_reply(&mut client, "SET key value", "+OK");

    // Without a rival it counts at a later start too.
    assert_only_password(&mut start_with_extra(&mut site, &[], EXTRA), "extra", &[]);
}

#[test]
fn flags_of_other_images_that_may_demand_a_login_stop_only_a_first_start() {
    let mut site = Site::new();
    // The manual's steps for a volume with a snapshot create this folder.
    fs::write(site.path("dump.rdb"), "").unwrap();
    fs::create_dir(site.path("raftcache")).unwrap();

    for name in ["REDIS_ARGS", "REDIS_EXTRA_FLAGS"] {
        for flags in [
            "--REQUIREPASS sesame",
            "--save 60 1 --user default on >sesame ~* +@all",
            "'--aclfile' /users.acl",
            "--include=/secrets",
        ] {
            let error = error_of(in_image(&site, &["--logfile", "raftcache/log"], name, flags));
            let is_refused = error.contains(&format!("cached: {name} has no effect"));
            assert!(is_refused && !error.contains("sesame"), "{flags}: {error}");
        }
    }
    let error = error_of(in_image(&site, &[], "REDIS_PASSWORD", "sesame"));
    assert!(error.contains("cached: REDIS_PASSWORD has no effect"), "{error}");
    fs::remove_file(site.path("raftcache/log")).unwrap();

    let harmless = in_image(&site, &[], "REDIS_ARGS", "--maxmemory 1gb --masteruser user");
    wait_reply(&mut site.run(harmless), "SET key value", "+OK");
    site.wait_log("this image doesn't read REDIS_ARGS");

    let later = in_image(&site, &[], "REDIS_ARGS", "--aclfile /users.acl");
    wait_reply(&mut site.run(later), "GET key", "$value");
    site.wait_log("REDIS_ARGS has no effect in this image, so this node has no password");

    for password in ["", "secret"] {
        let mut site = Site::new();
        site.run(in_image(&site, &["--requirepass", password], "REDIS_ARGS", "--aclfile /a"));
        site.wait_log("this image doesn't read REDIS_ARGS");
    }
}

/// Returns a site whose file has the password `of-file`, and whose `password` has `of-variable`.
fn site_with_file() -> Site {
    let site = Site::new();
    fs::write(site.path("redis.conf"), "\nrequirepass of-file").unwrap();
    fs::write(site.path("password"), "of-variable\n").unwrap();
    site
}

#[test]
fn a_variable_that_contradicts_the_file_is_no_edit_and_a_warning_names_both() {
    let mut site = site_with_file();
    assert_only_password(&mut site.start(&["redis.conf"]), "of-file", &[]);

    for (name, value) in [
        ("CACHED_PASSWORD", "of-variable"),
        ("CACHED_PASSWORD_FILE", "password"),
        (EXTRA_FLAGS, "--requirepass of-variable"),
    ] {
        // The secret in the arguments replaces the process, which must not change the source.
        let command = in_image(&site, &["redis.conf", "--masterauth", "other"], name, value);
        assert_only_password(&mut site.run(command), "of-file", &["of-variable"]);

        let warning = format!(
            "--requirepass in \"redis.conf\", line 2, has no effect, because {name} gives another"
        );
        site.wait_log(&warning);
        site.wait_status("of-file", &warning, true);
        assert_eq!(Warning::read(&warning).row().kind, Kind::SuspiciousFlag);
        assert!(!site.stderr().contains("of-"), "{}", site.stderr());
    }
}

#[test]
fn a_flag_or_an_equal_variable_contradicts_no_file() {
    for (args, variable, password) in [
        (&["--requirepass", "of-flag"][..], ("CACHED_PASSWORD", ""), "of-flag"),
        (&["--requirepass", "of-flag"], ("CACHED_PASSWORD_FILE", "password"), "of-flag"),
        (&["--password-file", "password"], ("CACHED_PASSWORD", "other"), "of-variable"),
        (&[], ("CACHED_PASSWORD", "of-file"), "of-file"),
        (&[], (EXTRA_FLAGS, "--requirepass of-file"), "of-file"),
        (&[], (EXTRA_FLAGS, "--requirepass="), "of-file"),
    ] {
        let mut site = site_with_file();
        let (name, value) = variable;
        let command = in_image(&site, &[&["redis.conf"], args].concat(), name, value);
        assert_only_password(&mut site.run(command), password, &[]);
        assert!(!site.stderr().contains("has no effect"), "{args:?}: {}", site.stderr());
    }
}
