//! Reads files and command lines of Redis, and checks the flags or the errors that they become.

use std::fs;
use std::path::Path;

use clap::CommandFactory;
use tempfile::TempDir;

use super::table::{self, TABLE, Treatment};
use super::*;
use crate::protocol::plain_lines::PlainLines;
use crate::replica::storage::backup::SEED;
use crate::server::config::Settings;

/// A directory with a `redis.conf`. `DIR` stands for its path in that file and in the arguments.
struct Site(TempDir);

impl Site {
    fn new(file: &str) -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        site.write("redis.conf", file);
        site
    }

    fn dir(&self) -> &Path {
        self.0.path()
    }

    fn write(&self, name: &str, content: &str) {
        let path = self.dir().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let escaped = self.dir().to_str().unwrap().replace('\\', "/");
        fs::write(path, content.replace("DIR", &escaped)).unwrap();
    }

    fn flags(&self, args: &str) -> Result<Flags, String> {
        let args = format!("cached DIR/redis.conf {args}");
        let args =
            args.split_whitespace().map(|arg| arg.replace("DIR", self.dir().to_str().unwrap()));
        Ok(read(args)?.expect("a file makes it a start like Redis'"))
    }
}

fn read(args: impl IntoIterator<Item = impl Into<OsString>>) -> Result<Option<Flags>, String> {
    let args = Vec::from_iter(args.into_iter().map(Into::into));
    parse(&Flags::command(), &args, |_| false).map_err(|error| error.to_string())
}

fn flags(line: &str) -> Flags {
    read(format!("cached {line}").split(' ')).unwrap().unwrap()
}

fn error(line: &str) -> String {
    read(format!("cached {line}").split(' ')).unwrap_err()
}

fn password(flags: &Flags) -> Option<&[u8]> {
    let requirepass = &flags.like_redis.as_ref()?.requirepass;
    requirepass.password.as_ref().map(|password| &password.0[..])
}

#[test]
fn a_command_line_without_a_setting_of_redis_is_left_alone() {
    let command = Flags::command();
    let names = command.get_arguments().filter_map(|flag| flag.get_long());
    let shared = Vec::from_iter(names.filter(|name| table::find(name).is_some()));
    assert_eq!(shared, ["user", "log-format", "io-threads"]);

    for line in [
        "cached",
        "cached --io-threads 2 --log-format json --user admin",
        "cached --data-dir port.d --id=--port",
        "cached --rebuild --join a.example:1",
        "cached start",
        "cached redis://user:secret@host.example",
    ] {
        assert!(read(line.split(' ')).unwrap().is_none(), "{line}");
    }
}

#[test]
fn a_file_a_flag_and_the_name_bring_the_defaults_of_redis() {
    assert!(read(["redis-server", "-v"]).unwrap_err().contains(env!("CARGO_PKG_VERSION")));

    let [redis, valkey] =
        ["/usr/bin/redis-server", "valkey-server"].map(|name| read([name]).unwrap().unwrap());
    for flags in [redis, valkey, flags("--appendonly no"), Site::new("").flags("").unwrap()] {
        assert_eq!(flags.listen, [":6379"]);
        assert_eq!(flags.peer_listen, ["127.0.0.1:16379"]);
        assert_eq!(flags.data_dir, Path::new("raftcache"));
        assert_eq!(flags.clients.limits().plain_lines, PlainLines::Redis);
    }
}

#[test]
fn launchers_find_the_version_of_redis_only_under_its_name() {
    let version = read(["redis-server", "--version"]).unwrap_err();
    assert!(version.starts_with(&format!("Redis server v={REDIS_VERSION} ")), "{version}");
    assert!(read(["cached", "--version"]).unwrap().is_none());
}

#[test]
fn only_our_own_flag_turns_on_io_threads() {
    let threads = |flags: Flags| flags.clients.limits().io_threads;
    let without = threads(flags("--appendonly no"));
    assert_eq!(threads(Site::new("io-threads 4").flags("").unwrap()), without);
    assert_eq!(threads(read(["redis-server", "--io-threads", "4"]).unwrap().unwrap()), without);

    let own = read(["cached", "--appendonly", "no", "--io-threads", "4"]).unwrap().unwrap();
    assert_ne!(threads(own), without);
}

