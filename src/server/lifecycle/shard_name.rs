//! Asks a cluster which shard it is, before a new node joins it.
//!
//! A node of a new shard with a copied `--join` would otherwise become a voter of the original cluster.
//! The messages between nodes don't have the name, so the node asks as a client. It logs in only over
//! TLS, to a server with a node's certificate, because its password must never travel unencrypted.

use std::time::Duration;

use crate::client::{Client, Error};
use crate::encoding::Wire;
use crate::request::Value;
use crate::request::shards::relink::Candidate;
use crate::request::shards::{FIRST_NAME, Order, Report};
use crate::server::peers::auth::access::Access;

/// Maximum time to wait for each reply.
const PATIENCE: Duration = Duration::from_secs(5);

/// What a node has told about its cluster.
pub enum Found {
    /// The cluster is the shard with this name, or is meant to become it.
    Name(String),
    /// The cluster can't answer before it has a leader.
    NoLeader,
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
        return Ok(Found::NoLeader);
    }

    let order = Order::Report.encoded();
    let reply = client.run_call(0, &[&b"SHARDS"[..], b"ORDER", &order]).await?;
    let invalid = || Error::Unreachable(format!("{address}: the reply is no report"));
    let Value::Bytes(bytes) = reply else { return Err(invalid()) };
    let report = Report::decode_all(bytes).map_err(|_| invalid())?;
    Ok(Found::Name(name_in(report)))
}

fn client_for(address: &str, access: &Access) -> Client {
    let client = Client::new([address]).with_timeout(PATIENCE);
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
    Candidate::new(report, None).name().to_owned()
}
