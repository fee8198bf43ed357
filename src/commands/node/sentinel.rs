//! SENTINEL: the commands with which clients of Redis find a node that serves, and those for operators.
//!
//! They have the category of INFO. StackExchange.Redis takes a server that answers SENTINEL MASTERS
//! for a mere sentinel, unless INFO corrects that. It then finds no sentinel at the usual port, which
//! is the reason for the sentinel port.
//!
//! Only read replicas are listed as replicas. Every voter says at its usual port that it is a master,
//! and clients such as Predis fail if a listed replica does that.
//!
//! A node that has named other voters for lack of a leader sends `+switch-master` once it serves
//! again, even if the master hasn't changed.

use std::sync::Arc;
use std::task::Poll;

use crate::acl::{Calls, User};
use crate::commands::context::node_context::{Judgement, NodeContext};
use crate::commands::plan::{Continuation, Invocation, Plan, PlanResult, Spec};
use crate::commands::reply::writer::{Dialect, ReplyWriter};
use crate::commands::state::{ClientState, Port};
use crate::request::directory::{Directory, Listed, host_and_port, long_id};
use crate::request::syntax::CommandError;
use crate::request::{Availability, Category, ErrorKind, Reply, Request};
use crate::types::{Flags, commands};

commands! {
    static COMMANDS: [Spec];

    group "sentinel"
    /// Checks that enough voters serve to elect a leader.
    "SENTINEL CKQUORUM master-name"
    "sentinel|ckquorum" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS FOR_GUESTS] [Dangerous] =>
        |call| answer(call, SentinelView::check_quorum);
    /// Moves the clients of Sentinel to another voter. It also needs the permission for TRANSFER.
    "SENTINEL FAILOVER master-name"
    "sentinel|failover" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS] [Dangerous] => fail_over;
    /// Returns the address of a node that serves.
    "SENTINEL GET-MASTER-ADDR-BY-NAME master-name"
    "sentinel|get-master-addr-by-name" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS FOR_GUESTS]
        [Dangerous] => address;
    /// Is Valkey's name of SENTINEL GET-MASTER-ADDR-BY-NAME.
    "SENTINEL GET-PRIMARY-ADDR-BY-NAME master-name"
    "sentinel|get-primary-addr-by-name" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS FOR_GUESTS]
        [Dangerous] => address;
    /// Describes the node that clients should use as their master.
    "SENTINEL MASTER master-name"
    "sentinel|master" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS FOR_GUESTS] [Dangerous] =>
        |call| answer_with_master(call, SentinelView::master);
    /// Returns a list whose only element is the reply to SENTINEL MASTER.
    "SENTINEL MASTERS"
    "sentinel|masters" 2 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS FOR_GUESTS] [Dangerous] =>
        |call| answer(call, SentinelView::masters);
    /// Returns the id of this node.
    "SENTINEL MYID"
    "sentinel|myid" 2 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS FOR_GUESTS] [Dangerous] => own_id;
    /// Is Valkey's name of SENTINEL MASTERS.
    "SENTINEL PRIMARIES"
    "sentinel|primaries" 2 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS FOR_GUESTS] [Dangerous] =>
        |call| answer(call, SentinelView::masters);
    /// Is Valkey's name of SENTINEL MASTER.
    "SENTINEL PRIMARY master-name"
    "sentinel|primary" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS FOR_GUESTS] [Dangerous] =>
        |call| answer_with_master(call, SentinelView::master);
    /// Describes the read replicas.
    "SENTINEL REPLICAS master-name"
    "sentinel|replicas" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS FOR_GUESTS] [Dangerous] =>
        |call| answer(call, SentinelView::replicas);
    /// Describes all voters but the one that answers.
    "SENTINEL SENTINELS master-name"
    "sentinel|sentinels" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS FOR_GUESTS] [Dangerous] =>
        |call| answer(call, SentinelView::sentinels);
    /// Describes the read replicas. It is the older name of SENTINEL REPLICAS.
    "SENTINEL SLAVES master-name"
    "sentinel|slaves" 3 [LOCAL NO_MULTI NO_SCRIPT FOR_SENTINELS FOR_GUESTS] [Dangerous] =>
        |call| answer(call, SentinelView::replicas);
}

const NO_MASTER: &str = "MASTERDOWN this node has no leader: use another node";

/// The fields about a sentinel's own link to a server, which all records have. Nodes watch each other
/// by the heartbeats of Raft instead, and count one as silent after a second.
const LINK_FIELDS: [[&str; 2]; 5] = [
    ["link-pending-commands", "0"],
    ["link-refcount", "1"],
    ["last-ping-sent", "0"],
    ["last-ok-ping-reply", "0"],
    ["last-ping-reply", "0"],
];

/// The further fields of a sentinel, which has never voted in a failover. Redis lacks the last one.
const SENTINEL_FIELDS: [[&str; 2]; 4] = [
    ["last-hello-message", "0"],
    ["voted-leader", "?"],
    ["voted-leader-epoch", "0"],
    ["role-reported", "sentinel"],
];

