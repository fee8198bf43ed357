//! QUIT, and CLIENT LIST, INFO, KILL, UNBLOCK and PAUSE: commands about clients.
//!
//! A node executes the last three itself, and then has the other nodes execute them; see
//! `replica/shards/client_commands.rs`.
//!
//! A command with the id of one of the node's own clients isn't sent on. A silent node causes no
//! error if another node has the client with that id. A node answers a pause only once its clients'
//! earlier writes have ended, and counts the pause from the time at which it receives it.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use crate::commands::context::node_context::{
    Buffers, ClientDescription, ClientInfo, Pause, Traffic,
};
use crate::commands::plan::{Continuation, ExecutedHere, Invocation, Plan, PlanResult, Spec};
use crate::commands::reply::writer::ReplyWriter;
use crate::request::Reply;
use crate::request::client_command::{ClientCommand, KillFilter, Tally};
use crate::request::shards::{Order, result_of};
use crate::request::syntax::{CommandError, SYNTAX};
use crate::types::Unblock;
use crate::types::commands;
use crate::util::encoding::parse_i64;

/// CLIENT KILL keeps this much of an address. No client's address is as long, so none matches a longer one.
const ADDRESS_BYTES: usize = 128;

commands! {
    static COMMANDS: [Spec];

    group "connection"
    /// Closes the connection.
    "QUIT"
    "quit" -1 [LOCAL IMMEDIATE NO_SCRIPT NO_LOGIN NEEDS_RESP FOR_SUBSCRIBERS]
        [Fast Connection] => |call| {
        call.state.is_closing = true;
        call.ok()
    };
    /// Describes this connection.
    "CLIENT INFO"
    "client|info" 2 [LOCAL NO_SCRIPT] [Connection] => |call| {
        let own = call.node.own_client().as_ref().map(client_line).unwrap_or_default() + "\n";
        call.reply(|out| out.verbatim(&own))
    };
    /// Describes all connections of the node, and the named ones of the other nodes.
    "CLIENT LIST [TYPE <NORMAL | PUBSUB> | ID client-id [client-id ...]]"
    "client|list" -2 [LOCAL NO_SCRIPT] [Admin Connection] => client_list;
    /// Closes connections.
    "CLIENT KILL <ip:port | <ID client-id | TYPE <NORMAL | PUBSUB> | USER username | ADDR ip:port \
     | LADDR ip:port | SKIPME <YES | NO> | MAXAGE maxage> ...>"
    "client|kill" -3 [LOCAL AT_EXEC NO_SCRIPT] [Admin Connection] => client_kill,
        check_limits: |call| call.check_arg_limit();
    /// Delays the commands of all clients.
    "CLIENT PAUSE timeout [WRITE | ALL]"
    "client|pause" -3 [LOCAL AT_EXEC NO_SCRIPT] [Admin Connection] => |call| {
        let writes_only = match call.len() {
            3 => false,
            4 if call.is(3, "WRITE") || call.is(3, "ALL") => call.is(3, "WRITE"),
            4 => return Err("ERR CLIENT PAUSE mode must be WRITE or ALL".into()),
            _ => return Err(call.bad_options()),
        };
        let length = parse_timeout(call, 2)?;
        call.node.pause(Some(Pause { length, writes_only }));
        let command = ClientCommand::Pause { length_ms: length.as_millis() as u64, writes_only };
        continue_elsewhere(ExecutedHere { command, count: 0, write: write_ok })
    };
    /// Unblocks a client that waits in a blocking command.
    "CLIENT UNBLOCK client-id [TIMEOUT | ERROR]"
    "client|unblock" -3 [LOCAL AT_EXEC NO_SCRIPT] [Admin Connection] => |call| {
        let how = match call.len() {
            3 => Unblock::Timeout,
            4 if call.is(3, "TIMEOUT") => Unblock::Timeout,
            4 if call.is(3, "ERROR") => Unblock::Error,
            4 => return Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into()),
            _ => return Err(call.bad_options()),
        };
        let id = call.integer(2)?.cast_unsigned();
        let was_blocked = call.node.unblock(id, how);
        if was_blocked || exists(call, id) {
            return call.reply(|out| out.integer(was_blocked.into()));
        }
        let command = ClientCommand::Unblock { id, as_error: how == Unblock::Error };
        continue_elsewhere(ExecutedHere { command, count: 0, write: write_count })
    };
    /// Ends CLIENT PAUSE.
    "CLIENT UNPAUSE"
    "client|unpause" 2 [LOCAL AT_EXEC NO_SCRIPT] [Admin Connection] => |call| {
        call.node.pause(None);
        let command = ClientCommand::Unpause;
        continue_elsewhere(ExecutedHere { command, count: 0, write: write_ok })
    };
}

