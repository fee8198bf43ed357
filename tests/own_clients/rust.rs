//! Tests of the client with fake nodes: pipelines, sessions, and when it tries the next address.

use std::time::Duration;

use ::bytes::Bytes;
use raftcache::client::{Client, Error, SetOutcome};
use raftcache::request::*;

use crate::fake_node::{Fake, Mode, cluster};
use crate::ports::unused_address;

fn key(name: &str) -> Key {
    Key::new(name.to_owned())
}

/// The timeout of a client that is meant to give up on a node. The next node has to answer within it.
const SHORT: Duration = Duration::from_secs(3);

/// A client whose timeout no working node misses.
fn client(fakes: &[Fake]) -> Client {
    let client = Client::new(fakes.iter().map(|fake| &fake.address));
    client.with_timeout(Duration::from_secs(60))
}

/// How often INCR n was executed, whatever the client was told.
async fn increments(fakes: &[Fake]) -> i64 {
    fakes.iter().for_each(|fake| fake.set_mode(Mode::Serve));
    let count = client(fakes).get(key("n")).await.unwrap();
    count.map_or(0, |count| std::str::from_utf8(&count.value).unwrap().parse().unwrap())
}

#[tokio::test]
async fn every_method_sends_its_request() {
    let fakes = cluster(1);
    let mut client = Client::connect([&fakes[0].address]).await.unwrap();
    client.ping().await.unwrap();
    assert_eq!(client.get(key("a")).await.unwrap(), None);
    let version = client.set(key("a"), "1".into()).await.unwrap();
    let item = Item { value: "1".into(), version };
    assert_eq!(client.get(key("a")).await.unwrap(), Some(item.clone()));
    assert_eq!(client.get_with(key("a"), Consistency::Stale).await.unwrap(), Some(item.clone()));
    let swapped =
        client.set_with(key("a"), "2".into(), Expiry::Never, Condition::IfVersion(version + 9));
    assert_eq!(swapped.await.unwrap(), SetOutcome::NotStored { version });
    assert_eq!(client.increment(key("a"), 4).await.unwrap(), 5);
    client.set(key("text"), "x".into()).await.unwrap();
    let failed = client.increment(key("text"), 1).await;
    assert_eq!(failed, Err(Error::Failed(Failure::NotAnInteger)));
    assert!(client.exists(key("a")).await.unwrap());
    assert_eq!(client.ttl(key("a")).await.unwrap(), Ttl::Never);
    assert!(client.expire(key("a"), Expiry::AfterMs(700)).await.unwrap());
    assert_eq!(client.ttl(key("a")).await.unwrap(), Ttl::Ms(700));
    assert!(client.persist(key("a")).await.unwrap());
    assert!(client.delete(key("a")).await.unwrap());
    assert!(!client.delete(key("a")).await.unwrap());
    client.set_many(vec![(key("b"), "1".into()), (key("c"), "2".into())]).await.unwrap();
    let many = client.get_many(vec![key("b"), key("no")], Consistency::Linearizable);
    let values: Vec<_> = many.await.unwrap().into_iter().map(|i| i.map(|i| i.value)).collect();
    assert_eq!(values, [Some(Bytes::from("1")), None]);
    assert_eq!(client.count(0).await.unwrap(), 3);
    client.clear(None).await.unwrap();
    assert_eq!(client.count(0).await.unwrap(), 0);
    assert_eq!(client.members().await.unwrap()[0].client_address, fakes[0].address);
    assert_eq!(client.status().await.unwrap().role, RoleName::Leader);
    client.join("n9".into(), ":1".into()).await.unwrap();
    client.transfer(None).await.unwrap();
    let refused = client.leave("no-such-node".into()).await;
    assert!(matches!(refused, Err(Error::Refused(ErrorKind::Refused, _))), "{refused:?}");
}

#[tokio::test]
async fn a_failed_guard_is_not_an_error() {
    let mut client = client(&cluster(1));
    let batch = Batch {
        guards: vec![Guard { key: key("a"), version: 7 }],
        commands: vec![Command::Delete(key("a"))],
    };
    assert_eq!(client.run_batch(batch, Consistency::Linearizable).await, Ok(None));
}

