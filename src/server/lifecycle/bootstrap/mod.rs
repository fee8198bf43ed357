//! Finds out what the `--join` list leads to, and bootstraps a cluster with the other nodes on it.
//!
//! A node without a cluster repeatedly asks which node is at each address of its list. If a listed
//! node belongs to a cluster, it joins that one. If the list names the node itself, and all listed
//! nodes are empty and wait for the same identities, the node with the smallest identity bootstraps
//! the cluster:
//!
//! 1. It generates the id and the node key of the cluster, and stores them.
//! 2. It offers them to each other voter. A voter *agrees* by storing them in place of any earlier
//!    ones. That binds it to nothing, so no node is stuck if the bootstrapping node is killed now.
//! 3. When all have agreed, it writes the first entries, which name all voters. Until they are
//!    durable, it sends nothing, and after a crash it starts as a new node.
//! 4. It campaigns. Each voter is bound to the cluster by the first link that proves knowledge of
//!    the key, like any newcomer. From then on, that voter agrees to no other bootstrap.
//!
//! A listed node that waits to join as a read replica takes no part in this, and joins afterwards.
//!
//! The bootstrapping node may lose its disk after step 3, so that the same nodes bootstrap another
//! cluster. The first one can never commit an entry then: all its other voters have replaced its
//! key, and it would need a leader to admit them again.
//!
//! | file | what it does |
//! |---|---|
//! | [`decision`] | decides from the answers whether to bootstrap, join, wait or start over |
//! | [`questions`] | asks and answers, and offers and stores the node key |
//! | `calls` | notices that another cluster expects a member at this address |
//! | `shard_calls` | notices that a shard expects another cluster at this address |
//! | [`name`] | names a node that has no `--id` |
//! | `restored` | waits, and then bootstraps, after `cached restore` or `cached recover` |
//! | this one | repeats the question, and carries out the decisions |

mod calls;
pub mod decision;
pub mod name;
pub mod questions;
mod restored;
mod shard_calls;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::join::Joiner;
use super::start;
use crate::format::{Feature, Format};
use crate::group::{Group, Input, KeyReport, KeyRing, Now, Peer, Ticket};
use crate::protocol::peer::{Stage, Standing};
use crate::raft::{ClusterId, Membership};
use crate::request::{ErrorKind, Reply};
use crate::router::Router;
use crate::server::config::Settings;
use crate::server::config::addresses::{parse_join_address, refuse_password};
use crate::server::disk::journal::Journal;
use crate::server::peers::Peers;
use crate::server::peers::dial::explain_failure;
use crate::server::system::os;
use crate::storage::backup::SEED;
use calls::Calls;
use decision::{Answer, Decision, Holdings, Own, Restored, Review, decide, first_present, review};
use questions::{offer, survey};

/// The pause between two surveys. It grows as long as nothing changes.
const FIRST_WAIT: Duration = Duration::from_millis(100);
const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// The longest pause of a member with data, which asks only in order to warn.
const LONGEST_WAIT_WITH_DATA: Duration = Duration::from_secs(60);

/// A reason to wait is logged once it has lasted this long, because most pass by themselves.
const LOG_AFTER: Duration = Duration::from_secs(1);

/// The time for which `cachecli found --without` counts. A permission that stayed could bootstrap a
/// second cluster long after the operator has forgotten it.
const FORCED_FOR: Duration = Duration::from_secs(30);

/// The state that the tasks of this module share with the event loop and with connections.
#[derive(Default)]
pub struct Shared {
    /// The stage of a node without a cluster, after its last survey.
    stage: RefCell<Stage>,
    list: RefCell<String>,
    /// The addresses of a `--join` list that can bootstrap a cluster, each with the name of the
    /// node that was last found there.
    listed: RefCell<BTreeMap<String, String>>,
    /// The calls of other clusters.
    pub(crate) calls: Calls,
    has_log: Cell<bool>,
    has_leader: Cell<bool>,
    /// The addresses to leave out, and until when.
    without: RefCell<Option<(Vec<String>, Instant)>>,
    is_forcing: Cell<bool>,
    survey_due: Notify,
    warning: RefCell<Option<String>>,
    replies: RefCell<Vec<(Ticket, Reply)>>,
    /// Whether the node has to stop, and start as a new one.
    pub starts_over: Cell<bool>,
    /// Whether the node stops, so that it must not bootstrap a cluster any more.
    pub is_stopping: Cell<bool>,
}

