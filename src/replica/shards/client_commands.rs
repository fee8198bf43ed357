//! Carries CLIENT KILL, UNBLOCK, PAUSE and UNPAUSE to all other nodes, and sums their answers.
//!
//! The client's own node has executed the command already. It sends the command to the other members,
//! and to one node of each other shard, which does the same in its shard. Each node answers for
//! its own clients, so a node that only receives a command keeps no record of it.
//!
//! The log plays no part: a stored pause would survive restarts and restores. A command is never sent
//! twice, because it could then close a newer connection.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::Poll;

use super::client_answers::Awaited;
use super::errors::unknown;
use super::task::{Principal, Task, TaskContext, answers_of, poll};
use crate::raft::NodeId;
use crate::replica::group::{AskedCommand, Group, PeerMessage};
use crate::request::Request;
use crate::request::client_command::{ClientCommand, Tally};
use crate::request::shards::{Order, ShardId, result_of};

/// Sends a command of this node's client to all other nodes.
pub async fn send_to_all(cx: &TaskContext, command: ClientCommand) -> Tally {
    // A pause goes to this node's front end once more, so that it waits for its earlier writes.
    // The end of a pause has to follow it there.
    let includes_own = matches!(command, ClientCommand::Pause { .. } | ClientCommand::Unpause);
    let mut parts: Vec<Task<Tally>> =
        vec![Box::pin(send_to_members(cx.clone(), command.clone(), includes_own))];

    // A restored copy has the map of its original, and must not reach the original's clients.
    if cx.net().is_listed() {
        for shard in cx.shards().into_iter().filter(|&shard| shard != cx.own()) {
            parts.push(Box::pin(send_to_shard(cx.clone(), shard, command.clone())));
        }
    }

    let mut total = Tally::default();
    poll_fn(|_| {
        parts.retain_mut(|part| poll(part).map(|tally| total.add(tally)).is_pending());
        if parts.is_empty() || total.is_found { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    total
}

/// Sends a command from another shard to all nodes of this one.
pub async fn send_to_own_shard(cx: &TaskContext, command: ClientCommand) -> Tally {
    let includes_own = true;
    send_to_members(cx.clone(), command, includes_own).await
}

async fn send_to_members(cx: TaskContext, command: ClientCommand, includes_own: bool) -> Tally {
    let (own, run, mut names) = cx.look(members_of).await;
    if !includes_own {
        names.remove(&own);
    }

    // A late answer to an earlier process of this node must not pass for one to this command.
    let number = run.wrapping_add(cx.connection_id);
    {
        let answers = &mut cx.net().client_answers;
        answers.awaited.insert(cx.connection_id, Awaited::new(number, names.keys().copied()));
        for &node in names.keys() {
            let command = command.clone();
            if node == own {
                answers.for_front_end.push(AskedCommand { asker: own, number, command });
            } else {
                answers.messages.push((node, PeerMessage::ClientCommand(number, command.into())));
            }
        }
    }

    let id = cx.connection_id;
    cx.until(cx.deadline(), |net| net.client_answers.awaited[&id].is_over().then_some(())).await;
    let awaited = cx.net().client_answers.awaited.remove(&id).expect("only this task removes it");
    awaited.tally(&names)
}

/// This node with its process instance, and the names of all members.
fn members_of(group: &Group) -> (NodeId, u64, BTreeMap<NodeId, String>) {
    let raft = group.raft();
    let nodes = raft.membership().iter().map(|(node, _)| node);
    (raft.id(), group.config().run.0, nodes.map(|node| (node, raft.name_of(node))).collect())
}

async fn send_to_shard(cx: TaskContext, shard: ShardId, command: ClientCommand) -> Tally {
    let name = cx.shard_state().map.get(shard).map(|listed| listed.name.escape_debug().to_string());
    let name = name.unwrap_or_default();

    // A client waits, so a shard that is known to be down gets no time.
    let cx = TaskContext { principal: Principal::Client, ..cx };
    let request = Request::from(Order::ForClientsOfShard(command));
    let send = async {
        cx.reach(shard, &request, cx.deadline()).await?;
        let answers = answers_of(cx.send_once(shard, request).await)?;
        result_of::<Tally>(&answers).ok_or_else(unknown)
    };

    match send.await {
        Ok(mut tally) => {
            tally.silent.iter_mut().for_each(|node| *node += &format!(" of shard {name}"));
            tally
        }
        Err(_) => Tally { silent: vec![format!("shard {name}")], ..Tally::default() },
    }
}
