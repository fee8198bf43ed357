//! The errors that make a node exit.

use std::io;
use std::path::PathBuf;

use crate::wal::WalError;

/// Why a node didn't start, or had to stop. The operator reads it as the last line of the log.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// An address can't be listened on.
    #[error("cannot listen on {address} ({flag}): {reason}")]
    Listen {
        /// The flag that gave the address.
        flag: &'static str,
        /// The address.
        address: String,
        /// The error of the system, and what the operator can do.
        reason: String,
    },
    /// The data directory can't be opened.
    #[error("cannot use the data directory {0}: {1}")]
    DataDir(PathBuf, io::Error),
    /// The data directory belongs to a node with another name.
    #[error("{dir} belongs to node {theirs:?}, not to {ours:?}: is this the right directory?")]
    OtherName {
        /// The data directory.
        dir: PathBuf,
        /// The name of the node that it belongs to.
        theirs: String,
        /// The name that this process was given.
        ours: String,
    },
    /// The data directory is empty, and the node may not create a cluster.
    #[error(
        "{0} is empty, and --bootstrap=never forbids creating a new cluster: name a member of an \
         existing one with --join"
    )]
    Empty(PathBuf),
    /// The data directory is empty, and the node has a peer address for other machines, but no `--join`.
    #[error(
        "{0} is empty, and this node has a peer address for other machines, so a new cluster could \
         be a second one beside theirs: give it --join with the client addresses of all nodes; for \
         a single node, use --peer-listen 127.0.0.1:4001, without --peer-advertise"
    )]
    ExpectsOtherMachines(PathBuf),
    /// The data directory contains files, but none that says which node they belong to.
    #[error(
        "{0} contains {1:?}, but no identity file of a node: name an empty directory; if a node \
         used this one, add --rebuild and --join to copy its data from the other members"
    )]
    Occupied(PathBuf, String),
    /// The data directory contains the log of HashiCorp's Raft library.
    #[error(
        "{0} contains raft.db, so it belongs to hraftd or a program like it, such as CacheD or \
         raft-cache: raftcache can't read that data, so name an empty directory"
    )]
    OfAnotherProgram(PathBuf),
    /// A new node would ignore data that its operator expects it to have. The text has the steps.
    #[error("{0}")]
    DataOfRedis(String),
    /// The node has never been a member of a cluster, and there is no `--join`.
    #[error(
        "the node of {0} was started to join a cluster and hasn't joined yet: start it with \
         --join, or create a new cluster with an empty directory and a loopback peer address"
    )]
    Unjoined(PathBuf),
    /// The file that `cached restore` or `cached recover` has left can't be used.
    #[error("cannot bootstrap a cluster from {0}: {1}")]
    Seed(PathBuf, String),
    /// The write-ahead log can't be used.
    #[error("{0}{advice}", advice = advice(.0))]
    Journal(#[from] WalError),
    /// Another error of the system.
    #[error(transparent)]
    System(#[from] io::Error),
}

/// Adds what else helps if the disk is full. The journal can't say this itself, because it doesn't
/// know the flags.
fn advice(error: &WalError) -> &'static str {
    match error {
        WalError::Full { .. } => {
            " (the log needs two segments: 6 MiB at first, later up to --segment-bytes each)"
        }
        _ => "",
    }
}
