//! Both sides of adding a node that was started alone, and has bootstrapped a cluster of its own.
//!
//! 1. The leader probes the address of a JOIN, finds a node of another cluster, and *invites* it.
//! 2. The node agrees if its cluster is unused. It stops, and sets its directory aside
//!    (`change_cluster.rs`).
//! 3. It starts as a new node, as if `--join` named the leader. So it is admitted by the usual
//!    rules, and joins even if the request has timed out or the leader has changed.
//! 4. The leader probes until it finds the new node, and then continues with the request.
//!
//! A link of another cluster counts as an invitation without a proof, because that cluster has a
//! member at this address. So does a probe of version 0.1, which knows no invitations.
//!
//! A node that is inviting another doesn't agree, and a node that has agreed invites no other.
//! Without these rules, two nodes could leave their clusters for each other, and wait forever.

use std::cell::{Cell, RefCell};
use std::io;
use std::io::ErrorKind::{PermissionDenied, Unsupported};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::bootstrap;
use crate::address;
use crate::format::Feature;
use crate::group::Peer;
use crate::protocol::peer::{Hello, Intent, LinkClass, Step};
use crate::server::config::addresses::parse_join_address;
use crate::server::peers::Peers;
use crate::server::peers::auth::accept::NO_COMMON_KEY;
use crate::server::peers::auth::access::Access;
use crate::server::peers::auth::enrol::{check_caller, log_in, wait_for_turn};
use crate::server::peers::auth::handshake::{Conversation, denied, out_of_turn};
use crate::server::peers::dial::{Opened, explain_failure, open};

/// Maximum time that a leader waits for a node that has agreed. It covers the slowest stop.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum time that an invited node waits until it has applied its log.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between two looks at the applied index.
const APPLY_INTERVAL: Duration = Duration::from_millis(10);

const IN_USE: &str = "it has data or other members: to move it anyway, start it with --join and \
                      an empty data directory";

const UNPROVED: &str = "it has a password that the other cluster hasn't proved: start it with \
                        --join and that cluster's password, on an empty data directory";

const HAS_FLAGS: &str = "it was started with --join or --rebuild, and moves only if --join leads \
                         to the other cluster";

const IS_INVITING: &str = "it is adding a node itself: repeat one of the two requests";

const IS_STOPPING: &str = "it is stopping: retry later";

/// The state that invitations share with the event loop.
pub struct Shared {
    /// Whether the flags of this node allow it to move to another cluster.
    pub may_move: bool,
    /// Returns whether this node's cluster is unused; `None` until the node has applied its log.
    pub is_unused: Box<dyn Fn() -> Option<bool>>,
    /// The client address of the node whose invitation this one has accepted.
    pub accepted: RefCell<Option<String>>,
    /// The number of nodes that this one is inviting.
    inviting: Cell<usize>,
    /// Says whether the node stops, and takes the order to start over.
    pub(super) bootstrap: Rc<bootstrap::Shared>,
}

impl Shared {
    /// Creates the state of a node that has made and accepted no invitation.
    pub(crate) fn new(
        bootstrap: Rc<bootstrap::Shared>,
        may_move: bool,
        is_unused: impl Fn() -> Option<bool> + 'static,
    ) -> Self {
        let is_unused = Box::new(is_unused);
        Self {
            may_move,
            is_unused,
            accepted: RefCell::default(),
            inviting: Cell::new(0),
            bootstrap,
        }
    }

    fn is_stopping(&self) -> bool {
        self.bootstrap.starts_over.get() || self.bootstrap.is_stopping.get()
    }
}

impl Default for Shared {
    fn default() -> Self {
        Self::new(Rc::default(), false, || Some(false))
    }
}

/// Finds the node at an address. If it belongs to another cluster, this invites it, and waits until
/// it is back as a new node. `name` is the name that it must have; empty if any will do.
pub async fn probe(
    address: &str,
    name: &str,
    shared: &Shared,
    peers: &Peers,
) -> Result<Peer, String> {
    let inviting = &shared.inviting;
    inviting.update(|count| count + 1);
    let found = probe_until_new(address, name, shared, peers).await;
    inviting.update(|count| count - 1);
    found
}

async fn probe_until_new(
    address: &str,
    name: &str,
    shared: &Shared,
    peers: &Peers,
) -> Result<Peer, String> {
    let (give_up_at, mut has_agreed) = (Instant::now() + RESTART_TIMEOUT, false);
    while Instant::now() < give_up_at {
        let found = peers.probe_address(address).await;
        let is_foreign = match &found {
            Ok(peer) => peer.cluster.is_some() && peer.cluster != peers.access.cluster(),
            Err(reason) => reason.ends_with(NO_COMMON_KEY),
        };
        if shared.is_stopping() || (!is_foreign && (found.is_ok() || !has_agreed)) {
            return found;
        }
        // Each invitation lets the other node guess this one's password. This also paces the loop.
        wait_for_turn(&peers.access).await;
        if !is_foreign {
            continue;
        }
        // A node that has agreed is asked again, because a write or a crash may have kept it.
        match invite(address, name, peers).await {
            Ok(()) => has_agreed = true,
            Err(error) if is_refusal(&error) => {
                return Err(format!(
                    "the node at {address} belongs to another cluster, and stays there because \
                     {error}"
                ));
            }
            Err(_) if has_agreed => {}
            // The node is a member without the key, or it runs version 0.1.
            Err(error) if matches!(error.kind(), PermissionDenied | Unsupported) => return found,
            Err(error) => return Err(explain_failure(address, &error)),
        }
    }
    Err(format!("the node at {address} has agreed to join, but hasn't restarted: check its log"))
}

