//! `cached reset-password`: restores access to a cluster whose password is lost.
//!
//! The command leaves a note in the directory of a stopped member. At its next start, the member
//! proposes the change in the note as an ordinary entry, and deletes the note once that is applied.
//! If the state were changed on one disk alone, its hash would differ from that of the other nodes.
//!
//! ```text
//! note | CRC-32 of the change u32 | change |
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;

use super::past;
use crate::os::{self, User};
use crate::raft::ClusterId;
use crate::replica::storage::backup::SEED;
use crate::replica::storage::history::Moment;
use crate::request::shards::ShardState;
use crate::request::{ErrorKind, Password, Reply, Request, SecurityChange};
use crate::server::config::credentials::{CredentialFlags, Credentials};
use crate::server::disk::small_file;
use crate::server::queues::own_requests::OwnRequests;
use crate::util::encoding::{Reader, Wire};
use crate::wal::{Identity, StdDisk};

/// The name of the command, and of its note.
pub const NAME: &str = "reset-password";

const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Give a user all permissions and a new password.
///
/// Stop one member, run this on its data directory, and start it again. The new password comes
/// from --password-file or CACHED_PASSWORD. Without them, it is asked for.
#[derive(Debug, Parser)]
pub struct ResetPassword {
    /// The data directory of the stopped member.
    #[arg(long, env = "CACHED_DATA_DIR", value_name = "DIR", default_value = "data")]
    data_dir: PathBuf,

    /// Change a further shard, as one needs that was restored with a lost password.
    ///
    /// It gets the users of the first shard again as soon as the two are linked.
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    credentials: CredentialFlags,
}

impl ResetPassword {
    /// Leaves the note. Returns what the operator has to do next, or what is wrong.
    pub fn run(self) -> Result<String, String> {
        let dir = self.data_dir.display();
        let (_lock, _, owner) = lock_member(&self.data_dir)?;
        if !self.force {
            refuse_further_shard(&self.data_dir)?;
        }

        let credentials = match Credentials::load(&self.credentials)? {
            Some(credentials) => credentials,
            None => {
                let typed = rpassword::prompt_password("New password: ")
                    .map_err(|_| "give the new password in CACHED_PASSWORD or --password-file")?;
                Credentials::new(self.credentials.user, Password(typed.into()))?
            }
        };

        let change = credentials.to_change().encoded();
        let note = [&crc32fast::hash(&change).to_le_bytes(), &change[..]].concat();
        small_file::write(&self.data_dir, NAME, &note, Some(owner))
            .map_err(|error| format!("cannot write to {dir}: {error}"))?;

        let user = credentials.user;
        Ok(format!(
            "Start this member. The user {user:?} then gets all permissions and this password."
        ))
    }
}

/// Fails if a member's shard gets its users from the first shard, which would undo the change.
fn refuse_further_shard(path: &Path) -> Result<(), String> {
    let shard_state = read_shard_state(path).unwrap_or_else(|reason| {
        eprintln!("cached: warning: cannot check that this is the first shard: {reason}");
        None
    });
    let Some(own) = shard_state.filter(|own| !own.is_first() && !own.is_free()) else {
        return Ok(());
    };

    let nodes = own.map.get(own.first).into_iter().flat_map(|first| &first.nodes);
    let addresses = Vec::from_iter(nodes.map(|node| node.client_address.as_str())).join(", ");
    Err(format!(
        "this member belongs to shard {}, which gets its users from the first shard: run the command \
         on a member of that one ({addresses}). If this shard was restored, and `cachecli shards \
         relink` can't log in to it, add --force",
        own.listed_name()
    ))
}

/// Applies the whole log of a member, and returns what its cluster has stored as a shard.
fn read_shard_state(path: &Path) -> Result<Option<Arc<ShardState>>, String> {
    let (_, history) = past::open(path)?;
    let Some(last) = history.reaches().last().map(|reach| reach.last) else { return Ok(None) };

    let takes_uncommitted = true;
    let has_memory = |bytes| os::free_memory_bytes().is_none_or(|free| free >= bytes);
    let replay = history.rewind(Moment::Index(last.next().0), takes_uncommitted, has_memory);
    Ok(replay.map_err(|error| error.to_string())?.fsm.shard_state().cloned())
}

/// Locks the directory of a stopped member. The user is the owner of its files.
pub(super) fn lock_member(path: &Path) -> Result<(StdDisk, ClusterId, User), String> {
    let dir = path.display();
    if path.join(SEED).exists() && !path.join(Identity::NAME).exists() {
        return Err(format!(
            "{dir} was only restored: start its node once, stop it, and repeat this"
        ));
    }

    let owner = os::owner_of(&path.join(Identity::NAME))
        .map_err(|error| format!("cannot find a member in {dir} ({error}): check --data-dir"))?;
    let disk = StdDisk::open(path)
        .map_err(|error| format!("cannot lock {dir} ({error}): stop its node first"))?;

    let identity = Identity::load(&disk).map_err(|error| error.to_string())?;
    match identity.and_then(|identity| identity.cluster) {
        Some(cluster) => Ok((disk, cluster, owner)),
        None => Err(format!("the node of {dir} isn't a member of a cluster")),
    }
}

fn read_note(path: &Path) -> io::Result<SecurityChange> {
    let note = fs::read(path)?;
    let (crc, change) = note.split_first_chunk::<4>().ok_or(io::ErrorKind::InvalidData)?;
    if *crc != crc32fast::hash(change).to_le_bytes() {
        return Err(io::ErrorKind::InvalidData.into());
    }
    SecurityChange::decode(&mut Reader::new(change.to_vec().into())).map_err(io::Error::other)
}

/// Proposes the note in a data directory, if there is one, until it is applied.
pub async fn propose_note(dir: PathBuf, requests: Rc<OwnRequests>) {
    let path = dir.join(NAME);
    let change = match read_note(&path) {
        Ok(change) => change,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => {
            log::error!("cannot read {path:?} ({error}): repeat `cached {NAME}`");
            return;
        }
    };

    log::warn!("proposing the change that `cached {NAME}` has left in {path:?}");
    loop {
        match requests.call(Request::Secure(change.clone())).await {
            Reply::Error(ErrorKind::Invalid, why) => {
                log::error!("{NAME} has failed: {why}");
                break;
            }
            Reply::Error(..) => tokio::time::sleep(RETRY_AFTER).await,
            _ => break,
        }
    }

    tokio::task::spawn_blocking(move || {
        if let Err(error) = os::remove_file(&path).and_then(|()| os::sync_directory(&dir)) {
            log::error!("delete {path:?}, or the next start resets the password again: {error}");
        }
    });
}
