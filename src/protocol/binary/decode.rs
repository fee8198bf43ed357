//! Decodes extended requests on a node.
//!
//! The length of a frame follows its opcode, so the frame is taken from the input as a whole. Keys
//! and values share the memory of the connection's buffer.
//!
//! The manual has the layouts of the requests on keys. The other layouts follow here, in the manual's notation.
//!
//! # Cluster requests
//!
//! ```text
//! JOIN     1f 03 | length | string name | string peer address
//! LEAVE    1f 04 | length | string name or address
//! MEMBERS  1f 05 | length
//! TRANSFER 1f 06 | length | string name
//! STATUS   1f 07 | length
//! VERSION  1f 08 | length
//! UPGRADE  1f 09 | length | u8: 1 only check, 0 upgrade
//! REPLACE  1f 0d | length | string name or address | string peer address
//! FOUND    1f 0e | length | count | string address, for each
//! PROBLEMS 1f 10 | length
//! PROMOTE  1f 11 | length | string name or address
//! REPLICAS 1f 12 | length
//! ```
//!
//! | request | what it does |
//! |---|---|
//! | JOIN | Adds a node, or changes the address of a member |
//! | LEAVE | Removes a member |
//! | MEMBERS, REPLICAS | List the members, or the read replicas |
//! | TRANSFER | Hands leadership to a member, or with an empty name to the most caught-up voter |
//! | STATUS, VERSION | Return the node's state, or its version and formats |
//! | UPGRADE | Raises the cluster format |
//! | REPLACE | Replaces a member by a waiting node |
//! | FOUND | Lets a waiting node bootstrap its cluster without up to 30 addresses of its `--join` list |
//! | PROBLEMS | Lists the problems of the members that the node knows of |
//! | PROMOTE | Makes a read replica a voter |
//!
//! UPGRADE and the requests that only read can always be sent again. The other requests, and SECURE, can be
//! sent again only after a reply that says "not applied".
//!
//! `info.rs` has the payloads of MEMBERS, REPLICAS, STATUS, VERSION and PROBLEMS. The payload of UPGRADE is the
//! old and the new format, a `u8` each, which are equal if there was nothing to do. The other replies are empty.
//!
//! # Backups
//!
//! ```text
//! BACKUP   1f 0f | length | step u8: 0 begin, 1 read, 2 finish | u64 offset, present only for read
//! payload of read: u64 size of the backup | length | chunk
//! ```
//!
//! Take all steps on one connection, each after the reply to the one before. After *begin*, the backup
//! holds every write that was acknowledged earlier. *Read* returns up to 1 MiB; while the node still
//! takes its snapshot or its disk is busy, the size is 0, so ask again a little later. *Finish* tells
//! the node that the backup is stored, for its metrics. A backup ends with its connection, or after ten
//! minutes without progress; a read at its size returns an empty chunk and keeps it. A node serves at
//! most four at once.
//!
//! After the first chunk, up to 16 reads may be in flight. All chunks but the last have the size of the
//! first. A node before 0.6 refuses such a read as invalid; then ask for one chunk at a time.
//!
//! # Security requests
//!
//! ```text
//! SECURITY 1f 0b | length
//! payload  login u8: 0 open, 1 optional, 2 required
//!          | u64 connected clients whose last request was served without a valid password
//!          | u64 such requests since the node's start | u64 refused logins since then
//!          | u8: 1 if nodes must use TLS with each other
//!          | u8: 1 if the node has a certificate, and then i64 days until it or its CA expires
//!          | …
//!
//! SECURE   1f 0c | length | change
//! payload  i64 number of deleted users
//! ```
//!
//! SECURITY returns the security settings. SECURE changes them or the users, and its fields have at most 16 KiB.
//! The counts are those of the node that replies, and include the client that asks. A *hash* is the 32
//! bytes of a password's SHA-256. The Rust client sends these requests with `security` and `secure`.
//!
//! | change | meaning |
//! |---|---|
//! | `00`, string name, count, rules | create or change a user, with all rules or none |
//! | `01`, count, string names | delete users |
//! | `02`, hash | give a cluster without authentication an optional password |
//! | `03` | require that password |
//! | `04` | generate a new node key |
//! | `05`, `u8` | 1 requires TLS between nodes, 0 makes it optional |
//!
//! | rule | in ACL SETUSER |
//! |---|---|
//! | `00 01`, `00 00` | `on`, `off` |
//! | `01`, `02`, `03` | `reset`, `nopass`, `resetpass` |
//! | `04` or `05`, hash | `#hash` or `!hash` |
//! | `06`, `u8` read, `u8` write, value | `~pattern`, `%R~pattern`, `%W~pattern` |
//! | `08`, value | `&pattern` |
//! | `07`, `09` | `resetkeys`, `resetchannels` |
//! | `0a 01` or `0a 00`, target | `+` or `-`. The target is `00` for `@all`, `01` and a string for a category, or `02` and a string for a command |
//!
//! # Operations
//!
//! OPERATION is an older way to send INCREX, in which a value type and a number name the command. This is
//! `INCREX k LBOUND 0 UBOUND 9`:
//!
//! ```text
//! OPERATION 0f | 45 00 00 00 | 00          | 00   | 00     | 01 00 00 00 | 00 01 00 00 00 6b
//!           op | length      | consistency | type | number | key count   | key k
//!         | 34 00 00 00         | 00   | 01 00 … | 00 00 … | 09 00 … | 00       | 01     | 00
//!           length of arguments | kind | amount  | lower   | upper   | SATURATE | expiry | ENX
//! reply     01     | 17 00 00 00 | 06 02 00 00 00 | 01 01 00 … | 01 01 00 …
//!           status | length      | list of two    | integer 1  | integer 1
//! ```
//!
//! | type, number | command | keys | arguments |
//! |---|---|---|---|
//! | 0, 0 | INCREX | 1 | Kind `u8`: 0 for integers within 64 bits, 1 for decimal numbers within ±10^20, in units of 10^-17. Amount, lower and upper bound: signed numbers of 16 bytes. SATURATE, 0 or 1. Expiry. ENX, 0 or 1. |
//!
//! - An unknown type or number, or keys or arguments that don't suit the command, get status 2 for the
//!   whole request. The connection stays open.
//! - An operation can be a command of a BATCH. It can be STAMPED, and keeps its consistency field.
//!   Its reply is a result, as for CALL.
//! - Only the Rust client sends operations: `Client::run_operation`.

