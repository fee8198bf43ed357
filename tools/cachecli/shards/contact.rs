//! A shard, or a cluster that may become one, as the tool sees it.

use std::ops::Deref;
use std::time::Instant;

use raftcache::client::{Client, Error};
use raftcache::request::released::Terms;
use raftcache::request::shards::relink::Candidate;
use raftcache::request::shards::{Change, FIRST_NAME, Map, Order, Report, Shard, Slots};

use super::orders::{PATIENCE, client_of, details_at, order};
use super::refused;
use crate::args::Options;
use crate::commands::Failure;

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
    /// Asks a node, and continues with any voter of its cluster.
    pub async fn new(options: &Options, mut client: Client) -> Result<Self, Error> {
        client.reach().await?;
        let report: Report = order(&mut client, Order::Report).await?;
        let details = details_at(&mut client).await?;

        let others = report.shard.nodes.iter().map(|node| node.client_address.as_str());
        let client = options.client(&Vec::from_iter([client.address()].into_iter().chain(others)));
        Ok(Self { client, candidate: Candidate::new(report, details) })
    }

    /// Asks a node at each address. Two nodes of one cluster count once.
    pub async fn all(options: &Options, addresses: &[String]) -> Result<Vec<Self>, Failure> {
        let mut all = Vec::<Self>::new();
        for address in addresses {
            let new = Self::new(options, options.client(&[address])).await?;
            match all.iter().find(|known| known.name() == new.name()) {
                Some(known) if known.id() == new.id() => {}
                Some(known) => {
                    let name = new.name();
                    let other = known.client.address();
                    return Err(refused(format!(
                        "two clusters are named {name}: {other} and {address}"
                    )));
                }
                None => all.push(new),
            }
        }
        Ok(all)
    }

    /// Finds the first shard by way of `--addr`.
    pub async fn first(options: &Options) -> Result<Self, Failure> {
        let mut found = Self::new(options, options.client(&options.addr)).await?;
        if found.name() != FIRST_NAME
            && let Some(first) = found.map().shards.first()
        {
            found = Self::new(options, client_of(options, first)).await?;
        }

        if found.name() != FIRST_NAME {
            return Err(refused(
                "--addr names a shard that isn't added: name a node of the cluster",
            ));
        }
        if found.was_restored() && found.map().shards.len() > 1 {
            return Err(refused("the first shard was restored: run `cachecli shards relink`"));
        }
        if found.details().is_some_and(|details| details.is_in_doubt) {
            return Err(refused("the first shard was rolled back: run `cachecli shards relink`"));
        }
        Ok(found)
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
        self.candidate = Candidate::new(report, self.details().cloned());
        Ok(self.map())
    }

    /// Asks for a new report and new details.
    pub async fn refresh_all(&mut self) -> Result<(), Error> {
        let report = order(&mut self.client, Order::Report).await?;
        self.candidate = Candidate::new(report, details_at(&mut self.client).await?);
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
