//! The commands that change the state of a connection, including MULTI and its relatives.

use bytes::Bytes;

use super::call::{Call, Continuation, Plan, PlanResult, batch_request, commands};
use super::session::{Exec, REDIS_VERSION, ReplyMode, Transaction};
use super::subscriptions;
use crate::acl::Calls;
use crate::encoding::parse_i64;
use crate::protocol::node_context::LoginScope;
use crate::request::security::DEFAULT_USER;
use crate::request::syntax::{CommandError, SYNTAX, wrong_arity};
use crate::request::{Batch, Category, Command, Consistency, Guard, Key, Request};

commands! {
    group "connection"
    /// Logs in.
    "auth" -2 LOCAL [Fast Connection] => auth;
    /// Returns the connection's name.
    "client|getname" 2 LOCAL [Connection] => |call| {
        call.reply(|out| match &call.session.settings.name[..] {
            [] => out.null(),
            name => out.bulk(name),
        })
    };
    /// Returns the connection's number.
    "client|id" 2 LOCAL [Connection] =>
        |call| call.reply(|out| out.integer(call.session.id.cast_signed()));
    /// Has no effect.
    "client|no-evict" 3 LOCAL [Admin Connection] => client_switch;
    /// Has no effect.
    "client|no-touch" 3 LOCAL [Connection] => client_switch;
    /// Chooses which replies are sent.
    "client|reply" 3 NO_MULTI [Connection] => |call| {
        // The new mode applies to this reply already, so only ON gets one.
        call.session.reply_mode = match &call.get(2).to_ascii_uppercase()[..] {
            b"ON" => ReplyMode::On,
            b"OFF" => ReplyMode::Off,
            b"SKIP" if call.session.reply_mode == ReplyMode::Off => ReplyMode::Off,
            b"SKIP" => ReplyMode::SkipNext,
            _ => return Err(SYNTAX),
        };
        call.ok()
    };
    /// Sets the name or version of the client's library.
    "client|setinfo" 4 NODE [Connection] => |call| {
        for (i, attribute) in ["lib-name", "lib-ver"].into_iter().enumerate() {
            if call.is(2, attribute) {
                check_name(call.get(3), attribute)?;
                call.session.library[i] = call.text(3).into_owned();
                return call.ok();
            }
        }
        Err(format!("ERR Unrecognized option '{}'", call.text(2)).into())
    };
    /// Names the connection.
    "client|setname" 3 LOCAL [Connection] => |call| {
        check_name(call.get(2), "Client names")?;
        call.session.settings.name = Bytes::copy_from_slice(call.get(2));
        call.ok()
    };
    /// Returns its argument.
    "echo" 2 LOCAL [Fast Connection] => |call| call.reply(|out| out.bulk(call.get(1)));
    /// Chooses the version of the protocol, and logs in.
    "hello" -1 NO_MULTI [Fast Connection] => hello;
    /// Returns PONG if the node can serve clients.
    "ping" -1 LOCAL [Fast Connection] => |call| {
        match (call.count(), call.node.availability().error()) {
            (3.., _) => Err(wrong_arity("ping")),
            (count, _) if call.session.only_listens() => {
                let text = if count == 2 { call.get(1) } else { b"" };
                call.reply(|out| out.list(&[b"pong", text]))
            }
            (_, Some(error)) => Err(error.into()),
            (2, _) => call.reply(|out| out.bulk(call.get(1))),
            _ => Ok(Plan::Reply(Bytes::from_static(b"+PONG\r\n"))),
        }
    };
    /// Closes the connection.
    "quit" -1 IMMEDIATE [Fast Connection] => |call| {
        call.session.is_closing = true;
        call.ok()
    };
    /// Allows stale reads on this connection.
    "readonly" 1 LOCAL [Fast Connection] => |call| {
        call.session.settings.consistency = Consistency::Stale;
        call.ok()
    };
    /// Makes the reads of this connection linearizable again.
    "readwrite" 1 LOCAL [Fast Connection] => |call| {
        call.session.settings.consistency = Consistency::Linearizable;
        call.ok()
    };
    /// Resets the connection.
    "reset" 1 IMMEDIATE [Fast Connection] => |call| {
        let plan = subscriptions::end_all(call.session, Bytes::from_static(b"+RESET\r\n"));
        call.session.discard();
        call.node.log_out();
        call.node.set_monitor(false);
        call.session.resp3 = false;
        call.session.settings = Default::default();
        call.session.reply_mode = ReplyMode::On;
        Ok(plan)
    };
    /// Selects a database.
    "select" 2 LOCAL [Fast Connection] => |call| {
        if call.session.knows_slots && call.db(1)? != 0 {
            return Err("ERR SELECT is not allowed in cluster mode".into());
        }
        call.session.settings.db = call.db(1)?;
        call.ok()
    };

    group "transactions"
    /// Cancels a transaction.
    "discard" 1 IMMEDIATE [Fast Transaction] => |call| {
        if !call.session.is_in_transaction() {
            return Err("ERR DISCARD without MULTI".into());
        }
        call.session.discard();
        call.ok()
    };
    /// Executes a transaction atomically.
    "exec" 1 IMMEDIATE [Transaction] => exec;
    /// Begins a transaction.
    "multi" 1 IMMEDIATE [Fast Transaction] => multi;
    /// Forgets the watched keys.
    "unwatch" 1 LOCAL [Fast Transaction] => |call| {
        // In a transaction, UNWATCH would run after EXEC has checked the watched keys.
        if !call.session.is_in_transaction() {
            call.session.watched.clear();
        }
        call.ok()
    };
    /// Makes EXEC fail if one of these keys changes.
    "watch" -2 IMMEDIATE [Fast Transaction] [INSPECT.rest(1, 1)] => watch;
}

