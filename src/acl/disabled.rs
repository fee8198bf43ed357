//! The commands that one node refuses for all its clients. This list isn't replicated.

use std::sync::Arc;

use super::auth_context::Calls;
use super::user::{Denial, User};
use crate::request::security::{Rule, Target};
use crate::request::{Declaration, Request};

/// The commands that `rename-command` has disabled, with all their subcommands.
///
/// A node checks them for its own clients and for the scripts that it runs. It never does when it applies
/// an entry, or its state would differ from that of the other members.
#[derive(Debug, Clone, Default)]
pub struct DisabledCommands {
    /// A user who may do all else. `None` if no command is disabled.
    rest: Option<Arc<User>>,
    names: Arc<[String]>,
}

impl DisabledCommands {
    /// Disables the commands with these names, which are in lower case.
    pub fn new(mut names: Vec<String>) -> Self {
        if names.is_empty() {
            return Self::default();
        }

        names.sort_unstable();
        names.dedup();

        let mut rest = User::default();
        let forbidden =
            names.iter().cloned().map(|name| Rule::Commands(false, Target::Command(name)));
        for rule in Rule::FULL_ACCESS.into_iter().chain(forbidden) {
            // Only a name that no command has can be invalid.
            let _ = rest.apply(&rule);
        }
        Self { rest: Some(Arc::new(rest)), names: names.into() }
    }

    /// Their names, in alphabetical order.
    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    /// Whether a command is disabled.
    #[inline]
    pub fn has(&self, command: &Declaration) -> bool {
        self.rest.as_ref().is_some_and(|rest| !rest.may_run(command))
    }

    /// Returns the name of a disabled command that has the effect of a request of another protocol.
    #[inline]
    pub fn find_in(&self, calls: &Calls, request: &Request) -> Option<&'static str> {
        match self.rest.as_ref()?.check_request(calls, request) {
            Err(Denial::Command(_, name)) => Some(name),
            _ => None,
        }
    }
}
