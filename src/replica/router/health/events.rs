//! Tells the subscribers of a sentinel what has changed between two directories.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::raft::Time;
use crate::replica::group::SharedPush;
use crate::replica::router::pubsub::delivery::Audiences;
use crate::request::directory::{Directory, Listed, SWITCH_CHANNEL, host_and_port};

/// The delay of `+switch-master`. ioredis gives up permanently if that message arrives while it
/// reconnects. A client that has moved by itself meanwhile has subscribed again, and gets none.
const SWITCH_DELAY: Duration = Duration::from_secs(1);

/// A `+switch-master` that isn't sent yet.
#[derive(Debug)]
struct Switch {
    due_at: Time,
    text: String,
    /// The subscribers at the moment of the change.
    subscribers: BTreeSet<u64>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Events {
    /// The host and port of the master that clients know from this node; `None` if they know none.
    master: Option<String>,
    /// Whether the master is announced even if it hasn't changed.
    repeats_master: bool,
    switches: Vec<Switch>,
}

impl Events {
    /// Lets the next master pass without a message.
    pub fn forget_master(&mut self) {
        self.master = None;
    }

    /// Announces the master once more. Jedis changes its node only at `+switch-master`, so it would
    /// stay with a stand-in even after that has died.
    pub fn repeat_master(&mut self) {
        self.repeats_master = true;
    }

    /// Returns the messages that are due, now that `new` replaces `old`.
    pub fn follow(
        &mut self,
        old: &Directory,
        new: &Directory,
        audiences: &Audiences,
        now: Time,
    ) -> Vec<SharedPush> {
        let mut pushes = self.take_due_switches(audiences, now);
        let name = &new.name;
        let before = self.master.take();
        self.master = new.named().map(endpoint).or_else(|| before.clone());
        let Some(master) = &self.master else { return pushes };
        let repeats_master = std::mem::take(&mut self.repeats_master);
        let Some(before) = before.or_else(|| repeats_master.then(|| master.clone())) else {
            return pushes;
        };

        if before != *master {
            // node-redis asks again after `+sdown`, and misses the second message.
            pushes.extend(encode(audiences, "+sdown", &format!("master {name} {before}")));
        }
        if before != *master || repeats_master {
            // This empty message isn't sent. It only finds the present subscribers of the channel.
            let subscribers =
                encode(audiences, SWITCH_CHANNEL, "").flat_map(|push| push.to.to_vec());
            self.switches.push(Switch {
                due_at: now + SWITCH_DELAY,
                text: format!("{name} {before} {master}"),
                subscribers: subscribers.collect(),
            });
        }

        for (channel, replica) in changed_replicas(old, new) {
            let text = format!("slave {} {} @ {name} {master}", replica.address, endpoint(replica));
            pushes.extend(encode(audiences, channel, &text));
        }
        pushes
    }

    fn take_due_switches(&mut self, audiences: &Audiences, now: Time) -> Vec<SharedPush> {
        let mut pushes = Vec::new();
        for switch in self.switches.extract_if(.., |switch| switch.due_at <= now) {
            for push in encode(audiences, SWITCH_CHANNEL, &switch.text) {
                let to = push.to.iter().copied().filter(|id| switch.subscribers.contains(id));
                pushes.push(SharedPush { to: to.collect(), ..push });
            }
        }
        pushes
    }
}

/// Returns the read replicas that have changed, each with the channel of its event.
fn changed_replicas<'a>(old: &'a Directory, new: &'a Directory) -> Vec<(&'static str, &'a Listed)> {
    // A client takes a member that has moved for another one.
    let serves_in = |directory: &Directory, replica: &Listed| {
        let is_same =
            |other: &&Listed| other.node == replica.node && other.address == replica.address;
        directory.read_replicas().find(is_same).map(Listed::serves)
    };

    // Redis has no event for a replica that is removed or promoted, so that counts as down.
    let mut changed = Vec::new();
    for replica in old.read_replicas() {
        if replica.serves() && serves_in(new, replica) != Some(true) {
            changed.push(("+sdown", replica));
        }
    }
    for replica in new.read_replicas() {
        match serves_in(old, replica) {
            None => changed.push(("+slave", replica)),
            Some(false) if replica.serves() => changed.push(("-sdown", replica)),
            Some(_) => {}
        }
    }
    changed
}

/// The host and the port of a member, as events have them.
fn endpoint(member: &Listed) -> String {
    let (host, port) = host_and_port(&member.address);
    format!("{host} {port}")
}

/// Makes the pushes of a message for the present subscribers.
fn encode(audiences: &Audiences, channel: &str, text: &str) -> impl Iterator<Item = SharedPush> {
    let mut delivery = audiences.begin_delivery();
    delivery.add_sentinel_event(channel.as_bytes(), text.as_bytes());
    delivery.into_pushes().map(|(_, push)| push)
}