/// The requests and the replies are larger than what the sockets hold. A client that wrote all
/// requests before it reads would wait forever.
#[tokio::test]
async fn a_long_pipeline_is_answered_in_order() {
    let mut client = client(&cluster(1));
    let value = Bytes::from(vec![b'v'; 32 << 10]);
    client.set(key("big"), value.clone()).await.unwrap();
    let mut requests = Vec::new();
    for number in 0..1000 {
        requests.push(Request::run(Command::Increment { key: key("n"), by: 1 }));
        let set = Command::Set {
            key: key(&number.to_string()),
            value: value.clone(),
            expiry: Expiry::Never,
            condition: Condition::Always,
        };
        requests.push(Request::run(set));
        requests.push(Request::run(Command::Get(key("big"))));
    }
    let results = client.call_many(requests).await;
    for (number, three) in results.chunks(3).enumerate() {
        let [count, _, item] = three else { panic!("{} results", results.len()) };
        let expected = Answer::Integer(number as i64 + 1);
        assert_eq!(count, &Ok(Reply::Answers(vec![expected])));
        assert!(matches!(item, Ok(Reply::Answers(a)) if matches!(&a[..],
            [Answer::Item(Some(item))] if item.value == value)));
    }
}

#[tokio::test]
async fn by_default_a_write_survives_the_timeout_only_while_its_node_answers_pings() {
    let (busy, hung) = (cluster(1), cluster(1));
    busy[0].set_mode(Mode::DelayBatches(Duration::from_millis(5500)));
    hung[0].set_mode(Mode::Hang);
    let increment = async |mut client: Client| client.increment(key("n"), 1).await;
    let (at_busy, at_hung, with_timeout) = tokio::join!(
        increment(Client::new([&busy[0].address])),
        increment(Client::new([&hung[0].address])),
        increment(client(&busy).with_timeout(SHORT)),
    );
    assert!(at_busy.is_ok(), "{at_busy:?}");
    assert!(matches!(at_hung, Err(Error::Unknown(_))), "{at_hung:?}");
    assert!(matches!(with_timeout, Err(Error::Unknown(_))), "{with_timeout:?}");
}

#[tokio::test]
async fn an_unreachable_address_is_skipped() {
    let fakes = cluster(1);
    let (_socket, unused) = unused_address();
    let mut client = Client::new([&unused, &fakes[0].address]);
    client.set(key("a"), "1".into()).await.unwrap();
    assert_eq!(client.address(), fakes[0].address);
    let mut alone = Client::new([&unused]);
    assert!(matches!(alone.set(key("a"), "1".into()).await, Err(Error::Unreachable(_))));
    assert!(matches!(Client::connect([&unused]).await, Err(Error::Unreachable(_))));
}

/// Without a session, a write whose reply is lost must not be sent again.
#[tokio::test]
async fn a_write_without_a_session_is_not_sent_twice() {
    let fakes = cluster(2);
    fakes[0].set_mode(Mode::SwallowReplies);
    let mut client = client(&fakes);
    let result = client.increment(key("n"), 1).await;
    assert!(matches!(result, Err(Error::Unknown(_))), "{result:?}");
    assert_eq!(increments(&fakes).await, 1);
}

#[tokio::test]
async fn a_read_is_sent_to_the_next_address() {
    for mode in [Mode::SwallowReplies, Mode::Hang, Mode::Refuse(ErrorKind::NoLeader)] {
        let fakes = cluster(2);
        fakes[0].set_mode(mode);
        let mut client = client(&fakes);
        if mode == Mode::Hang {
            client = client.with_timeout(SHORT);
        }
        assert_eq!(client.get(key("a")).await, Ok(None), "{mode:?}");
        assert_eq!(client.address(), fakes[1].address);
    }
}

/// The second node recognises the write by its stamp and returns the first reply again.
#[tokio::test]
async fn a_stamped_write_is_sent_to_the_next_address_and_executed_once() {
    let fakes = cluster(2);
    let mut client = client(&fakes).with_session();
    assert_eq!(client.increment(key("n"), 1).await, Ok(1));
    fakes[0].set_mode(Mode::SwallowReplies);
    assert_eq!(client.increment(key("n"), 1).await, Ok(2));
    assert_eq!(client.address(), fakes[1].address);
    assert_eq!(increments(&fakes).await, 2);
    assert_eq!(client.increment(key("n"), 1).await, Ok(3));
}

/// The first node may have executed the write, although the second one replies "no leader".
#[tokio::test]
async fn a_write_of_unknown_outcome_stays_unknown() {
    let fakes = cluster(2);
    let mut client = client(&fakes).with_session();
    client.increment(key("n"), 1).await.unwrap();
    fakes[0].set_mode(Mode::SwallowReplies);
    fakes[1].set_mode(Mode::Refuse(ErrorKind::NoLeader));
    let result = client.increment(key("n"), 1).await;
    assert!(matches!(result, Err(Error::Unknown(_))), "{result:?}");
    fakes[0].set_mode(Mode::Refuse(ErrorKind::NoLeader));
    let result = client.increment(key("n"), 1).await;
    assert!(matches!(result, Err(Error::Refused(ErrorKind::NoLeader, _))), "{result:?}");
}

