//! Lets the commands that were made for one cluster reach all its shards.
//!
//! `upgrade` checks all shards, and raises the format of the first shard last. `tls require` checks
//! that each node has a certificate, and reaches each other shard with it. `tls allow` also works
//! if the shards don't reach each other. `can-stop` doesn't rely on a member that serves no keys
//! because of its `--shard`.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftcache::client::{Client, Error};
use raftcache::request::released::Reason;
use raftcache::request::shards::{Shard, ShardId, slot_of};
use raftcache::request::{Answer, Batch, Command, Consistency, MemberInfo, Reply, Request, Value};

use crate::args::Options;
use crate::commands::Session;
use crate::shards::{client_of, map_at};
use crate::status::PATIENCE;

/// Returns the id of the session's cluster, and all shards, the first one first. There are none if
/// that cluster isn't a shard of its map, or doesn't show the map to this user.
pub async fn shards(session: &Session) -> Result<(ShardId, Vec<Shard>), Error> {
    let client = &mut session.options.client(&[session.client.address()]);
    match map_at(client).await {
        Ok((own, map)) if map.revision > 0 && map.get(own).is_some() => Ok((own, map.shards)),
        Err(Error::Unreachable(why) | Error::Unknown(why)) => Err(Error::Unreachable(why)),
        _ => Ok(Default::default()),
    }
}

/// Asks a shard for its members. Without an answer, they are the map's voters, named by address.
pub async fn members_of(options: &Options, shard: &Shard) -> Vec<MemberInfo> {
    let mut client = client_of(options, shard).with_timeout(options.timeout().min(PATIENCE));
    let listed = shard.nodes.iter().cloned().map(|node| MemberInfo {
        name: node.client_address.clone(),
        node: node.id,
        peer_address: node.peer_address,
        client_address: node.client_address,
        voter: true,
        leader: false,
        durable: None,
    });

    match client.members().await {
        Ok(members) if !members.is_empty() => members,
        _ => listed.collect(),
    }
}

fn crosses_slots(error: &Error) -> bool {
    error.reason() == Some(Reason::CrossSlot)
}

/// Runs a command of Redis. A node splits a write by slots only if it comes without a session.
pub async fn run_call(
    Session { client, options, .. }: &mut Session,
    args: &[Bytes],
    consistency: Consistency,
) -> Result<Value, Error> {
    let is_split = matches!(&args[0].to_ascii_lowercase()[..], b"mset" | b"del" | b"unlink");
    match client.run_call_with(options.db, args, consistency).await {
        Err(error) if is_split && crosses_slots(&error) => {
            options.client(&[client.address()]).run_call(options.db, args).await
        }
        result => result,
    }
}

/// Runs commands that have one key each: together, or with shards those of each slot.
pub async fn run_batch(
    Session { client, options, .. }: &mut Session,
    commands: Vec<Command>,
    consistency: Consistency,
) -> Result<Vec<Answer>, Error> {
    match client.run_batch(Batch::all(commands.clone()), consistency).await {
        Ok(answers) => Ok(answers.unwrap_or_default()),
        Err(error) => {
            let mut without_session = options.client(&[client.address()]);
            split(error, &mut without_session, commands, consistency).await
        }
    }
}

/// Sends a batch for each slot, if `error`, that of the whole batch, is CROSSSLOT. Any other error is
/// returned. Each command has one key, and either all read or all write. The answers are in the order
/// of the commands. The client should have no session, which would wait for each write.
pub async fn split(
    error: Error,
    client: &mut Client,
    commands: Vec<Command>,
    consistency: Consistency,
) -> Result<Vec<Answer>, Error> {
    if !crosses_slots(&error) {
        return Err(error);
    }

    let mut indexes_by_slot = BTreeMap::<_, Vec<_>>::new();
    for (i, command) in commands.iter().enumerate() {
        command.each_key(&mut |key| indexes_by_slot.entry(slot_of(&key.name)).or_default().push(i));
    }
    let requests = indexes_by_slot.values().map(|indexes| {
        let batch = Batch::all(indexes.iter().map(|&i| commands[i].clone()).collect());
        Request::Run { batch, consistency, session: None }
    });
    let results = client.call_many(requests.collect()).await;

    // Once a slot may have been written, an error must not claim that nothing took effect.
    let has_written = commands[0].is_write()
        && results.iter().any(|result| matches!(result, Ok(_) | Err(Error::Unknown(_))));

    let mut answers = vec![Answer::Done; commands.len()];
    for (indexes, result) in indexes_by_slot.into_values().zip(results) {
        match result {
            Ok(Reply::Answers(of_slot)) => {
                for (i, answer) in indexes.into_iter().zip(of_slot) {
                    answers[i] = answer;
                }
            }
            Err(error) if has_written => {
                return Err(Error::Unknown(format!("for some keys: {error}")));
            }
            Err(error) => return Err(error),
            Ok(_) => {}
        }
    }
    Ok(answers)
}
