//! The state of a connection, and the commands that change it.

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::call::{Call, CommandError, Continuation, Plan, PlanResult, SYNTAX};
use super::format::Format;
use super::scripts::LoadedTexts;
use super::{REDIS_VERSION, table};
use crate::encoding::parse_i64;
use crate::protocol::node_context::{ClientDescription, NodeContext};
use crate::request::{Command, Consistency, Guard, Key};

/// The maximum length of a connection's name, and of a library's name and version.
const MAX_NAME_BYTES: usize = 1 << 10;

/// The maximum number of keys that a connection can watch.
const MAX_WATCHED_KEYS: usize = 1000;

/// Which replies the client wants, as CLIENT REPLY sets it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplyMode {
    /// All replies.
    On,
    /// No replies.
    Off,
    /// All replies except that to the current command.
    SkipThis,
    /// All replies except those to the current command and to the next one.
    SkipNext,
}

/// The commands since MULTI.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    pub(super) commands: Vec<Command>,
    pub(super) formats: Vec<(&'static str, Format)>,
    /// The memory that the transaction takes, in bytes.
    pub(super) bytes: usize,
    /// Number of commands that take long while the reply to EXEC is written.
    pub(super) slow_commands: usize,
    /// Whether a command was refused, so that EXEC fails.
    pub(super) failed: bool,
    /// The settings before MULTI. They return if EXEC fails.
    pub(super) previous_settings: ConnectionSettings,
}

/// Settings that a client chooses for its connection. If they change in a transaction, its later
/// commands use the new ones already.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ConnectionSettings {
    pub(super) db: u8,
    pub(super) name: Bytes,
    pub(super) consistency: Consistency,
}

/// The state of a connection.
pub(super) struct Session {
    /// The number of the connection.
    pub(super) id: u64,
    /// Whether the client has chosen RESP3 with HELLO.
    pub(super) resp3: bool,
    pub(super) settings: ConnectionSettings,
    pub(super) reply_mode: ReplyMode,
    pub(super) transaction: Option<Transaction>,
    /// The keys that WATCH has read, with their versions.
    pub(super) watched: Vec<Guard>,
    /// The scripts that the client has loaded, in addition to those that every connection knows.
    pub(super) scripts: LoadedTexts,
    /// Whether the connection closes after the current reply, because of QUIT or CLIENT KILL.
    pub(super) is_closing: bool,
    /// Name and version of the client's library, from CLIENT SETINFO.
    library: [String; 2],
    rng: SmallRng,
}

