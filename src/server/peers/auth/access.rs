//! The secrets that decide which nodes this one talks to: node keys, users and the certificate.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::{Mutex, watch};
use tokio::task::{spawn_blocking, spawn_local};

use crate::acl::Users;
use crate::acl::exposure::Exposure;
use crate::raft::{ClusterId, EntryId};
use crate::replica::group::{Group, Input, KeyReport, KeyRing};
use crate::request::security::PasswordHash;
use crate::server::config::Settings;
use crate::server::config::credentials::Credentials;
use crate::server::disk::key_file::KeyFile;
use crate::server::queues::inbox::Inbox;
use crate::server::queues::own_requests::OwnRequests;
use crate::tls::Tls;
use crate::wal::StdDisk;

/// The secrets of a node. The default has none, and keeps any that it gets only in memory.
#[derive(Default)]
pub struct Access {
    /// The certificate, if it serves the links between nodes.
    pub tls: Option<Arc<Tls>>,
    /// Whether `--peer-tls` asks for TLS on all of them.
    is_tls_only: bool,
    /// Whether the node has `--tls-client-ca`.
    pub(super) demands_client_certificates: bool,
    exposure: Exposure,
    /// The users against which the front end authorises clients, after the last turn.
    users_for_clients: RefCell<Arc<Users>>,
    /// The user and the password that the node was started with.
    pub credentials: Option<Credentials>,
    /// Makes the requests for nodes that ask to join.
    pub requests: Rc<OwnRequests>,
    /// Newcomers wait for this lock, so that they can't guess passwords in parallel.
    pub admitting: Mutex<()>,
    /// The last entry of the log after the last turn.
    pub last_entry: Cell<EntryId>,
    inbox: Rc<Inbox>,
    /// The data directory.
    pub(crate) disk: Option<StdDisk>,
    cluster: Cell<Option<ClusterId>>,
    /// A member refuses rings of this term and later ones. A newcomer doesn't know the term.
    first_refused_term: Cell<Option<u64>>,
    users: RefCell<Arc<Users>>,
    /// A key gets here only when it is on the disk.
    ring: watch::Sender<KeyRing>,
    /// The content of the file. It is locked during a write.
    saved: Arc<Mutex<KeyFile>>,
}

impl Access {
    /// Starts with the key file of a data directory, and tells the group its ring.
    pub fn new(settings: &Settings, disk: StdDisk, saved: KeyFile, inbox: Rc<Inbox>) -> Self {
        let access = Self {
            tls: settings.tls.clone().filter(|tls| tls.serves_nodes()),
            is_tls_only: settings.requires_peer_tls,
            demands_client_certificates: settings
                .tls
                .as_ref()
                .is_some_and(|tls| tls.demands_client_certificates()),
            exposure: settings.exposure.clone(),
            credentials: settings.credentials.clone(),
            requests: Rc::new(OwnRequests::new(Rc::clone(&inbox))),
            inbox,
            disk: Some(disk),
            saved: Arc::new(Mutex::new(saved.clone())),
            ..Self::default()
        };
        access.publish(saved.ring);
        access
    }

    /// The node keys.
    pub fn ring(&self) -> KeyRing {
        self.ring.borrow().clone()
    }

    /// The node keys by which a caller shows that it is a member. The provisional key is no secret,
    /// so it counts only if the caller would need none.
    pub(in crate::server) fn ring_for_caller(&self, has_tls: bool) -> KeyRing {
        if self.may_skip_proof(has_tls) { self.ring() } else { self.ring().only_secret() }
    }

    /// The node keys, as a member hands them to another node.
    pub fn ring_to_send(&self) -> KeyRing {
        KeyRing { is_closed: !self.users().admits_any_node(), ..self.ring() }
    }

    /// The users after the last turn.
    pub fn users(&self) -> Arc<Users> {
        Arc::clone(&self.users.borrow())
    }

    /// The node's password, if it demands that although its cluster requires no login.
    pub(super) fn demanded_password(&self) -> Option<PasswordHash> {
        self.users_for_clients.borrow().demanded_password()
    }

    /// The edited `requirepass` that only this node admits for the user with this name, if any.
    pub(super) fn edited_password(&self, name: &str) -> Option<PasswordHash> {
        self.users_for_clients.borrow().edited_password(name)
    }

    /// Whether protected mode keeps other machines out.
    pub(in crate::server) fn is_protected(&self) -> bool {
        self.exposure.is_protected(&self.users_for_clients.borrow())
    }

