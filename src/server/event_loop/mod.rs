//! The event loop: it owns the router, starts all tasks, and runs the turns.
//!
//! This folder may use all others of the server. They reach it only through the
//! [`queues`](super::queues). It must not block while the node serves.
//!
//! ```text
//!  clients ------------requests-----> front end -+
//!  other nodes --------messages-----> inbox ---->+--> turn --> replies, messages to other nodes
//!  disk threads -------reports------------------>+        \--> jobs for the disk threads
//!  tasks --------------other inputs-> inbox ---->+
//! ```
//!
//! One poll waits for all of these, and for the time at which the next turn is due. It has the
//! sockets of clients and of other nodes. Other threads interrupt it by ringing the bell.
//!
//! The event loop works in *turns*. A turn takes all inputs that have arrived, reads the clock
//! once, passes the inputs to the router, and carries out the [`Effects`] that the router
//! returns: it queues jobs for the disk threads, sends messages to other nodes, and hands replies
//! to the front end.
//!
//! Before a turn, all sockets that are ready are read. So all requests that had arrived by then
//! share one append to the log and one write to the disk. And no timeout expires while the awaited
//! message lies in a socket, even if the process was paused.
//!
//! # The way of a request
//!
//! With one front end:
//!
//! 1. The poll reports the client's socket, and the event loop lets the front end run a round.
//! 2. `frontend/net/connection.rs` reads from the socket. In `frontend/pipeline/pipeline.rs`, the codec of the
//!    client's protocol decodes a [`Request`](crate::request::Request).
//! 3. If this node leads, its lease is valid, and no earlier request of the client is pending, it
//!    answers a read at once. Any other request goes into the front end's queue of inputs, with a
//!    ticket: the numbers of the connection and of the request.
//! 4. The next turn gives the request to the router. A follower forwards it to the leader. The
//!    leader appends a write to its log, and sends it to the disk thread and to the followers.
//! 5. The disk thread and the followers report that they have fsynced the entry. Once a majority
//!    has, a later turn applies the entry and returns the reply with the ticket.
//! 6. The front end finds the connection by the ticket, encodes the reply and writes it to the
//!    socket, still within that turn.

mod backup_notes;
mod cluster_changes;
mod free_memory;
pub(super) mod tasks;
pub mod turn_timer;

use std::cell::RefCell;
use std::io;
use std::net::TcpListener as StdListener;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::Instant;

use super::config::PeerLimits;
use super::config::Settings;
use super::disk::acknowledged_file::EvidenceFile;
use super::disk::clock_file;
use super::disk::journal::Journal;
use super::error::StartError;
use super::front_ends::FrontEnds;
use super::front_ends::ports::ClientPorts;
use super::lifecycle::bootstrap::{self, Founder};
use super::lifecycle::join::{Joiner, MembershipStatus};
use super::lifecycle::peer_hooks::PeerHooks;
use super::lifecycle::start::Started;
use super::lifecycle::{change_cluster, invitation, rebuild, start};
use super::offline::password_reset;
use super::peers::auth::access::Access;
use super::peers::auth::key_rotation;
use super::peers::sockets::Sockets;
use super::peers::{Peers, checks, client_lists, incoming, tunnels};
use super::queues::bell::Bell;
use super::queues::disk_reports::Reports;
use super::queues::inbox::Inbox;
use super::queues::own_requests::OwnRequests;
use super::system::{os, unused_memory};
use crate::frontend::{Output, Shared};
use crate::group::{Effects, Input};
use crate::raft::Index;
use crate::router::Router;
use crate::storage::JournalJob;
use tasks::Tasks;
use turn_timer::TurnTimer;

#[doc(hidden)]
pub use crate::old_paths::event_loop::*;

/// Maximum time that a stopping node waits until all requests are answered. This is also the
/// maximum time between two turns.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time that a stopping node waits until the other nodes have received its last messages.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// If the last poll was this long ago, the sockets are read again before a timeout is checked.
const CATCH_UP_AFTER: Duration = Duration::from_millis(10);