impl Shared {
    /// The stage of this node, and its list if it has no cluster.
    fn stage(&self, cluster: Option<ClusterId>) -> (Stage, String) {
        let (has_log, has_leader) = (self.has_log.get(), self.has_leader.get());
        match cluster {
            Some(ClusterId(cluster)) => {
                (Stage::Joined { cluster, has_log, has_leader }, String::new())
            }
            None => (self.stage.borrow().clone(), self.list.borrow().clone()),
        }
    }

    /// Whether this node waits with a seed. No cluster may take it in meanwhile.
    pub(crate) fn is_restored(&self) -> bool {
        matches!(*self.stage.borrow(), Stage::Restored { .. })
    }

    /// Ends the warning that this node waits for a cluster.
    pub fn end_waiting(&self) {
        self.warning.take();
    }

    /// Follows the router after a turn, and adds this module's replies and its warnings to the
    /// replies of that turn.
    pub fn end_turn(&self, group: &Group, replies: &mut Vec<(Ticket, Reply)>) {
        self.has_log.set(!group.raft().membership().is_empty());
        self.has_leader.set(group.raft().leader().is_some());
        replies.append(&mut self.replies.borrow_mut());
        for (_, reply) in replies {
            if let Reply::Status(status) = reply {
                status.warnings.extend(self.warning.borrow().clone());
                status.warnings.extend(self.calls.warning(group));
                let listed = self.listed.borrow();
                if status.leader.is_some() && listed.values().any(|name| *name == status.name) {
                    status.warnings.extend(short_list(&listed, group.raft().membership()));
                }
            }
        }
    }
}

/// Warns if all nodes of a `--join` list could lose their disks while the cluster keeps running,
/// because they would then bootstrap a second one. `listed` has each address with the name of the
/// node that was last found there.
fn short_list(listed: &BTreeMap<String, String>, members: &Membership) -> Option<String> {
    let voters = members.iter().map(|(_, member)| member).filter(|member| member.voter);
    let (named, missing): (Vec<_>, Vec<_>) = voters.partition(|voter| {
        listed.iter().any(|(address, name)| *address == voter.client_address || *name == voter.name)
    });
    let missing: Vec<_> = missing.iter().map(|voter| &voter.client_address[..]).collect();
    (listed.len() > 1 && missing.len() >= named.len().max(1)).then(|| {
        format!(
            "--join names no majority of the voters, so its nodes could bootstrap a second cluster \
             after losing their disks: add {}, or set --bootstrap never",
            missing.join(",")
        )
    })
}

/// Says what a node would lose if it left its cluster.
pub fn holdings(group: &Group) -> Holdings {
    match group.raft().last().index.0 {
        0 => Holdings::Nothing,
        _ if start::is_pristine(group) => Holdings::UnusedCluster,
        _ => Holdings::Data,
    }
}

/// Bootstraps or joins a cluster, depending on what the `--join` list of a node leads to.
pub struct Founder {
    settings: Settings,
    own: Own,
    shared: Rc<Shared>,
    peers: Rc<Peers>,
    journal: Rc<Journal>,
    router: Rc<RefCell<Router>>,
}

