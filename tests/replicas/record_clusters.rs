//! Records the clusters of `migration.rs`. It only works as a module of the tests of version 0.8,
//! beside `archives.rs`, because no later version runs old formats.
//!
//! `CACHED` and `CACHECLI` name the binaries, and `OUT` a new folder. The nodes have fixed ports, so
//! run each test in a network namespace of its own. Then pack each folder as `stopped-NAME.tar.gz`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process, Stdio};
use std::thread::sleep;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raftcache::client::Client;
use raftcache::fsm::{Action, Proposal};
use raftcache::raft::{
    ClusterId, DiskWrite, Entry, EntryId, HardState, Index, Member, NodeId, Payload, Term, WriteSeq,
};
use raftcache::replica::storage::{self, Founding};
use raftcache::request::{Batch, Call, Command, Consistency, Key, Reply, Request, SessionStamp};
use raftcache::util::format::{Format, Secret};
use raftcache::wal::{self, Identity, StdDisk, Wal};

use crate::archives::{Nodes, WALL_CLOCK_MS, marked_formats, rewind, show_answers};

fn variable(name: &str) -> PathBuf {
    std::env::var_os(name).unwrap().into()
}

fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

fn copy(from: &Path, to: &Path) {
    assert!(Process::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
}

fn call(line: &str) -> Command {
    Command::Call(Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap())
}

fn open_log(dir: &Path) -> (NodeId, Wal<StdDisk>) {
    let disk = StdDisk::open(dir).unwrap();
    let mut identity = Identity::load(&disk).unwrap().unwrap();
    let opened = storage::open(&disk, &mut identity, sizes(), || unreachable!()).unwrap();
    (identity.node, opened.wal)
}

fn sizes() -> wal::Config {
    wal::Config { segment_bytes: 64 << 10, ..wal::Config::new(NodeId(1), ClusterId(1)) }
}

/// Three real processes, and the questions about what they were sent.
struct Cluster {
    dir: PathBuf,
    format: Format,
    processes: Vec<Child>,
    session: u64,
    /// The replies to the writes of the session.
    replies: Vec<String>,
    questions: Vec<String>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Cluster {
    /// Writes the first entries of `n1` in this format, and lets `n2` and `n3` join it.
    fn bootstrap(name: &str, format: Format) -> Self {
        let dir = variable("OUT").join(name);
        fs::create_dir(&dir).unwrap();
        let disk = StdDisk::open(dir.join("n1")).unwrap();
        let mut identity = Identity {
            node: NodeId(0x1111_2222_3333_4444_5555_6666_7777_8888),
            cluster: Some(ClusterId(u128::from(wall_ms()) << 64 | u128::from(format.0))),
            founder: true,
            has_journal: false,
            name: "n1".to_owned(),
            format: Format::V1,
        };
        identity.save(&disk).unwrap();
        let member = Member {
            name: "n1".to_owned(),
            peer_address: "127.0.0.1:4001".to_owned(),
            client_address: "127.0.0.1:3001".to_owned(),
            voter: true,
        };
        let founding = || Founding { member, format, secret: Secret(0x5ec2e7), users: Vec::new() };
        drop(storage::open(&disk, &mut identity, sizes(), founding).unwrap());
        drop(disk);

        let (processes, replies, questions) = Default::default();
        let mut cluster = Self { dir, format, processes, session: 0, replies, questions };
        cluster.start("128kb");
        let Reply::SessionOpened { session } = cluster.request(Request::OpenSession) else {
            panic!()
        };
        cluster.session = session;
        cluster.questions.push("DBSIZE".to_owned());
        cluster
    }

    fn start(&mut self, snapshot_log_bytes: &str) {
        for number in 1..=3 {
            let mut process = Process::new(variable("CACHED"));
            process.arg("--data-dir").arg(self.dir.join(format!("n{number}")));
            let flags = format!(
                "--id n{number} --listen 127.0.0.1:300{number} --peer-listen 127.0.0.1:400{number} \
                 --segment-bytes 64kb --snapshot-log-bytes {snapshot_log_bytes} --log-level warn \
                 --max-memory-bytes 100mb {}",
                if number == 1 { "--history 24h" } else { "--join 127.0.0.1:3001" }
            );
            self.processes.push(process.args(flags.split(' ')).spawn().unwrap());
        }

        for _ in 0..300 {
            sleep(Duration::from_millis(100));
            if let Ok(Reply::Members(members)) = self.try_request(Request::Members)
                && members.iter().filter(|member| member.voter).count() == 3
            {
                return sleep(Duration::from_secs(1));
            }
        }
        panic!("the cluster has no three voters");
    }

    fn kill(&mut self) {
        for process in &mut self.processes {
            process.kill().unwrap();
        }
        for mut process in self.processes.drain(..) {
            process.wait().unwrap();
        }
    }

    /// Kills the nodes once they all have the whole log.
    fn settle_and_kill(&mut self) {
        sleep(Duration::from_secs(1));
        self.kill();
    }

    fn try_request(&self, request: Request) -> Result<Reply, raftcache::client::Error> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { Client::new(["127.0.0.1:3001"]).call(request).await })
    }

    fn request(&self, request: Request) -> Reply {
        self.try_request(request).unwrap()
    }

    fn cachecli(&self, line: &str) -> bool {
        let mut process = Process::new(variable("CACHECLI"));
        process.args(line.split(' ')).stdout(Stdio::null()).status().unwrap().success()
    }

    /// Sends writes of all kinds that the format has. Their keys end with the name of the round.
    fn write(&mut self, round: &str) {
        // These overwrite each other, and only fill the log.
        for _ in 0..40 {
            self.request(Request::run(Command::set(Key::new("filler"), vec![b'.'; 3000])));
        }
        self.request(Request::run(Command::Delete(Key::new("filler"))));

        for number in 0..4 {
            let key = format!("k{number}:{round}");
            assert!(self.cachecli(&format!("set {key} value-{number}-{round}")));
            self.questions.extend([format!("GET {key}"), format!("VERSION {key}")]);
        }
        assert!(self.cachecli(&format!("call pexpireat k0:{round} 4000000000000")));
        assert!(self.cachecli(&format!("del k3:{round}")));
        self.questions
            .extend([format!("PEXPIRETIME k0:{round}"), format!("PEXPIRETIME k1:{round}")]);

        if self.format >= Format::V2 {
            assert!(self.cachecli(&format!("call acl setuser shop-{round} on >secret ~k* +get")));
        }
        if self.format >= Format::V3 {
            assert!(self.cachecli(&format!("call hset hash:{round} field value")));
            assert!(self.cachecli(&format!("call zadd scores:{round} 5 a 6 b")));
            self.questions.push(format!("HGETALL hash:{round}"));
            self.questions.push(format!("ZRANGE scores:{round} 0 -1 WITHSCORES"));
        }

        let sequence = self.replies.len() as u64 + 1;
        let increment = Command::Increment { key: Key::new("count"), by: 1 };
        let Reply::Answers(answers) = self.request(Request::Run {
            batch: Batch::all(vec![increment, Command::set(Key::new("round"), round.to_owned())]),
            consistency: Consistency::Linearizable,
            session: Some(SessionStamp { session: self.session, sequence }),
        }) else {
            panic!()
        };
        self.replies.push(show_answers(&answers));
    }

    /// Writes what this version answers once `winner` leads a copy of the directories in `dir`.
    fn describe(&self, dir: &Path, winner: &str, file: &str, further: &[String]) {
        if !dir.join("time").exists() {
            fs::write(dir.join("time"), format!("{}\n", wall_ms() + 10_000)).unwrap();
        }
        WALL_CLOCK_MS.set(fs::read_to_string(dir.join("time")).unwrap().trim().parse().unwrap());
        let temporary = tempfile::tempdir().unwrap();
        let copied = temporary.path().join("copy");
        copy(dir, &copied);
        let mut nodes = Nodes::start(&copied);
        let leader = nodes.id_of(winner);
        nodes.elect(leader);

        let mut reads = String::new();
        let common = ["GET count", "GET round", "VERSION round"].map(String::from);
        for line in self.questions.iter().chain(&common).chain(further) {
            let reply = nodes.ask(leader, 0, &Vec::from_iter(line.split(' ')));
            reads += &format!("{line} => {reply}\n");
        }
        for (sequence, reply) in (1..).zip(&self.replies) {
            let line = format!("RETRY {} {sequence}", self.session);
            assert_eq!(&nodes.ask(leader, 0, &Vec::from_iter(line.split(' '))), reply);
            reads += &format!("{line} => {reply}\n");
        }
        fs::write(dir.join(file), reads).unwrap();
        fs::write(dir.join("users"), nodes.nodes[&leader].users()).unwrap();
    }

    /// Writes the format and the state hash of `n1` at every tenth index, and around a raise.
    fn describe_history(dir: &Path) {
        let temporary = tempfile::tempdir().unwrap();
        let copied = temporary.path().join("copy");
        copy(&dir.join("n1"), &copied);
        let commit = open_log(&copied).1.hard_state().commit.0;
        let states = Vec::from_iter((1..=commit).map(|index| {
            let fsm = rewind(&copied, index);
            (index, fsm.format().0, fsm.state_hash(0))
        }));

        let mut lines = String::new();
        for &(index, format, hash) in &states {
            let is_near_raise = states.iter().any(|it| it.0.abs_diff(index) == 1 && it.1 != format);
            if index % 10 == 0 || index == commit || is_near_raise {
                lines += &format!("{index} {format} {hash}\n");
            }
        }
        fs::write(dir.join("rewinds"), lines).unwrap();
    }

    /// Copies the stopped cluster to the folder with this name, and describes it.
    fn keep(&self, name: &str) -> PathBuf {
        let dir = variable("OUT").join(name);
        copy(&self.dir, &dir);
        self.describe(&dir, "n1", "reads", &[]);
        Self::describe_history(&dir);
        dir
    }

    /// `n2` and `n3` can't mark their identities, so they don't store the entry of the raise.
    fn interrupt_raise(&mut self, name: &str) {
        self.start("64mb");
        self.cachecli("transfer n1");
        sleep(Duration::from_secs(1));
        let obstacles = ["n2", "n3"].map(|node| self.dir.join(node).join("identity.tmp"));
        obstacles.iter().for_each(|path| fs::create_dir(path).unwrap());
        let mut upgrade = Process::new(variable("CACHECLI")).arg("upgrade").spawn().unwrap();
        sleep(Duration::from_secs(2));
        self.kill();
        upgrade.kill().unwrap();
        upgrade.wait().unwrap();
        obstacles.iter().for_each(|path| fs::remove_dir(path).unwrap());

        assert_eq!(marked_formats(&self.dir), [Format::V6, self.format, self.format]);
        let ends = ["n1", "n2", "n3"].map(|node| open_log(&self.dir.join(node)).1.last().index.0);
        assert!(ends[0] > ends[1] && ends[1] == ends[2], "{ends:?}");
        self.keep(name);
    }

    /// Appends the tails to the stopped cluster. A real leader can't be stopped at these points, and
    /// one of 0.8 proposes no option that its format lacks, as one of 0.3 did.
    fn diverge(&self, name: &str, is_acknowledged_by_n1: bool) {
        let dir = variable("OUT").join(name);
        copy(&self.dir, &dir);
        let mut logs = ["n1", "n2", "n3"].map(|node| open_log(&dir.join(node)));
        let last = logs[0].1.last();
        assert!(logs.iter().all(|(_, log)| log.last() == last));
        let (old_term, new_term) = (last.term.0 + 1, last.term.0 + 2);
        let (n1, n3) = (logs[0].0, logs[2].0);

        let stamp_ms =
            rewind(&self.dir.join("n1"), logs[0].1.hard_state().commit.0).log_time_ms() + 500;
        let write = |commands, session| {
            let action = Action::Run { batch: Batch::all(commands), session };
            Payload::Command(Proposal { stamp_ms, action }.encode())
        };
        let set = |name: &'static str| write(vec![Command::set(Key::new(name), "stored")], None);
        let stamp = SessionStamp { session: self.session, sequence: self.replies.len() as u64 + 1 };
        let commands = vec![
            call("BITOP DIFF difference k1:early k2:early"),
            call("ZUNIONSTORE union 1 scores:early AGGREGATE COUNT"),
            Command::Increment { key: Key::new("count"), by: 100 },
        ];
        let acknowledged = write(commands, Some(stamp));

        // Each entry has its term. n3 has led an older term than n1.
        let (of_n1, kept_by_n2, of_n3) = if is_acknowledged_by_n1 {
            let of_n1 = vec![
                (new_term, Payload::Noop),
                (new_term, acknowledged),
                (new_term, set("only-n1")),
                (new_term, set("last-of-n1")),
            ];
            (of_n1, 2, vec![(old_term, Payload::Noop), (old_term, set("only-n3"))])
        } else {
            let shared = (last.term.0, acknowledged);
            let of_n1 = vec![shared.clone(), (new_term, Payload::Noop), (new_term, set("only-n1"))];
            (of_n1, 1, vec![shared, (last.term.0, set("only-n3"))])
        };
        let of_n2 = of_n1[..kept_by_n2].to_vec();
        let term_of_n3 = of_n3[1].0;
        let votes = [(new_term, n1), (new_term, n1), (term_of_n3, n3)];
        for (((_, log), tail), (term, vote)) in
            logs.iter_mut().zip([of_n1, of_n2, of_n3]).zip(votes)
        {
            let entries = (last.index.0 + 1..).zip(tail);
            let entries = entries
                .map(|(index, (term, payload))| Entry { id: EntryId::new(term, index), payload });
            let hard_state =
                HardState { term: Term(term), vote: Some(vote), commit: Index(last.index.0) };
            let write =
                DiskWrite { seq: WriteSeq(0), hard_state, base: None, entries: entries.collect() };
            log.write_and_sync(&[write]).unwrap();
        }
        drop(logs);

        let mut further = Vec::from(
            [
                "GET difference",
                "ZCARD union",
                "GET only-n1",
                "VERSION count",
                "GET last-of-n1",
                "GET only-n3",
            ]
            .map(String::from),
        );
        further.push(format!("RETRY {} {}", stamp.session, stamp.sequence));
        for winner in ["n1", if is_acknowledged_by_n1 { "n2" } else { "n3" }] {
            self.describe(&dir, winner, &format!("reads-{winner}"), &further);
        }
        Self::describe_history(&dir);
    }
}

