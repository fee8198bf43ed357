//! The state machine as a shard: what it refuses, and how it applies the changes of its shard state.
//!
//! A shard executes a command only on slots that it serves at that entry. No rule about routing is
//! needed for safety: a request that was routed by an outdated map is refused and has no effect,
//! and its node tries again.

use bytes::Bytes;

use super::hidden::hidden;
use super::maps::ChangeRefusal;
use super::moves;
use crate::acl::Users;
use crate::fsm::data::hasher::Hasher;
use crate::fsm::entries::import_step::step_of;
use crate::fsm::state::Fsm;
use crate::request::shards::{
    Change, HOLD_MS, Hold, Place, ShardId, ShardState, WitnessView, answer,
};
use crate::request::{Batch, Command, ErrorKind, Reply};
use crate::types::Content;
use crate::types::base::key::HIDDEN;
use crate::types::collection::{Kind, Rows};
use crate::types::hidden::functions;
use crate::types::hidden::outbox::is_slots_query;
use crate::util::encoding::{Malformed, Reader, Wire, digest};
use crate::util::format::Secret;

/// The hidden key with the cluster ports of the nodes that have last named one.
const PORTS: &str = "ports";
const MAX_PORTS: usize = 256;

const FUNCTIONS: &str = functions::HIDDEN[0];

/// The maximum number of backups that hold the slots at once. This is a part of the log's format.
const MAX_HOLDS: usize = 64;

const NOT_FIRST: ChangeRefusal = "another shard is the first";

impl Fsm {
    /// Whether a batch needs data that this shard doesn't serve.
    #[inline]
    pub(crate) fn refuses(&self, batch: &Batch) -> bool {
        self.shard_state().is_some_and(|own| self.is_sharded() && refuses(own, batch))
    }

    /// A node's port for clients of Redis Cluster, or 0.
    pub(crate) fn cluster_port(&self, node: u128) -> u32 {
        let ports: Vec<(u128, u32)> = self.hidden_value(PORTS);
        ports.iter().find(|&&(other, _)| other == node).map_or(0, |&(_, port)| port)
    }

    /// Encodes what all shards have in common. The functions are left out on request.
    pub(crate) fn common(&self, with_functions: bool) -> Vec<u8> {
        let mut bytes = Vec::new();
        let rows = self.hidden_rows(FUNCTIONS);
        Secret::encode(self.store.hasher().secret(), &mut bytes);
        self.users.with_key_epoch(0).encode(&mut bytes);
        if with_functions {
            for row in rows.iter() {
                moves::put_row(&mut bytes, row);
            }
        }
        bytes
    }

    /// A hash that is the same in two shards exactly if [`Fsm::common`] is.
    pub(crate) fn common_hash(&self) -> u64 {
        let with_functions = false;
        digest(&self.common(with_functions)) ^ self.hidden_rows(FUNCTIONS).totals().hash
    }

    /// Begins or continues a change. Only a map may need several calls.
    pub(in crate::fsm) fn change_shard(
        &mut self,
        change: &Change,
        max_bytes: usize,
    ) -> Option<Reply> {
        let result = match (change, self.shard_state().cloned()) {
            (Change::Port(node, port), _) => {
                self.store_port(*node, *port);
                Ok(())
            }
            (Change::Link { id, name, first, horizon }, _) => self.link(*id, name, first, *horizon),
            (_, None) => Err("this cluster is not a shard"),
            (Change::Map(replaces, map), Some(own)) => match self.check_map(&own, *replaces, map) {
                Ok(true) => {
                    self.take_map(&own, map, max_bytes)?;
                    Ok(())
                }
                Ok(false) => Ok(()),
                Err(refusal) => Err(refusal),
            },
            (Change::Common(first, index, common), Some(own)) => {
                self.copy_common(&own, *first, *index, common)
            }
            (Change::Piece { id, number, records, .. }, Some(own)) => {
                self.take_piece(&own, *id, *number, records)
            }
            (&Change::Session(id, owner), Some(own)) => {
                self.adopt_session(&own, id, owner);
                Ok(())
            }
            (Change::Doubt(view), Some(own)) => {
                self.fence_if_stale(&own, view);
                Ok(())
            }
            (&Change::Pause(is_on), Some(own)) => self.pause(&own, is_on),
            (&Change::Hold(holder, is_on), Some(own)) => self.hold(&own, holder, is_on),
            (Change::Receipts(opened, sealed), Some(_)) => {
                return Some(self.change_dedup_tables(*opened, sealed));
            }
        };

        // A session can arrive before its user, and a snapshot has owners only beside changed users.
        if self.users.is_initial() && self.sessions.has_owners() {
            self.users = self.users.with_key_epoch(0).into();
        }

        Some(match result {
            Ok(()) => answer(&()),
            Err(refusal) => Reply::Error(ErrorKind::Refused, refusal.into()),
        })
    }

    fn store_port(&mut self, node: u128, port: u32) {
        let mut ports: Vec<(u128, u32)> = self.hidden_value(PORTS);
        ports.retain(|&(other, _)| other != node);
        ports.insert(0, (node, port));
        ports.truncate(MAX_PORTS);
        self.put_hidden_value(PORTS, &ports);
    }

