//! The content of log entries with commands, and its encoding.
//!
//! Such an entry holds a [`Proposal`]: a stamp, which is the log time at which the leader proposed
//! it, and an action. Numbers are little-endian. Batches have the encoding of
//! [`request::bytes`](crate::request::bytes), and the decoded values share the memory of the entry.
//!
//! ```text
//! proposal  | version u8 = 1 | stamp_ms u64 | action u8 | …
//!             0 tick
//!             1 run            batch
//!             2 run            session u64, sequence u64, batch
//!             3 open session
//!             4 secure         change, optional name of its author (format 2)
//!             5 open session   user u64, if that isn't `default` (format 2)
//!             6 wall offset    offset_ms i64 (format 2)
//!             7 update memory  settings, as in `memory.rs` (format 2)
//!             8 configure      optional maxmemory u64, optional policy u8 (format 2)
//!             9 configure      as 8, then the election timeout in ms u32 (format 2)
//!            16 script         batch, length u32, reply … (format 3)
//!            17 shard          change, as in `request/shards.rs` (format 3)
//!            18 script         as 16, then the seed u64 (format 4)
//!            19 bundle         batch, with the same effect as 1 (format 5)
//!            20 script         as 18, then table u64, sequence u64 (format 6)
//! ```
//!
//! The proposal of a forwarded write follows its [`Origin`].
//!
//! Old entries must stay readable, with the same effect. So any change of their meaning needs a new
//! cluster format. This includes the constants in this folder that are a part of the log's format.

use bytes::{Buf, BufMut, Bytes};

use super::memory::MemorySettings;
use super::origin::Origin;
use crate::request::bytes::{CALL, decode_batch, decode_stamp, encode_batch, encode_stamp};
use crate::request::shards::Change;
use crate::request::{Batch, SecurityChange, SessionStamp, SettingsChange};
pub use crate::types::base::key::{MAX_TIME_MS, to_log_ms, to_wall_ms};
use crate::util::encoding::{Malformed, Reader, Wire};

const VERSION: u8 = 1;

// The numbers of the actions.
const TICK: u8 = 0;
const RUN: u8 = 1;
const RUN_IN_SESSION: u8 = 2;
const OPEN_SESSION: u8 = 3;
const SECURE: u8 = 4;
const OPEN_SESSION_OF_USER: u8 = 5;
const WALL_OFFSET: u8 = 6;
const UPDATE_MEMORY: u8 = 7;
const CONFIGURE: u8 = 8;
const CONFIGURE_WITH_TIMEOUT: u8 = 9;
const UPDATE_MEMORY_WITH_VOLUME: u8 = 10;
const SCRIPT: u8 = 16;
const SHARD: u8 = 17;
const SCRIPT_WITH_SEED: u8 = 18;
const BUNDLE: u8 = 19;
const SCRIPT_WITH_WRITE_ID: u8 = 20;

/// The id of the user `default`, which [`OPEN_SESSION`] implies.
const DEFAULT_USER_ID: u64 = 0;

/// The offset of the action's number in a proposal, behind the version and the stamp.
const ACTION_AT: usize = 1 + 8;

/// The maximum length of an i64 in decimal notation.
pub(in crate::fsm) const INTEGER_BYTES: u64 = 20;

/// The maximum length of a decimal number, with its sign and point.
pub(in crate::fsm) const DECIMAL_BYTES: u64 = 40;