use bytes::{Buf, Bytes, BytesMut};

use super::{
    ALL_DATABASES, FrameResult, MAX_ARGS, MAX_CHANGE_BYTES, MAX_LEFT_OUT, ReplyFormat,
    has_consistency, op,
};
use crate::protocol::calls::{Effect, Standalone, declaration_of};
use crate::protocol::{Decoded, Limits, Misfit, ProtocolError};
use crate::request::security::{MAX_PASSWORD_BYTES, Password};
use crate::request::{
    Batch, Call, Command, Condition, Consistency, DATABASES, ErrorKind, Expiry, Guard, Key,
    Operation, Reply, Request, SessionStamp,
};
use crate::util::encoding::{Malformed, Reader, Wire};

/// The smallest encodings of a command (CLEAR), a guard, a key, and a pair of MSET. No count can be
/// larger than what the rest of the frame has room for.
const MIN_COMMAND_BYTES: usize = 2;
const MIN_GUARD_BYTES: usize = 1 + 4 + 8;
const MIN_KEY_BYTES: usize = 1 + 4;
const MIN_PAIR_BYTES: usize = MIN_KEY_BYTES + 4;

/// The error for a stamp on a request that changes nothing.
pub(super) const STAMPED_READ: Malformed = Malformed("only a write can be stamped");

/// Takes a request with an opcode of 0x0F to 0x1E off the front of `input`. Any other opcode is an
/// error, and so is 0x16.
pub(super) fn decode(opcode: u8, input: &mut BytesMut, limits: &Limits) -> FrameResult {
    if !matches!(opcode, op::OPERATION..=op::EXPIRE | op::PERSIST..=op::BATCH) {
        return Err(ProtocolError::UnknownOpcode(opcode));
    }
    let Some(body) = take_frame(input, 1, limits)? else { return Ok(None) };

    let mut fields = Fields { reader: Reader::new(body), limits, arg_count: 0, command_count: 0 };
    let decoded = match opcode {
        op::PING => (Request::Ping, ReplyFormat::One),
        _ => fields.run(opcode, None)?,
    };
    fields.reader.finish()?;
    Ok(Some(decoded))
}

/// The length of a GET request without the name of its key.
pub(super) const GET_HEADER_BYTES: usize = 11;

/// The keys of the GET requests at the front of `input`, each with its database.
pub(super) fn keys_of_gets(input: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    let mut rest = input;
    std::iter::from_fn(move || {
        // The first five `_` are the length of the frame and the consistency.
        let (header, behind) = rest.split_first_chunk::<GET_HEADER_BYTES>()?;
        let &[op::GET, _, _, _, _, _, db, a, b, c, d] = header else { return None };
        let name_length = u32::from_le_bytes([a, b, c, d]) as usize;
        let (name, next_request) = behind.split_at_checked(name_length)?;
        rest = next_request;
        Some((db, name))
    })
}