/// A write that was refused because of its session wasn't executed, so it can be sent in a new one.
#[tokio::test]
async fn an_expired_session_is_replaced() {
    let fakes = cluster(1);
    let mut client = client(&fakes).with_session();
    assert_eq!(client.increment(key("n"), 1).await, Ok(1));
    fakes[0].state.lock().unwrap().expire_sessions();
    assert_eq!(client.increment(key("n"), 1).await, Ok(2));
    assert_eq!(increments(&fakes).await, 2);
}

/// The write was executed, but no node can say what it returned.
#[tokio::test]
async fn a_write_whose_reply_is_lost_is_not_executed_again() {
    let fakes = cluster(2);
    let mut client = client(&fakes).with_session();
    assert_eq!(client.increment(key("n"), 1).await, Ok(1));
    fakes[0].set_mode(Mode::SwallowReplies);
    fakes[1].set_mode(Mode::Refuse(ErrorKind::Unknown));
    let result = client.increment(key("n"), 1).await;
    assert!(matches!(result, Err(Error::Unknown(_))), "{result:?}");
    assert_eq!(increments(&fakes).await, 2);
    assert_eq!(client.increment(key("n"), 1).await, Ok(3));
}

/// The outcome of opening the session is unknown, but the write itself surely had no effect.
#[tokio::test]
async fn a_write_without_the_session_it_needs_is_not_sent() {
    let fakes = cluster(1);
    fakes[0].set_mode(Mode::Refuse(ErrorKind::Unknown));
    let result = client(&fakes).with_session().increment(key("n"), 1).await;
    assert!(matches!(result, Err(Error::Unreachable(_))), "{result:?}");
    assert_eq!(increments(&fakes).await, 0);
}

/// Only the caller can replace a session that it has opened itself.
#[tokio::test]
async fn a_stamp_of_the_caller_is_not_replaced() {
    let fakes = cluster(1);
    client(&fakes).set(key("a"), "1".into()).await.unwrap();
    let mut client = client(&fakes).with_session();
    let request = Request::Run {
        batch: Batch::of(Command::Delete(key("a"))),
        consistency: Consistency::Linearizable,
        session: Some(SessionStamp { session: 5, sequence: 1 }),
    };
    let result = client.call(request).await;
    assert!(matches!(result, Err(Error::Refused(ErrorKind::SessionExpired, _))), "{result:?}");
    assert_eq!(client.exists(key("a")).await, Ok(true));
}

#[tokio::test]
async fn errors_tell_refused_from_unknown() {
    let fakes = cluster(1);
    let mut client = client(&fakes);
    fakes[0].set_mode(Mode::Refuse(ErrorKind::OutOfMemory));
    let result = client.set(key("a"), "1".into()).await;
    let why = "n1 says OutOfMemory".to_owned();
    assert_eq!(result, Err(Error::Refused(ErrorKind::OutOfMemory, why)));
    fakes[0].set_mode(Mode::Refuse(ErrorKind::Unknown));
    let result = client.set(key("a"), "1".into()).await;
    assert!(matches!(result, Err(Error::Unknown(_))), "{result:?}");
    fakes[0].set_mode(Mode::Serve);
    let too_long = Bytes::from(vec![0; (16 << 20) + 1]);
    let result = client.get(Key::new(too_long)).await;
    assert!(matches!(result, Err(Error::Refused(ErrorKind::Invalid, _))), "{result:?}");
    assert_eq!(client.get(key("a")).await, Ok(None), "the connection can still be used");
}

#[tokio::test]
async fn a_request_to_a_hanging_node_times_out() {
    let fakes = cluster(1);
    fakes[0].set_mode(Mode::Hang);
    let mut client = client(&fakes).with_timeout(Duration::from_millis(100));
    let is_timeout = |why: &str| why.contains("no reply in 100 ms");
    let read = client.get(key("a")).await;
    assert!(matches!(&read, Err(Error::Unreachable(why)) if is_timeout(why)), "{read:?}");
    let write = client.set(key("a"), "1".into()).await;
    assert!(matches!(&write, Err(Error::Unknown(why)) if is_timeout(why)), "{write:?}");
}

