//! The permissions that a request needs.
//!
//! Rules name the commands of Redis. A request of another protocol needs permission to run the
//! Redis commands with the same effect. The keys are always taken from the batch that will be
//! executed.

use std::iter::{repeat, repeat_n};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use super::user::{Denial, User};
use super::users::{Login, Users};
use crate::request::operation;
use crate::request::security::{KeyAccess, SecurityChange};
use crate::request::shards::Order;
use crate::request::{Access, Batch, Call, Category, Command, Declaration, Expiry, Request, Verb};
use crate::types::Flags;

/// The sender of a request, and the commands that it has called.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthContext {
    /// The sender.
    pub login: Login,
    /// The commands.
    pub calls: Calls,
    /// Whether the sender has sent READONLY at the cluster port, so that a follower serves its reads.
    /// This concerns only the sender's own node, and isn't sent to others.
    pub follows_readonly: bool,
    /// Whether the sender has turned CLIENT NO-TOUCH on, so that its reads don't count as uses.
    pub no_touch: bool,
    /// The deduplication table whose seal stops the request. Only a write from another shard has
    /// one, and only if its own session leaves no room for a write id.
    pub dedup_table: Option<NonZeroU64>,
    /// For an EXEC with absent watched keys, the version up to which they are known to have stayed
    /// absent. The node that has served the WATCH sets it.
    pub absent_through: Option<NonZeroU64>,
    /// Whether the sender may cache the reply to its scripts. That reply then ends with a further answer,
    /// which names the undeclared keys that they have read. The sender's node sets this.
    pub wants_read_keys: bool,
}

/// The commands of which a request was made.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Calls {
    /// The commands follow from the request, as in all protocols but RESP.
    #[default]
    Implied,
    /// A single Redis command.
    One(&'static Declaration),
    /// The Redis commands of a transaction or a bundle, each with its number of commands in the batch.
    Many(Arc<Vec<(&'static Declaration, u32)>>),
    /// The request needs neither a login nor a permission.
    Exempt,
}

impl Calls {
    /// The Redis command for each command of the batch, or `None` if it follows from that command.
    /// This sequence has no end.
    pub(crate) fn of_each_command(&self) -> impl Iterator<Item = Option<&'static Declaration>> {
        let listed = if let Self::Many(calls) = self { &calls[..] } else { &[] };
        let only = if let Self::One(command) = self { Some(*command) } else { None };
        let repeated = |&(command, count): &(_, u32)| repeat_n(Some(command), count as usize);
        listed.iter().flat_map(repeated).chain(repeat(only))
    }

    /// Whether the request comes from WATCH, the only command about transactions that has keys.
    #[inline]
    pub(crate) fn is_watch(&self) -> bool {
        matches!(self, Self::One(command) if command.is_in(Category::Transaction) && !command.keys.is_empty())
    }

    /// Whether the commands are separate writes of a pipeline. A transaction always lists its EXEC.
    #[inline]
    pub(crate) fn is_bundle(&self) -> bool {
        matches!(self, Self::Many(calls) if !calls.iter().any(|(call, _)| call.is_in(Category::Transaction)))
    }
}

impl AuthContext {
    /// The auth context of a request that a node makes itself.
    pub const OF_NODE: Self = Self::new(Login::ANONYMOUS, Calls::Exempt);

    /// The auth context of a sender that has called these commands.
    pub const fn new(login: Login, calls: Calls) -> Self {
        Self {
            login,
            calls,
            follows_readonly: false,
            no_touch: false,
            dedup_table: None,
            absent_through: None,
            wants_read_keys: false,
        }
    }

    /// The call and the timeout of a request that may block. A transaction never does.
    #[inline]
    pub(crate) fn blocking_call<'a>(&self, request: &'a Request) -> Option<(&'a Call, Duration)> {
        request.blocking_call().filter(|_| matches!(self.calls, Calls::One(_)))
    }

    /// Checks that the sender may make a request.
    #[inline]
    pub fn check(&self, users: &Users, request: &Request) -> Result<(), Denial> {
        if users.is_provisional() && matches!(request, Request::Run { .. } | Request::Backup(_)) {
            return Err(Denial::Loading);
        }
        self.check_user(users, |user| user.check_request(&self.calls, request))
    }

    /// Checks that the sender may execute a batch. Provisional users refuse even the node's own
    /// read, so that it never counts as caught up with them.
    #[inline]
    pub fn check_batch(&self, users: &Users, batch: &Batch) -> Result<(), Denial> {
        if users.is_provisional() {
            return Err(Denial::Loading);
        }
        self.check_user(users, |user| user.check_batch(&self.calls, batch))
    }

    #[inline]
    fn check_user(
        &self,
        users: &Users,
        check: impl FnOnce(&User) -> Result<(), Denial>,
    ) -> Result<(), Denial> {
        if users.is_initial() || matches!(self.calls, Calls::Exempt) {
            return Ok(());
        }
        check(users.user_of(self.login)?)
    }
}