/// Refuses a command that the sentinel port doesn't offer.
pub fn check_offered(spec: &Spec) -> Result<(), CommandError> {
    if spec.has(Flags::FOR_SENTINELS) || spec.is_in(Category::Connection) {
        return Ok(());
    }
    let advice = "this port is only a sentinel, so use the address that SENTINEL names";
    Err(format!("ERR unknown command '{}': {advice}", spec.name).into())
}

/// The master, if this node can know it. Without one, most clients ask their next sentinel.
pub fn named_master(directory: &Directory, availability: Availability) -> Option<&Listed> {
    directory.named().filter(|_| availability == Availability::Serving)
}

/// The other voters, each with the port at which it is the same kind of sentinel as this node at `port`.
pub fn other_sentinels(directory: &Directory, port: Port) -> Vec<(&Listed, String)> {
    let others = directory.voters().filter(|node| !node.is_own);
    if port != Port::Sentinel {
        return others.map(|node| (node, host_and_port(&node.address).1.to_owned())).collect();
    }
    let others = others.filter(|node| node.sentinel_port > 0);
    others.map(|node| (node, node.sentinel_port.to_string())).collect()
}

/// Ends a connection behind a CLUSTERDOWN of a voter that is cut off, because clients ask the sentinels
/// only when they connect. One with READONLY can still read here.
#[cold]
pub fn dismiss_if_cut_off(state: &mut ClientState, reply: &Reply, node: &dyn NodeContext) {
    let is_down = matches!(reply, Reply::Error(ErrorKind::NoLeader | ErrorKind::NotServing, _));
    let follows_master = state.port == Port::Usual && !state.settings.is_readonly;
    if is_down && follows_master && state.dialect != Dialect::Tokens {
        state.is_closing |= node.view().directory.dismisses_clients;
    }
}

fn check_name(call: &Invocation<'_>) -> Result<(), CommandError> {
    let name = &call.node.view().directory.name;
    if call.len() == 2 || &call[2] == name.as_bytes() {
        return Ok(());
    }
    Err(format!("ERR No such master with that name: use '{name}'").into())
}

