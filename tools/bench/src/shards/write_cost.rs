//! Measures what shards add to the CPU time that a leader needs for a pipelined SET.
//!
//! Only the first of two shards gets requests, at its leader's cluster port. A cluster without
//! shards gets the same requests at its usual port.

use std::net::SocketAddr;

use super::{Client, Shards, slot_of};
use crate::load::resp::Resp;
use crate::load::values::{PREFIX, put_key};
use crate::load::wire::{Reply, Wire, text};
use crate::load::{self, Plan, Work};
use crate::rows::{Cell, Floor, Row, Unit};
use crate::servers::ours::{Cluster, note_new_leader};
use crate::servers::{PATIENCE, Server, filling, writing};
use crate::{Outcome, Settings};

pub const TITLE: &str = "shards: leader's CPU time per SET at the cluster port, pipeline 16";

const VALUE_BYTES: usize = 256;

/// Redis' protocol, with the generator's keys replaced by keys of one shard. A hash tag would be
/// simpler, but would put all keys into one slot.
struct ShardKeys(Vec<Vec<u8>>);

impl ShardKeys {
    /// Finds this many keys that belong to the master at this cluster port.
    fn find(master: SocketAddr, count: u64) -> Outcome<Self> {
        let owners = Client::masters(master)?;
        if !owners.contains(&master) {
            return Err(format!("the leader at {master} has no slots").into());
        }
        let all = (0..).map(|number| {
            let mut key = Vec::new();
            put_key(PREFIX, number, &mut key);
            key
        });
        Ok(Self(all.filter(|key| owners[slot_of(key)] == master).take(count as usize).collect()))
    }
}

impl Wire for ShardKeys {
    fn put_get(&self, _key: &[u8], _output: &mut Vec<u8>) {
        unreachable!("the work has a read share of 0");
    }

    fn put_set(&self, key: &[u8], value: &[u8], output: &mut Vec<u8>) {
        let number: usize = text(&key[PREFIX.len()..]).parse().expect("a key ends with its number");
        Resp::default().put_set(&self.0[number], value, output);
    }

    fn parse<'a>(&self, _: bool, input: &'a [u8]) -> Result<Option<(Reply<'a>, usize)>, String> {
        Resp::default().parse(false, input)
    }
}

/// A leader, and the requests that it gets.
struct Target<'a> {
    name: &'static str,
    server: &'a Server,
    address: SocketAddr,
    keys: ShardKeys,
}

impl<'a> Target<'a> {
    /// Grows a cluster to two shards, and returns the leader of the first.
    fn sharded(name: &'static str, shards: &'a mut Shards) -> Outcome<Self> {
        shards.start(2)?;
        shards.rebalance()?;
        let first = &shards.all[0];
        let address = first.leader_cluster_address();
        let keys = ShardKeys::find(address, shards.settings.keys)?;
        Ok(Self { name, server: &first.server, address, keys })
    }

    /// Executes the work, and returns the leader's CPU time per request in microseconds.
    fn time_per_request_us(&self, work: &Work) -> Outcome<f64> {
        let plan = Plan {
            wire: &self.keys,
            addresses: vec![self.address],
            tls: None,
            timeout: PATIENCE,
            work: work.clone(),
        };
        let leader = &self.server.nodes[self.server.leader];
        let before = leader.cpu_time()?;
        let tally = load::run(&plan, |_, _| ())?;
        if let Some(error) = &tally.last_error {
            return Err(format!("{}: {:?}, the last one: {error}", self.name, tally.errors).into());
        }
        // A snapshot that is still being written belongs to these requests.
        self.server.settle_briefly()?;
        Ok((leader.cpu_time()? - before).as_secs_f64() * 1e6 / tally.done() as f64)
    }
}

/// Measures two shards, a cluster without shards, and two shards of the last release.
pub fn measure(settings: &Settings) -> Outcome<Row> {
    eprintln!("{TITLE}");
    let shards = |binaries, name| Shards {
        settings,
        binaries,
        name,
        flag: "--listen-cluster",
        all: Vec::new(),
    };
    let mut ours = shards(&settings.binaries, "cost");
    let mut released = settings.released.as_ref().map(|binaries| shards(binaries, "cost-released"));
    let dir = settings.dir.join("shards-cost-none");
    let server = Cluster::start(&settings.binaries, &dir, 3, &[])?.server;

    let sharded = Target::sharded("raftcache, two shards", &mut ours)?;
    let unsharded = Target {
        name: "raftcache, no shards",
        server: &server,
        address: server.addresses[server.leader],
        keys: ShardKeys(sharded.keys.0.clone()),
    };
    let mut targets = vec![sharded, unsharded];
    if let Some(released) = &mut released {
        targets.push(Target::sharded("raftcache, the last release, two shards", released)?);
    }

    let mut cells = Vec::new();
    for target in &targets {
        target.time_per_request_us(&filling(0..settings.keys, VALUE_BYTES))?;
        cells.push(Cell::new(target.name, target.server.promise));
    }
    let writes = writing(0..settings.keys, VALUE_BYTES, settings.command_load);
    let work = Work { pipeline: 16, ..writes };
    let mut turns = Vec::from_iter(0..targets.len());
    for _ in 0..settings.command_rounds {
        for &turn in &turns {
            cells[turn].rounds.push(targets[turn].time_per_request_us(&work)?);
            note_new_leader(targets[turn].server, &mut cells[turn])?;
        }
        // In a fixed order, a steady drift of the machine would always favour the same cluster.
        turns.reverse();
    }
    cells[0].ratios = cells[0].ratios_to(&cells[1]);
    let floor = Some(Floor::Maximum(1.1));
    Ok(Row { title: TITLE.to_owned(), unit: Unit::Microseconds, floor, cells })
}