pub(super) struct EventLoop {
    settings: Settings,
    founder: Rc<Founder>,
    bootstrap: Rc<bootstrap::Shared>,
    invitations: Rc<invitation::Shared>,
    router: Rc<RefCell<Router>>,
    inbox: Rc<Inbox>,
    peers: Rc<Peers>,
    journal: Rc<Journal>,
    acknowledged_file: Arc<EvidenceFile>,
    reports: Reports,
    front_ends: FrontEnds,
    bell: Bell,
    /// The count of connections, and the metrics.
    shared: Arc<Shared>,
    /// The inputs of clients. It is empty between two turns.
    inputs: Vec<Input>,
    /// The queue to the front ends, which receive it at the end of each turn.
    outputs: Vec<Output>,
    /// The hash of the users that the front ends have.
    users_hash: u64,
    own_requests: Rc<OwnRequests>,
    /// Whether the node runs only until a leader agrees to its rebuild.
    asks_for_rebuild: bool,
    removed: bool,
    /// The journal keeps the entries after this index, as it was last told.
    pinned: Option<Index>,
    turn_timer: TurnTimer,
    /// The time at which a stopping node exits, even if requests are unanswered. `None` until it is
    /// asked to stop.
    stop_by: Option<Instant>,
    /// Whether the node is stopping, and hasn't told the front ends yet.
    is_close_due: bool,
    /// Whether the node led after the last turn.
    leads: bool,
}