    /// Whether the cluster, or this node's own flag, forbids a link without TLS.
    pub fn requires_tls(&self) -> bool {
        self.is_tls_only || self.users.borrow().requires_tls
    }

    /// The cluster that this node has joined, if any.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster.get()
    }

    /// Whether a caller may be taken for a node without a proof of any secret. If the ports for clients
    /// demand a password or a certificate, the peer port must not be a way around that.
    pub fn may_skip_proof(&self, has_tls: bool) -> bool {
        self.demanded_password().is_none() && (has_tls || !self.demands_client_certificates)
    }

    /// Whether only the certificates of clients guard the data. A caller at the peer port then has
    /// nothing to prove, so it must not move this node into its own cluster.
    pub(crate) fn has_only_client_ca(&self) -> bool {
        self.demands_client_certificates && self.credentials.is_none() && !self.is_tls_only
    }

    /// Checks that a delivered ring can be the leader's. A leader that is refused tries again.
    pub fn check_delivery(&self, ring: &KeyRing) -> Result<(), String> {
        self.ring.borrow().check_delivery(ring, self.first_refused_term.get())
    }

    /// Signals each change after which open connections have to be checked again.
    pub fn changes(&self) -> watch::Receiver<KeyRing> {
        self.ring.subscribe()
    }

    /// Notes the cluster of this node. From now on, it takes no key of another one.
    pub fn bind(&self, cluster: ClusterId) {
        self.cluster.set(Some(cluster));
        if self.ring().cluster != cluster.0 {
            self.publish(KeyRing { cluster: cluster.0, ..KeyRing::default() });
        }
    }

    /// Copies what handshakes need from the group, after each turn: the last entry, the users, and
    /// the terms whose leaders may deliver node keys. Open connections are checked again if the rule
    /// for TLS changes.
    pub fn observe(&self, group: &Group) {
        let users = group.users();
        let raft = group.raft();
        self.last_entry.set(raft.last());
        self.users_for_clients.replace(Arc::clone(group.users_for_clients()));
        self.first_refused_term.set(KeyRing::first_refused_term(raft));

        if self.users.borrow().hash() != users.hash() {
            let previous = self.users.replace(Arc::clone(users));
            if previous.requires_tls != users.requires_tls {
                // Open connections watch the ring, so this makes them check their TLS again.
                self.ring.send_modify(|_| {});
            }
        }

        if !self.ring.borrow().is_demanded && group.is_migrated() {
            self.publish(KeyRing { is_demanded: true, ..self.ring() });
        }
    }

    fn is_foreign(&self, ring: &KeyRing) -> bool {
        self.cluster().is_some_and(|own| own.0 != ring.cluster)
    }

    fn publish(&self, ring: KeyRing) {
        if !self.is_foreign(&ring) {
            self.ring.send_modify(|own| own.adopt(ring));
            self.inbox.submit(Input::NodeKey(Box::new(KeyReport::Stored(self.ring()))));
        }
    }

    /// Changes the key file, and uses its ring once it is durable.
    pub async fn update(self: &Rc<Self>, change: impl FnOnce(&mut KeyFile)) -> Result<(), String> {
        let mut saved = Arc::clone(&self.saved).lock_owned().await;
        let mut new = KeyFile { ring: self.ring(), addresses: saved.addresses.clone() };
        change(&mut new);
        if self.is_foreign(&new.ring) {
            return Err("the node key belongs to another cluster".to_owned());
        }
        if new == *saved {
            return Ok(());
        }

        let access = Rc::clone(self);
        // A task of its own finishes the write even if the caller stops waiting.
        let write = spawn_local(async move {
            if let Some(disk) = access.disk.clone()
                && !new.ring.keys.is_empty()
            {
                let content = new.clone();
                spawn_blocking(move || content.save(&disk)).await??;
            }
            access.publish(new.ring.clone());
            *saved = new;
            std::io::Result::Ok(())
        });
        let written = write.await.unwrap_or_else(|error| Err(error.into()));
        written.map_err(|error| format!("cannot store the node key: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use bytes::Bytes;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::acl::exposure::DENIED;
    use crate::raft::NodeId;
    use crate::replica::group::Peer;
    use crate::replica::group::{NodeKey, Ticket};
    use crate::replica::lifecycle::machine::Beginning;
    use crate::replica::lifecycle::plan::Way;
    use crate::replica::peer::{Intent, LinkClass, Step};
    use crate::request::Reply;
    use crate::request::security::SecurityChange;
    use crate::server::config::PeerLimits;
    use crate::server::disk::journal::Journal;
    use crate::server::frontend::Durations;
    use crate::server::lifecycle::handle::Handle;
    use crate::server::lifecycle::peer_hooks::PeerHooks;
    use crate::server::peers::auth::{accept, enrol};
    use crate::server::peers::{Peers, dial, incoming};
    use crate::tiers::few_or_all;
    use crate::util::format::Format;
    use crate::util::format::Program;

    fn ring(byte: u8) -> KeyRing {
        let keys = vec![NodeKey([byte; 32])];
        let stamp = (byte.into(), 0);
        KeyRing { cluster: 9, keys, stamp, is_demanded: true, ..KeyRing::default() }
    }

    #[test]
    fn the_provisional_key_does_not_stand_in_for_a_client_certificate() {
        let mut ring = KeyRing::without_keys(9, Format::V1);
        assert!(ring.add_provisional_key(Format::V1));
        let access = Access { demands_client_certificates: true, ..Access::default() };
        access.publish(ring.clone());

        for (has_tls, accepted) in [(true, ring.keys), (false, Vec::new())] {
            assert_eq!(access.ring_for_caller(has_tls).keys, accepted);
        }
    }

    fn member_with_auth() -> Rc<Peers> {
        let inbox = Rc::new(Inbox::default());
        let requests = Rc::new(OwnRequests::new(Rc::clone(&inbox)));
        // The users for clients stay open, so the member is also protected.
        let of_nodes = vec!["192.0.2.1:4001".parse().unwrap()];
        let exposure = Exposure { of_nodes, has_protected_mode: true, ..Exposure::default() };
        let access = Rc::new(Access { requests, exposure, ..Access::default() });
        let enable_auth = SecurityChange::administrator("default", PasswordHash::of(b"right"));
        access.users.replace(Arc::new(Users::default().changed(1, &enable_auth).unwrap()));
        access.publish(ring(1));

        let own = Peer {
            node: NodeId(1),
            cluster: Some(ClusterId(9)),
            name: "a".to_owned(),
            client_address: String::new(),
            rebuild: false,
            member: true,
            program: Program::current(),
            run: Default::default(),
            machine_limit_bytes: None,
            read_replica: false,
        };

        let reports = Default::default();
        let journal = Rc::new(Journal::new(None, reports, Durations::default().sync));
        let mut peers =
            Peers::new(own, String::new(), PeerLimits::default(), inbox, journal, access, |_| None);

        let beginning = Beginning {
            flags: Default::default(),
            discovery: Default::default(),
            way: Way::Resume,
            node: NodeId(1),
            cluster: Some(ClusterId(9)),
            remembers_members: false,
        };
        peers.lifecycle = Box::new(PeerHooks(Rc::new(Handle::new(beginning, Default::default))));
        Rc::new(peers)
    }

    /// Sends steps that mostly follow an admission. Returns whether the member gave nothing away.
    async fn try_as_stranger(rng: &mut SmallRng, member: &Peers, address: &str) -> bool {
        let mut hello = member.hello(LinkClass::Urgent, rng.random_bool(0.7).then_some(NodeId(1)));
        hello.sender.node = NodeId(2);
        let access = Access::default();
        let patience = Duration::from_secs(60);
        access.publish(ring(2));

        let intents = [
            Intent::Link,
            Intent::Join,
            Intent::Deliver,
            Intent::Ask,
            Intent::Found,
            Intent::Rebuild,
            Intent::Invite,
        ];
        let intent = intents[rng.random_range(0..intents.len())];
        let mut talk = match dial::open(address, &hello, intent, &access, patience).await {
            Ok(opened) if intent != Intent::Link => opened.talk,
            other => return other.is_err() && intent == Intent::Link,
        };

        for place in 0..5 {
            let mut bytes = Bytes::from([&b"A"[..], &rng.random::<[u8; 32]>()].concat());
            bytes.truncate(rng.random_range(0..200));
            let user = ["default", "other"][rng.random_range(0..2)].to_owned();
            let kind = if rng.random_bool(0.7) { place } else { rng.random_range(0..7) };
            let step = match kind {
                0 => Step::Apply(user, rng.random(), vec![bytes; rng.random_range(0..6)]),
                1 => Step::Chosen(rng.random_range(0..6)),
                2 => Step::Password(bytes),
                3 => Step::Done,
                4 => Step::Ring(ring(2)),
                5 => Step::Rebuild(crate::request::RebuildReason::Unwanted(1)),
                _ => Step::Offer(vec![1, 2], ring(2)),
            };
            // The member may have closed the connection already.
            let _ = talk.send(step).await;
        }

        let _ = talk.stream.shutdown().await;
        loop {
            match talk.receive().await {
                Ok(Step::Answers(_)) => {}
                last => return last.is_err() && member.access.ring() == ring(1),
            }
        }
    }

    #[tokio::test]
    async fn a_protected_node_answers_another_machine_without_the_key_only_an_inspection() {
        use Intent::{Ask, Deliver, Found, Inspect, Invite, Join, Link, Rebuild};

        let member = member_with_auth();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        for intent in [Link, Join, Deliver, Ask, Found, Rebuild, Invite, Inspect] {
            let serve = async {
                let (socket, source) = listener.accept().await?;
                let first_byte = 0;
                let (mut talk, hello) = accept::greet(socket, first_byte, &member).await?;
                let opening = accept::open(&mut talk, &hello, source.ip(), &member).await?;
                let is_remote = true;
                accept::check(&mut talk, &hello, opening, source.ip(), is_remote, &member).await
            };
            let call = async {
                let hello = member.hello(LinkClass::Urgent, None);
                let access = Access::default();
                let opened = dial::open(&address, &hello, intent, &access, Duration::from_secs(60));
                let mut talk = opened.await?.talk;
                match intent {
                    Link | Deliver | Inspect => talk.receive().await.map(drop),
                    _ => enrol::log_in(&mut talk, &access, true).await.map(drop),
                }
            };

            let (_, result) = tokio::join!(serve, call);
            match result {
                Ok(()) => assert_eq!(intent, Inspect),
                Err(error) => assert!(error.to_string().contains(DENIED), "{intent:?}: {error}"),
            }
        }
    }

    #[tokio::test]
    async fn a_member_that_has_missed_the_first_password_catches_up_before_it_admits() {
        let member = member_with_auth();
        member.access.users.take();
        member.access.bind(ClusterId(9));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();

        let newcomer = async {
            spawn_local(incoming::accept(listener, Rc::clone(&member)));
            let hello = member.hello(LinkClass::Urgent, None);
            let access = Rc::default();
            let opened =
                dial::open(&address, &hello, Intent::Join, &access, Duration::from_secs(60));
            enrol::apply(&mut opened.await?.talk, &access, true).await
        };

        let tasks = tokio::task::LocalSet::new();
        tokio::select! {
            result = tasks.run_until(newcomer) => panic!("the member didn't wait: {result:?}"),
            () = member.inbox.turn_requested() => {}
        }
        assert!(member.inbox.open().iter().any(|input| matches!(input, Input::CatchUp { .. })));
    }

    #[tokio::test]
    async fn fuzz_a_member_that_has_auth_with_the_steps_of_strangers() {
        let number = |name| std::env::var(name).map_or(0, |text| text.parse::<u64>().unwrap());
        let first = number("FUZZ_SEED");
        let member = member_with_auth();
        let until = Instant::now() + Duration::from_secs(number("FUZZ_SECONDS"));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();

        let strangers = async {
            spawn_local(incoming::accept(listener, Rc::clone(&member)));
            for seed in (first..)
                .take_while(|seed| seed - first < few_or_all(10, 100) || Instant::now() < until)
            {
                let is_safe =
                    try_as_stranger(&mut SmallRng::seed_from_u64(seed), &member, &address).await;
                assert!(is_safe, "FUZZ_SEED={seed} cargo test --lib fuzz");
            }
        };

        let replica = async {
            loop {
                member.inbox.turn_requested().await;
                for input in member.inbox.open().drain(..) {
                    let Input::CatchUp { connection: number } = input else { return input };
                    let ticket = Ticket { connection: Ticket::CATCH_UP, number };
                    member
                        .access
                        .requests
                        .take_replies(&mut vec![(ticket, Reply::Answers(vec![]))]);
                }
            }
        };

        let tasks = tokio::task::LocalSet::new();
        tokio::select! {
            () = tasks.run_until(strangers) => {}
            input = replica => panic!("a stranger has reached the router: {input:?}"),
        }
    }
}