/// Takes a request with the opcode 0x1F off the front of `input`.
pub(super) fn decode_extended(input: &mut BytesMut, limits: &Limits) -> FrameResult {
    let Some(&opcode) = input.get(1) else { return Ok(None) };
    if !matches!(opcode, op::SESSION..=op::REPLICAS) {
        return Err(ProtocolError::UnknownOpcode(opcode));
    }
    let opcode_bytes = 2;
    let Some(body) = take_frame(input, opcode_bytes, limits)? else { return Ok(None) };

    let mut fields = Fields { reader: Reader::new(body), limits, arg_count: 0, command_count: 0 };
    let one = |request| (request, ReplyFormat::One);
    let decoded = match opcode {
        op::SESSION => one(Request::OpenSession),
        op::STAMPED => fields.stamped()?,
        op::JOIN => one(Request::Join { name: fields.name()?, peer_address: fields.name()? }),
        op::LEAVE => one(Request::Leave { name: fields.name()? }),
        op::MEMBERS => one(Request::Members),
        op::TRANSFER => {
            one(Request::Transfer { to: Some(fields.name()?).filter(|name| !name.is_empty()) })
        }
        op::PROBLEMS => one(Request::Problems),
        op::PROMOTE => one(Request::Promote { name: fields.name()? }),
        op::REPLICAS => one(Request::ReadReplicas),
        op::VERSION => one(Request::Version),
        op::UPGRADE => one(Request::Upgrade { check: fields.reader.bool()? }),
        op::AUTH => one(Request::Login {
            user: fields.name()?,
            password: Password(fields.bytes("password", MAX_PASSWORD_BYTES)?),
        }),
        op::SECURITY => one(Request::Security),
        op::SECURE => {
            Limits::check("change", fields.reader.remaining(), MAX_CHANGE_BYTES)?;
            one(Request::Secure(Wire::decode(&mut fields.reader)?))
        }
        op::REPLACE => one(Request::Replace { old: fields.name()?, peer_address: fields.name()? }),
        op::FOUND => {
            let count = fields.reader.u32()? as usize;
            Limits::check("list of addresses", count, MAX_LEFT_OUT)?;
            let without = (0..count).map(|_| fields.name()).collect::<Result<_, _>>()?;
            one(Request::Found { without })
        }
        op::BACKUP => one(Request::Backup(Wire::decode(&mut fields.reader)?)),
        // Of the range that was checked above, `op::STATUS` remains.
        _ => one(Request::Status),
    };

    fields.reader.finish()?;
    Ok(Some(decoded))
}

/// Whether `input` begins with a CALL, stamped or not.
pub(super) fn is_call(input: &[u8]) -> bool {
    const STAMPED_HEAD_BYTES: usize = 2 + 4 + 8 + 8;
    let at = if input.starts_with(&[op::EXTENDED, op::STAMPED]) { STAMPED_HEAD_BYTES } else { 0 };
    matches!(input.get(at..), Some([op::EXTENDED, op::CALL, ..]))
}

/// Takes the CALL that [`is_call`] has found off the front of `input`.
pub(super) fn decode_call(
    input: &mut BytesMut,
    limits: &Limits,
) -> Result<Option<Standalone>, ProtocolError> {
    let is_stamped = input[1] == op::STAMPED;
    let Some(body) = take_frame(input, 2, limits)? else { return Ok(None) };
    let mut fields = Fields { reader: Reader::new(body), limits, arg_count: 0, command_count: 0 };

    let mut session = None;
    if is_stamped {
        session = Some(fields.stamp()?);
        let _opcode = fields.reader.take(2)?;
    }

    let consistency = fields.consistency()?;
    let allowed = match fields.reader.u8()? {
        0 => Effect::Read,
        1 => Effect::Write,
        2 => Effect::Other,
        _ => return Err(Malformed("invalid effect").into()),
    };
    let db = fields.reader.u8()?;
    let args = fields.args()?;
    fields.reader.finish()?;
    Ok(Some(Standalone { db, consistency, allowed, session, args }))
}

