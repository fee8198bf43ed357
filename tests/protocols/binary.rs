//! Two clients of the binary protocol: one for extended requests, one for classic ones.

use std::io::{Read, Write};

use raftcache::request::{Answer, Command, Condition, Expiry, Failure, Item, Key, Ttl};

use crate::client::{Client, take};
use crate::open_stream;
use crate::suite::{Call, Outcome};
use crate::support::processes::Cluster;

const GOLDEN: &str = include_str!("../../src/protocol/binary_golden.txt");
const GOLDEN_CALLS: &str = include_str!("../../src/protocol/call_golden.txt");

/// A client that sends extended requests.
pub struct Binary;

/// A client that sends the classic SET and GET.
pub struct Classic;

fn from_hex(digits: &str) -> Vec<u8> {
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.trim().as_bytes().chunks(2).map(byte).collect()
}

/// A length and that many bytes.
fn field(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_le_bytes()[..], bytes].concat()
}

fn key(key: &Key) -> Vec<u8> {
    [&[key.db][..], &field(&key.name)].concat()
}

fn expiry(expiry: Expiry) -> Option<Vec<u8>> {
    Some(match expiry {
        Expiry::Never => vec![0],
        Expiry::Keep => vec![1],
        Expiry::AfterMs(ms) => [&[2][..], &ms.to_le_bytes()].concat(),
        Expiry::AtMs(ms) => [&[3][..], &ms.to_le_bytes()].concat(),
        _ => return None,
    })
}

fn condition(condition: &Condition) -> Option<Vec<u8>> {
    Some(match condition {
        Condition::Always => vec![0],
        Condition::IfAbsent => vec![1],
        Condition::IfPresent => vec![2],
        Condition::IfValue(value) => [&[3][..], &field(value)].concat(),
        Condition::IfVersion(version) => [&[4][..], &version.to_le_bytes()].concat(),
        _ => return None,
    })
}

/// The opcode and the fields of a command, without the consistency of a read.
fn command(command: &Command) -> Option<(u8, Vec<u8>)> {
    Some(match command {
        Command::Get(of) => (0x11, key(of)),
        Command::Set { key: to, value, expiry: until, condition: only } => {
            (0x12, [key(to), field(value), expiry(*until)?, condition(only)?].concat())
        }
        Command::Delete(of) => (0x13, key(of)),
        Command::Exists(of) => (0x14, key(of)),
        Command::Expire { key: of, expiry: Expiry::Never } => (0x17, key(of)),
        Command::Expire { key: of, expiry: until } => (0x15, [key(of), expiry(*until)?].concat()),
        Command::Ttl(of) => (0x18, key(of)),
        Command::Increment { key: of, by } => (0x19, [&key(of)[..], &by.to_le_bytes()].concat()),
        Command::Count { db } => (0x1c, vec![*db]),
        Command::Clear { db } => (0x1d, vec![db.unwrap_or(0xff)]),
        _ => return None,
    })
}

/// The opcode and all fields of a request with one command.
fn single(of: &Command, stale: bool) -> Option<(u8, Vec<u8>)> {
    let (opcode, fields) = command(of)?;
    let consistency = if of.is_write() { vec![] } else { vec![u8::from(stale)] };
    Some((opcode, [consistency, fields].concat()))
}

fn several(commands: &[Command]) -> Option<(u8, Vec<u8>)> {
    let count = (commands.len() as u32).to_le_bytes();
    let all = |opcode| {
        let fields = |of| command(of).filter(|(found, _)| *found == opcode);
        commands.iter().map(fields).collect::<Option<Vec<_>>>()
    };
    if let Some(gets) = all(0x11) {
        let fields: Vec<_> = gets.into_iter().flat_map(|(_, fields)| fields).collect();
        return Some((0x1a, [&[0][..], &count, &fields].concat()));
    }
    let plain = |of: &Command| match of {
        Command::Set { key: to, value, expiry: Expiry::Never, condition: Condition::Always } => {
            Some([key(to), field(value)].concat())
        }
        _ => None,
    };
    if let Some(sets) = commands.iter().map(plain).collect::<Option<Vec<_>>>() {
        return Some((0x1b, [&count[..], &sets.concat()].concat()));
    }
    let with_opcode = |of| command(of).map(|(opcode, fields)| [vec![opcode], fields].concat());
    let commands: Vec<_> = commands.iter().map(with_opcode).collect::<Option<_>>()?;
    Some((0x1e, [&[0][..], &[0; 4], &count, &commands.concat()].concat()))
}

