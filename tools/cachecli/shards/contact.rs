//! A shard, or a cluster that may become one, as the tool sees it.

use std::io;
use std::ops::Deref;
use std::time::{Duration, Instant};

use raftcache::client::{Client, Error};
use raftcache::request::ErrorKind;
use raftcache::request::released::Terms;
use raftcache::request::shards::relink::Candidate;
use raftcache::request::shards::{Change, FIRST_NAME, Map, Order, Report, Shard, ShardId, Slots};
use raftcache::server::lifecycle::join::speaks_resp;
use tokio::time::timeout;

use super::orders::{PATIENCE, client_of, order, order_once, overview_at, repeat};
use super::refused;
use crate::args::Options;
use crate::commands::Failure;
use crate::upgrade::check_floor;

/// Whether an error shows that a cluster is down, or has no leader.
pub fn is_silence(error: &Error) -> bool {
    matches!(
        error,
        Error::Unreachable(_)
            | Error::Unknown(_)
            | Error::Refused(ErrorKind::NoLeader | ErrorKind::NotServing, _)
    )
}

/// Gives an error another text, which `text` makes of the old one. The exit code stays the same.
pub fn reworded(error: Error, text: impl FnOnce(&str) -> String) -> Error {
    match error {
        Error::Unreachable(old) => Error::Unreachable(text(&old)),
        Error::Unknown(old) => Error::Unknown(text(&old)),
        Error::Refused(kind, old) => Error::Refused(kind, text(&old)),
        Error::Failed(_) => error,
    }
}

/// The way to a cluster, and its last description.
pub struct Contact {
    pub client: Client,
    candidate: Candidate,
}

impl Deref for Contact {
    type Target = Candidate;

    fn deref(&self) -> &Candidate {
        &self.candidate
    }
}

impl Contact {
    /// Asks a node, and continues with any voter of its cluster. A cluster that accepts connections
    /// has the time `patience` to answer.
    pub async fn new(
        options: &Options,
        mut client: Client,
        patience: Duration,
    ) -> Result<Self, Error> {
        client.reach().await?;
        let ask = async || order_once(&mut client, &Order::Report).await;
        let report: Report = repeat(patience, ask).await?;
        check_floor(&mut client).await?;
        let details = order(&mut client, Order::Details).await?;

        let others = report.shard.nodes.iter().map(|node| node.client_address.as_str());
        let client = options.client(&Vec::from_iter([client.address()].into_iter().chain(others)));
        Ok(Self { client, candidate: Candidate::new(report, details) })
    }

    /// Asks the node at an address that the operator has typed.
    pub async fn at(options: &Options, address: &str) -> Result<Self, Error> {
        let mut client = options.client(&[address]);
        if matches!(client.ping().await, Err(Error::Unreachable(_)))
            && let Ok(Err(error)) = timeout(options.timeout(), speaks_resp(address)).await
            && error.kind() == io::ErrorKind::UnexpectedEof
        {
            return Err(Error::Unreachable(format!(
                "{address} closes the connection: if it is a node's port for other nodes \
                 (--peer-listen), name the one for clients (--listen)"
            )));
        }
        Self::new(options, client, PATIENCE).await
    }

    /// Asks a node at each address. Two nodes of one cluster count once.
    pub async fn all(options: &Options, addresses: &[String]) -> Result<Vec<Self>, Failure> {
        let mut all = Vec::new();
        for address in addresses {
            let name_address = |error| match error {
                Error::Refused(..) => reworded(error, |text| format!("{address}: {text}")),
                _ => error,
            };
            Self::at(options, address).await.map_err(name_address)?.add_to(&mut all)?;
        }
        Ok(all)
    }

    /// Adds this cluster to a list, unless it is there already. Their names have to differ.
    pub fn add_to(self, all: &mut Vec<Self>) -> Result<(), Failure> {
        match all.iter().find(|known| known.name() == self.name()) {
            Some(known) if known.id() == self.id() => {}
            Some(known) => {
                return Err(refused(format!(
                    "two clusters are named {}: {} and {}",
                    self.name(),
                    known.client.address(),
                    self.client.address()
                )));
            }
            None => all.push(self),
        }
        Ok(())
    }

