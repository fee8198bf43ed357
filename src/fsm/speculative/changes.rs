//! What a script or a dry run has done to the speculative state ([`super::preview`]), and the
//! commands for its entry.

use crate::fsm::costs::forecast::{Basis, Cost, Growth, Reserve};
use crate::fsm::execution::execute::COMMAND_COST_BYTES;
use crate::request::many::Packer;
use crate::request::{Answer, Batch, Command, Key, Reply, Verb};

/// The most that a script which drains a queue may add besides its jobs.
const MAX_NOTES_BYTES: i64 = 4096;

/// After this many deleted keys, the further ones are packed into lists, like those of a long DEL.
const PLAIN_DELETES: usize = 1000;

/// An upper bound for the bytes that the encoding of such a list takes besides its keys.
const LIST_HEAD_BYTES: usize = 32;

/// What the running script or dry run has done so far.
#[derive(Debug, Default)]
pub struct Changes {
    /// The commands that have changed or published something, except for those in `packed`.
    pub commands: Vec<Command>,
    /// The database and the names of the keys that were deleted since the last of these commands.
    packed: Option<(u8, Packer)>,
    /// The size of all commands in bytes.
    pub bytes: usize,
    /// An upper bound for the size of their encoding.
    pub(crate) encoded_bytes: usize,
    /// Their number of parts, without the packed deletes.
    pub parts: usize,
    /// The number of keys that DEL and UNLINK have removed.
    pub(crate) deleted_keys: usize,
    /// The weight that they add to the data set, and the charge if a limit applies to that.
    pub(super) added_weight_bytes: i64,
    pub(super) added_charge_bytes: i64,
    /// The keys that the script has opened for writing.
    pub keys: Vec<Key>,
    /// The length of their names.
    pub(crate) key_bytes: usize,
    /// The most memory that they had added after a command or at a pause.
    pub(crate) peak_bytes: u64,
    /// Their work, with that of their jobs.
    pub(crate) work_bytes: usize,
    /// The work of a dry run on opening its keys, which its entry won't have.
    pub(crate) opening_bytes: usize,
    /// Whether the batch changes more than its opened keys: it flushes, or is the step of an import.
    pub(super) affects_unopened_keys: bool,
    /// Whether one of them has freed memory, or is allowed to use the reserve.
    pub(super) takes_something: bool,
    /// The part of the added weight that comes from commands which are not allowed to use it.
    pub(super) plain_bytes: i64,
    /// The memory that single commands have freed.
    pub(super) freed_bytes: i64,
    /// Whether the script has used a key that an unapplied entry may change, or that only its stamp expires.
    pub(crate) rests_on_log: bool,
    /// Whether the script's entry has been made, and has no commands.
    pub(super) has_empty_entry: bool,
}

impl Changes {
    /// The most by which they bring the data set closer to a limit.
    pub fn growth_bytes(&self) -> u64 {
        self.added_weight_bytes.max(self.added_charge_bytes).max(0) as u64
    }

    /// Whether no command has had an effect.
    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.packed.is_none()
    }

    /// Adds a batch that has had an effect. Of a DEL, only the keys that existed are kept.
    pub(super) fn add(&mut self, batch: &Batch, reply: &Reply) {
        let answers = if let Reply::Answers(answers) = reply { &answers[..] } else { &[] };
        for (place, command) in batch.commands.iter().enumerate() {
            match (command, answers.get(place)) {
                (Command::Delete(_), Some(Answer::Integer(0))) => {}
                (Command::Delete(key), _) => {
                    self.deleted_keys += 1;
                    if self.deleted_keys > PLAIN_DELETES {
                        self.pack(key);
                    } else {
                        self.push(command);
                    }
                }
                _ => self.push(command),
            }
        }
    }

    fn push(&mut self, command: &Command) {
        self.end_list();
        self.commands.push(command.clone());
        self.bytes += command.size_bytes();
        self.encoded_bytes += command.encoded_bytes_at_most();
        self.parts += command.parts();
    }

    fn pack(&mut self, key: &Key) {
        if self.packed.as_ref().is_some_and(|(db, _)| *db != key.db) {
            self.end_list();
            // Otherwise a script that alternates between databases could make any number of lists.
            self.parts += 1;
        }

        let (_, list) = self.packed.get_or_insert_with(|| (key.db, Packer::new(Verb::Delete, 0)));
        let before = list.size_bytes();
        list.push(&key.name);
        let added_bytes = list.size_bytes() - before;
        self.bytes += added_bytes;
        self.encoded_bytes += added_bytes;
    }

    fn end_list(&mut self) {
        if let Some((db, list)) = self.packed.take() {
            let many = list.finish().expect("a deleted key takes one argument");
            self.commands.push(Command::Many(many.in_db(db)));
            self.encoded_bytes += LIST_HEAD_BYTES;
        }
    }

    /// Removes the commands for the entry.
    pub(crate) fn take_commands(&mut self) -> Vec<Command> {
        self.end_list();
        self.has_empty_entry = self.commands.is_empty();
        std::mem::take(&mut self.commands)
    }

    /// Whether the script helps to drain a queue: it moves or removes something, and adds no more
    /// than a worker's lock and notes take. It may put what it has removed into a sorted set, which
    /// stores a member twice.
    pub(crate) fn drains(&self) -> bool {
        self.takes_something && self.plain_bytes <= MAX_NOTES_BYTES + 2 * self.freed_bytes
    }

    /// The cost of an entry that makes these changes.
    pub(crate) fn cost(&self, reserve: Reserve) -> Cost {
        let growth = Growth { likely_bytes: self.growth_bytes(), max_bytes: self.peak_bytes };
        let work_bytes = (COMMAND_COST_BYTES + self.work_bytes + self.bytes) as u64;
        Cost { growth, basis: Basis::Final, reserve, work_bytes, may_exceed_limit: false }
    }
}
