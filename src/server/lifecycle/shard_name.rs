//! Asks a cluster which shard it is, before a new node joins it.
//!
//! A node of a new shard with a copied `--join` would otherwise become a voter of the original cluster.
//! The messages between nodes don't have the name, so the node asks as a client. It logs in only over
//! TLS, to a server with a node's certificate, because its password must never travel unencrypted.

use std::time::Duration;

use tokio::time::timeout;

use crate::client::{Client, Error};
use crate::request::shards::relink::Candidate;
use crate::request::shards::{FIRST_NAME, Order, Report};
use crate::request::{ErrorKind, Value};
use crate::server::peers::auth::access::Access;
use crate::util::encoding::Wire;

/// Maximum time to wait for the report. The client itself waits longer, so that this ends first.
const PATIENCE: Duration = Duration::from_secs(5);

/// What a node has told about its cluster.
pub enum Found {
    /// The cluster is the shard with this name, or is meant to become it.
    Name(String),
    /// The cluster can't answer now, because it has no leader or is busy.
    NotYet,
    /// The node has no cluster.
    NoCluster,
}

/// Asks the node at this client address. An error means that it doesn't answer this node.
pub async fn ask(address: &str, access: &Access) -> Result<Found, Error> {
    let mut client = client_for(address, access);
    let status = client.status().await?;
    if status.cluster == 0 {
        return Ok(Found::NoCluster);
    }
    if status.leader.is_none() {
        return Ok(Found::NotYet);
    }

    let order = Order::Report.encoded();
    let words = [&b"SHARDS"[..], b"ORDER", &order];
    let reply = match timeout(PATIENCE, client.run_call(0, &words)).await {
        Ok(Err(Error::Refused(ErrorKind::NoLeader | ErrorKind::Busy, _))) | Err(_) => {
            return Ok(Found::NotYet);
        }
        Ok(reply) => reply?,
    };
    let invalid = || Error::Unreachable(format!("{address}: the reply is no report"));
    let Value::Bytes(bytes) = reply else { return Err(invalid()) };
    let report = Report::decode_all(bytes).map_err(|_| invalid())?;
    Ok(Found::Name(name_in(report)))
}

fn client_for(address: &str, access: &Access) -> Client {
    let client = Client::new([address]).with_timeout(2 * PATIENCE);
    let Some((config, _)) = access.tls.as_ref().and_then(|tls| tls.dial_nodes()) else {
        return client;
    };

    let client = client.with_tls(config.into());
    match &access.credentials {
        Some(login) => client.with_login(&login.user, &login.password.0),
        None => client,
    }
}

fn name_in(report: Report) -> String {
    // The node that has answered may have a wrong flag itself.
    if report.standing.is_none() && report.keys > 0 {
        return FIRST_NAME.to_owned();
    }
    Candidate::new(report, Default::default()).name().to_owned()
}
