//! Tables of decisions.

mod interleavings;

use std::time::Duration;

use crate::raft::{ClusterId, Member, Membership, NodeId, Time};
use crate::replica::lifecycle::calls::{CallKind, LISTEN_FOR, PeerCall};
use crate::replica::lifecycle::decision::*;
use crate::replica::lifecycle::facts::LifecycleFacts;
use crate::replica::lifecycle::join_list::JoinList;
use crate::replica::lifecycle::machine::{Beginning, Event, Lifecycle, LifecycleAction};
use crate::replica::lifecycle::plan::{Directory, Plan, StartFlags, plan_start};
use crate::replica::peer::{JoinStage, JoinState};

/// The nodes behind each address of a list.
type Nodes<'a> = &'a [&'a [&'a JoinState]];

fn own(node: u128) -> Own {
    Own { node, is_willing: true, is_read_replica: false, is_closed: false }
}

fn join_state(node: u128, stage: JoinStage) -> JoinState {
    let [client_address, peer_address, list] = [":1", ":2", "x:1,y:1"].map(str::to_owned);
    JoinState { node, name: format!("n{node}"), client_address, peer_address, list, stage }
}

fn waiting(node: u128, voters: &[u128]) -> JoinState {
    join_state(node, JoinStage::Waiting { voters: voters.to_vec(), is_forced: false })
}

fn member(node: u128, cluster: u128, has_leader: bool) -> JoinState {
    join_state(node, JoinStage::Joined { cluster, has_log: true, has_leader })
}

fn address(place: usize) -> String {
    format!("{}:1", char::from(b'a' + place as u8))
}

fn answer(place: usize, nodes: Vec<JoinState>) -> Answer {
    let address = address(place);
    let silent = Failure::Silent(format!("cannot reach {address}"));
    Answer {
        address,
        nodes: if nodes.is_empty() { Err(silent) } else { Ok(nodes) },
        is_proved: false,
    }
}

/// The answers of `a:1`, `b:1` and so on. An address without nodes is silent.
fn list(nodes: Nodes) -> Vec<Answer> {
    let owned = nodes.iter().map(|nodes| nodes.iter().map(|&node| node.clone()).collect());
    owned.enumerate().map(|(place, nodes)| answer(place, nodes)).collect()
}

#[track_caller]
fn assert_says(result: impl std::fmt::Debug, parts: &str) {
    let text = format!("{result:?}");
    assert!(parts.split(" … ").all(|part| text.contains(part)), "no {parts:?} in {text}");
}

#[test]
fn a_read_replica_takes_no_part_in_bootstrapping() {
    let [two, three] = &[2, 3].map(|node| waiting(node, &[2, 3]));
    let [replica, other] = &[1, 4].map(|node| join_state(node, JoinStage::ReadReplica));
    let decide_as = |own, nodes: Nodes| decide(own, &list(nodes), &[], None);

    // The read replica has the smallest identity.
    let all: Nodes = &[&[replica], &[two], &[three]];
    assert_says(decide_as(own(2), all), "Found … voters: [2, 3]");
    assert_says(decide_as(own(3), all), "Agree(\"b:1 will bootstrap");
    assert_says(decide_as(own(2), &[&[replica], &[two]]), "Found … voters: [2]");

    // Read replicas make no majority of the list, whatever the operator says.
    let mostly_replicas = list(&[&[replica], &[other], &[two], &[]]);
    assert_says(decide(own(2), &mostly_replicas, &[address(3)], None), "needs most nodes");

    let own = Own { is_willing: false, is_read_replica: true, ..own(1) };
    assert_says(decide_as(own, all), "Wait(\"this read replica joins once … ReadReplica");
    assert_says(decide_as(own, &[&[two], &[three]]), "Unlisted");
    assert_says(decide_as(own, &[&[replica], &[&member(2, 7, true)]]), "Join([\"b:1\"])");
}

