//! One user, and the reasons for which a request is denied.

use bytes::Bytes;

use super::auth_context::{BACKUP, LEADER, UPGRADE};
use crate::request::glob::{Pattern, first_special};
use crate::request::security::{KeyAccess, PasswordHash, Rule, Target};
use crate::request::{Declaration, ErrorKind, Reply};

/// A denial keeps at most this much of a key's name.
const SHOWN_KEY_BYTES: usize = 256;

/// Why a request or a login is refused. The texts are those of Redis, which clients look for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// The client hasn't logged in, or its login has ended.
    #[error("Authentication required.")]
    NoLogin,
    /// The login has failed.
    #[error("invalid username-password pair or user is disabled.")]
    WrongPassword,
    /// The node can't authorise requests yet, because its users are
    /// [provisional](super::Users::provisional).
    #[error(
        "LOADING this node doesn't know the cluster's users yet, only the password that it was \
         started with: try later, or use another node"
    )]
    Loading,
    /// The node is about to replace this password with its edited `requirepass`.
    #[error(
        "LOADING this node is replacing this password with its edited requirepass: log in with the \
         new password"
    )]
    BeingReplaced,
    /// The user with this name may not run this command.
    #[error("User {0} has no permissions to run the '{1}' command")]
    Command(String, &'static str),
    /// The user with this name may not use this key in this way.
    #[error("User {0} has no permissions to access the '{key}' key", key = .1.escape_debug())]
    Key(String, String),
    /// The user with this name may not use this channel or pattern.
    #[error("User {0} has no permissions to access the '{name}' channel", name = .1.escape_debug())]
    Channel(String, String),
}

impl Denial {
    /// The kind of the error for the client.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::NoLogin => ErrorKind::NoAuth,
            Self::WrongPassword => ErrorKind::WrongPassword,
            Self::Loading | Self::BeingReplaced => ErrorKind::NoLeader,
            Self::Command(..) | Self::Key(..) | Self::Channel(..) => ErrorKind::NoPermission,
        }
    }
}

impl From<Denial> for Reply {
    fn from(denial: Denial) -> Self {
        Self::Error(denial.kind(), denial.to_string())
    }
}

/// A user. A new one is off, and has neither a password nor any permission.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    /// The index of the entry that created the user, or 0 for `default`. A later user of the same
    /// name has another id, and so doesn't inherit any login.
    pub id: u64,
    /// The name, without spaces or control characters.
    pub name: String,
    /// Whether the user can be used.
    pub is_on: bool,
    /// Whether any password is accepted.
    pub needs_no_password: bool,
    /// The valid passwords.
    pub passwords: Vec<PasswordHash>,
    /// How often the user was turned off, from format 3 on. Each time ends its logins.
    pub(super) times_off: u64,
    keys: Vec<(KeyAccess, Bytes)>,
    channels: Vec<Bytes>,
    /// Whether a command is permitted that no exception includes.
    permits_all: bool,
    /// Permitted and forbidden commands. The last one that includes a command counts.
    exceptions: Vec<(bool, Target)>,
}

impl User {
    pub(super) fn new(id: u64, name: String) -> Self {
        Self { id, name, ..Self::default() }
    }

    /// Applies a rule. Patterns are copied, because they may be slices of a large buffer.
    pub(super) fn apply(&mut self, rule: &Rule) -> Result<(), &'static str> {
        rule.check()?;

