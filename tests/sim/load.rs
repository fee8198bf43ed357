//! Seeds in which clients ask for more than the cluster can give: more work than it can apply, or
//! more memory than it has. Their commands are short, so only their effects show the cost.
//!
//! | kind | what is checked, besides the usual invariants |
//! |---|---|
//! | overload | The leader's backlog stays level. A write that is refused has no effect. |
//! | overload without faults | Also, no outcome is unknown, so no job is lost. |
//! | full cache | No node's data set grows beyond the hard limit. The cluster takes writes in the end. |

use raftcache::replica::group::{Config, Ticket};
use raftcache::request::{
    Batch, Command, Condition, ErrorKind, EvictionPolicy, Expiry, Key, MemoryLimit, Reply,
};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, seq::IndexedRandom};

use super::collections::{call, input_for, script};
use super::costs::ROW_BYTES;
use super::pipelines::{By, increment};
use super::plan::{MS, SECOND};
use super::world::{Event, World};

/// The kinds of events that have to happen in ten seeds.
pub const EVENT_KINDS: [&str; 5] = [
    "long commands",
    "turns with a full cache",
    "waits for committed writes",
    "writes refused as busy",
    "writes refused for memory",
];

/// The connections of this file have this number and higher ones.
const FIRST_CONNECTION: u64 = 1 << 53;

/// The number of members in each source of a long command.
const SOURCE_MEMBERS: u64 = 200;

/// The longest string or element that is written to a full cache.
const VALUE_BYTES: usize = 1000;

/// The memory that such a value may take, with its key and the chunk that holds it.
const VALUE_MEMORY_BYTES: u64 = 4 << 10;

/// The load of a seed.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// The limit of a cache that clients fill; `None` if they overload the cluster instead.
    pub memory: Option<MemoryLimit>,
    pub has_faults: bool,
    reserve_bytes: u64,
    backlog_bytes: u64,
    /// The time for a byte of work on the fastest machine.
    nanos_per_byte: u64,
}

impl Load {
    pub fn generate(rng: &mut Xoshiro256PlusPlus, seed: u64) -> Self {
        let is_full = seed % 4 >= 2;
        // Successive seeds with a full cache go through all policies.
        let eviction = EvictionPolicy::ALL[((seed / 4 + seed % 2 * 4) % 8) as usize];
        let memory = MemoryLimit { bytes: rng.random_range(100_000..300_000), eviction };
        Self {
            memory: is_full.then_some(memory),
            has_faults: seed % 2 == 1,
            reserve_bytes: rng.random_range(8_000..40_000),
            backlog_bytes: rng.random_range(200_000..500_000),
            nanos_per_byte: if is_full { 50 } else { rng.random_range(500..=1000) },
        }
    }

    /// The time for a byte of work on a machine. With faults, some machines are slower.
    pub fn nanos_per_byte(&self, machine: usize) -> u64 {
        let is_slow = self.has_faults && machine % 3 == 1;
        if is_slow { self.nanos_per_byte * 3 / 2 } else { self.nanos_per_byte }
    }

    pub fn configure(&self, config: &mut Config) {
        config.memory = self.memory.unwrap_or(config.memory);
        config.memory_reserve_bytes = self.reserve_bytes;
        config.max_backlog_bytes = self.backlog_bytes as usize;
    }

    /// The backlog that a leader may have besides one command. It can only estimate the work.
    pub fn tolerated_backlog_bytes(&self) -> u64 {
        2 * self.backlog_bytes
    }

    /// The size that no data set may exceed, if the cache is filled.
    pub fn hard_limit_bytes(&self) -> Option<u64> {
        let limit_bytes = self.memory?.bytes;
        Some(limit_bytes + self.reserve_bytes.max(limit_bytes / 8) + VALUE_MEMORY_BYTES)
    }
}

/// Makes the batch with some number in a burst. A burst has a number too, which makes its keys new.
type Writer = fn(&mut Xoshiro256PlusPlus, u64, u64) -> Vec<Command>;

/// The ways to fill a cache, each with its name for the trace.
const FILLERS: [(&str, Writer); 9] = [
    ("plain keys", plain_keys),
    ("sources", sources),
    ("a busy collection", busy_collection),
    ("stored results", stored_results),
    ("sorted lookups", sorted_lookups),
    ("chains of copies", chain_of_copies),
    ("scripts", growing_script),
    ("short TTLs", short_ttls),
    ("drained queues", drained_queue),
];