/// Whether the node has a client with this id that hasn't asked to close its connection.
pub fn exists(call: &mut Invocation<'_>, id: u64) -> bool {
    call.node.clients().iter().any(|client| client.id == id && client.command != "quit")
}

fn client_list(call: &mut Invocation<'_>) -> PlanResult {
    let mut clients = call.node.clients();
    let lists = call.node.clients_of_others();
    let mut others = Vec::from_iter(lists.iter().flat_map(|list| &list.clients));

    if call.len() == 4 && call.is(2, "TYPE") {
        let has_type = has_type(call, 3)?;
        clients.retain(|client| has_type(client.description.is_subscriber()));
        others.retain(|client| has_type(client.is_subscriber));
    } else if call.len() > 3 && call.is(2, "ID") {
        let ids: Result<BTreeSet<i64>, _> = (3..call.len()).map(|i| call.integer(i)).collect();
        let ids = ids.map_err(|_| "ERR Invalid client ID")?;
        clients.retain(|client| ids.contains(&client.id.cast_signed()));
        others.retain(|client| ids.contains(&client.id.cast_signed()));
    } else if call.len() > 2 {
        return Err(SYNTAX);
    }

    let mut text: String = clients.iter().map(|client| client_line(client) + "\n").collect();
    text.extend(others.iter().flat_map(|client| [client.line.as_str(), "\n"]));
    call.reply(|out| out.verbatim(&text))
}

/// The fields of Redis, in its order. Those about buffers that don't exist here are 0.
pub fn client_line(client: &ClientInfo) -> String {
    let ClientInfo { id, address, local_address, descriptor, age_s, idle_s, user, .. } = client;
    let ClientDescription { name, db, resp, queued, queued_bytes, watched, .. } =
        &client.description;
    let Buffers { input_bytes, output_bytes, total_bytes } = client.buffers;
    let Traffic { received_bytes, sent_bytes, requests } = client.traffic;
    let [sub, psub, ssub] = client.description.subscriptions;
    // As in Redis, this is -1 while tracking is off.
    let redirect = client.description.redirect.map_or(-1, u64::cast_signed);

    let flags = [
        ('O', client.is_monitor),
        ('P', client.description.is_subscriber()),
        ('x', queued.is_some()),
        ('b', client.is_blocked),
        ('t', redirect >= 0),
        ('B', client.description.broadcasts),
        ('e', client.description.no_evict),
        ('T', client.description.no_touch),
    ];
    let flags: String =
        flags.iter().filter(|(_, is_set)| *is_set).map(|(letter, _)| *letter).collect();
    let flags = if flags.is_empty() { "N" } else { &flags };

    let multi = queued.map_or(-1, |count| count as i64);
    let events = if output_bytes > 0 { "rw" } else { "r" };
    let command = if client.command.is_empty() { "NULL" } else { client.command };
    format!(
        "id={id} addr={address} laddr={local_address} fd={descriptor} name={name} age={age_s} \
         idle={idle_s} flags={flags} db={db} sub={sub} psub={psub} ssub={ssub} \
         multi={multi} watch={watched} \
         qbuf={input_bytes} qbuf-free=0 argv-mem=0 multi-mem={queued_bytes} rbs=0 rbp=0 obl=0 \
         oll=0 omem={output_bytes} tot-mem={total_bytes} events={events} cmd={command} \
         user={user} redir={redirect} resp={resp} lib-name={} lib-ver={} \
         tot-net-in={received_bytes} tot-net-out={sent_bytes} tot-cmds={requests}",
        client.description.library, client.description.library_version,
    )
}

/// Returns the test for the type of clients that argument `i` names. It takes whether a client is a
/// subscriber.
fn has_type(call: &Invocation<'_>, i: usize) -> Result<fn(bool) -> bool, CommandError> {
    match &call[i].to_ascii_lowercase()[..] {
        b"normal" => Ok(|is_subscriber| !is_subscriber),
        b"pubsub" => Ok(|is_subscriber| is_subscriber),
        b"master" | b"replica" | b"slave" => Ok(|_| false),
        _ => Err(format!("ERR Unknown client type '{}'", call.text(i)).into()),
    }
}