macro_rules! native_commands {
    ($($constant:ident $name:literal [$($category:ident)*];)+) => {
        $(pub(super) const $constant: &Declaration = &Declaration {
            name: $name,
            categories: &[$(Category::$category),*],
            arity: -1,
            keys: &[],
            summary: "",
        };)+

        /// The names and categories by which the requests of the other protocols are authorised,
        /// and those that show whether a cluster runs without authentication. A test compares them
        /// with those for RESP.
        pub const NATIVE_COMMANDS: &[&Declaration] = &[$($constant),+];
    };
}

native_commands! {
    APPEND "append" [Write String Fast];
    BACKUP "backup" [Admin];
    CLIENT_KILL "client|kill" [Admin Connection];
    CLIENT_LIST "client|list" [Admin Connection];
    CLIENT_PAUSE "client|pause" [Admin Connection];
    CONFIG_SET "config|set" [Admin];
    COPY "copy" [Keyspace Write];
    DBSIZE "dbsize" [Keyspace Read Fast];
    DEL "del" [Keyspace Write];
    DELUSER "acl|deluser" [Admin];
    EXISTS "exists" [Keyspace Read Fast];
    EXPIRE "expire" [Keyspace Write Fast];
    FLUSHALL "flushall" [Keyspace Write Dangerous];
    FLUSHDB "flushdb" [Keyspace Write Dangerous];
    GET "get" [Read String Fast];
    INCR "incr" [Write String Fast];
    INCRBY "incrby" [Write String Fast];
    INCRBYFLOAT "incrbyfloat" [Write String Fast];
    INFO "info" [Dangerous];
    JOIN "join" [Admin];
    LEADER "leader" [Fast];
    LEAVE "leave" [Admin];
    PERSIST "persist" [Keyspace Write Fast];
    PEXPIRE "pexpire" [Keyspace Write Fast];
    PING "ping" [Fast Connection];
    PTTL "pttl" [Keyspace Read Fast];
    RENAME "rename" [Keyspace Write];
    SCAN "scan" [Keyspace Read];
    SET "set" [Write String];
    SETRANGE "setrange" [Write String];
    SETUSER "acl|setuser" [Admin];
    TRANSFER "transfer" [Admin];
    TTL "ttl" [Keyspace Read Fast];
    UPGRADE "upgrade" [Admin];
    WAIT "wait" [Blocking Connection];
}

/// Commands with the same effect. A script may have called either of them.
const SYNONYMS: [(&Declaration, &Declaration); 3] =
    [(EXPIRE, PEXPIRE), (TTL, PTTL), (INCRBY, INCR)];

/// The Redis command with the same effect.
pub(crate) fn command_like(command: &Command) -> &'static Declaration {
    let (declaration, _) = meaning_of(command);
    declaration
}

/// The Redis command with the same effect, and its access to the first key.
fn meaning_of(command: &Command) -> (&'static Declaration, KeyAccess) {
    match command {
        Command::Get(_) | Command::Peek { .. } => (GET, KeyAccess::READ),
        Command::Exists(_) => (EXISTS, KeyAccess::INSPECT),
        Command::Ttl(_) | Command::Deadline(_) => (TTL, KeyAccess::READ),
        Command::Count { .. } | Command::CountExpiring { .. } => (DBSIZE, KeyAccess::INSPECT),
        Command::Scan { .. } | Command::ScanKind { .. } | Command::RandomKey { .. } => {
            (SCAN, KeyAccess::INSPECT)
        }
        Command::Set { .. } => (SET, KeyAccess::WRITE),
        Command::Delete(_) => (DEL, KeyAccess::WRITE),
        Command::Expire { expiry: Expiry::Never, .. } => (PERSIST, KeyAccess::WRITE),
        Command::Expire { .. } | Command::ExpireOnly { .. } => (EXPIRE, KeyAccess::WRITE),
        Command::Increment { .. } => (INCRBY, KeyAccess::ALL),
        Command::IncrementFloat { .. } => (INCRBYFLOAT, KeyAccess::ALL),
        Command::Clear { db: None } => (FLUSHALL, KeyAccess::WRITE),
        Command::Clear { db: Some(_) } => (FLUSHDB, KeyAccess::WRITE),
        Command::Append { .. } => (APPEND, KeyAccess::WRITE),
        Command::SetRange { .. } => (SETRANGE, KeyAccess::WRITE),
        Command::Rename { .. } => (RENAME, KeyAccess::ALL),
        Command::Copy { .. } => (COPY, KeyAccess::READ),
        // The steps of these two commands are authorised one by one.
        Command::When { .. } | Command::Chain { .. } => (EXISTS, KeyAccess::INSPECT),
        Command::Operation(_) => (&operation::DECLARATION, KeyAccess::ALL),
        Command::Call(call) => (call.declaration(), KeyAccess::ALL),
        Command::Many(many) => match many.verb() {
            Verb::Get => (GET, KeyAccess::READ),
            Verb::Exists => (EXISTS, KeyAccess::INSPECT),
            Verb::Delete => (DEL, KeyAccess::WRITE),
            Verb::Set => (SET, KeyAccess::WRITE),
        },
    }
}