#[test]
fn each_translated_setting_changes_the_node() {
    const EXAMPLES: &[&str] = &[
        "bind 127.0.0.2",
        "port 7000",
        "protected-mode no",
        "requirepass secret",
        "dir DIR",
        "dbfilename other.db",
        "appendfilename other.log",
        "appenddirname other",
        "maxmemory 3mb",
        "maxmemory-policy ALLKEYS-lru",
        "maxclients 5",
        "timeout 5",
        "tcp-keepalive 5",
        "logfile log",
        "loglevel warning",
        "log-format json",
        "notify-keyspace-events KEA",
        "slowlog-log-slower-than -1",
        "commandlog-execution-slower-than 5",
        "slowlog-max-len 100000",
        "commandlog-slow-execution-max-len 5",
        "latency-monitor-threshold 5",
        "client-output-buffer-limit normal 1mb 0 0",
        "tracking-table-max-keys 5",
        "supervised upstart",
        "rename-command FLUSHALL \"\"",
    ];
    let describe = |file| format!("{:?}", Site::new(file).flags("").unwrap());
    for example in EXAMPLES {
        assert_ne!(describe(example), describe(""), "{example}");
    }

    // These have tests of their own.
    let others = ["include", "databases", "tls-", "user", "aclfile"];
    let translated = TABLE.iter().filter(|row| row.treatment == Treatment::Translated);
    for name in translated.flat_map(|row| row.names.split(' ')) {
        let has_example = EXAMPLES
            .iter()
            .chain(&others)
            .any(|example| example.starts_with(&format!("{name} ")) || name.starts_with(example));
        assert!(has_example, "add {name} to EXAMPLES");
    }
}

#[test]
fn a_file_may_be_saved_by_any_editor() {
    let site = Site::new(
        "\u{feff}PORT 7000\r\n\r\n  # it's a comment\r\n\tMaxMemory\t\"2GB\"  \r\n\
         requirepass \"open \\\"sesame\\x21\"\r\ndir 'DIR'\r\nlogfile 'my log'",
    );
    let flags = site.flags("").unwrap();
    assert_eq!(flags.listen, [":7000"]);
    assert_eq!(flags.max_memory_bytes, Some(2 << 30));
    assert_eq!(password(&flags), Some(&b"open \"sesame!"[..]));
    assert_eq!(flags.log_file, Some(site.dir().join("my log")));
    assert_eq!(flags.data_dir, site.dir().join("raftcache"));
}

#[test]
fn the_last_value_counts_among_includes_and_flags() {
    let site = Site::new("port 1\ndir DIR\ninclude conf.d/*.conf\ninclude absent/*\nmaxmemory 9mb");
    site.write("conf.d/b.conf", "port 3\nmaxmemory 3mb");
    site.write("conf.d/a.conf", "port 2\ninclude timeout");
    site.write("conf.d/.hidden.conf", "wrong");
    site.write("conf.d/b.conf.old", "wrong");
    site.write("timeout", "timeout 7");

    let flags = site.flags("").unwrap();
    assert_eq!(flags.listen, [":3"]);
    assert_eq!(flags.max_memory_bytes, Some(9 << 20));
    assert_eq!(flags.clients.limits().idle_timeout.as_secs(), 7);

    let flags = site.flags("--port 4 --maxmemory 0 --idle-timeout-s 8").unwrap();
    assert_eq!(flags.listen[0], ":4");
    assert_eq!(flags.max_memory_bytes, None);
    assert_eq!(flags.clients.limits().idle_timeout.as_secs(), 8);
}

#[test]
fn flags_have_the_forms_that_compose_files_use() {
    let args =
        ["cached", "--save", "--maxmemory 2mb", "--save", "60", "1", "--port=7", "--save", ""];
    let flags =
        read([&args[..], &["--requirepass", "--secret", "--id", "a"]].concat()).unwrap().unwrap();
    assert_eq!(flags.max_memory_bytes, Some(2 << 20));
    assert_eq!(flags.listen, [":7"]);
    assert_eq!(password(&flags), Some(&b"--secret"[..]));
    assert_eq!(flags.id.as_deref(), Some("a"));

    // With empty values in their place, the arguments mean the same.
    let hidden = flags.like_redis.unwrap().args_without_secrets.unwrap();
    assert_eq!(hidden, [&args[1..], &["--requirepass", "", "--id", "a"]].concat());
}