/// Whether an error says why a node of another cluster stays there.
fn is_refusal(error: &io::Error) -> bool {
    error.kind() == PermissionDenied && error.to_string() != NO_COMMON_KEY
}

async fn invite(address: &str, name: &str, peers: &Peers) -> io::Result<()> {
    let (hello, access) = (peers.hello(LinkClass::Urgent, None), &*peers.access);
    let patience = peers.patience(peers.limits.probe_timeout);
    let opened = open(address, &hello, Intent::Invite, access, patience).await;
    let Opened { mut talk, is_proved, .. } = opened.map_err(io::Error::other)?;
    if talk.binding().is_none() {
        return Err(Unsupported.into());
    } else if is_proved {
        return Ok(());
    }
    // A cluster without authentication proves no password, so that no node leaves a cluster with
    // authentication for it.
    let anonymous = Access::default();
    let prover = if access.users().admits_any_node() { &anonymous } else { access };
    // The reason that a login gives would read as if the leader were the newcomer.
    let explain = |error| if is_refusal(&error) { denied(UNPROVED) } else { error };
    let (Step::Done, _) = log_in(&mut talk, prover, true).await.map_err(explain)? else {
        return Err(out_of_turn());
    };
    talk.send(Step::Invitation(name.to_owned())).await?;
    let Step::Done = talk.receive().await? else { return Err(out_of_turn()) };
    Ok(())
}

/// Answers the invitation of a leader that has no node key in common with this node.
pub async fn answer(
    talk: &mut Conversation,
    hello: &Hello,
    source: IpAddr,
    shared: &Shared,
    peers: &Peers,
) -> io::Result<()> {
    let access = &peers.access;
    if hello.sender.cluster.is_none() || hello.sender.cluster == access.cluster() {
        // Closing the connection with unread bytes could discard the answer.
        talk.receive().await?;
        return talk.fail(NO_COMMON_KEY).await;
    }
    let had_auth = !access.users().admits_any_node();
    check_caller(talk, access).await?;
    talk.send(Step::Done).await?;
    let Step::Invitation(name) = talk.receive().await? else { return Err(out_of_turn()) };
    let give_up_at = Instant::now() + APPLY_TIMEOUT;
    while (shared.is_unused)().is_none() && Instant::now() < give_up_at {
        sleep(APPLY_INTERVAL).await;
    }
    let own = peers.own();
    let outcome = if !name.is_empty() && name != own.name {
        Err(format!("it is called {:?}, not {name:?}: correct the name or the address", own.name))
    } else if own.cluster.is_none() || own.cluster == hello.sender.cluster {
        // This node has restarted since the leader's last probe.
        Ok(())
    } else if own.name == hello.sender.name {
        Err("it has the leader's name: start it with another --id and an empty directory"
            .to_owned())
    } else {
        consider(hello, source, had_auth, shared, peers)
    };
    talk.send(outcome.map_or_else(Step::Failed, |()| Step::Done)).await
}

/// Takes a link of another cluster, or a probe of version 0.1, as an invitation without a proof.
pub fn note_claim(hello: &Hello, source: IpAddr, shared: &Shared, peers: &Peers) {
    if let (Some(theirs), Some(ours)) = (hello.sender.cluster, peers.access.cluster())
        && theirs != ours
        && (hello.to.is_some() || !hello.sender.program.reads.has(Feature::Invitations))
    {
        // The log has the reason for a refusal, and the sender expects no answer.
        let _ = consider(hello, source, false, shared, peers);
    }
}

/// Lets this node start over for the cluster of a hello, or logs and returns why it stays.
/// `is_proved` says whether the sender has proved the password of an administrator of this node.
fn consider(
    hello: &Hello,
    source: IpAddr,
    is_proved: bool,
    shared: &Shared,
    peers: &Peers,
) -> Result<(), String> {
    let access = &peers.access;
    let sender = format!("node {:?} of another cluster", hello.sender.name);
    let address = parse_join_address(&address::with_host(&hello.sender.client_address, source));
    let address = address.ok().filter(|it| !it.contains(char::is_control));
    let has_password = access.credentials.is_some() || !access.users().admits_any_node();
    let reason = match address {
        _ if (shared.is_unused)() == Some(false) => IN_USE,
        _ if (shared.is_unused)().is_none() => "it hasn't applied its log yet: retry later",
        _ if !shared.may_move => HAS_FLAGS,
        _ if has_password && !is_proved => UNPROVED,
        None => "the other node has named no valid address for clients: correct --advertise",
        Some(_) if *shared.accepted.borrow() == address => return Ok(()),
        Some(_) if shared.is_stopping() => IS_STOPPING,
        Some(_) if shared.inviting.get() > 0 => IS_INVITING,
        Some(address) => {
            log::warn!(
                "{}: starting over as a new node: {sender}, at {address}, expects this node there, \
                 and this cluster was never written to",
                peers.own().name
            );
            shared.accepted.replace(Some(address));
            shared.bootstrap.starts_over.set(true);
            peers.inbox.request_turn();
            return Ok(());
        }
    };
    let problem = format!("expects this node there, but it stays because {reason}");
    peers.log_rate_limited(sender, log::Level::Warn, &problem);
    Err(reason.to_owned())
}
