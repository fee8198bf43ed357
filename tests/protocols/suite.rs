//! Requests and the outcomes that they must have, independent of any protocol.

use bytes::Bytes;
use raftcache::request::{Answer, Command, Condition, Expiry, Failure, Item, Key, Only, Ttl};

/// A request.
#[derive(Debug, Clone)]
pub enum Call {
    /// Asks whether the node answers.
    Ping,
    /// Asks for the leader's address for clients.
    Leader,
    /// Executes commands together. Mostly there is only one.
    Run(Vec<Command>),
    /// Reads from the node's own state.
    Stale(Command),
}

/// The outcome of a request. Versions are 0, because most protocols don't show them.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    Pong,
    Leader(String),
    Answers(Vec<Answer>),
}

impl Outcome {
    /// Whether this is the expected outcome. The remaining TTL of a key can be a little shorter.
    pub fn is(&self, expected: &Self) -> bool {
        const SLOW_MACHINE_MS: u64 = 60_000;
        match (self, expected) {
            (Self::Answers(outcome), Self::Answers(expected)) => {
                match (&outcome[..], &expected[..]) {
                    (&[Answer::Ttl(Ttl::Ms(outcome))], &[Answer::Ttl(Ttl::Ms(expected))]) => {
                        // The text protocol rounds up to whole seconds.
                        (expected - SLOW_MACHINE_MS..expected + 1000).contains(&outcome)
                    }
                    (outcome, expected) => outcome == expected,
                }
            }
            (outcome, expected) => outcome == expected,
        }
    }
}

/// A request and its expected outcome.
#[derive(Debug, Clone)]
pub struct Exchange {
    /// The name of the scenario, a colon, and the name of this exchange.
    pub name: String,
    pub call: Call,
    pub outcome: Outcome,
}

/// Exchanges that follow each other, with keys that no other scenario uses.
#[derive(Debug, Clone)]
pub struct Scenario {
    /// The name in lists.
    pub name: String,
    pub exchanges: Vec<Exchange>,
}

impl Scenario {
    /// The names of the scenario and of those exchanges for which `holds` is true. `None` if there
    /// are none.
    pub fn names(&self, holds: impl Fn(&Exchange) -> bool) -> Option<String> {
        let found = self.exchanges.iter().filter(|exchange| holds(exchange));
        let found: Vec<_> = found.filter_map(|exchange| exchange.name.split(": ").nth(1)).collect();
        (!found.is_empty()).then(|| format!("{}: {}", self.name, found.join(", ")))
    }
}

fn scenario<const N: usize>(name: &str, steps: [(&str, Call, Outcome); N]) -> Scenario {
    let exchange =
        |(step, call, outcome)| Exchange { name: format!("{name}: {step}"), call, outcome };
    Scenario { name: name.to_owned(), exchanges: steps.map(exchange).into() }
}

pub fn one(command: Command) -> Call {
    Call::Run(vec![command])
}

pub fn get(key: &Key) -> Command {
    Command::Get(key.clone())
}

pub fn set(key: &Key, value: impl Into<Bytes>) -> Command {
    set_with(key, value, Expiry::Never, Condition::Always)
}

pub fn set_with(
    key: &Key,
    value: impl Into<Bytes>,
    expiry: Expiry,
    condition: Condition,
) -> Command {
    Command::Set { key: key.clone(), value: value.into(), expiry, condition }
}

fn set_if(key: &Key, value: &'static str, condition: Condition) -> Call {
    one(set_with(key, value, Expiry::Never, condition))
}

fn set_until(key: &Key, expiry: Expiry) -> Call {
    one(set_with(key, "v", expiry, Condition::Always))
}

fn delete(key: &Key) -> Call {
    one(Command::Delete(key.clone()))
}

fn expire(key: &Key, expiry: Expiry) -> Call {
    one(Command::Expire { key: key.clone(), expiry })
}

fn ttl(key: &Key) -> Call {
    one(Command::Ttl(key.clone()))
}

fn add(key: &Key, by: i64) -> Call {
    one(Command::Increment { key: key.clone(), by })
}

fn answer(answer: Answer) -> Outcome {
    Outcome::Answers(vec![answer])
}

