//! The commands that log a connection in, and that change its own settings.

use std::task::Poll;

use bytes::Bytes;

use super::{subscriptions, tracking};
use crate::commands::context::node_context::LoginScope;
use crate::commands::plan::{Invocation, Plan, PlanResult, Spec};
use crate::commands::reply::writer::Dialect;
use crate::commands::state::{Port, REDIS_VERSION, ReplyMode};
use crate::request::Consistency;
use crate::request::security::DEFAULT_USER;
use crate::request::syntax::{CommandError, SYNTAX, wrong_arity};
use crate::types::base::limit_errors::NAME_TOO_LONG;
use crate::types::{Args, commands};
use crate::util::encoding::parse_i64;

commands! {
    static COMMANDS: [Spec];

    group "connection"
    /// Logs in.
    "AUTH [username] password"
    "auth" -2 [LOCAL NO_SCRIPT NO_LOGIN NEEDS_RESP] [Fast Connection], shown_args: Some(|_| 1) =>
        auth;
    /// Returns the connection's name.
    "CLIENT GETNAME"
    "client|getname" 2 [LOCAL NO_SCRIPT] [Connection] => |call| {
        call.reply(|out| match &call.state.settings.name[..] {
            [] => out.null(),
            name => out.bulk(name),
        })
    };
    /// Returns the connection's id.
    "CLIENT ID"
    "client|id" 2 [LOCAL NO_SCRIPT] [Connection] =>
        |call| call.reply(|out| out.integer(call.state.id.cast_signed()));
    /// Has no effect.
    "CLIENT NO-EVICT <ON | OFF>"
    "client|no-evict" 3 [LOCAL NO_SCRIPT] [Admin Connection] => |call| {
        call.state.settings.no_evict = parse_switch(call)?;
        call.ok()
    };
    /// Chooses whether reads leave the idle time and the frequency of their keys alone.
    "CLIENT NO-TOUCH <ON | OFF>"
    "client|no-touch" 3 [LOCAL NO_SCRIPT] [Connection] => |call| {
        call.state.settings.no_touch = parse_switch(call)?;
        call.ok()
    };
    /// Chooses which replies are sent.
    "CLIENT REPLY <ON | OFF | SKIP>"
    "client|reply" 3 [LOCAL NO_MULTI NO_SCRIPT NEEDS_RESP] [Connection] => |call| {
        // The new mode applies to this reply already, so only ON gets one.
        call.state.reply_mode = match &call[2].to_ascii_uppercase()[..] {
            b"ON" => ReplyMode::On,
            b"OFF" => ReplyMode::Off,
            b"SKIP" if call.state.reply_mode == ReplyMode::Off => ReplyMode::Off,
            b"SKIP" => ReplyMode::SkipNext,
            _ => return Err(SYNTAX),
        };
        call.ok()
    };
    /// Sets the name or version of the client's library.
    "CLIENT SETINFO <LIB-NAME libname | LIB-VER libver>"
    "client|setinfo" 4 [LOCAL AT_EXEC NO_SCRIPT FOR_GUESTS] [Connection] => |call| {
        for (i, attribute) in ["lib-name", "lib-ver"].into_iter().enumerate() {
            if call.is(2, attribute) {
                check_name(&call[3], attribute)?;
                call.state.library[i] = call.text(3).into_owned();
                return call.ok();
            }
        }
        Err(format!("ERR Unrecognized option '{}'", call.text(2)).into())
    }, check_limits: |call| check_name_length(&call[3]);
    /// Names the connection.
    "CLIENT SETNAME connection-name"
    "client|setname" 3 [LOCAL NO_SCRIPT FOR_GUESTS] [Connection] => |call| {
        check_name(&call[2], "Client names")?;
        call.state.settings.name = Bytes::copy_from_slice(&call[2]);
        call.ok()
    };
    /// Returns its argument.
    "ECHO message"
    "echo" 2 [LOCAL] [Fast Connection] => |call| call.reply(|out| out.bulk(&call[1]));
    /// Chooses the version of the protocol, and logs in.
    "HELLO [protover [AUTH username password] [SETNAME clientname]]"
    "hello" -1 [LOCAL NO_MULTI NO_SCRIPT NO_LOGIN NEEDS_RESP] [Fast Connection],
        shown_args: Some(args_before_login) => hello;
    /// Returns PONG if the node can serve clients.
    "PING [message]"
    "ping" -1 [LOCAL FOR_SUBSCRIBERS FOR_GUESTS] [Fast Connection] => |call| {
        match (call.len(), call.node.availability().error()) {
            (3.., _) => Err(wrong_arity("ping")),
            (count, _) if call.state.only_listens() => {
                let text = if count == 2 { &call[1] } else { &[] };
                call.reply(|out| out.list(&[b"pong", text]))
            }
            // After LOADING, redis-py would repeat the transaction, although it has run.
            (_, Some(error)) if call.state.is_in_transaction() => {
                let (_code, text) = error.split_once(' ').unwrap_or_default();
                Err(format!("BUSY {text}").into())
            }
            (_, Some(error)) => Err(error.into()),
            (2, _) => call.reply(|out| out.bulk(&call[1])),
            _ => Ok(Plan::Reply(call.state.dialect.status("+PONG\r\n"))),
        }
    };
    /// Allows stale reads on this connection.
    "READONLY"
    "readonly" 1 [LOCAL NO_SCRIPT NEEDS_RESP] [Fast Connection] => |call| {
        call.state.settings.is_readonly = true;
        // Clients of Redis Cluster send this by themselves, so their users haven't asked for stale data.
        if !call.state.knows_slots() {
            call.state.settings.consistency = Consistency::Stale;
        }
        call.ok()
    };
    /// Makes the reads of this connection linearizable again.
    "READWRITE"
    "readwrite" 1 [LOCAL NO_SCRIPT NEEDS_RESP] [Fast Connection] => |call| {
        call.state.settings.is_readonly = false;
        call.state.settings.consistency = Consistency::Linearizable;
        call.ok()
    };
    /// Resets the connection.
    "RESET"
    "reset" 1 [LOCAL IMMEDIATE NO_SCRIPT NO_LOGIN NEEDS_RESP FOR_SUBSCRIBERS]
        [Fast Connection] => |call| {
        let reply = call.state.dialect.status("+RESET\r\n");
        let plan = subscriptions::end_all(call.state, reply);
        tracking::turn_off(call);
        call.state.discard();
        call.node.log_out();
        call.node.set_monitor(false);
        call.state.dialect = Dialect::Resp2;
        call.state.settings = Default::default();
        call.state.reply_mode = ReplyMode::On;
        Ok(plan)
    };
    /// Selects a database.
    "SELECT index"
    "select" 2 [LOCAL NEEDS_RESP] [Fast Connection] => |call| {
        if call.state.knows_slots() && call.db(1)? != 0 {
            return Err("ERR SELECT is not allowed in cluster mode".into());
        }
        call.state.settings.db = call.db(1)?;
        call.ok()
    };
}

