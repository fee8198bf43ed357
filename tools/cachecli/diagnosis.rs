//! Finds out what is at an address where no node answers: often it is a Redis server, or the port
//! that a node has for other nodes.

use std::io::ErrorKind;
use std::time::Duration;

use raftcache::client::Error;
use raftcache::os::REFUSAL_DELAY;
use raftcache::server::lifecycle::join::speaks_resp;
use tokio::time::timeout;

use crate::args::Options;

/// How long to wait for each answer. What is at the address may answer nothing.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1).saturating_add(REFUSAL_DELAY);

/// Returns a sentence about what is at this address, or `None` if it is a node, or if that can't be
/// found out.
pub async fn explain_silence(options: &Options, address: &str) -> Option<String> {
    let mut client = options.anonymous_client(&[address]).with_timeout(PROBE_TIMEOUT);
    if let Ok(()) | Err(Error::Refused(..)) = client.ping().await {
        return None;
    }

    match timeout(PROBE_TIMEOUT, speaks_resp(address)).await.ok()? {
        // After a failed handshake, a node would answer this probe just as Redis does.
        Ok(true) if options.trust.is_none() => Some(format!(
            "{address} is a Redis server, not a node of raftcache; name a node with --addr"
        )),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Some(format!(
            "no node runs at {address}; start one there, or name another one with --addr"
        )),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Some(format!(
            "{address} closes the connection: if it is a node's port for other nodes \
             (--peer-listen), use the one for clients (--listen)"
        )),
        _ => None,
    }
}