pub fn stored() -> Outcome {
    answer(Answer::Stored { version: 0 })
}

fn not_stored() -> Outcome {
    answer(Answer::NotStored { version: 0 })
}

fn item(value: impl Into<Bytes>) -> Answer {
    Answer::Item(Some(Item { value: value.into(), version: 0 }))
}

pub fn found(value: impl Into<Bytes>) -> Outcome {
    answer(item(value))
}

pub fn absent() -> Outcome {
    answer(Answer::Item(None))
}

pub fn number(number: i64) -> Outcome {
    answer(Answer::Integer(number))
}

pub fn left(ttl: Ttl) -> Outcome {
    answer(Answer::Ttl(ttl))
}

fn failed(failure: Failure) -> Outcome {
    answer(Answer::Failed(failure))
}

/// All 256 bytes.
pub fn every_byte() -> Bytes {
    (0..=u8::MAX).collect()
}

/// A value that is larger than any buffer on its way.
pub fn large() -> Bytes {
    (0..1 << 20).map(|i| b'a' + (i % 23) as u8).collect()
}

/// The length of the longest key.
pub const KEY_BYTES: usize = 256 << 10;

/// The length of the longest value.
pub const VALUE_BYTES: usize = 16 << 20;

/// The TTL that most scenarios use, in milliseconds.
const LONG: u64 = 1_000_000;

/// All scenarios. `prefix` begins the name of each key. `leader` is the leader's address for
/// clients.
pub fn scenarios(prefix: &str, leader: &str) -> Vec<Scenario> {
    let key = |name: &str| Key::new(format!("{prefix}/{name}"));
    [
        about_the_node(leader),
        about_values(&key),
        about_keys(&key),
        about_conditions(&key),
        about_numbers(&key),
        about_time(&key),
        about_several(&key),
        about_what_one_protocol_has(&key),
    ]
    .concat()
}

fn about_the_node(leader: &str) -> Vec<Scenario> {
    vec![scenario(
        "node",
        [
            ("ping", Call::Ping, Outcome::Pong),
            ("leader", Call::Leader, Outcome::Leader(leader.to_owned())),
        ],
    )]
}

fn about_values(key: &dyn Fn(&str) -> Key) -> Vec<Scenario> {
    let [none, plain, there, old] = ["none", "plain", "there", "old"].map(key);
    let value = |name: &str, value: Bytes| {
        let key = key(name);
        scenario(
            name,
            [
                ("set", one(set(&key, value.clone())), stored()),
                ("get", one(get(&key)), found(value)),
            ],
        )
    };
    vec![
        scenario(
            "absent",
            [
                ("get", one(get(&none)), absent()),
                ("exists", one(Command::Exists(none.clone())), number(0)),
                ("ttl", ttl(&none), left(Ttl::Absent)),
            ],
        ),
        scenario(
            "plain",
            [
                ("set", one(set(&plain, "v")), stored()),
                ("get", one(get(&plain)), found("v")),
                ("set again", one(set(&plain, "two words ")), stored()),
                ("get again", one(get(&plain)), found("two words ")),
            ],
        ),
        scenario(
            "present",
            [
                ("set", one(set(&there, "v")), stored()),
                ("exists", one(Command::Exists(there.clone())), number(1)),
                ("stale", Call::Stale(get(&there)), found("v")),
            ],
        ),
        scenario(
            "delete",
            [
                ("set", one(set(&old, "v")), stored()),
                ("there", delete(&old), number(1)),
                ("gone", one(get(&old)), absent()),
                ("not there", delete(&old), number(0)),
            ],
        ),
        value("empty-value", Bytes::new()),
        value("any-value", every_byte()),
        value("large-value", large()),
    ]
}

