//! Sends the same commands to a node and to Redis, and compares the replies.
//!
//! A follower of three nodes and a `redis-server` get the same random sequences of valid and
//! invalid commands, in pipelines. The replies have to be the same byte for byte, except for the
//! differences in [`matches_redis`]. Without a `redis-server` on the machine, the tests are
//! skipped. Strings and keys have the replies of Redis 7.0, and the other types those of 8.8.
//!
//! `COMMANDS=200000` sends more commands, and `SEED=7` sets the seed of the first sequence.

mod acl;
mod declared;
mod lookups;
mod notifications;
mod scripts;
mod statistics;
mod stream;
pub mod values;

use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use stream::Stream;

use crate::support::processes::{
    Cluster, cachecli_command, eventually, has_many_loopback_addresses,
};
use crate::support::resp_client::{Reply, RespClient, command};
use crate::support::tools::find_version;

/// Number of commands in a sequence. Each sequence begins with empty databases.
const COMMANDS_PER_SEQUENCE: u64 = 2000;

/// The name of a server, and the start of its version.
pub type Release = (&'static str, &'static str);

const REDIS_7: Release = ("redis", "7.0.");
pub const REDIS_8: Release = ("redis", "8.8.");
pub const VALKEY_9: Release = ("valkey", "9.1.");

/// A `redis-server` without persistence.
pub struct Redis {
    process: Child,
    pub address: String,
    /// Its working directory, because commands such as SAVE write files all the same.
    _directory: tempfile::TempDir,
}

impl Redis {
    /// Returns `None` if the machine has no Redis 7.0.
    fn start() -> Option<Self> {
        // The limit for values is the same as that of a node.
        Self::run(REDIS_7, &["--proto-max-bulk-len", "16777216"])
    }

    /// Starts a release that `.ci/install` has installed, or that is in `PATH`.
    fn of(release: Release) -> Option<Self> {
        Self::with_flags(release, &[])
    }

    /// Like [`Redis::of`], with further flags.
    pub fn with_flags(release: Release, flags: &[&str]) -> Option<Self> {
        Self::run(release, &[flags, &["--locale-collate", "C"]].concat())
    }

