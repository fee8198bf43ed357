//! Finds the connections that are no longer allowed to get pushes after a change of the users.
//!
//! A request is authorised when it is made. But a subscriber, a monitor and a tracker keep
//! receiving data without a further request, so their permissions are checked again after each
//! change. The target of a REDIRECT gets the invalidations of its tracker, and so depends on the
//! permissions of that tracker too.

use std::collections::BTreeMap;

use crate::acl::{User, Users};
use crate::protocol::Codec;
use crate::protocol::resp::find_declaration;
use crate::server::frontend::client::Client;
use crate::server::frontend::context::ConnectionContext;

/// The users before and after a change.
#[derive(Clone, Copy)]
pub struct UsersUpdate<'a> {
    pub old: &'a Users,
    pub new: &'a Users,
}

impl<'a> UsersUpdate<'a> {
    /// The user of a client after the change; `None` if it has no valid login then.
    fn user_of(self, client: &Client) -> Option<&'a User> {
        self.new.user_of(client.gate.login.after_change(self.old, self.new)).ok()
    }

    /// Whether a client gets pushes that it is no longer permitted to receive after the change.
    pub fn revokes(self, client: &Client, codec: &dyn Codec) -> bool {
        let user = self.user_of(client);
        let may_monitor = || user.is_some_and(|user| may_run(user, "monitor"));
        // The sentinel port has only the events of Sentinel, which a guest gets whatever the users are.
        let may_listen = client.is_sentinel_guest() || codec.may_listen(user);
        !may_listen || (client.is_monitor && !may_monitor()) || self.revokes_tracking(client)
    }

    /// Whether a client tracks keys, and has lost the permission to do so. Only the router knows
    /// its keys, so the loss of any readable key counts.
    fn revokes_tracking(self, client: &Client) -> bool {
        if client.description.redirect.is_none() {
            return false;
        }
        let Some(user) = self.user_of(client) else { return true };
        let before = self.old.get(user.id);
        !may_run(user, "client|tracking")
            || before.is_some_and(|before| !user.may_read_all_keys_of(before))
    }

    /// Closes the targets of REDIRECT whose tracker has lost its permission, or whose own login has
    /// ended.
    ///
    /// A target may belong to another front end than its tracker. Each front end does this for the
    /// whole node, before it adopts the new users. So the first front end that learns of the change
    /// closes the target, before a later invalidation can reach it.
    pub fn close_targets(self, cx: &mut ConnectionContext) {
        let own_changes = cx.common.logins.changes;

        // Each target has a flag that says whether one of its trackers has lost its permission.
        let mut targets = BTreeMap::<u64, bool>::new();
        cx.visit_all(|common| {
            // A front end that is ahead has done the same for this change.
            if common.logins.changes > own_changes {
                return;
            }
            for client in common.clients.values() {
                if let Some(target @ 1..) = client.description.redirect {
                    *targets.entry(target).or_default() |= self.revokes_tracking(client);
                }
            }
        });
        if targets.is_empty() {
            return;
        }

        cx.visit_all(|common| {
            for (&id, &is_revoked) in &targets {
                let Some(target) = common.clients.get(&id) else { continue };
                let is_ahead = common.logins.changes > own_changes;
                if is_revoked || (!is_ahead && self.user_of(target).is_none()) {
                    common.kill(id);
                }
            }
        });
    }
}

fn may_run(user: &User, command: &str) -> bool {
    user.may_run(find_declaration(command.as_bytes()).expect("the command is declared"))
}