        match rule {
            Rule::Enable(is_on) => self.is_on = *is_on,
            Rule::Reset => {
                // The id and `times_off` stay, because they decide which earlier logins are valid.
                let new = Self::new(self.id, std::mem::take(&mut self.name));
                *self = Self { times_off: self.times_off, ..new };
            }
            Rule::NoPassword | Rule::ResetPasswords => {
                self.needs_no_password = *rule == Rule::NoPassword;
                self.passwords.clear();
            }
            Rule::AddPassword(hash) if self.passwords.contains(hash) => {}
            Rule::AddPassword(hash) => {
                self.needs_no_password = false;
                self.passwords.push(*hash);
            }
            Rule::RemovePassword(hash) => {
                let place = self.passwords.iter().position(|known| known == hash);
                self.passwords.remove(place.ok_or("The user has no such password")?);
            }
            Rule::Keys(access, pattern) => self.add_keys(*access, pattern)?,
            Rule::ResetKeys => self.keys.clear(),
            Rule::Channels(pattern) if pattern == "*" => self.channels = vec!["*".into()],
            Rule::Channels(_) if self.channels == ["*"] => {
                return Err("The user has all channels: put 'resetchannels' before this pattern");
            }
            Rule::Channels(pattern) if self.channels.contains(pattern) => {}
            Rule::Channels(pattern) => self.channels.push(Bytes::copy_from_slice(pattern)),
            Rule::ResetChannels => self.channels.clear(),
            Rule::Commands(permits, Target::All) => {
                self.permits_all = *permits;
                self.exceptions = Vec::new();
            }
            Rule::Commands(permits, target) => {
                // The last matching exception wins, so a repeated target moves to the end.
                self.exceptions.retain(|(_, known)| known != target);
                self.exceptions.push((*permits, target.clone()));
            }
        }
        Ok(())
    }

    fn add_keys(&mut self, access: KeyAccess, pattern: &[u8]) -> Result<(), &'static str> {
        if self.has_all_keys() && (access, pattern) != (KeyAccess::ALL, b"*") {
            return Err("The user has all keys: put 'resetkeys' before this pattern");
        }

        match self.keys.iter_mut().find(|(_, known)| known == pattern) {
            Some((known, _)) => *known = known.with(access),
            None => self.keys.push((access, Bytes::copy_from_slice(pattern))),
        }

        // Full access to all keys makes the other patterns redundant.
        let all = (KeyAccess::ALL, Bytes::from_static(b"*"));
        if self.keys.contains(&all) {
            self.keys = vec![all];
        }
        Ok(())
    }

    /// The rules that make this user of a new one, in the order of ACL LIST.
    pub fn rules(&self) -> Vec<Rule> {
        let mut rules = vec![Rule::Enable(self.is_on)];
        if self.needs_no_password {
            rules.push(Rule::NoPassword);
        }
        rules.extend(self.passwords.iter().copied().map(Rule::AddPassword));

        rules.extend(self.keys.iter().map(|(access, keys)| Rule::Keys(*access, keys.clone())));
        if self.channels != ["*"] {
            rules.push(Rule::ResetChannels);
        }
        rules.extend(self.channels.iter().cloned().map(Rule::Channels));

        rules.push(Rule::Commands(self.permits_all, Target::All));
        for (permits, target) in &self.exceptions {
            rules.push(Rule::Commands(*permits, target.clone()));
        }
        rules
    }

    /// Whether the user may read and write every key.
    pub fn has_all_keys(&self) -> bool {
        matches!(&self.keys[..], [(KeyAccess::ALL, pattern)] if matches!(pattern[..], [b'*']))
    }

    pub(super) fn has_writable_keys(&self) -> bool {
        self.keys.iter().any(|(access, _)| access.write)
    }

    /// Whether all its channels are named like the events of Sentinel, such as `+switch-master`.
    pub(super) fn has_only_sentinel_channels(&self) -> bool {
        self.channels.iter().all(|pattern| matches!(pattern.first(), Some(b'+' | b'-')))
    }

    pub(super) fn has_channels(&self) -> bool {
        !self.channels.is_empty()
    }

    /// The commands that rules permit by name.
    pub(super) fn named_commands(&self) -> impl Iterator<Item = &str> {
        self.exceptions.iter().filter_map(|exception| match exception {
            (true, Target::Command(name)) => Some(name.as_str()),
            _ => None,
        })
    }

    /// Whether the user may run every command on every key. Channels may still be forbidden.
    pub fn is_unrestricted(&self) -> bool {
        self.permits_all && self.exceptions.is_empty() && self.has_all_keys()
    }

    /// Whether the user may run a command, provided that it may access the command's keys.
    pub fn may_run(&self, command: &Declaration) -> bool {
        let last = self.exceptions.iter().rfind(|(_, target)| target.includes(command));
        if let Some(&(permits, _)) = last {
            return permits;
        }

        match command.name {
            // A backup holds all keys, and rules that were written for Redis can't have forbidden it.
            "backup" => self.permits_all && self.has_keys_with_prefix(b"", KeyAccess::READ),
            // With the map, the tools that list, back up or upgrade members find those of all shards.
            "shards|map" | "shards|overview" => {
                self.permits_all || [BACKUP, LEADER, UPGRADE].iter().any(|tool| self.may_run(tool))
            }
            // A backup needs the slots to stay where they are.
            "shards|hold" => self.permits_all || self.may_run(BACKUP),
            _ => self.permits_all,
        }
    }

    /// Checks that the user may run a command.
    pub fn check_command(&self, command: &Declaration) -> Result<(), Denial> {
        if self.may_run(command) {
            return Ok(());
        }
        Err(Denial::Command(self.name.clone(), command.name))
    }

    /// Whether one pattern permits this access to every key with a prefix. If not, each key may
    /// still be permitted.
    pub fn has_keys_with_prefix(&self, prefix: &[u8], needed: KeyAccess) -> bool {
        self.keys.iter().any(|(access, pattern)| {
            access.with(needed) == *access
                && plain_prefix(pattern).is_some_and(|permitted| prefix.starts_with(permitted))
        })
    }

    /// Whether the user can read every key that another can. Two patterns are compared only by their
    /// text or their prefix, so this may return false although the user can.
    pub(crate) fn may_read_all_keys_of(&self, other: &Self) -> bool {
        other.keys.iter().filter(|(access, _)| access.read).all(|(_, pattern)| {
            let prefix = plain_prefix(pattern).unwrap_or_default();
            self.keys.iter().any(|(access, own)| access.read && own == pattern)
                || self.has_keys_with_prefix(prefix, KeyAccess::READ)
        })
    }

    /// Checks that the user may access a key. As in Redis, a single pattern has to permit
    /// everything that is needed.
    pub fn check_key(&self, name: &[u8], needed: KeyAccess) -> Result<(), Denial> {
        let permits = |(access, pattern): &(KeyAccess, Bytes)| {
            access.with(needed) == *access && matches(pattern, name)
        };
        if self.has_all_keys() || self.keys.iter().any(permits) {
            return Ok(());
        }
        Err(Denial::Key(self.name.clone(), shown(name)))
    }

    /// Checks that the user may read keys that a command doesn't name, as SORT does with a pattern.
    pub(crate) fn check_reads_all_keys(&self) -> Result<(), Denial> {
        if self.has_keys_with_prefix(b"", KeyAccess::READ) {
            return Ok(());
        }
        Err(Denial::Key(self.name.clone(), "*".to_owned()))
    }

    /// Checks that the user may use a channel or a pattern. As in Redis, a rule has to name a
    /// pattern exactly.
    pub fn check_channel(&self, name: &[u8], is_pattern: bool) -> Result<(), Denial> {
        let permits = |rule: &Bytes| {
            if is_pattern { rule == "*" || rule == name } else { matches(rule, name) }
        };
        if self.channels.iter().any(permits) {
            return Ok(());
        }
        Err(Denial::Channel(self.name.clone(), shown(name)))
    }

    /// Checks that the user may use the channels among the arguments of a command.
    pub fn check_channels<'a>(
        &self,
        command: &Declaration,
        arguments: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), Denial> {
        let count = match command.name {
            "publish" | "spublish" => 1,
            "subscribe" | "psubscribe" | "ssubscribe" => usize::MAX,
            _ => 0,
        };

        for channel in arguments.take(count) {
            let is_pattern = command.name == "psubscribe";
            self.check_channel(channel, is_pattern)?;
        }
        Ok(())
    }
}

fn shown(name: &[u8]) -> String {
    String::from_utf8_lossy(&name[..name.len().min(SHOWN_KEY_BYTES)]).into_owned()
}

/// Most patterns are a prefix and a star. For these, the length of the name doesn't matter.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    match plain_prefix(pattern) {
        Some(prefix) => name.starts_with(prefix),
        None => Pattern::new(pattern).matches(name),
    }
}

/// The prefix of a pattern whose only special character is a star at its end.
fn plain_prefix(pattern: &[u8]) -> Option<&[u8]> {
    pattern.strip_suffix(b"*").filter(|text| first_special(text).is_none())
}