impl User {
    /// Whether the user's password admits a new node.
    pub fn may_add_nodes(&self) -> bool {
        self.is_on && self.may_run(JOIN)
    }

    /// Whether a client can log in as this user, and then change all users.
    pub(super) fn is_administrator(&self) -> bool {
        let can_log_in = self.is_on && (self.needs_no_password || !self.passwords.is_empty());
        can_log_in && self.may_run(SETUSER)
    }

    /// Whether the user can read, write or administer, and not only find a node and check its health.
    pub(super) fn has_access(&self) -> bool {
        const HARMLESS: &str = "acl|cat acl|genpass acl|whoami auth client|getname client|id \
                                client|info client|no-touch client|reply client|setinfo \
                                client|setname cluster command dbsize discard echo exec hello \
                                info lastsave leader multi ping quit readonly readwrite reset \
                                role select sentinel time unwatch wait waitaof";

        let is_harmless = |name: &str| {
            if matches!(name, "subscribe" | "unsubscribe") {
                return self.has_only_sentinel_channels();
            }
            let (command, subcommand) = name.split_once('|').unwrap_or_default();
            subcommand == "help" || HARMLESS.split(' ').any(|word| word == name || word == command)
        };

        // A rule may also name a command that only RESP has, such as MGET.
        self.named_commands().any(|name| !is_harmless(name))
            || self.commands().any(|command| !is_harmless(command.name))
    }

