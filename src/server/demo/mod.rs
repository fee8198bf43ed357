//! `cached demo`: shows the main promise from start to end.
//!
//! A cluster takes writes, loses its leader without warning, still has every acknowledged write, and
//! is complete again. Each step checks what it shows, so the demo is also a test.

mod nodes;

use std::io::Write;
use std::time::Duration;

use clap::{Parser, value_parser};

use super::system::os;
use crate::client::Client;
use crate::request::Key;
use nodes::Nodes;

/// The number of values that are written before the leader is killed.
const VALUES: usize = 10;

/// The key that is written while the killed node is away.
const MEANWHILE: &str = "written_meanwhile";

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
                Ok(()) = os::stop_signal() => None,
                outcome = tell_story(&mut nodes) => Some(outcome),
            }
        });
        match outcome {
            Some(Ok(())) => Ok(String::new()),
            Some(Err(why)) => Err(format!("the demo failed: {why}\n{}", nodes.ends_of_logs())),
            None => {
                drop(nodes);
                std::process::exit(INTERRUPTED)
            }
        }
    }
}

/// Prints a line. If the reader of a pipe has left, the demo still finishes normally and cleans up.
fn say(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

fn heading(text: impl std::fmt::Display) {
    say(format_args!("\n== {text}"));
}

async fn tell_story(nodes: &mut Nodes) -> Result<(), String> {
    let (count, dir) = (nodes.count(), nodes.dir().display().to_string());
    match count {
        1 => heading(format!("A node, with its data in {dir}")),
        _ => heading(format!("A cluster of {count} nodes, with their data in {dir}")),
    }
    for number in 0..count {
        nodes.start(number)?;
        say(format!("{} serves on {}", Nodes::name(number), nodes.address(number)));
    }
    let leader = nodes.wait_until_complete().await?;
    let name = Nodes::name(leader);
    say(format!("{name} leads."));

    heading(
        "Ten values are written through the leader. Each is on the disks of a majority before it \
         is acknowledged",
    );
    let mut written = Vec::from_iter((0..VALUES).map(|n| (format!("K_{n}"), format!("V_{n}"))));
    write(nodes, leader, &written).await?;

    match count {
        1 => heading("The values are read back"),
        _ => heading("They are read from a follower: every node returns the latest values"),
    }
    let follower = (leader + 1) % count;
    read(nodes, follower, &written).await?;

    heading(format!("The leader {name} is killed without warning"));
    nodes.kill(leader);

    // The survivors are a majority only in a cluster of three or more.
    if count >= 3 {
        let successor = nodes.wait_for_leader().await?;
        say(format!("{} leads now.", Nodes::name(successor)));

        heading("No acknowledged write is lost, and new writes succeed");
        read(nodes, follower, &written).await?;
        written.push((MEANWHILE.to_owned(), format!("{name} was away")));
        write(nodes, successor, &written[VALUES..]).await?;
    }

    heading(format!("{name} starts again with its old data"));
    nodes.start(leader)?;
    nodes.wait_until_complete().await?;
    read(nodes, leader, &written).await?;

    heading("The cluster is complete again");
    for (number, status) in nodes.statuses().await {
        let (name, address, role) = (&status.name, nodes.address(number), status.role.name());
        let (term, keys) = (status.term, status.keys);
        say(format!("{name}  {address}  {role:<8}  term {term}  {keys} keys"));
    }

    heading("All nodes stop");
    nodes.stop_all().await?;
    say("Done.");
    Ok(())
}

/// Writes keys and values through a node.
async fn write(nodes: &Nodes, number: usize, pairs: &[(String, String)]) -> Result<(), String> {
    say(format!("written through {} at {}", Nodes::name(number), nodes.address(number)));
    // With a session, the client may repeat a write whose reply it has missed.
    let mut client = client_of(nodes, number).with_session();
    for (key, value) in pairs {
        let result = client.set(Key::new(key.clone()), value.clone().into()).await;
        result.map_err(|error| format!("cannot write {key}: {error}"))?;
        say(format!("{key} = {value}"));
    }
    Ok(())
}

/// Reads keys from a node, and fails unless they have these values.
async fn read(nodes: &Nodes, number: usize, pairs: &[(String, String)]) -> Result<(), String> {
    say(format!("read from {} at {}", Nodes::name(number), nodes.address(number)));
    let mut client = client_of(nodes, number);
    for (key, value) in pairs {
        let result = client.get(Key::new(key.clone())).await;
        let found = result.map_err(|error| format!("cannot read {key}: {error}"))?;
        let found = found.map(|item| item.value);
        if found.as_deref() != Some(value.as_bytes()) {
            return Err(format!("{key} was acknowledged as {value:?}, but is now {found:?}"));
        }
        say(format!("{key} = {value}"));
    }
    Ok(())
}

fn client_of(nodes: &Nodes, number: usize) -> Client {
    Client::new([nodes.address(number)]).with_timeout(nodes.patience())
}
