//! `shards relink`: gives shards that were restored, replaced or rolled back one map again.
//!
//! That can delete keys, and gives all shards the users of the first. So it first makes a [`Plan`],
//! which changes nothing. `raftcache::request::shards::relink` makes the map.
//!
//! | file | content |
//! |---|---|
//! | `named` | asking the clusters that the operator has named |
//! | `checks` | the mistakes that are refused |
//! | `losses` | what the operator has to know beforehand |

mod checks;
mod losses;
mod named;

use std::time::Instant;

use raftcache::request::shards::relink::renewed;
use raftcache::request::shards::{Change, Map, Order, Shard};
use serde_json::json;
use tokio::time::sleep;

use self::named::{candidates, place_of_first};
use super::contact::Contact;
use super::inherit::{Heritage, Settings, common_of};
use super::orders::{PATIENCE, PAUSE, order};
use super::refused;
use crate::addresses::{List, address, list};
use crate::args::Options;
use crate::commands::{Failure, Outcome, Session, done};
use crate::output::Shown;

#[derive(Debug, Clone, clap::Args)]
pub struct Relink {
    /// The client address of a node of every shard
    #[arg(required = true, value_parser = |text: &str| list(text, address))]
    addresses: Vec<List<String>>,
    /// Let slots begin empty whose keys are lost, and continue without a shard that has no slots, or
    /// that contacts a named shard but isn't named itself
    #[arg(long)]
    force: bool,
    /// Only check the shards, and say what would be lost
    #[arg(long)]
    dry_run: bool,
    /// Don't ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// The clusters that will be linked, and what will happen to them.
struct Plan {
    first: Contact,
    others: Vec<Contact>,
    is_forced: bool,
    /// The settings for each empty cluster.
    settings: Settings,
    /// What the first shard gets from another one, if it is empty.
    heritage: Option<Heritage>,
    /// The names of the shards in which slots begin empty.
    emptied: Vec<String>,
    /// Whether slots have yet to move.
    is_in_resize: bool,
    /// The warnings about what the data doesn't show, such as that the clusters belong together.
    doubts: Vec<String>,
    losses: Vec<String>,
}

/// Executes `shards relink`.
pub async fn run(session: &Session, flags: &Relink) -> Outcome {
    let mut plan = Plan::make(&session.options, flags).await?;
    let count = plan.others.len() + 1;
    let warnings = Vec::from_iter(plan.doubts.iter().chain(&plan.losses).cloned());
    if flags.dry_run {
        let mut lines = warnings.clone();
        if lines.is_empty() {
            lines.push("No key would be deleted.".to_owned());
        }
        if plan.pauses() {
            lines.push("The moves would be paused, so that the keys can be imported.".to_owned());
        }
        return Ok(Shown::text(lines.join("\n"), json!({ "shards": count, "warnings": warnings })));
    }

    // A doubt always needs a confirmation. Lost keys need one only at a terminal, because
    // existing scripts relink the shards of one cluster without --yes.
    let asks = !plan.doubts.is_empty() || (!plan.losses.is_empty() && session.can_ask());
    if asks && !flags.yes {
        if !session.agrees(&warnings.join("\n"), "Relink the shards?")? {
            return Err(refused("nothing was changed"));
        }
    } else {
        for warning in &warnings {
            eprintln!("cachecli: warning: {warning}");
        }
    }

    // A repetition after an interruption may no longer know that slots have begun empty.
    if plan.pauses() {
        eprintln!(
            "cachecli: the moves will be paused: even if this is interrupted, import the slots of {} \
             before you resume them",
            plan.emptied.join(" and ")
        );
    }

    plan.carry_out().await?;
    Ok(done(&format!("{count} shards are linked")).with_note(&plan.next_steps()))
}

impl Plan {
    /// Asks and checks the clusters. The map here serves only the checks and the warnings, because
    /// [`store_map`] makes it anew.
    async fn make(options: &Options, flags: &Relink) -> Result<Self, Failure> {
        let is_forced = flags.force;
        let mut all = named::ask(options, &flags.addresses.concat(), is_forced).await?;
        checks::check_first_is_unwritten(&all)?;
        let mut doubts = Vec::from_iter(checks::check_descent(&all)?);
        let callers = checks::find_other_callers(options, &all).await;
        named::ask_between_moves(&mut all).await?;

        let described = candidates(&all);
        let map = renewed(&Map::default(), &described, is_forced).map_err(refused)?;
        doubts.extend(checks::doubt_renamed(&all, &map)?);
        checks::check_replaced(options, &all).await?;
        checks::check_security(&mut all).await?;
        if let Some(caller) = callers.first().filter(|_| !is_forced) {
            return Err(refused(format!(
                "{caller}. If you stop it, wait 10 s. With --force, it keeps serving beside the \
                 linked shards"
            )));
        }

        let mut losses = losses::describe(&described, &map);
        losses.extend(callers.into_iter().map(|caller| format!("{caller}.")));
        let emptied = described.iter().filter(|shard| !shard.lacking(&map).is_empty());
        let emptied = emptied.map(|shard| losses::name_in(&map, shard).to_owned()).collect();

        let mut first = all.remove(place_of_first(&all)?);
        // The newest survivor is linked last, so that it stays the newest if this is interrupted.
        let mut others = all;
        others.sort_by_key(recency);

        let mut settings = Settings::of(&mut first).await;
        let mut heritage = None;
        if first.is_blank()
            && !has_complete_copy(&mut first, &mut others).await?
            && let Some(survivor) = newest_survivor(&mut others)
        {
            losses.push(format!(
                "The first shard gets the users and functions of shard {}, but no script of SCRIPT LOAD.",
                survivor.name()
            ));
            settings = Settings::of(survivor).await;
            heritage = Some(Heritage::read(survivor, &mut first).await?);
        }
        if heritage.is_some() {
            doubts.extend(doubt_survivor(&others));
        }
        let lost_users = losses::of_users(&mut first, &mut others, heritage.as_ref()).await;
        if !lost_users.is_empty() {
            doubts.extend(checks::doubt_written_first(&first));
        }
        losses.extend(lost_users);
        if heritage.as_ref().is_some_and(|heritage| heritage.common.has_named_users()) {
            losses.push("Clients of other users than default are disconnected once.".to_owned());
        }

        let is_in_resize = !map.is_balanced();
        Ok(Self {
            first,
            others,
            is_forced,
            settings,
            heritage,
            emptied,
            is_in_resize,
            doubts,
            losses,
        })
    }