fn text(rng: &mut Xoshiro256PlusPlus, number: u64) -> String {
    format!("{number:0>width$}", width = rng.random_range(20..=VALUE_BYTES))
}

fn set_for(name: String, value: String, expiry: Expiry) -> Command {
    Command::Set { key: Key::new(name), value: value.into(), expiry, condition: Condition::Always }
}

/// Lets the volatile policies evict a key.
fn make_volatile(name: &str) -> Command {
    Command::Expire { key: Key::new(name.to_owned()), expiry: Expiry::AfterMs(600_000) }
}

fn plain_keys(rng: &mut Xoshiro256PlusPlus, burst: u64, number: u64) -> Vec<Command> {
    vec![set_for(format!("plain{burst}.{number}"), text(rng, number), Expiry::AfterMs(600_000))]
}

/// Writes the keys that other commands read. They stay at some kilobytes each.
fn sources(rng: &mut Xoshiro256PlusPlus, _: u64, number: u64) -> Vec<Command> {
    let members = || (0..10).map(|at| format!("{:0>60}", number % 12 * 10 + at));
    let joined = |separator| Vec::from_iter(members()).join(separator);
    match number % 5 {
        0 => vec![call(&format!("SADD set {}", joined(" ")))],
        1 => vec![call(&format!("ZADD ranks 1 {}", joined(" 1 ")))],
        2 => vec![call(&format!("RPUSH ids{}", " 1".repeat(20))), call("LTRIM ids 0 39")],
        3 => vec![call(&format!("RPUSH list {}", joined(" "))), call("LTRIM list 0 99")],
        _ => vec![Command::set(Key::new("weight1"), text(rng, number))],
    }
}

fn busy_collection(rng: &mut Xoshiro256PlusPlus, burst: u64, number: u64) -> Vec<Command> {
    let name = format!("busy{}", burst % 5);
    let value = text(rng, burst + number);
    let line = match burst % 5 {
        0 => format!("RPUSH {name} {value}"),
        1 => format!("XADD {name} * field {value}"),
        2 => format!("HSET {name} {burst}.{number} {value}"),
        3 => format!("SADD {name} {value}"),
        _ => format!("ZADD {name} 1 {value}"),
    };

    let mut commands = vec![call(&line)];
    if number == 0 {
        commands.push(make_volatile(&name));
    }
    commands
}

fn stored_results(rng: &mut Xoshiro256PlusPlus, burst: u64, number: u64) -> Vec<Command> {
    let name = format!("result{burst}.{number}");
    let lines = [
        format!("SUNIONSTORE {name} set set"),
        format!("SDIFFSTORE {name} set absent"),
        format!("ZUNIONSTORE {name} 2 ranks set"),
        format!("ZRANGESTORE {name} ranks 0 -1"),
        format!("SORT list ALPHA STORE {name}"),
        format!("BITOP OR {name} weight1 weight1"),
    ];
    vec![call(lines.choose(rng).unwrap()), make_volatile(&name)]
}

/// The result consists of the values of keys that the command doesn't name.
fn sorted_lookups(rng: &mut Xoshiro256PlusPlus, burst: u64, number: u64) -> Vec<Command> {
    let lookups = " GET weight*".repeat(rng.random_range(1..4));
    vec![call(&format!("SORT ids BY nosort{lookups} STORE sorted{burst}.{number}"))]
}

/// Each copy has a source that doesn't exist before the transaction.
fn chain_of_copies(rng: &mut Xoshiro256PlusPlus, burst: u64, number: u64) -> Vec<Command> {
    let mut from = Key::new(*["list", "set", "busy0"].choose(rng).unwrap());
    let mut commands = Vec::new();
    for step in 0..rng.random_range(1..12) {
        let to = Key::new(format!("copy{burst}.{number}.{step}"));
        commands.push(Command::Copy { from, to: to.clone(), replace: true });
        from = to;
    }
    commands
}