impl Founder {
    /// Starts the task that brings this node into a cluster, and then lets `joiner` keep it there.
    pub fn start(
        settings: &Settings,
        joiner: Joiner,
        shared: Rc<Shared>,
        peers: Rc<Peers>,
        journal: Rc<Journal>,
        router: Rc<RefCell<Router>>,
    ) -> Rc<Self> {
        // A rebuilt node that remembers members asks those. It has held data, so it never
        // bootstraps a cluster.
        let is_rebuilt = peers.access.cluster().is_none() && !joiner.remembered.is_empty();
        let is_new = !settings.rebuild && !is_rebuilt;
        let Peer { node, read_replica, .. } = peers.own();
        let own = Own {
            node: node.0,
            is_willing: is_new && settings.bootstrap && !read_replica,
            is_read_replica: is_new && read_replica,
            is_closed: settings.credentials.is_some(),
        };
        let mut list = settings.join.join(",").replace(char::is_control, "");
        list.truncate(list.floor_char_boundary(Standing::TEXT_LIMIT_BYTES));
        shared.list.replace(list);
        // The digest follows once the seed is read. Until then, other restored nodes wait.
        let is_restored = settings.data_dir.join(SEED).exists();
        shared.stage.replace(match is_restored {
            true => Restored::default().stage(0),
            false => decide(own, &[], &[], None).1,
        });
        shared.calls.begin_listening();
        let founder =
            Rc::new(Self { settings: settings.clone(), own, shared, peers, journal, router });
        let task = Rc::clone(&founder);
        spawn_local(async move {
            if is_restored && !task.use_seed().await {
                return;
            }
            if !is_rebuilt {
                task.wait_for_cluster(&joiner).await;
            }
            tokio::join!(joiner.run(), task.watch_list());
        });
        founder
    }

    /// Whether this node has no cluster yet.
    pub fn is_waiting(&self) -> bool {
        self.peers.access.cluster().is_none()
    }

    /// Asks the list, and leaves out the original of a copy.
    async fn survey(&self) -> Vec<Answer> {
        let original = self.shared.calls.original.get();
        let is_original = |node: &Standing| matches!(node.stage, Stage::Joined { cluster, .. } if Some(ClusterId(cluster)) == original);
        let mut answers = survey(&self.settings.join, &self.shared, &self.peers).await;
        answers.retain(|it| !it.nodes.as_ref().is_ok_and(|nodes| nodes.iter().all(is_original)));
        answers
    }

    /// Whether a cluster that knows this address has had the time to call.
    fn has_listened(&self) -> bool {
        self.settings.join.is_empty() || !self.shared.calls.is_listening()
    }

    async fn wait_for_cluster(&self, joiner: &Joiner) {
        let shared = &self.shared;
        let mut last: Option<(Decision, Instant)> = None;
        for round in 0.. {
            if !self.is_waiting() {
                break;
            }
            let answers = self.survey().await;
            shared.without.borrow_mut().take_if(|(without, until)| {
                *until <= Instant::now() || first_present(&answers, without).is_some()
            });
            let without = shared.without.borrow().clone().map_or(Vec::new(), |it| it.0);
            let caller = shared.calls.caller(None);
            let (decision, stage) = decide(self.own, &answers, &without, caller.as_deref());
            shared.stage.replace(stage);
            last.take_if(|(last, _)| *last != decision);
            let (decision, since) = last.get_or_insert_with(|| (decision, Instant::now()));
            let reason = self.carry_out(decision, joiner, round).await;
            let reason = reason.filter(|_| self.is_waiting() && since.elapsed() >= LOG_AFTER);
            let warning = reason.map(|reason| format!("waiting for a cluster: {reason}"));
            warning.iter().for_each(|warning| joiner.log_once(Err(warning.clone())));
            shared.warning.replace(warning);
            let wait = (since.elapsed() / 4).clamp(FIRST_WAIT, LONGEST_WAIT);
            let _ = timeout(wait, shared.survey_due.notified()).await;
        }
    }