/// The unread reply of a dropped call must not become the reply to the next one.
#[tokio::test]
async fn a_dropped_call_does_not_confuse_the_next_one() {
    let fakes = cluster(1);
    let mut client = client(&fakes);
    client.set(key("a"), "1".into()).await.unwrap();
    fakes[0].set_mode(Mode::Hang);
    let dropped = tokio::time::timeout(Duration::from_millis(50), client.exists(key("a")));
    assert!(dropped.await.is_err());
    fakes[0].set_mode(Mode::Serve);
    assert_eq!(client.get(key("a")).await.unwrap().unwrap().value, "1");
}

#[tokio::test]
async fn a_pipeline_can_be_kept_full() {
    let fakes = cluster(1);
    let mut client = client(&fakes);
    let add = Request::run(Command::Increment { key: key("n"), by: 1 });
    for _ in 0..4 {
        client.send(&add).await.unwrap();
    }
    for expected in 1..=100 {
        let reply = client.receive().await.unwrap();
        assert_eq!(reply, Reply::Answers(vec![Answer::Integer(expected)]));
        client.send(&add).await.unwrap();
    }
    // Four replies are still missing. This call must not take one of them for its own.
    assert_eq!(client.count(0).await, Ok(1));
}

/// A node that restarts closes idle connections. The outcome of the next write must still be known.
#[tokio::test]
async fn a_closed_idle_connection_is_replaced() {
    let fakes = cluster(1);
    let mut client = client(&fakes);
    client.ping().await.unwrap();
    for count in 1..=2 {
        fakes[0].hang_up().await;
        // A connection counts as idle after 100 ms. Blocking keeps the runtime from seeing the close.
        std::thread::sleep(Duration::from_millis(101));
        assert_eq!(client.increment(key("n"), 1).await, Ok(count));
    }
}

/// The node may have restarted in the meantime.
#[tokio::test]
async fn the_only_address_is_tried_once_more() {
    let fakes = cluster(1);
    let mut client = client(&fakes).with_session();
    assert_eq!(client.increment(key("n"), 1).await, Ok(1));
    fakes[0].set_mode(Mode::SwallowOneReply);
    assert_eq!(client.increment(key("n"), 1).await, Ok(2));
    assert_eq!(increments(&fakes).await, 2);
    fakes[0].set_mode(Mode::SwallowOneReply);
    assert_eq!(client.count(0).await, Ok(1));
}

fn set(value: &'static str) -> Request {
    let (key, value) = (key("a"), value.into());
    let (expiry, condition) = (Expiry::Never, Condition::Always);
    Request::run(Command::Set { key, value, expiry, condition })
}

fn get() -> Request {
    Request::run(Command::Get(key("a")))
}

fn value_of(result: &Result<Reply, Error>) -> &[u8] {
    match result {
        Ok(Reply::Answers(answers)) => match &answers[..] {
            [Answer::Item(Some(item))] => &item.value,
            answers => panic!("{answers:?}"),
        },
        result => panic!("{result:?}"),
    }
}

/// Otherwise the second node could execute the first write after the first node has executed the
/// second one.
#[tokio::test]
async fn a_write_that_is_sent_again_keeps_its_order() {
    let fakes = cluster(2);
    let mut client = client(&fakes).with_session();
    client.set(key("a"), "0".into()).await.unwrap();
    fakes[0].set_mode(Mode::RefuseOne(ErrorKind::NoLeader));
    let results = client.call_many(vec![set("1"), set("2"), get()]).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(value_of(&results[2]), b"2");
    // The same holds if a read comes first.
    fakes[1].set_mode(Mode::RefuseOne(ErrorKind::NoLeader));
    let results = client.call_many(vec![get(), set("3"), get()]).await;
    assert_eq!([value_of(&results[0]), value_of(&results[2])], [b"2", b"3"]);
}

/// The requests behind the write are sent only when it has succeeded in a new session.
#[tokio::test]
async fn later_requests_wait_while_a_session_is_replaced() {
    let fakes = cluster(1);
    let mut client = client(&fakes).with_session();
    client.set(key("a"), "0".into()).await.unwrap();
    fakes[0].state.lock().unwrap().expire_sessions();
    let results = client.call_many(vec![set("1"), get(), set("2"), get()]).await;
    assert_eq!([value_of(&results[1]), value_of(&results[3])], [b"1", b"2"]);
}

