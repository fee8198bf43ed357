//! The commands of Redis: their single table, and how a client's arguments become a plan.
//!
//! ```text
//! args --table--> spec --permissions--> planner --+--> Plan::Reply    the reply is known already
//!                                                +--> Plan::Execute  state machine commands,
//!                                                |                   and the shape of the reply
//!                                                +--> Plan::Request  any other request, and how to
//!                                                                    continue with its reply
//! ```
//!
//! A [`CommandSession`] takes a client through these steps, whichever protocol it speaks. Scripts take the
//! same steps in `lua/calls.rs`. The specs of the calls are in `types`; the table has them too, and
//! plans each as one command with its arguments.
//!
//! Each part imports only those before it in this table.
//!
//! | part | contents |
//! |---|---|
//! | `context` | the limits, and what a session can ask of its node |
//! | `reply` | the answers of the state machine as replies, in three dialects |
//! | `pending_commands` | the commands that have no reply yet, as `SLOWLOG` shows them |
//! | `unknown`, `syntax` | the error for a command that we lack; the line of syntax in a spec |
//! | `state`, `plan` | the state of a connection; a spec, one invocation, and its plan |
//! | `peek` | reading only a part of a value, or its type and length |
//! | `strings`, `keys`, `transaction` | the commands on strings and on whole keys; `MULTI` |
//! | `permissions` | the one function that checks a user's permissions for a command |
//! | `connection`, `node` | the commands about connections, and about the node |
//! | `describe`, `table` | `COMMAND`; the table, which finds commands by their names |
//! | `answer_limits` | the limits of `LCS` and `KEYS`, which the leader checks for a transaction |
//! | `effect` | what a command may do, for clients that want to send it again |
//! | `before_exec`, `exec`, `continuation` | the questions that precede a transaction; the reply to `EXEC`; what follows the reply to a request |
//! | `session` | all of this for one client |
//! | `native` | the requests of the other protocols under the names of commands, for statistics |

#[cfg(feature = "server")]
pub mod answer_limits;
mod before_exec;
mod connection;
pub mod context;
mod continuation;
mod describe;
pub mod effect;
mod exec;
mod keys;
#[cfg(feature = "server")]
pub mod native;
mod node;
mod peek;
mod pending_commands;
pub mod permissions;
pub mod plan;
pub mod reply;
mod session;
pub mod state;
mod strings;
mod syntax;
pub mod table;
#[cfg(test)]
mod tests;
mod transaction;
mod unknown;
mod watched;

#[cfg(feature = "server")]
pub(crate) use connection::clients::client_line;
#[cfg(feature = "server")]
pub(crate) use node::config::{Changeable, LOG_LEVELS, MAX_SLOWLOG_LENGTH, change};
pub use session::{CommandSession, Input, SessionAction};
pub use unknown::advice_for_command;

use crate::request::Declaration;
use crate::types::CommandFacts;

/// Whether this is the name of a command, in lower case, here or in Redis.
#[cfg(feature = "server")]
pub(crate) fn is_name_in_redis(name: &str) -> bool {
    table::resolve(name.as_bytes(), None).is_ok()
        || (!name.contains('|') && unknown::is_missing(name))
}

/// Returns the other facts of a declared command. Permissions such as `backup`, which aren't Redis
/// commands, have none.
pub fn facts_of(command: &Declaration) -> Option<&'static CommandFacts> {
    table::find(command.name.as_bytes()).map(|spec| &spec.facts)
}

/// Whether an argument is the name of a Redis command, even of one that raftcache doesn't have.
pub fn is_command(arg: &[u8]) -> bool {
    let name = str::from_utf8(arg).unwrap_or_default().to_ascii_lowercase();
    table::find(arg).is_some() || unknown::is_only_in_redis(&name)
}