/// The effect of a log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Only advances log time, so that expired keys are removed.
    Tick,
    /// Executes a batch.
    Run {
        /// The commands.
        batch: Batch,
        /// Identifies the write in its session, so that a retry is not executed again.
        session: Option<SessionStamp>,
    },
    /// Opens a session for the user with this id.
    OpenSession(u64),
    /// Changes users or the security between nodes.
    Secure {
        /// The change.
        change: SecurityChange,
        /// The user who made it; `None` if a node did.
        by: Option<String>,
    },
    /// Sets the offset: the wall clock minus log time, in milliseconds.
    SetWallOffset(i64),
    /// Gives the cluster its first memory settings. Later, it changes the flags and the limits of
    /// machines and volumes in them, and with each flag its value.
    UpdateMemory(MemorySettings),
    /// Changes the settings of the cluster, for CONFIG SET.
    Configure(SettingsChange),
    /// Executes what a batch with scripts has changed in the leader's speculative state.
    Scripted {
        /// The guards of that batch, and the commands that had an effect.
        batch: Batch,
        /// The encoded reply, unless a guard fails.
        reply: Bytes,
        /// The seed of the commands that choose at random. With 0, which older formats always have,
        /// their choices follow from the stamp and the data alone.
        seed: u64,
        /// The stamp under which the reply is stored, if the batch has come from another shard.
        write_id: Option<SessionStamp>,
    },
    /// Changes what the cluster stores as a shard.
    Shard(Box<Change>),
}

impl Action {
    /// Estimates the length of the action's encoding. The result is often too high.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Self::Run { batch, .. } => batch.size_bytes(),
            Self::Scripted { batch, reply, .. } => batch.size_bytes() + reply.len(),
            _ => 0,
        }
    }
}

/// The content of a log entry with a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// The log time at which the leader proposed the entry, in milliseconds since 1970. At most
    /// [`MAX_TIME_MS`].
    pub stamp_ms: u64,
    /// The effect of the entry.
    pub action: Action,
}

impl Proposal {
    /// Returns the encoding.
    pub fn encode(&self) -> Bytes {
        let mut buffer = Vec::new();
        self.encode_after(None, &mut buffer);
        buffer.into()
    }

    /// Finds the first key of an encoded batch, with its database, if the batch has neither a
    /// session nor guards and begins with a plain write or a call. The result is used to load keys in
    /// advance; see [`Expected`](crate::request::Expected).
    pub fn first_key(encoded: &[u8]) -> Option<(u8, &[u8])> {
        // The version, the stamp, a batch without a session, no guards, and the number of commands.
        let (
            &[VERSION, _, _, _, _, _, _, _, _, RUN | BUNDLE | SCRIPT, 0, 0, 0, 0, _, _, _, _],
            batch,
        ) = encoded[Origin::length_in(encoded)..].split_first_chunk()?
        else {
            return None;
        };

        match *batch {
            // Set, delete, expire or increment.
            [4..=7, db, ref key @ ..] => {
                let (name, _) = split_string(key)?;
                Some((db, name))
            }
            // The flag for RESP3 and the length of all arguments come before the name of the
            // command.
            [CALL, db, _, _, _, _, _, ref args @ ..] => {
                let (_, arguments) = split_string(args)?;
                let (name, _) = split_string(arguments)?;
                Some((db, name))
            }
            _ => None,
        }
    }

    /// Finds the change of security in an encoded proposal, without decoding any other action.
    pub fn security_change(encoded: &Bytes) -> Option<SecurityChange> {
        let start = Origin::length_in(encoded);
        let &[VERSION, _, _, _, _, _, _, _, _, SECURE, ..] = &encoded[start..] else { return None };
        Wire::decode(&mut Reader::new(encoded.slice(start + ACTION_AT + 1..))).ok()
    }

    /// Notes in an encoded batch without a session that its commands are separate writes of a
    /// pipeline. That changes no effect, and only tells a rewind that it may stop between them.
    pub(crate) fn mark_as_bundle(encoded: &mut [u8]) {
        let at = Origin::length_in(encoded) + ACTION_AT;
        if encoded[at] == RUN {
            encoded[at] = BUNDLE;
        }
    }

    /// Whether an encoded proposal has that mark.
    pub(crate) fn is_bundle(encoded: &[u8]) -> bool {
        encoded.get(Origin::length_in(encoded) + ACTION_AT) == Some(&BUNDLE)
    }