    /// Finds the first shard by way of `--addr`.
    pub async fn first(options: &Options) -> Result<Self, Failure> {
        let mut found = Self::new(options, options.client(&options.addr), PATIENCE).await?;
        if found.name() != FIRST_NAME {
            found = found.follow_map(options).await?;
        }

        if found.was_restored() && found.map().shards.len() > 1 {
            return Err(refused("the first shard was restored: run `cachecli shards relink`"));
        }
        if found.details().is_in_doubt {
            return Err(refused("the first shard was rolled back: run `cachecli shards relink`"));
        }
        Ok(found)
    }

    /// Asks the first shard of this further one.
    async fn follow_map(&self, options: &Options) -> Result<Self, Failure> {
        // The map of a copy has the addresses of the original shards, which may still serve.
        if self.was_restored() {
            let name = self.name();
            return Err(refused(format!(
                "shard {name} was restored: run `cachecli shards relink`"
            )));
        }
        let map = self.map();
        if map.get(self.id()).is_none() {
            return Err(refused(
                "--addr names a shard that isn't added: name a node of the cluster",
            ));
        }

        let first = Self::new(options, client_of(options, &map.shards[0]), PATIENCE).await?;
        if first.id() != map.first() {
            return Err(refused(
                "another cluster has the addresses of the first shard: run `cachecli shards relink`",
            ));
        }
        Ok(first)
    }

    /// Whether its node has found that a shard doesn't answer.
    pub async fn finds_down(&mut self, shard: ShardId) -> bool {
        let overview = overview_at(&mut self.client).await;
        overview.is_ok_and(|overview| overview.is_down(shard))
    }

    /// Whether its map knows it by an earlier id.
    pub fn was_restored(&self) -> bool {
        let map = self.map();
        map.revision > 0 && map.get(self.id()).is_none()
    }

    /// Its entry in a map in which it is the only shard.
    pub fn sole_shard(&self) -> Shard {
        Shard { slots: Slots::all(), ..self.shard() }
    }

    pub fn terms(&self) -> Terms<'_> {
        Terms::read(&self.report().settings)
    }

    /// Asks for a new report, and returns its map.
    pub async fn refresh(&mut self) -> Result<Map, Error> {
        let report = order(&mut self.client, Order::Report).await?;
        self.candidate = Candidate::new(report, self.details().clone());
        Ok(self.map())
    }

    /// Asks for a new report and new details.
    pub async fn refresh_all(&mut self) -> Result<(), Error> {
        let report = order(&mut self.client, Order::Report).await?;
        let details = order(&mut self.client, Order::Details).await?;
        self.candidate = Candidate::new(report, details);
        Ok(())
    }

    /// Tells the cluster which shard is the first. `is_new` says that it is being added.
    pub async fn link(&mut self, first: Shard, horizon: u64, is_new: bool) -> Result<(), Failure> {
        let link = self.candidate.link(first, horizon, is_new);
        let linked = order::<()>(&mut self.client, Order::Change(link)).await;
        linked.map_err(|error| refused(format!("cannot link shard {}: {error}", self.name())))?;
        Ok(self.refresh_all().await?)
    }

    /// Edits the first shard's map, and again if the coordinator has changed it meanwhile.
    pub async fn edit(
        &mut self,
        edit: impl Fn(&mut Map) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let start = Instant::now();
        loop {
            let mut map = self.refresh().await?;
            let replaces = map.revision;
            edit(&mut map)?;
            map.revision += 1;

            let change = Order::Change(Change::Map(replaces, map));
            let Err(error) = order::<()>(&mut self.client, change).await else { return Ok(()) };
            if start.elapsed() >= PATIENCE {
                return Err(error.into());
            }

            // Another attempt helps only if the edit was based on an outdated map.
            let latest = self.refresh().await?;
            if latest.revision <= replaces {
                return Err(error.into());
            }
        }
    }
}
