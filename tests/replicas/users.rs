//! A request is authorised against the users in the state from which it is answered.

use std::time::Duration;

use raftcache::acl::{AuthContext, Login, Users};
use raftcache::fsm::{Action, Fsm, Limits, Proposal};
use raftcache::raft::{EntryId, Membership, NodeId, ReadMode, SnapshotMeta};
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::security::Rule;
use raftcache::request::{
    Batch, Command, ErrorKind, Key, Reply, Request, SecurityChange, SessionStamp,
};
use raftcache::server::frontend::Output;
use raftcache::util::format::Format;
use raftcache::wal::StdDisk;
use raftcache::wal::snapshot_file::{SnapshotReader, SnapshotWriter};

use crate::cluster::{CLUSTER, Cluster, id, remaining_node};
use crate::collections::call;
use crate::front_end::Client;
use crate::members::{is_voter, join};
use crate::read_permits::read_without_turn;
use crate::{error, get, increment, is_stored, set, stale, value};

fn set_user(name: &str, rules: &str) -> Request {
    let rules = rules.split(' ').filter_map(|rule| Rule::parse(rule.as_bytes()).unwrap());
    Request::Secure(SecurityChange::SetUser { name: name.to_owned(), rules: rules.collect() })
}

/// Changes the user `default` through the leader.
fn change(cluster: &mut Cluster, rules: &str) {
    let reply = cluster.call(cluster.leader().unwrap(), 9, set_user("default", rules));
    assert!(matches!(reply, Reply::Answers(_)), "{reply:?}");
}

/// Three nodes with the key `k`: the leader, and both followers.
fn three(settings: impl FnOnce(&mut Cluster)) -> (Cluster, [NodeId; 3]) {
    let mut cluster = Cluster::with(3, settings);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    assert!(is_stored(&cluster.call(leader, 9, set("k", "v"))));
    cluster.run_ms(200);
    (cluster, [leader, follower, remaining_node(leader, follower)])
}

fn users_hash(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.nodes[&node].router.group().users().hash()
}

fn is_denied(reply: Reply) -> bool {
    matches!(reply, Reply::Error(ErrorKind::NoPermission, _))
}

#[test]
fn on_a_lagging_follower_only_stale_reads_are_checked_against_old_permissions() {
    for mode in [ReadMode::Lease, ReadMode::ReadIndex] {
        let (mut cluster, [leader, follower, _]) = three(|cluster| cluster.read_mode = mode);
        for (rule, denies) in [("resetkeys", true), ("allkeys", false)] {
            cluster.cut_links.insert((leader, follower));
            change(&mut cluster, rule);
            let is_served = read_without_turn(&mut cluster, leader, 1, "k").is_some();
            assert_eq!(is_served, !denies && mode == ReadMode::Lease);
            assert_eq!(is_denied(cluster.call(follower, 1, stale("k"))), !denies);
            cluster.cut_links.clear();
            let read = cluster.send(follower, 2, get("k"));
            let write = cluster.send(follower, 3, set("k", "v"));
            assert_eq!([read, write].map(|it| is_denied(cluster.wait_for(it))), [denies; 2]);
            assert_eq!(is_denied(cluster.call(follower, 1, stale("k"))), denies);
        }
    }
}

#[test]
fn a_new_leader_applies_the_last_change_before_it_authorises_a_write() {
    let (mut cluster, [leader, one, another]) = three(|_| {});
    change(&mut cluster, "-set");
    cluster.kill(leader);
    cluster.run_until("another leader", |cluster| cluster.leader().is_some());
    assert_eq!(users_hash(&cluster, cluster.leader().unwrap()), 0, "the change isn't applied yet");
    for write in [one, another].map(|node| cluster.send(node, 1, set("k", "w"))) {
        assert!(is_denied(cluster.wait_for(write)));
    }
    assert_eq!(value(&cluster.call(one, 1, get("k"))).unwrap(), "v");
}

fn keeps_administrator(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(ErrorKind::Refused, why) if why.contains("last administrator"))
}

