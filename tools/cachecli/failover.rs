//! Remembers the members of a cluster, so that a prompt or a long command survives the failure of
//! the node that `--addr` names.

use std::time::{Duration, Instant};

use raftcache::client::{Client, Error};

use crate::args::Options;

/// The time after which the members are asked for again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// How long to wait for a member that may be dead as well.
const PATIENCE: Duration = Duration::from_secs(1);

/// The members that a node of the cluster has named.
#[derive(Debug, Default)]
pub struct KnownMembers {
    /// The id of the first cluster that a node belonged to; 0 before that.
    cluster: u128,
    addresses: Vec<String>,
    asked_at: Option<Instant>,
    /// Whether the user may not ask. Each further attempt would be an entry of ACL LOG.
    is_denied: bool,
}

impl KnownMembers {
    /// Asks a connected client for the members, unless that was done a moment ago.
    pub async fn refresh(&mut self, client: &mut Client) {
        let is_fresh = self.asked_at.is_some_and(|at| at.elapsed() < REFRESH_INTERVAL);
        if is_fresh || self.is_denied || !client.is_connected() {
            return;
        }

        self.asked_at = Some(Instant::now());
        match client.status().await {
            Ok(status) if [0, status.cluster].contains(&self.cluster) => {
                self.cluster = status.cluster;
                self.addresses =
                    status.members.into_iter().map(|member| member.client_address).collect();
            }
            Err(Error::Refused(kind, _)) => self.is_denied = kind.denial_word().is_some(),
            _ => {}
        }
    }

    /// Returns the address of a member that answers, `first` if it does. Another cluster may have
    /// taken over an address meanwhile, so the node there has to name the same cluster.
    pub async fn find_living(&self, options: &Options, first: &str) -> Option<String> {
        let others = self.addresses.iter().map(String::as_str).filter(|&address| address != first);
        let preferred = (self.cluster != 0).then_some(first);
        for address in preferred.into_iter().chain(others) {
            let mut client =
                options.client(&[address]).with_timeout(options.timeout().min(PATIENCE));
            if client.status().await.is_ok_and(|status| status.cluster == self.cluster) {
                return Some(address.to_owned());
            }
        }
        None
    }
}
