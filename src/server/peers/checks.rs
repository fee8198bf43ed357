//! Finds the problems that ordinary traffic hides, and keeps the links to all members open.
//!
//! Followers send each other nothing, an open link outlives its certificate and its host name, and
//! an idle cluster writes nothing. So each node regularly makes a new connection to every other
//! member, and syncs a file while its journal is idle. The router gets the results.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;

use super::dial::{TlsProblem, dial_member};
use super::{Peers, names};
use crate::os;
use crate::raft::{Index, NodeId, Raft};
use crate::replica::group::{Input, Peer, Run};
use crate::replica::peer::LinkClass;
use crate::replica::router::{STALLED_AFTER, stalled};
use crate::request::warnings::{self, Warning};
use crate::request::{Problem, Severity};
use crate::server::queues::job::Job;
use crate::tls::Tls;

/// The time between two checks of a member, or of an idle disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The checks of one member.
#[derive(Default)]
struct Check {
    probe: Job<Vec<Problem>>,
    /// When the last check began, and the member's process instance that was connected then.
    begun: Option<(Instant, Option<Run>)>,
    found: Vec<Problem>,
    /// Whether the last check has reached the member.
    has_connected: bool,
}

/// The checks of this node's disk.
struct DiskCheck {
    file: PathBuf,
    sync: Option<JoinHandle<io::Result<()>>>,
    /// The time at which the last check began.
    begun_at: Instant,
    /// The log's durable index at that time.
    durable: Index,
}

/// The checks of the other members, of the disk and of the certificate.
pub struct Checks {
    members: BTreeMap<NodeId, Check>,
    disk: DiskCheck,
    tls: Option<Arc<Tls>>,
}

impl Checks {
    /// `file` is one in the data directory that is written regularly.
    pub fn new(tls: Option<Arc<Tls>>, file: PathBuf) -> Self {
        let disk = DiskCheck { file, sync: None, begun_at: Instant::now(), durable: Index(0) };
        Self { members: BTreeMap::new(), disk, tls }
    }

    /// Starts the checks that are due, and submits the latest results. A stopping node checks nothing.
    pub fn report(&mut self, raft: &Raft, peers: &Rc<Peers>) {
        if peers.lifecycle.is_stopping() {
            return;
        }
        let members = raft.membership();
        self.members.retain(|&node, _| members.contains(node));

        let mut problems = Vec::new();
        let mut linked = Vec::new();
        for (node, _) in members.iter().filter(|&(node, _)| node != raft.id()) {
            let check = self.members.entry(node).or_default();
            check.probe_if_due(peers, node);
            problems.extend_from_slice(&check.found);
            let is_linked_both_ways =
                check.has_connected && peers.announced.borrow().contains_key(&node);
            if is_linked_both_ways {
                linked.push(node);
            }
        }

        problems.extend(self.disk.sync_if_due(raft));
        if let Some(tls) = &self.tls {
            problems.extend(check_certificate(tls, &peers.own(), peers));
        }
        peers.inbox.submit(Input::Checked { problems, linked });
    }
}

fn check_certificate(tls: &Tls, own: &Peer, peers: &Peers) -> Vec<Problem> {
    let mut problems = Vec::new();
    if tls.days_left() < 0 {
        let is_needed = tls.serves_nodes() && peers.access.requires_tls();
        let severity = if is_needed { Severity::Broken } else { Severity::Warning };
        let warning = warnings::certificate_expired(&own.name);
        problems.push(Problem::new([own.node.0; 2], severity, warning.text()));
    }
    if let Some(why) = tls.files_problem() {
        let warning = warnings::certificate_files_unusable(&own.name, why);
        problems.push(Problem::new([own.node.0; 2], Severity::Warning, warning.text()));
    }
    problems
}

impl DiskCheck {
    /// Begins the next sync if it is due. Returns a problem if the last one hangs.
    fn sync_if_due(&mut self, raft: &Raft) -> Option<Problem> {
        if self.sync.as_ref().is_some_and(|sync| !sync.is_finished()) {
            let hangs = self.begun_at.elapsed() >= STALLED_AFTER;
            return hangs.then(|| stalled(raft, raft.id()));
        }
        if self.begun_at.elapsed() < CHECK_INTERVAL {
            return None;
        }

        // A log that has advanced shows that the disk works.
        let durable = raft.durable_index();
        self.sync = None;
        if durable == self.durable {
            let file = self.file.clone();
            self.sync = Some(spawn_blocking(move || os::sync_file(&file)));
        }
        self.begun_at = Instant::now();
        self.durable = durable;
        None
    }
}

impl Check {
    /// Takes the result of a check, and begins the next one if it is due. It is due at once if the
    /// member has connected or disconnected.
    fn probe_if_due(&mut self, peers: &Rc<Peers>, node: NodeId) {
        if let Some(found) = self.probe.take_result() {
            self.found = found;
            self.has_connected =
                self.found.iter().all(|problem| problem.severity != Severity::Broken);
        }

        let run = peers.announced.borrow().get(&node).map(|announcement| announcement.run);
        let is_due = self
            .begun
            .is_none_or(|(at, checked_run)| checked_run != run || at.elapsed() >= CHECK_INTERVAL);
        if is_due && !self.probe.is_running() {
            self.begun = Some((Instant::now(), run));
            self.probe.start(check_member(Rc::clone(peers), node));
        }
    }
}

/// Probes a member. If it answers, this opens the links that a failover needs. Returns the
/// problems: that it can't be reached, that TLS has failed, or that its host name doesn't resolve.
async fn check_member(peers: Rc<Peers>, node: NodeId) -> Vec<Problem> {
    let Some(address) = peers.address_of(node) else { return Vec::new() };
    let hello = peers.hello(LinkClass::Urgent, None);
    let patience = peers.patience(peers.limits.dial_timeout);
    let dialled = dial_member(node, &address, &hello, &peers.access, patience);
    let own = &hello.sender;
    let name = peers.describe(node);
    let problem =
        |severity, warning: Warning| Problem::new([own.node.0, node.0], severity, warning.text());

    let link_problem = match dialled.await {
        Ok((opened, _)) => {
            if !peers.lifecycle.is_stopping() {
                let links =
                    [LinkClass::Urgent, LinkClass::Entries].map(|class| peers.link_to(node, class));
                for link in links.iter().flatten() {
                    link.open();
                }
            }
            let why = opened.tls_problem.filter(|why| matches!(why, TlsProblem::Failed(_)));
            why.map(|why| {
                problem(Severity::Warning, warnings::link_unencrypted(&own.name, &name, why))
            })
        }
        Err(why) => Some(problem(Severity::Broken, warnings::link_down(&own.name, &name, why))),
    };

    let dns_problem = names::error(&address).map(|why| {
        problem(Severity::Warning, warnings::address_unresolved(&own.name, &address, &name, why))
    });
    link_problem.into_iter().chain(dns_problem).collect()
}
