//! Puts the parts of a node together, and starts its threads and tasks.

use std::cell::RefCell;
use std::io;
use std::mem::ManuallyDrop;
use std::net::TcpListener as StdListener;
use std::rc::Rc;

use tokio::net::TcpListener;
use tokio::task::spawn_local;

use super::EventLoop;
use super::client_ports::ClientPorts;
use super::like_redis::Watch;
use super::periodic::Periodic;
use super::small_files::SmallFiles;
use super::turn_timer::TurnTimer;
use crate::replica::group::{Group, Input, Peer, Ticket};
use crate::replica::lifecycle::machine::Beginning;
use crate::replica::router::Router;
use crate::replica::storage::JournalFeed;
use crate::request::shards::FIRST_NAME;
use crate::request::tracking::Note;
use crate::server::config::{PeerLimits, Settings};
use crate::server::disk::journal::Journal;
use crate::server::disk::key_file::KeyFile;
use crate::server::error::StartError;
use crate::server::lifecycle::driver::Driver;
use crate::server::lifecycle::group_view::GroupView;
use crate::server::lifecycle::handle::Handle;
use crate::server::lifecycle::join::Joiner;
use crate::server::lifecycle::peer_hooks::PeerHooks;
use crate::server::lifecycle::start::Started;
use crate::server::offline::password_reset;
use crate::server::peers::auth::access::Access;
use crate::server::peers::sockets::Sockets;
use crate::server::peers::{Peers, incoming};
use crate::server::queues::bell::Bell;
use crate::server::queues::disk_reports::Reports;
use crate::server::queues::inbox::Inbox;
use crate::wal::StdDisk;

impl EventLoop {
    /// Starts the disk threads and all tasks.
    pub(in crate::server) fn start(
        settings: &Settings,
        mut started: Started,
        clients: ClientPorts,
        nodes: Vec<StdListener>,
    ) -> Result<Self, StartError> {
        let wal = started.journal.take();
        let watch = Watch::begin(settings, &started);

        let event_loop = Self::assemble(settings, started, clients, watch)?;
        if let Some(wal) = wal {
            event_loop.journal.start(wal)?;
        }
        event_loop.accept_other_nodes(nodes)?;
        let requests = Rc::clone(&event_loop.own_requests);
        spawn_local(password_reset::propose_note(settings.data_dir.clone(), requests));
        if let Some(keys) = settings.tunables.tracked_keys {
            event_loop.inbox.submit(Input::Track(Ticket::OWN, Note::Limit(keys)));
        }

        let clients = settings.listen.join(", ");
        let nodes = settings.peer_listen.join(", ");
        log::info!("{}: serving on {clients}, other nodes on {nodes}", settings.name);
        Ok(event_loop)
    }

    /// Connects the front end, the router, the journal, the peers and the lifecycle.
    fn assemble(
        settings: &Settings,
        started: Started,
        clients: ClientPorts,
        watch: Option<Watch>,
    ) -> Result<Self, StartError> {
        let Started { group, unjoined, own, disk, keys, beginning, history, .. } = started;
        let frontend = clients.open(settings)?;
        let bell = Bell::new(frontend.sockets.wake());

        let reports = Reports::new(bell.clone());
        let sync_durations = frontend.common.metrics.durations.sync.clone();
        let journal = Journal::new(unjoined, reports.clone(), sync_durations);
        let parts = NodeParts::new(settings, &group, journal, beginning);

        let remembered = keys.addresses.clone();
        let sockets = Sockets::new(frontend.sockets.registry()?);
        let peers = parts.connect_peers(own, disk.clone(), keys, sockets);
        let driver = parts.start_lifecycle(&peers, remembered);

        let record_file = watch.as_ref().map(|watch| Rc::clone(&watch.file));
        let small_files =
            SmallFiles::start(&settings.data_dir, disk, Rc::clone(&peers), record_file);
        let periodic = Periodic::new(settings, Rc::clone(&peers), history, watch);

        Ok(Self {
            settings: settings.clone(),
            lifecycle: parts.lifecycle,
            driver,
            view: parts.view,
            router: ManuallyDrop::new(Router::new(group)),
            inbox: Rc::clone(&peers.inbox),
            own_requests: Rc::clone(&peers.access.requests),
            peers,
            journal: parts.journal,
            small_files,
            reports,
            frontend,
            bell,
            inputs: Vec::new(),
            outputs: Vec::new(),
            // This is the hash of the initial users, with which the front end starts.
            users_hash: 0,
            periodic,
            feed: JournalFeed::default(),
            turn_timer: TurnTimer::start(),
            stop_by: None,
            is_close_due: false,
            leads: false,
        })
    }

    fn accept_other_nodes(&self, listeners: Vec<StdListener>) -> io::Result<()> {
        for listener in listeners {
            spawn_local(incoming::accept(TcpListener::from_std(listener)?, Rc::clone(&self.peers)));
        }
        Ok(())
    }
}

/// The parts that both the peers and the tasks of the lifecycle refer to.
struct NodeParts<'a> {
    settings: &'a Settings,
    view: Rc<GroupView>,
    journal: Rc<Journal>,
    lifecycle: Rc<Handle>,
}

impl<'a> NodeParts<'a> {
    fn new(settings: &'a Settings, group: &Group, journal: Journal, beginning: Beginning) -> Self {
        let view = Rc::new(GroupView::new(settings, group));
        let observed = Rc::clone(&view);
        let lifecycle = Handle::new(beginning, move || observed.facts());
        Self { settings, view, journal: Rc::new(journal), lifecycle: Rc::new(lifecycle) }
    }

    fn connect_peers(
        &self,
        own: Peer,
        disk: StdDisk,
        keys: KeyFile,
        sockets: Sockets,
    ) -> Rc<Peers> {
        let inbox = Rc::new(Inbox::default());
        let access = Access::new(self.settings, disk, keys, Rc::clone(&inbox));
        let view = Rc::clone(&self.view);
        let mut peers = Peers::new(
            own,
            self.settings.peer_advertise.clone(),
            PeerLimits::default(),
            inbox,
            Rc::clone(&self.journal),
            Rc::new(access),
            move |node| view.member_name(node),
        );

        let view = Rc::clone(&self.view);
        peers.run_verdict = Box::new(move |node, run| view.run_verdict(node, run));
        peers.sockets = sockets;
        peers.lifecycle = Box::new(PeerHooks(Rc::clone(&self.lifecycle)));
        Rc::new(peers)
    }

    /// `remembered` has the client addresses of the members that the key file names.
    fn start_lifecycle(&self, peers: &Rc<Peers>, remembered: Vec<String>) -> Rc<Driver> {
        let Self { settings, view, journal, lifecycle } = self;
        let observed = Rc::clone(view);
        let links = Rc::clone(peers);
        let joiner = Joiner {
            join_addresses: lifecycle.machine().addresses().to_vec(),
            is_named: settings.is_named,
            shard: settings.shard.clone().unwrap_or_else(|| FIRST_NAME.to_owned()),
            own: peers.own(),
            remembered,
            access: Rc::clone(&peers.access),
            peer_address: settings.peer_advertise.clone(),
            status: Box::new(move || observed.membership_status(links.has_remote_peer())),
            logged: RefCell::default(),
        };
        Driver::start(
            settings,
            joiner,
            lifecycle.clone(),
            peers.clone(),
            journal.clone(),
            view.clone(),
        )
    }
}