/// Runs a cluster in this format, and kills it.
fn run(format: Format) -> Cluster {
    let mut cluster = Cluster::bootstrap(&format!("scratch-{}", format.0), format);
    if format == Format::V3 {
        assert!(cluster.cachecli("transfer n3"));
    }
    cluster.write("early");
    cluster.write("late");
    cluster.settle_and_kill();
    cluster
}

#[test]
#[ignore = "records archives"]
fn format_1() {
    let mut cluster = run(Format::V1);
    cluster.keep("format-1");
    cluster.interrupt_raise("uncommitted-raise-from-1");
}

#[test]
#[ignore = "records archives"]
fn format_2() {
    let mut cluster = run(Format::V2);
    cluster.start("64mb");
    cluster.write("before");
    assert!(cluster.cachecli("upgrade"));
    cluster.format = Format::V6;
    cluster.write("after");
    cluster.settle_and_kill();
    cluster.keep("raise-in-log");

    cluster.start("128kb");
    for round in ["later", "latest", "last"] {
        cluster.write(round);
    }
    cluster.settle_and_kill();
    cluster.keep("raise-in-history");
}

#[test]
#[ignore = "records archives"]
fn format_3() {
    let cluster = run(Format::V3);
    cluster.diverge("tails-of-old-leader", false);
    cluster.diverge("tails-of-new-leader", true);
}

#[test]
#[ignore = "records archives"]
fn format_4() {
    run(Format::V4).interrupt_raise("uncommitted-raise-from-4");
}

#[test]
#[ignore = "records archives"]
fn format_5() {
    run(Format::V5).keep("format-5");
}
