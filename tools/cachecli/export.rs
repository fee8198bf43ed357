//! `export`: writes the data of one moment as an RDB file. It converts a backup while that arrives.

use std::path::PathBuf;

use raftcache::fsm::snapshot::ExportError;
use raftcache::request::Key;
use raftcache::request::call::export::{Counts, Dialect};
use serde_json::json;

use crate::args::Options;
use crate::backup::{self, Product};
use crate::commands::{Failure, Outcome};
use crate::output::{Shown, size};

#[derive(Debug, Clone, clap::Args)]
pub struct Export {
    /// The file, or - for standard output
    file: PathBuf,
    /// Write a file that only this server loads. Hash fields with a TTL need this, and so do the
    /// active times of consumers
    #[arg(long = "for", value_name = "SERVER")]
    server: Option<Server>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Server {
    /// Redis 7.4 or later
    Redis,
    /// Valkey 9.0 or later
    Valkey,
}

/// Executes `export`.
pub fn run(options: &Options, Export { file, server }: &Export) -> Outcome {
    let dialect = match server {
        None => Dialect::Common,
        Some(Server::Redis) => Dialect::Redis,
        Some(Server::Valkey) => Dialect::Valkey,
    };

    // A URL often ends in /0 out of habit.
    if let Some(db) = options.chosen_db {
        eprintln!("cachecli: only database {db} is exported, because --db or the address names it");
    }
    backup::on_own_thread(|| backup::save(options, file, Product::Rdb(dialect)))
}

/// Describes a complete export of this many shards. A single one was at this log index.
pub fn describe(counts: Counts, index: u64, shards: usize) -> Shown {
    let Counts { keys, expired, libraries, bytes } = counts;
    let index = (shards == 1).then_some(index);
    let source = match index {
        Some(index) => format!("at index {index}"),
        None => format!("from {shards} shards"),
    };

    let text = format!(
        "the export is complete: {keys} keys and {libraries} function libraries in {}, {source}; \
         {expired} expired keys were left out",
        size(bytes)
    );
    let json = json!({
        "keys": keys, "libraries": libraries, "expired": expired, "bytes": bytes, "index": index,
    });
    Shown::text(text, json)
}

impl From<ExportError> for Failure {
    fn from(error: ExportError) -> Self {
        match error {
            ExportError::Damaged(error) => Self::Damaged(error.to_string()),
            ExportError::TimedField(Key { db, name }) => Self::Condition(format!(
                "the hash \"{}\" in database {db} has a field with a TTL, which Redis and Valkey \
                 store differently: add --for redis or --for valkey",
                name.escape_ascii()
            )),
        }
    }
}