fn about_keys(key: &dyn Fn(&str) -> Key) -> Vec<Scenario> {
    let at = |name: &str, key: Key| {
        scenario(
            name,
            [("set", one(set(&key, "v")), stored()), ("get", one(get(&key)), found("v"))],
        )
    };
    let padded = |name: &str, length: usize| {
        let mut name = key(name).name.to_vec();
        name.resize(length, b'k');
        Key::new(name)
    };
    let any = [&key("any").name[..], &every_byte()].concat();
    let db = 9;
    let elsewhere = Key { db, ..key("elsewhere") };
    vec![
        at("empty-key", Key::new("")),
        at("any-key", Key::new(any)),
        at("long-key", padded("long", 2 << 10)),
        at("longest-key", padded("longest", KEY_BYTES)),
        scenario(
            "database",
            [
                ("clear", one(Command::Clear { db: Some(db) }), answer(Answer::Done)),
                ("set", one(set(&elsewhere, "v")), stored()),
                ("get", one(get(&elsewhere)), found("v")),
                ("not in another", one(get(&key("elsewhere"))), absent()),
                ("count", one(Command::Count { db }), number(1)),
                ("clear again", one(Command::Clear { db: Some(db) }), answer(Answer::Done)),
                ("count again", one(Command::Count { db }), number(0)),
            ],
        ),
    ]
}

fn about_conditions(key: &dyn Fn(&str) -> Key) -> Vec<Scenario> {
    use Condition::{IfAbsent, IfPresent, IfValue, IfVersion, UnlessValue};
    let [nx, xx, value, other, version] = ["nx", "xx", "value", "other", "version"].map(key);
    vec![
        scenario(
            "if-absent",
            [
                ("holds", set_if(&nx, "v", IfAbsent), stored()),
                ("fails", set_if(&nx, "w", IfAbsent), not_stored()),
                ("get", one(get(&nx)), found("v")),
            ],
        ),
        scenario(
            "if-present",
            [
                ("fails", set_if(&xx, "v", IfPresent), not_stored()),
                ("get", one(get(&xx)), absent()),
                ("set", one(set(&xx, "v")), stored()),
                ("holds", set_if(&xx, "w", IfPresent), stored()),
                ("get again", one(get(&xx)), found("w")),
            ],
        ),
        scenario(
            "if-value",
            [
                ("set", one(set(&value, "v")), stored()),
                ("fails", set_if(&value, "x", IfValue("w".into())), not_stored()),
                ("holds", set_if(&value, "y", IfValue("v".into())), stored()),
                ("get", one(get(&value)), found("y")),
            ],
        ),
        scenario(
            "unless-value",
            [
                ("absent", set_if(&other, "v", UnlessValue("v".into())), stored()),
                ("fails", set_if(&other, "w", UnlessValue("v".into())), not_stored()),
                ("holds", set_if(&other, "x", UnlessValue("w".into())), stored()),
                ("get", one(get(&other)), found("x")),
            ],
        ),
        scenario(
            "if-version",
            [
                ("holds", set_if(&version, "v", IfVersion(0)), stored()),
                ("fails", set_if(&version, "w", IfVersion(0)), not_stored()),
                ("get", one(get(&version)), found("v")),
            ],
        ),
    ]
}

fn about_numbers(key: &dyn Fn(&str) -> Key) -> Vec<Scenario> {
    let [count, text, most] = ["count", "text", "most"].map(key);
    vec![
        scenario(
            "add",
            [
                ("to nothing", add(&count, 5), number(5)),
                ("negative", add(&count, -7), number(-2)),
                ("get", one(get(&count)), found("-2")),
            ],
        ),
        scenario(
            "add to text",
            [
                ("set", one(set(&text, "v")), stored()),
                ("add", add(&text, 1), failed(Failure::NotAnInteger)),
                ("get", one(get(&text)), found("v")),
            ],
        ),
        scenario(
            "overflow",
            [
                ("set", one(set(&most, i64::MAX.to_string())), stored()),
                ("add", add(&most, 1), failed(Failure::Overflow)),
                ("minimum", add(&key("minimum"), i64::MIN), number(i64::MIN)),
            ],
        ),
    ]
}

