//! The arguments of a script's commands, and the settings that they can change.

use std::time::Duration;

use goldenscript::{Argument, Command};
use raftcache::raft::{Config, NodeId, ReadMode};

use super::harness::n;
use super::script::Outcome;

/// The arguments of one command.
pub struct Args {
    pub positional: Vec<String>,
    pub named: Vec<(String, String)>,
}

impl Args {
    pub fn of(command: &Command) -> Self {
        let (mut positional, mut named) = (Vec::new(), Vec::new());
        for argument in &command.args {
            match argument {
                Argument::Positional(value) => positional.push(value.clone()),
                Argument::KeyValue(key, value) => named.push((key.clone(), value.clone())),
                other => positional.push(other.to_string()),
            }
        }
        Self { positional, named }
    }

    pub fn key(&self, name: &str) -> Option<&str> {
        self.named.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub fn number(&self, name: &str) -> Outcome<Option<u64>> {
        Ok(self.key(name).map(str::parse).transpose()?)
    }

    pub fn number_at(&self, position: usize) -> Outcome<u64> {
        Ok(self.positional.get(position).ok_or("the command needs another number")?.parse()?)
    }

    pub fn node(&self, position: usize) -> Outcome<NodeId> {
        Ok(n(u128::from(self.number_at(position)?)))
    }

    /// The nodes that are named by the arguments from `position` on, or `all` if there are none.
    pub fn nodes(&self, position: usize, all: Vec<NodeId>) -> Outcome<Vec<NodeId>> {
        if self.positional.len() <= position {
            return Ok(all);
        }
        (position..self.positional.len()).map(|position| self.node(position)).collect()
    }
}

/// The settings of a node. A script can make the limits so small that it soon reaches them.
pub fn settings(id: NodeId, args: &Args) -> Outcome<Config> {
    let mut config = Config::new(id, 0);
    // The scripts count in these times, whatever the defaults are.
    config.heartbeat_interval = Duration::from_millis(50);
    config.promise = Duration::from_millis(300);
    let limit = |name: &str, default: usize| -> Outcome<usize> {
        Ok(args.number(name)?.map(usize::try_from).transpose()?.unwrap_or(default))
    };
    config.log_tail_bytes = limit("tail", config.log_tail_bytes)?;
    config.append_bytes = limit("append", config.append_bytes)?;
    config.inflight_bytes = limit("window", config.inflight_bytes)?;
    config.disk_lag_bytes = limit("lag", config.disk_lag_bytes)?;
    config.backlog_bytes = config.disk_lag_bytes;
    if let Some(length) = args.number("promise")? {
        config.promise = Duration::from_millis(length);
        config.longest_promise = config.longest_promise.max(config.promise);
    }
    if args.key("reads") == Some("lease") {
        config.read_mode = ReadMode::Lease;
    }
    Ok(config)
}