/// The maximum length of a connection's name, and of a library's name and version.
const MAX_NAME_BYTES: usize = 1 << 10;

/// The maximum number of keys that a connection can watch.
const MAX_WATCHED_KEYS: usize = 1000;

fn auth(call: &mut Call<'_>) -> PlanResult {
    let user = match call.count() {
        2 if call.node.catch_up().is_pending() => return Ok(Plan::Pending),
        2 if call.node.users().default_user().needs_no_password => {
            return Err("ERR AUTH <password> called without any password configured for the \
                        default user. Are you sure your configuration is correct?"
                .into());
        }
        2 => DEFAULT_USER.as_bytes(),
        3 => call.words.get(1),
        _ => return Err(SYNTAX),
    };
    let password = call.words.get(call.count() - 1);
    let verdict = call.node.log_in(user, password, LoginScope::Connection)?;
    if verdict.is_pending() { Ok(Plan::Pending) } else { call.ok() }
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

fn hello(call: &mut Call<'_>) -> PlanResult {
    let mut resp3 = call.session.resp3;
    if call.count() > 1 {
        resp3 = match parse_i64(call.get(1)) {
            Some(2) => false,
            Some(3) => true,
            Some(_) => return Err("NOPROTO unsupported protocol version".into()),
            None => return Err("ERR Protocol version is not an integer or out of range".into()),
        };
    }
    let (mut i, mut credentials, mut name) = (2, None, call.session.settings.name.clone());
    while i < call.count() {
        let more = call.count() - i - 1;
        if call.is(i, "AUTH") && more >= 2 {
            credentials = Some((call.words.get(i + 1), call.words.get(i + 2)));
            i += 3;
        } else if call.is(i, "SETNAME") && more >= 1 {
            check_name(call.get(i + 1), "Client names")?;
            name = Bytes::copy_from_slice(call.get(i + 1));
            i += 2;
        } else {
            return Err(format!("ERR Syntax error in HELLO option '{}'", call.text(i)).into());
        }
    }
    let verdict = match credentials {
        Some((user, password)) => call.node.log_in(user, password, LoginScope::Connection)?,
        None => call.node.check_login().map_err(|_| {
            "NOAUTH HELLO must be called with the client already authenticated, or with the \
             option AUTH <user> <password>"
        })?,
    };
    if verdict.is_pending() {
        return Ok(Plan::Pending);
    }
    call.session.resp3 = resp3;
    call.session.settings.name = name;
    call.reply(|out| {
        out.map(7);
        out.bulks(["server", "redis", "version", REDIS_VERSION, "proto"]);
        out.integer(if resp3 { 3 } else { 2 });
        out.bulk("id");
        out.integer(call.session.id.cast_signed());
        // Every node accepts writes, and forwards them if it isn't the leader.
        let mode = if call.session.knows_slots { "cluster" } else { "standalone" };
        out.bulks(["mode", mode, "role", "master", "modules"]);
        out.array(0);
    })
}

/// CLIENT NO-EVICT and NO-TOUCH have no effect: the limits on buffers hold for every client, and
/// its commands always count as uses of a key.
fn client_switch(call: &mut Call<'_>) -> PlanResult {
    if call.is(2, "ON") || call.is(2, "OFF") { call.ok() } else { Err(SYNTAX) }
}

fn multi(call: &mut Call<'_>) -> PlanResult {
    if call.session.is_in_transaction() {
        return Err("ERR MULTI calls can not be nested".into());
    }
    let previous_settings = call.session.settings.clone();
    call.session.transaction = Some(Transaction { previous_settings, ..Transaction::default() });
    call.ok()
}

fn watch(call: &mut Call<'_>) -> PlanResult {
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
    let request = batch_request(reads, call.session.settings.consistency);
    Ok(Plan::Request((request, Continuation::Watch(keys))))
}

fn exec(call: &mut Call<'_>) -> PlanResult {
    // After READONLY, a lagging node would judge an administrator's commands by old rights.
    let administers = |it: &Transaction| {
        it.previous_settings.consistency == Consistency::Stale
            && it.calls.iter().any(|(command, _)| command.is_in(Category::Admin))
    };
    if call.session.transaction.as_ref().is_some_and(administers)
        && call.node.catch_up().is_pending()
    {
        return Ok(Plan::Pending);
    }
    let transaction = call.session.transaction.take().ok_or("ERR EXEC without MULTI")?;
    let guards = std::mem::take(&mut call.session.watched);
    let after = std::mem::replace(&mut call.session.settings, transaction.previous_settings);
    let settings = (after != call.session.settings).then_some(after);
    if transaction.failed {
        return Err("EXECABORT Transaction discarded because of previous errors.".into());
    }
    // The group checks the rights to MULTI and EXEC too.
    let own = COMMANDS.iter().filter(|spec| matches!(spec.name, "multi" | "exec"));
    let calls = own.map(|spec| (&spec.declaration, 0)).chain(transaction.calls);
    call.session.calls = Calls::Many(calls.collect::<Vec<_>>().into());
    let batch = Batch { guards, commands: transaction.commands };
    let consistency = call.session.settings.consistency;
    let request = Request::Run { batch, consistency, session: None };
    let exec =
        Exec { queued: transaction.queued, settings, answers: Vec::new(), configure_error: None };
    Ok(Plan::Request((request, Continuation::Exec(Box::new(exec)))))
}
