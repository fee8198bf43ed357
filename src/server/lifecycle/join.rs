//! Asks to join a cluster, and tells it the address of this node.
//!
//! A node that joins asks the members that `--join` names, one after the other, until it finds
//! itself in the log as a member. A positive reply isn't enough, because it can be lost together
//! with the leader that gave it. Asking again does no harm, because the request names the same
//! node. The node never exits because of a reply: the operator can read the reason in the log and
//! correct it while the node keeps asking.
//!
//! `--join` names ports for clients. These only tell the address for nodes, where the request is
//! made after a proof of the node key or an [enrolment](enrol).
//!
//! A member that restarts doesn't join again. But if it has no leader, or if the others know it
//! under another address, then it or the others may have moved. It then sends the same request, and
//! the node that receives it checks where this one is. If all nodes of a cluster move at once, all
//! addresses in the log are wrong, and no leader can correct them until the nodes have found each
//! other in this way. The node asks at the addresses of `--join` and of all members that it knows,
//! whether they are reachable or not. It does so for as long as it runs, because later moves can
//! separate the nodes again.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::sleep;

use super::rebuild_approval::has_left;
use super::shard_name::{self, Found};
use crate::raft::Raft;
use crate::replica::group::Peer;
use crate::replica::peer::{Hello, Intent, JOIN_QUESTION, LinkClass, NOT_FOR_CLIENTS, Step};
use crate::request::released::{self, Reason};
use crate::server::peers::auth::access::Access;
use crate::server::peers::auth::enrol;
use crate::server::peers::auth::handshake::{denied, out_of_turn, within};
use crate::server::peers::dial::{Opened, explain_failure, open};
use crate::server::peers::names;
use crate::util::address;

const FIRST_WAIT: Duration = Duration::from_millis(300);
const LONGEST_WAIT: Duration = Duration::from_secs(2);

/// Maximum time for a request. The member forwards it to the leader, which checks whether it can
/// reach this node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time for each attempt to find out what is at an address. No unit test means it to expire.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 60 } else { 1 });

/// Number of different results that are logged, once each.
const MAX_LOGGED_OUTCOMES: usize = 64;

const NO_LEADER: &str = "can't reach a leader; check that most nodes run";

/// The relation of a node to its cluster.
#[derive(Debug, Clone, Default)]
pub struct MembershipStatus {
    /// Whether the log contains the node as a member, committed or not.
    is_in_log: bool,
    /// Whether a committed entry makes the node a member.
    is_member: bool,
    /// Whether the node is a member, has a leader, and is known under its own addresses.
    is_settled: bool,
    /// Whether the node listens on all addresses, but is known under a loopback address.
    is_known_only_locally: bool,
    /// The client addresses of the other members.
    others: Vec<String>,
}

impl MembershipStatus {
    /// Returns the status of a node that has these addresses.
    pub fn of(raft: &Raft, peer_address: &str, client_address: &str) -> Self {
        let own = raft.applied_membership().get(raft.id());
        let is_known_only_locally = own.is_some_and(|member| {
            address::is_known_only_locally(peer_address, &member.peer_address)
        });
        let is_known = own.map(|member| {
            address::is_known_as(peer_address, &member.peer_address)
                && address::is_known_as(client_address, &member.client_address)
        });

        // No other node can tell a single one that its address is useless: a shard that can't reach
        // it opens no tunnel.
        let others = raft.membership().iter().filter(|&(node, _)| node != raft.id());
        let others: Vec<_> = others.map(|(_, member)| member.client_address.clone()).collect();
        let has_better_address = is_known_only_locally
            && others.is_empty()
            && !address::is_loopback(&address::with_own_host(peer_address));
        Self {
            is_in_log: raft.membership().contains(raft.id()),
            is_member: is_known.is_some(),
            is_settled: is_known == Some(true) && raft.leader().is_some() && !has_better_address,
            is_known_only_locally,
            others,
        }
    }

    /// The status in a cluster with other machines, which would reach themselves at a loopback address.
    pub(super) fn among_machines(self) -> Self {
        Self { is_settled: self.is_settled && !self.is_known_only_locally, ..self }
    }
}