#[test]
fn the_last_administrator_loses_neither_its_login_nor_its_permission() {
    let (mut cluster, [leader, follower, _]) = three(|_| {});
    // None of these users can take the place of `default`.
    for (name, rules) in [
        ("is_off", "off >pw +@all"),
        ("lacks_password", "on +@all"),
        ("lacks_permission", "on >pw +@all -acl|setuser"),
    ] {
        cluster.call(leader, 1, set_user(name, rules));
    }
    let before = users_hash(&cluster, leader);
    for rules in ["off", "reset", "resetpass", "-@all", "-@admin", "-acl", "-acl|setuser"] {
        let reply = cluster.call(follower, 1, set_user("default", rules));
        assert!(keeps_administrator(&reply), "{rules}: {reply:?}");
    }
    assert_eq!(users_hash(&cluster, leader), before);

    change(&mut cluster, "reset on nopass +acl|setuser");
    cluster.call(leader, 1, set_user("admin", "on >pw +acl|setuser"));
    change(&mut cluster, "off");
}

#[test]
fn of_two_administrators_who_remove_each_other_at_once_one_remains() {
    let (mut cluster, [leader, one, another]) = three(|_| {});
    for name in ["a", "b"] {
        cluster.call(leader, 1, set_user(name, "on nopass +@all"));
    }
    change(&mut cluster, "off");

    let users = cluster.nodes[&leader].router.group().users().clone();
    for (node, name, other) in [(one, "a", "b"), (another, "b", "a")] {
        let login = Login::lasting(users.find(name.as_bytes()).unwrap());
        let auth = AuthContext { login, ..AuthContext::default() };
        let request = Request::Secure(SecurityChange::DeleteUsers(vec![other.to_owned()]));
        let ticket = Ticket { connection: 7, number: 0 };
        cluster.input(node, Input::Request { ticket, request, auth });
    }
    cluster.run_ms(200);

    let users = cluster.nodes[&leader].router.group().users();
    assert_eq!(users.iter().filter(|user| user.is_on).count(), 1);
}

#[test]
fn a_stored_change_that_removes_the_last_administrator_is_still_applied() {
    let Request::Secure(change) = set_user("default", "off") else { unreachable!() };
    let users = Users::default().changed_in(Format::FLOOR, 1, &change).unwrap();
    assert!(!users.default_user().is_on);
}

#[test]
fn a_restarted_node_forgets_a_change_that_was_never_committed() {
    let (mut cluster, [leader, one, another]) = three(|_| {});
    cluster.cut_links.extend([(leader, one), (leader, another)]);
    cluster.send(leader, 1, set_user("default", "-get"));
    cluster.run_ms(20);
    cluster.restart(leader);
    assert_ne!(users_hash(&cluster, leader), 0);
    cluster.run_until("another leader", |cluster| cluster.leader().is_some());
    cluster.cut_links.clear();
    assert_eq!(value(&cluster.call(leader, 2, get("k"))).unwrap(), "v");
}

/// Lets a follower miss a change of `default`, and returns the cluster while it loads the snapshot.
fn loading_change(rules: &str) -> (Cluster, NodeId, NodeId) {
    let (mut cluster, [leader, follower, _]) = three(|cluster| cluster.snapshot_log_bytes = 4000);
    let journal = cluster.kill(follower);
    change(&mut cluster, rules);
    let changed = cluster.nodes[&leader].router.group().raft().applied();
    cluster.run_until_mut("a compaction", |cluster| {
        cluster.call(leader, 1, set("k", &"v".repeat(500)));
        cluster.nodes[&leader].journal_entries().iter().all(|entry| entry.id > changed)
    });
    cluster.start(follower.0, journal);
    cluster.nodes.get_mut(&follower).unwrap().files.loads_slowly = true;
    cluster.run_until("the snapshot", |cluster| cluster.raft(follower).is_loading());
    (cluster, leader, follower)
}