    fn adopt_session(&mut self, own: &ShardState, id: u64, owner: u64) {
        if id > self.horizon() && !own.is_first() {
            self.sessions.adopt(id, owner, self.applied + 1, self.log_time_ms);
            self.sessions.evict(owner, &self.limits.sessions, self.format);
        }
    }

    /// Fences the slots that may have another owner according to another shard's view, so that this
    /// shard stops serving them. The node that has proposed the view may have lagged, so only the
    /// shard state at this entry decides.
    fn fence_if_stale(&mut self, own: &ShardState, view: &WitnessView) {
        if let Some(fence) = own.doubt_after(view) {
            let mut new = own.clone();
            new.marks.doubt = Some(fence);
            self.replace_shard_state(own, &new);
        }
    }

    fn pause(&mut self, own: &ShardState, is_on: bool) -> Result<(), ChangeRefusal> {
        if !own.is_first() {
            return Err(NOT_FIRST);
        }
        let mut new = own.clone();
        new.marks.is_paused = is_on;
        self.store_shard_state(&new);
        Ok(())
    }

    fn hold(&mut self, own: &ShardState, holder: u64, is_on: bool) -> Result<(), ChangeRefusal> {
        if !own.is_first() {
            return Err(NOT_FIRST);
        }

        let mut new = own.clone();
        let holds = &mut new.marks.holds;
        holds.retain(|hold| hold.holder != holder && hold.until_ms > self.log_time_ms);
        if is_on {
            if holds.len() >= MAX_HOLDS {
                return Err("too many backups run at once");
            }
            holds.push(Hold { holder, until_ms: self.log_time_ms + HOLD_MS });
        }
        self.store_shard_state(&new);
        Ok(())
    }

    fn change_dedup_tables(&mut self, opened: u64, sealed: &[u64]) -> Reply {
        let mut contents = Vec::new();
        for &id in sealed {
            if let Some(table) = self.sessions.seal_dedup_table(id) {
                contents.push(table);
            }
        }

        self.sessions.open_dedup_table(
            opened,
            self.applied + 1,
            self.log_time_ms,
            &self.limits.sessions,
        );
        answer(&contents)
    }

    fn copy_common(
        &mut self,
        own: &ShardState,
        first: ShardId,
        index: u64,
        common: &Bytes,
    ) -> Result<(), ChangeRefusal> {
        if first != own.first || own.is_first() {
            return Err(NOT_FIRST);
        }
        if index < own.common_index {
            return Ok(());
        }

        self.store_shard_state(&ShardState { common_index: index, ..own.clone() });
        self.take_common(Reader::new(common.clone())).map_err(|Malformed(reason)| reason)
    }

    fn take_common(&mut self, mut reader: Reader) -> Result<(), Malformed> {
        let secret = Secret::decode(&mut reader)?;
        let users = Users::decode(&mut reader)?;
        if users.hash() != self.users.with_key_epoch(0).hash() {
            // While the shard ran without authentication, any outsider may have obtained the node
            // key.
            let enables_auth = self.users.admits_any_node() && !users.admits_any_node();
            let epoch = if enables_auth { self.applied + 1 } else { self.users.key_epoch };
            self.users = users.with_key_epoch(epoch).into();
        }

        let mut rows = Rows::default();
        moves::each_row(reader, |row| _ = rows.put(row.name, row.value));
        self.put_hidden(&hidden(FUNCTIONS), Content::Rows(Kind::Set, rows));

        // With one secret, all shards have the same order of keys, so the cursor of a scan survives
        // a move.
        if secret != self.store.hasher().secret() && self.store.totals().keys == 0 {
            self.change_secret(secret);
        }
        Ok(())
    }

    /// Changes the hash secret of a store that has only hidden keys.
    fn change_secret(&mut self, secret: Option<Secret>) {
        let mut hidden_items = Vec::new();
        self.store.scan(HIDDEN, 0, u32::MAX, |item| {
            hidden_items.push((hidden(item.name().to_vec()), item.object(), item.version()));
            false
        });

        // Only an empty store accepts another hasher.
        self.store.end_walk();
        for (key, ..) in &hidden_items {
            self.store.remove(HIDDEN, &key.name);
        }
        self.store.set_hasher(Hasher::new(secret));

        for (key, object, version) in hidden_items {
            self.store.put_object(&key, object, version, self.format);
        }
    }
}

fn refuses(own: &ShardState, batch: &Batch) -> bool {
    // The sender of a scan or a flush has to know that it reaches only some slots. INFO only counts.
    let step = batch.commands.first().and_then(step_of);
    let is_aware = match batch.commands.last() {
        Some(Command::Count { .. } | Command::CountExpiring { .. }) if !batch.is_write() => true,
        Some(Command::Call(call)) => is_slots_query(call) || step.is_some(),
        _ => step.is_some(),
    };

    // Each shard has its own position in an import, so no slot may move during one.
    let begins_import = step.is_some_and(|[old, new]| old.is_empty() && !new.is_empty());
    let mut refuses = begins_import && own.map.open_move().is_some();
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
