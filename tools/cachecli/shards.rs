//! `shards`: shows, adds, removes and relinks shards.
//!
//! The tool only introduces clusters to each other and edits the map. The first shard's leader moves
//! the slots. So each command can be killed at any moment, and run again.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use raftcache::client::{Client, Error};
use raftcache::encoding::Wire;
use raftcache::request::shards::{
    Change, FIRST_NAME, MAX_SHARDS, Map, Order, Report, Shard, ShardId, Stage,
};
use raftcache::request::{ErrorKind, SecurityChange, Value};
use serde_json::json;
use tokio::time::sleep;

use crate::args::{Options, address};
use crate::commands::{Failure, Outcome, Session, done};
use crate::output::{Shown, size};

/// The time for which a shard without a leader, or slots that can't move, are waited for.
const PATIENCE: Duration = Duration::from_secs(60);

/// The time between two attempts, and two looks at the map.
const PAUSE: Duration = Duration::from_millis(100);

/// No lost shard has given out this many versions more than the others.
const VERSION_MARGIN: u64 = 1 << 40;

const RESTRICTIONS: &str = "From now on, also if this shard is removed again:
- In database 0, a transaction, a script, or a command such as RENAME or BRPOP needs all its keys in
  one slot, as {user1}:a and {user1}:b are. Otherwise it gets CROSSSLOT.
- MGET, MSET, DEL and flushes work as before, but are atomic only within a slot.
- Keyspace notifications concern one shard, and CLIENT TRACKING needs a client of Redis Cluster.
- The databases 1 to 15 stay whole in the first shard.
The manual's page on shards has the full list.";

#[derive(Debug, Clone, clap::Subcommand)]
pub enum Plan {
    /// Add clusters that were started with --shard, and watch the slots spread
    Add {
        /// The client address of a node of each new shard
        #[arg(required = true, value_parser = address)]
        addresses: Vec<String>,
        /// Don't ask back
        #[arg(long)]
        yes: bool,
    },
    /// Move all slots off a shard, and drop it
    Remove {
        /// The name of the shard
        name: String,
        /// Also move slots of more than 64 MiB, and drop a dead shard that has none
        #[arg(long)]
        force: bool,
    },
    /// Introduce all shards to each other again, as after a restore
    Relink {
        /// The client address of a node of every shard
        #[arg(required = true, value_parser = address)]
        addresses: Vec<String>,
        /// Let slots begin empty that a restored shard has gained after its backup
        #[arg(long)]
        force: bool,
    },
}

fn refused(reason: impl Into<String>) -> Failure {
    Failure::Condition(reason.into())
}