#[test]
fn a_node_that_loads_a_snapshot_calls_no_password_wrong() {
    let (cluster, _, follower) = loading_change("-keys");
    let mut client = Client::connect(cluster, follower);
    let rules = Vec::from_iter(Rule::parse(b">old").unwrap());
    let change = SecurityChange::SetUser { name: "default".into(), rules };
    let users = Users::default().changed_in(Format::NEWEST, 1, &change).unwrap();
    client.outputs.push(Output::Users(users.into()));

    for (is_loading, error) in [(true, "-LOADING"), (false, "-WRONGPASS")] {
        client.cluster.nodes.get_mut(&follower).unwrap().files.loads_slowly = is_loading;
        client.run_ms(1000);
        assert_eq!(client.cluster.raft(follower).is_loading(), is_loading);

        client.send(&["AUTH new".to_owned()]);
        for _ in 0..50 {
            client.instant += Duration::from_millis(100);
            client.run_ms(100);
        }
        let reply = client.take_replies();
        assert!(reply.starts_with(error), "{reply}");
    }
}

#[test]
fn a_follower_gets_the_users_of_a_snapshot_before_its_keys() {
    let (mut cluster, leader, follower) = loading_change("-get");
    assert_eq!(users_hash(&cluster, follower), users_hash(&cluster, leader));
    cluster.nodes.get_mut(&follower).unwrap().files.loads_slowly = false;
    assert!(is_denied(cluster.call(follower, 1, get("k"))));
    assert_eq!(users_hash(&cluster, follower), users_hash(&cluster, leader));
}

/// Otherwise a user could read the stored replies of another, or use up its sequence numbers, so
/// that its writes are acknowledged without being executed.
#[test]
fn a_session_serves_only_the_user_who_opened_it() {
    let (mut cluster, [leader, ..]) = three(|_| {});
    cluster.call(leader, 1, set_user("app", "on nopass ~own +set"));
    let user = cluster.nodes[&leader].router.group().users().find(b"app").unwrap().id;
    let Reply::SessionOpened { session } = cluster.call(leader, 1, Request::OpenSession) else {
        panic!("no session")
    };
    let stamped = |request, sequence| {
        let Request::Run { batch, consistency, .. } = request else { unreachable!() };
        Request::Run { batch, consistency, session: Some(SessionStamp { session, sequence }) }
    };
    let private = cluster.call(leader, 1, stamped(increment("n"), 1));
    for number in [1, 2] {
        let (ticket, request) = (Ticket { connection: 2, number }, stamped(set("own", ""), number));
        let auth = AuthContext { login: Login { user, password: None }, ..AuthContext::default() };
        cluster.input(leader, Input::Request { ticket, request, auth });
        assert_ne!(cluster.wait_for((leader, ticket)), private);
    }
    assert!(is_stored(&cluster.call(leader, 1, stamped(set("k", "w"), 2))));
    assert_eq!(value(&cluster.call(leader, 1, get("k"))).unwrap(), "w");
}

#[test]
fn a_follower_that_has_missed_off_and_on_brings_no_login_back() {
    let (mut cluster, [leader, follower, _]) = three(|_| {});
    let declare = set_user("app", "reset on >pw ~* +@all");
    cluster.call(leader, 1, declare.clone());
    for (number, (rule, lasts)) in (1..).zip([("off", false), ("reset", false), ("<pw", true)]) {
        let login =
            Login::lasting(cluster.nodes[&leader].router.group().users().find(b"app").unwrap());
        cluster.cut_links.insert((leader, follower));
        cluster.call(leader, 1, set_user("app", rule));
        cluster.call(leader, 1, declare.clone());
        cluster.cut_links.clear();
        let (ticket, auth) =
            (Ticket { connection: 2, number }, AuthContext { login, ..AuthContext::default() });
        cluster.input(follower, Input::Request { ticket, request: set("k", "w"), auth });
        assert_eq!(is_stored(&cluster.wait_for((follower, ticket))), lasts, "{rule}");
    }
}

#[test]
fn a_newcomer_serves_no_key_until_it_knows_the_users() {
    let (mut cluster, [leader, ..]) = three(|cluster| cluster.applied_bytes_per_turn = 1);
    (0..50).for_each(|_| drop(cluster.call(leader, 1, set("k", "v"))));
    change(&mut cluster, "-get");
    cluster.start_newcomer(4);
    for request in [stale("k"), get("k"), set("k", "w")] {
        assert_eq!(error(&cluster.call(id(4), 1, request)).0, ErrorKind::NoLeader);
    }
    assert!(matches!(cluster.call(id(4), 1, Request::Status), Reply::Status(_)));
    cluster.send(leader, 1, join(4));
    cluster.run_until_mut("a voter with the users", |cluster| {
        let reply = cluster.call(id(4), 1, stale("k"));
        error(&reply).0 == ErrorKind::NoPermission && is_voter(cluster, id(4))
    });
}

