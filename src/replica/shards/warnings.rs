//! What the status of a node says about shards.

use super::net::Net;
use super::orders::facts;
use crate::replica::group::Group;
use crate::request::shards::{FIRST_NAME, Settings, Shard, Slots};
use crate::request::warnings::{self, Warning};
use crate::util::format::Format;

const CALLED: &str = "another cluster contacts this node, which may have lost its disk, not applied: \
    use another node, and see the status of this one";

/// The reason why a cluster that should be a shard isn't one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unlisted {
    Called,
    NotAdded,
    /// The node has `--shard`, although its cluster can't become a further shard.
    Misnamed,
    Restored,
    Dismissed,
}

impl Unlisted {
    /// The text of the error for a request.
    pub fn refusal(self) -> String {
        self.warning().map_or_else(|| CALLED.to_owned(), String::from)
    }

    fn warning(self) -> Option<Warning> {
        match self {
            Self::Called => None,
            Self::NotAdded => Some(warnings::shard_not_added()),
            Self::Misnamed => Some(warnings::shard_flag_misplaced()),
            Self::Restored => Some(warnings::shard_restored()),
            Self::Dismissed => Some(warnings::shard_dismissed()),
        }
    }
}

/// The reason why a node serves no keys, if its cluster should be a shard and isn't.
pub fn unlisted(group: &Group) -> Option<Unlisted> {
    let Some(own) = group.fsm().shard_state() else {
        if group.awaits_link() {
            return Some(Unlisted::Called);
        }
        group.config().shard.as_ref()?;
        // A cluster with keys can't be added, so it is the flag that is wrong.
        let has_keys = group.fsm().keys() > 0;
        return Some(if has_keys { Unlisted::Misnamed } else { Unlisted::NotAdded });
    };
    if !group.fsm().is_sharded() {
        return None;
    }

    let has_new_id = own.id != facts::id_of(group);
    // `relink` has stored the new id, but its map hasn't come.
    let lacks_map = own.map.revision > 0 && own.map.get(own.id).is_none();
    if has_new_id || lacks_map {
        return Some(Unlisted::Restored);
    }

    if own.marks.doubt.as_ref().is_some_and(|doubt| doubt.is_dismissed) {
        return Some(Unlisted::Dismissed);
    }
    if own.is_listed() { None } else { Some(Unlisted::NotAdded) }
}

/// Whether a node serves no keys because its shard was restored, and isn't relinked yet.
pub fn awaits_relink(group: &Group) -> bool {
    unlisted(group) == Some(Unlisted::Restored)
}

/// All warnings about shards. None of them waits for another shard.
pub fn all(group: &Group, net: &Net) -> Vec<Warning> {
    // The server warns of this itself, because only it knows the caller.
    if group.awaits_link() {
        return Vec::new();
    }
    if let Some(reason) = unlisted(group)
        && group.is_current()
    {
        return Vec::from_iter(reason.warning());
    }

    let Some(own) = group.fsm().shard_state() else { return Vec::new() };
    let mut warnings = Vec::new();
    if let Some(doubt) = &own.marks.doubt {
        let effect = effect_of_fencing(&own.withheld());
        warnings.push(warnings::shard_rolled_back(&doubt.witness, effect));
    }
    // A node that replays its log may be at a time when its shard had another name.
    let name = own.listed_name();
    if group.config().shard.as_deref().unwrap_or(FIRST_NAME) != name && group.is_current() {
        warnings.push(warnings::shard_flag_differs(name));
    }
    if !own.map.problem.is_empty() {
        warnings.push(Warning::read(&own.map.problem));
    }

    let settings = facts::settings(group);
    for shard in own.map.shards.iter().filter(|shard| shard.id != own.id) {
        warnings.extend(of_other(net, shard, &settings));
    }
    warnings
}

/// The end of a warning about a shard that was rolled back, and doesn't serve these slots.
fn effect_of_fencing(withheld: &Slots) -> String {
    let effect = match withheld.count() {
        0 => "moves, counts and backups fail".to_owned(),
        count => format!("it doesn't serve {count} of its slots"),
    };
    format!("so {effect}: run `cachecli shards relink`")
}

/// The gravest warning about another shard.
fn of_other(net: &Net, shard: &Shard, own: &Settings) -> Option<Warning> {
    let name = &shard.name;
    let probes = net.probes.get(&shard.id)?;
    if probes.is_down() {
        let count = shard.slots.count();
        return Some(warnings::other_shard_down(name, count));
    }

    let survey = probes.survey.as_ref()?;
    if survey.is_in_doubt {
        let effect = effect_of_fencing(&survey.withheld);
        return Some(warnings::other_shard_rolled_back(name, effect));
    }
    if survey.format < Format::FLOOR {
        return Some(warnings::other_shard_too_old(name, survey.format));
    }

    let theirs = survey.settings.as_ref()?;
    let differences = [
        ("maxmemory-policy", theirs.policy != own.policy),
        ("notify-keyspace-events", theirs.notified != own.notified),
        ("notify-all-shards", theirs.notifies_all_shards != own.notifies_all_shards),
    ];
    let differing = differences.into_iter().filter_map(|(name, differs)| differs.then_some(name));
    let settings = Vec::from_iter(differing).join(" and ");
    if settings.is_empty() {
        return None;
    }
    Some(warnings::shard_settings_differ(name, settings))
}