async fn call<T: Wire>(client: &mut Client, words: &[&[u8]]) -> Result<T, Error> {
    let reason = match client.run_call(0, words).await? {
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
    call(client, &[b"SHARDS", b"MAP"]).await.map(|(_, own, map): (u128, _, _)| (own, map))
}

/// Returns a client for the nodes of a shard.
pub fn client_of(options: &Options, shard: &Shard) -> Client {
    options.client(&Vec::from_iter(shard.nodes.iter().map(|node| &node.client_address)))
}

pub async fn order_once<T: Wire>(client: &mut Client, order: &Order) -> Result<T, Error> {
    call(client, &[b"SHARDS", b"ORDER", &order.encoded()]).await
}

/// Gives an order, and again while the shard has no leader. No order does harm if it is repeated.
async fn order<T: Wire>(client: &mut Client, order: Order) -> Result<T, Error> {
    use ErrorKind::{Busy, NoLeader};
    let start = Instant::now();
    loop {
        match order_once(client, &order).await {
            Err(Error::Unreachable(_) | Error::Unknown(_) | Error::Refused(NoLeader | Busy, _))
                if start.elapsed() < PATIENCE =>
            {
                sleep(PAUSE).await
            }
            result => return result,
        }
    }
}

/// A shard, or a cluster that may become one, with its last report.
struct Contact {
    client: Client,
    report: Report,
}

impl Contact {
    /// Asks a node, and goes on with any voter of its cluster.
    async fn new(options: &Options, mut client: Client) -> Result<Self, Error> {
        client.reach().await?;
        let report: Report = order(&mut client, Order::Report).await?;
        let others = report.shard.nodes.iter().map(|node| node.client_address.as_str());
        let client = options.client(&Vec::from_iter([client.address()].into_iter().chain(others)));
        Ok(Self { client, report })
    }

    /// Finds the first shard by way of `--addr`.
    async fn first(options: &Options) -> Result<Self, Failure> {
        let mut found = Self::new(options, options.client(&options.addr)).await?;
        if let Some(first) = found.map().shards.first().filter(|_| found.name() != FIRST_NAME) {
            found = Self::new(options, client_of(options, first)).await?;
        }
        match found.map() {
            _ if found.name() != FIRST_NAME => {
                Err(refused("--addr names a shard that isn't added: name a node of the cluster"))
            }
            map if map.revision > 0 && map.first() != found.report.shard.id => {
                Err(refused("the first shard was restored: run `cachecli shards relink`"))
            }
            _ => Ok(found),
        }
    }

    fn map(&self) -> Map {
        self.report.standing.clone().unwrap_or_default().map
    }

    fn name(&self) -> &str {
        match (&self.report.standing, &*self.report.shard.name) {
            (Some(standing), flag) if standing.map.revision > 0 || flag.is_empty() => {
                &standing.name
            }
            (_, "") => FIRST_NAME,
            (_, flag) => flag,
        }
    }

    fn shard(&self) -> Shard {
        Shard { name: self.name().to_owned(), ..self.report.shard.clone() }
    }

    async fn refresh(&mut self) -> Result<Map, Error> {
        self.report = order(&mut self.client, Order::Report).await?;
        Ok(self.map())
    }

    /// Tells the cluster which shard is the first.
    async fn link(&mut self, first: Shard, horizon: u64, is_new: bool) -> Result<Map, Failure> {
        let Shard { id, name, .. } = self.shard();
        let link =
            Change::Link { id, name: if is_new { name } else { String::new() }, first, horizon };
        let linked = order::<()>(&mut self.client, Order::Change(link)).await;
        linked.map_err(|error| refused(format!("cannot link shard {}: {error}", self.name())))?;
        Ok(self.refresh().await?)
    }

    /// Edits the first shard's map, and again if the coordinator has changed it meanwhile.
    async fn edit(
        &mut self,
        edit: impl Fn(&mut Map) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let start = Instant::now();
        loop {
            let mut map = self.refresh().await?;
            let replaces = map.revision;
            edit(&mut map)?;
            map.revision += 1;
            match order(&mut self.client, Order::Change(Change::Map(replaces, map))).await {
                Err(_)
                    if start.elapsed() < PATIENCE && self.refresh().await?.revision > replaces => {}
                result => return Ok(result?),
            }
        }
    }

    /// Shows the progress until all slots are where they belong.
    async fn watch(&mut self) -> Result<Map, Failure> {
        let style = ProgressStyle::with_template("{wide_bar} {pos} of {len} slots, {eta} left");
        let bar = ProgressBar::new(0).with_style(style.expect("the template is valid"));
        let (mut last, mut moved_at) = (Map::default(), Instant::now());
        loop {
            let map = self.refresh().await?;
            let left: u64 = map.excesses().map(|(_, excess)| excess.max(0) as u64).sum();
            let total = bar.length().unwrap_or(0).max(left);
            bar.set_length(total);
            bar.set_position(total - left);
            if map.problem != last.problem && !map.problem.is_empty() {
                bar.suspend(|| eprintln!("cachecli: {}", map.problem));
            }
            if map.is_balanced() {
                bar.finish_and_clear();
                return Ok(map);
            } else if map.moved_at != last.moved_at {
                moved_at = Instant::now();
            } else if moved_at.elapsed() > PATIENCE && map.open_move().is_none() {
                return Err(refused(format!(
                    "no slot has moved for a minute, and {left} are left. The cluster keeps trying: \
                     `cachecli shards` says why it waits"
                )));
            }
            last = map;
            sleep(PAUSE).await;
        }
    }
}

/// Executes `shards`.
pub async fn run(session: &mut Session, plan: Option<Plan>) -> Outcome {
    match plan {
        None => show(session).await,
        Some(Plan::Add { addresses, yes }) => add(session, &addresses, yes).await,
        Some(Plan::Remove { name, force }) => remove(&session.options, &name, force).await,
        Some(Plan::Relink { addresses, force }) => {
            relink(&session.options, &addresses, force).await
        }
    }
}

async fn show(session: &mut Session) -> Outcome {
    let (map, mut rows, mut all, mut exit) =
        (map_at(&mut session.client).await?.1, Vec::new(), Vec::new(), 0);
    for shard in &map.shards {
        let client = &mut client_of(&session.options, shard);
        let report = match order_once::<Report>(client, &Order::Report).await {
            Err(error @ Error::Refused(ErrorKind::NoPermission | ErrorKind::Refused, _)) => {
                Err(error)?
            }
            result => result.ok(),
        };
        let state = match &report {
            None => "down",
            Some(it) if it.shard.id != shard.id => "unlinked",
            Some(_) if shard.stage == Stage::Active => "active",
            Some(_) => "leaving",
        };
        exit = if matches!(state, "down" | "unlinked") { 4 } else { exit };
        let leader =
            report.iter().flat_map(|it| &it.shard.nodes).next().map(|it| &*it.client_address);
        let (name, slots, nodes) = (&shard.name, shard.slots.count(), shard.nodes.len());
        let figures = report.as_ref().map(|it| [it.keys, it.memory_bytes, it.limit_bytes]);
        let mut row = vec![name.clone(), state.to_owned(), slots.to_string(), nodes.to_string()];
        row.push(leader.unwrap_or_default().to_owned());
        row.extend(
            figures.map(|it| [it[0].to_string(), size(it[1]), size(it[2])]).unwrap_or_default(),
        );
        rows.push(row);
        let [keys, memory, limit] = [0, 1, 2].map(|i| figures.map(|it| it[i]));
        all.push(json!({
            "name": name, "state": state, "slots": slots, "voters": nodes, "leader": leader,
            "keys": keys, "memory_bytes": memory, "memory_limit_bytes": limit,
        }));
    }
    let note = match &*map.problem {
        _ if map.shards.is_empty() => "this shard isn't added yet",
        "" if map.is_balanced() => "the slots are balanced",
        "" if exit > 0 => "slots wait for a shard that doesn't serve",
        "" => "slots are moving",
        problem => problem,
    };
    let json = json!({ "shards": all, "balanced": map.is_balanced(), "note": note });
    let header = ["name", "state", "slots", "voters", "leader", "keys", "memory", "limit"];
    Ok(Shown::rows(&header, &rows, json).with_note(&format!("{note}\n")).exiting(exit))
}

async fn contacts(options: &Options, addresses: &[String]) -> Result<Vec<Contact>, Failure> {
    let mut all = Vec::<Contact>::new();
    for address in addresses {
        let new = Contact::new(options, options.client(&[address])).await?;
        match all.iter().find(|it| it.name() == new.name()) {
            Some(known) if known.report.shard.id == new.report.shard.id => {}
            Some(_) => return Err(refused(format!("two clusters are named {}", new.name()))),
            None => all.push(new),
        }
    }
    Ok(all)
}

async fn add(session: &Session, addresses: &[String], is_confirmed: bool) -> Outcome {
    let mut first = Contact::first(&session.options).await?;
    let (map, mut new) = (first.map(), contacts(&session.options, addresses).await?);
    let unknown = new.iter().filter(|it| map.get(it.report.shard.id).is_none()).count();
    for contact in &new {
        let (Shard { id, name, .. }, Report { settings, keys, .. }) =
            (contact.shard(), &contact.report);
        let reason = match map.get(id) {
            _ if name == FIRST_NAME => "start its nodes with --shard and another name".to_owned(),
            Some(listed) if listed.stage == Stage::Gone => {
                "it is being dropped: try again".to_owned()
            }
            Some(_) => continue,
            None if map.shards.iter().any(|it| it.name == name) => "its name is taken".to_owned(),
            None if *keys > 0 => "it has keys, and clusters with data can't be merged".to_owned(),
            None if map.shards.len().max(1) + unknown > MAX_SHARDS => {
                format!("a cluster has at most {MAX_SHARDS} shards")
            }
            None if *settings == first.report.settings => continue,
            None if settings.replace("not required", "required") == first.report.settings => {
                continue;
            }
            None => format!("it has {settings}; the cluster has {}", first.report.settings),
        };
        return Err(refused(format!("cannot add {}: {reason}", contact.client.address())));
    }
    if map.revision == 0 && !is_confirmed && !session.agrees(RESTRICTIONS, "Add the shard?")? {
        return Err(refused("no shard was added"));
    }
    for contact in new.iter_mut().filter(|it| map.get(it.report.shard.id).is_none()) {
        // Only the requirement of TLS can still differ. The shard's leader checks the certificates.
        if contact.report.settings != first.report.settings {
            contact.client.secure(SecurityChange::RequireTls(true)).await?;
        }
        contact.link(first.shard(), 0, true).await?;
    }
    if map.revision == 0 {
        first.link(first.shard(), 0, true).await?;
    }
    let include = |map: &mut Map| {
        for shard in new.iter().map(Contact::shard) {
            match map.shards.iter_mut().find(|it| it.id == shard.id) {
                Some(listed) => listed.stage = Stage::Active,
                None => map.shards.push(shard),
            }
        }
        Ok(())
    };
    first.edit(include).await?;
    Ok(done(&format!("the slots are spread over {} shards", first.watch().await?.shards.len())))
}

async fn remove(options: &Options, name: &str, is_forced: bool) -> Outcome {
    let mut first = Contact::first(options).await?;
    if name == FIRST_NAME {
        return Err(refused("the first shard stays, because it has the users and the map"));
    } else if first.map().shards.iter().all(|it| it.name != name) {
        return Err(refused(format!("no shard is named {name}: it may be removed already")));
    }
    let listed = first.map().shards.into_iter().find(|it| it.name == name).unwrap_or_default();
    let is_lost = is_forced && client_of(options, &listed).reach().await.is_err();
    let mark = |map: &mut Map| {
        let target = map.open_move().map(|it| it.target);
        map.shards.retain(|it| {
            !is_lost || it.name != name || it.slots.count() > 0 || Some(it.id) == target
        });
        let named = map.shards.iter_mut().filter(|it| it.name == name && it.stage != Stage::Gone);
        named.for_each(|it| it.stage = if is_forced { Stage::Forced } else { Stage::Leaving });
        Ok(())
    };
    first.edit(mark).await?;
    if first.watch().await?.shards.iter().any(|it| it.name == name) {
        return Err(refused(format!("shard {name} was added again meanwhile")));
    }
    Ok(done(&format!("shard {name} is removed: its nodes can be stopped")))
}

/// Makes the newest of these maps one with the present ids, addresses and keys, and without a move.
fn renew(map: &mut Map, all: &[Contact], is_forced: bool) -> Result<(), Failure> {
    let newest = all.iter().map(Contact::map).chain([map.clone()]).max_by_key(|it| it.revision);
    *map = Map { moving: None, ..newest.unwrap_or_default() };
    map.moved_at = map.revision + 1;
    let find = |name: &str| all.iter().find(|contact| contact.name() == name);
    map.shards.retain(|it| {
        // A shard without slots in this map may have got some by a decision that only it has heard.
        let is_dropped = it.stage == Stage::Gone || (is_forced && it.slots.count() == 0);
        !is_dropped || find(&it.name).is_some()
    });
    if let Some(other) =
        all.iter().find(|it| map.shards.iter().all(|shard| shard.name != it.name()))
    {
        return Err(refused(format!("the newest map has no shard {}", other.name())));
    }
    for shard in &mut map.shards {
        let missing = || refused(format!("name a node of shard {} too", shard.name));
        let contact = find(&shard.name).ok_or_else(missing)?;
        let (own, present) = (contact.report.standing.clone().unwrap_or_default(), contact.shard());
        let arriving = own.map.open_move().filter(|it| it.target == present.id).cloned();
        let lost = shard.slots.without(&own.slots).without(&arriving.unwrap_or_default().slots);
        let has_all = own.map.revision == 0 && shard.name == FIRST_NAME && contact.report.keys > 0;
        if let (count @ 1.., false) = (lost.count(), is_forced || has_all) {
            let name = &shard.name;
            return Err(refused(format!(
                "shard {name} lacks {count} of its slots: with --force, they begin empty"
            )));
        }
        // A slot may return to a source that never heard of the versions of its lost target.
        let version = contact.report.index + own.version_offset + VERSION_MARGIN;
        map.least_version = map.least_version.max(version);
        *shard = Shard { slots: shard.slots.clone(), stage: shard.stage, ..present };
    }
    Ok(())
}

async fn relink(options: &Options, addresses: &[String], is_forced: bool) -> Outcome {
    let mut all = contacts(options, addresses).await?;
    renew(&mut Map::default(), &all, is_forced)?;
    // A copy must not take the place of a living shard. Copies of all shards make a new cluster.
    let living = all.iter().find(|it| it.map().get(it.report.shard.id).is_some());
    for old in living.map(Contact::map).unwrap_or_default().shards {
        if all.iter().all(|it| it.report.shard.id != old.id)
            && old.stage != Stage::Gone
            && let Ok(Report { shard, .. }) =
                order_once(&mut client_of(options, &old), &Order::Report).await
            && shard.id == old.id
        {
            return Err(refused(format!("shard {} still serves: name it, or stop it", old.name)));
        }
    }
    let first = all.iter().find(|it| it.name() == FIRST_NAME);
    let first = first.ok_or_else(|| refused("name a node of the first shard too"))?;
    let mut first = Contact::new(options, options.client(&[first.client.address()])).await?;
    // From here on, no late map of a lost first shard can take effect.
    for contact in &mut all {
        let is_new = contact.map().revision == 0;
        contact.link(first.shard(), first.report.index, is_new).await?;
    }
    first.edit(|map| renew(map, &all, is_forced)).await?;
    let (revision, start) = (first.refresh().await?.moved_at, Instant::now());
    for contact in &mut all {
        while contact.refresh().await?.revision < revision {
            if start.elapsed() > PATIENCE {
                return Err(refused(format!(
                    "the first shard doesn't reach {}: see their logs",
                    contact.name()
                )));
            }
            sleep(PAUSE).await;
        }
    }
    Ok(done(&format!("{} shards are linked", all.len())))
}
