//! The requests about shards. They travel as commands of Redis with encoded arguments and results.

use std::time::{Duration, Instant};

use raftcache::client::{Client, Error};
use raftcache::request::shards::{Map, Order, Overview, Shard, ShardId};
use raftcache::request::warnings::{Kind, Warning};
use raftcache::request::{ErrorKind, Value};
use raftcache::util::encoding::Wire;
use tokio::time::sleep;

use crate::args::Options;

/// How long to wait for a shard without a leader, or for slots that can't move.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// How long to wait for a shard that may be down. That covers an election.
pub const SHORT_PATIENCE: Duration = Duration::from_secs(10);

/// The time between two attempts, and two looks at the map.
pub const PAUSE: Duration = Duration::from_millis(100);

async fn call<T: Wire>(client: &mut Client, args: &[&[u8]]) -> Result<T, Error> {
    let reason = match client.run_call(0, args).await? {
        Value::Bytes(bytes) => match T::decode_all(bytes) {
            Ok(result) => return Ok(result),
            Err(error) => format!("the node's reply is {error}"),
        },
        Value::Error(reason) => reason,
        _ => "the node's reply is invalid".to_owned(),
    };
    Err(Error::Refused(ErrorKind::Refused, reason))
}

/// Returns the id of a node's cluster, and the map as that node knows it. The revision is 0 if the
/// cluster never had shards.
pub async fn map_at(client: &mut Client) -> Result<(ShardId, Map), Error> {
    let (_, own, map): (u128, ShardId, Map) = call(client, &[b"SHARDS", b"MAP"]).await?;
    Ok((own, map))
}

/// Whether the map of a node says that a resize waits for `shards resume`.
pub async fn are_moves_paused(client: &mut Client) -> bool {
    let is_paused = |map: &Map| Warning::read(&map.problem).row().kind == Kind::MovesPaused;
    map_at(client).await.is_ok_and(|(_, map)| is_paused(&map))
}

/// Returns what a node knows about the health of the shards.
pub async fn overview_at(client: &mut Client) -> Result<Overview, Error> {
    call(client, &[b"SHARDS", b"OVERVIEW"]).await
}

/// Begins or renews the hold with this number, which keeps slots from moving.
pub async fn hold(client: &mut Client, holder: i64) -> Result<(), Error> {
    call(client, &[b"SHARDS", b"HOLD", holder.to_string().as_bytes(), b"ON"]).await
}

/// Ends the hold with this number.
pub async fn release(client: &mut Client, holder: i64) -> Result<(), Error> {
    call(client, &[b"SHARDS", b"HOLD", holder.to_string().as_bytes(), b"OFF"]).await
}

/// Returns a client for the nodes of a shard.
pub fn client_of(options: &Options, shard: &Shard) -> Client {
    options.client(&Vec::from_iter(shard.nodes.iter().map(|node| &node.client_address)))
}

pub async fn order_once<T: Wire>(client: &mut Client, order: &Order) -> Result<T, Error> {
    call(client, &[b"SHARDS", b"ORDER", &order.encoded()]).await
}

/// Gives an order, and again while the shard has no leader. No order does harm if it is repeated.
pub async fn order<T: Wire>(client: &mut Client, order: Order) -> Result<T, Error> {
    match repeat(PATIENCE, async || order_once(client, &order).await).await {
        // A shard that gets the users of another first shard ends its logins. The client logs in again.
        Err(Error::Refused(ErrorKind::NoAuth, _)) => order_once(client, &order).await,
        result => result,
    }
}

/// Makes a request that does no harm if it is repeated, until a shard serves it or the time is over.
pub async fn repeat<T>(
    patience: Duration,
    mut request: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    use ErrorKind::{Busy, NoLeader};
    let start = Instant::now();
    loop {
        match request().await {
            Err(Error::Unreachable(_) | Error::Unknown(_) | Error::Refused(NoLeader | Busy, _))
                if start.elapsed() < patience =>
            {
                sleep(PAUSE).await
            }
            result => return result,
        }
    }
}