/// Takes a frame off the front of `input`. `head` is the size of its opcode, which the length
/// follows.
fn take_frame(
    input: &mut BytesMut,
    head: usize,
    limits: &Limits,
) -> Result<Option<Bytes>, ProtocolError> {
    let Some(length) = input[head..].first_chunk() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    Limits::check("request", length, limits.request_bytes)?;
    if input.len() - head - 4 < length {
        return Ok(None);
    }

    input.advance(head + 4);
    Ok(Some(input.split_to(length).freeze()))
}

/// Returns the request, or an error reply if it names a database that doesn't exist.
pub(super) fn check_databases(request: Request) -> Decoded {
    let exists = |db: u8| db < DATABASES;
    let mut all_exist = true;
    if let Request::Run { batch, .. } = &request {
        all_exist = batch.guards.iter().all(|guard| exists(guard.key.db));
        for command in &batch.commands {
            all_exist &= command.database().is_none_or(exists);
            command.each_key(&mut |key| all_exist &= exists(key.db));
        }
    }

    if all_exist {
        return Decoded::Request(request);
    }
    Decoded::Reply(Reply::Error(ErrorKind::Invalid, "no such database".to_owned()))
}

/// The error for a Redis command that a batch can't run.
fn misfit(db: u8, args: &[Bytes], position: u32) -> ProtocolError {
    let Some(command) = declaration_of(args) else {
        return ProtocolError::NotInBatch { position, name: "?", reason: Misfit::Unknown };
    };
    let has_valid_arguments = command.fits(args.len()) && db < DATABASES;
    let reason = if has_valid_arguments { Misfit::Kind } else { Misfit::Arguments };
    ProtocolError::NotInBatch { position, name: command.name, reason }
}

/// Reads the fields of a frame and checks the limit of each.
struct Fields<'a> {
    reader: Reader,
    limits: &'a Limits,
    /// The number of arguments that were read.
    arg_count: usize,
    /// The number of commands of a batch that were begun.
    command_count: u32,
}