/// Opens sessions for a user, each with a reply that holds the key `k`. Returns their ids.
fn open_sessions(fsm: &mut Fsm, user: u64, count: usize, value_bytes: usize) -> Vec<u64> {
    let mut apply = |action| fsm.apply(fsm.applied() + 1, &Proposal { stamp_ms: 1, action });
    let batch = Batch::of(Command::set(Key::new("k"), vec![0; value_bytes]));
    apply(Action::Run { batch, session: None });
    let open = |_| {
        let opened = apply(Action::OpenSession(user));
        let Reply::SessionOpened { session: id } = opened else { panic!("{opened:?}") };
        let session = Some(SessionStamp { session: id, sequence: 1 });
        apply(Action::Run { batch: Batch::of(Command::Get(Key::new("k"))), session });
        id
    };
    (0..count).map(open).collect()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn from_format_3_on_a_user_pushes_out_only_its_own_sessions() {
    for format in [Format::V2, Format::V3, Format::NEWEST] {
        // The first flood exceeds the number of sessions, and the second their memory.
        for (earlier, flood, value_bytes) in [(6000, 10_001, 0), (260, 300, 250_000)] {
            let mut fsm = Fsm::new(Limits::default());
            fsm.apply_format(1, format, None);
            let are_open =
                |fsm: &Fsm, ids: &[u64]| ids.iter().all(|&id| fsm.owner_of_session(id).is_some());
            let earlier = open_sessions(&mut fsm, 1, earlier, value_bytes);
            let flood = open_sessions(&mut fsm, 2, flood, value_bytes);
            assert!(format == Format::V2 || !are_open(&fsm, &flood));
            let later = open_sessions(&mut fsm, 3, 10, value_bytes);
            assert!(are_open(&fsm, &later));
            assert_eq!(are_open(&fsm, &earlier), format >= Format::V3);
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_full_sessions_of_many_users_fit_into_a_snapshot() {
    let mut fsm = Fsm::new(Limits::default());
    fsm.apply_format(1, Format::NEWEST, None);
    let newest = [1, 2, 3, 4, 5].map(|user| open_sessions(&mut fsm, user, 270, 250_000)[269]);
    assert!(newest.iter().all(|&id| fsm.owner_of_session(id).is_some()));
    // Further users take what is left, and still can't shut out the last one.
    for (user, value_bytes) in (6..).zip([250_000, 10_000, 0].map(|it| [it; 12]).concat()) {
        open_sessions(&mut fsm, user, 40, value_bytes);
    }
    let latest = open_sessions(&mut fsm, 99, 1, 0)[0];
    assert_eq!(fsm.owner_of_session(latest), Some(99));
    let temp = tempfile::tempdir().unwrap();
    let (disk, last) = (StdDisk::open(temp.path()).unwrap(), EntryId::new(1, 1));
    let meta = SnapshotMeta { last, membership: Membership::default() };
    let writer = SnapshotWriter::create(&disk, CLUSTER, &meta, &fsm.begin_snapshot().encoded());
    writer.unwrap().finish(last.index).unwrap();
    SnapshotReader::open(&disk, CLUSTER, last).unwrap();
}

#[test]
fn sort_needs_permission_for_its_target_and_with_a_pattern_for_all_keys() {
    let (mut cluster, [_, follower, _]) = three(|_| {});
    let lines = ["SORT a BY nosort STORE a2", "SORT a BY a*", "SORT_RO a GET *", "SORT a STORE k"];
    for (rules, allowed) in [("resetkeys ~a*", 1), ("%R~*", 3), ("%W~k", 4)] {
        change(&mut cluster, rules);
        for (place, line) in lines.into_iter().enumerate() {
            assert_eq!(
                is_denied(cluster.call(follower, 1, call(line))),
                place >= allowed,
                "{line}"
            );
        }
    }
}