/// Otherwise the first write could take effect after the later ones: late, or because the caller
/// repeats it.
#[tokio::test]
async fn nothing_is_sent_after_a_write_without_a_final_reply() {
    let fakes = cluster(1);
    let mut client = client(&fakes).with_session();
    client.set(key("a"), "0".into()).await.unwrap();
    for (kind, is_unknown) in [(ErrorKind::Unknown, true), (ErrorKind::NoLeader, false)] {
        fakes[0].set_mode(Mode::Refuse(kind));
        let results = client.call_many(vec![set("1"), set("2"), get()]).await;
        let [first, second, third] = &results[..] else { panic!("{results:?}") };
        assert_eq!(matches!(first, Err(Error::Unknown(_))), is_unknown, "{first:?}");
        for unsent in [second, third] {
            assert!(matches!(unsent, Err(Error::Unreachable(why)) if why.contains("not sent")));
        }
    }
    fakes[0].set_mode(Mode::Serve);
    // Another node would refuse the write as well, so this is a final reply.
    fakes[0].set_mode(Mode::RefuseOne(ErrorKind::OutOfMemory));
    let results = client.call_many(vec![set("1"), set("2"), get()]).await;
    assert!(matches!(results[0], Err(Error::Refused(ErrorKind::OutOfMemory, _))));
    assert_eq!(value_of(&results[2]), b"2");
}

/// Otherwise the read would return the value of the later write.
#[tokio::test]
async fn a_read_is_not_repeated_after_a_later_write() {
    let fakes = cluster(2);
    let mut client = client(&fakes);
    client.set(key("a"), "0".into()).await.unwrap();
    fakes[0].set_mode(Mode::RefuseOne(ErrorKind::NoLeader));
    let results = client.call_many(vec![get(), set("1"), get()]).await;
    assert!(matches!(results[0], Err(Error::Refused(ErrorKind::NoLeader, _))), "{results:?}");
    assert_eq!(value_of(&results[2]), b"1");
    fakes[0].set_mode(Mode::RefuseOne(ErrorKind::NoLeader));
    let results = client.call_many(vec![get(), get()]).await;
    assert_eq!([value_of(&results[0]), value_of(&results[1])], [b"1", b"1"]);
}

#[tokio::test]
async fn a_refused_login_ends_the_call() {
    let fakes = cluster(2);
    fakes[0].set_mode(Mode::RefuseLogins);
    let mut client = client(&fakes).with_session().with_login("app", "secret");
    assert!(!format!("{client:?}").contains("secret"));
    let refusal =
        Error::Refused(ErrorKind::WrongPassword, "cannot log in as \"app\": wrong".into());
    assert_eq!(client.reach().await, Err(refusal.clone()));
    assert_eq!(client.increment(key("n"), 1).await, Err(refusal));
    assert_eq!(increments(&fakes).await, 0);
}

#[tokio::test]
async fn a_write_that_may_have_run_stays_unknown_after_a_denial() {
    for denial in [Mode::RefuseLogins, Mode::Refuse(ErrorKind::NoPermission)] {
        let fakes = cluster(2);
        fakes[0].set_mode(Mode::SwallowBatchReplies);
        fakes[1].set_mode(denial);
        let mut client = client(&fakes).with_session().with_login("app", "secret");
        let result = client.increment(key("n"), 1).await;
        assert!(matches!(result, Err(Error::Unknown(_))), "{result:?}");
        assert_eq!(increments(&fakes).await, 1);
    }
}

#[tokio::test]
async fn no_number_of_a_database_clears_all_of_them() {
    let fakes = cluster(1);
    let mut client = client(&fakes);
    client.set(key("a"), "1".into()).await.unwrap();

    let cleared = client.clear(Some(255)).await;
    assert!(matches!(cleared, Err(Error::Refused(ErrorKind::Invalid, _))), "{cleared:?}");
    assert!(client.exists(key("a")).await.unwrap());
}

#[tokio::test]
async fn a_client_leaves_a_node_on_which_its_caller_has_given_up() {
    let fakes = cluster(2);
    fakes[0].set_mode(Mode::Hang);
    let soon = Duration::from_millis(50);

    let mut caller = client(&fakes);
    assert!(tokio::time::timeout(soon, caller.call(set("1"))).await.is_err());
    caller.call(set("2")).await.unwrap();

    let mut sender = client(&fakes);
    sender.send(&set("3")).await.unwrap();
    assert!(tokio::time::timeout(soon, sender.receive()).await.is_err());
    sender.send(&set("4")).await.unwrap();
    sender.receive().await.unwrap();
}