impl Session {
    pub(super) fn new(id: u64, seed: u64) -> Self {
        Self {
            id,
            resp3: false,
            settings: ConnectionSettings::default(),
            reply_mode: ReplyMode::On,
            transaction: None,
            watched: Vec::new(),
            scripts: LoadedTexts::default(),
            is_closing: false,
            library: Default::default(),
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    pub(super) fn random(&mut self) -> u64 {
        self.rng.random()
    }

    /// Whether the client wants the reply to the current command. Has to be called exactly once per
    /// command, because CLIENT REPLY SKIP counts them.
    pub(super) fn wants_reply(&mut self) -> bool {
        let reply_mode = self.reply_mode;
        self.reply_mode = match reply_mode {
            ReplyMode::SkipNext => ReplyMode::SkipThis,
            ReplyMode::SkipThis => ReplyMode::On,
            ReplyMode::On | ReplyMode::Off => reply_mode,
        };
        reply_mode == ReplyMode::On
    }

    /// Tells the node what CLIENT LIST shows of this connection.
    pub(super) fn publish_description(&self, node: &mut dyn NodeContext) {
        let [library, library_version] = self.library.clone();
        node.set_description(ClientDescription {
            name: String::from_utf8_lossy(&self.settings.name).into_owned(),
            library,
            library_version,
            db: self.settings.db,
            resp: if self.resp3 { 3 } else { 2 },
            queued: self.transaction.as_ref().map(|transaction| transaction.formats.len()),
        });
    }

    /// Ends the transaction and the watch, and resets the protocol version, the settings and the
    /// reply mode.
    fn reset(&mut self) {
        self.discard();
        (self.resp3, self.settings, self.reply_mode) =
            (false, ConnectionSettings::default(), ReplyMode::On);
    }

    /// Ends the transaction and the watch without executing anything.
    pub(super) fn discard(&mut self) {
        if let Some(transaction) = self.transaction.take() {
            self.settings = transaction.previous_settings;
        }
        self.watched.clear();
    }
}

pub(super) fn ping(call: &mut Call<'_>) -> PlanResult {
    match call.count() {
        1 => Ok(Plan::Reply(Bytes::from_static(b"+PONG\r\n"))),
        2 => Ok(call.reply(|out| out.bulk(call.get(1)))),
        _ => Err(table::wrong_arity("ping")),
    }
}

pub(super) fn echo(call: &mut Call<'_>) -> PlanResult {
    Ok(call.reply(|out| out.bulk(call.get(1))))
}

pub(super) fn select(call: &mut Call<'_>) -> PlanResult {
    call.session.settings.db = call.db(1)?;
    call.ok()
}

pub(super) fn quit(call: &mut Call<'_>) -> PlanResult {
    call.session.is_closing = true;
    call.ok()
}

pub(super) fn reset(call: &mut Call<'_>) -> PlanResult {
    call.session.reset();
    Ok(Plan::Reply(Bytes::from_static(b"+RESET\r\n")))
}

pub(super) fn readonly(call: &mut Call<'_>) -> PlanResult {
    call.session.settings.consistency = Consistency::Stale;
    call.ok()
}

pub(super) fn readwrite(call: &mut Call<'_>) -> PlanResult {
    call.session.settings.consistency = Consistency::Linearizable;
    call.ok()
}

/// There are no passwords, so every client is the user `default`.
fn check_user(name: &[u8]) -> Result<(), CommandError> {
    if name == b"default" {
        return Ok(());
    }
    Err("WRONGPASS invalid username-password pair or user is disabled.".into())
}

pub(super) fn auth(call: &mut Call<'_>) -> PlanResult {
    match call.count() {
        2 => Err("ERR AUTH <password> called without any password configured for the default \
                  user. Are you sure your configuration is correct?"
            .into()),
        3 => check_user(call.get(1)).and_then(|()| call.ok()),
        _ => Err(SYNTAX),
    }
}

/// Accepts printable ASCII characters without spaces, as Redis does for names.
fn check_name(name: &[u8], what: &str) -> Result<(), CommandError> {
    if name.len() > MAX_NAME_BYTES {
        return Err(format!("ERR {what} exceed the limit of {MAX_NAME_BYTES} bytes").into());
    }
    if name.iter().all(|byte| (b'!'..=b'~').contains(byte)) {
        return Ok(());
    }
    Err(format!("ERR {what} cannot contain spaces, newlines or special characters.").into())
}

pub(super) fn hello(call: &mut Call<'_>) -> PlanResult {
    let mut resp3 = call.session.resp3;
    if call.count() > 1 {
        resp3 = match parse_i64(call.get(1)) {
            Some(2) => false,
            Some(3) => true,
            Some(_) => return Err("NOPROTO unsupported protocol version".into()),
            None => return Err("ERR Protocol version is not an integer or out of range".into()),
        };
    }
    let (mut i, mut name) = (2, None);
    while i < call.count() {
        let more = call.count() - i - 1;
        if call.is(i, "AUTH") && more >= 2 {
            check_user(call.get(i + 1))?;
            i += 3;
        } else if call.is(i, "SETNAME") && more >= 1 {
            check_name(call.get(i + 1), "Client names")?;
            name = Some(Bytes::copy_from_slice(call.get(i + 1)));
            i += 2;
        } else {
            return Err(format!("ERR Syntax error in HELLO option '{}'", call.text(i)).into());
        }
    }
    call.session.resp3 = resp3;
    if let Some(name) = name {
        call.session.settings.name = name;
    }
    Ok(call.reply(|out| {
        out.map(7);
        out.bulks(["server", "redis", "version", REDIS_VERSION, "proto"]);
        out.integer(if resp3 { 3 } else { 2 });
        out.bulk("id");
        out.integer(call.session.id.cast_signed());
        // Every node accepts writes, and forwards them if it isn't the leader.
        out.bulks(["mode", "standalone", "role", "master", "modules"]);
        out.array(0);
    }))
}

pub(super) fn client_id(call: &mut Call<'_>) -> PlanResult {
    Ok(call.reply(|out| out.integer(call.session.id.cast_signed())))
}

pub(super) fn client_getname(call: &mut Call<'_>) -> PlanResult {
    Ok(call.reply(|out| match &call.session.settings.name[..] {
        [] => out.null(),
        name => out.bulk(name),
    }))
}

pub(super) fn client_setname(call: &mut Call<'_>) -> PlanResult {
    check_name(call.get(2), "Client names")?;
    call.session.settings.name = Bytes::copy_from_slice(call.get(2));
    call.ok()
}

/// CLIENT SETINFO names the client's library.
pub(super) fn client_setinfo(call: &mut Call<'_>) -> PlanResult {
    for (i, attribute) in ["lib-name", "lib-ver"].into_iter().enumerate() {
        if call.is(2, attribute) {
            check_name(call.get(3), attribute)?;
            call.session.library[i] = call.text(3).into_owned();
            return call.ok();
        }
    }
    Err(format!("ERR Unrecognized option '{}'", call.text(2)).into())
}

/// CLIENT NO-EVICT and NO-TOUCH have no effect: clients are never evicted, and their commands
/// always count as uses of a key.
pub(super) fn client_switch(call: &mut Call<'_>) -> PlanResult {
    if call.is(2, "ON") || call.is(2, "OFF") { call.ok() } else { Err(SYNTAX) }
}

pub(super) fn client_reply(call: &mut Call<'_>) -> PlanResult {
    // The new mode applies to this reply already, so only ON gets one.
    call.session.reply_mode = match &call.get(2).to_ascii_uppercase()[..] {
        b"ON" => ReplyMode::On,
        b"OFF" => ReplyMode::Off,
        b"SKIP" if call.session.reply_mode == ReplyMode::Off => ReplyMode::Off,
        b"SKIP" => ReplyMode::SkipNext,
        _ => return Err(SYNTAX),
    };
    call.ok()
}

pub(super) fn multi(call: &mut Call<'_>) -> PlanResult {
    if call.session.is_in_transaction() {
        return Err("ERR MULTI calls can not be nested".into());
    }
    let previous_settings = call.session.settings.clone();
    call.session.transaction = Some(Transaction { previous_settings, ..Transaction::default() });
    call.ok()
}

pub(super) fn discard(call: &mut Call<'_>) -> PlanResult {
    if !call.session.is_in_transaction() {
        return Err("ERR DISCARD without MULTI".into());
    }
    call.session.discard();
    call.ok()
}

pub(super) fn watch(call: &mut Call<'_>) -> PlanResult {
    if call.session.is_in_transaction() {
        return Err("ERR WATCH inside MULTI is not allowed".into());
    }
    let too_many = || Err(format!("ERR more than {MAX_WATCHED_KEYS} keys are watched").into());
    // Checked first, because each key is compared with all keys before it.
    if call.count() > 1 + MAX_WATCHED_KEYS {
        return too_many();
    }
    let mut keys = Vec::new();
    for i in 1..call.count() {
        // A copy, because a slice would keep the whole input buffer in memory.
        let (db, name) = (call.session.settings.db, Bytes::copy_from_slice(call.get(i)));
        let key = Key { db, name };
        let is_watched = |guard: &Guard| guard.key == key;
        if !keys.contains(&key) && !call.session.watched.iter().any(is_watched) {
            keys.push(key);
        }
        // The keys of earlier WATCH commands count as well.
        if keys.len() + call.session.watched.len() > MAX_WATCHED_KEYS {
            return too_many();
        }
    }
    let reads = keys.iter().cloned().map(Command::Get).collect();
    Ok(Plan::Request(
        table::batch_request(reads, call.session.settings.consistency),
        Continuation::Watch(keys),
    ))
}

pub(super) fn unwatch(call: &mut Call<'_>) -> PlanResult {
    // In a transaction, UNWATCH would run after EXEC has checked the watched keys.
    if !call.session.is_in_transaction() {
        call.session.watched.clear();
    }
    call.ok()
}