    /// Appends the encoding to a buffer, after the origin if there is one.
    pub fn encode_after(&self, origin: Option<Origin>, buffer: &mut Vec<u8>) {
        buffer.reserve(128 + self.action.size_bytes());
        if let Some(origin) = origin {
            origin.encode_to(buffer);
        }
        buffer.put_u8(VERSION);
        buffer.put_u64_le(self.stamp_ms);

        match &self.action {
            Action::Tick => buffer.put_u8(TICK),
            Action::Run { batch, session: None } => {
                buffer.put_u8(RUN);
                encode_batch(buffer, batch);
            }
            Action::Run { batch, session: Some(stamp) } => {
                buffer.put_u8(RUN_IN_SESSION);
                encode_stamp(buffer, *stamp);
                encode_batch(buffer, batch);
            }
            Action::Scripted { batch, reply, seed, write_id } => {
                // The oldest encoding that has all fields is used, because the others need later formats.
                let kind = match (seed, write_id) {
                    (0, None) => SCRIPT,
                    (_, None) => SCRIPT_WITH_SEED,
                    (_, Some(_)) => SCRIPT_WITH_WRITE_ID,
                };
                buffer.put_u8(kind);
                encode_batch(buffer, batch);
                reply.encode(buffer);
                if kind != SCRIPT {
                    buffer.put_u64_le(*seed);
                }
                if let Some(stamp) = write_id {
                    encode_stamp(buffer, *stamp);
                }
            }
            Action::Shard(change) => {
                buffer.put_u8(SHARD);
                change.encode(buffer);
            }
            Action::OpenSession(DEFAULT_USER_ID) => buffer.put_u8(OPEN_SESSION),
            Action::OpenSession(user) => (OPEN_SESSION_OF_USER, *user).encode(buffer),
            Action::SetWallOffset(offset_ms) => (WALL_OFFSET, *offset_ms).encode(buffer),
            Action::UpdateMemory(settings) if settings.volume_bytes != 0 => {
                (UPDATE_MEMORY_WITH_VOLUME, *settings, settings.volume_bytes).encode(buffer);
            }
            Action::UpdateMemory(settings) => (UPDATE_MEMORY, *settings).encode(buffer),
            Action::Configure(change) => match change.election_timeout {
                None => (CONFIGURE, change.memory).encode(buffer),
                Some(timeout) => (CONFIGURE_WITH_TIMEOUT, change.memory, timeout).encode(buffer),
            },
            Action::Secure { change, by } => {
                buffer.put_u8(SECURE);
                change.encode(buffer);
                by.encode(buffer);
            }
        }
    }

    /// Reads what [`Proposal::encode`] wrote. Values share the memory of the input.
    pub fn decode(mut bytes: Bytes) -> Result<Self, Malformed> {
        bytes.advance(Origin::length_in(&bytes));
        let mut reader = Reader::new(bytes);

        if reader.u8()? != VERSION {
            return Err(Malformed("unknown version of a proposal"));
        }
        let stamp_ms = reader.u64()?;
        if stamp_ms > MAX_TIME_MS {
            return Err(Malformed("a log time is too large"));
        }

        let action = decode_action(&mut reader)?;
        reader.finish()?;
        Ok(Self { stamp_ms, action })
    }
}

/// Splits off a byte string that begins with its length.
fn split_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

