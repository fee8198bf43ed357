//! The state machine as a shard: what it refuses, and how it applies the changes of its standing.
//!
//! A shard executes a command only on slots that it serves at that entry. No rule about routing is
//! needed for safety: a node with an old map is refused, without effect, and tries again.

use bytes::Bytes;

use super::hidden::{HORIZON, hidden};
use super::moves::{self, Record};
use crate::acl::Users;
use crate::collection::{Kind, Rows};
use crate::encoding::{Malformed, Reader, Wire, digest};
use crate::format::Secret;
use crate::fsm::data::hasher::Hasher;
use crate::fsm::entries::import_step::step_of;
use crate::fsm::sessions::Sessions;
use crate::fsm::state::Fsm;
use crate::mutants::{self, Mutant};
use crate::request::event::Event;
use crate::request::shards::{
    Change, Map, Place, SLOTS, Shard, ShardId, Slots, Stage, Standing, answer,
};
use crate::request::{Batch, Command, ErrorKind, Reply};
use crate::types::Content;
use crate::types::base::key::HIDDEN;
use crate::types::hidden::functions;
use crate::types::hidden::outbox::{OUTBOX, empty_outbox, is_slots_query};

/// The hidden key with the first shard and the revision that have last removed this shard.
const REMOVAL: &str = "removal";

/// The hidden key with the cluster ports of the nodes that have last named one.
const PORTS: &str = "ports";
const MAX_PORTS: usize = 256;

const FUNCTIONS: &str = functions::HIDDEN[0];

/// The reason why a change had no effect.
type Refusal = &'static str;

impl Fsm {
    /// Whether a batch needs data that this shard doesn't serve.
    #[inline]
    pub(crate) fn refuses(&self, batch: &Batch) -> bool {
        self.standing().is_some_and(|standing| refuses(standing, batch))
    }

    /// A node's port for clients of Redis Cluster, or 0.
    pub(crate) fn cluster_port(&self, node: u128) -> u32 {
        let ports: Vec<(u128, u32)> = self.hidden_value(PORTS);
        ports.iter().find(|it| it.0 == node).map_or(0, |it| it.1)
    }

    /// Encodes what all shards have in common. The functions are left out on request.
    pub(crate) fn common(&self, with_functions: bool) -> Vec<u8> {
        let (mut bytes, rows) = (Vec::new(), self.hidden_rows(FUNCTIONS));
        Secret::encode(self.store.hasher().secret(), &mut bytes);
        self.users.with_key_epoch(0).encode(&mut bytes);
        if with_functions {
            rows.iter().for_each(|row| moves::put_row(&mut bytes, row));
        }
        bytes
    }

    /// A hash that is the same in two shards exactly if [`Fsm::common`] is.
    pub(crate) fn common_hash(&self) -> u64 {
        digest(&self.common(false)) ^ self.hidden_rows(FUNCTIONS).totals().hash
    }

    /// Begins or continues a change. Only a map may need several calls.
    pub(in crate::fsm) fn change_shard(
        &mut self,
        change: &Change,
        max_bytes: usize,
    ) -> Option<Reply> {
        let result = match (change, self.standing().cloned()) {
            (Change::Port(node, port), _) => {
                let mut ports: Vec<(u128, u32)> = self.hidden_value(PORTS);
                ports.retain(|it| it.0 != *node);
                ports.insert(0, (*node, *port));
                ports.truncate(MAX_PORTS);
                self.put_hidden_value(PORTS, &ports);
                Ok(())
            }
            (Change::Link { id, name, first, horizon }, _) => self.link(*id, name, first, *horizon),
            (_, None) => Err("this cluster is no shard"),
            (Change::Map(_, map), _) if self.was_removed_since(map) => Ok(()),
            (Change::Map(replaces, map), Some(own)) => match check_map(&own, *replaces, map) {
                Ok(true) => self.take_map(&own, map, max_bytes).map(Ok)?,
                checked => checked.map(drop),
            },
            (Change::Common(first, ..), Some(own)) if *first != own.first || own.is_first() => {
                Err("another shard is the first")
            }
            (Change::Common(_, index, _), Some(own)) if *index < own.common_index => Ok(()),
            (Change::Common(_, index, common), Some(own)) => {
                let standing = Standing { common_index: *index, ..Standing::clone(&own) };
                self.put_hidden_value(Standing::KEY, &standing);
                self.take_common(Reader::new(common.clone())).map_err(|it| it.0)
            }
            (Change::Piece { id, number, records, .. }, Some(own)) => {
                self.take_piece(&own, *id, *number, records)
            }
            (&Change::Session(id, owner), Some(own)) => {
                if id > self.horizon() && !own.is_first() {
                    self.sessions.adopt(id, owner, self.applied + 1, self.log_time_ms);
                    self.sessions.evict(owner, &self.limits.sessions, self.format);
                }
                Ok(())
            }
        };
        // A session can arrive before its user, and a snapshot has owners only beside changed users.
        if self.users.is_initial() && self.sessions.has_owners() {
            self.users = self.users.with_key_epoch(0).into();
        }
        Some(
            result
                .map_or_else(|why| Reply::Error(ErrorKind::Refused, why.into()), |()| answer(&())),
        )
    }