/// The maximum length of a connection's name, and of a library's name and version.
const MAX_NAME_BYTES: usize = 1 << 10;

fn auth(call: &mut Invocation<'_>) -> PlanResult {
    let user = match call.len() {
        2 if call.node.catch_up().is_pending() => return Ok(Plan::Pending),
        2 if call.node.view().users.knows_no_password() => {
            return Err("ERR AUTH <password> called without any password configured for the \
                        default user. Are you sure your configuration is correct?"
                .into());
        }
        2 => DEFAULT_USER.as_bytes(),
        3 => &call.args[1],
        _ => return Err(SYNTAX),
    };

    let password = &call.args[call.len() - 1];
    let verdict = call.node.log_in(user, password, LoginScope::Connection)?;
    if verdict.is_pending() { Ok(Plan::Pending) } else { call.ok() }
}

fn check_name_length(name: &[u8]) -> Result<(), CommandError> {
    if name.len() <= MAX_NAME_BYTES { Ok(()) } else { Err(NAME_TOO_LONG.into()) }
}

/// Accepts printable ASCII characters without spaces, as Redis does for names.
fn check_name(name: &[u8], what: &str) -> Result<(), CommandError> {
    check_name_length(name)?;
    if name.iter().all(|byte| (b'!'..=b'~').contains(byte)) {
        return Ok(());
    }
    Err(format!("ERR {what} cannot contain spaces, newlines or special characters.").into())
}