fn decode_action(reader: &mut Reader) -> Result<Action, Malformed> {
    Ok(match reader.u8()? {
        TICK => Action::Tick,
        RUN | BUNDLE => Action::Run { batch: decode_batch(reader)?, session: None },
        RUN_IN_SESSION => {
            let stamp = decode_stamp(reader)?;
            Action::Run { batch: decode_batch(reader)?, session: Some(stamp) }
        }
        OPEN_SESSION => Action::OpenSession(DEFAULT_USER_ID),
        OPEN_SESSION_OF_USER => Action::OpenSession(reader.u64()?),
        WALL_OFFSET => Action::SetWallOffset(reader.i64()?),
        UPDATE_MEMORY => Action::UpdateMemory(Wire::decode(reader)?),
        UPDATE_MEMORY_WITH_VOLUME => {
            let settings = Wire::decode(reader)?;
            Action::UpdateMemory(MemorySettings { volume_bytes: reader.u64()?, ..settings })
        }
        CONFIGURE => Action::Configure(SettingsChange {
            memory: Wire::decode(reader)?,
            election_timeout: None,
        }),
        CONFIGURE_WITH_TIMEOUT => Action::Configure(SettingsChange {
            memory: Wire::decode(reader)?,
            election_timeout: Some(Wire::decode(reader)?),
        }),
        kind @ (SCRIPT | SCRIPT_WITH_SEED | SCRIPT_WITH_WRITE_ID) => Action::Scripted {
            batch: decode_batch(reader)?,
            reply: reader.bytes()?,
            seed: if kind == SCRIPT { 0 } else { reader.u64()? },
            write_id: if kind == SCRIPT_WITH_WRITE_ID { Some(decode_stamp(reader)?) } else { None },
        },
        SHARD => Action::Shard(Box::new(Wire::decode(reader)?)),
        SECURE => Action::Secure { change: Wire::decode(reader)?, by: Wire::decode(reader)? },
        _ => return Err(Malformed("unknown action")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fsm::costs::growth::growth_bytes;
    use crate::fsm::sessions::SESSION_BYTES;
    use crate::request::{Command, Condition, DATABASES, Expiry, Guard, Key, Only, Test};

    fn every_command() -> Vec<Command> {
        let key = || Key { db: 15, name: "k".into() };
        let set =
            |expiry, condition| Command::Set { key: key(), value: "v".into(), expiry, condition };
        let expire_only = |only| Command::ExpireOnly { key: key(), expiry: Expiry::AtMs(5), only };
        let append = || Command::Append { key: key(), value: "v".into() };
        vec![
            Command::Get(key()),
            Command::Exists(key()),
            Command::Ttl(key()),
            Command::Count { db: 3 },
            set(Expiry::Never, Condition::Always),
            set(Expiry::Keep, Condition::IfAbsent),
            set(Expiry::AfterMs(1), Condition::IfPresent),
            set(Expiry::AtMs(u64::MAX), Condition::IfValue("old".into())),
            set(Expiry::Never, Condition::IfVersion(9)),
            Command::Delete(key()),
            Command::Expire { key: key(), expiry: Expiry::AfterMs(5) },
            Command::Increment { key: key(), by: -3 },
            Command::Clear { db: Some(2) },
            Command::Clear { db: None },
            Command::CountExpiring { db: 5 },
            Command::Deadline(key()),
            Command::Scan { db: 4, cursor: 1 << 40, count: 7, pattern: None },
            Command::Scan { db: 4, cursor: 0, count: u32::MAX, pattern: Some("k*".into()) },
            Command::Append { key: key(), value: "v".into() },
            Command::SetRange { key: key(), offset: 100, value: "v".into() },
            Command::IncrementFloat { key: key(), by: "-1.5".into() },
            expire_only(Only::IfNone),
            expire_only(Only::IfAny),
            expire_only(Only::IfLater),
            expire_only(Only::IfEarlier),
            expire_only(Only::IfAnyAndEarlier),
            Command::Rename { from: key(), to: Key::new("longer"), replace: true },
            Command::Rename { from: Key::new("longer"), to: key(), replace: false },
            Command::Copy { from: key(), to: Key::new("longer"), replace: false },
            Command::When { tests: vec![], then: vec![] },
            Command::When { tests: tests(), then: vec![Command::Get(key()), append(), append()] },
            Command::Chain { tests: tests(), then: vec![Command::Get(key()), append(), append()] },
            Command::Expire { key: key(), expiry: Expiry::LaterMs(-5) },
        ]
    }

    fn tests() -> Vec<Test> {
        let conditions = [
            Condition::Always,
            Condition::IfAbsent,
            Condition::IfPresent,
            Condition::IfValue("old".into()),
            Condition::UnlessValue("old".into()),
            Condition::IfDigest(1),
            Condition::UnlessDigest(1),
            Condition::IfVersion(9),
        ];
        let test = |condition| Test { key: Key::new("t"), condition };
        conditions.into_iter().map(test).collect()
    }

    fn run(batch: Batch) -> Proposal {
        Proposal { stamp_ms: 7, action: Action::Run { batch, session: None } }
    }

    #[test]
    fn a_decoded_proposal_equals_the_original() {
        let guards = vec![Guard { key: Key::new("g"), version: 4 }];
        let batch = Batch { guards, commands: every_command() };
        let session = Some(SessionStamp { session: 5, sequence: 6 });
        let actions = [
            Action::Tick,
            Action::OpenSession(0),
            Action::Run { batch: Batch::default(), session: None },
            Action::Run { batch, session },
        ];

        for action in actions {
            let proposal = Proposal { stamp_ms: MAX_TIME_MS, action };
            let bytes = proposal.encode();
            for end in 0..bytes.len() {
                assert!(Proposal::decode(bytes.slice(..end)).is_err(), "cut at {end}");
            }
            assert_eq!(Proposal::decode(bytes), Ok(proposal));
        }
    }

    /// Existing logs contain these bytes. If this test fails, old journals can't be read.
    #[test]
    fn the_encoding_does_not_change() {
        let tick = Proposal { stamp_ms: 0x0102, action: Action::Tick };
        assert_eq!(tick.encode(), &[1, 2, 1, 0, 0, 0, 0, 0, 0, 0][..]);
        let open = Proposal { stamp_ms: 0, action: Action::OpenSession(0) };
        assert_eq!(open.encode(), &[1, 0, 0, 0, 0, 0, 0, 0, 0, 3][..]);

        let command = Command::Set {
            key: Key { db: 2, name: "key".into() },
            value: "v".into(),
            expiry: Expiry::AfterMs(5),
            condition: Condition::IfVersion(6),
        };
        let batch = Batch {
            guards: vec![Guard { key: Key::new("g"), version: 4 }],
            commands: vec![command, Command::Clear { db: None }],
        };
        let session = Some(SessionStamp { session: 8, sequence: 9 });
        let proposal = Proposal { stamp_ms: 7, action: Action::Run { batch, session } };

        let expected = [
            &[1, 7, 0, 0, 0, 0, 0, 0, 0][..], // version, stamp
            &[2, 8, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0], // run, session, sequence
            &[1, 0, 0, 0, 0, 1, 0, 0, 0, b'g', 4, 0, 0, 0, 0, 0, 0, 0], // one guard
            &[2, 0, 0, 0, 4, 2, 3, 0, 0, 0, b'k', b'e', b'y'], // two commands; set, key
            &[1, 0, 0, 0, b'v'],              // value
            &[2, 5, 0, 0, 0, 0, 0, 0, 0],     // after 5 ms
            &[4, 6, 0, 0, 0, 0, 0, 0, 0],     // if version is 6
            &[9],                             // clear all
        ];
        assert_eq!(proposal.encode(), expected.concat());
    }

    /// The encoding of the commands that were added later.
    #[test]
    fn the_encoding_of_later_commands_does_not_change() {
        let key = |name: &'static str| Key { db: 2, name: name.into() };
        let expiry = Expiry::AtMs(5);
        let only = Only::IfAnyAndEarlier;
        let from = key("a");
        let to = key("b");
        let then = || vec![Command::Get(key("a")), Command::Clear { db: None }];
        let tests = || vec![Test { key: key("t"), condition: Condition::IfVersion(6) }];
        const A: &[u8] = &[2, 1, 0, 0, 0, b'a'];
        const B: &[u8] = &[2, 1, 0, 0, 0, b'b'];
        const T: &[u8] = &[2, 1, 0, 0, 0, b't'];
        const V: &[u8] = &[2, 0, 0, 0, b'v', b'w'];
        let pattern = Some("vw".into());

        let table: Vec<(Command, Vec<&[u8]>)> = vec![
            (Command::Deadline(key("a")), vec![&[10], A]),
            (
                Command::Scan { db: 3, cursor: 0x0102, count: 4, pattern: None },
                vec![&[11, 3, 2, 1, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0]],
            ),
            (
                Command::Scan { db: 3, cursor: 0, count: 4, pattern },
                vec![&[11, 3, 0, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 1], V],
            ),
            (Command::Append { key: key("a"), value: "vw".into() }, vec![&[12], A, V]),
            (
                Command::SetRange { key: key("a"), offset: 0x0102, value: "vw".into() },
                vec![&[13], A, &[2, 1, 0, 0], V],
            ),
            (Command::IncrementFloat { key: key("a"), by: "vw".into() }, vec![&[14], A, V]),
            (
                Command::ExpireOnly { key: key("a"), expiry, only },
                vec![&[15], A, &[3, 5, 0, 0, 0, 0, 0, 0, 0, 4]],
            ),
            (
                Command::Rename { from: from.clone(), to: to.clone(), replace: true },
                vec![&[16], A, B, &[1]],
            ),
            (Command::Copy { from, to, replace: false }, vec![&[17], A, B, &[0]]),
            (
                Command::When { tests: tests(), then: then() },
                vec![
                    &[18, 1, 0, 0, 0], // one test
                    T,
                    &[4, 6, 0, 0, 0, 0, 0, 0, 0], // if version is 6
                    &[2, 0, 0, 0, 0],             // two commands; get
                    A,
                    &[9], // clear all
                ],
            ),
            (
                Command::Chain { tests: tests(), then: then() },
                vec![&[20, 1, 0, 0, 0], T, &[4, 6, 0, 0, 0, 0, 0, 0, 0], &[2, 0, 0, 0, 0], A, &[9]],
            ),
            (
                Command::Expire { key: key("a"), expiry: Expiry::LaterMs(-2) },
                vec![&[6], A, &[4, 0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]],
            ),
        ];

        for (command, expected) in table {
            let bytes = run(Batch::of(command.clone())).encode();
            // The prefix has the version, the stamp, the action, no guards and one command.
            assert_eq!(bytes[1 + 8 + 1 + 4 + 4..], expected.concat(), "{command:?}");
        }

        let onlys = [Only::IfNone, Only::IfAny, Only::IfLater, Only::IfEarlier];
        for (number, only) in (0..).zip(onlys) {
            let command = Command::ExpireOnly { key: key("a"), expiry, only };
            assert_eq!(run(Batch::of(command)).encode().last(), Some(&number));
        }
    }

    #[test]
    fn the_first_key_of_a_plain_write_is_found() {
        let mut found = 0;
        for command in every_command() {
            let mut keys = Vec::new();
            command.each_key(&mut |key| keys.push((key.db, key.name.to_vec())));
            let encoded = run(Batch::of(command)).encode();
            if let Some((db, name)) = Proposal::first_key(&encoded) {
                assert_eq!((db, name.to_vec()), keys[0]);
                found += 1;
            }
            for end in 0..encoded.len() {
                assert!(Proposal::first_key(&encoded[..end]).is_none_or(|(_, name)| name == b"k"));
            }
        }
        assert_eq!(found, 9, "five SETs, DEL, INCR and two EXPIREs");
    }

    #[test]
    fn invalid_bytes_are_errors() {
        let bytes = run(Batch::of(Command::Count { db: 1 })).encode().to_vec();
        let with = |at: usize, byte: u8| {
            let mut bytes = bytes.clone();
            bytes[at] = byte;
            Proposal::decode(bytes.into())
        };

        assert!(with(0, 1).is_ok());
        assert!(with(0, 2).is_err(), "version");
        assert!(with(8, 0x80).is_err(), "stamp");
        assert!(with(9, 4).is_err(), "action");
        assert!(with(13, 0xff).is_err(), "count of guards");
        assert!(with(17, 0xff).is_err(), "count of commands");
        assert!(with(18, 20).is_err(), "command");
        assert!(with(19, DATABASES).is_err(), "database");
        let longer = [&bytes[..], &[0]].concat();
        assert!(Proposal::decode(longer.into()).is_err(), "bytes are left over");
    }

    #[test]
    fn invalid_bytes_in_later_commands_are_errors() {
        let key = || Key::new("k");
        let ends_in = |command: Command, byte: u8| {
            let mut bytes = run(Batch::of(command)).encode().to_vec();
            *bytes.last_mut().unwrap() = byte;
            Proposal::decode(bytes.into())
        };
        let scan = || Command::Scan { db: 1, cursor: 2, count: 3, pattern: None };
        let expiry = Expiry::Keep;
        let only = Only::IfNone;
        let expire_only = || Command::ExpireOnly { key: key(), expiry, only };
        let rename = || Command::Rename { from: key(), to: key(), replace: true };
        let copy = || Command::Copy { from: key(), to: key(), replace: true };

        assert!(ends_in(scan(), 0).is_ok() && ends_in(scan(), 2).is_err(), "a pattern");
        assert!(ends_in(expire_only(), 4).is_ok() && ends_in(expire_only(), 5).is_err(), "only");
        assert!(ends_in(rename(), 0).is_ok() && ends_in(rename(), 2).is_err(), "replace");
        assert!(ends_in(copy(), 0).is_ok() && ends_in(copy(), 2).is_err(), "replace");
        let clear = || Command::When { tests: vec![], then: vec![Command::Clear { db: Some(1) }] };
        assert!(ends_in(clear(), 15).is_ok() && ends_in(clear(), 16).is_err(), "database");
    }

    /// Without this limit, damaged input could cause a recursion that overflows the stack.
    #[test]
    fn a_condition_in_a_condition_is_an_error() {
        let when = |then| Command::When { tests: vec![], then };
        let chain = |then| Command::Chain { tests: vec![], then };
        let clear = || vec![Command::Clear { db: None }];
        for inner in [when(clear()), chain(clear())] {
            let bytes = run(Batch::of(inner.clone())).encode();
            assert!(Proposal::decode(bytes).is_ok());
            let then = || [clear(), vec![inner.clone()]].concat();
            for outer in [when(vec![inner.clone()]), when(then()), chain(then())] {
                let bytes = run(Batch::of(outer)).encode();
                assert_eq!(Proposal::decode(bytes), Err(Malformed("unknown command")));
            }
        }
    }

    #[test]
    fn a_decoded_value_shares_the_memory_of_its_entry() {
        let value = Bytes::from(vec![7; 100]);
        let bytes = run(Batch::of(Command::set(Key::new("k"), value))).encode();
        let decoded = Proposal::decode(bytes.clone()).unwrap();
        let Action::Run { batch, .. } = decoded.action else { panic!("a run") };
        let Command::Set { value, .. } = &batch.commands[0] else { panic!("a set") };
        assert!(bytes.as_ptr_range().contains(&value.as_ptr()));
    }

    #[test]
    fn only_commands_that_store_bytes_need_memory() {
        let growth: Vec<u64> =
            every_command().into_iter().map(|c| growth_bytes(&Batch::of(c))).collect();
        let (old, new) = growth.split_at(14);
        assert_eq!(old, [0, 0, 0, 0, 74, 74, 74, 74, 74, 0, 0, 93, 0, 0]);

        let scans_and_reads = [0, 0, 0, 0];
        let edits = [74, 174, 113];
        let expiries = [0, 0, 0, 0, 0];
        let names = [5, 0, 78];
        let conditions = [0, 74 + 74, 74 + 74];
        let later = [0];
        let expected: [&[u64]; 6] =
            [&scans_and_reads, &edits, &expiries, &names, &conditions, &later];
        assert_eq!(new, expected.concat());
        assert_eq!(Action::OpenSession(0).growth_bytes(), SESSION_BYTES);
    }
}
