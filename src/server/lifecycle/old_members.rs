//! Finds out whether members of a cluster still run, before a new cluster takes its place.
//!
//! A backup has no node key, and a password must not go to whatever has an old address by now. So
//! the question only names the cluster's id, which outsiders don't know. A node of that cluster
//! answers with its last entry.

use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::{JoinSet, LocalSet};

use crate::client::Client;
use crate::raft::{ClusterId, EntryId, Member, Membership, NodeId};
use crate::replica::group::Peer;
use crate::replica::lifecycle::decision::Answer;
use crate::replica::peer::{Hello, Intent, JoinStage, JoinState, LinkClass, Step};
use crate::request::Status;
use crate::server::peers::auth::access::Access;
use crate::server::peers::auth::handshake::within;
use crate::server::peers::dial::open;
use crate::server::system::platform;
use crate::util::format::Program;

/// The time after which a member counts as gone.
const PATIENCE: Duration = Duration::from_secs(2);

/// A member that still answers for its cluster.
pub struct Survivor {
    /// Its name and addresses.
    pub member: Member,
    /// The last entry of its log.
    pub last: EntryId,
}

impl Survivor {
    pub(crate) fn join_state(&self, ClusterId(cluster): ClusterId, has_leader: bool) -> JoinState {
        let stage = JoinStage::Joined { cluster, has_log: true, has_leader };
        JoinState { name: self.member.name.clone(), stage, ..JoinState::default() }
    }
}

impl fmt::Display for Survivor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {}", self.member.name, self.member.peer_address.escape_debug())
    }
}

/// Names some members in a message.
pub fn list(survivors: &[Survivor]) -> String {
    survivors.iter().map(Survivor::to_string).collect::<Vec<_>>().join(", ")
}

/// Asks all members at once, and returns those that answer, the one with the latest entry first.
pub fn find(cluster: ClusterId, members: &Membership) -> std::io::Result<Vec<Survivor>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let survivors = LocalSet::new().block_on(&runtime, ask_all(cluster, members));
    // This doesn't wait for a lookup of a host name that is still running.
    runtime.shutdown_background();
    Ok(survivors)
}

async fn ask_all(cluster: ClusterId, members: &Membership) -> Vec<Survivor> {
    let mut asking = JoinSet::new();
    for (_, member) in members.iter() {
        asking.spawn_local(ask(cluster, member.clone()));
    }

    let mut survivors: Vec<_> = asking.join_all().await.into_iter().flatten().collect();
    survivors.sort_by_key(|survivor| {
        (Reverse(survivor.last), !survivor.member.voter, survivor.member.name.clone())
    });
    survivors
}

/// Returns the members that answer, as if `--join` named them. A cluster with authentication
/// doesn't say whether it has a leader, so that is assumed if most of its voters answer.
pub(crate) async fn survey(cluster: ClusterId, members: &Membership) -> Vec<Answer> {
    let survivors = ask_all(cluster, members).await;
    let Some(first) = survivors.first() else { return Vec::new() };
    let has_leader = match status(cluster, &first.member).await {
        Some(status) => status.leader.is_some(),
        None => {
            let answering = survivors.iter().filter(|survivor| survivor.member.voter).count();
            2 * answering > members.voters().count()
        }
    };

    let answer = |survivor: &Survivor| Answer {
        address: survivor.member.client_address.escape_debug().to_string(),
        nodes: Ok(vec![survivor.join_state(cluster, has_leader)]),
        is_proved: false,
    };
    survivors.iter().map(answer).collect()
}

async fn status(cluster: ClusterId, member: &Member) -> Option<Status> {
    // The client would keep trying a closed port until its timeout.
    within(PATIENCE, TcpStream::connect(&member.client_address)).await.ok()?;
    let status = Client::new([&member.client_address]).with_timeout(PATIENCE).status().await;
    status.ok().filter(|status| status.cluster == cluster.0)
}

/// Asks one member whether it still belongs to the cluster.
pub async fn ask(cluster: ClusterId, member: Member) -> Option<Survivor> {
    let sender = Peer {
        node: NodeId(platform::random_u128()),
        cluster: Some(cluster),
        name: "recovery".to_owned(),
        client_address: String::new(),
        rebuild: false,
        member: false,
        program: Program::current(),
        run: Default::default(),
        machine_limit_bytes: None,
        read_replica: false,
    };
    let hello = Hello { class: LinkClass::Urgent, sender, peer_address: String::new(), to: None };

    let access = Access::default();
    let opened = open(&member.peer_address, &hello, Intent::Inspect, &access, PATIENCE).await;
    let Ok(Step::LastEntry(term, index)) = opened.ok()?.talk.receive().await else { return None };
    Some(Survivor { member, last: EntryId::new(term, index) })
}