    /// Returns the reason why the node has to wait, unless the joiner has logged one.
    async fn carry_out(
        &self,
        decision: &Decision,
        joiner: &Joiner,
        round: usize,
    ) -> Option<String> {
        let addresses = match decision {
            _ if !self.is_waiting() => return None,
            Decision::Found(_) if !self.has_listened() => return None,
            Decision::Found(voters) => return self.bootstrap_cluster(voters).await.err(),
            Decision::Agree(reason) | Decision::Wait(reason) => return Some(reason.clone()),
            Decision::Join(addresses) => addresses,
            Decision::Unlisted => &self.settings.join,
        };
        joiner.log_once(joiner.ask_among(addresses.clone(), round).await);
        None
    }

    async fn bootstrap_cluster(&self, voters: &Membership) -> Result<(), String> {
        let (peers, access) = (&self.peers, &self.peers.access);
        let cluster = ClusterId(os::random_u128());
        let ring = start::first_ring(&self.settings, cluster);
        access.update(|file| file.ring = ring.clone()).await?;
        let nodes: Vec<_> = voters.voters().map(|node| node.0).collect();
        let mut format = Format::NEWEST;
        for (node, member) in voters.iter().filter(|(node, _)| node.0 != self.own.node) {
            // Every voter has to read the first entries. Version 0.1 agrees to no offer.
            let reads = peers.probe_address(&member.peer_address).await?.program.reads;
            format = reads.clamp(Feature::JointBootstrap.first_format(), format);
            let offered = offer((node, &member.peer_address), &nodes, &ring, peers).await;
            offered.map_err(|error| explain_failure(&member.peer_address, &error))?;
        }
        let write = |dir| start::found(&self.settings, dir, cluster, voters, format);
        if access.ring() == ring
            && !self.shared.is_stopping.get()
            && let Some(group) = self.journal.begin(write)
        {
            self.replace_replica(group, ring);
        }
        Ok(())
    }

    /// Replaces the empty router with one whose group has read the journal of the new cluster.
    fn replace_replica(&self, group: Group, ring: KeyRing) {
        let (settings, peers, cluster) = (&self.settings, &self.peers, ClusterId(ring.cluster));
        peers.access.observe(&group);
        let mut old = self.router.replace(Router::new(group));
        // A turn at a time far enough ahead makes all requests that wait in the old router time
        // out.
        let late = || Now { time: os::now().time + 2 * settings.request_timeout, ..os::now() };
        self.shared.replies.borrow_mut().extend(old.turn([].into_iter(), late).replies);
        self.shared.has_log.set(true);
        peers.bind(cluster);
        // The new router has to be told everything that the old one was told.
        peers.inbox.submit(Input::ClockSynchronised(os::is_clock_synchronised()));
        peers.inbox.submit(Input::NodeKey(Box::new(KeyReport::Stored(ring))));
        if old.group().memory_limit() != settings.memory {
            peers.inbox.submit(Input::MemoryLimit(old.group().memory_limit()));
        }
    }

    /// Serves `cachecli found --without`. The reply follows when this node has a cluster.
    pub fn force(self: &Rc<Self>, ticket: Ticket, without: Vec<String>) {
        let founder = Rc::clone(self);
        spawn_local(async move {
            let (shared, inbox) = (&founder.shared, &founder.peers.inbox);
            let reply = if shared.is_forcing.replace(true) {
                Reply::Error(
                    ErrorKind::Busy,
                    "another bootstrap is in progress: retry later".into(),
                )
            } else {
                let reply = match founder.leave_out(&without).await {
                    Ok(()) => founder.await_bootstrap().await,
                    Err(reason) => Reply::Error(ErrorKind::Refused, reason),
                };
                shared.is_forcing.set(false);
                reply
            };
            shared.replies.borrow_mut().push((ticket, reply));
            inbox.request_turn();
        });
    }

    async fn await_bootstrap(&self) -> Reply {
        let deadline = Instant::now() + self.settings.request_timeout;
        while self.is_waiting() {
            if Instant::now() >= deadline {
                let reason =
                    "the cluster isn't bootstrapped yet, but may still be: check its status";
                return Reply::Error(ErrorKind::Unknown, reason.to_owned());
            }
            sleep(FIRST_WAIT).await;
        }
        Reply::Done
    }

