//! The keys that the scripts of a batch have read without declaring them. A client that caches the reply
//! has to learn of them, because its node tracks only the declared keys.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::request::{Answer, Command};

/// With a larger size of all names, the report only says that there are too many.
const MAX_NAME_BYTES: usize = 64 << 10;

/// See the [module](self).
#[derive(Debug)]
pub struct ReadKeys {
    declared: BTreeSet<Bytes>,
    undeclared: BTreeSet<Bytes>,
    name_bytes: usize,
}

impl ReadKeys {
    /// Begins the record for the commands of a batch.
    pub fn new(commands: &[Command]) -> Self {
        let mut declared = BTreeSet::new();
        for command in commands {
            if let Command::Call(call) = command
                && call.is_script()
            {
                declared.extend(call.named_keys().iter().map(|(key, _)| key.name.clone()));
            }
        }
        Self { declared, undeclared: BTreeSet::new(), name_bytes: 0 }
    }

    /// Notes that a script reads a key.
    pub fn add(&mut self, name: &[u8]) {
        let is_known = self.declared.contains(name) || self.undeclared.contains(name);
        if !is_known && self.name_bytes <= MAX_NAME_BYTES {
            self.name_bytes += size_of::<Bytes>() + name.len();
            self.undeclared.insert(Bytes::copy_from_slice(name));
        }
    }

    /// Notes that a script reads keys by a pattern, as SORT does.
    pub fn add_unnamed(&mut self) {
        self.name_bytes = usize::MAX;
    }

    /// The last answer of the reply: the names, or a cursor other than 0 if there are too many.
    pub fn report(&self) -> Answer {
        if self.name_bytes > MAX_NAME_BYTES {
            return Answer::Names { cursor: 1, names: Vec::new() };
        }
        Answer::Names { cursor: 0, names: self.undeclared.iter().cloned().collect() }
    }
}
