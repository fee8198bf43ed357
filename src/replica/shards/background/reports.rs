//! The coordinator's view of the shards: it asks each for reports, and sends it what it lacks.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use crate::replica::group::Group;
use crate::replica::shards::compound::common::copy_notifications;
use crate::replica::shards::errors::ShardResult;
use crate::replica::shards::net::Net;
use crate::replica::shards::orders::facts;
use crate::replica::shards::task::TaskContext;
use crate::request::shards::{Change, Details, Order, Report, ShardId};

/// The time between two questions to a shard.
pub const INTERVAL: Duration = Duration::from_millis(250);

/// What is known about a shard that answers.
struct Known {
    report: Report,
    /// The revision of its map, which may be newer than that in the report.
    revision: u64,
}

/// The hashes of the users, functions and hash secret of the first shard and of another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CommonHashes {
    own: u64,
    theirs: u64,
}

/// The last reports of the shards that answer. A clone shares them.
#[derive(Clone, Default)]
pub struct Reports(Rc<RefCell<BTreeMap<ShardId, Known>>>);

impl Reports {
    pub fn clear(&self) {
        self.0.borrow_mut().clear();
    }

    pub fn answers(&self, shard: ShardId) -> bool {
        self.0.borrow().contains_key(&shard)
    }

    /// Whether a shard answers, and has this revision of the map or a later one.
    pub fn has(&self, shard: ShardId, revision: u64) -> bool {
        self.0.borrow().get(&shard).is_some_and(|known| known.revision >= revision)
    }

    /// Shows the last report of a shard to `read`, if the shard answers.
    pub fn read(&self, shard: ShardId, read: impl FnOnce(&Report)) {
        if let Some(known) = self.0.borrow().get(&shard) {
            read(&known.report);
        }
    }

    /// Follows a shard for as long as it is in the map.
    pub async fn watch(&self, cx: &TaskContext, shard: ShardId) {
        let mut equivalent = None;
        while cx.shard_state().map.get(shard).is_some() {
            let result = self.follow(cx, shard, &mut equivalent).await;
            if result.is_err() {
                self.0.borrow_mut().remove(&shard);
                cx.sleep(INTERVAL / 5).await;
            }
        }
        self.0.borrow_mut().remove(&shard);
    }

    /// Asks a shard for a report, and sends it the users and functions if its own differ. Then
    /// sends it each new map for one interval. The first shard is the source of all these, so for
    /// it only the report and the revision are recorded. `equivalent` is the result of the last
    /// [`copy_common`].
    async fn follow(
        &self,
        cx: &TaskContext,
        shard: ShardId,
        equivalent: &mut Option<CommonHashes>,
    ) -> ShardResult<()> {
        let report: Report = cx.order(shard, Order::Report).await?;
        let mut revision = report.standing.as_ref().map_or(0, |own| own.map.revision);

        let is_first = shard == cx.first();
        if !is_first {
            let own = cx.look(|group| group.fsm().common_hash()).await;
            let hashes = CommonHashes { own, theirs: report.common_hash };
            if hashes.own != hashes.theirs && *equivalent != Some(hashes) {
                *equivalent = copy_common(cx, shard).await?;
            }
        }
        // A new shard inherits these settings before its first map, and so before its first key.
        if !is_first && revision == 0 {
            copy_notifications(cx, shard).await?;
        }

        let end = cx.now() + INTERVAL;
        loop {
            self.0.borrow_mut().insert(shard, Known { report: report.clone(), revision });
            cx.net().notify();

            let newer = |net: &mut Net| {
                let map = &net.shard_state().map;
                (map.revision > revision).then(|| map.clone())
            };
            let Some(map) = cx.until(end, newer).await else { return Ok(()) };
            // Otherwise a steady stream of maps would keep the next report away.
            if cx.now() >= end {
                return Ok(());
            }

            revision = map.revision;
            if !is_first {
                // Only the first shard checks which revision a map replaces.
                let replaced_revision = 0;
                cx.order::<()>(shard, Change::Map(replaced_revision, map)).await?;
            }
        }
    }
}

/// Sends the users and functions to a shard. Returns both hashes if they differ only by the hash
/// secret.
///
/// A shard with keys keeps its secret, and an empty cluster that has replaced the first shard has
/// another one. Without the returned hashes, each report would cause another copy.
async fn copy_common(cx: &TaskContext, shard: ShardId) -> ShardResult<Option<CommonHashes>> {
    let read = |group: &Group| {
        let fsm = group.fsm();
        (facts::common(group), fsm.common_hash(), fsm.applied())
    };
    let (common, own, index) = cx.look(read).await;
    cx.order::<()>(shard, common).await?;

    let report: Report = cx.order(shard, Order::Report).await?;
    let has_this_copy = report.standing.is_some_and(|theirs| theirs.common_index == index);
    if report.common_hash == own || !has_this_copy {
        return Ok(None);
    }

    let lineage = cx.look(|group| group.fsm().lineage()).await;
    let details = cx.order::<Details>(shard, Order::Details).await;
    let has_other_secret = details.is_ok_and(|details| details.lineage != lineage);
    Ok(has_other_secret.then_some(CommonHashes { own, theirs: report.common_hash }))
}
