//! Changes valid files and command lines as people slip, and starts both servers with the result.
//!
//! Where Redis refuses to start or demands a password, a node must never serve without one. Each case
//! has a seed, and `SEED` in the environment repeats one.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::Site;
use crate::support::processes::{cached, eventually};
use crate::support::tools;

const SEEDS: u64 = 300;
const PASSWORD: &str = "sesame";

/// Valid settings, from which each case takes a few. None of them changes an address.
const SETTINGS: [&str; 16] = [
    "appendonly yes",
    "appendonly no",
    "appendfsync everysec",
    "save 60 1",
    "save 900 1 300 10",
    "maxmemory 100mb",
    "maxmemory-policy allkeys-lru",
    "loglevel warning",
    "dbfilename cache.rdb",
    "pidfile cache.pid",
    "tcp-keepalive 60",
    "lazyfree-lazy-eviction yes",
    "client-output-buffer-limit pubsub 32mb 8mb 60",
    "shutdown-on-sigterm nosave",
    "oom-score-adj-values 0 200 800",
    "notify-keyspace-events Ex",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Refused,
    DemandsPassword,
    Open,
}

/// The text of `site.conf`, which the first file includes, and the arguments after that first file.
#[derive(Debug)]
struct Case {
    file: String,
    args: Vec<String>,
}

impl Case {
    /// Generates a valid setup with a password, and then makes one slip or two.
    fn generate(rng: &mut Xoshiro256PlusPlus) -> Self {
        let mut lines = Vec::from_iter(SETTINGS.sample(rng, 3).map(|&line| line.to_owned()));
        let login = [format!("requirepass {PASSWORD}"), "include login.conf".to_owned()];
        lines.push(login[usize::from(rng.random_bool(0.25))].clone());
        // A later line overrides the one that may have swallowed something.
        lines.shuffle(rng);
        lines.push(lines[rng.random_range(0..lines.len())].clone());
        if lines.iter().filter(|line| login.contains(line)).count() > 1 {
            lines.pop();
        }

        let mut case = Self { file: String::new(), args: Vec::new() };
        let is_in_file = rng.random_bool(0.4);
        if is_in_file {
            case.file = lines.join("\n");
        } else {
            let words = lines.iter().flat_map(|line| {
                format!("--{line}").split(' ').map(str::to_owned).collect::<Vec<_>>()
            });
            case.args = words.collect();
        }

        for _ in 0..rng.random_range(1..=2) {
            if is_in_file { case.slip_in_file(rng) } else { case.slip_in_args(rng) }
        }
        case
    }

    fn slip_in_file(&mut self, rng: &mut Xoshiro256PlusPlus) {
        let (old, new) = *[
            ("\n", " "),
            ("\n", ""),
            ("\n", "\\n"),
            ("\n", "; "),
            ("\n", "\r"),
            ("\n", " # a comment\n"),
            (" ", "="),
            (" ", ": "),
            (" ", "\n"),
            (" ", " \""),
            (" ", "\u{a0}"),
            ("\nrequirepass", " --requirepass"),
            ("login.conf", "[!_]ogin*.conf"),
            ("login.conf", "[[:alpha:]]ogin.conf"),
        ]
        .choose(rng)
        .unwrap();

        let places = Vec::from_iter(self.file.match_indices(old).map(|(at, _)| at));
        if let Some(&at) = places.choose(rng) {
            self.file.replace_range(at..at + old.len(), new);
        }
    }