impl EventLoop {
    /// Starts the disk threads and all tasks.
    pub(super) fn start(
        settings: &Settings,
        started: Started,
        asks_for_rebuild: bool,
        clients: ClientPorts,
        nodes: Vec<StdListener>,
    ) -> Result<Self, StartError> {
        let frontends = clients.open(settings)?;
        let shared = Arc::clone(frontends[0].shared());
        let (mut front_ends, bell) = FrontEnds::start(frontends)?;
        let reports = Reports::new(bell.clone());
        let sync_duration = shared.durations.sync.clone();
        let journal = Rc::new(Journal::new(started.unjoined, reports.clone(), sync_duration));
        if let Some(wal) = started.journal {
            journal.start(wal)?;
        }
        let router = Rc::new(RefCell::new(Router::new(started.group)));
        let (inbox, shared_router) = (Rc::new(Inbox::default()), Rc::clone(&router));
        spawn_local(clock_file::run(started.disk.clone(), Rc::clone(&router), Rc::clone(&inbox)));
        spawn_local(free_memory::report(Rc::clone(&inbox)));
        let acknowledged_file = EvidenceFile::new(&settings.data_dir, started.disk.clone());
        spawn_local(Arc::clone(&acknowledged_file).run(Rc::clone(&router)));
        let remembered = started.keys.addresses.clone();
        let access = Rc::new(Access::new(settings, started.disk, started.keys, Rc::clone(&inbox)));
        let mut peers = Peers::new(
            started.own,
            settings.peer_advertise.clone(),
            PeerLimits::default(),
            Rc::clone(&inbox),
            Rc::clone(&journal),
            Rc::clone(&access),
            move |node| {
                Some(shared_router.borrow().group().raft().membership().get(node)?.name.clone())
            },
        );
        peers.sockets = Sockets::new(front_ends.sockets().registry()?);
        let for_verdicts = Rc::clone(&router);
        peers.run_verdict =
            Box::new(move |node, run| for_verdicts.borrow().group().run_verdict(node, run));
        let for_invitations = Rc::clone(&router);
        let is_unused = move || start::is_unused(for_invitations.borrow().group());
        let bootstrap = Rc::new(bootstrap::Shared::default());
        let invitations = Rc::new(invitation::Shared::new(
            Rc::clone(&bootstrap),
            settings.founds_alone(),
            is_unused,
        ));
        peers.lifecycle = Box::new(PeerHooks::new(Rc::clone(&invitations)));
        let peers = Rc::new(peers);
        spawn_local(change_cluster::forget_invitation(
            settings.data_dir.clone(),
            Rc::clone(&peers),
        ));
        for listener in nodes {
            spawn_local(incoming::accept(TcpListener::from_std(listener)?, Rc::clone(&peers)));
        }
        let (clients, nodes) = (settings.listen.join(", "), settings.peer_listen.join(", "));
        log::info!("{}: serving on {clients}, other nodes on {nodes}", settings.name);
        let [peer, client] = [&settings.peer_advertise, &settings.advertise].map(Clone::clone);
        let shared_router = Rc::clone(&router);
        if asks_for_rebuild {
            let (named, known) = (settings.join.clone(), remembered.clone());
            spawn_local(rebuild::ask_while_running(
                named,
                known,
                Rc::clone(&bootstrap),
                Rc::clone(&peers),
            ));
        }
        let joiner = Joiner {
            join_addresses: settings.join.clone(),
            is_named: settings.is_named,
            own: peers.own(),
            remembered,
            access: Rc::clone(&access),
            peer_address: settings.peer_advertise.clone(),
            status: Box::new(move || {
                MembershipStatus::of(shared_router.borrow().group().raft(), &peer, &client)
            }),
            logged: RefCell::default(),
        };
        let own_requests = Rc::clone(&access.requests);
        spawn_local(password_reset::propose_note(
            settings.data_dir.clone(),
            Rc::clone(&own_requests),
        ));
        let founder = Founder::start(
            settings,
            joiner,
            bootstrap.clone(),
            peers.clone(),
            journal.clone(),
            router.clone(),
        );
        spawn_local(key_rotation::run(Rc::clone(&router), Rc::clone(&peers)));
        let (tls, file) = (settings.tls.clone(), settings.data_dir.join(clock_file::NAME));
        spawn_local(checks::run(Rc::clone(&router), Rc::clone(&peers), tls, file));
        spawn_local(client_lists::run(Rc::clone(&router), Rc::clone(&peers), Arc::clone(&shared)));
        shared.set_warnings("flags", settings.extras.mistakes.clone());
        if let Some(history) = started.history {
            spawn_local(history.report(Rc::clone(&router), Arc::clone(&shared)));
        }
        spawn_local(backup_notes::run(Rc::clone(&router), Rc::clone(&own_requests)));
        spawn_local(unused_memory::return_it(Rc::clone(&router), Arc::clone(&shared)));
        Ok(Self {
            settings: settings.clone(),
            founder,
            bootstrap,
            invitations,
            router,
            inbox,
            peers,
            journal,
            acknowledged_file,
            reports,
            front_ends,
            bell,
            shared,
            inputs: Vec::new(),
            outputs: Vec::new(),
            users_hash: 0,
            own_requests,
            asks_for_rebuild,
            removed: false,
            pinned: None,
            turn_timer: TurnTimer::start(),
            stop_by: None,
            is_close_due: false,
            leads: false,
        })
    }

    /// Takes turns until the node has stopped. `tasks` has the tasks that [`Self::start`] has spawned.
    pub(super) fn run(mut self, tasks: &LocalSet) -> Result<(), StartError> {
        let tasks = Tasks::new(tasks, self.bell.clone());
        let inbox = Rc::clone(&self.inbox);
        let signal = Rc::new(RefCell::new(None));
        let received = Rc::clone(&signal);
        spawn_local(async move {
            received.replace(Some(os::stop_signal().await));
            inbox.request_turn();
        });
        self.turn_timer.begin();
        loop {
            let effects = self.turn()?;
            // A connection closes only after its client has received all replies.
            let is_done = effects.drained && self.shared.connection_count() == 0;
            if is_done || self.stop_by.is_some_and(|by| Instant::now() >= by) {
                break;
            }
            let wait = effects.wake_at.map_or(STOP_TIMEOUT, |at| at.since(os::now().time));
            if wait.is_zero() {
                os::sort_freed_memory();
            }
            self.wait_for_turn(Instant::now() + wait.min(STOP_TIMEOUT), &tasks)?;
            if self.stop_by.is_none()
                && let Some(result) = signal.borrow_mut().as_mut()
            {
                // The result stays, as the sign that the operator wants the process to exit.
                std::mem::replace(result, Ok(()))?;
                log::info!("{}: stopping", self.settings.name);
                self.stop();
            }
        }
        self.close_links(&tasks)?;
        self.journal.close();
        self.acknowledged_file.save(self.router.borrow().group().evidence().clone());
        if self.bootstrap.starts_over.get() && signal.borrow().is_none() {
            return Err(self.start_over());
        }
        Ok(())
    }

