//! The loads that applications send, and the goal of each.

/// The definition of a row.
#[derive(Clone, Copy)]
pub struct Load {
    pub title: &'static str,
    /// The lowest ratio of our rate to Valkey's.
    pub goal: f64,
    /// The highest ratio of our p99.9 to Valkey's. With `None`, the load has no row for it.
    pub tail_goal: Option<f64>,
    pub kind: Kind,
    pub clients: usize,
    pub pipeline: usize,
    /// Whether it has three million keys, which don't fit into the CPU caches.
    pub has_millions: bool,
    /// Whether the command adds nothing to the log of either server.
    pub is_read_only: bool,
    /// The command that is sent once for each key before the first round, if any.
    pub filling: Option<Command>,
    pub command: Command,
    /// The reads between two of these commands, if there are any.
    pub reads: Option<Reads>,
}

impl Load {
    /// Whether the read mode can affect the load. A script that writes nothing counts as a read,
    /// and BullMQ sends such scripts.
    pub fn has_reads(&self) -> bool {
        self.is_read_only || self.reads.is_some() || matches!(self.kind, Kind::Paced | Kind::BullMq)
    }
}

/// A read, and how many of them are sent in a row.
#[derive(Clone, Copy)]
pub struct Reads {
    pub count: u64,
    pub command: Command,
}

/// The arguments of a [`Template`](super::template::Template), and the beginning of its reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Command {
    pub args: &'static str,
    pub reply: &'static str,
}

/// How a load differs from one command on random keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Plain,
    /// The clients log in as a user who may use only some keys.
    AsUser,
    /// Each request has a key that was never used.
    NewKeys,
    /// Each request has such a key, and the server has to evict another one.
    FullCache,
    /// The argument `<digest>` in the command names this script.
    Script(&'static str),
    /// Nine GETs and one SET take turns at a fixed rate. Its row has the p99, and its goal is the highest ratio.
    Paced,
    /// BullMQ sends its own commands.
    BullMq,
}

/// Counts a client's requests in a window that is longer than the measurement.
const RATE_LIMITER: &str = "
    local count = redis.call('INCR', KEYS[1])
    if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
    if count > tonumber(ARGV[2]) then return 0 end
    return 1";

const READER: &str = "return redis.call('GET', KEYS[1])";

const SET: Command = Command { args: "SET <key> <value>", reply: "+OK" };
const SET_TTL: Command = Command { args: "SET <key> <value> EX 3600", reply: "+OK" };
const GET: Command = Command { args: "GET <key>", reply: "$256\r" };
const SET_SMALL: Command = Command { args: "SET <key> <small>", reply: "+OK" };
const GET_SMALL: Command = Command { reply: "$100\r", ..GET };
const SET_KILOBYTE: Command = Command { args: "SET <key> <kilobyte>", reply: "+OK" };
const GET_KILOBYTE: Command = Command { reply: "$1000\r", ..GET };
const SET_NX: Command = Command { args: "SET <key> <value> NX", reply: "+OK" };
const INCR: Command = Command { args: "INCR <key>", reply: ":" };
const HSET: Command = Command { args: "HSET <key> field <element>", reply: ":" };
const HGET: Command = Command { args: "HGET <key> field", reply: "$32\r" };
const LPUSH: Command = Command { args: "LPUSH <key> <element>", reply: ":" };
const ZADD: Command = Command { args: "ZADD <key> <score> <element>", reply: ":1\r" };
const XADD: Command = Command { args: "XADD <key> * field <element>", reply: "$" };
const CAPPED_XADD: Command = Command { args: "XADD jobs MAXLEN ~ 10000 * field <small>", ..XADD };
const PUBLISH: Command = Command { args: "PUBLISH <key> <element>", reply: ":0\r" };
const LIMIT: Command = Command { args: "EVALSHA <digest> 1 <key> 600000 100", reply: ":" };
const LIMIT_OTHER: Command = Command { args: "EVALSHA <digest> 1 <other> 600000 100", ..LIMIT };
const READ: Command = Command { args: "EVALSHA <digest> 1 <key>", reply: "$256\r" };
const EMPTY_POP: Command = Command { args: "RPOP <key>", reply: "$-1" };
const FREE_LOCK: Command = Command { args: "SET <key> <element> NX PX 600000", reply: "+OK" };
const TAKEN_LOCK: Command = Command { reply: "$-1", ..FREE_LOCK };