#[test]
fn an_empty_node_decides_by_the_answers() {
    let [one, two, three] = &[1, 2, 3].map(|node| waiting(node, &[1, 2, 3]));
    let unready = &waiting(3, &[]);
    let other = &waiting(3, &[1, 3, 4]);
    let twin = &JoinState { name: "n2".into(), ..three.clone() };
    let never = &join_state(3, JoinStage::Unwilling);
    let led = &member(2, 7, true);
    let unled = &member(2, 7, false);
    let foreign = &member(3, 8, true);

    let table: [(u128, Nodes, &str); 18] = [
        (1, &[&[one], &[two], &[three]], "Found … \"a:2\" … \"b:1\" … \"c:2\""),
        (1, &[&[three], &[one], &[two]], "Found"),
        (2, &[&[one], &[two], &[three]], "Agree(\"a:1 will bootstrap the cluster"),
        (1, &[&[one], &[two], &[unready]], "Agree(\"c:1 isn't ready … x:1,y:1 … a:1,b:1,c:1"),
        (1, &[&[one], &[two], &[other]], "Wait(\"c:1 waits for other … x:1,y:1 … a:1,b:1,c:1"),
        (1, &[&[one], &[two], &[]], "Wait(\"cannot reach c:1 … `cachecli bootstrap --without c:1`"),
        (1, &[&[one], &[], &[]], "Wait … b:1 … c:1 … needs most nodes"),
        (1, &[&[one], &[two, three]], "Wait(\"b:1 leads to several nodes"),
        (1, &[&[one], &[two], &[two]], "Wait(\"b:1 and c:1 lead to the same node"),
        (1, &[&[one], &[one]], "Wait(\"a:1 and b:1 lead to the same node"),
        (1, &[&[one], &[two], &[twin]], "Wait(\"two nodes of --join are called"),
        (1, &[&[one], &[two], &[never]], "Wait(\"c:1 won't bootstrap a cluster"),
        (1, &[&[one]], "Wait(\"--join names only this node"),
        (1, &[&[two], &[three]], "Unlisted"),
        (1, &[&[one], &[led], &[]], "Join([\"b:1\"])"),
        (1, &[&[led, three]], "Join([\"a:1\"])"),
        (1, &[&[one], &[unled], &[three]], "Wait(\"b:1 … no majority … cached recover"),
        (1, &[&[one], &[led], &[foreign]], "Wait(\"b:1 … 007 and c:1 … 008 … neither"),
    ];

    for (node, nodes, expected) in table {
        let (decision, stage) = decide(own(node), &list(nodes), &[], None);
        let is_ready = expected.starts_with("Found")
            || expected.starts_with("Agree")
            || expected.contains("waits for other");
        assert_eq!(agrees(&stage, 1, &[1, 2, 3]), is_ready, "{expected}");
        assert!(!agrees(&stage, 2, &[1, 2, 3]) && !agrees(&stage, 1, &[1, 2]), "{expected}");
        assert_says(decision, expected);
    }
}

#[test]
fn a_bootstrap_needs_all_nodes_to_be_willing_and_to_have_the_password() {
    let [one, two] = &[1, 2].map(|node| waiting(node, &[1, 2]));
    let mut answers = list(&[&[one], &[two]]);
    let never = Own { is_willing: false, ..own(1) };
    assert_says(decide(never, &answers, &[], None), "Wait … --bootstrap never … Unwilling");
    assert_says(decide(never, &list(&[&[one], &[&member(2, 7, true)]]), &[], None), "Join");

    let with_password = Own { is_closed: true, ..own(1) };
    answers[0].is_proved = true;
    assert_says(decide(with_password, &answers, &[], None), "Wait(\"b:1 has no password");
    answers[1].is_proved = true;
    assert_says(decide(with_password, &answers, &[], None), "Found");

    answers.push(Answer { nodes: Err(Failure::Refused("wrong".into())), ..answer(2, vec![]) });
    assert_says(decide(with_password, &answers, &[address(2)], None), "Wait(\"wrong");
    assert_says(
        decide(with_password, &answers, &[], Some("c:1")),
        "c:1 contacts … mend this: wrong",
    );
}

#[test]
fn only_a_silent_minority_is_left_out() {
    let [one, two] = &[1, 2].map(|node| waiting(node, &[1, 2]));
    let forced = &join_state(2, JoinStage::Waiting { voters: vec![1, 2], is_forced: true });
    let table: [(Nodes, &[usize], &str); 6] = [
        (&[&[one], &[two], &[]], &[2], "Found … is_forced: true"),
        (&[&[one], &[forced], &[]], &[], "Found … is_forced: false"),
        (&[&[one], &[two], &[]], &[1], "Wait"),
        (&[&[one], &[forced], &[], &[]], &[2, 3], "Wait … needs most nodes"),
        (&[&[one], &[forced], &[&waiting(3, &[])], &[]], &[], "Wait(\"cannot reach d:1"),
        (&[&[one], &[], &[]], &[1, 2], "Wait … needs most nodes"),
    ];
    for (nodes, without, expected) in table {
        let without: Vec<_> = without.iter().copied().map(address).collect();
        assert_says(decide(own(1), &list(nodes), &without, None), expected);
    }

    let answers = list(&[&[one], &[two], &[]]);
    assert_eq!(first_present(&answers, &[address(2)]), None);
    assert_eq!(first_present(&answers, &[address(2), address(1)]), Some(&address(1)));
}