    /// Serves the sockets and the tasks until an input needs a turn, or until `turn_at`.
    fn wait_for_turn(&mut self, turn_at: Instant, tasks: &Tasks) -> io::Result<()> {
        let mut has_caught_up = false;
        loop {
            let due_at = self.front_ends.wake_at().map_or(turn_at, |at| turn_at.min(at.into()));
            let has_work = self.needs_turn() || self.front_ends.have_news();
            let timeout = if has_work { Duration::ZERO } else { due_at - Instant::now() };
            self.end_turn();
            self.poll(timeout, tasks)?;
            self.front_ends.serve(&mut self.router.borrow_mut())?;
            let now = Instant::now();
            // If the process was paused since the poll, the turn would see a timeout although the
            // awaited message has arrived. One more poll is enough, and busy clients get no more.
            if now >= due_at.max(self.turn_timer.begun() + CATCH_UP_AFTER) && !has_caught_up {
                has_caught_up = true;
            } else if self.needs_turn() || now >= due_at || has_caught_up {
                return Ok(());
            }
        }
    }

    /// Waits up to `timeout`, then runs the tasks and reads the sockets of other nodes.
    fn poll(&mut self, timeout: Duration, tasks: &Tasks) -> io::Result<()> {
        let timeout = if self.peers.sockets.have_work() { Duration::ZERO } else { timeout };
        self.bell.wait(timeout, |timeout| self.front_ends.wait(timeout, &self.router.borrow()))?;
        self.turn_timer.begin();
        tasks.run();
        self.peers.sockets.serve(self.front_ends.sockets().take_peer_events());
        Ok(())
    }

    fn needs_turn(&self) -> bool {
        self.inbox.needs_turn() || self.reports.needs_turn() || self.front_ends.needs_turn()
    }

    /// Lets the other nodes receive the last messages, and closes the connections to them.
    fn close_links(&mut self, tasks: &Tasks) -> io::Result<()> {
        let peers = Rc::clone(&self.peers);
        let closing = spawn_local(async move { peers.close(CLOSE_TIMEOUT).await });
        while !closing.is_finished() {
            self.poll(CLOSE_TIMEOUT, tasks)?;
        }
        Ok(())
    }

    fn end_turn(&mut self) {
        let (elapsed, on_cpu) = self.turn_timer.end();
        self.shared.note_turn(elapsed, on_cpu);
    }

    /// Accepts no more clients, and ends the event loop once all requests are answered.
    fn stop(&mut self) {
        // Connections of other nodes stay open, because one of them has to take over leadership.
        self.is_close_due = true;
        self.inbox.submit(Input::Stop);
        self.bootstrap.is_stopping.set(true);
        self.stop_by = Some(Instant::now() + STOP_TIMEOUT);
    }

