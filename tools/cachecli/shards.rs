//! `shards`: shows, adds, removes and relinks shards, and pauses their moves.
//!
//! The tool only introduces clusters to each other and edits the map. The first shard's leader moves
//! the slots. So each command can be killed at any moment, and run again. Before a command changes
//! anything, it checks its whole plan with the shards that it touches.
//!
//! | file | content |
//! |---|---|
//! | `orders` | the requests about shards |
//! | `contact` | a shard as the tool sees it |
//! | `show` | the table of shards |
//! | `touched` | asking the shards that a new map affects |
//! | `fit` | whether the keys fit into the shards of a new map |
//! | `inherit` | the settings, users and functions that an empty cluster gets |
//! | `reachability` | waiting until a new shard and the others reach each other |
//! | `resize` | `add`, `remove`, `pause` and `resume` |
//! | `relink` | `relink` |

mod contact;
mod fit;
mod inherit;
mod orders;
mod reachability;
mod relink;
mod resize;
mod show;
mod touched;

pub use contact::{is_silence, reworded};
pub use orders::{are_moves_paused, client_of, hold, map_at, overview_at, release};

use crate::addresses::{List, address, list};
use crate::commands::{Failure, Outcome, Session};

#[derive(Debug, Clone, clap::Subcommand)]
pub enum Plan {
    /// Add clusters that were started with --shard, and watch the slots spread
    Add {
        /// The client address of a node of each new shard
        #[arg(required = true, value_parser = |text: &str| list(text, address))]
        addresses: Vec<List<String>>,
        /// Don't ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Proceed even if a shard has no room for its keys, so that it evicts some or stops the
        /// moves
        #[arg(long)]
        force: bool,
    },
    /// Move all slots off a shard, and drop it
    Remove {
        /// The name of the shard
        name: String,
        /// Proceed even if the other shards have no room for its keys. This moves slots of more
        /// than 64 MiB too, and drops a dead shard that has no slots
        #[arg(long)]
        force: bool,
    },
    /// Let no further move of slots begin
    Pause,
    /// Let the slots move again
    Resume,
    /// Introduce all shards to each other again, as after a restore
    Relink(relink::Relink),
}

fn refused(reason: impl Into<String>) -> Failure {
    Failure::Condition(reason.into())
}

/// Executes `shards`.
pub async fn run(session: &mut Session, plan: Option<Plan>) -> Outcome {
    match plan {
        None => show::run(session).await,
        Some(Plan::Add { addresses, yes, force }) => {
            resize::add(session, &addresses.concat(), yes, force).await
        }
        Some(Plan::Remove { name, force }) => resize::remove(&session.options, &name, force).await,
        Some(Plan::Pause) => resize::pause(&session.options).await,
        Some(Plan::Resume) => resize::resume(&session.options).await,
        Some(Plan::Relink(plan)) => relink::run(session, &plan).await,
    }
}
