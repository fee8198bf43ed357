//! Limits on commands, batches and sessions.

use super::import_step::step_of;
use crate::request::{Batch, Command, Condition, DATABASES, Key, MAX_PARTS, Many, Verb, many};
use crate::types::Flags;
pub use crate::types::base::key::{GROWN_VALUE_BYTES, KEY_BYTES};

/// The maximum number of keys that a `Scan` looks at, whatever it asks for. It continues to the end
/// of the leaf in which it reaches this number. A part of the log's format, because entries with
/// writes can contain scans.
pub const SCANNED_KEYS: u32 = 10_000;

/// The maximum number of bytes of values that an entry may copy or change. A part of the log's
/// format. The leader proposes no transaction that exceeds it. Without this limit, every node could
/// need minutes to apply an entry, and again at each start.
pub const ENTRY_WORK_BYTES: usize = 64 << 20;

/// The maximum number of keys that all scans of a batch may look at. It is checked before the batch
/// is proposed.
pub const BATCH_SCANNED_KEYS: usize = 100_000;

/// For this limit, a scan counts as at least this many keys, because it always reads a whole leaf.
const LEAST_SCANNED_KEYS: u32 = 64;

/// The maximum length of a pattern of names.
pub const PATTERN_BYTES: usize = 1 << 10;

/// Limits of a node. Those on batches, names and values are checked before a batch is proposed, so
/// nodes may differ in them. The limits on sessions must be the same on all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// The maximum length of the name of a key that a command may store.
    pub key_bytes: usize,
    /// The maximum length of a value.
    pub value_bytes: usize,
    /// The maximum number of commands and guards in a batch. Format 1 allows fewer.
    pub batch_commands: usize,
    /// The maximum length of all names and values in a batch together.
    pub batch_bytes: usize,
    /// A transaction that may copy or change more bytes of strings gets a dry run.
    pub batch_altered_bytes: usize,
    /// The limits on sessions.
    pub sessions: SessionLimits,
}

/// Limits on sessions. They determine what a log entry does, so they are a part of the log's
/// format, like [`MAX_EXPIRED_PER_ENTRY`](crate::fsm::MAX_EXPIRED_PER_ENTRY). With different limits,
/// nodes would get different states. For this reason, other modules can't create other limits:
///
/// ```compile_fail,E0451
/// use raftcache::fsm::entries::limits::SessionLimits;
/// let limits = SessionLimits { window: 1, ..SessionLimits::FORMAT };
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionLimits {
    /// By how much the sequence numbers of a session's pending writes may differ.
    pub(in crate::fsm) window: u64,
    /// The maximum number of sessions: of each user from format 3 on, and of all users before.
    pub(in crate::fsm) count: usize,
    /// A session expires after this much log time without a write.
    pub(in crate::fsm) idle_ms: u64,
    /// The maximum memory of a session. Beyond it, its oldest replies are dropped.
    pub(in crate::fsm) replies_bytes: u64,
    /// The maximum memory of the sessions of each user from format 3 on, and of all users before.
    /// Beyond it, those that have been idle longest are removed.
    pub(in crate::fsm) total_bytes: u64,
}

impl SessionLimits {
    /// The limits for version 1 of a [`Proposal`](crate::fsm::Proposal).
    pub const FORMAT: Self = Self {
        window: 1024,
        count: 10_000,
        idle_ms: 60 * 60 * 1000,
        replies_bytes: 256 << 10,
        total_bytes: 64 << 20,
    };
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            key_bytes: KEY_BYTES,
            value_bytes: 16 << 20,
            batch_commands: MAX_PARTS,
            batch_bytes: 32 << 20,
            batch_altered_bytes: ENTRY_WORK_BYTES,
            sessions: SessionLimits::FORMAT,
        }
    }
}