/// Returns a load without a pipeline, whose own command fills the keys.
const fn single(title: &'static str, goal: f64, command: Command) -> Load {
    Load {
        title,
        goal,
        tail_goal: None,
        kind: Kind::Plain,
        clients: 50,
        pipeline: 1,
        has_millions: false,
        is_read_only: false,
        filling: Some(command),
        command,
        reads: None,
    }
}

const fn pipelined(title: &'static str, goal: f64, command: Command) -> Load {
    Load { pipeline: 16, ..single(title, goal, command) }
}

/// Returns a load whose command writes nothing, and whose keys are filled by another one, if any.
const fn read_only(filling: Option<Command>, load: Load) -> Load {
    Load { is_read_only: true, filling, ..load }
}

const fn millions(load: Load) -> Load {
    Load { has_millions: true, ..load }
}

/// Returns the load of a client library that puts a whole application on one connection.
const fn multiplexed(title: &'static str, goal: f64, command: Command) -> Load {
    Load { clients: 1, pipeline: 200, ..single(title, goal, command) }
}

const TEN_GETS: Option<Reads> = Some(Reads { count: 10, command: GET_SMALL });

/// The loads that also run on a slow disk and between zones, where each further commit costs more.
pub const MIXES: [Load; 3] = [
    Load { reads: TEN_GETS, ..multiplexed("ten GETs to one SET", 0.95, SET_SMALL) },
    Load {
        reads: Some(Reads { count: 1, command: GET_KILOBYTE }),
        ..multiplexed("one GET to one SET of 1 kB", 0.9, SET_KILOBYTE)
    },
    Load {
        kind: Kind::Script(RATE_LIMITER),
        filling: Some(SET_SMALL),
        reads: TEN_GETS,
        ..multiplexed("ten GETs to one script", 0.8, LIMIT_OTHER)
    },
];

pub const LOADS: [Load; 33] = [
    pipelined("SET", 1.7, SET),
    pipelined("SET with a TTL", 1.6, SET_TTL),
    Load { kind: Kind::AsUser, ..pipelined("SET as a user with a key pattern", 1.6, SET) },
    Load { kind: Kind::NewKeys, filling: None, ..pipelined("SET NX of new keys", 1.2, SET_NX) },
    pipelined("INCR", 1.4, INCR),
    pipelined("HSET", 1.05, HSET),
    pipelined("LPUSH", 1.1, LPUSH),
    pipelined("ZADD", 0.95, ZADD),
    pipelined("XADD", 1.1, XADD),
    pipelined("XADD to a capped stream", 1.0, CAPPED_XADD),
    read_only(Some(SET), pipelined("GET", 1.0, GET)),
    read_only(Some(HSET), pipelined("HGET", 0.9, HGET)),
    Load { tail_goal: Some(1.5), ..single("SET", 1.1, SET) },
    single("HSET", 1.1, HSET),
    Load { filling: None, ..single("PUBLISH without a subscriber", 0.6, PUBLISH) },
    Load { kind: Kind::Script(RATE_LIMITER), ..single("a rate limiter's script", 0.8, LIMIT) },
    Load {
        kind: Kind::Script(READER),
        ..read_only(Some(SET), single("a script that only reads", 0.85, READ))
    },
    read_only(None, single("RPOP of an empty list", 0.85, EMPTY_POP)),
    read_only(Some(FREE_LOCK), single("SET NX of a taken lock", 0.85, TAKEN_LOCK)),
    Load { kind: Kind::BullMq, filling: None, ..single("BullMQ jobs", 0.9, SET) },
    Load { kind: Kind::FullCache, ..pipelined("SET into a full LRU cache", 1.2, SET) },
    MIXES[0],
    MIXES[1],
    MIXES[2],
    Load { pipeline: 1000, ..MIXES[0] },
    Load {
        kind: Kind::Script(RATE_LIMITER),
        ..multiplexed("a rate limiter's script", 0.75, LIMIT)
    },
    millions(pipelined("SET", 1.6, SET_SMALL)),
    millions(pipelined("HSET", 1.5, HSET)),
    millions(read_only(Some(SET_SMALL), pipelined("GET", 1.2, GET_SMALL))),
    millions(read_only(Some(HSET), pipelined("HGET", 1.3, HGET))),
    millions(Load {
        reads: Some(Reads { count: 9, command: GET_SMALL }),
        ..pipelined("nine GETs to one SET", 1.2, SET_SMALL)
    }),
    millions(single("SET", 1.0, SET_SMALL)),
    millions(Load {
        kind: Kind::Paced,
        ..single("nine GETs to one SET, 1,000 a second: p99", 1.5, SET_SMALL)
    }),
];
