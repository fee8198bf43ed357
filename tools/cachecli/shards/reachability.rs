//! Waits until a new shard and those with slots reach each other, and otherwise takes it out again.
//!
//! The coordinator gives a shard no slot before that. But a shard that stayed in the map would keep all
//! restrictions of shards in force, and the map would never be balanced.

use std::time::{Duration, Instant};

use raftcache::client::Client;
use raftcache::request::shards::{Map, Shard, ShardId, Stage};
use tokio::time::sleep;

use super::contact::Contact;
use super::orders::{PATIENCE, PAUSE, SHORT_PATIENCE, client_of, overview_at};
use super::refused;
use crate::args::Options;
use crate::commands::Failure;

/// The time that the nodes get to try the addresses in a new map. Their last probes may have gone to
/// earlier ones.
const GRACE: Duration = Duration::from_secs(4);

/// A direction in which two shards don't reach each other.
struct Gap {
    description: String,
    /// Whether the probes have failed, as opposed to having no result yet.
    is_certain: bool,
}

/// Waits for each of the named shards that has no slots. Fails if it has taken any out.
pub async fn confirm(
    options: &Options,
    first: &mut Contact,
    named: &mut [Contact],
) -> Result<(), Failure> {
    let mut reasons = Vec::new();
    let mut confirmed = Vec::new();
    // The second round finds a shard that was confirmed before a later one got slots.
    for _ in 0..2 {
        for new in named.iter_mut() {
            let id = new.id();
            confirmed.retain(|&other| other != id);
            let Some(gap) = find_lasting_gap(options, first, new, &confirmed).await? else {
                confirmed.push(id);
                continue;
            };

            let is_taken_out = take_out(first, new).await?;
            if is_taken_out {
                reasons.push(format!("cannot add shard {}: {}", new.name(), gap.description));
            }
        }
    }

    if reasons.is_empty() {
        return Ok(());
    }
    Err(refused(format!(
        "{}. Each such shard was taken out again, and any other stays: check --peer-advertise, the firewalls and the \
         certificates, and repeat the command",
        reasons.join("; ")
    )))
}

/// Returns `None` once the shard has slots or is out, or it and all shards with slots reach each other. The
/// `confirmed` shards count among those, because they are about to get slots.
async fn find_lasting_gap(
    options: &Options,
    first: &mut Contact,
    new: &mut Contact,
    confirmed: &[ShardId],
) -> Result<Option<Gap>, Failure> {
    let start = Instant::now();
    let mut addresses = Vec::new();
    let mut changed_at = start;
    loop {
        let map = first.refresh().await?;
        let present_addresses = Vec::from_iter(map.shards.iter().map(peer_addresses));
        if present_addresses != addresses {
            addresses = present_addresses;
            changed_at = Instant::now();
        }

        let awaits_slots = |shard: &Shard| shard.stage == Stage::Active && shard.slots.is_empty();
        let Some(listed) = map.get(new.id()).filter(|listed| awaits_slots(listed)) else {
            return Ok(None);
        };
        let is_owner = |shard: &&Shard| {
            !shard.slots.is_empty() || (awaits_slots(shard) && confirmed.contains(&shard.id))
        };
        let owners = Vec::from_iter(map.shards.iter().filter(is_owner));
        let Some(gap) = find_gap(options, first, new, &owners, listed).await else {
            return Ok(None);
        };
        if (gap.is_certain && changed_at.elapsed() > GRACE) || start.elapsed() > PATIENCE {
            return Ok(Some(gap));
        }

        // A node that was restarted with a corrected address takes a moment to store it. The
        // coordinator can't learn it from a shard that it doesn't reach.
        new.refresh().await?;
        if new.map().revision == 0 && peer_addresses(&new.shard()) != peer_addresses(listed) {
            let correct = |map: &mut Map| {
                for listed in map.shards.iter_mut().filter(|listed| listed.id == new.id()) {
                    listed.nodes = new.shard().nodes;
                }
                Ok(())
            };
            first.edit(correct).await?;
        }
        sleep(PAUSE).await;
    }
}

/// Asks a node of each owner, and one of the new shard. A certain gap comes first.
async fn find_gap(
    options: &Options,
    first: &mut Contact,
    new: &mut Contact,
    owners: &[&Shard],
    listed: &Shard,
) -> Option<Gap> {
    let mut gaps = Vec::new();
    for &owner in owners {
        let client = match owner.id == first.id() {
            true => &mut first.client,
            false => &mut client_of(options, owner),
        };
        gaps.extend(gap_between(client, owner, listed).await);
        gaps.extend(gap_between(&mut new.client, listed, owner).await);
    }
    gaps.into_iter().min_by_key(|gap| !gap.is_certain)
}

/// Asks a node of the shard `from`. If it doesn't tell, the check is left to the coordinator.
async fn gap_between(client: &mut Client, from: &Shard, to: &Shard) -> Option<Gap> {
    let overview = overview_at(client).await.ok()?;
    let reaches = overview.reaches(to.id);
    if reaches == Some(true) {
        return None;
    }

    let addresses = peer_addresses(to).join(", ");
    let description = format!("shard {} doesn't reach shard {} at {addresses}", from.name, to.name);
    Some(Gap { description, is_certain: reaches.is_some() })
}

fn peer_addresses(shard: &Shard) -> Vec<String> {
    let mut addresses = Vec::from_iter(shard.nodes.iter().map(|node| node.peer_address.clone()));
    addresses.sort();
    addresses
}

/// Takes a shard out of the map. Returns false, and leaves it there, if slots have reached it meanwhile.
async fn take_out(first: &mut Contact, new: &mut Contact) -> Result<bool, Failure> {
    let id = new.id();
    // A shard that has received a map has to learn of its removal, or it couldn't be added again.
    let may_drop = new.refresh().await?.revision == 0 && first.finds_down(id).await;
    let withdraw = |map: &mut Map| {
        if !has_no_slots(map, id) {
            return Ok(());
        }
        if may_drop {
            map.shards.retain(|shard| shard.id != id);
        }
        for shard in map.shards.iter_mut().filter(|shard| shard.id == id) {
            if shard.stage == Stage::Active {
                shard.stage = Stage::Leaving;
            }
        }
        Ok(())
    };
    first.edit(withdraw).await?;

    // The coordinator completes the removal later, if that takes longer.
    let start = Instant::now();
    while let Some(listed) = first.refresh().await?.get(id)
        && start.elapsed() < SHORT_PATIENCE
    {
        if listed.stage == Stage::Active {
            return Ok(false);
        }
        sleep(PAUSE).await;
    }
    Ok(true)
}

/// Whether a shard neither owns slots nor receives any.
pub fn has_no_slots(map: &Map, shard: ShardId) -> bool {
    let is_target = map.open_move().is_some_and(|open| open.target == shard);
    !is_target && map.slots_of(shard).is_empty()
}
