//! Runs `bullmq.mjs`, which adds and completes jobs of BullMQ.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::rows::Cell;
use crate::servers::PATIENCE;
use crate::tls::Certificate;
use crate::{Outcome, Settings};

/// The server that holds the queue.
pub enum Target<'a> {
    Plain(SocketAddr),
    Tls(SocketAddr, &'a Certificate),
}

/// Adds a round to the cell, whose figure is jobs per second.
pub fn measure(
    settings: &Settings,
    target: Target,
    duration: Duration,
    cell: &mut Cell,
) -> Outcome<()> {
    let Some(dir) = &settings.node_packages else {
        cell.note = Some("skipped: BullMQ is not installed".to_owned());
        return Ok(());
    };
    let mut command = Command::new("timeout");
    command.arg(PATIENCE.as_secs().to_string());
    command.args(["node", "--input-type=module", "--eval", include_str!("../bullmq.mjs")]);
    match target {
        Target::Plain(address) => command.arg(format!("redis://{address}")),
        Target::Tls(address, certificate) => {
            command.arg(format!("rediss://{address}")).env("NODE_EXTRA_CA_CERTS", &certificate.ca)
        }
    };
    command.arg(duration.as_millis().to_string());
    let output = command.current_dir(dir).stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(format!("BullMQ failed with {}", output.status).into());
    }
    cell.rounds.push(String::from_utf8(output.stdout)?.trim().parse()?);
    Ok(())
}