#[test]
fn a_member_leaves_only_a_cluster_in_which_it_has_nothing() {
    let bare = &join_state(1, JoinStage::Joined { cluster: 7, has_log: false, has_leader: false });
    let empty = &waiting(2, &[]);
    let ours = &member(2, 7, false);
    let foreign = &member(2, 8, true);

    let table: [(Holdings, Nodes, &str); 10] = [
        (Holdings::Nothing, &[&[bare], &[foreign]], "StartOver"),
        (Holdings::UnusedCluster, &[&[foreign]], "StartOver"),
        (Holdings::UnusedCluster, &[&[bare], &[empty]], "Stay"),
        (Holdings::Data, &[&[ours], &[foreign]], "Warn … b:1 belongs to another … empty data"),
        (Holdings::Data, &[&[bare], &[empty]], "Stay"),
        (Holdings::Nothing, &[&[bare], &[empty]], "StartOver"),
        (Holdings::Nothing, &[&[bare], &[empty], &[]], "Stay"),
        (Holdings::Nothing, &[&[bare], &[ours]], "Stay"),
        (Holdings::Nothing, &[&[empty], &[empty]], "Stay"),
        (Holdings::Nothing, &[&[bare]], "Stay"),
    ];
    for (holdings, nodes, expected) in table {
        assert_says(review(own(1), 7, holdings, &list(nodes)), expected);
    }

    let with_password = Own { is_closed: true, ..own(1) };
    assert_says(review(with_password, 7, Holdings::UnusedCluster, &list(&[&[foreign]])), "Warn");
    let refused = [Answer { nodes: Err(Failure::Refused("wrong".into())), ..answer(0, vec![]) }];
    assert_says(review(with_password, 7, Holdings::UnusedCluster, &refused), "Warn … wrong");
}

/// A backup of cluster 7.
const BACKUP: Restored =
    Restored { backup: 5, index: 9, original: 7, is_copy: false, is_held: false };

#[test]
fn a_restored_node_decides_by_the_answers() {
    let copy = Restored { is_copy: true, ..BACKUP };
    let held = Restored { is_held: true, ..BACKUP };
    let [smaller, agreed, unaware] =
        &[(1, 2), (3, 2), (3, 3)].map(|(node, to)| join_state(node, BACKUP.stage(to)));
    let different = &join_state(3, Restored { backup: 6, ..BACKUP }.stage(0));
    let old = &member(3, 7, true);
    let unled = &member(3, 7, false);
    let same = &member(4, (1 << 64) | 5, true);

    // The number is the time in milliseconds for which the node has received these answers.
    let table: [(Restored, Nodes, u64, &str); 16] = [
        (BACKUP, &[], 0, "Found"),
        (BACKUP, &[&[agreed], &[&waiting(1, &[])]], 0, "Found"),
        (BACKUP, &[&[&waiting(3, &[3, 4])]], 0, "Wait … an empty cluster"),
        (BACKUP, &[&[smaller]], 0, "Wait … founder: 1"),
        (BACKUP, &[&[unaware]], 0, "Wait … founder: 2"),
        (BACKUP, &[&[different]], 60_000, "Wait … n3 … a:1 … different data … founder: 0"),
        (BACKUP, &[&[]], 9_900, "Wait(\"a:1 doesn't answer"),
        (BACKUP, &[&[]], 10_000, "Found"),
        (BACKUP, &[&[old]], 900, "Wait … old cluster … n3 … repeat … --copy"),
        (BACKUP, &[&[old]], 1000, "Hold"),
        (BACKUP, &[&[unled]], 60_000, "Wait … old cluster"),
        (BACKUP, &[&[same], &[unled]], 0, "Wait … old cluster"),
        (held, &[], 60_000, "Wait … repeat"),
        (held, &[&[same], &[different], &[]], 0, "Join"),
        (copy, &[&[old]], 1000, "Found"),
        (copy, &[&[&member(3, 8, true)]], 1000, "Hold"),
    ];
    for (restored, nodes, ms, expected) in table {
        let mut seen = Sightings::default();
        let at = |ms| restored.decide(2, &list(nodes), None, &mut seen, Duration::from_millis(ms));
        assert_says(&[1, 1 + ms].map(at)[1], expected);
    }

    let refused = [Answer { nodes: Err(Failure::Refused("wrong".into())), ..answer(0, vec![]) }];
    let seen = &mut Sightings::default();
    assert_says(BACKUP.decide(2, &[], Some("x"), seen, HOLD_FOR), "Wait(\"x contacts");
    assert_says(BACKUP.decide(2, &refused, None, seen, HOLD_FOR * 2), "Wait(\"wrong");
    assert_says(BACKUP.decide(2, &[], None, seen, HOLD_FOR * 5 / 2), "Wait(\"a:1 doesn't answer");
}