/// As in Redis, a script that begins with a removal isn't refused for memory at its start.
fn growing_script(rng: &mut Xoshiro256PlusPlus, burst: u64, number: u64) -> Vec<Command> {
    let removals = ["'DEL', 'absent'", "'LPOP', 'scripted'", "'HDEL', 'absent', 'field'"];
    let first = removals.choose(rng).unwrap();
    let count = rng.random_range(1..6);
    let write = match rng.random_range(0..3) {
        0 => "'RPUSH', 'scripted', value".to_owned(),
        1 => format!("'SET', 'scripted{burst}.{number}.' .. i, value"),
        _ => format!("'COPY', 'list', 'scripted{burst}.{number}.' .. i"),
    };

    let text = format!(
        "redis.call({first}) local value = ('x'):rep({VALUE_BYTES}) \
         for i = 1, {count} do redis.call({write}) end return 1"
    );
    vec![script(&text, &[])]
}

fn short_ttls(rng: &mut Xoshiro256PlusPlus, burst: u64, number: u64) -> Vec<Command> {
    let expiry = Expiry::AfterMs(rng.random_range(1..100));
    let set = |at| set_for(format!("t{burst}.{number}.{at}"), "v".to_owned(), expiry);
    (0..rng.random_range(10..100)).map(set).collect()
}

/// These commands are taken by a full cache, although they may need a little memory.
fn drained_queue(rng: &mut Xoshiro256PlusPlus, burst: u64, number: u64) -> Vec<Command> {
    match rng.random_range(0..4) {
        0 => vec![call(&format!("LMOVE busy0 taken{burst}.{number} LEFT RIGHT"))],
        1 => vec![
            call(&format!("XGROUP CREATE busy1 group{burst}.{number} 0")),
            call(&format!("XREADGROUP GROUP group{burst}.{number} worker STREAMS busy1 >")),
        ],
        2 => vec![call(&format!("XREADGROUP GROUP group{burst}.0 worker{number} STREAMS busy1 >"))],
        _ => {
            let from = Key::new(format!("taken{burst}.{}", number.saturating_sub(1)));
            let to = Key::new(format!("{burst}.{}", text(rng, number)));
            vec![Command::Rename { from, to, replace: true }]
        }
    }
}

impl World {
    /// Sends a burst of writes, and plans the next one.
    pub fn send_load(&mut self) {
        let Some(load) = self.plan.load.filter(|_| self.has_faults) else { return };
        let pause = match load.memory {
            Some(_) => self.fill_cache(),
            None => self.overload(load),
        };
        self.after(pause, Event::Load);
    }

    /// Sends a batch to a machine. Without `connection`, it has one of its own.
    fn send_batch(
        &mut self,
        machine: usize,
        connection: Option<u64>,
        batch: Vec<Command>,
    ) -> Ticket {
        let number = self.next_number();
        let ticket = Ticket { connection: FIRST_CONNECTION + connection.unwrap_or(number), number };
        self.trace.log(self.now, || format!("request {number}: {:.200}", format!("{batch:?}")));
        self.input(machine, input_for(ticket, Batch::all(batch)));
        ticket
    }

    /// Sends long commands from many clients, with work for up to twice the request timeout. Returns
    /// the time until the next burst.
    fn overload(&mut self, load: Load) -> u64 {
        let machine = self.enter_any_machine();
        if !self.has_sources() {
            for name in ["left", "right"] {
                let members = (0..SOURCE_MEMBERS).map(|member| format!(" 1 {name}{member}"));
                let line = format!("ZADD {name}{}", String::from_iter(members));
                self.send_batch(machine, None, vec![call(&line)]);
            }
            return 500 * MS;
        }

        let source_us = 2 * SOURCE_MEMBERS * ROW_BYTES * load.nanos_per_byte / 1000;
        let mut left_us = self.within((500 * MS, 6 * SECOND));
        let pause = self.within((left_us / 2, 2 * left_us + 3 * SECOND));
        let pipeline = if self.rng.random_bool(0.25) { Some(self.next_number()) } else { None };

        // A single command that takes longer than the timeout makes committed writes wait.
        let mut pairs = if self.rng.random_bool(0.3) { 4 * SECOND / source_us } else { 1 };
        while left_us > 0 {
            let sources = format!("{}{}", 2 * pairs, " left right".repeat(pairs as usize));
            let store = call(&format!("ZUNIONSTORE union {sources}"));
            let machine = if pipeline.is_some() { machine } else { self.enter_any_machine() };
            if self.rng.random_bool(0.5) || self.machines[machine].process.is_none() {
                self.send_batch(machine, pipeline, vec![store]);
            } else {
                // The counter shows whether a write has had an effect.
                let ticket = self.send_batch(
                    machine,
                    pipeline,
                    vec![increment("tally", By::Command), store],
                );
                self.pipelines.counters[0].insert(ticket, None);
            }

            self.trace.count("long commands");
            left_us = left_us.saturating_sub(2 * source_us * pairs);
            pairs = self.rng.random_range(1..=2);
        }
        pause
    }