    async fn leave_out(&self, without: &[String]) -> Result<(), String> {
        refuse_password("--without", &without.join(","))?;
        let (shared, list) = (&self.shared, &self.settings.join);
        if shared.is_restored() {
            return Err(
                "this node is restored, and leaves out unreachable nodes by itself".to_owned()
            );
        }
        if self.own.is_read_replica {
            return Err(
                "a read replica bootstraps no cluster: ask one of the other nodes".to_owned()
            );
        }
        let listed = |address: &String| {
            let found = parse_join_address(address).ok().filter(|it| list.contains(it));
            found.ok_or_else(|| {
                format!("{address:?} is not in this node's list, {}", list.join(","))
            })
        };
        let without = without.iter().map(listed).collect::<Result<Vec<_>, _>>()?;
        let answers = survey(list, &self.shared, &self.peers).await;
        if let Some(address) = first_present(&answers, &without) {
            return Err(format!("a node answers at {address}, so it can't be left out"));
        }
        match decide(self.own, &answers, &without, shared.calls.caller(None).as_deref()).0 {
            Decision::Found(_) | Decision::Agree(_) => {}
            Decision::Join(at) => return Err(format!("this node joins the cluster of {}", at[0])),
            Decision::Unlisted => return Err("--join doesn't name this node itself".to_owned()),
            Decision::Wait(reason) => return Err(reason),
        }
        log::warn!(
            "{}: told to bootstrap a cluster without {}",
            self.settings.name,
            without.join(",")
        );
        shared.without.replace(Some((without, Instant::now() + FORCED_FOR)));
        shared.survey_due.notify_one();
        Ok(())
    }

    /// Looks for another cluster on the list of a member, until all addresses lead to its own.
    async fn watch_list(&self) {
        let (shared, mut wait) = (&self.shared, FIRST_WAIT);
        let holdings = || holdings(self.router.borrow().group());
        loop {
            if let Some(cluster) = self.peers.access.cluster().filter(|_| self.knows_holdings()) {
                let answers = self.survey().await;
                for answer in answers.iter().filter(|_| self.settings.bootstrap) {
                    let mut listed = shared.listed.borrow_mut();
                    let name = listed.entry(answer.address.clone()).or_default();
                    answer.nodes.iter().flatten().for_each(|node| name.clone_from(&node.name));
                }
                let is_closed = !self.peers.access.users().admits_any_node();
                match review(Own { is_closed, ..self.own }, cluster.0, holdings(), &answers) {
                    // The next start would set the directory aside again, whatever it holds by then.
                    Review::StartOver(_) if self.settings.rebuild => {}
                    Review::StartOver(reason) => {
                        log::warn!("{}: starting over as a new node: {reason}", self.settings.name);
                        shared.starts_over.set(true);
                        return self.peers.inbox.request_turn();
                    }
                    Review::Warn(warning) => {
                        if shared.warning.replace(Some(warning.clone())).is_none() {
                            log::warn!("{}: {warning}", self.settings.name);
                        }
                    }
                    Review::Stay => {
                        shared.warning.take();
                        if holdings() != Holdings::Nothing && answers.iter().all(is_member) {
                            return;
                        }
                    }
                }
                let has_data = holdings() == Holdings::Data;
                wait = (wait * 2).min(if has_data { LONGEST_WAIT_WITH_DATA } else { LONGEST_WAIT });
            }
            sleep(wait).await;
        }
    }

    /// A single node knows only after its election whether its log holds a write.
    fn knows_holdings(&self) -> bool {
        let router = self.router.borrow();
        router.group().is_current() || !start::is_only_member(router.group())
    }
}

fn is_member(answer: &Answer) -> bool {
    let is_joined = |node: &Standing| matches!(node.stage, Stage::Joined { .. });
    answer.nodes.as_ref().is_ok_and(|nodes| nodes.iter().all(is_joined))
}
