//! The event loop: it owns the router, starts all tasks, and runs the turns.
//!
//! This folder may use all others of the server. They reach it only through the
//! [`queues`](super::queues). It must not block while the node serves.
//!
//! ```text
//!  clients ------------requests-----> front end -+
//!  other nodes --------messages-----> inbox ---->+--> turn --> replies, messages to other nodes
//!  disk threads -------reports------------------>+        \--> jobs for the disk threads
//!  tasks, timers ------other inputs-> inbox ---->+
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
//! Only the event loop has the router. Tasks do I/O, and get what they need as values:
//!
//! | work | its place |
//! |---|---|
//! | a decision | a step of the router's turn, which the simulator runs too |
//! | something regular, such as a measurement | a timer in `timers.rs`; its result is an input |
//! | a small file to write | an effect, which `small_files.rs` hands to the file's task |
//! | a warning about this process or its machine | `warnings.rs` |
//! | a handshake or a join that depends on the group | a task, which reads a `GroupView` |
//!
//! # The way of a request
//!
//! 1. The poll reports the client's socket, and the event loop lets the front end run a round.
//! 2. `server/frontend/net/connection/transfers.rs` reads from the socket. In
//!    `server/frontend/pipeline/pipeline.rs`, the codec of the client's protocol decodes a
//!    [`Request`](crate::request::Request).
//! 3. If no earlier request of the client is pending, a read waits in its pipeline until this node
//!    has applied its read index, and is then answered. Any other request goes into the front end's
//!    queue of inputs, with a ticket: the numbers of the connection and of the request.
//! 4. The next turn gives the request to the router. A follower forwards it to the leader. The
//!    leader appends a write to its log, and sends it to the disk thread and to the followers.
//! 5. The disk thread and the followers report that they have fsynced the entry. Once a majority
//!    has, a later turn applies the entry and returns the reply with the ticket.
//! 6. The front end finds the connection by the ticket, encodes the reply and writes it to the
//!    socket, still within that turn.

pub(super) mod client_ports;
mod cluster_changes;
mod data_directory;
mod free_memory;
pub(super) mod like_redis;
mod named_clients;
mod periodic;
mod process_memory;
mod risks;
mod small_files;
mod start;
pub(super) mod tasks;
mod timers;
pub mod turn_timer;
mod unused_memory;
mod warnings;

use std::cell::RefCell;
use std::io;
use std::mem::ManuallyDrop;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{LocalSet, spawn_local};
use tokio::time::Instant;

use super::config::Settings;
use super::disk::journal::Journal;
use super::error::StartError;
use super::lifecycle::driver::Driver;
use super::lifecycle::group_view::GroupView;
use super::lifecycle::handle::Handle;
use super::peers::auth::key_rotation;
use super::peers::{Peers, tunnels};
use super::queues::bell::Bell;
use super::queues::disk_reports::Reports;
use super::queues::inbox::Inbox;
use super::queues::own_requests::OwnRequests;
use super::system::service_manager::SupervisedStart;
use super::system::{logging, memory, platform};
use crate::os;
use crate::protocol::node_context::ProcessUsage;
use crate::replica::group::{Effects, Group, Input};
use crate::replica::router::Router;
use crate::replica::storage::JournalFeed;
use crate::server::frontend::{Frontend, Node, Output};
use periodic::Periodic;
use small_files::SmallFiles;
use tasks::Tasks;
use turn_timer::TurnTimer;

/// Maximum time that a stopping node waits until all requests are answered.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time that a stopping node waits until the other nodes have received its last messages.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// If the last poll was this long ago, the sockets are read again before a timeout is checked.
const CATCH_UP_AFTER: Duration = Duration::from_millis(10);

