//! `shards add`, `remove`, `pause` and `resume`.

use std::time::Instant;

use indicatif::{ProgressBar, ProgressStyle};
use raftcache::request::released::Terms;
use raftcache::request::shards::{Change, FIRST_NAME, MAX_SHARDS, Map, Order, Stage};
use raftcache::request::{SecurityChange, Value};
use tokio::time::sleep;

use super::contact::Contact;
use super::orders::{PATIENCE, PAUSE, client_of, order, unless_too_new};
use super::{fit, refused, relink};
use crate::args::Options;
use crate::commands::{Failure, Outcome, Session, done};

const RESTRICTIONS: &str = "While the cluster has more than one shard:
- In database 0, a transaction, a script, or a command such as RENAME or BRPOP needs all its keys in
  one slot, as {user1}:a and {user1}:b are. Otherwise it gets CROSSSLOT.
- MGET, MSET, DEL and flushes work as before, but are atomic only within a slot.
- CLIENT TRACKING needs a client of Redis Cluster.
- The databases 1 to 15 stay whole in the first shard.
The manual's page operate/shards.md has the full list.";

const NOTIFICATIONS: &str = "keyspace notifications are on, and a subscriber gets only those of its \
    node's shard: for those of all shards, run `CONFIG SET notify-all-shards yes`";

/// Adds the clusters at these addresses as shards, and waits until the slots are balanced. Naming a
/// shard that is leaving makes it active again. `is_forced` skips the check that the keys fit.
pub async fn add(
    session: &Session,
    addresses: &[String],
    is_confirmed: bool,
    is_forced: bool,
) -> Outcome {
    let options = &session.options;
    let mut first = Contact::first(options).await?;
    let mut named = Contact::all(options, addresses).await?;
    let map = first.map();
    let new_count = named.iter().filter(|contact| map.get(contact.id()).is_none()).count();
    for contact in &named {
        if let Some(reason) = obstacle(&first, contact, new_count) {
            return Err(refused(format!("cannot add {}: {reason}", contact.client.address())));
        }
    }

    let mut planned = map.clone();
    if map.shards.len() <= 1 {
        planned.shards = vec![first.sole_shard()];
    }
    let unchanged = planned.clone();
    include(&mut planned, &named);
    if planned != unchanged && !is_forced {
        fit::check(options, &planned).await?;
    }

    // A cluster that never had shards, whose revision is 0, always needs a confirmation. One that has
    // shrunk to one shard needs it only at a terminal, because existing scripts don't pass --yes then.
    let asks = map.revision == 0 || (map.shards.len() == 1 && session.can_ask());
    if asks && !is_confirmed && !session.agrees(RESTRICTIONS, "Add the shard?")? {
        return Err(refused("no shard was added"));
    }

    // A cluster that was restored after its last other shard had left has to list its new id.
    if first.was_restored() {
        let mut alone = [Contact::new(options, options.client(&[first.client.address()])).await?];
        let may_begin_empty = false;
        relink::link_all(options, &mut alone, may_begin_empty).await?;
        first.refresh().await?;
    }

    let is_new = true;
    let last_ended_session = 0;
    for contact in named.iter_mut().filter(|contact| map.get(contact.id()).is_none()) {
        inherit(contact, first.terms()).await?;
        contact.link(first.shard(), last_ended_session, is_new).await?;
    }
    if map.revision == 0 {
        first.link(first.shard(), last_ended_session, is_new).await?;
    }
    if notifies_per_shard(&mut first).await {
        eprintln!("cachecli: {NOTIFICATIONS}");
    }

    let edit = |map: &mut Map| {
        include(map, &named);
        Ok(())
    };
    first.edit(edit).await?;
    let count = watch(options, &mut first).await?.shards.len();
    Ok(done(&format!("the slots are spread over {count} shards")))
}

