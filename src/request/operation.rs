//! Operations: commands that are declared once, and that every protocol then offers.
//!
//! A [`Definition`] has all there is to know about such a command. Its parser runs where the
//! command arrives, and makes an [`Operation`]: the command's number, its keys and its parsed
//! arguments. The log holds that record, and every node calls the same pure function when it
//! applies it.
//!
//! Only INCREX is an operation. A new command is a [call](super::call).

mod definition;
mod strings;
#[cfg(test)]
mod tests;

use std::iter::repeat_n;

use bytes::Bytes;

pub use definition::{Code, Definition, Functions, Scope, Stored, ValueType};

use super::declaration::{Access, Category};
use super::key::{Expiry, Key};
use super::syntax::{CommandError, wrong_arity};
use super::value::Value;
use crate::types::base::limit_errors::REPLY_TOO_LARGE;
use crate::util::encoding::Malformed;

/// The error for a type and number that this version doesn't know.
pub const UNKNOWN: Malformed = Malformed("unknown operation");

/// The error for keys or arguments that don't suit their operation.
pub const INVALID: Malformed = Malformed("invalid keys or arguments of an operation");

/// Returns the definitions of all value types.
pub fn definitions() -> impl Iterator<Item = &'static Definition> {
    strings::DEFINITIONS.iter()
}

/// Returns the definition with this name, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Definition> {
    definitions().find(|known| name.eq_ignore_ascii_case(known.declaration.name.as_bytes()))
}

/// A call of a [`Definition`]. Its constructors check it, so it can always be applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    definition: &'static Definition,
    keys: Vec<Key>,
    arguments: Bytes,
    growth_bytes: u64,
}

impl Operation {
    /// Parses the arguments of a command, such as `INCREX hits EX 60`, for keys in database `db`.
    pub fn parse(db: u8, args: &[Bytes]) -> Result<Self, CommandError> {
        let definition = args.first().and_then(|name| find(name)).ok_or("ERR unknown command")?;
        let declaration = &definition.declaration;
        if !declaration.fits(args.len()) {
            return Err(wrong_arity(declaration.name));
        }

        let arguments = definition.code.parse(args)?;
        let keys = declaration.keys_of(args.len(), |i| &args[i]);
        let keys = keys.map(|(i, _)| Key { db, name: args[i].clone() }).collect();
        Self::new(definition, keys, arguments).map_err(|error| format!("ERR {}", error.0).into())
    }

    /// Checks the fields of an encoded operation. The error is [`UNKNOWN`] or [`INVALID`].
    pub fn from_parts(id: (u8, u8), keys: Vec<Key>, arguments: Bytes) -> Result<Self, Malformed> {
        let definition = definitions().find(|known| known.encoded_id() == id).ok_or(UNKNOWN)?;
        Self::new(definition, keys, arguments)
    }

    pub(crate) fn new(
        definition: &'static Definition,
        keys: Vec<Key>,
        arguments: Bytes,
    ) -> Result<Self, Malformed> {
        let specs = definition.declaration.keys;
        let least: usize = specs.iter().map(|spec| spec.count().unwrap_or(1)).sum();
        let takes_more = specs.iter().any(|spec| spec.count().is_none());
        if keys.len() < least || (keys.len() > least && !takes_more) {
            return Err(INVALID);
        }

        let growth_bytes = definition.code.check(&arguments).map_err(|_| INVALID)?;
        Ok(Self { definition, keys, arguments, growth_bytes })
    }

    /// The command that is called.
    pub fn definition(&self) -> &'static Definition {
        self.definition
    }

    /// The keys, in the order of the command's arguments.
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// The keys, each with the most that the operation does to it.
    pub fn accesses(&self) -> impl Iterator<Item = (&Key, Access)> {
        let specs = self.definition.declaration.keys.iter();
        let fixed_keys: usize = specs.clone().filter_map(|spec| spec.count()).sum();

        // At most one spec has no fixed count, and it takes all other keys.
        let rest = self.keys.len() - fixed_keys;
        let accesses =
            specs.flat_map(move |spec| repeat_n(spec.access, spec.count().unwrap_or(rest)));
        self.keys.iter().zip(accesses)
    }

    /// The encoded arguments. Together they count as one value for the limits of a node.
    pub fn arguments(&self) -> &Bytes {
        &self.arguments
    }

    /// The expiry among the arguments, if the operation takes one.
    pub(super) fn expiry(&self) -> Option<Expiry> {
        strings::expiry(self.definition, &self.arguments)
    }

    /// Whether the operation can change data.
    pub fn is_write(&self) -> bool {
        self.definition.declaration.is_in(Category::Write)
    }

    /// The most bytes that the operation adds to values. `None` if it needs no memory at all.
    pub fn growth_bytes(&self) -> Option<u64> {
        self.definition.code.grows().then_some(self.growth_bytes)
    }

    /// Computes the reply, and leaves the writes in `scope`. After an error they must be dropped.
    pub fn apply(&self, scope: &mut Scope<'_>) -> Result<Value, CommandError> {
        let value = self.definition.code.apply(&self.arguments, scope)?;
        if value.is_within_limits() { Ok(value) } else { Err(REPLY_TOO_LARGE.into()) }
    }
}