    fn run((name, version): Release, flags: &[&str]) -> Option<Self> {
        let fits = |text: &str| text.contains(&format!("v={version}"));
        let binary = find_version(&format!("{name}-server"), &format!("as {version}x"), fits)?;

        // Each test process has an address of its own, so that all its ports are free. Its clusters
        // use the addresses that end in 1 to 254.
        static NEXT_PORT: AtomicU16 = AtomicU16::new(7001);
        let id = std::process::id();
        let host = match has_many_loopback_addresses() {
            true => format!("127.{}.{}.255", 16 + id / 256 % 224, id % 256),
            false => "127.0.0.1".to_owned(),
        };
        let port = NEXT_PORT.fetch_add(1, Ordering::Relaxed);
        let directory = tempfile::tempdir().unwrap();
        let process = Command::new(binary)
            .current_dir(&directory)
            // The name of a configuration file has to come first.
            .args(flags)
            .args(["--port", &port.to_string(), "--bind", &host, "--save", ""])
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let redis = Self { process, address: format!("{host}:{port}"), _directory: directory };
        eventually("redis-server answers", || {
            std::net::TcpStream::connect(&redis.address).map_err(|error| error.to_string())
        });
        Some(redis)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub fn ask(client: &mut RespClient, line: &str) -> Reply {
    client.ask(&line.split_whitespace().collect::<Vec<_>>())
}

pub fn elements(reply: &Reply) -> &[Reply] {
    if let Reply::Many(_, elements) = reply { elements } else { &[] }
}

/// Starts three nodes, and returns them with the address of a follower.
pub fn follower() -> (Cluster, String) {
    let cluster = Cluster::of(3, &[]);
    let address = cluster.nodes[(cluster.wait_leader() + 1) % 3].address.clone();
    (cluster, address)
}

/// The seeds of the sequences that `SEED` and `COMMANDS` ask for.
fn seeds() -> std::ops::Range<u64> {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first = number("SEED", 1);
    first..first + number("COMMANDS", 20_000) / COMMANDS_PER_SEQUENCE
}

/// Whether a reply is the same as that of Redis, or differs only in an allowed way. The two
/// servers have executed each command at most `skew` apart.
fn matches_redis(args: &[Vec<u8>], ours: &Reply, theirs: &Reply, skew: Duration) -> bool {
    if ours == theirs {
        return true;
    }
    let name = String::from_utf8_lossy(&args[0]).to_uppercase();

    // A TTL has the skew twice: from the command that sets it, and from the one that reads it.
    let tolerance_s = 2 + (2 * skew).as_secs() as i64;
    match (name.as_str(), ours, theirs) {
        // Both servers have their own clock.
        ("TTL" | "EXPIRETIME", ..) => is_close(ours, theirs, tolerance_s),
        ("PTTL" | "PEXPIRETIME", ..) => is_close(ours, theirs, 1000 * tolerance_s),
        // A node refuses LCS for long values.
        ("LCS", ..) if is_lcs_refused(ours) => true,
        // An error can quote bytes that aren't text. Redis shows them up to the first zero, a node
        // shows U+FFFD.
        (_, Reply::Line(b'-', ours), Reply::Line(b'-', theirs)) => {
            let fits = |(ours, theirs): (&u8, &u8)| ours == theirs;
            let same = ours.iter().zip(theirs).take_while(|pair| fits(*pair)).count();
            ours.starts_with(b"ERR ") && same > 20 && !theirs[same..].is_ascii()
        }
        // Each server has its own slow requests.
        ("SLOWLOG" | "LATENCY", Reply::Many(..), Reply::Many(..)) => true,
        // With a pattern, each server lists its own settings.
        ("CONFIG", Reply::Many(..), Reply::Many(..)) => args[2].contains(&b'*'),
        // These replies depend on the server, on the place of a key in memory, or on chance.
        (
            "CLIENT" | "COMMAND" | "INFO" | "LOLWUT" | "MEMORY" | "OBJECT" | "RANDOMKEY" | "ROLE"
            | "TIME",
            ..,
        ) => has_same_kind(ours, theirs),
        ("SCAN", Reply::Many(_, ours), Reply::Many(_, theirs)) => match (&ours[..], &theirs[..]) {
            ([ours, Reply::Many(_, names)], [theirs, Reply::Many(_, others)]) => {
                ours == theirs && sorted(names) == sorted(others)
            }
            _ => false,
        },
        // The keys are in no particular order.
        ("KEYS", Reply::Many(_, ours), Reply::Many(_, theirs)) => sorted(ours) == sorted(theirs),
        _ => false,
    }
}

fn is_lcs_refused(reply: &Reply) -> bool {
    matches!(reply, Reply::Line(b'-', text) if text.starts_with(b"ERR the product of both"))
}

/// Whether both replies are of the same kind, and neither is an error.
fn has_same_kind(ours: &Reply, theirs: &Reply) -> bool {
    match (ours, theirs) {
        (Reply::Line(b'-', _), _) | (_, Reply::Line(b'-', _)) => false,
        (Reply::Line(ours, _), Reply::Line(theirs, _))
        | (Reply::Bulk(ours, _), Reply::Bulk(theirs, _))
        | (Reply::Many(ours, _), Reply::Many(theirs, _)) => ours == theirs,
        _ => false,
    }
}

fn is_close(ours: &Reply, theirs: &Reply, within: i64) -> bool {
    match (ours.integer(), theirs.integer()) {
        (Some(ours), Some(theirs)) if ours > within => (ours - theirs).abs() <= within,
        _ => false,
    }
}

fn sorted(replies: &[Reply]) -> Vec<String> {
    let mut texts: Vec<_> = replies.iter().map(Reply::text).collect();
    texts.sort();
    texts
}

/// The commands of a transaction. They are needed to compare the replies within that of EXEC.
#[derive(Default)]
struct QueuedCommands(Vec<Vec<Vec<u8>>>);

impl QueuedCommands {
    /// Whether a reply says that a node has refused the whole transaction, because of an LCS in it.
    fn is_cancelled_by_lcs(&self, ours: &Reply) -> bool {
        is_lcs_refused(ours) && self.0.iter().any(|args| args[0].eq_ignore_ascii_case(b"LCS"))
    }

    fn compare(&mut self, args: &[Vec<u8>], ours: &Reply, theirs: &Reply, skew: Duration) -> bool {
        let is_queued = |reply: &Reply| reply.text() == "+QUEUED";
        if is_queued(theirs) {
            self.0.push(args.to_vec());
            return is_queued(ours);
        }
        let is_command = |name: &str| args[0].eq_ignore_ascii_case(name.as_bytes());
        match (ours, theirs) {
            (Reply::Many(_, ours), Reply::Many(_, theirs)) if is_command("EXEC") => {
                let queued = std::mem::take(&mut self.0);
                ours.len() == theirs.len()
                    && queued.len() == ours.len()
                    && (queued.iter().zip(ours).zip(theirs))
                        .all(|((w, o), t)| matches_redis(w, o, t, skew))
            }
            _ => {
                let ends = ["EXEC", "DISCARD", "RESET"].into_iter().any(is_command);
                if ends && !theirs.text().starts_with("-ERR") {
                    self.0.clear();
                }
                matches_redis(args, ours, theirs, skew)
            }
        }
    }
}

/// Sends a sequence of commands to both servers and panics at the first reply that differs.
fn compare(seed: u64, ours: &str, theirs: &str) {
    let (mut ours, mut theirs) = (RespClient::to(ours), RespClient::to(theirs));
    for client in [&mut ours, &mut theirs] {
        assert_eq!(client.ask(&["FLUSHALL"]).text(), "+OK");
    }
    let (mut stream, mut queue, mut before) =
        (Stream::new(seed), QueuedCommands::default(), Vec::new());
    let mut skew = Duration::ZERO;
    for _ in 0..COMMANDS_PER_SEQUENCE / 20 {
        let mut commands: Vec<_> = (0..20).map(|_| stream.next()).collect();
        // A WATCH that fails makes the next EXEC fail here, on purpose, but not in Redis.
        commands.retain(|args| !matches!(&args[..], [name] if name.eq_ignore_ascii_case(b"WATCH")));
        let pipeline: Vec<u8> = commands.iter().flat_map(|args| command(args)).collect();
        let sent_at = Instant::now();
        ours.send(&pipeline);
        theirs.send(&pipeline);
        let replies = Vec::from_iter(commands.iter().map(|_| (ours.receive(), theirs.receive())));
        skew = skew.max(sent_at.elapsed());

        for (args, (our, their)) in commands.into_iter().zip(replies) {
            // Redis has run the other commands of that transaction, so the data now differs.
            if queue.is_cancelled_by_lcs(&our) {
                return;
            }

            let shown: Vec<_> = args.iter().map(|arg| arg.escape_ascii().to_string()).collect();
            before.push(format!("{} -> {}", shown.join(" "), their.text()));
            if !queue.compare(&args, &our, &their, skew) {
                let tail = before.len().saturating_sub(40);
                panic!("seed {seed}:\n{}\nours: {}", before[tail..].join("\n"), our.text());
            }
        }
    }
}

#[test]
fn random_commands_get_the_replies_of_redis() {
    let Some(redis) = Redis::start() else { return };
    let (_cluster, ours) = follower();
    seeds().for_each(|seed| compare(seed, &ours, &redis.address));
}

#[test]
fn scripts_have_the_same_effect_as_in_redis() {
    let Some(redis) = Redis::start() else { return };
    let (_cluster, ours) = follower();
    scripts::compare(&ours, &redis.address);
}

#[test]
fn no_command_for_queues_messages_or_scripts_is_missing() {
    let Some(redis) = Redis::start() else { return };
    let Reply::Many(_, docs) = RespClient::to(&redis.address).ask(&["COMMAND", "DOCS"]) else {
        panic!("the reply to COMMAND DOCS is a list")
    };
    for pair in docs.chunks(2) {
        let [Reply::Bulk(_, name), Reply::Many(_, fields)] = pair else { panic!("{pair:?}") };
        let group = fields.chunks(2).find(|field| field[0].text() == "$group").unwrap()[1].text();
        if ["$pubsub", "$list", "$sorted-set", "$scripting"].contains(&&*group) {
            let found = raftcache::protocol::resp::find_declaration(name);
            assert!(found.is_some(), "{}", name.escape_ascii());
        }
    }
}

/// The load generator can also fill and measure a Redis.
#[test]
fn cachecli_bench_measures_a_redis() {
    let Some(redis) = Redis::start() else { return };
    let bench = ["bench", "--protocol", "resp", "--keys", "500", "--duration", "200ms"];
    let mut cachecli = cachecli_command();
    let output = cachecli.args(["--addr", &redis.address]).args(bench).output().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && stdout.contains("GET ") && !stdout.contains("missing"));
}