fn i64_of(payload: &[u8]) -> i64 {
    i64::from_le_bytes(payload.try_into().expect("eight bytes"))
}

fn answer(command: &Command, status: u8, payload: &[u8]) -> Answer {
    match (status, command) {
        (1, Command::Get(_)) => {
            let value = payload[8..].to_vec().into();
            Answer::Item(Some(Item { value, version: 0 }))
        }
        (1, Command::Set { .. }) => Answer::Stored { version: 0 },
        (1, Command::Ttl(_)) => Answer::Ttl(match i64_of(payload) {
            -1 => Ttl::Never,
            ms => Ttl::Ms(ms.try_into().expect("time left")),
        }),
        (1, Command::Clear { .. }) => Answer::Done,
        (1, _) => Answer::Integer(i64_of(payload)),
        (3, Command::Get(_)) => Answer::Item(None),
        (3, Command::Ttl(_)) => Answer::Ttl(Ttl::Absent),
        (9, Command::Set { .. }) => Answer::NotStored { version: 0 },
        (14, _) => Answer::Failed(Failure::NotAnInteger),
        (15, _) => Answer::Failed(Failure::Overflow),
        (16, _) => Answer::Failed(Failure::InvalidExpiry),
        _ => panic!("status {status} to {command:?}: {}", payload.escape_ascii()),
    }
}

/// The status and the payload of a reply.
fn framed<'a>(input: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let status = take(input, 1)?[0];
    Some((status, bytes(input)?))
}

/// A length and that many bytes, of which the bytes are returned.
fn bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_le_bytes(*take(input, 4)?.first_chunk()?);
    take(input, length as usize)
}

/// The client address of the leader in a reply to MEMBERS.
fn leader(mut payload: &[u8]) -> Option<String> {
    assert_eq!(take(&mut payload, 1)?, [1], "the version of MEMBERS");
    let count = u32::from_le_bytes(*take(&mut payload, 4)?.first_chunk()?);
    for _ in 0..count {
        let mut member = bytes(&mut payload)?;
        let (_name, _node) = (bytes(&mut member)?, take(&mut member, 16)?);
        let (_peer_address, address) = (bytes(&mut member)?, bytes(&mut member)?);
        if take(&mut member, 1)?[0] & 2 != 0 {
            return Some(String::from_utf8_lossy(address).into_owned());
        }
    }
    None
}

impl Client for Binary {
    fn name(&self) -> &'static str {
        "binary"
    }

    fn encode(&self, call: &Call) -> Option<Vec<u8>> {
        let (opcode, fields) = match call {
            Call::Ping => (vec![0x10], vec![]),
            Call::Leader => (vec![0x1f, 0x05], vec![]),
            Call::Stale(of) => single(of, true).map(|(opcode, fields)| (vec![opcode], fields))?,
            Call::Run(commands) => {
                let request = match &commands[..] {
                    [of] => single(of, false),
                    commands => several(commands),
                };
                request.map(|(opcode, fields)| (vec![opcode], fields))?
            }
        };
        Some([opcode, field(&fields)].concat())
    }

    fn decode(&self, call: &Call, input: &[u8]) -> Option<(Outcome, usize)> {
        let mut rest = input;
        let (status, mut payload) = framed(&mut rest)?;
        let outcome = match call {
            Call::Ping => Outcome::Pong,
            Call::Leader => Outcome::Leader(leader(payload).expect("one member is the leader")),
            Call::Stale(of) => Outcome::Answers(vec![answer(of, status, payload)]),
            Call::Run(commands) => match &commands[..] {
                [of] => Outcome::Answers(vec![answer(of, status, payload)]),
                commands => {
                    assert_eq!(status, 1);
                    let count = u32::from_le_bytes(*take(&mut payload, 4)?.first_chunk()?);
                    assert_eq!(count as usize, commands.len());
                    let answer = |of| {
                        let (status, payload) =
                            framed(&mut payload).expect("a reply for each command");
                        answer(of, status, payload)
                    };
                    Outcome::Answers(commands.iter().map(answer).collect())
                }
            },
        };
        Some((outcome, input.len() - rest.len()))
    }

    fn unsupported(&self) -> &'static str {
        "unless-value: absent, fails, holds\n\
         parts: append, write over, copy, rename, expire only\n"
    }

    /// All requests in the file of golden bytes.
    fn fragments(&self) -> Vec<Vec<u8>> {
        let hex = GOLDEN.lines().filter_map(|line| line.strip_prefix("request")?.split('|').nth(2));
        hex.map(from_hex).collect()
    }

    fn reply_to_long_key(&self) -> &'static str {
        "\x03\0\0\0\0\x03\0\0\0\0"
    }

    fn reply_to_long_value(&self) -> &'static str {
        ""
    }
}

