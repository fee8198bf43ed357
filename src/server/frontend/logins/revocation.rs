//! Finds the connections that are no longer allowed to get pushes after a change of the users.
//!
//! A request is authorised when it is made. But a subscriber, a monitor and a tracker keep
//! receiving data without a further request, so their permissions are checked again after each
//! change. The target of a REDIRECT gets the invalidations of its tracker, and so depends on the
//! permissions of that tracker too.

use crate::acl::{User, Users};
use crate::protocol::Codec;
use crate::protocol::resp::find_declaration;
use crate::server::frontend::client::Client;
use crate::server::frontend::common::Common;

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
    pub fn close_targets(self, common: &mut Common) {
        let mut closed = Vec::new();
        for tracker in common.clients.values() {
            if let Some(id @ 1..) = tracker.description.redirect
                && let Some(target) = common.clients.get(&id)
                && (self.revokes_tracking(tracker) || self.user_of(target).is_none())
            {
                closed.push(id);
            }
        }

        for id in closed {
            common.kill(id);
        }
    }
}

fn may_run(user: &User, command: &str) -> bool {
    user.may_run(find_declaration(command.as_bytes()).expect("the command is declared"))
}
