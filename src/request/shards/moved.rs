//! The error MOVED, which sends a client of Redis Cluster to another node.

use super::place::Place;
use crate::request::directory::host_and_port;
use crate::request::{Batch, ErrorKind, Reply};

/// The parts of a MOVED. Clients repeat the request by themselves, so it must have had no effect.
#[derive(Debug, Clone, Copy)]
pub struct Moved<'a> {
    pub slot: usize,
    /// The cluster port of the other node, as [`cluster_address`] writes it.
    pub address: &'a str,
}

impl<'a> Moved<'a> {
    /// Returns the parts of a reply that is a MOVED.
    #[inline]
    pub fn of(reply: &'a Reply) -> Option<Self> {
        let Reply::Error(ErrorKind::Refused, reason) = reply else { return None };
        let (slot, address) = reason.strip_prefix("MOVED ")?.split_once(' ')?;
        Some(Self { slot: slot.parse().ok()?, address })
    }

    pub fn reply(self) -> Reply {
        Reply::Error(ErrorKind::Refused, format!("MOVED {} {}", self.slot, self.address))
    }
}

/// The address of a node's cluster port. As in Redis, an IPv6 address has no brackets.
pub fn cluster_address(client_address: &str, cluster_port: u32) -> String {
    let (host, _) = host_and_port(client_address);
    format!("{host}:{cluster_port}")
}

/// The slot by which a cluster client routes a batch; `None` if the batch names no key.
pub fn first_slot(batch: &Batch) -> Option<usize> {
    let mut first = None;
    Place::each(batch, &mut |place| {
        if let Place::Slot(slot) = place {
            first.get_or_insert(slot);
        }
    });
    first
}