impl Fields<'_> {
    /// Reads a length and that many bytes. `what` names the field in errors.
    fn bytes(&mut self, what: &'static str, limit: usize) -> Result<Bytes, ProtocolError> {
        let length = self.reader.u32()? as usize;
        Limits::check(what, length, limit)?;
        Ok(self.reader.take(length)?)
    }

    fn key(&mut self) -> Result<Key, ProtocolError> {
        let db = self.reader.u8()?;
        Ok(Key { db, name: self.bytes("key", self.limits.key_bytes)? })
    }

    fn value(&mut self) -> Result<Bytes, ProtocolError> {
        self.bytes("value", self.limits.value_bytes)
    }

    fn name(&mut self) -> Result<String, ProtocolError> {
        Ok(super::text(self.bytes("name", self.limits.name_bytes)?)?)
    }

    /// Reads a count and that many items, which take at least `min_bytes` each.
    fn list<T>(
        &mut self,
        min_bytes: usize,
        mut read: impl FnMut(&mut Self) -> Result<T, ProtocolError>,
    ) -> Result<Vec<T>, ProtocolError> {
        let declared = self.reader.clone().u32()? as usize;
        Limits::check("count", declared, self.limits.batch_commands)?;
        let count = self.reader.count(min_bytes)?;
        (0..count).map(|_| read(self)).collect()
    }

    fn args(&mut self) -> Result<Vec<Bytes>, ProtocolError> {
        let count = self.reader.count(4)?;
        self.arg_count += count;
        Limits::check("count", self.arg_count, MAX_ARGS)?;
        (0..count).map(|_| self.value()).collect()
    }

    fn stamp(&mut self) -> Result<SessionStamp, ProtocolError> {
        Ok(SessionStamp { session: self.reader.u64()?, sequence: self.reader.u64()? })
    }

    fn consistency(&mut self) -> Result<Consistency, ProtocolError> {
        let stale = self.reader.bool()?;
        Ok(if stale { Consistency::Stale } else { Consistency::Linearizable })
    }

    fn expiry(&mut self) -> Result<Expiry, ProtocolError> {
        match self.reader.u8()? {
            0 => Ok(Expiry::Never),
            1 => Ok(Expiry::Keep),
            2 => Ok(Expiry::AfterMs(self.reader.u64()?)),
            3 => Ok(Expiry::AtMs(self.reader.u64()?)),
            _ => Err(Malformed("unknown kind of expiry").into()),
        }
    }

    fn condition(&mut self) -> Result<Condition, ProtocolError> {
        match self.reader.u8()? {
            0 => Ok(Condition::Always),
            1 => Ok(Condition::IfAbsent),
            2 => Ok(Condition::IfPresent),
            3 => Ok(Condition::IfValue(self.value()?)),
            4 => Ok(Condition::IfVersion(self.reader.u64()?)),
            _ => Err(Malformed("unknown kind of condition").into()),
        }
    }

    fn guard(&mut self) -> Result<Guard, ProtocolError> {
        Ok(Guard { key: self.key()?, version: self.reader.u64()? })
    }

    /// Reads the fields of a command that follow its consistency.
    fn command(&mut self, opcode: u8) -> Result<Command, ProtocolError> {
        Ok(match opcode {
            op::GET => Command::Get(self.key()?),
            op::EXISTS => Command::Exists(self.key()?),
            op::TTL => Command::Ttl(self.key()?),
            op::COUNT => Command::Count { db: self.reader.u8()? },
            op::SET => Command::Set {
                key: self.key()?,
                value: self.value()?,
                expiry: self.expiry()?,
                condition: self.condition()?,
            },
            op::DEL => Command::Delete(self.key()?),
            op::EXPIRE => Command::Expire { key: self.key()?, expiry: self.expiry()? },
            op::PERSIST => Command::Expire { key: self.key()?, expiry: Expiry::Never },
            op::INCRBY => Command::Increment { key: self.key()?, by: self.reader.i64()? },
            op::OPERATION => {
                let value_type = self.reader.u8()?;
                let number_in_type = self.reader.u8()?;
                let id = (value_type, number_in_type);
                let keys = self.list(MIN_KEY_BYTES, Self::key)?;
                Command::Operation(Operation::from_parts(id, keys, self.value()?)?)
            }
            // The only command with a two-byte opcode is a call: a Redis command with its arguments.
            op::EXTENDED => {
                let second_byte = self.reader.u8();
                if second_byte != Ok(op::CALL) {
                    return Err(ProtocolError::UnknownOpcode(opcode));
                }
                let db = self.reader.u8()?;
                let args = self.args()?;
                // No client may name the hidden keys of a command such as PUBLISH.
                let call = Call::parse(db, &args).ok();
                let call = call.filter(|call| call.definition().hidden.is_empty());
                Command::Call(call.ok_or_else(|| misfit(db, &args, self.command_count))?)
            }
            op::CLEAR => {
                let db = self.reader.u8()?;
                Command::Clear { db: Some(db).filter(|&db| db != ALL_DATABASES) }
            }
            _ => return Err(ProtocolError::UnknownOpcode(opcode)),
        })
    }

    /// Reads a key and a value of MSET.
    fn pair(&mut self) -> Result<Command, ProtocolError> {
        Ok(Command::set(self.key()?, self.value()?))
    }

    /// Reads the commands of a BATCH, each with its opcode.
    fn batch_commands(&mut self) -> Result<Vec<Command>, ProtocolError> {
        let mut parts = 0;
        self.list(MIN_COMMAND_BYTES, |fields| {
            fields.command_count += 1;
            let opcode = fields.reader.u8()?;
            let command = fields.command(opcode)?;

            // Each call has a list of keys, and the limit is on all of them together.
            parts += command.parts();
            Limits::check("count", parts, fields.limits.batch_commands)?;
            Ok(command)
        })
    }

    /// Reads the fields of a request that runs commands.
    fn run(
        &mut self,
        opcode: u8,
        session: Option<SessionStamp>,
    ) -> Result<(Request, ReplyFormat), ProtocolError> {
        let consistency =
            if has_consistency(opcode) { self.consistency()? } else { Consistency::Linearizable };

        let mut guards = Vec::new();
        let commands = match opcode {
            op::MGET => self.list(MIN_KEY_BYTES, |fields| Ok(Command::Get(fields.key()?)))?,
            op::MSET => self.list(MIN_PAIR_BYTES, Self::pair)?,
            op::BATCH => {
                guards = self.list(MIN_GUARD_BYTES, Self::guard)?;
                self.batch_commands()?
            }
            _ => vec![self.command(opcode)?],
        };
        let batch = Batch { guards, commands };
        if session.is_some() && !batch.is_write() {
            return Err(STAMPED_READ.into());
        }

        let is_list = matches!(opcode, op::MGET | op::MSET | op::BATCH);
        let format = if is_list { ReplyFormat::List } else { ReplyFormat::One };
        Ok((Request::Run { batch, consistency, session }, format))
    }

    fn stamped(&mut self) -> Result<(Request, ReplyFormat), ProtocolError> {
        let stamp = self.stamp()?;
        let opcode = self.reader.u8()?;
        self.run(opcode, Some(stamp))
    }
}