/// Sends the requests to join.
pub struct Joiner {
    /// Client addresses of members, as given by `--join`.
    pub join_addresses: Vec<String>,
    /// Whether `--id` gave the name of this node.
    pub is_named: bool,
    /// The name of the shard that this node is meant for.
    pub shard: String,
    /// Client addresses of the members that this node knew before it was rebuilt.
    pub remembered: Vec<String>,
    /// The keys and the password of this node.
    pub access: Rc<Access>,
    /// Describes this node.
    pub own: Peer,
    /// Where other nodes can reach this one.
    pub peer_address: String,
    /// Returns the current status of this node.
    pub status: Box<dyn Fn() -> MembershipStatus>,
    /// The results that are in the log already.
    pub logged: RefCell<BTreeSet<Result<String, String>>>,
}

impl Joiner {
    /// Asks whenever the node isn't a member, has no leader, or is known under another address.
    /// Ends when the node is removed from its cluster.
    pub async fn run(self) {
        // A member that restarts at its old address finds its leader without asking.
        if (self.status)().is_in_log {
            sleep(LONGEST_WAIT).await;
        }

        let mut wait = FIRST_WAIT;
        let mut was_member = false;
        let mut was_settled = false;
        for round in 0.. {
            let status = (self.status)();
            if was_member && !status.is_member {
                return;
            }
            was_member = status.is_member;

            if status.is_settled || was_settled {
                // A node that has just lost its leader will soon have another one, or was removed.
                was_settled = status.is_settled;
                wait = FIRST_WAIT;
                sleep(LONGEST_WAIT).await;
                continue;
            }

            self.log_once(self.ask(round).await);
            sleep(wait).await;
            wait = (wait * 2).min(LONGEST_WAIT);
        }
    }

    /// Logs a success or a failure, unless the log has it already or it doesn't matter any more.
    pub fn log_once(&self, outcome: Result<String, String>) {
        let mut logged = self.logged.borrow_mut();
        if (self.status)().is_settled || logged.len() >= MAX_LOGGED_OUTCOMES {
            return;
        }

        let is_new = logged.insert(outcome.clone());
        if is_new {
            match outcome {
                Ok(success) => log::info!("{}: {success}", self.own.name),
                Err(failure) => log::warn!("{}: {failure}", self.own.name),
            }
        }
    }

    /// Asks at the addresses of `--join` and of all known members.
    async fn ask(&self, round: usize) -> Result<String, String> {
        let mut addresses = self.join_addresses.clone();
        let status = (self.status)();
        let members = if status.is_in_log { status.others } else { self.remembered.clone() };
        for other in members {
            if !addresses.contains(&other) {
                addresses.push(other);
            }
        }
        self.ask_among(addresses, round).await
    }

    /// Asks once, and describes the success or the failure for the log.
    pub async fn ask_among(&self, addresses: Vec<String>, round: usize) -> Result<String, String> {
        let (addresses, peer_address) = self.arrange(addresses, round);
        let mut failures = Vec::new();
        for address in &addresses {
            let outcome = self.ask_at(address, peer_address.clone()).await;
            let is_member = (self.status)().is_member;
            match outcome {
                Ok(()) if is_member => {
                    return Ok(format!("{address} knows the address of this node"));
                }
                Ok(()) => return Ok(format!("{address} has accepted the request to join")),
                Err(error) if !is_answer(&error) => failures.push(explain_failure(address, &error)),
                Err(error) if is_member => return Err(format!("{NO_LEADER}: {error}")),
                Err(error) => return Err(format!("can't join yet, trying again: {error}")),
            }
        }

        failures.sort();
        let reason = failures.join("; ");
        if (self.status)().is_member {
            return Err(format!("{NO_LEADER}: {reason}"));
        }
        Err(format!(
            "can't join yet, because no member answers ({reason}); this node keeps trying: start a \
             member there, or name another one with --join; only a list that also leads to this \
             node bootstraps a cluster"
        ))
    }

    async fn ask_at(&self, address: &str, peer_address: String) -> io::Result<()> {
        let access = &self.access;
        let member = within(LONGEST_WAIT, find_peer_address(address)).await?;
        let accepts_no_auth = self.accepts_no_auth(address, &member).await;
        self.check_shard(address).await?;

        let mut sender = Peer { cluster: access.cluster(), ..self.own.clone() };
        // A default name doesn't say which member this node was, so the leader goes by its address.
        if !self.is_named && sender.cluster.is_none() && self.remembered.is_empty() {
            sender.name.clear();
        }
        let hello = Hello { class: LinkClass::Urgent, sender, peer_address, to: None };
        let opened = open(&member, &hello, Intent::Join, access, LONGEST_WAIT).await;
        let explain = |error: io::Error| io::Error::other(explain_failure(&member, &error));
        let Opened { mut talk, is_proved, .. } =
            opened.map_err(|error| if is_answer(&error) { error } else { explain(error) })?;

        talk.patience = REQUEST_TIMEOUT;
        if !is_proved {
            enrol::apply(&mut talk, access, accepts_no_auth).await?;
            talk.send(Step::Done).await?;
        }
        let Step::Done = talk.receive().await? else { return Err(out_of_turn()) };
        Ok(())
    }