#[test]
fn an_error_names_the_file_and_the_line_and_no_password() {
    for (line, expected) in [
        ("prot 7000", "did you mean port?"),
        ("replica-of a 1", "did you mean replicaof?"),
        ("listen :1", "is unknown"),
        ("port 70000", "from 0 to 65535"),
        ("port 0", "needs a TCP port"),
        ("port 1 # a comment", "on its own line"),
        ("requirepass \"sesame", "unbalanced"),
        ("requirepass open sesame", "takes one value"),
        ("requirepass \"sesame\\n\"", "one line"),
        ("maxmemory lots", "like 512mb"),
        ("maxmemory 5", "minimum"),
        ("maxmemory-policy lru", "allkeys-lru"),
        ("protected-mode maybe", "yes, no"),
        ("databases 17", "there are 16"),
        ("dir DIR/absent", "no directory"),
        ("requirepass=sesame", "put a space"),
        ("sesame", "is unknown"),
        ("hash-max-requirepass sesame", "is unknown"),
        ("appendonly yes requirepass sesame", "takes one value"),
        ("appendonly \"yes requirepass sesame\"", "one word or number"),
        ("port \"1 requirepass sesame\"", "one word or number"),
        ("dir \"absent --requirepass sesame\"", "no directory"),
        ("save 60 1 requirepass sesame", "pairs of numbers"),
        ("bind 127.0.0.1 requirepass sesame", "no address"),
        ("bind 127.0.0.1 -::1requirepass sesame", "no address"),
        ("bind 0.0.0.0 --requirepass sesame", "no address"),
        ("dbfilename /etc/redis.conf", "no path"),
        ("bind -192.0.2.1", "an address of this machine"),
        ("include DIR/absent", "cannot read"),
        ("include DIR/redis.conf", "circle"),
        ("notify-keyspace-events Q", "no class"),
        ("client-output-buffer-limit normal 1", "Wrong number"),
        ("rename-command FLUSHALL sesame", "ACL SETUSER"),
        ("rename-command FLUSHAL \"\"", "no such command"),
        ("user alice on >sesame", "ACL SETUSER"),
        ("aclfile DIR/redis.conf", "ACL SETUSER"),
        ("replicaof a 6379", "--join"),
        ("SLAVEOF a 6379", "--join"),
        ("unixsocket /run/redis.sock", "only on TCP"),
        ("tls-protocols TLSv1.3", "TLS 1.2"),
        ("tls-port 6380", "add `port 0`"),
    ] {
        let error = Site::new(&format!("# first\n\n{line}\n")).flags("").unwrap_err();
        assert!(
            error.contains("redis.conf, line 3: ") && error.contains(expected),
            "{line}: {error}"
        );
        assert!(!error.contains("sesame"), "{error}");
    }

    assert!(Site::new("p\0o\0r\0t\0").flags("").unwrap_err().contains("UTF-16"));
    assert!(error("absent.conf").contains("cannot read absent.conf"));
    assert!(error("./").contains("no regular file"));
    assert!(error("--port 1 --user alice on >sesame").contains("--user: users are replicated"));
    assert!(error("--port 1 --requirepass:sesame").contains("--requirepass: put a space"));
    assert!(error("--port 1 --id a sesame").contains("argument 5 belongs to no flag"));
    assert!(error("--port 1 --listn :2").contains("'--listen'"));
    assert!(error("--port 1 --listen :2").contains("give only one"));
    assert!(error("--requirepass a --password-file b").contains("give only one"));
}

#[test]
fn one_error_names_all_refused_settings_unless_a_flag_takes_them_back() {
    let site = Site::new("replicaof a 1\nunixsocket a\n");
    let error = site.flags("").unwrap_err();
    assert!(error.contains("line 1: replicaof") && error.contains("line 2: unixsocket"), "{error}");
    assert!(site.flags("--replicaof no one --unixsocket=").is_ok());
}

#[test]
fn the_peer_port_is_reachable_only_with_join() {
    let ports = |line: &str| {
        let flags = flags(&format!("--requirepass a {line}"));
        format!("{} | {}", flags.listen.join(" "), flags.peer_listen.join(" "))
    };
    assert_eq!(ports("--port 7000"), ":7000 | 127.0.0.1:17000");
    assert_eq!(ports("--bind * ::* --join a"), ":6379 | :16379");
    assert_eq!(ports("--bind 0.0.0.0 0:0::0"), ":6379 | 127.0.0.1:16379");
    assert_eq!(ports("--bind ::0"), "[::]:6379 | 127.0.0.1:16379");
    assert_eq!(ports("--bind * --join a"), "0.0.0.0:6379 | 0.0.0.0:16379");
    assert_eq!(
        ports("--bind 127.0.0.1 -192.0.2.1 fd00::1 --join a"),
        "[fd00::1]:6379 127.0.0.1:6379 | [fd00::1]:16379 127.0.0.1:16379"
    );
    assert_eq!(ports("--listen a:1 --join a"), "a:1 | a:10001");
    assert_eq!(ports("--peer-listen a:1"), ":6379 | a:1");
    assert_eq!(ports("--port 60000"), ":60000 | 127.0.0.1:0");
    assert_eq!(
        flags("--requirepass a --port 7 --join a,b:1,[::1]").join,
        ["a:7", "b:1", "[::1]:7"]
    );
    assert!(error("--requirepass a --port 60000 --join a").contains("give --peer-listen"));
}