    fn has_sources(&self) -> bool {
        let mut processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        processes.any(|process| {
            let fsm = process.router.group().fsm();
            ["left", "right"].into_iter().all(|name| fsm.find(&Key::new(name)).is_some())
        })
    }

    /// Sends writes of one kind, as a pipeline or from many clients. Returns the time until the next
    /// burst.
    fn fill_cache(&mut self) -> u64 {
        let machine = self.enter_any_machine();
        let burst = self.next_number();
        // Without this, a cache that can't evict would refuse nearly everything from some point on.
        if self.rng.random_bool(0.03) {
            self.send_batch(machine, None, vec![Command::Clear { db: None }]);
        }

        let (name, writer) = *FILLERS.choose(&mut self.rng).unwrap();
        self.trace.log(self.now, || format!("burst {burst} at n{}: {name}", machine + 1));
        let pipeline = self.rng.random_bool(0.5).then_some(burst);

        for number in 0..5 {
            let batch = sources(&mut self.rng, burst, burst + number);
            self.send_batch(machine, pipeline, batch);
        }
        for number in 0..self.rng.random_range(1..60) {
            let batch = writer(&mut self.rng, burst, number);
            self.send_batch(machine, pipeline, batch);
        }
        self.within((MS, 700 * MS))
    }

    /// Checks the reply to any client of a seed with load.
    pub fn check_reply_under_load(&mut self, ticket: Ticket, reply: &Reply) {
        let Some(load) = self.plan.load else { return };
        let Reply::Error(kind, reason) = reply else { return };
        self.trace.log(self.now, || format!("request {} is refused: {reason}", ticket.number));

        match kind {
            ErrorKind::Busy => self.trace.count("writes refused as busy"),
            ErrorKind::OutOfMemory => self.trace.count("writes refused for memory"),
            ErrorKind::Unknown if self.has_faults && !load.has_faults => {
                panic!("{ticket:?} has an unknown outcome, although all nodes are healthy")
            }
            ErrorKind::Invalid if ticket.connection >= FIRST_CONNECTION => panic!("{reason}"),
            _ => {}
        }
    }

    /// Checks that the cluster takes a write again, and that no refused write has had an effect.
    pub fn check_load(&mut self) {
        if self.plan.load.is_none() {
            return;
        }

        let is_taken = self.takes_write();
        assert!(is_taken, "the cluster takes no write after its load:\n{}", self.states());
        self.pipelines.check();
    }

    /// Sends a write until it is acknowledged, because leadership may still change once or twice.
    fn takes_write(&mut self) -> bool {
        for _ in 0..10 {
            let Some(leader) = self.leader() else {
                self.pass(SECOND);
                continue;
            };

            let ticket = self.send_batch(leader, None, vec![increment("tally", By::Command)]);
            self.pipelines.counters[0].insert(ticket, None);
            let is_acknowledged = self.run_until(self.now + SECOND, |world| {
                matches!(world.pipelines.counters[0].get(&ticket), Some(Some(_)))
            });
            if is_acknowledged {
                return true;
            }
        }
        false
    }

    /// Runs a seed with a full cache. It has no other clients, because their keys would be evicted.
    pub fn run_full_cache(&mut self) {
        self.wait_until_formed();
        self.begin_faults();
        self.pass(self.plan.faults_us());

        self.heal_all();
        self.pass(4 * SECOND);
        self.wait_until_healthy();

        // A cache that can't evict has to be emptied first, and a full one has to allow that.
        let leader = self.leader().unwrap();
        self.send_batch(leader, None, vec![Command::Clear { db: None }]);
        self.check_load();
    }
}