impl Limits {
    /// Checks the lengths of names and values in a batch, the number of its commands and of the keys
    /// that they list or scan, the nesting of conditions, and the rules for IMPORT STEP.
    pub fn check(&self, batch: &Batch) -> Result<(), String> {
        // These are the most frequent requests, and few limits apply to them. IMPORT STEP has rules of
        // its own, so it takes the long way.
        match &batch.commands[..] {
            [Command::Get(key)] if batch.guards.is_empty() => {
                return self.check_key(key, KeyUse::Finds).map(|_| ());
            }
            [Command::Set { key, value, condition: Condition::Always, .. }]
                if batch.guards.is_empty() =>
            {
                let bytes = self.check_key(key, KeyUse::Stores)? + self.check_value(value)?;
                return check_limit("bytes in a batch", bytes, self.batch_bytes);
            }
            [call @ Command::Call(_)] if batch.guards.is_empty() && step_of(call).is_none() => {
                check_limit("commands in a batch", call.parts(), self.batch_commands)?;
                let bytes = self.check_command(call)?;
                return check_limit("bytes in a batch", bytes, self.batch_bytes);
            }
            _ => {}
        }

        super::import_step::check(batch)?;
        check_limit("commands in a batch", batch.parts(), self.batch_commands)?;
        check_lists(batch)?;

        let mut bytes = 0;
        for guard in &batch.guards {
            bytes += self.check_key(&guard.key, KeyUse::Finds)?;
        }
        for command in &batch.commands {
            bytes += self.check_command(command)?;
        }
        check_limit("bytes in a batch", bytes, self.batch_bytes)?;

        check_scans(batch)
    }

    /// Checks a command, and returns the length of its names and values.
    fn check_command(&self, command: &Command) -> Result<usize, String> {
        if let Command::Many(many) = command {
            let [name_bytes, value_bytes] = many.longest();
            check_db(many.db())?;
            self.check_name(name_bytes, KeyUse::of(command))?;
            check_limit("bytes of value", value_bytes, self.value_bytes)?;
            return Ok(many.content_bytes());
        }

        if let Command::Call(call) = command {
            let key_use = KeyUse::of(command);
            for (key, access) in call.named_keys() {
                self.check_key(key, if access.writes() { key_use } else { KeyUse::Finds })?;
            }
            return call.args().from(0).map(|arg| self.check_value(arg)).sum();
        }

        if command.nests_many() {
            return Err("a condition can't contain a command on many keys".to_owned());
        }
        for database in command.steps().iter().filter_map(Command::database) {
            check_db(database)?;
        }

        let mut bytes = 0;
        let mut result = Ok(());
        let key_use = KeyUse::of(command);
        command.each_key(&mut |key| match self.check_key(key, key_use) {
            Ok(length) => bytes += length,
            Err(reason) => result = Err(reason),
        });
        command.each_value(&mut |value| match self.check_value(value) {
            Ok(length) => bytes += length,
            Err(reason) => result = Err(reason),
        });

        check_patterns(command)?;
        check_conditions(command)?;
        result.map(|()| bytes)
    }

    fn check_key(&self, key: &Key, key_use: KeyUse) -> Result<usize, String> {
        check_db(key.db)?;
        self.check_name(key.name.len(), key_use)?;
        Ok(key.name.len())
    }

    fn check_name(&self, bytes: usize, key_use: KeyUse) -> Result<(), String> {
        let limit = if key_use == KeyUse::Stores { self.key_bytes } else { self.value_bytes };
        check_limit("bytes of key", bytes, limit)
    }

    fn check_value(&self, value: &[u8]) -> Result<usize, String> {
        check_limit("bytes of value", value.len(), self.value_bytes)?;
        Ok(value.len())
    }
}

/// What a command may do with a key that is absent. One with a longer name than the limit always is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyUse {
    Finds,
    Stores,
}

impl KeyUse {
    fn of(command: &Command) -> Self {
        let stores = |step: &Command| match step {
            Command::Call(call) => {
                call.definition().has(Flags::GROWS) || call.definition().uses_reserve
            }
            Command::Many(many) => many.verb() == Verb::Set,
            Command::Delete(_) | Command::Expire { .. } | Command::ExpireOnly { .. } => false,
            _ => step.is_write(),
        };
        if command.steps().iter().any(stores) { Self::Stores } else { Self::Finds }
    }
}

/// Checks the number of keys in the commands on many keys.
fn check_lists(batch: &Batch) -> Result<(), String> {
    let lists = batch.commands.iter().filter_map(|command| match command {
        Command::Many(many) => Some(many),
        _ => None,
    });
    check_limit("keys in a batch", lists.clone().map(Many::count).sum(), many::MAX_KEYS)?;

    if batch.many().is_none() {
        // These values are measured in one turn, before the batch runs.
        let reads = lists.filter(|list| list.verb() == Verb::Get).map(Many::count).sum();
        check_limit("values to read beside other commands", reads, MAX_PARTS)?;
    }
    Ok(())
}

