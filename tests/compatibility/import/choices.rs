//! The flags that choose keys and databases, and `import --verify`.

use super::{Import, fill_large, import, node, save, server, url, wait_for};
use crate::differential::{REDIS_8, ask};
use crate::export::{LIBRARY, contents, fill, run};
use crate::support::processes::cachecli_command;

/// The databases and names of all keys.
fn names(address: &str) -> Vec<String> {
    contents(address).into_keys().filter(|name| name != "libraries").collect()
}

#[test]
fn patterns_and_databases_choose_the_keys() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (cluster, address, mut ours) = node(&[]);
    run(&mut client, "MSET user:1 a user:tmp b job c; SELECT 2; SET user:2 d");
    let (source, file) = (&url(&theirs), save(&mut client));
    let (zero, two, file) =
        (&format!("{source}/0"), &format!("{source}/2"), file.to_str().unwrap());
    for (words, expected) in [
        (&[&zero[..]][..], "0 job,0 user:1,0 user:tmp,2 user:2"),
        (&[source, "--match", "user:*", "--exclude", "*:tmp"], "0 user:1,2 user:2"),
        (&[file, "--match", "job", "--match", "*2"], "0 job,2 user:2"),
        (&[file, "--source-db", "2"], "2 user:2"),
        (&[source, "--source-db", "2", "--db", "7"], "7 user:2"),
        (&[two, "--db", "0"], "0 user:2"),
    ] {
        run(&mut ours, "FLUSHALL");
        import(&address, words).ends(0, &["; 0 left out"]);
        assert_eq!(names(&address).join(","), expected, "{words:?}");
        import(&address, &[words, &["--verify"]].concat()).ends(0, &[", 0 differ"]);
    }
    import(&address, &[source, "--db", "1"]).ends(2, &["--source-db"]);
    import(&address, &[two, "--source-db", "0"]).ends(2, &["--source-db"]);
    import(&address, &[source, "--match", "usr:*"]).ends(0, &["check their spelling"]);

    // These are the permissions that the manual names.
    let permissions = "+@admin +@write +@read +@connection +@transaction +@scripting +info";
    run(&mut ours, &format!("ACL SETUSER mover on >pw ~* {permissions}"));
    let password = cluster.dir.path().join("password");
    std::fs::write(&password, "pw").unwrap();
    client.ask(&["FUNCTION", "LOAD", LIBRARY]);
    run(&mut ours, "FLUSHALL");
    for flag in ["--replace", "--verify"] {
        let login = ["--user", "mover", "--password-file", password.to_str().unwrap()];
        import(&address, &[&login[..], &[source, flag]].concat()).ends(0, &[]);
    }
}

#[test]
fn export_obeys_the_database_and_other_commands_refuse_it() {
    let (cluster, address, mut ours) = node(&[]);
    run(&mut ours, "SET zero 1; SELECT 2; SET two 1");
    let exit_code = |line: &str| {
        let mut command = cachecli_command();
        command.current_dir(&cluster.dir).args(["--addr", &address]);
        command.args(line.split(' ')).output().unwrap().status.code()
    };
    for line in ["--db 2 backup f", "--db 2 flushall", "--key-hex import f --match 6b"] {
        assert_eq!(exit_code(line), Some(2), "{line}");
    }
    assert_eq!(exit_code("--db 2 export dump.rdb"), Some(0));
    let Some((theirs, _)) = server(REDIS_8, &["--dir", cluster.dir.path().to_str().unwrap()])
    else {
        return;
    };
    assert_eq!(names(&theirs.address), ["2 two"]);
}

#[test]
fn a_comparison_names_each_kind_of_difference() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    fill(&mut client);
    fill_large(&mut client);
    let verify = || import(&address, &[&url(&theirs), "--verify"]);
    import(&address, &[&url(&theirs)]).ends(0, &[]);
    verify().ends(0, &[", 0 differ"]);
    run(
        &mut ours,
        "DEL k1; SET extra 1; SELECT 2; LSET list 9000 x; PERSIST set; XACK stream g 1-1",
    );
    run(&mut ours, "HPERSIST hash FIELDS 1 f1; ZINCRBY zset 1 top; FUNCTION FLUSH");
    verify().ends(
        1,
        &[
            "\"k1\" of database 0: it is missing here",
            "\"extra\" of database 0: the source doesn't have it",
            "\"list\" of database 2: its value differs",
            "\"hash\" of database 2: its value differs",
            "\"stream\" of database 2: its value differs",
            "\"set\" of database 2: its TTL differs",
            "the functions differ",
            ", 7 differ",
        ],
    );
}

#[test]
fn a_large_key_arrives_whole_or_leaves_the_old_one_as_it_was() {
    let Some((_theirs, mut client)) = server(REDIS_8, &["--rdbcompression", "no"]) else { return };
    let (cluster, address, mut ours) = node(&[]);
    let element = "x".repeat(5000);
    (0..600).for_each(|_| run(&mut client, &format!("RPUSH list {element}")));
    let (whole, cut) = (std::fs::read(save(&mut client)).unwrap(), cluster.dir.path().join("cut"));
    std::fs::write(&cut, &whole[..whole.len() - 100_000]).unwrap();
    run(&mut ours, "RPUSH list old");
    Import::start(&address, &["-", "--replace"], std::fs::File::open(cut).unwrap()).ends(1, &[]);
    assert_eq!(ask(&mut ours, "KEYS *").text(), "*[$list]");
    assert_eq!(ask(&mut ours, "LRANGE list 0 -1").text(), "*[$old]");

    // The last element is too long, so the key is left out.
    client.ask(&["RPUSH", "list", &"x".repeat(17 << 20)]);
    import(&address, &[save(&mut client).to_str().unwrap(), "--replace"]).ends(4, &["1 left out"]);
    assert_eq!(ask(&mut ours, "KEYS *").text(), "*[$list]");
    assert_eq!(ask(&mut ours, "LRANGE list 0 -1").text(), "*[$old]");
}

#[test]
fn a_key_that_has_expired_in_the_file_does_not_replace_a_living_one() {
    let flags = ["--enable-debug-command", "yes"];
    let Some((_theirs, mut client)) = server(REDIS_8, &flags) else { return };
    let (_cluster, address, mut ours) = node(&[]);

    // Without active expiry, Redis saves these keys however late it gets to that.
    run(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0");
    run(&mut client, "SET text outdated PX 5; SADD set outdated; PEXPIRE set 5");
    run(&mut client, "HSETEX hash PX 5 FIELDS 2 f outdated g outdated");
    run(&mut client, "CONFIG SET rdbcompression no");
    let file = save(&mut client);
    let saved = std::fs::read(&file).unwrap();
    assert_eq!(String::from_utf8_lossy(&saved).matches("outdated").count(), 4);

    run(&mut client, "DEBUG SET-ACTIVE-EXPIRE 1");
    wait_for(&mut client, "EXISTS text set hash", ":0");
    run(&mut ours, "MSET text new set new hash new");
    import(&address, &[file.to_str().unwrap(), "--replace"]).ends(0, &["imported 0 keys"]);
    assert_eq!(ask(&mut ours, "MGET text set hash").text(), "*[$new $new $new]");
}