/// The number of arguments of HELLO that precede the first one which may be a password.
fn args_before_login(args: &Args) -> usize {
    if args.get(1).and_then(parse_i64).is_none() {
        return 1;
    }
    2 + usize::from(args.is(2, "AUTH"))
}

/// The arguments of HELLO. The connection's current settings stand in for those that are missing.
struct HelloOptions<'a> {
    dialect: Dialect,
    /// The user and the password.
    credentials: Option<(&'a [u8], &'a [u8])>,
    name: Bytes,
}

fn parse_hello<'a>(call: &Invocation<'a>) -> Result<HelloOptions<'a>, CommandError> {
    let mut dialect = call.state.dialect;
    if call.len() > 1 {
        dialect = match parse_i64(&call[1]) {
            Some(2) => Dialect::Resp2,
            Some(3) => Dialect::Resp3,
            Some(_) => return Err("NOPROTO unsupported protocol version".into()),
            None => return Err("ERR Protocol version is not an integer or out of range".into()),
        };
    }

    let mut credentials = None;
    let mut name = call.state.settings.name.clone();
    let mut i = 2;
    while i < call.len() {
        let more = call.len() - i - 1;
        if call.is(i, "AUTH") && more >= 2 {
            credentials = Some((&call.args[i + 1], &call.args[i + 2]));
            i += 3;
        } else if call.is(i, "SETNAME") && more >= 1 {
            check_name(&call[i + 1], "Client names")?;
            name = Bytes::copy_from_slice(&call[i + 1]);
            i += 2;
        } else {
            return Err(format!("ERR Syntax error in HELLO option '{}'", call.text(i)).into());
        }
    }
    Ok(HelloOptions { dialect, credentials, name })
}

fn hello(call: &mut Invocation<'_>) -> PlanResult {
    let HelloOptions { dialect, credentials, name } = parse_hello(call)?;

    // The settings change only if the login succeeds.
    let verdict = match credentials {
        Some((user, password)) => call.node.log_in(user, password, LoginScope::Connection)?,
        None if call.node.is_sentinel_guest() => Poll::Ready(()),
        None => call.node.check_login().map_err(|_| {
            "NOAUTH HELLO must be called with the client already authenticated, or with the \
             option AUTH <user> <password>"
        })?,
    };
    if verdict.is_pending() {
        return Ok(Plan::Pending);
    }

    call.state.dialect = dialect;
    call.state.settings.name = name;

    let role = match call.state.port {
        Port::Sentinel => None,
        // In this reply alone, Redis has the newer word for a slave.
        _ if call.node.view().directory.master_at(call.state.port == Port::Cluster).is_some() => {
            Some("replica")
        }
        Port::Cluster | Port::Usual => Some("master"),
    };

    call.reply(|out| {
        out.map(6 + usize::from(role.is_some()));
        out.bulks(["server", "redis", "version", REDIS_VERSION, "proto"]);
        out.integer(if dialect == Dialect::Resp3 { 3 } else { 2 });
        out.bulk("id");
        out.integer(call.state.id.cast_signed());
        out.bulks(["mode", call.state.port.mode()]);
        if let Some(role) = role {
            out.bulks(["role", role]);
        }
        out.bulk("modules");
        out.array(0);
    })
}

/// Parses the ON or OFF of CLIENT NO-EVICT and NO-TOUCH. The first only sets a flag in CLIENT LIST,
/// because the limits on buffers hold for every client.
fn parse_switch(call: &Invocation<'_>) -> Result<bool, CommandError> {
    if call.is(2, "ON") || call.is(2, "OFF") { Ok(call.is(2, "ON")) } else { Err(SYNTAX) }
}
