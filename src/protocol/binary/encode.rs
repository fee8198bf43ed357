//! Encodes requests on a client, each with the shortest opcode that can express it.
//!
//! [`encode_request`] checks the same limits as a node, because a node closes the connection after a
//! request that exceeds one. [`encode_classic`] leaves that to its caller.

use bytes::{BufMut, BytesMut};

use super::{
    ALL_DATABASES, MAX_ARGS, MAX_CHANGE_BYTES, MAX_LEFT_OUT, has_consistency, op,
    reply::{Awaited, Form},
};
use crate::protocol::calls::Standalone;
use crate::protocol::{Limits, ProtocolError};
use crate::request::security::MAX_PASSWORD_BYTES;
use crate::request::{Batch, Command, Condition, Consistency, Expiry, Key, Request, operation};
use crate::util::encoding::{Wire, put_bytes};

/// Appends a request in the extended form. Returns what is needed to decode its reply. After an
/// error, nothing has been appended.
pub fn encode_request(
    request: &Request,
    limits: &Limits,
    output: &mut BytesMut,
) -> Result<Awaited, ProtocolError> {
    let start = output.len();
    let encoded = FrameWriter { output, limits, arg_count: 0 }.request(request);
    if encoded.is_err() {
        output.truncate(start);
    }
    encoded.map(|()| Awaited::of(request))
}

/// Like [`encode_request`], for a CALL.
pub(crate) fn encode_call(
    call: &Standalone,
    limits: &Limits,
    output: &mut BytesMut,
) -> Result<Awaited, ProtocolError> {
    let start = output.len();
    let encoded = FrameWriter { output, limits, arg_count: 0 }.call(call);
    if encoded.is_err() {
        output.truncate(start);
    }
    encoded.map(|()| Awaited::One(Form::Value))
}

/// The shortest opcode that can express a batch.
pub(super) fn opcode_of_batch(batch: &Batch) -> Result<u8, ProtocolError> {
    let is_get = |command: &Command| matches!(command, Command::Get(_));
    Ok(match &batch.commands[..] {
        _ if !batch.guards.is_empty() => op::BATCH,
        [] | [Command::Call(_)] => op::BATCH,
        [command] => opcode_of(command)?,
        commands if commands.iter().all(is_get) => op::MGET,
        commands if commands.iter().all(is_plain_set) => op::MSET,
        _ => op::BATCH,
    })
}

fn is_plain_set(command: &Command) -> bool {
    matches!(command, Command::Set { expiry: Expiry::Never, condition: Condition::Always, .. })
}

fn opcode_of(command: &Command) -> Result<u8, ProtocolError> {
    Ok(match command {
        Command::Get(_) => op::GET,
        Command::Exists(_) => op::EXISTS,
        Command::Ttl(_) => op::TTL,
        Command::Count { .. } => op::COUNT,
        Command::Set { .. } => op::SET,
        Command::Delete(_) => op::DEL,
        Command::Expire { expiry: Expiry::Never, .. } => op::PERSIST,
        Command::Expire { .. } => op::EXPIRE,
        Command::Increment { .. } => op::INCRBY,
        Command::Clear { .. } => op::CLEAR,
        Command::Operation(_) => op::OPERATION,
        Command::Call(_) => op::EXTENDED,
        _ => return Err(ProtocolError::Unspoken),
    })
}

/// Writes a frame and checks the limit of each field.
struct FrameWriter<'a> {
    output: &'a mut BytesMut,
    limits: &'a Limits,
    /// The number of arguments that were written.
    arg_count: usize,
}