/// The reason why a cluster can't be added, as one of `new_count` new shards.
fn obstacle(first: &Contact, new: &Contact, new_count: usize) -> Option<String> {
    let map = first.map();
    if new.name() == FIRST_NAME {
        return Some("start its nodes with --shard and another name".to_owned());
    }
    // A shard of the map may be named again. But if it owns slots and has never seen a map, its data
    // is from before it was added.
    if let Some(listed) = map.get(new.id()) {
        if !listed.slots.is_empty() && new.map().revision == 0 {
            return Some(
                "it was rolled back to an old copy: run `cachecli shards relink`".to_owned(),
            );
        }
        return (listed.stage == Stage::Gone).then(|| "it is being dropped: try again".to_owned());
    }

    if map.shards.iter().any(|shard| shard.name == new.name()) {
        return Some("its name is taken".to_owned());
    }
    if new.report().keys > 0 {
        return Some("it has keys, and clusters with data can't be merged".to_owned());
    }
    if map.shards.len().max(1) + new_count > MAX_SHARDS {
        return Some(format!("a cluster has at most {MAX_SHARDS} shards"));
    }

    // `inherit` sets the eviction policy and can require TLS. All other settings have to be equal.
    let own = first.terms();
    let theirs = new.terms();
    let mut inherited = theirs;
    inherited.policy = own.policy;
    inherited.requires_tls = own.requires_tls;
    if inherited != own || (theirs.requires_tls && !own.requires_tls) {
        let theirs = &new.report().settings;
        let own = &first.report().settings;
        return Some(format!("it has {theirs}; the cluster has {own}"));
    }
    None
}

/// Makes all these shards active ones of the map.
fn include(map: &mut Map, named: &[Contact]) {
    for contact in named {
        match map.shards.iter_mut().find(|listed| listed.id == contact.id()) {
            Some(listed) => listed.stage = Stage::Active,
            None => map.shards.push(contact.shard()),
        }
    }
}

/// Gives a new shard the cluster's eviction policy, and its requirement of TLS.
async fn inherit(new: &mut Contact, cluster: Terms<'_>) -> Result<(), Failure> {
    // The shard's leader checks the certificates.
    if cluster.requires_tls && !new.terms().requires_tls {
        new.client.secure(SecurityChange::RequireTls(true)).await?;
    }
    if cluster.policy != new.terms().policy {
        new.client.run_call(0, &["CONFIG", "SET", "maxmemory-policy", cluster.policy]).await?;
    }
    Ok(())
}

/// Whether keyspace notifications are on, and `notify-all-shards` is off.
async fn notifies_per_shard(first: &mut Contact) -> bool {
    let events = setting(first, "notify-keyspace-events").await;
    let is_on = events.is_some_and(|events| events != Value::Bytes("".into()));
    is_on && setting(first, "notify-all-shards").await == Some(Value::Bytes("no".into()))
}

/// Asks a shard for the value of a setting.
async fn setting(shard: &mut Contact, name: &str) -> Option<Value> {
    let reply = shard.client.run_call(0, &["CONFIG", "GET", name]).await.ok()?;
    let Value::Map(mut pairs) = reply.unpacked().ok()? else { return None };
    pairs.pop().map(|(_, value)| value)
}

/// Moves all slots away from a shard, and waits until it has left the map. `is_forced` skips the check
/// that the keys fit, and also moves slots that are too large for a short move.
pub async fn remove(options: &Options, name: &str, is_forced: bool) -> Outcome {
    let mut first = Contact::first(options).await?;
    if name == FIRST_NAME {
        return Err(refused("the first shard stays, because it has the users and the map"));
    }
    let Some(listed) = first.map().shards.into_iter().find(|shard| shard.name == name) else {
        return Err(refused(format!("no shard is named {name}: it may be removed already")));
    };

    let is_dead = is_forced && client_of(options, &listed).reach().await.is_err();
    let mark_as_leaving = |map: &mut Map| {
        let is_target = map.open_move().is_some_and(|open| open.target == listed.id);
        // A shard normally stays in the map until it knows of its removal, which a dead one never
        // will. So it is dropped at once, provided that it neither owns nor receives slots.
        if is_dead && !is_target && map.slots_of(listed.id).is_empty() {
            map.shards.retain(|shard| shard.name != name);
        }
        for shard in &mut map.shards {
            if shard.name == name && shard.stage != Stage::Gone {
                shard.stage = if is_forced { Stage::Forced } else { Stage::Leaving };
            }
        }
        Ok(())
    };

    if listed.stage == Stage::Active && !is_forced {
        let mut planned = first.map();
        mark_as_leaving(&mut planned)?;
        fit::check(options, &planned).await?;
    }

    first.edit(mark_as_leaving).await?;
    let balanced = watch(options, &mut first).await?;
    if balanced.shards.iter().any(|shard| shard.name == name) {
        return Err(refused(format!("shard {name} was added again meanwhile")));
    }
    Ok(done(&format!("shard {name} is removed: its nodes can be stopped")))
}