pub(super) struct EventLoop {
    settings: Settings,
    lifecycle: Rc<Handle>,
    driver: Rc<Driver>,
    view: Rc<GroupView>,
    /// It is never dropped, because freeing the keys one by one would take 100 ms per million. They
    /// are freed at once when the process exits.
    router: ManuallyDrop<Router>,
    inbox: Rc<Inbox>,
    peers: Rc<Peers>,
    journal: Rc<Journal>,
    small_files: SmallFiles,
    reports: Reports,
    /// The event loop waits in its poll.
    frontend: Frontend,
    bell: Bell,
    /// The inputs of clients. It is empty between two turns.
    inputs: Vec<Input>,
    /// The queue to the front end, which receives it at the end of each turn.
    outputs: Vec<Output>,
    /// The hash of the users that the front end has.
    users_hash: u64,
    own_requests: Rc<OwnRequests>,
    periodic: Periodic,
    feed: JournalFeed,
    turn_timer: TurnTimer,
    /// The time at which a stopping node exits, even if requests are unanswered. `None` until it is
    /// asked to stop.
    stop_by: Option<Instant>,
    /// Whether the node is stopping, and hasn't told the front end yet.
    is_close_due: bool,
    /// Whether the node led after the last turn.
    leads: bool,
}

impl EventLoop {
    /// Takes turns until the node has stopped. `tasks` has the tasks that [`Self::start`] has spawned.
    /// Afterwards, it closes the links and the journal, stores the acknowledged indexes, and
    /// restarts the process if the node has to start over.
    pub(super) fn run(
        mut self,
        tasks: &LocalSet,
        mut supervised: Option<SupervisedStart>,
    ) -> Result<(), StartError> {
        let tasks = Tasks::new(tasks, self.bell.clone());
        let inbox = Rc::clone(&self.inbox);
        let signal = Rc::new(RefCell::new(None));
        let received = Rc::clone(&signal);
        let lifecycle = Rc::clone(&self.lifecycle);
        spawn_local(async move {
            received.replace(Some(os::stop_signal().await));
            lifecycle.machine().on_signal();
            inbox.request_turn();
        });

        let mut owes_ready_line = self.settings.like_redis.is_some();
        self.turn_timer.begin();
        loop {
            let effects = self.turn()?;
            if let Some(start) = supervised.take_if(|_| has_started(self.router.group())) {
                start.finish();
            }
            if owes_ready_line && self.router.availability(platform::now().time).error().is_none() {
                owes_ready_line = false;
                like_redis::print_ready_line();
            }

            // A connection closes only after its client has received all replies.
            let is_done = effects.drained && self.frontend.connection_count() == 0;
            if is_done || self.stop_by.is_some_and(|by| Instant::now() >= by) {
                break;
            }

            let wait = effects.wake_at.map_or(STOP_TIMEOUT, |at| at.since(platform::now().time));
            if wait.is_zero() {
                // The next turn is due at once, as during long work that may only free memory.
                // glibc would sort all those freed blocks in one long pause later, so it is made to
                // sort them now.
                platform::sort_freed_memory();
            }
            let turn_at = Instant::now() + wait.min(STOP_TIMEOUT);
            self.wait_for_turn(turn_at.min(self.periodic.wake_at()), &tasks)?;
            // The task above has already begun the stop. An error means that it couldn't wait for
            // signals.
            if let Some(result) = signal.take() {
                result?;
                log::info!("{}: stopping", self.settings.name);
            }
        }

        self.close_links(&tasks)?;
        self.journal.close();
        self.small_files.close(self.router.group());
        self.restart_if_due()
    }

