//! QUIT, and CLIENT LIST, INFO, KILL, UNBLOCK and PAUSE: commands about the clients of this node.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::commands::context::node_context::{
    Buffers, ClientDescription, ClientInfo, Pause, Traffic,
};
use crate::commands::plan::{Invocation, PlanResult, Spec};
use crate::request::syntax::{CommandError, SYNTAX};
use crate::types::Unblock;
use crate::types::commands;
use crate::util::encoding::parse_i64;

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
    /// Delays the commands of the node's clients.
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
        call.ok()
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
        let client = call.integer(2)?.cast_unsigned();
        let was_blocked = call.node.unblock(client, how);
        call.reply(|out| out.integer(was_blocked.into()))
    };
    /// Ends CLIENT PAUSE.
    "CLIENT UNPAUSE"
    "client|unpause" 2 [LOCAL AT_EXEC NO_SCRIPT] [Admin Connection] => |call| {
        call.node.pause(None);
        call.ok()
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

/// The options of CLIENT KILL. Of an option that is repeated, the last value counts, as in Redis.
#[derive(Default)]
struct KillFilter<'a> {
    id: Option<u64>,
    has_type: Option<fn(bool) -> bool>,
    address: Option<&'a [u8]>,
    local_address: Option<&'a [u8]>,
    user: Option<&'a [u8]>,
    min_age_s: u64,
    /// The client that has sent the command, unless it may be disconnected too.
    spared: Option<u64>,
}

impl<'a> KillFilter<'a> {
    fn parse(call: &'a Invocation<'_>) -> Result<Self, CommandError> {
        let mut filter = Self { spared: Some(call.state.id), ..Self::default() };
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
                b"TYPE" => filter.has_type = Some(has_type(call, i + 1)?),
                b"ADDR" => filter.address = Some(value),
                b"LADDR" => filter.local_address = Some(value),
                b"USER" if call.node.users().find(value).is_some() => filter.user = Some(value),
                b"USER" => return Err(format!("ERR No such user '{}'", call.text(i + 1)).into()),
                b"MAXAGE" => {
                    let age_s =
                        parse_i64(value).ok_or("ERR maxage is not an integer or out of range")?;
                    if age_s <= 0 {
                        return Err("ERR maxage should be greater than 0".into());
                    }
                    filter.min_age_s = age_s.cast_unsigned();
                }
                b"SKIPME" if call.is(i + 1, "yes") => filter.spared = Some(call.state.id),
                b"SKIPME" if call.is(i + 1, "no") => filter.spared = None,
                _ => return Err(SYNTAX),
            }
        }
        Ok(filter)
    }

    fn matches(&self, client: &ClientInfo) -> bool {
        self.id.is_none_or(|id| id == client.id)
            && self.has_type.is_none_or(|has_type| has_type(client.description.is_subscriber()))
            && self.address.is_none_or(|address| address == client.address.as_bytes())
            && self.local_address.is_none_or(|address| address == client.local_address.as_bytes())
            && self.user.is_none_or(|user| user == client.user.as_bytes())
            && client.age_s >= self.min_age_s
            && self.spared != Some(client.id)
    }
}

/// CLIENT KILL disconnects the clients that match all of its options.
fn client_kill(call: &mut Invocation<'_>) -> PlanResult {
    call.check_arg_limit()?;
    let mut clients = call.node.clients();

    // The old form of the command takes only an address.
    if call.len() == 3 {
        clients.retain(|client| client.address.as_bytes() == &call[2]);
        if clients.is_empty() {
            return Err("ERR No such client".into());
        }
        disconnect(call, &clients);
        return call.ok();
    }

    let filter = KillFilter::parse(call)?;
    clients.retain(|client| filter.matches(client));
    disconnect(call, &clients);
    call.reply(|out| out.integer(clients.len() as i64))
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
