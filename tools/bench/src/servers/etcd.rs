//! Three nodes of etcd, used through the `etcd-client` crate. It is a feature of this package,
//! because building it needs `protoc`.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use super::{Promise, Server, Speaks};
use crate::process::{Process, free_addresses, version_of};
use crate::{Outcome, delay};

const PROGRAM: &str = "etcd";

/// Returns etcd's version if it is installed and the client was built.
pub fn version() -> Outcome<String> {
    if !cfg!(feature = "etcd") {
        return Err("etcd's client needs protoc to be built".into());
    }
    version_of(PROGRAM, "--version")
}

/// Starts etcd with its default settings: writes are synced on a majority, and reads are
/// linearizable.
pub fn start(dir: &Path) -> Outcome<Server> {
    start_apart(dir, Duration::ZERO)
}

/// Does the same with nodes whose round trips to each other take this much longer.
pub fn start_apart(dir: &Path, delay: Duration) -> Outcome<Server> {
    version()?;
    std::fs::create_dir_all(dir)?;
    let [a, b, c, d, e, f, g, h, i] = free_addresses()?;
    let (clients, listening) = ([a, b, c], [d, e, f]);
    // The nodes reach each other at these addresses.
    let mut peers = listening;
    if !delay.is_zero() {
        peers = [g, h, i];
        for (proxy, node) in peers.into_iter().zip(listening) {
            delay::serve(TcpListener::bind(proxy)?, node, delay);
        }
    }
    let url = |address: &SocketAddr| format!("http://{address}");
    let members = peers.iter().enumerate().map(|(node, peer)| format!("node{node}={}", url(peer)));
    let members = members.collect::<Vec<_>>().join(",");
    let mut nodes = Vec::new();
    for (node, (client, peer)) in clients.iter().zip(&peers).enumerate() {
        let data = dir.join(format!("node{node}")).display().to_string();
        let (client, peer) = (url(client), url(peer));
        let flags = [
            ["--name", &format!("node{node}")],
            ["--data-dir", &data],
            ["--listen-client-urls", &client],
            ["--advertise-client-urls", &client],
            ["--listen-peer-urls", &url(&listening[node])],
            ["--initial-advertise-peer-urls", &peer],
            ["--initial-cluster", &members],
        ];
        let flags = flags.iter().flatten().map(|&flag| flag.to_owned());
        let command = std::iter::once(PROGRAM.to_owned()).chain(flags).collect();
        nodes.push(Process::start(command, &dir.join(format!("log{node}")))?);
    }
    Ok(Server {
        name: "etcd, 3 nodes",
        promise: Promise { writes: "on most disks", reads: "linearizable" },
        speaks: Speaks::Etcd,
        leader: client::wait_for_leader(&clients)?,
        nodes,
        addresses: clients.to_vec(),
    })
}

pub use client::run;

#[cfg(feature = "etcd")]
mod client {
    //! The load for etcd: a closed loop like the generator's, with one connection per client.

    use std::cell::RefCell;
    use std::time::Instant;

    use etcd_client::{Client, Error};
    use futures_util::future::join_all;
    use tokio::runtime::{Builder, Runtime};

    use super::*;
    use crate::load::requests::{Operation, Requests};
    use crate::load::{Tally, Work};
    use crate::servers::wait_for;

    fn runtime() -> Outcome<Runtime> {
        Ok(Builder::new_current_thread().enable_all().build()?)
    }

    /// Returns the position of the node that leads.
    pub fn wait_for_leader(addresses: &[SocketAddr]) -> Outcome<usize> {
        let runtime = runtime()?;
        let leads = |address: &SocketAddr| {
            runtime.block_on(async {
                let mut client = Client::connect([address.to_string()], None).await?;
                let status = client.status().await?;
                let me = status.header().map(|header| header.member_id());
                Ok::<_, Error>(status.leader() != 0 && Some(status.leader()) == me)
            })
        };
        wait_for("etcd to have a leader", || {
            addresses.iter().position(|address| leads(address).unwrap_or(false))
        })
    }

    /// State that the loops share.
    struct Shared<'a> {
        requests: Requests<'a>,
        tally: Tally,
    }

    /// Executes the work. A pipeline is several calls at once on one connection.
    pub fn run(addresses: &[SocketAddr], work: &Work, begin: &mut dyn FnMut()) -> Outcome<Tally> {
        let (requests, tally) = (Requests::new(work), Tally::new(work.order));
        let shared = RefCell::new(Shared { requests, tally });
        runtime()?.block_on(async {
            let mut clients = Vec::new();
            for number in 0..work.clients {
                let address = addresses[number % addresses.len()].to_string();
                clients.push(Client::connect([address], None).await?);
            }
            begin();
            let start = Instant::now();
            shared.borrow_mut().requests.begin(start + work.duration);
            shared.borrow_mut().tally.begin(start);
            let calls = clients.iter().flat_map(|client| vec![client; work.pipeline]);
            join_all(calls.map(|client| ask(client.clone(), &shared))).await;
            Ok::<_, Error>(())
        })?;
        let mut tally = shared.into_inner().tally;
        tally.end(Instant::now());
        Ok(tally)
    }

    /// Sends one request after the other until the run ends.
    async fn ask(mut client: Client, shared: &RefCell<Shared<'_>>) {
        loop {
            let (what, key, value) = {
                let requests = &mut shared.borrow_mut().requests;
                requests.check_clock(Instant::now());
                let Some(what) = requests.next() else { return };
                (what, requests.key().to_vec(), requests.value().to_vec())
            };
            let sent = Instant::now();
            let result = match what {
                Operation::Set(_) => client.put(key, value, None).await.map(|_| None),
                Operation::Get(_) => client.get(key, None).await.map(Some),
            };
            let now = Instant::now();
            let Shared { requests, tally } = &mut *shared.borrow_mut();
            match (what, result) {
                (Operation::Set(number), Ok(_)) => tally.written(number, sent, now),
                (Operation::Get(number), Ok(found)) => {
                    let value = found.as_ref().and_then(|found| found.kvs().first());
                    let is_valid = value.map(|pair| requests.is_valid(number, pair.value()));
                    tally.read(number, is_valid, sent, now);
                }
                (_, Err(error)) => tally.fail("failed", &error.to_string(), 1),
            }
        }
    }
}

#[cfg(not(feature = "etcd"))]
mod client {
    //! Used if this package was built without the client. It never runs, because `version` has
    //! already failed.

    use super::*;
    use crate::load::{Tally, Work};

    const MISSING: &str = "there is no client of etcd";

    pub fn wait_for_leader(_: &[SocketAddr]) -> Outcome<usize> {
        Err(MISSING.into())
    }

    pub fn run(_: &[SocketAddr], _: &Work, _: &mut dyn FnMut()) -> Outcome<Tally> {
        Err(MISSING.into())
    }
}