#[test]
fn a_list_that_can_bootstrap_has_to_name_most_voters() {
    let mut listed = JoinList::new((0..3).map(address).collect());
    listed.end_survey(&list(&[&[&member(1, 7, true)], &[&member(2, 7, true)], &[]]));
    let mut members = Membership::default();
    for (name, node) in ["n1", "n2", "n3", "learner", "n5"].into_iter().zip(1..) {
        members.insert(NodeId(node), Member::test(name, name != "learner"));
        assert_eq!(listed.warning(&members).is_some(), name == "n5");
    }
}

/// Returns one of the empty nodes 1 and 2, and its action after a survey that has found both ready.
fn after_survey(node: u128, facts: LifecycleFacts) -> (Lifecycle, LifecycleAction) {
    let flags =
        StartFlags { join: vec![address(0), address(1)], bootstrap: true, ..Default::default() };
    let Plan { way, discovery, .. } = plan_start(&flags, &Directory::default());
    let beginning = Beginning {
        flags,
        discovery,
        way: way.unwrap(),
        node: NodeId(node),
        cluster: None,
        remembers_members: false,
    };
    let mut machine = Lifecycle::new(beginning, Time::ZERO, LISTEN_FOR);

    let answers = list(&[&[&waiting(1, &[1, 2])], &[&waiting(2, &[1, 2])]]);
    let action = machine.step(facts, Event::Surveyed(answers));
    (machine, action)
}

fn foreign_call() -> PeerCall {
    PeerCall {
        kind: CallKind::Expecting,
        cluster: ClusterId(7),
        name: "c".into(),
        address: address(2),
    }
}

#[test]
fn a_call_during_an_offer_prevents_the_cluster() {
    let facts = LifecycleFacts { now: Time::ZERO + LISTEN_FOR, ..LifecycleFacts::default() };
    let (mut machine, action) = after_survey(1, facts);
    assert!(matches!(action, LifecycleAction::Offer(_)));
    assert_eq!(machine.step(facts, Event::Offered(Ok(()))), LifecycleAction::Create);

    machine.on_call(facts, foreign_call());
    assert!(matches!(machine.step(facts, Event::Offered(Ok(()))), LifecycleAction::Sleep(_)));
}

#[test]
fn a_voter_agrees_only_after_it_has_listened_and_until_it_is_called() {
    let mut facts = LifecycleFacts::default();
    let (mut machine, _) = after_survey(2, facts);
    assert!(!machine.agrees(facts, NodeId(1), &[1, 2]));

    facts.now = facts.now + LISTEN_FOR;
    assert!(machine.agrees(facts, NodeId(1), &[1, 2]));

    machine.on_call(facts, foreign_call());
    assert!(!machine.agrees(facts, NodeId(1), &[1, 2]));
}

#[test]
fn a_restored_node_that_was_refused_does_not_bootstrap_when_the_cluster_falls_silent() {
    let mut seen = Sightings::default();
    let mut step = |restored: Restored, failure: fn(String) -> Failure, seconds| {
        let answer =
            Answer { address: "a".into(), nodes: Err(failure("no".into())), is_proved: false };
        restored.decide(1, &[answer], None, &mut seen, Duration::from_secs(seconds)).0
    };
    assert!(matches!(step(BACKUP, Failure::Refused, 0), Restoring::Wait(_)));
    assert!(matches!(step(BACKUP, Failure::Refused, 2), Restoring::Hold));
    let held = Restored { is_held: true, ..BACKUP };
    assert!(matches!(step(held, Failure::Silent, 60), Restoring::Wait(_)));
}
