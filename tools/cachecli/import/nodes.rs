//! Reads the reply to CLUSTER NODES, in which a node of a Redis Cluster describes itself and its peers.
//!
//! ```text
//! ID IP:PORT@BUS[,HOSTNAME] FLAGS MASTER PING PONG EPOCH LINK SLOTS …
//! ```

use std::io;

use raftcache::request::shards::{SLOTS, Slots};

use super::link::{Link, joined};

/// The part of the keys that a node serves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Claim {
    /// Its slots. A replica and a master that has failed have none.
    pub slots: Slots,
    /// Whether it gives or takes a slot. Only the node itself tells that.
    pub is_migrating: bool,
}

pub struct Node {
    pub id: String,
    /// The second word of its line.
    announced: String,
    is_myself: bool,
    pub claim: Claim,
}

impl Node {
    /// Asks for all nodes.
    pub fn all(link: &mut Link) -> io::Result<Vec<Self>> {
        let reply = link.ask(&[b"CLUSTER", b"NODES"])?.ok()?;
        Ok(reply.text().lines().filter_map(Self::parse).collect())
    }

    /// Asks for the node at the other end of a link.
    pub fn answering(link: &mut Link) -> io::Result<Self> {
        let own = Self::all(link)?.into_iter().find(|node| node.is_myself);
        own.ok_or_else(|| io::Error::other("its reply to CLUSTER NODES doesn't say who it is"))
    }

    fn parse(line: &str) -> Option<Self> {
        let words = Vec::from_iter(line.split(' '));
        let [id, announced, flags, _, _, _, _, _, ranges @ ..] = &words[..] else { return None };
        let has = |flag| flags.split(',').any(|given| given == flag);

        let mut slots = Slots::default();
        if has("master") && !has("fail") {
            let ranges = ranges.iter().filter_map(|range| slots_in(range));
            slots = ranges.fold(slots, |all, range| all.with(&range));
        }
        let is_migrating = ranges.iter().any(|range| range.starts_with('['));

        Some(Self {
            id: (*id).to_owned(),
            announced: (*announced).to_owned(),
            is_myself: has("myself"),
            claim: Claim { slots, is_migrating },
        })
    }

    /// The address that it announces. A certificate usually has only the host name.
    pub fn address(&self, has_tls: bool) -> String {
        let socket = self.announced.split('@').next().unwrap_or_default();
        let (ip, port) = socket.rsplit_once(':').unwrap_or_default();
        let name = self.announced.split(',').nth(1).filter(|name| has_tls && !name.is_empty());
        joined(name.unwrap_or(ip), port)
    }
}

/// Reads `FIRST-LAST`, or a single slot.
fn slots_in(range: &str) -> Option<Slots> {
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let first: usize = first.parse().ok()?;
    let last: usize = last.parse().ok()?;
    (first <= last && last < SLOTS).then(|| Slots::of(first..last + 1))
}