impl FrameWriter<'_> {
    fn request(&mut self, request: &Request) -> Result<(), ProtocolError> {
        match request {
            Request::Ping => self.frame(&[op::PING], |_| Ok(())),
            Request::Run { batch, consistency, session } => {
                let opcode = opcode_of_batch(batch)?;
                // Only a write carries its session and sequence number, which make a retry take effect once.
                let Some(stamp) = session.filter(|_| batch.is_write()) else {
                    return self.frame(&[opcode], |frame| frame.run(opcode, batch, *consistency));
                };
                self.frame(&[op::EXTENDED, op::STAMPED], |frame| {
                    frame.output.put_u64_le(stamp.session);
                    frame.output.put_u64_le(stamp.sequence);
                    frame.output.put_u8(opcode);
                    frame.run(opcode, batch, *consistency)
                })
            }
            Request::OpenSession => self.frame(&[op::EXTENDED, op::SESSION], |_| Ok(())),
            Request::Join { name, peer_address } => {
                self.frame(&[op::EXTENDED, op::JOIN], |frame| {
                    frame.name(name)?;
                    frame.name(peer_address)
                })
            }
            Request::Leave { name } => {
                self.frame(&[op::EXTENDED, op::LEAVE], |frame| frame.name(name))
            }
            Request::Members => self.frame(&[op::EXTENDED, op::MEMBERS], |_| Ok(())),
            Request::Transfer { to } => self.frame(&[op::EXTENDED, op::TRANSFER], |frame| {
                frame.name(to.as_deref().unwrap_or_default())
            }),
            Request::Status => self.frame(&[op::EXTENDED, op::STATUS], |_| Ok(())),
            Request::Problems => self.frame(&[op::EXTENDED, op::PROBLEMS], |_| Ok(())),
            Request::Promote { name } => {
                self.frame(&[op::EXTENDED, op::PROMOTE], |frame| frame.name(name))
            }
            Request::ReadReplicas => self.frame(&[op::EXTENDED, op::REPLICAS], |_| Ok(())),
            Request::Version => self.frame(&[op::EXTENDED, op::VERSION], |_| Ok(())),
            Request::Upgrade { check } => self.frame(&[op::EXTENDED, op::UPGRADE], |frame| {
                frame.output.put_u8((*check).into());
                Ok(())
            }),
            Request::Login { user, password } => self.frame(&[op::EXTENDED, op::AUTH], |frame| {
                frame.name(user)?;
                frame.bytes("password", &password.0, MAX_PASSWORD_BYTES)
            }),
            Request::Security => self.frame(&[op::EXTENDED, op::SECURITY], |_| Ok(())),
            Request::Secure(change) => self.frame(&[op::EXTENDED, op::SECURE], |frame| {
                let fields = change.encoded();
                frame.output.put_slice(&fields);
                Limits::check("change", fields.len(), MAX_CHANGE_BYTES)
            }),
            Request::Replace { old, peer_address } => {
                self.frame(&[op::EXTENDED, op::REPLACE], |frame| {
                    frame.name(old)?;
                    frame.name(peer_address)
                })
            }
            Request::Found { without } => self.frame(&[op::EXTENDED, op::FOUND], |frame| {
                Limits::check("list of addresses", without.len(), MAX_LEFT_OUT)?;
                frame.output.put_u32_le(without.len() as u32);
                for address in without {
                    frame.name(address)?;
                }
                Ok(())
            }),
            Request::Backup(step) => self.frame(&[op::EXTENDED, op::BACKUP], |frame| {
                frame.output.put_slice(&step.encoded());
                Ok(())
            }),
            Request::AwaitDurable { .. }
            | Request::Usage(_)
            | Request::Rebuild { .. }
            | Request::Configure(_)
            | Request::Shards(_) => Err(ProtocolError::Unspoken),
        }
    }

    fn call(&mut self, call: &Standalone) -> Result<(), ProtocolError> {
        let opcode = if call.session.is_some() { op::STAMPED } else { op::CALL };
        self.frame(&[op::EXTENDED, opcode], |frame| {
            if let Some(stamp) = call.session {
                frame.output.put_u64_le(stamp.session);
                frame.output.put_u64_le(stamp.sequence);
                frame.output.put_slice(&[op::EXTENDED, op::CALL]);
            }

            let is_stale = call.consistency == Consistency::Stale;
            frame.output.put_slice(&[is_stale.into(), call.allowed as u8, call.db]);
            frame.args(call.args.iter().map(|arg| &arg[..]))
        })
    }

    /// Writes an opcode, the length of the fields, and the fields.
    fn frame(
        &mut self,
        opcode: &[u8],
        fields: impl FnOnce(&mut Self) -> Result<(), ProtocolError>,
    ) -> Result<(), ProtocolError> {
        self.output.put_slice(opcode);
        let length_at = self.output.len();
        self.output.put_u32_le(0);
        fields(self)?;

        let length = self.output.len() - length_at - 4;
        Limits::check("request", length, self.limits.request_bytes.min(i32::MAX as usize))?;
        self.output[length_at..length_at + 4].copy_from_slice(&(length as u32).to_le_bytes());
        Ok(())
    }

    /// Appends the fields of a [`Request::Run`], in the layout of its opcode.
    fn run(
        &mut self,
        opcode: u8,
        batch: &Batch,
        consistency: Consistency,
    ) -> Result<(), ProtocolError> {
        if has_consistency(opcode) {
            self.output.put_u8(u8::from(consistency == Consistency::Stale));
        }

        if opcode == op::BATCH {
            self.count(batch.guards.len())?;
            for guard in &batch.guards {
                self.key(&guard.key)?;
                self.output.put_u64_le(guard.version);
            }
        }

        if matches!(opcode, op::MGET | op::MSET | op::BATCH) {
            self.count(batch.commands.len())?;
        }
        for command in &batch.commands {
            match (opcode, command) {
                (op::MSET, Command::Set { key, value, .. }) => {
                    self.key(key)?;
                    self.value(value)?;
                }
                (op::BATCH, command) => {
                    self.output.put_u8(opcode_of(command)?);
                    self.command(command)?;
                }
                (_, command) => self.command(command)?,
            }
        }
        Ok(())
    }

    /// Appends the fields of a command. The caller has written the opcode, which is PERSIST for an
    /// `Expire` with `Expiry::Never`. The error `Unspoken` means that this protocol can't express it.
    fn command(&mut self, command: &Command) -> Result<(), ProtocolError> {
        match command {
            Command::Get(key)
            | Command::Exists(key)
            | Command::Ttl(key)
            | Command::Delete(key)
            | Command::Expire { key, expiry: Expiry::Never } => self.key(key)?,
            Command::Count { db } => self.output.put_u8(*db),
            Command::Set { key, value, expiry, condition } => {
                self.key(key)?;
                self.value(value)?;
                self.expiry(*expiry)?;
                self.condition(condition)?;
            }
            Command::Expire { key, expiry } => {
                self.key(key)?;
                self.expiry(*expiry)?;
            }
            Command::Increment { key, by } => {
                self.key(key)?;
                self.output.put_i64_le(*by);
            }
            // This number of a database would be read as all of them.
            Command::Clear { db: Some(ALL_DATABASES) } => return Err(ProtocolError::Unspoken),
            Command::Clear { db } => self.output.put_u8(db.unwrap_or(ALL_DATABASES)),
            Command::Call(call) => {
                // `op::CALL` is the second byte of the opcode, after the caller's `op::EXTENDED`.
                self.output.put_slice(&[op::CALL, call.db()]);
                self.args(call.args().from(0))?;
            }
            Command::Operation(operation) => {
                let (value_type, number) = operation::ID;
                self.output.put_slice(&[value_type, number]);
                self.count(1)?;
                self.key(&operation.key)?;
                self.value(&operation.encoded_options())?;
            }
            _ => return Err(ProtocolError::Unspoken),
        }
        Ok(())
    }

    fn bytes(
        &mut self,
        what: &'static str,
        bytes: &[u8],
        limit: usize,
    ) -> Result<(), ProtocolError> {
        Limits::check(what, bytes.len(), limit)?;
        put_bytes(self.output, bytes);
        Ok(())
    }

    fn key(&mut self, key: &Key) -> Result<(), ProtocolError> {
        self.output.put_u8(key.db);
        self.bytes("key", &key.name, self.limits.key_bytes)
    }

    fn value(&mut self, value: &[u8]) -> Result<(), ProtocolError> {
        self.bytes("value", value, self.limits.value_bytes)
    }

    fn name(&mut self, name: &str) -> Result<(), ProtocolError> {
        self.bytes("name", name.as_bytes(), self.limits.name_bytes)
    }

    fn count(&mut self, count: usize) -> Result<(), ProtocolError> {
        Limits::check("count", count, self.limits.batch_commands)?;
        self.output.put_u32_le(count as u32);
        Ok(())
    }

    fn args<'a>(
        &mut self,
        args: impl ExactSizeIterator<Item = &'a [u8]>,
    ) -> Result<(), ProtocolError> {
        self.arg_count += args.len();
        Limits::check("count", self.arg_count, MAX_ARGS)?;

        self.output.put_u32_le(args.len() as u32);
        for arg in args {
            self.value(arg)?;
        }
        Ok(())
    }

    fn expiry(&mut self, expiry: Expiry) -> Result<(), ProtocolError> {
        match expiry {
            Expiry::Never => self.output.put_u8(0),
            Expiry::Keep => self.output.put_u8(1),
            Expiry::AfterMs(ms) => {
                self.output.put_u8(2);
                self.output.put_u64_le(ms);
            }
            Expiry::AtMs(ms) => {
                self.output.put_u8(3);
                self.output.put_u64_le(ms);
            }
            Expiry::LaterMs(_) => return Err(ProtocolError::Unspoken),
        }
        Ok(())
    }

    fn condition(&mut self, condition: &Condition) -> Result<(), ProtocolError> {
        match condition {
            Condition::Always => self.output.put_u8(0),
            Condition::IfAbsent => self.output.put_u8(1),
            Condition::IfPresent => self.output.put_u8(2),
            Condition::IfValue(value) => {
                self.output.put_u8(3);
                self.value(value)?;
            }
            Condition::IfVersion(version) => {
                self.output.put_u8(4);
                self.output.put_u64_le(*version);
            }
            Condition::UnlessValue(_) | Condition::IfDigest(_) | Condition::UnlessDigest(_) => {
                return Err(ProtocolError::Unspoken);
            }
        }
        Ok(())
    }
}