    /// The native commands, INCREX and the calls that the user may run.
    fn commands(&self) -> impl Iterator<Item = &'static Declaration> {
        let calls = crate::types::definitions().map(|definition| &definition.declaration);
        let all = NATIVE_COMMANDS.iter().copied().chain([&operation::DECLARATION]).chain(calls);
        all.filter(|command| self.may_run(command))
    }

    fn may_write(&self) -> bool {
        let writes =
            |command: &Declaration| self.has_writable_keys() && command.is_in(Category::Write);
        let publishes =
            |command: &Declaration| self.has_channels() && command.name.ends_with("publish");
        self.commands().any(|command| writes(command) || publishes(command))
    }

    /// Checks that the user has the permissions that a request needs. `calls` names the Redis commands
    /// that the client sent. Without one, the request is checked as the closest command.
    pub fn check_request(&self, calls: &Calls, request: &Request) -> Result<(), Denial> {
        let needed: &Declaration = match (request, calls) {
            (Request::Run { batch, .. }, _) => return self.check_batch(calls, batch),
            (_, Calls::One(command)) => command,
            (Request::Version | Request::Login { .. }, _) => return Ok(()),
            // A session takes memory on all nodes, and only writes need one.
            (Request::OpenSession, _) if self.may_write() => return Ok(()),
            (Request::OpenSession, _) => return Err(Denial::Command(self.name.clone(), "session")),
            (Request::Ping, _) => PING,
            (Request::Status | Request::Security | Request::Usage(_), _) => INFO,
            (Request::Problems, _) => INFO,
            (Request::Shards(order), _) if matches!(**order, Order::Layout | Order::Overview) => {
                INFO
            }
            (Request::Members | Request::ReadReplicas, _) => LEADER,
            // The transaction was authorised with its WAIT or WAITAOF.
            (Request::AwaitDurable { .. }, Calls::Many(_)) => return Ok(()),
            (Request::AwaitDurable { .. }, _) => WAIT,
            (Request::Join { .. } | Request::Found { .. } | Request::Shards(_), _) => JOIN,
            (Request::Replace { .. }, _) => {
                self.check_command(LEAVE)?;
                JOIN
            }
            (Request::Promote { .. }, _) => JOIN,
            (Request::Backup(_), _) => BACKUP,
            (Request::Leave { .. } | Request::Rebuild { .. }, _) => LEAVE,
            (Request::Transfer { .. }, _) => TRANSFER,
            (Request::Upgrade { .. }, _) => UPGRADE,
            (Request::Configure(_), _) => CONFIG_SET,
            (Request::Secure(SecurityChange::DeleteUsers(_)), _) => DELUSER,
            (Request::Secure(_), _) => SETUSER,
        };
        self.check_command(needed)
    }

    /// Checks the permissions for the channels, commands and keys of a batch, including watched keys.
    ///
    /// One Redis command can become several commands of the batch: MGET becomes a `Get` for each key.
    /// The user then needs the permission for MGET, which `calls` names, and not the one for GET.
    fn check_batch(&self, calls: &Calls, batch: &Batch) -> Result<(), Denial> {
        // Channels come first, because even an unrestricted user may lack some.
        for step in batch.commands.iter().flat_map(Command::steps) {
            if let Command::Call(call) = step {
                self.check_channels(call.declaration(), call.args().from(1))?;
            }
        }
        if self.is_unrestricted() {
            return Ok(());
        }

        // In order, each Redis command has produced the next `count` commands of the batch.
        const WHOLE_BATCH: u32 = u32::MAX;
        let mut rest = &batch.commands[..];
        let calls = match calls {
            Calls::One(command) => &[(*command, WHOLE_BATCH)][..],
            Calls::Many(calls) => calls,
            Calls::Implied | Calls::Exempt => &[],
        };
        for &(call, count) in calls {
            let (commands, later) = rest.split_at(rest.len().min(count as usize));
            self.check_call(call, commands)?;
            rest = later;
        }

        // No Redis command is named for the rest, as in a request of another protocol. Each of these
        // needs the permission for the Redis command with the same effect.
        self.check_effects(rest, &[])?;
        let only_inspects = false;
        for command in rest {
            self.check_keys(command, only_inspects)?;
        }

        for guard in &batch.guards {
            self.check_key(&guard.key.name, KeyAccess::INSPECT)?;
        }
        Ok(())
    }

    /// Checks a Redis command that the client has called, and the commands that were made of it.
    fn check_call(&self, call: &Declaration, commands: &[Command]) -> Result<(), Denial> {
        self.check_command(call)?;

        // The client's node may have made EVAL_RO of an EVAL whose script has `no-writes`.
        let is_read_only = |call: &Call| call.definition().has(Flags::READ_ONLY);
        let is_read_only_script = matches!(commands, [Command::Call(only)] if is_read_only(only));
        if call.is_in(Category::Scripting) && !is_read_only_script {
            self.check_effects(commands, &SYNONYMS)?;
        }

        // STRLEN and WATCH read a value, but don't reveal it.
        let only_inspects = matches!(call.keys, [keys] if keys.access == Access::INSPECT);
        commands.iter().try_for_each(|command| self.check_keys(command, only_inspects))
    }

    /// Checks that the user may run the Redis commands that have the same effects as these
    /// commands.
    fn check_effects(
        &self,
        commands: &[Command],
        synonyms: &[(&Declaration, &Declaration)],
    ) -> Result<(), Denial> {
        commands.iter().flat_map(Command::steps).try_for_each(|step| {
            let (needed, _) = meaning_of(step);
            let has_synonym =
                synonyms.iter().any(|&(one, other)| one == needed && self.may_run(other));
            let is_internal =
                matches!(step, Command::Call(call) if call.definition().has(Flags::INTERNAL));
            if has_synonym || is_internal { Ok(()) } else { self.check_command(needed) }
        })
    }

    /// Checks the access to each key of a command. `only_inspects` says that the client won't see the
    /// values, as with STRLEN, so [`KeyAccess::INSPECT`] is enough. It doesn't affect an `Operation` or
    /// a `Call`, which declare the access to each of their keys.
    fn check_keys(&self, command: &Command, only_inspects: bool) -> Result<(), Denial> {
        let mut needed = if only_inspects { KeyAccess::INSPECT } else { meaning_of(command).1 };
        match command {
            Command::When { tests, then } | Command::Chain { tests, then } => {
                tests.iter().try_for_each(|test| self.check_key(&test.key.name, needed))?;
                then.iter().try_for_each(|step| self.check_keys(step, only_inspects))
            }
            Command::Operation(increx) => self.check_key(&increx.key.name, Access::MODIFY.into()),
            Command::Call(call) => {
                if call.reads_other_keys() {
                    self.check_reads_all_keys()?;
                }
                let mut keys = call.named_keys().iter();
                keys.try_for_each(|(key, access)| self.check_key(&key.name, (*access).into()))
            }
            // If one pattern permits the prefix that all keys share, they needn't be checked one by one.
            Command::Many(many) if self.has_keys_with_prefix(many.common_prefix(), needed) => {
                Ok(())
            }
            Command::Many(many) => {
                let mut at = 0;
                let mut keys = std::iter::from_fn(|| many.next_key(&mut at));
                keys.try_for_each(|(name, _)| self.check_key(name, needed))
            }
            _ => {
                let mut denial: Option<Denial> = None;
                command.each_key(&mut |key| {
                    if denial.is_none() {
                        denial = self.check_key(&key.name, needed).err();
                    }
                    // A second key is the target of RENAME or COPY.
                    needed = KeyAccess::WRITE;
                });
                denial.map_or(Ok(()), Err)
            }
        }
    }
}
