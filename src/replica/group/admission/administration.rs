//! The way of all requests that aren't batches: those about members, users, settings, shards, sessions
//! and backups. Each becomes an entry or a task, or is answered at once.

use super::offer::RouterQueries;
use super::prepare::Admission;
use super::route::Position;
use crate::acl::Calls;
use crate::fsm::Action;
use crate::replica::group::auth::{administrators, key_rotation};
use crate::replica::group::group::Group;
use crate::replica::group::members::own_machine;
use crate::replica::group::requests::pending::{
    NotTaken, PendingRequest, StageResult, Taken, Wait,
};
use crate::replica::group::time::log_clock::Now;
use crate::request::shards::Order;
use crate::request::{ErrorKind, Request, SecurityChange};

impl Group {
    /// Takes such a request through its stages; see [`Self::offer`].
    pub(super) fn offer_administration(
        &mut self,
        now: Now,
        pending: &mut PendingRequest,
        position: &Position,
        caller: &mut impl RouterQueries,
    ) -> StageResult<Taken> {
        // Every node answers these itself, whatever its role is.
        match &pending.request {
            Request::Usage(_) if self.core.fsm.is_applying() => return Err(Wait::LongEntry.into()),
            Request::Usage(key) => {
                self.check_permission(pending)?;
                return Err(self.usage(now, key).into());
            }
            &Request::Backup(step) => {
                self.check_permission(pending)?;
                self.snapshots.backups.submit(&mut self.core, now, step, pending.clone());
                return Ok(Taken::Task);
            }
            _ => {}
        }

        if self.find_leader(position)? != self.core.raft.id() {
            return Err(NotTaken::Forward);
        }
        // Only a user who may make a change learns which members are in its way.
        self.check_permission(pending)?;
        self.check_change_of_security(pending)?;
        own_machine::check_new_shards(&self.core, &pending.request)?;

        let Some(action) = self.action_of(pending)? else {
            self.tasks.start(&self.core.raft, now.time, pending.clone());
            return Ok(Taken::Task);
        };
        let Admission::Estimated(cost) = self.admit_write(now, pending, position)? else {
            unreachable!("only a batch runs before its entry")
        };
        let write = self.check_write(now, pending, caller.origin(pending.ticket), cost)?;
        let is_own_rotation = pending.auth.calls == Calls::Exempt
            && matches!(pending.request, Request::Secure(SecurityChange::NewNodeKey));
        let stamp_ms = match is_own_rotation {
            true => self.core.own_change_stamp_ms(now),
            false => self.core.log_time_ms(now),
        };
        self.append_write(now, write, action, stamp_ms).map(Taken::Appended)
    }

    fn check_change_of_security(&self, pending: &PendingRequest) -> StageResult {
        let Request::Secure(change) = &pending.request else { return Ok(()) };
        if pending.auth.calls != Calls::Exempt {
            administrators::check_one_remains(&self.core, change)?;
        }
        match change {
            SecurityChange::RequireTls(true) => key_rotation::check_certificates(&self.core),
            SecurityChange::RequireTls(false) | SecurityChange::NewNodeKey => Ok(()),
            _ => key_rotation::check_key_is_secret(&self.core),
        }
    }

    /// The action of the request's entry; `None` if it needs a task.
    fn action_of(&self, pending: &PendingRequest) -> StageResult<Option<Action>> {
        let user = pending.auth.login.user;
        let action = match &pending.request {
            Request::OpenSession => Action::OpenSession(user),
            Request::Secure(change) => {
                let is_of_client = pending.auth.calls != Calls::Exempt;
                let author = self.core.users().get(user).filter(|_| is_of_client);
                Action::Secure { change: change.clone(), by: author.map(|user| user.name.clone()) }
            }
            Request::Configure(change) => Action::Configure(*change),
            Request::Shards(order) => match &**order {
                Order::Change(change) => Action::Shard(Box::new(change.clone())),
                _ => {
                    return Err(NotTaken::error(
                        ErrorKind::Invalid,
                        "every node answers that itself",
                    ));
                }
            },
            _ => return Ok(None),
        };
        Ok(Some(action))
    }
}