    /// Serves the sockets and the tasks until an input needs a turn, or until `turn_at`.
    fn wait_for_turn(&mut self, turn_at: Instant, tasks: &Tasks) -> io::Result<()> {
        let mut has_caught_up = false;
        loop {
            let due_at = self.frontend.wake_at().map_or(turn_at, |at| turn_at.min(at.into()));
            let timeout = if self.needs_turn() { Duration::ZERO } else { due_at - Instant::now() };

            self.end_turn();
            self.poll(timeout, tasks)?;
            if self.frontend.has_ready_clients() {
                self.frontend.deliver([], lend(&mut self.router));
            }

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
        self.bell.wait(timeout, |timeout| self.frontend.wait(timeout))?;
        self.turn_timer.begin();
        if tasks.are_woken() {
            self.run_tasks(tasks);
        }
        self.peers.sockets.serve(self.frontend.sockets.take_peer_events());
        Ok(())
    }

    /// Shows the tasks the state of the group, lets them continue, and takes what they leave.
    fn run_tasks(&mut self, tasks: &Tasks) {
        self.view.renew(self.router.group());
        self.periodic.observe(self.router.group());

        tasks.run();

        self.driver.replace_router_if_due(&mut self.router);
        self.periodic.serve_jobs(&mut self.router, &mut self.frontend);
    }

    fn needs_turn(&self) -> bool {
        self.inbox.needs_turn() || self.reports.needs_turn() || self.frontend.needs_turn()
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
        self.frontend.common.note_turn(elapsed, on_cpu);
    }

    /// Once the node has to stop, this accepts no more clients, and ends the event loop when all
    /// requests are answered.
    fn stop_if_due(&mut self) {
        if self.stop_by.is_some() || !self.lifecycle.machine().is_ending() {
            return;
        }

        // Connections of other nodes stay open, because one of them has to take over leadership.
        self.is_close_due = true;
        self.inbox.submit(Input::Stop);
        self.stop_by = Some(Instant::now() + STOP_TIMEOUT);
    }

    /// Passes all inputs to the router and carries out its effects. The returned effects still say
    /// when the next turn is due, and whether the node can exit. Fails if a disk thread has.
    fn turn(&mut self) -> Result<Effects, StartError> {
        let reports: Vec<_> = self.reports.take().into_iter().collect::<Result<_, _>>()?;

        self.restrict_requests();
        self.stop_if_due();
        self.frontend.take_inputs(&mut self.inputs);
        let has_no_cluster = self.driver.is_waiting();
        if has_no_cluster {
            self.take_bootstrap_requests();
        }

        self.periodic.run_timers(self.router.group(), &mut self.frontend);
        let mut effects = self.run_router(reports);
        self.inbox.can_wait.set(effects.can_wait);
        self.reports.let_wait(effects.can_wait);

        // Messages go first, because a commit waits for a follower, whose way is the longer one.
        self.send_to_peers(&mut effects);
        self.submit_disk_jobs(&mut effects);
        if effects.returns_memory {
            self.periodic.return_memory(self.router.group());
        }

        for (node, list) in effects.client_lists.drain(..) {
            self.frontend.common.named.set_list_of(node.0, list, Instant::now().into_std());
        }
        if effects.removed {
            self.lifecycle.machine().on_removed();
            self.stop_if_due();
        }

        self.complete_replies(&mut effects.replies);
        self.announce_changes();
        self.deliver_to_clients(&mut effects);
        Ok(effects)
    }

    /// Lets the router take a turn with all inputs, and records the metrics of that turn.
    fn run_router(&mut self, reports: Vec<Input>) -> Effects {
        let router = &mut self.router;
        let started_at = Instant::now();
        let applied_before = router.group().fsm().applied();

        let mut postponed = self.inbox.postponed();
        let mut inbox = self.inbox.open();
        let earlier = reports.into_iter().chain(postponed.drain(..));
        let inputs = earlier.chain(self.inputs.drain(..)).chain(inbox.drain(..));
        let effects = router.turn(inputs, platform::now);

        // An idle turn would make applying look faster than it is.
        if router.group().fsm().applied() > applied_before {
            self.frontend
                .common
                .metrics
                .durations
                .apply
                .observe(started_at.elapsed().as_secs_f64());
        }
        if let Some(duration) = effects.slowest_commit {
            self.frontend.common.note_commit(duration);
        }
        effects
    }

    /// Tells the links to other nodes the state of the group, and gives them the messages of a turn.
    fn send_to_peers(&self, effects: &mut Effects) {
        let router = &self.router;
        let raft = router.group().raft();
        // An uncommitted entry doesn't count, because it may be replaced.
        self.peers.set_member(raft.applied_membership().contains(raft.id()));
        self.peers.election_timeout.set(raft.election_timeout());
        self.peers.access.observe(router.group());

        let shard_state = router.group().fsm().shard_state();
        tunnels::dispatch(&self.peers, shard_state, std::mem::take(&mut effects.tunnels));

        for (node, run) in effects.closed_runs.drain(..) {
            self.peers.close_run(node, run);
        }
        for (node, recipient) in effects.key_visits.drain(..) {
            spawn_local(key_rotation::visit(Rc::clone(&self.peers), node, recipient));
        }
        self.peers.dispatch(
            effects.peer_addresses.take(),
            std::mem::take(&mut effects.messages),
            std::mem::take(&mut effects.probes),
        );
        self.peers.set_suspect(effects.suspect);
    }

    fn submit_disk_jobs(&mut self, effects: &mut Effects) {
        self.feed.take_jobs(effects, |job| self.journal.submit(job));
        for work in effects.work.drain(..) {
            self.journal.submit_work(work);
        }
        for job in effects.snapshots.drain(..) {
            self.journal.submit_snapshot(job);
        }
        self.small_files.write(effects);
    }

    /// Queues notices for the front end if this node stops, has become the leader, or has other users.
    fn announce_changes(&mut self) {
        let router = &self.router;
        if self.is_close_due && !router.keeps_connections(platform::now().time) {
            self.is_close_due = false;
            self.outputs.push(Output::Close);
        }

        let raft = router.group().raft();
        let leads = raft.leader() == Some(raft.id());
        if leads && !self.leads {
            self.outputs.push(Output::Promoted);
        }
        self.leads = leads;

        let users = router.group().users_for_clients();
        if self.users_hash != users.hash() {
            self.users_hash = users.hash();
            self.outputs.push(Output::Users(Arc::clone(users)));
        }
    }

    fn deliver_to_clients(&mut self, effects: &mut Effects) {
        self.own_requests.take_replies(&mut effects.replies);

        self.outputs.extend(effects.closed.drain(..).map(Output::Kill));
        self.outputs.extend(effects.client_commands.drain(..).map(Box::new).map(Output::Command));
        self.outputs.extend(effects.pushes.drain(..).map(Output::Push));
        self.outputs.extend(effects.paused.drain(..).map(Output::Paused));
        self.outputs.extend(effects.claims.drain(..).map(Output::Claim));
        self.outputs.extend(self.router.served_at_once().map(Output::ServedAtOnce));
        self.outputs.push(Output::Replies(std::mem::take(&mut effects.replies)));
        self.frontend.deliver(self.outputs.drain(..), lend(&mut self.router));
    }
}

/// Lends the router to the front end, with the services of the real system.
fn lend(router: &mut Router) -> Node<'_> {
    let random = || platform::random_u128() as u64;
    Node { router, clock: &platform::now, instant: &std::time::Instant::now, random, usage }
}

fn usage() -> ProcessUsage {
    let (user_time, system_time) = os::processor_times();
    ProcessUsage {
        resident_bytes: os::resident_bytes().unwrap_or(0),
        system_bytes: memory::system_bytes(),
        user_time,
        system_time,
        dropped_log_lines: logging::dropped_lines(),
    }
}

/// Whether a service manager may regard the start as finished. A cluster's only voter first applies
/// its log. Any other node waits for no leader, because its peers may be started only afterwards.
fn has_started(group: &Group) -> bool {
    let raft = group.raft();
    let is_only_voter = raft.membership().voters().eq([raft.id()]);
    // A node with a fault or a full disk may never apply an entry of its new term.
    let is_stuck = !group.serves() || (!raft.has_room() && !raft.is_replaying());
    !is_only_voter || group.is_current() || is_stuck
}