    /// Whether the moves have to wait. An import takes the present slots of a shard, so it would miss
    /// the empty ones that have moved on, and bring back deleted keys in those that have arrived.
    fn pauses(&self) -> bool {
        self.is_in_resize && !self.emptied.is_empty()
    }

    async fn carry_out(&mut self) -> Result<(), Failure> {
        // The first write lets an empty first shard serve all slots until it has the map, so it is last.
        let all = self.others.iter_mut().chain([&mut self.first]);
        for empty in all.filter(|contact| contact.is_blank()) {
            self.settings.require_tls_in(empty).await?;
            self.settings.configure(empty).await?;
        }
        if let Some(heritage) = &self.heritage {
            heritage.copy_users(&mut self.first).await?;
        }

        // Each shard learns which cluster is the first shard now. From here on, a delayed map from the
        // former first shard can't take effect.
        self.first.refresh().await?;
        let first = self.first.shard();
        let horizon = self.first.report().index;
        link(&mut self.first, &first, horizon).await?;
        if let Some(heritage) = &self.heritage {
            heritage.complete(&mut self.first).await?;
        }
        if self.pauses() {
            order::<()>(&mut self.first.client, Order::Change(Change::Pause(true))).await?;
        }
        for contact in &mut self.others {
            link(contact, &first, horizon).await?;
        }

        store_map(&mut self.first, &mut self.others, self.is_forced).await
    }