fn check_scans(batch: &Batch) -> Result<(), String> {
    let scanned_by = |command: &Command| match command {
        Command::Scan { count, .. } | Command::ScanKind { count, .. } => {
            (*count).clamp(LEAST_SCANNED_KEYS, SCANNED_KEYS) as usize
        }
        Command::RandomKey { .. } => LEAST_SCANNED_KEYS as usize,
        _ => 0,
    };
    let scanned = batch.commands.iter().flat_map(Command::steps).map(scanned_by).sum();
    check_limit("keys to scan in a batch", scanned, BATCH_SCANNED_KEYS)
}

fn check_patterns(command: &Command) -> Result<(), String> {
    for step in command.steps() {
        if let Command::Scan { pattern: Some(pattern), .. }
        | Command::ScanKind { pattern: Some(pattern), .. } = step
        {
            check_limit("bytes of pattern", pattern.len(), PATTERN_BYTES)?;
        }
    }
    Ok(())
}

/// Checks what the conditions of a command compare, and which commands they contain.
fn check_conditions(command: &Command) -> Result<(), String> {
    let mut hashes = false;
    command.each_condition(&mut |_, condition| hashes |= condition.hashes());
    if hashes && !command.is_write() {
        return Err("a command that only reads can't compare digests".to_owned());
    }

    let is_condition =
        |step: &Command| matches!(step, Command::When { .. } | Command::Chain { .. });
    if is_condition(command) && command.steps().iter().any(is_condition) {
        return Err("a condition can't contain another condition".to_owned());
    }

    let is_operation = |step: &Command| matches!(step, Command::Operation(_) | Command::Call(_));
    if is_condition(command) && command.steps().iter().any(is_operation) {
        return Err("a condition can't contain an operation".to_owned());
    }
    Ok(())
}

fn check_db(db: u8) -> Result<(), String> {
    if db < DATABASES { Ok(()) } else { Err(format!("there is no database {db}")) }
}