/// Parses the options of CLIENT KILL. Of an option that is repeated, the last value counts, as in
/// Redis. Also returns whether the client that has sent the command is spared.
fn parse_filter(call: &Invocation<'_>) -> Result<(KillFilter, bool), CommandError> {
    let mut filter = KillFilter::default();
    let mut spares_sender = true;
    for i in (2..call.len()).step_by(2) {
        if i + 1 == call.len() {
            return Err(SYNTAX);
        }
        let value = &call[i + 1];
        match &call[i].to_ascii_uppercase()[..] {
            b"ID" => {
                let id = parse_i64(value).filter(|&id| id > 0);
                let id = id.ok_or("ERR client-id should be greater than 0")?;
                filter.id = Some(id.cast_unsigned());
            }
            b"TYPE" => {
                let has_type = has_type(call, i + 1)?;
                filter.spares_normal = !has_type(false);
                filter.spares_subscribers = !has_type(true);
            }
            b"ADDR" => filter.address = Some(address_of(value)),
            b"LADDR" => filter.local_address = Some(address_of(value)),
            b"USER" if call.node.view().users.find(value).is_some() => {
                filter.user = Some(Bytes::copy_from_slice(value));
            }
            b"USER" => return Err(format!("ERR No such user '{}'", call.text(i + 1)).into()),
            b"MAXAGE" => {
                let age_s =
                    parse_i64(value).ok_or("ERR maxage is not an integer or out of range")?;
                if age_s <= 0 {
                    return Err("ERR maxage should be greater than 0".into());
                }
                filter.min_age_s = age_s.cast_unsigned();
            }
            b"SKIPME" if call.is(i + 1, "yes") => spares_sender = true,
            b"SKIPME" if call.is(i + 1, "no") => spares_sender = false,
            _ => return Err(SYNTAX),
        }
    }
    Ok((filter, spares_sender))
}

fn address_of(argument: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&argument[..argument.len().min(ADDRESS_BYTES)])
}

/// CLIENT KILL disconnects the clients that match all of its options.
fn client_kill(call: &mut Invocation<'_>) -> PlanResult {
    call.check_arg_limit()?;
    // The old form of the command takes only an address.
    let is_old_form = call.len() == 3;
    let (filter, spares_sender) = if is_old_form {
        (KillFilter { address: Some(address_of(&call[2])), ..KillFilter::default() }, false)
    } else {
        parse_filter(call)?
    };

    let mut clients = call.node.clients();
    // Only an id is unique in the cluster: clients of different nodes can have the same address.
    let is_found = clients.iter().any(|client| filter.id == Some(client.id));
    clients.retain(|client| client.matches(&filter));
    clients.retain(|client| !spares_sender || client.id != call.state.id);
    disconnect(call, &clients);

    let count = clients.len() as u64;
    let write = if is_old_form { write_ok_if_any } else { write_count };
    if is_found {
        return call.reply(|out| write(count, out));
    }
    continue_elsewhere(ExecutedHere { command: ClientCommand::Kill(filter), count, write })
}

/// Plans the rest of a command that this node has executed: the other nodes execute it too.
fn continue_elsewhere(executed: ExecutedHere) -> PlanResult {
    let request = Order::ForClientsElsewhere(executed.command.clone()).into();
    Ok(Plan::Request((request, Continuation::OtherNodes(Box::new(executed)))))
}

/// Writes the reply to such a command, given the router's `reply` with the answers of the other nodes.
pub fn write_total(executed: &ExecutedHere, reply: &Reply, out: &mut ReplyWriter<'_>) {
    let tally =
        if let Reply::Answers(answers) = reply { result_of::<Tally>(answers) } else { None };
    let Some(Tally { count, is_found, silent }) = tally else {
        return out.error(
            "UNKNOWN this node has executed the command, but can't pass it on now: repeat it at \
             another node",
        );
    };

    if is_found || silent.is_empty() {
        return (executed.write)(executed.count.saturating_add(count), out);
    }
    out.error(&format!(
        "UNKNOWN no answer from {}; all other nodes have executed the command: see `cachecli status`",
        silent.join(", ")
    ));
}

fn write_ok(_count: u64, out: &mut ReplyWriter<'_>) {
    out.ok();
}

fn write_ok_if_any(count: u64, out: &mut ReplyWriter<'_>) {
    if count > 0 { out.ok() } else { out.error("ERR No such client") }
}

fn write_count(count: u64, out: &mut ReplyWriter<'_>) {
    out.integer(count.cast_signed());
}

/// Disconnects these clients. The client that sent the command gets its reply first.
fn disconnect(call: &mut Invocation<'_>, clients: &[ClientInfo]) {
    let (own, others): (Vec<_>, Vec<_>) =
        clients.iter().map(|client| client.id).partition(|&id| id == call.state.id);
    call.state.is_closing |= !own.is_empty();
    call.node.kill(&others);
}

/// Parses argument `i` as a timeout in milliseconds.
pub fn parse_timeout(call: &Invocation<'_>, i: usize) -> Result<Duration, CommandError> {
    let ms = parse_i64(&call[i]).ok_or("ERR timeout is not an integer or out of range")?;
    let ms = u64::try_from(ms).map_err(|_| "ERR timeout is negative")?;
    Ok(Duration::from_millis(ms))
}