    /// The lines that tell the operator how to fill the empty slots.
    fn next_steps(&self) -> String {
        if self.emptied.is_empty() {
            return String::new();
        }

        let mut lines = String::new();
        if self.pauses() {
            lines += "The moves are paused, so that the empty slots stay where they are.\n";
        }
        lines +=
            "To fill the empty slots from the directory with the backups of all shards, run:\n";
        for name in &self.emptied {
            lines += &format!("  cachecli import DIR --shard {name}\n");
        }
        if self.pauses() {
            lines += "  cachecli shards resume\n";
        }
        lines
    }
}

/// Whether an interrupted relink has given a blank first shard all that it inherits.
///
/// A link resets the index by which the survivors are compared, so a repetition could choose an older
/// survivor. But if the chosen one is linked, the copy was complete by then, and still equals it. The
/// id alone proves nothing, because a first shard that was rolled back has kept its id.
async fn has_complete_copy(first: &mut Contact, others: &mut [Contact]) -> Result<bool, Failure> {
    let first_id = first.id();
    if first.shard_state().id != first_id {
        return Ok(false);
    }

    let copy = common_of(first).await?;
    for other in others.iter_mut().filter(|shard| !shard.is_blank()) {
        let theirs = other.shard_state();
        let is_relinked = theirs.first == first_id && theirs.common_index == 0;
        if is_relinked && common_of(other).await?.is_equivalent(&copy) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Chooses the shard whose users, functions and settings a blank first shard gets.
fn newest_survivor(others: &mut [Contact]) -> Option<&mut Contact> {
    let survivors = others.iter_mut().filter(|shard| !shard.is_blank());
    survivors.max_by_key(|shard| recency(shard))
}

/// Ranks the users and functions of a survivor. A shard that was down has missed changes. An old copy
/// may have the highest index, because each relink resets it.
fn recency(shard: &Contact) -> (bool, u64) {
    (losses::is_current(shard), shard.shard_state().common_index)
}

/// Returns a warning if an interrupted relink has left no sign of which survivor is the newest.
/// `others` is sorted by [`recency`].
fn doubt_survivor(others: &[Contact]) -> Option<String> {
    let mut survivors = others.iter().rev().filter(|shard| !shard.is_blank());
    let chosen = survivors.next()?;
    let rival = survivors.find(|shard| {
        let differs = shard.report().common_hash != chosen.report().common_hash;
        differs && recency(shard) == recency(chosen)
    })?;

    let chosen = chosen.name();
    let rival = rival.name();
    Some(format!(
        "Nothing shows whether shard {chosen} or {rival} has the newer users and functions."
    ))
}

async fn link(contact: &mut Contact, first: &Shard, horizon: u64) -> Result<(), Failure> {
    let is_new = contact.map().revision == 0;
    contact.link(first.clone(), horizon, is_new).await
}

/// Stores the new map of shards that are linked, and waits until all have it.
async fn store_map(
    first: &mut Contact,
    others: &mut [Contact],
    is_forced: bool,
) -> Result<(), Failure> {
    let mut all = candidates(others);
    all.extend(candidates(std::slice::from_ref(first)));
    let renew = |map: &mut Map| {
        *map = renewed(map, &all, is_forced).map_err(refused)?;
        Ok(())
    };
    first.edit(renew).await?;

    // `renewed` has set `moved_at` to the revision of the new map.
    let revision = first.refresh().await?.moved_at;
    let start = Instant::now();
    for contact in others {
        while contact.refresh().await?.revision < revision {
            if start.elapsed() > PATIENCE {
                let name = contact.name();
                return Err(refused(format!(
                    "the first shard doesn't reach {name}: check --peer-advertise, the firewalls and the \
                     certificates, see their logs, and repeat the command"
                )));
            }
            sleep(PAUSE).await;
        }
    }
    Ok(())
}

/// Relinks a restored cluster that has no other shard.
pub async fn link_alone(first: &mut Contact) -> Result<(), Failure> {
    first.refresh().await?;
    let shard = first.shard();
    let horizon = first.report().index;
    link(first, &shard, horizon).await?;

    let may_begin_empty = false;
    store_map(first, &mut [], may_begin_empty).await
}