fn answer(
    call: &mut Invocation<'_>,
    write: impl FnOnce(&SentinelView, &mut ReplyWriter<'_>),
) -> PlanResult {
    // A client whose node has just died waits here for the election, so one attempt is enough.
    if call.node.catch_up().is_pending() {
        return Ok(Plan::Pending);
    }
    check_name(call)?;

    let view = SentinelView::of(call);
    call.reply(|out| write(&view, out))
}

/// Answers a question for the node to connect to, which is the master or else a stand-in.
///
/// A client that asks again on one connection watches all sentinels, as Redisson does every second.
/// It gets no further stand-in, because it would take each one for a failover.
fn answer_with_master(
    call: &mut Invocation<'_>,
    write: fn(&SentinelView, Option<&Listed>, &mut ReplyWriter<'_>),
) -> PlanResult {
    let mut was_told_master = call.state.was_told_master;
    let plan = answer(call, |view, out| {
        let mut named = view.named();
        if named.is_none() && !was_told_master {
            named = view.directory.next_stand_in();
        }
        was_told_master |= named.is_some();
        write(view, named, out);
    });
    call.state.was_told_master = was_told_master;
    plan
}

fn address(call: &mut Invocation<'_>) -> PlanResult {
    if check_name(call).is_err() {
        return call.reply(|out| out.null_array());
    }
    answer_with_master(call, |_, named, out| match named {
        Some(master) => {
            let (host, port) = host_and_port(&master.address);
            out.list(&[host, port]);
        }
        None => out.null_array(),
    })
}

fn own_id(_: &mut Invocation<'_>) -> PlanResult {
    let write = Continuation::Status(|status, _, out| out.bulk(long_id(status.node)));
    Ok(Plan::Request((Request::Status, write)))
}

/// SENTINEL FAILOVER makes the sentinels report the Raft leader as the master. The master is the voter
/// that they name to clients, and needn't be the leader. If it is, leadership is transferred first.
fn fail_over(call: &mut Invocation<'_>) -> PlanResult {
    // Applications may run SENTINEL, so a failover also needs the permission to transfer leadership.
    let transfer = Request::Transfer { to: None };
    let check = |user: &User| user.check_request(&Calls::Implied, &transfer);
    match call.node.authorize(Judgement::Admin, &check) {
        Poll::Pending => return Ok(Plan::Pending),
        Poll::Ready(verdict) => verdict?,
    }

    if call.node.catch_up().is_pending() {
        return Ok(Plan::Pending);
    }
    check_name(call)?;

    let view = SentinelView::of(call);
    let master = view.named().ok_or(NO_MASTER)?;
    let mut successors = view.directory.voters().filter(|voter| !voter.is_named && voter.serves());
    // A master that leads can hand over to any serving voter. Otherwise the leader has to be one.
    if !successors.any(|voter| master.is_leader || voter.is_leader) {
        return Err("NOGOODSLAVE No suitable replica to promote".into());
    }

    let old = master.node;
    if !master.is_leader {
        call.node.fail_over(old);
        return call.ok();
    }
    // The leader checks the permission for the transfer itself.
    call.state.calls = Calls::Implied;
    let name_leader = Continuation::Configure(Box::new(move |node| node.fail_over(old)));
    Ok(Plan::Request((transfer, name_leader)))
}

/// The cluster as this sentinel shows it at one of its ports. Records have their fields in the order of
/// Redis, because Predis reads one by its position. Those that mean nothing here have Redis' defaults.
struct SentinelView {
    directory: Arc<Directory>,
    availability: Availability,
    port: Port,
}

impl SentinelView {
    fn of(call: &Invocation<'_>) -> Self {
        let availability = call.node.availability();
        let directory = Arc::clone(call.node.view().directory);
        Self { directory, availability, port: call.state.port }
    }

    fn named(&self) -> Option<&Listed> {
        named_master(&self.directory, self.availability)
    }

    fn quorum(&self) -> usize {
        self.directory.voters().count() / 2 + 1
    }

    fn check_quorum(&self, out: &mut ReplyWriter<'_>) {
        let usable = self.directory.voters().filter(|voter| voter.serves()).count();
        if usable >= self.quorum() {
            let verdict = "Quorum and failover authorization can be reached";
            out.simple(&format!("OK {usable} usable Sentinels. {verdict}"));
        } else {
            let advice = "A majority of the voters has to serve: see `cachecli status`";
            out.error(&format!("NOQUORUM {usable} usable Sentinels. {advice}"));
        }
    }

    fn master(&self, named: Option<&Listed>, out: &mut ReplyWriter<'_>) {
        let Some(master) = named else { return out.error(NO_MASTER) };
        let directory = &self.directory;
        let fields = [
            ["info-refresh", "0"],
            ["role-reported", "master"],
            ["role-reported-time", "0"],
            ["config-epoch", &directory.term.to_string()],
            ["num-slaves", &directory.read_replicas().count().to_string()],
            ["num-other-sentinels", &other_sentinels(directory, self.port).len().to_string()],
            ["quorum", &self.quorum().to_string()],
            ["failover-timeout", "180000"],
            ["parallel-syncs", "1"],
        ];
        let (_, port) = host_and_port(&master.address);
        // A stand-in seems down only because this node is cut off, and Lettuce would skip it.
        let is_down = !master.serves() && self.named().is_some();
        write_record(master, [&directory.name, port, "master"], is_down, &fields, out);
    }

    /// Lists no stand-in. The clients that use this list, such as redis-py, ask their next sentinel.
    fn masters(&self, out: &mut ReplyWriter<'_>) {
        if self.named().is_none() {
            return out.array(0);
        }
        out.array(1);
        self.master(self.named(), out);
    }

    fn replicas(&self, out: &mut ReplyWriter<'_>) {
        let Some(master) = self.named() else { return out.array(0) };
        let (master_host, master_port) = host_and_port(&master.address);
        out.array(self.directory.read_replicas().count());
        for replica in self.directory.read_replicas() {
            let fields = [
                ["info-refresh", "0"],
                ["role-reported", "slave"],
                ["role-reported-time", "0"],
                ["master-link-down-time", "0"],
                ["master-link-status", if replica.serves() { "ok" } else { "err" }],
                ["master-host", master_host],
                ["master-port", master_port],
                // No failover promotes it.
                ["slave-priority", "0"],
                ["slave-repl-offset", &replica.durable.to_string()],
                ["replica-announced", "1"],
            ];
            let (_, port) = host_and_port(&replica.address);
            write_record(
                replica,
                [&replica.address, port, "slave"],
                !replica.serves(),
                &fields,
                out,
            );
        }
    }

    fn sentinels(&self, out: &mut ReplyWriter<'_>) {
        let sentinels = other_sentinels(&self.directory, self.port);
        out.array(sentinels.len());
        for (node, port) in &sentinels {
            let (host, _) = node.address.rsplit_once(':').unwrap_or_default();
            let name = format!("{host}:{port}");
            write_record(node, [&name, port, "sentinel"], !node.serves(), &SENTINEL_FIELDS, out);
        }
    }
}

/// Writes the fields that all records have, and `further` ones. As in Redis, numbers are strings too.
fn write_record(
    node: &Listed,
    [name, port, role]: [&str; 3],
    is_down: bool,
    further: &[[&str; 2]],
    out: &mut ReplyWriter<'_>,
) {
    let (host, _) = host_and_port(&node.address);
    let id = long_id(node.node);
    let flags = if is_down { format!("s_down,{role}") } else { role.to_owned() };
    let mut fields =
        vec![["name", name], ["ip", host], ["port", port], ["runid", &id], ["flags", &flags]];
    fields.extend(LINK_FIELDS);
    if is_down {
        fields.push(["s-down-time", "0"]);
    }
    fields.push(["down-after-milliseconds", "1000"]);
    fields.extend(further);

    out.map(fields.len());
    out.bulks(fields.into_iter().flatten());
}
