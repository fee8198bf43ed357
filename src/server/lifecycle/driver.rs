//! The tasks that do the I/O of the node's state machine. They decide nothing.
//!
//! One performs its actions, one after the other. Another makes its *calls*, which tell the nodes
//! of `--join` that this one has data, so that no slow survey delays them. A *survey* asks those
//! nodes for their identities and stages. A *seed* is the file of data that `cached restore` or
//! `cached recover` has left for a new cluster.

mod calls;
mod creation;

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::bootstrap::questions::survey;
use super::directory;
use super::from_backup::{self, Seed};
use super::group_view::GroupView;
use super::handle::Handle;
use super::join::Joiner;
use super::{old_members, rebuild};
use crate::raft::ClusterId;
use crate::replica::group::{Group, Ticket};
use crate::replica::lifecycle::decision::{Answer, Restored};
use crate::replica::lifecycle::machine::{Event, LifecycleAction};
use crate::replica::storage::backup::SEED;
use crate::request::{ErrorKind, Reply};
use crate::server::config::Settings;
use crate::server::config::addresses::{parse_join_address, refuse_password};
use crate::server::disk::journal::Journal;
use crate::server::peers::Peers;
use crate::wal::{StdDisk, WalError};
use creation::Offered;

/// The pause between two looks at whether a requested bootstrap has happened.
const BOOTSTRAP_INTERVAL: Duration = Duration::from_millis(100);

/// Performs the actions that bring this node into a cluster.
pub struct Driver {
    settings: Settings,
    lifecycle: Rc<Handle>,
    peers: Rc<Peers>,
    journal: Rc<Journal>,
    view: Rc<GroupView>,
    /// The group of a cluster that this node has just created, until the event loop takes it.
    new_group: Cell<Option<Box<Group>>>,
    /// Ends a sleep early.
    wake: Notify,
    /// Only one `cachecli bootstrap` runs at a time.
    leaving_out: Mutex<()>,
    /// The replies that the next turn delivers.
    replies: RefCell<Vec<(Ticket, Reply)>>,
}

impl Driver {
    /// Starts the tasks. Once the node knows its cluster, `joiner` keeps it there.
    pub(crate) fn start(
        settings: &Settings,
        joiner: Joiner,
        lifecycle: Rc<Handle>,
        peers: Rc<Peers>,
        journal: Rc<Journal>,
        view: Rc<GroupView>,
    ) -> Rc<Self> {
        spawn_local(directory::forget_invitation(settings.data_dir.clone(), Rc::clone(&peers)));
        spawn_local(calls::run(Rc::clone(&lifecycle), Rc::clone(&peers)));
        if lifecycle.machine().beginning.asks_for_rebuild() {
            spawn_local(rebuild::ask_while_running(
                joiner.join_addresses.clone(),
                joiner.remembered.clone(),
                Rc::clone(&lifecycle),
                Rc::clone(&peers),
            ));
        }

        let driver = Rc::new(Self {
            settings: settings.clone(),
            lifecycle,
            peers,
            journal,
            view,
            new_group: Cell::default(),
            wake: Notify::new(),
            leaving_out: Mutex::new(()),
            replies: RefCell::default(),
        });

        let task = Rc::clone(&driver);
        spawn_local(async move {
            if let Err(source) = task.run(joiner).await {
                let file = task.settings.data_dir.join(SEED).display().to_string();
                let error = WalError::Io { what: "bootstrap a cluster from it", file, source };
                // This creates no journal. It reports the error as one of the disk, so that the
                // process exits.
                task.journal.begin::<()>(|_| Err(error));
            }
        });
        driver
    }

    /// Whether this node has no cluster yet.
    pub fn is_waiting(&self) -> bool {
        self.peers.access.cluster().is_none()
    }

    /// Performs actions until the node has to stop. An error is about the seed.
    async fn run(&self, joiner: Joiner) -> io::Result<()> {
        let lifecycle = &self.lifecycle;
        let mut memory = Memory { joiner: Some(joiner), requests_to_join: 0, offered: None };
        let mut event = Event::Woke;
        loop {
            lifecycle.machine().set_connected(self.peers.connected());
            let action = lifecycle.machine().step(lifecycle.facts(), event);
            if lifecycle.machine().is_ending() {
                self.peers.inbox.request_turn();
                return Ok(());
            }

            if let Some(joiner) = memory.joiner.take_if(|_| lifecycle.machine().knows_cluster()) {
                spawn_local(joiner.run());
            }
            event = self.perform(action, &mut memory).await?;
        }
    }