    /// A shard that is added again begins at revision 0. Without this check, a deposed coordinator's
    /// map could give it back slots that have moved on.
    fn was_removed_since(&self, map: &Map) -> bool {
        let (first, revision): (ShardId, u64) = self.hidden_value(REMOVAL);
        map.first() == first && (1..=revision).contains(&map.revision)
    }

    fn link(
        &mut self,
        id: ShardId,
        name: &str,
        first: &Shard,
        horizon: u64,
    ) -> Result<(), Refusal> {
        let mut own = self.standing().map(|it| Standing::clone(it)).unwrap_or_default();
        let is_gone = own.map.get(own.id).is_some_and(|it| it.stage == Stage::Gone);
        let is_new = !name.is_empty();
        if is_new != (own.map.revision == 0 || is_gone) {
            return Err(if is_new { "it is a shard already" } else { "it was never added" });
        } else if is_new && id != first.id && self.store.totals().keys > 0 {
            return Err("it has keys, and clusters with data can't be merged");
        }
        if is_gone {
            self.put_hidden_value(REMOVAL, &(own.first, own.map.revision));
        }
        if is_new {
            let shards = vec![Shard { slots: Slots::of(0..SLOTS), ..first.clone() }];
            own.slots = Slots::of(0..if id == first.id { SLOTS } else { 0 });
            (own.name, own.map) = (name.to_owned(), Map { shards, ..Map::default() });
        }
        if own.id != id {
            // The move of these pieces may have been aborted since the backup.
            self.drop_pieces();
        }
        if id != first.id {
            let listed = &mut own.map.shards[0];
            *listed = Shard { slots: listed.slots.clone(), ..first.clone() };
            if (own.id, own.first) != (id, first.id) {
                (self.sessions, own.common_index) = (Sessions::default(), 0);
                self.put_hidden_value(HORIZON, &if is_new { 0 } else { horizon });
            }
            if self.hidden_rows(OUTBOX).is_empty() {
                self.put_hidden(&hidden(OUTBOX), Content::Rows(Kind::Set, empty_outbox()));
            }
        }
        self.put_hidden_value(Standing::KEY, &Standing { id, first: first.id, ..own });
        Ok(())
    }

    /// Deletes the keys of lost slots, and installs those of gained ones. The standing changes last,
    /// so each call of a paused entry decides alike.
    fn take_map(&mut self, own: &Standing, map: &Map, max_bytes: usize) -> Option<()> {
        let slots = map.get(own.id).map(|it| it.slots.clone()).unwrap_or_default();
        let arriving = own.map.open_move().filter(|it| it.target == own.id);
        let gained = arriving.map(|it| &it.slots).filter(|it| it.without(&slots).count() == 0);
        // No client has changed these keys.
        let events = std::mem::take(&mut self.store.events);
        let version = self.exchange_keys(&own.slots.without(&slots), gained, max_bytes);
        self.store.events = events;
        let version = version?.max(map.least_version);
        if map.open_move() != arriving {
            self.drop_pieces();
        }
        let version = if mutants::on(Mutant::VersionsNotRaised) { 0 } else { version };
        let version_offset = own.version_offset.max(version.saturating_sub(self.applied));
        let new = Standing { slots, version_offset, map: map.clone(), ..own.clone() };
        if own.served().without(&new.served()).count() > 0 {
            // This invalidates what clients have cached, and sends waiters to the next owner.
            self.store.events.emit(|| Event::Flushed(Some(0)));
        }
        self.put_hidden_value(Standing::KEY, &new);
        Some(())
    }