fn about_time(key: &dyn Fn(&str) -> Key) -> Vec<Scenario> {
    use Expiry::{AfterMs, AtMs, Keep, Never};
    let [timed, kept, late, past, far] = ["timed", "kept", "late", "past", "far"].map(key);
    let over = key("over");
    let long = || left(Ttl::Ms(LONG));
    vec![
        scenario(
            "ttl",
            [
                ("set", set_until(&timed, AfterMs(LONG)), stored()),
                ("get", one(get(&timed)), found("v")),
                ("left", ttl(&timed), long()),
                ("set without", one(set(&timed, "v")), stored()),
                ("none left", ttl(&timed), left(Ttl::Never)),
            ],
        ),
        scenario("ttl-ms", [("set", set_until(&timed, AfterMs(LONG + 500)), stored())]),
        scenario(
            "ttl-keep",
            [
                ("set", set_until(&kept, AfterMs(LONG)), stored()),
                ("keep", set_until(&kept, Keep), stored()),
                ("left", ttl(&kept), long()),
            ],
        ),
        scenario(
            "expire",
            [
                ("none", expire(&late, AfterMs(LONG)), number(0)),
                ("set", one(set(&late, "v")), stored()),
                ("later", expire(&late, AfterMs(LONG)), number(1)),
                ("left", ttl(&late), long()),
                ("get", one(get(&late)), found("v")),
                ("at once", expire(&late, AfterMs(0)), number(1)),
                ("gone", one(get(&late)), absent()),
            ],
        ),
        scenario(
            "persist",
            [
                ("set", set_until(&over, AfterMs(LONG)), stored()),
                ("persist", expire(&over, Never), number(1)),
                ("again", expire(&over, Never), number(0)),
                ("left", ttl(&over), left(Ttl::Never)),
            ],
        ),
        scenario(
            "moment",
            [
                ("set", one(set(&past, "v")), stored()),
                ("expire", expire(&past, AtMs(1)), number(1)),
                ("gone", one(get(&past)), absent()),
                ("set late", set_until(&past, AtMs(1 << 50)), stored()),
                ("there", one(get(&past)), found("v")),
            ],
        ),
        scenario(
            "too-far",
            [
                ("set", one(set(&far, "v")), stored()),
                (
                    "expire",
                    expire(&far, AfterMs(i64::MAX as u64 / 1000 * 1000)),
                    failed(Failure::InvalidExpiry),
                ),
                ("there", one(get(&far)), found("v")),
            ],
        ),
    ]
}

fn about_several(key: &dyn Fn(&str) -> Key) -> Vec<Scenario> {
    let [a, b, c] = ["a", "b", "c"].map(key);
    let stored = || Answer::Stored { version: 0 };
    vec![
        scenario(
            "several",
            [
                (
                    "set",
                    Call::Run(vec![set(&a, "1"), set(&b, "2")]),
                    Outcome::Answers(vec![stored(), stored()]),
                ),
                (
                    "get",
                    Call::Run(vec![get(&a), get(&key("none")), get(&b)]),
                    Outcome::Answers(vec![item("1"), Answer::Item(None), item("2")]),
                ),
            ],
        ),
        scenario(
            "together",
            [(
                "batch",
                Call::Run(vec![
                    get(&c),
                    set(&c, "7"),
                    Command::Increment { key: c.clone(), by: 1 },
                    get(&c),
                    Command::Delete(c.clone()),
                ]),
                Outcome::Answers(vec![
                    Answer::Item(None),
                    stored(),
                    Answer::Integer(8),
                    item("8"),
                    Answer::Integer(1),
                ]),
            )],
        ),
    ]
}

fn about_what_one_protocol_has(key: &dyn Fn(&str) -> Key) -> Vec<Scenario> {
    let [from, to] = ["from", "to"].map(key);
    let long = Expiry::AfterMs(LONG);
    let append = Command::Append { key: from.clone(), value: "bc".into() };
    let write_over = Command::SetRange { key: from.clone(), offset: 1, value: "x".into() };
    let copy = Command::Copy { from: from.clone(), to: to.clone(), replace: false };
    let rename = Command::Rename { from: to.clone(), to: from.clone(), replace: false };
    let only_later = Command::ExpireOnly { key: from.clone(), expiry: long, only: Only::IfLater };
    vec![scenario(
        "parts",
        [
            ("set", one(set(&from, "a")), stored()),
            ("append", one(append), number(3)),
            ("write over", one(write_over), number(3)),
            ("copy", one(copy), number(1)),
            ("rename", one(rename), number(0)),
            ("expire only", one(only_later), number(0)),
            ("get", one(get(&to)), found("axc")),
        ],
    )]
}