impl Client for Classic {
    fn name(&self) -> &'static str {
        "classic"
    }

    fn encode(&self, call: &Call) -> Option<Vec<u8>> {
        let Call::Run(commands) = call else { return None };
        match &commands[..] {
            [Command::Get(Key { db: 0, name })] => Some([vec![0x02], field(name)].concat()),
            [Command::Set { key: Key { db: 0, name }, value, expiry, condition }]
                if *condition == Condition::Always =>
            {
                let seconds = match expiry {
                    Expiry::Never => 0,
                    Expiry::AfterMs(ms) if ms % 1000 == 0 => i32::try_from(ms / 1000).ok()?,
                    _ => return None,
                };
                let seconds = seconds.to_le_bytes().to_vec();
                Some([vec![0x01], field(name), field(value), seconds].concat())
            }
            _ => None,
        }
    }

    fn decode(&self, call: &Call, input: &[u8]) -> Option<(Outcome, usize)> {
        let Call::Run(commands) = call else { unreachable!("this client sends only GET and SET") };
        let mut rest = input;
        let status = take(&mut rest, 1)?[0];
        let answer = match commands[0] {
            Command::Get(_) => {
                let value = bytes(&mut rest)?.to_vec().into();
                assert!([1, 3].contains(&status), "status {status}");
                Answer::Item((status == 1).then_some(Item { value, version: 0 }))
            }
            _ => {
                assert_eq!(status, 1);
                Answer::Stored { version: 0 }
            }
        };
        Some((Outcome::Answers(vec![answer]), input.len() - rest.len()))
    }

    fn unsupported(&self) -> &'static str {
        "node: ping, leader\n\
         absent: exists, ttl\n\
         present: exists, stale\n\
         delete: there, not there\n\
         database: clear, set, get, count, clear again, count again\n\
         if-absent: holds, fails\n\
         if-present: fails, holds\n\
         if-value: fails, holds\n\
         unless-value: absent, fails, holds\n\
         if-version: holds, fails\n\
         add: to nothing, negative\n\
         add to text: add\n\
         overflow: add, minimum\n\
         ttl: left, none left\n\
         ttl-ms: set\n\
         ttl-keep: keep, left\n\
         expire: none, later, left, at once\n\
         persist: persist, again, left\n\
         moment: expire, set late\n\
         too-far: expire\n\
         several: set, get\n\
         together: batch\n\
         parts: append, write over, copy, rename, expire only\n"
    }

    fn fragments(&self) -> Vec<Vec<u8>> {
        Binary.fragments()
    }

    fn reply_to_long_key(&self) -> &'static str {
        Binary.reply_to_long_key()
    }

    fn reply_to_long_value(&self) -> &'static str {
        ""
    }
}

#[test]
fn a_node_answers_the_golden_calls_with_the_golden_replies() {
    let cluster = Cluster::one(&[]);
    let mut stream = open_stream(&cluster.nodes[0].address);
    for line in GOLDEN_CALLS.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.split(" | ").collect::<Vec<_>>()[..] {
            ["request", digits, _] => stream.write_all(&from_hex(digits)).unwrap(),
            ["reply", digits, meaning] => {
                let expected = from_hex(digits);
                let mut found = vec![0; expected.len()];
                stream.read_exact(&mut found).expect(meaning);
                assert_eq!(found, expected, "{meaning}");
            }
            _ => panic!("this is neither a request nor a reply: {line}"),
        }
    }
}
