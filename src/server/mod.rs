//! The server: the event loop, threads, clocks, files, and the links to other nodes.
//!
//! Begin here to see how a node runs. The server decides nothing about data: it hands requests and
//! messages to the [`router`](crate::replica::router) and carries out what it asks for.
//!
//! # Threads
//!
//! One thread runs the event loop. It owns the router, the `frontend`, which serves the clients, and
//! the links to other nodes, so a request needs no switch between threads. With `--io-threads`, further
//! threads help it to read and write the clients' sockets. Three more do work that would block it: one writes
//! and fsyncs the journal (the write-ahead log), one reads and writes snapshot files, and one frees
//! the disk space of deleted files (all in `disk`). Further threads accept clients, watch tokio's
//! timers, write the node's log, hash passwords, do the cryptography of handshakes, and free large
//! blocks of memory.
//!
//! # Folders
//!
//! A folder imports only those above it in this table.
//!
//! | folder | job |
//! |---|---|
//! | `frontend` | serves the connections of clients, and counts their requests |
//! | `system` | calls the operating system: clocks, signals, memory, ports and the log |
//! | `config` | turns flags and environment variables into settings |
//! | `queues` | carries inputs from the other tasks and threads to the event loop |
//! | `disk` | runs the disk threads, and keeps the small files of the data directory |
//! | `peers` | finds and authenticates the other nodes, and exchanges messages with them |
//! | `lifecycle` | opens the data directory, and gets this node into a cluster: by bootstrapping, joining, a rebuild or a restore |
//! | `demo` | is `cached demo`: it runs a cluster in child processes, and kills its leader |
//! | `offline` | has the subcommands of `cached`; all but the demo work on a data directory |
//! | `event_loop` | opens the ports for clients, and runs the turns; it also describes the path of a request |
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/operate/members.md"))]
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/reference/node-health.md"))]

#[doc(hidden)]
pub mod config;
mod demo;
#[doc(hidden)]
pub mod disk;
mod error;
#[doc(hidden)]
pub mod event_loop;
#[doc(hidden)]
pub mod frontend;
#[doc(hidden)]
pub mod lifecycle;
#[doc(hidden)]
pub mod offline;
#[doc(hidden)]
pub mod peers;
#[doc(hidden)]
pub mod queues;
#[doc(hidden)]
pub mod system;

use std::net::TcpListener;

use tokio::task::LocalSet;

pub use config::{Flags, Settings};
pub use error::StartError;

use crate::util::format::{DEBUG_BUILD_WARNING, IS_DEBUG_BUILD};
use event_loop::EventLoop;
use event_loop::client_ports::ClientPorts;
use event_loop::tasks::Runtime;
use system::service_manager::SupervisedStart;

/// Runs a node until it is asked to stop. The process has to exit afterwards, because the state is
/// never freed. The node binds its addresses before it touches the data directory, so a node that
/// finds its port in use leaves no trace.
///
/// ```no_run
/// use clap::Parser;
/// use raftcache::server::{Flags, Settings, run_with};
///
/// let mut settings = Settings::try_from(Flags::parse_from(["cached", "--history=24h"]))?;
/// settings.data_dir = "/var/lib/example".into();
/// run_with(settings)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn run_with(mut settings: Settings) -> Result<(), StartError> {
    crate::os::try_optional_calls();
    let is_supervised = settings.like_redis.as_ref().is_some_and(|start| start.is_supervised);
    let supervised = is_supervised.then(SupervisedStart::begin).transpose()?;

    settings.read_mode = system::platform::safe_read_mode(settings.read_mode);
    let headroom = system::memory::headroom(settings.machine_limit_bytes);
    settings.clients.headroom_share_bytes = headroom.share_for_requests();

    let descriptors = crate::os::raise_descriptor_limit();
    let clients = ClientPorts::bind(&settings)?;
    let nodes = listen_for_nodes(&mut settings)?;

    settings.exposure.of_clients = system::listen::outer_addresses(clients.all());
    settings.exposure.of_nodes = system::listen::outer_addresses(&nodes);
    settings.advertise = system::listen::fill_in_port(&settings.advertise, &clients.usual)?;
    settings.peer_advertise = system::listen::fill_in_port(&settings.peer_advertise, &nodes)?;
    settings.clients.connections =
        system::listen::limit_connections(settings.clients.connections, descriptors);
    if !settings.is_named
        && let Some(name) = lifecycle::bootstrap::name::choose(&settings, &clients.usual)
    {
        settings.name = name;
    }

    settings.check_data_of_redis().map_err(StartError::DataOfRedis)?;
    event_loop::like_redis::check_instance(&settings)?;
    disk::volume::fit_settings(&mut settings);
    let started = lifecycle::rebuild::open_or_rebuild(&settings)?;

    if IS_DEBUG_BUILD {
        log::warn!("this {DEBUG_BUILD_WARNING}");
    }
    system::platform::warn_about_missing_statistics(&settings.data_dir);

    let runtime = Runtime::start()?;
    system::panics::spawn_planted(&runtime.handle);
    let local = LocalSet::new();
    let _context = (runtime.handle.enter(), local.enter());
    let result = EventLoop::start(&settings, started, clients, nodes).and_then(|event_loop| {
        let result = event_loop.run(&local, supervised);
        log::info!("{}: stopped", settings.name);
        result
    });

    // The tasks in `local` keep their files and sockets until the process exits.
    std::mem::forget(local);
    result
}

/// Opens the ports for other nodes. A single node that is started like Redis takes any free one if its
/// default is in use, because Redis doesn't need that port.
fn listen_for_nodes(settings: &mut Settings) -> Result<Vec<TcpListener>, StartError> {
    const FLAG: &str = "--peer-listen";
    let binding = settings.binding();
    let is_only_v6 = binding.is_only_v6 && binding.has_derived_peer_port;
    let listen = |addresses: &[String]| {
        let sockets = system::listen::bind_with(FLAG, addresses, is_only_v6)?;
        system::listen::open(FLAG, &sockets).map(|()| sockets)
    };

    match listen(&settings.peer_listen) {
        Err(error) if binding.may_move_peer_port => {
            log::info!("{error}; this node has no peers, so it takes another port");
            settings.peer_advertise = "127.0.0.1:0".to_owned();
            settings.peer_listen = vec![settings.peer_advertise.clone()];
            listen(&settings.peer_listen)
        }
        result => result,
    }
}