    /// Fails if this node is new, and the cluster at an address is another shard than its own.
    async fn check_shard(&self, address: &str) -> io::Result<()> {
        let access = &self.access;
        // An initial member has the key of its cluster, which may need it to elect a leader.
        let has_chosen_cluster = access.cluster().is_some() || access.ring().cluster != 0;
        if has_chosen_cluster || !self.remembered.is_empty() {
            return Ok(());
        }

        let own = &self.shard;
        match shard_name::ask(address, access).await {
            Ok(Found::Name(name)) if name != *own => Err(denied(format!(
                "{address} belongs to shard {name}, and this node to shard {own}: correct --join or \
                 --shard"
            ))),
            Ok(Found::NotYet) => Err(denied(format!("{address} has no leader, or is busy"))),
            Ok(Found::Name(_) | Found::NoCluster) => Ok(()),
            Err(error) => {
                // This is usual with a password, because a node without a certificate doesn't log in.
                self.log_once(Ok(format!(
                    "joining without a check that {address} belongs to shard {own}, because this node \
                     may not ask it as a client ({error})"
                )));
                Ok(())
            }
        }
    }

    /// Whether the node at an address is trusted without a proof.
    ///
    /// A cluster without authentication can prove nothing. So a newcomer trusts such a cluster
    /// only if the operator has named it, and a member only if it knows that its own cluster has
    /// no authentication.
    async fn accepts_no_auth(&self, address: &str, port_for_nodes: &str) -> bool {
        let access = &self.access;
        if access.cluster().is_some() {
            return access.users().admits_any_node();
        }

        // The named node may have lost its volume, and bootstrapped another cluster.
        if access.ring().is_closed
            || has_left(address, port_for_nodes, &self.remembered, access).await
        {
            return false;
        }
        self.join_addresses.iter().any(|named| named == address)
    }

    /// Returns the addresses to ask, and the address of this node for the request. Each round
    /// begins with another address, because a single member may refuse for lack of information. A
    /// node that knows no other asks itself. Then no other node sees where it connects from, so it
    /// fills in its own address.
    fn arrange(&self, mut addresses: Vec<String>, round: usize) -> (Vec<String>, String) {
        if addresses.is_empty() {
            let client = address::with_own_host(&self.own.client_address);
            let peer = address::with_own_host(&self.peer_address);
            return (vec![client], peer);
        }

        let first = round % addresses.len();
        addresses.rotate_left(first);
        (addresses, self.peer_address.clone())
    }
}

/// Whether an error is the answer of a member, so that no other one has to be asked in this round.
fn is_answer(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied
        && released::reason(&error.to_string()) != Some(Reason::NotAMember)
}

/// Asks a port for clients for the address for nodes.
pub async fn find_peer_address(address: &str) -> io::Result<String> {
    let mut stream = names::connect(address).await?;
    let is_remote = address::is_remote(stream.peer_addr()?.ip(), stream.local_addr()?.ip());
    stream.write_all(JOIN_QUESTION.as_bytes()).await?;

    let mut lines = BufReader::new(stream.take(1024)).lines();
    let first = lines.next_line().await?.unwrap_or_default();
    if first == NOT_FOR_CLIENTS.trim_end() {
        return Err(io::Error::other("it is a port for nodes; --join needs the one for clients"));
    }
    if first == JOIN_QUESTION.trim_end()
        && let Some(found) = lines.next_line().await?
        && !found.contains(char::is_control)
    {
        // That address would lead to this machine, and perhaps to this very node.
        if is_remote && address::is_loopback(&found) {
            return Err(denied(format!(
                "the peer address {found} of the node at {address} is only for its own machine: \
                 restart that node with --peer-listen :{}, and with the --join list of all nodes",
                address::port_of(&found)
            )));
        }
        return Ok(address::with_host_of(&found, address));
    }

    if speaks_resp(address).await.unwrap_or(false) {
        return Err(io::Error::other("it is a Redis server, not a raftcache node"));
    }
    Err(io::Error::other("it doesn't answer as a raftcache node"))
}