    /// Does the I/O of one action. Returns the event that tells the state machine its outcome.
    async fn perform(&self, action: LifecycleAction, memory: &mut Memory) -> io::Result<Event> {
        match action {
            LifecycleAction::Sleep(duration) => {
                timeout(duration, self.wake.notified()).await.ok();
                return Ok(Event::Woke);
            }
            LifecycleAction::Survey => {
                let answers = self.survey().await;
                // Requests may be waiting for this survey.
                self.peers.inbox.request_turn();
                return Ok(Event::Surveyed(answers));
            }
            LifecycleAction::SurveyWithSeed => {
                return self.survey_with_seed().await.map(Event::Surveyed);
            }
            LifecycleAction::AskToJoin(addresses) => {
                let joiner = memory.joiner.as_ref().expect("only a searching node asks");
                let outcome = joiner.ask_among(addresses, memory.requests_to_join).await;
                joiner.log_once(outcome);
                memory.requests_to_join += 1;
            }
            LifecycleAction::Offer(voters) => {
                match self.offer(voters).await {
                    Ok(offered) => memory.offered = Some(offered),
                    Err(reason) => return Ok(Event::Offered(Err(reason))),
                }
                return Ok(Event::Offered(Ok(())));
            }
            LifecycleAction::Create => {
                self.create(memory.offered.take().expect("an offer comes first"))
            }

            // The actions on a seed do nothing if the operator is repeating `cached restore` or
            // `cached recover`, or has done so during the survey.
            LifecycleAction::CreateFromSeed(seed) => {
                let is_unchanged = self.lock_seed(seed);
                if is_unchanged {
                    self.create_from_seed(seed).await?;
                }
            }
            LifecycleAction::GiveUpSeed(seed) => {
                let is_unchanged = self.lock_seed(seed);
                if is_unchanged {
                    from_backup::give_up(&self.settings, self.disk(), self.peers.own().node)?;
                    return Ok(Event::SeedGivenUp);
                }
            }
            LifecycleAction::HoldSeed(seed) => {
                let is_unchanged = self.has_seed(seed);
                if is_unchanged {
                    from_backup::hold(&self.settings.data_dir)?;
                }
            }
        }
        Ok(Event::Done)
    }

    async fn survey(&self) -> Vec<Answer> {
        let addresses = self.lifecycle.machine().addresses().to_vec();
        survey(&addresses, &self.lifecycle, &self.peers).await
    }

    /// A restored node leaves its directory unlocked and its old files alone. So the operator can still
    /// repeat the command, or cancel it.
    async fn survey_with_seed(&self) -> io::Result<Vec<Answer>> {
        self.disk().set_locked(false)?;
        let Seed { restored, old_members, .. } = Seed::read_checked(&self.settings)?;
        self.lifecycle.machine().on_seed(self.lifecycle.facts(), restored);

        let mut answers = old_members::survey(ClusterId(restored.original), &old_members).await;
        answers.extend(self.survey().await);
        Ok(answers)
    }

    fn disk(&self) -> &StdDisk {
        self.peers.access.disk.as_ref().expect("a running node has a data directory")
    }

    fn has_seed(&self, expected: Restored) -> bool {
        Seed::read_checked(&self.settings).is_ok_and(|seed| seed.restored == expected)
    }

    /// Locks the directory. Returns whether that has worked, and it still has this seed.
    fn lock_seed(&self, expected: Restored) -> bool {
        self.disk().set_locked(true).is_ok() && self.has_seed(expected)
    }

    /// Moves the replies of these tasks to those of a turn.
    pub(crate) fn take_replies(&self, replies: &mut Vec<(Ticket, Reply)>) {
        replies.append(&mut self.replies.borrow_mut());
    }

    /// Serves `cachecli bootstrap --without`. The reply follows when this node has a cluster.
    pub fn force(self: &Rc<Self>, ticket: Ticket, without: Vec<String>) {
        let driver = Rc::clone(self);
        spawn_local(async move {
            let reply = driver.bootstrap_without(&without).await;
            driver.replies.borrow_mut().push((ticket, reply));
            driver.peers.inbox.request_turn();
        });
    }

    async fn bootstrap_without(&self, addresses: &[String]) -> Reply {
        let Ok(_only_one) = self.leaving_out.try_lock() else {
            let reason = "another bootstrap is in progress: retry later";
            return Reply::Error(ErrorKind::Busy, reason.to_owned());
        };
        if let Err(reason) = self.leave_out(addresses).await {
            return Reply::Error(ErrorKind::Refused, reason);
        }
        self.wake.notify_one();

        let deadline = Instant::now() + self.settings.request_timeout;
        while self.is_waiting() {
            if Instant::now() >= deadline {
                let reason =
                    "the cluster isn't bootstrapped yet, but may still be: check its status";
                return Reply::Error(ErrorKind::Unknown, reason.to_owned());
            }
            sleep(BOOTSTRAP_INTERVAL).await;
        }
        Reply::Done
    }

    async fn leave_out(&self, typed: &[String]) -> Result<(), String> {
        refuse_password("--without", &typed.join(","))?;
        let complete = |address: &String| parse_join_address(address).unwrap_or(address.clone());
        let addresses = typed.iter().map(complete).collect();

        let answers = self.survey().await;
        self.lifecycle.machine().leave_out(self.lifecycle.facts(), addresses, &answers)
    }
}

/// What one action leaves for a later one.
struct Memory {
    /// `None` once it runs by itself.
    joiner: Option<Joiner>,
    requests_to_join: usize,
    offered: Option<Offered>,
}