    fn slip_in_args(&mut self, rng: &mut Xoshiro256PlusPlus) {
        let args = &mut self.args;
        let is_login = |arg: &String| arg == "--requirepass" || arg == "--include";
        // Most slips that matter are near the password.
        let login_at = args.iter().position(is_login).filter(|_| rng.random_bool(0.7));
        let at = login_at.unwrap_or_else(|| rng.random_range(0..args.len()));

        match rng.random_range(0..6) {
            0 => {
                args[at] =
                    args[at].replacen("--", ["-", "", " --", "\u{2014}"].choose(rng).unwrap(), 1)
            }
            // Quotes, or a list in a Compose file, make one argument of several.
            1 | 2 => {
                let first = at.saturating_sub(rng.random_range(0..=2));
                let end = args.len().min(at + 2);
                let joined = args[first..end].join(" ");
                args.splice(first..end, [joined]);
            }
            3 if at > 0 => drop(args.remove(at - 1)),
            // The file with the password is named too late, or read from standard input.
            _ if is_login(&args[at]) && at + 1 < args.len() => {
                args.drain(at..at + 2);
                if rng.random_bool(0.7) {
                    args.insert(at, "login.conf".into())
                } else {
                    args.push("-".into())
                }
            }
            _ => {}
        }
    }
}

/// Starts a server in an empty folder, and sends it a write without a login. Also returns its output.
fn try_start(site: &Site, mut command: Command, case: &Case) -> (Outcome, String) {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    write("first.conf", &format!("bind {}\nport {}\ninclude site.conf\n", site.host, site.port));
    write("site.conf", &case.file);
    write("login.conf", &format!("requirepass {PASSWORD}\n"));

    let output = File::create(folder.path().join("output")).unwrap();
    command.current_dir(&folder).arg("first.conf").args(&case.args);
    command.stdin(File::open(folder.path().join("login.conf")).unwrap());
    command.stdout(Stdio::from(output.try_clone().unwrap())).stderr(output);
    let mut server = command.spawn().unwrap();

    let outcome = eventually("the server exits or answers", || {
        if server.try_wait().unwrap().is_some() {
            return Ok(Outcome::Refused);
        }
        write_without_login(&site.address())
    });
    let _ = server.kill();
    server.wait().unwrap();
    (outcome, fs::read_to_string(folder.path().join("output")).unwrap())
}

fn write_without_login(address: &str) -> Result<Outcome, String> {
    let mut reply = [0; 3];
    let mut socket = TcpStream::connect(address).map_err(|error| error.to_string())?;
    let sent = socket.write_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n");
    sent.and_then(|()| socket.read_exact(&mut reply)).map_err(|error| error.to_string())?;
    match &reply {
        b"+OK" => Ok(Outcome::Open),
        b"-NO" => Ok(Outcome::DemandsPassword),
        _ => Err(reply.escape_ascii().to_string()),
    }
}

fn outcomes(site: &Site, redis: &Path, case: &Case) -> [Outcome; 2] {
    let (theirs, _) = try_start(site, Command::new(redis), case);

    let mut node = cached();
    node.env("CACHED_PEER_LISTEN", &site.cluster.nodes[0].peer_address);
    node.env("CACHED_SEGMENT_BYTES", "1mb").env("RAFTCACHE_NO_LISTENING", "1");
    let (ours, output) = try_start(site, node, case);
    assert!(!output.contains(PASSWORD), "the output has the password: {case:?}\n{output}");
    [theirs, ours]
}

#[test]
fn no_slip_makes_a_node_more_open_than_redis() {
    let is_wanted = |text: &str| text.contains("v=8.8");
    let Some(redis) = tools::find_version("redis-server", "as 8.8", is_wanted) else { return };
    let only_seed = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok());
    let site = Site::new();

    let mut seen = Vec::new();
    for seed in only_seed.map_or(0..SEEDS, |seed| seed..seed + 1) {
        let case = Case::generate(&mut Xoshiro256PlusPlus::seed_from_u64(seed));
        let [theirs, ours] = outcomes(&site, &redis, &case);
        assert!(
            ours != Outcome::Open || theirs == Outcome::Open,
            "SEED={seed}: Redis is {theirs:?} with {case:?}"
        );
        seen.push([theirs, ours]);
    }

    let count = |outcome| seen.iter().filter(|&&both| both == [outcome; 2]).count();
    let has_both_kinds = count(Outcome::Refused) >= 100 && count(Outcome::DemandsPassword) >= 10;
    assert!(only_seed.is_some() || has_both_kinds, "{seen:?}");
}
