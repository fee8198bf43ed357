//! What the definition of an operation consists of, and what its function can see and change.

use std::fmt;

use bytes::Bytes;

use crate::request::answer::Failure;
use crate::request::declaration::Declaration;
use crate::request::syntax::CommandError;
use crate::request::value::Value;
use crate::types::base::key::Expiry;
use crate::util::encoding::{Malformed, Reader, Wire};

/// The type of the values that an operation works on. The numbers are a part of the log's format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueType {
    /// Any bytes.
    String = 0,
}

impl ValueType {
    /// The name of the type in the documentation of Redis.
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
        }
    }
}

/// A command with an effect of its own.
pub struct Definition {
    /// Name, arity, categories, keys and summary. The category `Write` sends it through the log.
    pub declaration: Declaration,
    /// The arguments after the name, for help texts.
    pub usage: &'static str,
    /// The value type, and the number among the operations of that type.
    pub id: (ValueType, u8),
    /// Whether its time grows with the size of the stored values. They then count towards the
    /// limits on the work of a batch and of an entry.
    pub scans_values: bool,
    /// The command's [`Functions`].
    pub code: &'static dyn Code,
}

impl Definition {
    /// The two bytes that name the operation in the log and in the binary protocol.
    pub fn encoded_id(&self) -> (u8, u8) {
        let (value_type, number) = self.id;
        (value_type as u8, number)
    }
}

impl PartialEq for Definition {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for Definition {}

impl fmt::Debug for Definition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.declaration.name)
    }
}

/// The code of a command whose parsed arguments have the type `A`.
pub struct Functions<A> {
    /// Parses the arguments of a call. Argument 0 is the name, and their number fits the arity.
    pub parse: fn(&[Bytes]) -> Result<A, CommandError>,
    /// Returns the most bytes that a call adds to values. `None` if the command neither creates
    /// keys nor makes values longer. It is then allowed when memory is full.
    pub growth_bytes: Option<fn(&A) -> u32>,
    /// Computes the writes and the reply, from nothing but its parameters. After an error, no write
    /// takes effect.
    pub apply: fn(A, &mut Scope<'_>) -> Result<Value, CommandError>,
}

/// [`Functions`] on encoded arguments, so that one list can hold commands with different ones.
pub trait Code: Sync {
    /// Parses the raw arguments of a call, and encodes the result.
    fn parse(&self, args: &[Bytes]) -> Result<Bytes, CommandError>;

    /// Whether the command can need more memory.
    fn grows(&self) -> bool;

    /// Checks encoded arguments, and returns the most bytes that the call adds to values.
    fn check(&self, arguments: &Bytes) -> Result<u64, Malformed>;

    /// Executes a call. Panics if its arguments don't pass [`Code::check`].
    fn apply(&self, arguments: &Bytes, scope: &mut Scope<'_>) -> Result<Value, CommandError>;
}

impl<A: Wire> Code for Functions<A> {
    fn parse(&self, args: &[Bytes]) -> Result<Bytes, CommandError> {
        let mut buffer = Vec::new();
        (self.parse)(args)?.encode(&mut buffer);
        Ok(buffer.into())
    }

    fn grows(&self) -> bool {
        self.growth_bytes.is_some()
    }

    fn check(&self, arguments: &Bytes) -> Result<u64, Malformed> {
        let mut reader = Reader::new(arguments.clone());
        let arguments = A::decode(&mut reader)?;
        reader.finish()?;
        Ok(self.growth_bytes.map_or(0, |growth_bytes| growth_bytes(&arguments).into()))
    }

    fn apply(&self, arguments: &Bytes, scope: &mut Scope<'_>) -> Result<Value, CommandError> {
        let arguments = A::decode(&mut Reader::new(arguments.clone()));
        (self.apply)(arguments.expect("an operation has checked its arguments"), scope)
    }
}

/// The content of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stored<V> {
    /// The key's value.
    pub value: V,
    /// The time at which the key expires, or `None` if it never does.
    pub deadline_ms: Option<u64>,
}

/// The keys of one call, numbered from 0. Reads return what the keys held before the call.
#[derive(Debug)]
pub struct Scope<'a> {
    /// The cluster's time, in milliseconds since 1970.
    pub now_ms: u64,
    /// The content of each key, or `None` if it is absent.
    pub keys: Vec<Option<Stored<&'a [u8]>>>,
    /// The numbers of keys with their new contents. `None` deletes the key.
    pub writes: Vec<(usize, Option<Stored<Bytes>>)>,
}

impl<'a> Scope<'a> {
    /// The value of a key, or `None` if it is absent.
    pub fn value(&self, key: usize) -> Option<&'a [u8]> {
        Some(self.keys[key]?.value)
    }

    /// The expiry time of a key, or `None` if it is absent or never expires.
    pub fn deadline_ms(&self, key: usize) -> Option<u64> {
        self.keys[key]?.deadline_ms
    }

    /// Returns the absolute expiry time that an [`Expiry`] would give a key now.
    pub fn new_deadline_ms(&self, key: usize, expiry: Expiry) -> Result<Option<u64>, Failure> {
        let deadline_ms = match expiry {
            Expiry::Never => None,
            Expiry::Keep => self.deadline_ms(key),
            Expiry::AfterMs(ms) => Some(self.now_ms.saturating_add(ms)),
            Expiry::AtMs(ms) => Some(ms),
            Expiry::LaterMs(ms) => self.deadline_ms(key).map(|old| old.saturating_add_signed(ms)),
        };

        let is_valid = deadline_ms.is_none_or(|ms| i64::try_from(ms).is_ok());
        if is_valid { Ok(deadline_ms) } else { Err(Failure::InvalidExpiry) }
    }

    /// Stores a value. An expiry time that is not in the future deletes the key instead.
    pub fn set(&mut self, key: usize, value: impl Into<Bytes>, deadline_ms: Option<u64>) {
        let is_live = deadline_ms.is_none_or(|ms| ms > self.now_ms);
        let content = is_live.then(|| Stored { value: value.into(), deadline_ms });
        self.writes.push((key, content));
    }

    /// Deletes a key.
    pub fn delete(&mut self, key: usize) {
        self.writes.push((key, None));
    }
}