    fn take_piece(
        &mut self,
        own: &Standing,
        id: u64,
        number: u32,
        records: &Bytes,
    ) -> Result<(), Refusal> {
        let has = |number| self.store.find(&moves::piece(number)).is_some();
        let is_open = own.map.open_move().is_some_and(|it| it.id == id && it.target == own.id);
        let is_open = if mutants::on(Mutant::LatePieceAccepted) { true } else { is_open };
        if !is_open || has(number) || !number.checked_sub(1).is_none_or(has) {
            return Err("the piece isn't the next one of the open move");
        }
        Vec::<Record>::decode_all(records.clone()).map_err(|it| it.0)?;
        self.put_hidden(&moves::piece(number), Content::String(records.clone()));
        Ok(())
    }

    fn drop_pieces(&mut self) {
        (0..).find(|&number| !self.store.remove(HIDDEN, &moves::piece(number).name));
    }

    fn take_common(&mut self, mut reader: Reader) -> Result<(), Malformed> {
        let secret = Secret::decode(&mut reader)?;
        let users = Users::decode(&mut reader)?;
        if users.hash() != self.users.with_key_epoch(0).hash() {
            // Any stranger may have got the node key while the shard was open.
            let closes = self.users.admits_any_node() && !users.admits_any_node();
            let epoch = if closes { self.applied + 1 } else { self.users.key_epoch };
            self.users = users.with_key_epoch(epoch).into();
        }
        let mut rows = Rows::default();
        moves::each_row(reader, |row| _ = rows.put(row.name, row.value));
        self.put_hidden(&hidden(FUNCTIONS), Content::Rows(Kind::Set, rows));
        // With one secret, all shards have the same order of keys, so a scan outlasts a move.
        if secret != self.store.hasher().secret() && self.store.totals().keys == 0 {
            let mut all = Vec::new();
            self.store.scan(HIDDEN, 0, u32::MAX, |item| {
                all.push((hidden(item.name().to_vec()), item.object(), item.version()));
                false
            });
            self.store.end_walk();
            all.iter().for_each(|(key, ..)| _ = self.store.remove(HIDDEN, &key.name));
            self.store.set_hasher(Hasher::new(secret));
            all.into_iter().for_each(|(key, it, version)| self.store.put_object(&key, it, version));
        }
        Ok(())
    }
}

/// Returns whether a map is new to a shard.
fn check_map(own: &Standing, replaces: u64, map: &Map) -> Result<bool, Refusal> {
    let is_newer = map.revision > own.map.revision;
    if !map.is_valid() || map.first() != own.first || map.get(own.id).is_none() {
        return Err("the map is invalid, or is that of other shards");
    }
    if mutants::on(Mutant::MapReplacesAnyRevision) {
        return Ok(is_newer || own.is_first());
    }
    // Otherwise an abort just behind the end of a move would return slots that are deleted.
    if own.is_first() && (replaces != own.map.revision || !is_newer) {
        return Err("the map has changed meanwhile");
    }
    Ok(is_newer)
}

fn refuses(own: &Standing, batch: &Batch) -> bool {
    // The sender of a scan or a flush has to know that it reaches only some slots. INFO only counts.
    let step = batch.commands.first().and_then(step_of);
    let is_aware = match batch.commands.last() {
        Some(Command::Count { .. } | Command::CountExpiring { .. }) if !batch.is_write() => true,
        Some(Command::Call(call)) => is_slots_query(call) || step.is_some(),
        _ => step.is_some(),
    };
    // Each shard has its own position in an import, so no slot may move during one.
    let mut refuses = own.map.open_move().is_some() && matches!(step, Some([[], [_, ..]]));
    Place::each(batch, &mut |place| {
        refuses |= match place {
            Place::Anywhere => false,
            Place::Slot(slot) => !own.serves(slot),
            Place::First => !own.is_first() && !is_aware,
            Place::Several => !is_aware,
        }
    });
    refuses
}
