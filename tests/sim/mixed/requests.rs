//! The requests of the mixed clients, and the random choice among them.
//!
//! In a line, `@name` is a key, and `?` in it a digit that chooses one of two keys. `$new` is a value that
//! no other request has, `$ms` a short time, and `$read`, `$swap` and `$head` are scripts.

use raftcache::request::{Command, Key};
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IndexedRandom;

use crate::resp::commands_of;

const READS: &[&str] = &[
    "GET @string?",
    "GET @string?",
    "MGET @string0 @counter @string1",
    "EXISTS @watched?",
    "PTTL @string?",
    "LRANGE @list? 0 -1",
    "HGETALL @hash",
    "SRANDMEMBER @set",
    "XREAD COUNT 2 STREAMS @stream0 @stream1 0 0",
];

const WRITES: &[&str] = &[
    "SET @string? $new",
    "SET @string? $new NX",
    "SET @string? $new XX",
    "SET @string? $new PX $ms",
    "MSET @string0 $new @string1 $new",
    "DEL @string?",
    "INCR @counter",
    "RPUSH @list? $new",
    "LPOP @list? 2",
    "LMOVE @list0 @list1 LEFT RIGHT",
    "HSET @hash field? $new",
    "HDEL @hash field?",
    "SADD @set $new other",
    "SPOP @set",
    "XADD @stream? MAXLEN 3 * field $new",
    "DEL @stream?",
];

const SCRIPTS: &[&str] = &[
    "EVAL_RO $read 3 @string? @list? @counter",
    "EVAL $read 3 @string? @list? @counter",
    "EVAL $swap 1 @string? $new",
    "EVAL $head 2 @list? @string? $new",
];

const BLOCKING: &[&str] = &[
    "BLPOP @list0 @list1 0",
    "BLPOP @list? 0.2",
    "BLMOVE @list0 @list1 LEFT RIGHT 1",
    "XREAD BLOCK 0 STREAMS @stream? 0",
    "XREAD BLOCK $ms STREAMS @stream0 @stream1 0 0",
];

/// These commands wait until the faults have ended, because only [`ELEMENTS`] writes their keys.
const LONG_WAITS: &[&str] =
    &["BLPOP @list2 0", "BLMOVE @list2 @list0 LEFT RIGHT 0", "XREAD BLOCK 0 STREAMS @stream2 0"];

/// The transaction that creates a watched key. A node that applies slowly needs several turns for it.
const CREATION: &[&str] = &["INCR @counter", "RPUSH @watched0 $new", "RPUSH @watched1 $new"];
const REMOVAL: &[&str] = &["DEL @watched0", "DEL @watched1"];

/// The writes that give every waiter an element, with some to spare.
const ELEMENTS: &[&str] = &[
    "RPUSH @list0 $new 2 3 4 5 6 7 8 9 10 11 12",
    "RPUSH @list1 $new 2 3 4 5 6 7 8 9 10 11 12",
    "RPUSH @list2 $new 2 3 4 5 6 7 8 9 10 11 12",
    "XADD @stream0 * field $new",
    "XADD @stream1 * field $new",
    "XADD @stream2 * field $new",
];

const READ_SCRIPT: &str = "return {redis.call('GET', KEYS[1]), \
    redis.call('LRANGE', KEYS[2], 0, -1), redis.call('GET', KEYS[3])}";
const SWAP_SCRIPT: &str =
    "local old = redis.call('GET', KEYS[1]) redis.call('SET', KEYS[1], ARGV[1]) return old";
const HEAD_SCRIPT: &str = "local head = redis.call('LINDEX', KEYS[1], 0) \
    if head then redis.call('SET', KEYS[2], head .. '.' .. ARGV[1]) end return head";

/// The way in which the lines of a request are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// HELLO and SELECT, which begin a connection to a front end.
    Handshake,
    Single,
    Blocking,
    Watch,
    /// The lines are between MULTI and EXEC.
    Transaction,
    WatchedTransaction,
    /// A SET is stored only if its key has the last version that the client has seen.
    SetIfVersion,
    /// A batch runs only if its first key has the last version that the client has seen.
    GuardedBatch,
}

#[derive(Debug, Clone)]
pub struct Request {
    pub kind: Kind,
    /// The Redis commands, each with its arguments.
    pub lines: Vec<Vec<String>>,
}

impl Request {
    pub fn handshake(db: u8) -> Self {
        let lines = [["HELLO", "3"].map(str::to_owned), ["SELECT".to_owned(), db.to_string()]];
        Self { kind: Kind::Handshake, lines: lines.map(Vec::from).into() }
    }

    pub fn commands(&self, db: u8) -> Vec<Command> {
        self.lines.iter().flat_map(|line| commands_of(db, line)).collect()
    }
}

/// Makes the requests of one pipeline.
pub struct Generator<'a> {
    pub rng: &'a mut Xoshiro256PlusPlus,
    /// The prefixes of the keys. With shards, they are hash tags, and each request has one of them.
    pub tags: &'a [String],
    /// A number that no other generator gets.
    pub number: u64,
    /// The number of values that it has made.
    pub values: u64,
}