#[test]
fn protected_mode_is_on_by_default_and_changes_no_address() {
    for (setting, is_on) in
        [("", true), (" --protected-mode yes", true), (" --protected-mode no", false)]
    {
        let flags = flags(&format!("--bind 10.0.0.1 --join 10.0.0.2:6379{setting}"));
        let settings = crate::server::Settings::try_from(flags).unwrap();
        assert_eq!(settings.exposure.has_protected_mode, is_on, "{setting}");
        assert_eq!(
            [settings.listen, settings.peer_listen],
            [["10.0.0.1:6379"], ["10.0.0.1:16379"]]
        );
    }
}

#[test]
fn a_port_for_tls_demands_certificates_unless_the_file_says_otherwise() {
    let site = Site::new(
        "dir DIR\nrequirepass a\nport 0\ntls-port 6380\ntls-cert-file cert\ntls-key-file key\n\
         tls-ca-cert-file clients",
    );
    let names_ca = |flags: &Flags| format!("{:?}", flags.tls_client_ca).contains("clients\"");

    let flags = site.flags("").unwrap();
    assert_eq!(flags.listen, [":6380"]);
    assert_eq!(flags.tls.tls, crate::tls::TlsMode::Only);
    assert_eq!(flags.tls.tls_key, Some(site.dir().join("key")));
    assert_eq!(flags.tls.tls_ca, None, "the CA of clients must not admit nodes");
    assert!(names_ca(&flags));

    assert!(!names_ca(&site.flags("--tls-auth-clients optional").unwrap()));
    assert!(site.flags("--tls-ca-cert-file=").unwrap_err().contains("`tls-auth-clients no`"));
    assert_eq!(site.flags("--tls-port 0 --port 1").unwrap().tls.tls_cert, None);
}

#[test]
fn data_in_the_directory_stops_only_the_first_start() {
    for (file, found, expected) in [
        ("", "dump.rdb", "import"),
        ("", "backup.rdb", "import"),
        ("dbfilename cache.db", "cache.db", "import"),
        ("", "appendonly.aof", "redis-cli save"),
        ("", "appendonlydir/appendonly.aof.manifest", "redis-cli save"),
        ("appenddirname logs", "logs/a", "redis-cli save"),
        ("", "identity", "the data of a node"),
        ("", "data/identity", "the data of a node"),
    ] {
        let site = Site::new(&format!("dir DIR\n{file}"));
        let check = || Settings::try_from(site.flags("").unwrap()).unwrap().check_data_of_redis();
        check().unwrap();

        site.write(found, "");
        assert!(check().unwrap_err().contains(expected), "{found}");
        fs::create_dir(site.dir().join("raftcache")).unwrap();
        check().unwrap();
    }
}

#[test]
fn a_setting_that_is_ignored_or_overridden_swallows_nothing() {
    for line in [
        "--appendonly yes redis.conf",
        "--appendonly redis.conf",
        "--appendonly yes -",
        "--appendonly -requirepass",
        "--save 60 1 -requirepass sesame",
        "--maxmemory 1gb redis.conf --maxmemory 2gb",
        "--shutdown-on-sigterm save redis.conf",
        "--bind 127.0.0.1 -",
    ] {
        assert!(!error(line).contains("sesame"), "{line}");
    }

    let file = "save 60 1 300 10\nsave \"\"\nsyslog-ident \"my cache\"\nlist-max-listpack-size -2\n\
                shutdown-on-sigterm nosave now\noom-score-adj-values 0 200 800\nmaxmemory \"\"";
    assert_eq!(Site::new(file).flags("").unwrap().max_memory_bytes, None);
    for no_snapshots in ["\"\"", "''"] {
        assert!(read(["cached", "--save", no_snapshots]).is_ok());
    }
    assert!(read(["cached", os::NULL_DEVICE, "--port", "1"]).is_ok() || cfg!(windows));
}