/// Whether a server replies to PING as Redis does: with PONG, or with an error such as `-NOAUTH`.
/// A port for nodes refuses it like that, too. This counts as a connection that was closed.
pub async fn speaks_resp(address: &str) -> io::Result<bool> {
    let mut stream = names::connect(address).await?;
    stream.write_all(b"PING\r\n").await?;
    match BufReader::new(stream.take(1024)).lines().next_line().await? {
        Some(line) if line != NOT_FOR_CLIENTS.trim_end() => Ok(line.starts_with(['+', '-'])),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use bytes::BytesMut;
    use tokio::net::TcpListener;

    use super::*;
    use crate::raft::{ClusterId, NodeId};
    use crate::util::format::Program;

    fn run(test: impl Future<Output = ()>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(test);
    }

    fn peer(name: &str, client_address: &str) -> Peer {
        Peer {
            node: NodeId(1),
            cluster: Some(ClusterId(1)),
            name: name.to_owned(),
            client_address: client_address.to_owned(),
            rebuild: false,
            member: true,
            program: Program::current(),
            run: Default::default(),
            machine_limit_bytes: None,
            read_replica: false,
        }
    }

    fn joiner(join_address: String, status: impl Fn() -> MembershipStatus + 'static) -> Joiner {
        Joiner {
            join_addresses: vec![join_address],
            is_named: true,
            shard: "first".to_owned(),
            own: peer("a", ":2"),
            remembered: Vec::new(),
            access: Rc::default(),
            peer_address: ":1".to_owned(),
            status: Box::new(status),
            logged: RefCell::default(),
        }
    }

    #[test]
    #[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
    fn a_member_asks_again_when_it_loses_its_leader() {
        run(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let is_settled = Rc::new(Cell::new(true));
            let now = Rc::clone(&is_settled);
            let status = move || MembershipStatus {
                is_settled: now.get(),
                is_member: true,
                is_in_log: true,
                ..MembershipStatus::default()
            };
            let joiner = joiner(listener.local_addr().unwrap().to_string(), status);

            let asked = async {
                // By then, the node has seen at least once that it has a leader.
                sleep(LONGEST_WAIT + FIRST_WAIT).await;
                is_settled.set(false);
                listener.accept().await
            };
            tokio::select! {
                asked = asked => assert!(asked.is_ok()),
                () = joiner.run() => panic!("the node has stopped asking"),
            }
        });
    }

    #[test]
    fn an_unreachable_join_address_is_explained() {
        run(async {
            let (_reserved, address) = crate::ports::unused_address();
            let outcome =
                joiner(address.clone(), MembershipStatus::default).ask(0).await.unwrap_err();
            for part in ["no member answers", &address, "this node keeps trying", "--join"] {
                assert!(outcome.contains(part), "no {part:?} in {outcome:?}");
            }
        });
    }

    /// Returns the address of a server, and what a joining node says about it. The server sends
    /// `reply` if the bytes that it receives begin with `request`. Otherwise it closes the
    /// connection.
    async fn explanation(request: &[u8], reply: &[u8]) -> (String, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serving = async {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut received = BytesMut::new();
                stream.read_buf(&mut received).await.unwrap();
                if received.starts_with(request) {
                    stream.write_all(reply).await.unwrap();
                }
            }
        };

        let joiner = joiner(address.clone(), MembershipStatus::default);
        let explanation = tokio::select! {
            explanation = joiner.ask(0) => explanation.unwrap_err(),
            () = serving => unreachable!("it serves forever"),
        };
        (address, explanation)
    }

    #[test]
    fn a_wrong_join_address_is_explained() {
        run(async {
            let (address, redis) = explanation(b"PING\r\n", b"-NOAUTH\r\n").await;
            assert!(redis.contains(&address) && redis.contains("is a Redis server"), "{redis}");

            let (address, node) = explanation(b"RAFT", NOT_FOR_CLIENTS.as_bytes()).await;
            assert!(node.contains(&format!("{address}: it is a port for nodes")), "{node}");

            let (_, other) = explanation(b"GET /", b"HTTP/1.1 200 OK\r\n").await;
            assert!(!other.contains("it is a"), "{other}");
        });
    }
}