impl Generator<'_> {
    /// A random pipeline. Only clients without a front end know versions, and only those with a database
    /// of their own may flush it.
    pub fn pipeline(&mut self, knows_versions: bool, may_flush: bool) -> Vec<Request> {
        match self.rng.random_range(0..100) {
            0..22 => self.reads(),
            22..45 => self.singles(&[READS, WRITES, WRITES, SCRIPTS]),
            45..52 => self.singles(&[SCRIPTS]),
            52..60 => vec![self.transaction(Kind::Transaction)],
            60..72 => {
                let line =
                    self.any(&["WATCH @watched?", "WATCH @string?", "WATCH @watched0 @hash"]);
                vec![self.request(Kind::Watch, &[line])]
            }
            72..78 => {
                let creation = self.request(Kind::Transaction, CREATION);
                vec![creation, self.request(Kind::Transaction, REMOVAL)]
            }
            78..84 => {
                let line = self.any(BLOCKING);
                vec![self.request(Kind::Blocking, &[line])]
            }
            84..88 if may_flush => {
                let mut requests = vec![self.request(Kind::Single, &["FLUSHDB"])];
                requests.extend(self.singles(&[READS, SCRIPTS, &["DBSIZE"]]));
                requests
            }
            88..96 if knows_versions => {
                vec![self.request(Kind::SetIfVersion, &["SET @string? $new"])]
            }
            96.. if knows_versions => {
                let second = self.any(&["GET @counter", "INCR @counter"]);
                vec![self.request(Kind::GuardedBatch, &["GET @string?", second])]
            }
            _ => self.singles(&[WRITES]),
        }
    }

    /// A pipeline of reads on several keys.
    pub fn reads(&mut self) -> Vec<Request> {
        self.singles(&[READS])
    }

    /// A transaction that only reads, or that also writes, or that also has scripts.
    pub fn transaction(&mut self, kind: Kind) -> Request {
        let groups = &[READS, WRITES, SCRIPTS][..self.rng.random_range(1..=3)];
        let mut lines = self.lines(groups);

        // The client finds the answer to each command of a transaction by its place.
        lines.retain(|line| !line.starts_with("MGET") && !line.starts_with("MSET"));
        lines.push("GET @counter");
        self.request(kind, &lines)
    }

    /// The pipeline by which a client finds out whether a write on this key has taken effect. Its first
    /// read is of another key, so that the second one waits behind it.
    pub fn look_at(&mut self, key: &Key) -> Vec<Request> {
        let name = str::from_utf8(&key.name).unwrap();
        let read = match name {
            _ if name.contains("list") || name.contains("watched") => format!("LRANGE {name} 0 -1"),
            _ if name.contains("stream") => format!("XREAD STREAMS {name} 0"),
            _ if name.contains("hash") => format!("HGETALL {name}"),
            _ if name.contains("set") => format!("SCARD {name}"),
            _ => format!("GET {name}"),
        };
        ["GET @unwritten", &read].map(|line| self.request(Kind::Single, &[line])).into()
    }

    /// A blocking command that gets no element before the faults have ended.
    pub fn long_wait(&mut self) -> Request {
        let line = self.any(LONG_WAITS);
        self.request(Kind::Blocking, &[line])
    }

    /// The writes that give an element to every waiter. The generator must have only one tag.
    pub fn elements(&mut self) -> Vec<Request> {
        ELEMENTS.iter().map(|line| self.request(Kind::Single, &[line])).collect()
    }

    fn any(&mut self, lines: &[&'static str]) -> &'static str {
        lines.choose(self.rng).unwrap()
    }

    /// A few lines, each from one of these groups.
    fn lines(&mut self, groups: &[&[&'static str]]) -> Vec<&'static str> {
        let count = self.rng.random_range(1..6);
        let line = |_| {
            let group = groups.choose(self.rng).unwrap();
            self.any(group)
        };
        (0..count).map(line).collect()
    }

    fn singles(&mut self, groups: &[&[&'static str]]) -> Vec<Request> {
        let lines = self.lines(groups);
        lines.into_iter().map(|line| self.request(Kind::Single, &[line])).collect()
    }

    fn request(&mut self, kind: Kind, lines: &[&str]) -> Request {
        let tag = self.tags.choose(self.rng).unwrap();
        let fill = |line: &&str| line.split(' ').map(|word| self.argument(tag, word)).collect();
        Request { kind, lines: lines.iter().map(fill).collect() }
    }

    fn argument(&mut self, tag: &str, word: &str) -> String {
        match word {
            "$new" => {
                self.values += 1;
                format!("{}.{}", self.number, self.values)
            }
            "$ms" => self.rng.random_range(1..800).to_string(),
            "$read" => READ_SCRIPT.to_owned(),
            "$swap" => SWAP_SCRIPT.to_owned(),
            "$head" => HEAD_SCRIPT.to_owned(),
            _ => word.replace('@', tag).replace('?', self.any(&["0", "1"])),
        }
    }
}