fn check_limit(what: &str, found: usize, limit: usize) -> Result<(), String> {
    if found <= limit { Ok(()) } else { Err(format!("{found} {what} exceed the limit of {limit}")) }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::request::{Expiry, Guard, Only, Test};

    fn set(name: usize, value: usize, condition: Condition) -> Command {
        Command::Set {
            key: Key::new(vec![0; name]),
            value: vec![0; value].into(),
            expiry: Expiry::Never,
            condition,
        }
    }

    /// Existing logs were applied with these limits. Other numbers need a new version of a
    /// proposal, and entries of the old version must keep these.
    #[test]
    fn the_limits_on_sessions_do_not_change() {
        let SessionLimits { window, count, idle_ms, replies_bytes, total_bytes } =
            Limits::default().sessions;
        let found = [window, count as u64, idle_ms, replies_bytes, total_bytes];
        assert_eq!(found, [1024, 10_000, 3_600_000, 262_144, 67_108_864]);
    }

    fn limited(command: Command) -> Result<(), String> {
        let limits = Limits {
            key_bytes: 4,
            value_bytes: 8,
            batch_commands: 3,
            batch_bytes: 20,
            ..Limits::default()
        };
        limits.check(&Batch::of(command))
    }

    /// The limits apply to every key and value in a command, wherever it is.
    #[test]
    fn names_and_values_in_all_commands_are_limited() {
        let name = |length: usize| Key::new(vec![b'k'; length]);
        let bytes = |length: usize| Bytes::from(vec![b'v'; length]);
        let append = |key, value| Command::Append { key: name(key), value: bytes(value) };
        let when = |tests: Vec<(usize, usize)>, then| {
            let test =
                |(key, value)| Test { key: name(key), condition: Condition::IfValue(bytes(value)) };
            Command::When { tests: tests.into_iter().map(test).collect(), then }
        };

        let only = Only::IfAny;
        let with_key: [&dyn Fn(usize) -> Command; 7] = [
            &|n| append(n, 0),
            &|n| Command::SetRange { key: name(n), offset: 0, value: bytes(0) },
            &|n| Command::IncrementFloat { key: name(n), by: bytes(0) },
            &|n| Command::Rename { from: name(n), to: name(0), replace: true },
            &|n| Command::Rename { from: name(0), to: name(n), replace: true },
            &|n| Command::Copy { from: name(0), to: name(n), replace: true },
            &|n| when(vec![], vec![append(0, 0), append(n, 0)]),
        ];
        for with_key in with_key {
            assert_eq!(limited(with_key(4)), Ok(()));
            let reason = "5 bytes of key exceed the limit of 4";
            assert_eq!(limited(with_key(5)), Err(reason.to_owned()), "{:?}", with_key(5));
        }

        // A key that can't be stored is absent, and its name is limited like a value.
        let finding_key: [&dyn Fn(usize) -> Command; 4] = [
            &|n| Command::Deadline(name(n)),
            &|n| Command::Delete(name(n)),
            &|n| Command::ExpireOnly { key: name(n), expiry: Expiry::AtMs(1), only },
            &|n| when(vec![(n, 0)], vec![]),
        ];
        for with_key in finding_key {
            assert_eq!(limited(with_key(8)), Ok(()));
            let reason = "9 bytes of key exceed the limit of 8";
            assert_eq!(limited(with_key(9)), Err(reason.to_owned()), "{:?}", with_key(9));
        }

        let with_value: [&dyn Fn(usize) -> Command; 6] = [
            &|n| append(0, n),
            &|n| Command::SetRange { key: name(0), offset: 0, value: bytes(n) },
            &|n| Command::IncrementFloat { key: name(0), by: bytes(n) },
            &|n| Command::Scan { db: 0, cursor: 0, count: 1, pattern: Some(bytes(n)) },
            &|n| when(vec![(0, n)], vec![]),
            &|n| when(vec![], vec![append(0, n)]),
        ];
        for with_value in with_value {
            assert_eq!(limited(with_value(8)), Ok(()));
            let reason = "9 bytes of value exceed the limit of 8";
            assert_eq!(limited(with_value(9)), Err(reason.to_owned()), "{:?}", with_value(9));
        }

        let sum = when(vec![(4, 8)], vec![append(4, 5)]);
        assert_eq!(limited(sum), Err("21 bytes in a batch exceed the limit of 20".to_owned()));
        let parts = when(vec![(0, 0)], vec![append(0, 0); 2]);
        assert_eq!(limited(parts), Err("4 commands in a batch exceed the limit of 3".to_owned()));

        let chain = |then| Command::Chain { tests: vec![], then };
        for inner in [when(vec![], vec![]), chain(vec![])] {
            for outer in [when(vec![], vec![inner.clone()]), chain(vec![inner])] {
                assert_eq!(
                    limited(outer),
                    Err("a condition can't contain another condition".to_owned())
                );
            }
        }
        assert_eq!(limited(chain(vec![append(0, 0); 2])), Ok(()));
        let parts = "4 commands in a batch exceed the limit of 3";
        assert_eq!(limited(chain(vec![append(0, 0); 3])), Err(parts.to_owned()));

        let scan = Command::Scan { db: 16, cursor: 0, count: 1, pattern: None };
        let reason = "there is no database 16".to_owned();
        assert_eq!(limited(scan.clone()), Err(reason.clone()));
        assert_eq!(limited(when(vec![], vec![scan])), Err(reason.clone()));
        let away = Key { db: 16, name: "k".into() };
        let rename = Command::Rename { from: name(1), to: away, replace: true };
        assert_eq!(limited(rename), Err(reason));
    }

    #[test]
    fn the_reason_why_a_batch_is_refused_names_the_limit() {
        let limits = Limits {
            key_bytes: 4,
            value_bytes: 8,
            batch_commands: 3,
            batch_bytes: 20,
            ..Limits::default()
        };
        let check = |commands: Vec<Command>| limits.check(&Batch::all(commands));
        assert_eq!(check(vec![set(4, 8, Condition::Always), Command::Clear { db: None }]), Ok(()));

        let refused = |commands, reason: &str| assert_eq!(check(commands), Err(reason.to_owned()));
        refused(vec![set(5, 0, Condition::Always)], "5 bytes of key exceed the limit of 4");
        let value = "9 bytes of value exceed the limit of 8";
        refused(vec![set(1, 9, Condition::Always)], value);
        refused(vec![set(1, 1, Condition::IfValue(vec![0; 9].into()))], value);
        refused(
            vec![set(4, 8, Condition::Always); 2],
            "24 bytes in a batch exceed the limit of 20",
        );
        refused(
            vec![Command::Clear { db: None }; 4],
            "4 commands in a batch exceed the limit of 3",
        );

        refused(vec![Command::Count { db: 16 }], "there is no database 16");
        let when = |command| vec![Command::When { tests: vec![], then: vec![command] }];
        refused(when(Command::Clear { db: Some(16) }), "there is no database 16");
        let guard = Guard { key: Key { db: 99, name: "".into() }, version: 0 };
        let guarded = Batch { guards: vec![guard], commands: vec![] };
        assert_eq!(limits.check(&guarded), Err("there is no database 99".to_owned()));
    }
}
