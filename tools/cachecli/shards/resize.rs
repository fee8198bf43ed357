//! `shards add`, `remove`, `pause` and `resume`.

use std::time::Instant;

use indicatif::{ProgressBar, ProgressStyle};
use raftcache::request::shards::{Change, FIRST_NAME, MAX_SHARDS, Map, Order, Slots, Stage};
use tokio::time::sleep;

use super::contact::{Contact, is_silence};
use super::inherit::{Settings, setting};
use super::orders::{PATIENCE, PAUSE, client_of, order};
use super::reachability::{self, has_no_slots};
use super::{fit, refused, relink, touched};
use crate::args::Options;
use crate::commands::{Failure, Outcome, Session, done};

const RAISE_FORMAT: &str =
    "to raise the older format, start its nodes with this version, and run `cachecli upgrade`";

const RESTRICTIONS: &str = "While the cluster has more than one shard:
- In database 0, a transaction, a script, or a command such as RENAME or BRPOP needs all its keys in
  one slot, as {user1}:a and {user1}:b are. Otherwise it gets CROSSSLOT.
- MGET, MSET, DEL and flushes work as before, but are atomic only within a slot.
- CLIENT TRACKING needs a client of Redis Cluster.
- The databases 1 to 15 stay whole in the first shard.
The manual's page operate/shards.md has the full list.";

const NOTIFICATIONS: &str = "keyspace notifications are on, and a subscriber gets them only from its \
    node's shard: to get them from all shards, run `CONFIG SET notify-all-shards yes`";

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
    if planned != unchanged {
        let known = named.iter().chain([&first]);
        let touched = touched::ask(options, &planned, known, is_forced).await?;
        if !is_forced {
            let known = named.iter_mut().chain([&mut first]);
            fit::check(options, &touched, known, &planned).await?;
        }
        warn_of_other_databases(&first);
    }

    // A cluster that never had shards, whose revision is 0, always needs a confirmation. One that has
    // shrunk to one shard needs it only at a terminal, because existing scripts don't pass --yes then.
    let asks = map.revision == 0 || (map.shards.len() == 1 && session.can_ask());
    if asks && !is_confirmed && !session.agrees(RESTRICTIONS, "Add the shard?")? {
        return Err(refused("no shard was added"));
    }

    link(&mut first, &mut named).await?;
    if notifies_per_shard(&mut first).await {
        eprintln!("cachecli: {NOTIFICATIONS}");
    }

    let edit = |map: &mut Map| {
        include(map, &named);
        Ok(())
    };
    first.edit(edit).await?;
    reachability::confirm(options, &mut first, &mut named).await?;
    let count = watch(options, &mut first).await?.shards.len();
    Ok(done(&format!("the slots are spread over {count} shards")))
}

/// Links the first shard and those of the named clusters that aren't in its map, and gives them its
/// settings.
async fn link(first: &mut Contact, named: &mut [Contact]) -> Result<(), Failure> {
    let map = first.map();
    let mut new =
        Vec::from_iter(named.iter_mut().filter(|contact| map.get(contact.id()).is_none()));
    let settings = Settings::of(first).await;

    // The steps that a cluster may refuse come first, so that a refusal changes as little as possible.
    for contact in &mut new {
        settings.require_tls_in(contact).await?;
    }

    // A cluster that was restored after its last other shard had left has to list its new id.
    if first.was_restored() {
        relink::link_alone(first).await?;
    }

    let is_new = true;
    let last_ended_session = 0;
    for contact in &mut new {
        contact.link(first.shard(), last_ended_session, is_new).await?;
    }
    for contact in &mut new {
        settings.configure(contact).await?;
    }
    if map.revision == 0 {
        first.link(first.shard(), last_ended_session, is_new).await?;
    }
    Ok(())
}

/// Warns if most keys of the first shard are in the databases that no resize moves.
fn warn_of_other_databases(first: &Contact) {
    let movable = first.details().size_of(&Slots::all()).keys;
    let all = first.report().keys;
    let staying = all.saturating_sub(movable);
    if staying > movable {
        eprintln!(
            "cachecli: warning: {staying} of the first shard's {all} keys are in the databases 1 to 15, \
             and stay there: shards divide only database 0"
        );
    }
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
    if !new.shard_state().is_free() {
        return Some(
            "it is a shard already: remove it from its cluster, or if it was dropped by force, start \
             its nodes with empty data directories"
                .to_owned(),
        );
    }
    if new.report().keys > 0 {
        return Some("it has keys, and clusters with data can't be merged".to_owned());
    }
    if map.shards.len().max(1) + new_count > MAX_SHARDS {
        return Some(format!("a cluster has at most {MAX_SHARDS} shards"));
    }

    let own = first.terms();
    let theirs = new.terms();
    if theirs.format != own.format {
        return Some(format!(
            "it has {}, and the cluster has {}; {RAISE_FORMAT}",
            theirs.format, own.format
        ));
    }

    // A new shard inherits the eviction policy and the requirement of TLS. All other settings have to be equal.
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
        let Some(listed) = map.shards.iter_mut().find(|listed| listed.id == contact.id()) else {
            map.shards.push(contact.shard());
            continue;
        };

        listed.stage = Stage::Active;
        // It may have no slots because its addresses were wrong, and the operator has corrected them.
        if listed.slots.is_empty() {
            listed.nodes = contact.shard().nodes;
        }
    }
}

/// Whether keyspace notifications are on, and `notify-all-shards` is off.
async fn notifies_per_shard(first: &mut Contact) -> bool {
    let events = setting(first, "notify-keyspace-events").await;
    let is_on = events.is_some_and(|events| !events.is_empty());
    is_on && setting(first, "notify-all-shards").await.is_some_and(|value| value == "no")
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

    let mark_as_leaving = |map: &mut Map| {
        for shard in &mut map.shards {
            if shard.id == listed.id && shard.stage != Stage::Gone {
                shard.stage = if is_forced { Stage::Forced } else { Stage::Leaving };
            }
        }
    };
    let mut planned = first.map();
    mark_as_leaving(&mut planned);

    // A repeated command only watches, which is possible beside a silent shard.
    if planned != first.map() {
        let touched = touched::ask(options, &planned, [&first].into_iter(), is_forced).await?;
        if !is_forced {
            fit::check(options, &touched, [&mut first].into_iter(), &planned).await?;
        }
    }

    // A shard normally stays in the map until it knows of its removal, which one that no map reaches
    // never will. So it is dropped at once, provided that it neither owns nor receives slots.
    let may_drop = listed.slots.is_empty()
        && match touched::ask_one(options, &listed).await {
            Ok(leaving) => leaving.map().revision == 0 && first.finds_down(listed.id).await,
            Err(error) => is_forced && is_silence(&error),
        };
    let edit = |map: &mut Map| {
        if may_drop && has_no_slots(map, listed.id) {
            map.shards.retain(|shard| shard.id != listed.id);
        }
        mark_as_leaving(map);
        Ok(())
    };
    first.edit(edit).await?;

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
            if !first.details().is_held {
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

    order::<()>(&mut first.client, Order::Change(Change::Pause(is_paused))).await?;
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