/// Appends a request in the classic form. It can express JOIN, and in database 0 a linearizable GET
/// and a SET whose only option is a TTL in whole seconds. For any other request, it appends nothing
/// and returns `None`.
pub fn encode_classic(request: &Request, output: &mut BytesMut) -> Option<Awaited> {
    if let Request::Join { name, peer_address } = request {
        output.put_u8(op::CLASSIC_JOIN);
        put_bytes(output, name.as_bytes());
        put_bytes(output, peer_address.as_bytes());
        return Some(Awaited::ClassicJoin);
    }

    let Request::Run { batch, consistency: Consistency::Linearizable, session: None } = request
    else {
        return None;
    };
    if !batch.guards.is_empty() {
        return None;
    }

    match &batch.commands[..] {
        [Command::Get(Key { db: 0, name })] => {
            output.put_u8(op::CLASSIC_GET);
            put_bytes(output, name);
            Some(Awaited::ClassicGet)
        }
        [
            Command::Set { key: Key { db: 0, name }, value, expiry, condition: Condition::Always },
        ] => {
            let ttl_s = whole_seconds(*expiry)?;
            output.put_u8(op::CLASSIC_SET);
            put_bytes(output, name);
            put_bytes(output, value);
            output.put_i32_le(ttl_s);
            Some(Awaited::ClassicSet)
        }
        _ => None,
    }
}

fn whole_seconds(expiry: Expiry) -> Option<i32> {
    match expiry {
        Expiry::Never => Some(0),
        Expiry::AfterMs(ms) if ms > 0 && ms % 1000 == 0 => i32::try_from(ms / 1000).ok(),
        _ => None,
    }
}