#[test]
#[cfg(unix)]
fn an_include_matches_as_glob_does_and_only_its_own_path_is_a_pattern() {
    for file in [
        "include DIR/conf.d/[!_]*.conf",
        "include DIR/conf.d/[[:digit:]]*.conf",
        "include DIR/*/1\\\\0-*",
        "dir DIR/data[1]\ninclude 10-login.conf",
        "dir DIR/data[1]\ninclude *.conf",
    ] {
        let site = Site::new(&file.replace("\\\\", "\\"));
        for folder in ["conf.d", "data[1]"] {
            site.write(&format!("{folder}/10-login.conf"), "requirepass secret");
        }
        site.write("conf.d/_wrong.conf", "wrong");
        site.write("conf.d/1-folder.conf/file", "wrong");
        assert_eq!(password(&site.flags("").unwrap()), Some(&b"secret"[..]), "{file}");
    }
}

#[test]
#[cfg(unix)]
fn lines_paths_and_matches_have_limits_and_short_errors() {
    for (file, expected) in [
        ("x".repeat(100_000), "a line can have"),
        ("dir a\n".repeat(3000), "a path can have"),
        ("port 1\n".repeat(30_000), "20000 settings"),
        (format!("include {}*", "a/".repeat(3000)), "a path can have"),
        (format!("include DIR/loop/{}x.conf", "*/".repeat(9)), "wildcards can look at"),
        (format!("maxmemory {}", "9".repeat(50_000)), "999…"),
    ] {
        let site = Site::new(&file);
        site.write("loop/file", "");
        for number in 0..8 {
            std::os::unix::fs::symlink(".", site.dir().join(format!("loop/{number}"))).unwrap();
        }

        let error = site.flags("").unwrap_err();
        assert!(error.contains(expected) && error.len() < 1000, "{expected}: {error}");
    }
}

#[test]
fn users_are_accepted_only_if_they_change_nothing() {
    let hash = crate::request::security::PasswordHash::of(b"secret").to_hex();
    for (line, is_accepted) in [
        ("user default on nopass sanitize-payload ~* &* +@all", true),
        (&format!("user default on #{hash} ~* resetchannels &* +@all"), true),
        ("user default on >secret allkeys allchannels allcommands", true),
        ("user default on >other ~* &* +@all", false),
        ("user default on nopass ~* &* resetchannels +@all", false),
        ("user default on nopass ~* &* +@all -flushall", false),
        ("user default on nopass ~* +@all", false),
        ("user default off nopass ~* &* +@all", false),
        ("user alice on nopass ~* &* +@all\nuser default on nopass ~* &* +@all", false),
    ] {
        let in_file = Site::new(&format!("requirepass secret\n{line}"));
        assert_eq!(in_file.flags("").is_ok(), is_accepted, "{line}");

        let in_aclfile = Site::new("requirepass secret\naclfile DIR/users.acl");
        in_aclfile.write("users.acl", &format!("\n{line}\n"));
        assert_eq!(in_aclfile.flags("").is_ok(), is_accepted, "{line}");
    }
}

#[test]
fn a_setting_whose_promise_does_not_hold_causes_a_warning() {
    let warnings = |line: &str| {
        let flags = Site::new(&format!("requirepass a\n{line}")).flags("").unwrap();
        flags.warnings_about_redis().len()
    };
    for line in
        ["min-replicas-to-write 1", "replica-priority 0", "pidfile /run/a", "tls-ciphers HIGH"]
    {
        assert_eq!(warnings(line), 1, "{line}");
    }
    for line in
        ["min-replicas-to-write 0", "replica-priority 100", "supervised no", "appendonly no"]
    {
        assert_eq!(warnings(line), 0, "{line}");
    }

    let with_own_tls = flags("--requirepass a --tls-auth-clients yes --tls-cert a --tls-key b");
    assert!(with_own_tls.warnings_about_redis()[0].contains("--tls-client-ca"));
}

#[test]
fn an_emptied_folder_does_not_hide_a_restored_backup() {
    let site = Site::new("dir DIR");
    site.write(&format!("data/{SEED}"), "");
    fs::create_dir(site.dir().join("raftcache")).unwrap();

    let check = |args| Settings::try_from(site.flags(args).unwrap()).unwrap().check_data_of_redis();
    assert!(check("").unwrap_err().contains("the data of a node"));
    check("--data-dir DIR/raftcache").unwrap();
}