/// Shows the progress until all slots are where they belong, and returns that map. It fails if no slot
/// has moved for [`PATIENCE`], unless a move is in flight or a backup holds the slots.
async fn watch(options: &Options, first: &mut Contact) -> Result<Map, Failure> {
    let style = ProgressStyle::with_template("{wide_bar} {pos} of {len} slots, {eta} left");
    let bar = ProgressBar::new(0).with_style(style.expect("the template is valid"));
    let mut last = Map::default();
    let mut waits_since = Instant::now();
    loop {
        let map = first.refresh().await?;
        let left: u64 = map.excesses().map(|(_, excess)| excess.max(0) as u64).sum();
        let total = bar.length().unwrap_or(0).max(left);
        bar.set_length(total);
        bar.set_position(total - left);
        if map.problem != last.problem && !map.problem.is_empty() {
            bar.suspend(|| eprintln!("cachecli: waiting: {}", map.problem));
            for warning in warnings_of_shards(options, &map).await {
                bar.suspend(|| eprintln!("cachecli: {warning}"));
            }
        }

        if map.is_balanced() {
            bar.finish_and_clear();
            return Ok(map);
        }

        if map.moved_at != last.moved_at {
            waits_since = Instant::now();
        }
        if waits_since.elapsed() > PATIENCE && map.open_move().is_none() {
            first.refresh_all().await?;
            if !first.details().is_some_and(|details| details.is_held) {
                return Err(refused(format!(
                    "no slot has moved for a minute, and {left} are left. The cluster keeps trying: \
                     `cachecli shards` says why it waits"
                )));
            }
            bar.suspend(|| eprintln!("cachecli: the moves wait for a backup or export"));
            waits_since = Instant::now();
        }

        last = map;
        sleep(PAUSE).await;
    }
}

/// The warnings of one node of each shard that answers. They name a cause, such as a full disk, that the
/// coordinator sees only as a timeout.
async fn warnings_of_shards(options: &Options, map: &Map) -> Vec<String> {
    let mut warnings = Vec::new();
    for shard in &map.shards {
        let Ok(status) = client_of(options, shard).status().await else { continue };
        for warning in status.warnings {
            warnings.push(format!("shard {}, node {}: {warning}", shard.name, status.name));
        }
    }
    warnings
}

/// Pauses or resumes the moves, and returns the first shard.
async fn set_paused(options: &Options, is_paused: bool) -> Result<Contact, Failure> {
    let mut first = Contact::first(options).await?;
    if first.map().revision == 0 {
        return Err(refused("the cluster has no shards"));
    }

    let result = order::<()>(&mut first.client, Order::Change(Change::Pause(is_paused))).await;
    unless_too_new(result)?
        .ok_or_else(|| refused("this needs cluster format 4: run `cachecli upgrade`"))?;
    Ok(first)
}

pub async fn resume(options: &Options) -> Outcome {
    let is_paused = false;
    set_paused(options, is_paused).await?;
    Ok(done("the slots can move again"))
}

/// Pauses the moves, and waits for the end of the present one.
pub async fn pause(options: &Options) -> Outcome {
    let is_paused = true;
    let mut first = set_paused(options, is_paused).await?;

    let start = Instant::now();
    while first.refresh().await?.moving.is_some() {
        if start.elapsed() > PATIENCE {
            return Err(refused("no further move begins, but the last one waits for a shard"));
        }
        sleep(PAUSE).await;
    }
    Ok(done("the moves are paused until `cachecli shards resume`"))
}
