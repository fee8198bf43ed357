//! `cached demo`: shows the main promise from start to end.
//!
//! Clients write while the leader is killed, and then each acknowledged write is read back. The demo
//! fails if one is missing, so it is also a test.

mod clients;
mod nodes;

use std::io::Write;
use std::time::Duration;

use clap::{Parser, value_parser};

use crate::os;
use clients::{WRITERS, Writers, Written};
use nodes::Nodes;

/// At least this many writes are acknowledged before the leader is killed, and as many afterwards.
const WRITES: usize = 500;

/// The most nodes whose addresses are shown, so that the story fits on one screen.
const SHOWN_NODES: usize = 5;

/// The exit code of a process whose terminal was closed.
const HUNG_UP: i32 = 129;

/// The exit code of a process that Ctrl-C has interrupted.
const INTERRUPTED: i32 = 130;

/// Start a cluster, kill its leader, and lose nothing.
///
/// The nodes run on this machine, on free ports and with their data in a temporary directory. They
/// ignore all variables CACHED_…, and nothing remains afterwards.
#[derive(Debug, Parser)]
pub struct Demo {
    /// The number of nodes.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u16).range(1..=999))]
    nodes: u16,

    /// The address on which all nodes listen.
    #[arg(long, default_value = "127.0.0.1")]
    host: String,

    /// The longest time that a step may take, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    patience_s: u32,
}

impl Demo {
    /// Runs the demo, which prints its own story. Returns what has gone wrong, if anything has.
    pub fn run(self) -> Result<String, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start the demo: {error}"))?;
        let patience = Duration::from_secs(self.patience_s.into());
        let mut nodes = Nodes::prepare(self.nodes.into(), &self.host, patience)?;

        let outcome = runtime.block_on(async {
            tokio::select! {
                // The handlers of signals have to exist before the first node does.
                biased;
                Ok(()) = os::stop_signal() => Err(INTERRUPTED),
                Ok(()) = os::hangup_signal() => Err(HUNG_UP),
                outcome = tell_story(&mut nodes) => Ok(outcome),
            }
        });
        match outcome {
            Ok(Ok(())) => Ok(String::new()),
            Ok(Err(why)) => Err(format!("the demo failed: {why}\n{}", nodes.ends_of_logs())),
            Err(exit_code) => {
                drop(nodes);
                std::process::exit(exit_code)
            }
        }
    }
}

/// Prints a line. If the reader of a pipe has left, the demo still finishes normally and cleans up.
fn say(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

async fn tell_story(nodes: &mut Nodes) -> Result<(), String> {
    start_cluster(nodes).await?;

    say(format!("\n== {WRITERS} clients write while the leader is killed"));
    let writers = Writers::start(nodes);
    let killed = nodes.wait_for_writes(|| writers.acknowledged() >= WRITES).await?;
    nodes.kill(killed);
    let before_kill = writers.acknowledged();
    let name = Nodes::name(killed);
    say(format!("The leader {name} is killed without warning, after {before_kill} writes."));

    let has_majority = nodes.count() >= 3;
    if !has_majority {
        say(format!("No majority is left, so the clients wait while {name} starts again."));
        nodes.start(killed)?;
    }
    let leader = nodes.wait_for_writes(|| writers.acknowledged() >= before_kill + WRITES).await?;
    let written = writers.stop();
    let pause_ms = written.longest_pause_after(before_kill).as_millis();
    say(format!("{} leads now. Writes paused for {pause_ms} ms.", Nodes::name(leader)));

    say("\n== Every acknowledged write has to be there");
    say(format!("{} writes were acknowledged.", written.count()));
    read_back(nodes, leader, &written).await?;

    if has_majority {
        say(format!("\n== {name} starts again, and catches up"));
        nodes.start(killed)?;
        nodes.wait_until_complete().await?;
        read_back(nodes, killed, &written).await?;
    }

    nodes.stop_all().await?;
    say("\nNo acknowledged write was lost. Done.");
    Ok(())
}

/// Starts all nodes, and waits until they are voters.
async fn start_cluster(nodes: &mut Nodes) -> Result<(), String> {
    let count = nodes.count();
    say(format!("== A cluster of {count} starts in {}", nodes.dir().display()));
    for number in 0..count {
        nodes.start(number)?;
        if number < SHOWN_NODES {
            say(format!("{} serves on {}", Nodes::name(number), nodes.address(number)));
        }
    }
    if count > SHOWN_NODES {
        say("The other nodes have the next ports.");
    }

    nodes.wait_until_complete().await?;
    Ok(())
}

/// Reads all acknowledged writes from a node, and fails if one is missing.
async fn read_back(nodes: &Nodes, number: usize, written: &Written) -> Result<(), String> {
    let name = Nodes::name(number);
    let values = written.read(nodes.address(number), nodes.patience()).await;
    let values = values.map_err(|error| format!("cannot read from {name}: {error}"))?;

    written.check(&values).map_err(|loss| format!("{name} {loss}"))?;
    say(format!("{} were read back from {name}.", values.len()));
    Ok(())
}