    /// Passes all inputs to the router and carries out its effects.
    fn turn(&mut self) -> Result<Effects, StartError> {
        let reports: Vec<_> = self.reports.take().into_iter().collect::<Result<_, _>>()?;
        // This comes first, because the front ends serve some reads as soon as they take them.
        let hold = self.bootstrap.calls.update_hold(self.router.borrow().group(), &self.inbox);
        self.router.borrow_mut().set_hold(hold);
        self.front_ends.take_inputs(&mut self.inputs, &mut self.router.borrow_mut())?;
        if self.founder.is_waiting() {
            self.take_bootstrap_requests();
        } else if self.bootstrap.starts_over.get() && self.stop_by.is_none() {
            self.stop();
        }
        let mut router = self.router.borrow_mut();
        let (begun, applied) = (Instant::now(), router.group().fsm().applied());
        let mut effects = {
            let (mut postponed, mut inbox) = (self.inbox.postponed(), self.inbox.open());
            let earlier = reports.into_iter().chain(postponed.drain(..));
            router.turn(earlier.chain(self.inputs.drain(..)).chain(inbox.drain(..)), os::now)
        };
        self.inbox.can_wait.set(effects.can_wait);
        self.reports.let_wait(effects.can_wait);
        if router.group().fsm().applied() > applied {
            self.shared.durations.apply.observe(begun.elapsed().as_secs_f64());
        }
        effects.slowest_commit.into_iter().for_each(|took| self.shared.note_commit(took));
        let raft = router.group().raft();
        // An uncommitted entry doesn't count, because it may be replaced.
        self.peers.set_member(raft.applied_membership().contains(raft.id()));
        self.peers.election_timeout.set(raft.election_timeout());
        self.peers.access.observe(router.group());
        let standing = router.group().fsm().standing();
        tunnels::dispatch(&self.peers, standing, std::mem::take(&mut effects.tunnels));
        drop(router);
        // Messages go first, because a commit waits for a follower, whose way is the longer one.
        effects.closed_runs.drain(..).for_each(|(node, run)| self.peers.close_run(node, run));
        self.peers.dispatch(
            effects.peer_addresses.take(),
            std::mem::take(&mut effects.messages),
            std::mem::take(&mut effects.probes),
        );
        if let Some(index) = effects.truncated {
            self.journal.submit(JournalJob::Withdraw(index));
        }
        if let Some(write) = effects.write.take() {
            self.journal.submit(JournalJob::Write(write));
        }
        for fetch in effects.fetch.drain(..) {
            self.journal.submit(JournalJob::Fetch(fetch));
        }
        effects.work.drain(..).for_each(|work| self.journal.submit_work(work));
        for job in effects.snapshots.drain(..) {
            self.journal.submit_snapshot(job);
        }
        if let Some(last) = effects.snapshot_taken.take() {
            self.journal.submit(JournalJob::SnapshotTaken(last));
        }
        if std::mem::replace(&mut self.pinned, effects.pinned) != effects.pinned {
            self.journal.submit(JournalJob::Pin(effects.pinned));
        }
        for (node, list) in effects.client_lists.drain(..) {
            self.shared.named.set_list_of(node.0, list, Instant::now().into_std());
        }
        self.stop_if_removed(effects.removed);
        let mut router = self.router.borrow_mut();
        if self.is_close_due && !router.keeps_connections(os::now().time) {
            self.is_close_due = false;
            self.outputs.push(Output::Close);
        }
        let raft = router.group().raft();
        let leads = raft.leader() == Some(raft.id());
        if !std::mem::replace(&mut self.leads, leads) && leads {
            self.outputs.push(Output::Promoted);
        }
        let users = router.group().users();
        if std::mem::replace(&mut self.users_hash, users.hash()) != users.hash() {
            self.outputs.push(Output::Users(Arc::clone(users)));
        }
        self.bootstrap.end_turn(router.group(), &mut effects.replies);
        self.own_requests.take_replies(&mut effects.replies);
        self.outputs.extend(effects.closed.drain(..).map(Output::Kill));
        self.outputs.extend(effects.pushes.drain(..).map(Output::Push));
        self.outputs.extend(effects.paused.drain(..).map(Output::Paused));
        self.outputs.push(Output::Replies(std::mem::take(&mut effects.replies)));
        self.front_ends.deliver(self.outputs.drain(..), &mut router);
        Ok(effects)
    }
}
