//! A transaction or a script that exceeds a limit has no effect, and no other is refused.

use raftcache::request::{
    Answer, Batch, Call, Command, Condition, Consistency, ErrorKind, EvictionPolicy, Expiry, Key,
    MemoryLimit, Reply, Request, SessionStamp, Test, Value,
};

use crate::cluster::Cluster;
use crate::{all_agree, error, get, is_stored, set, together, value};

/// Exceeds the limit on replies, unless the set is absent.
const TOO_MANY: &str = "SRANDMEMBER members -99999999";

fn call(line: &str) -> Command {
    Command::Call(Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap())
}

fn eval(text: &str) -> Command {
    Command::Call(Call::parse(0, &["EVAL", text, "0"]).unwrap())
}

fn delete(name: &str) -> Command {
    Command::Delete(Key::new(name.to_owned()))
}

fn cluster_with_limit(bytes: u64) -> Cluster {
    let mut cluster = Cluster::with(3, |it| {
        it.memory = MemoryLimit { bytes, eviction: EvictionPolicy::NoEviction };
        it.memory_reserve_bytes = 512 << 10;
    });
    cluster.run_ms(500);
    cluster
}

fn cluster() -> Cluster {
    cluster_with_limit(1 << 30)
}

fn answers(reply: Reply) -> Vec<Answer> {
    let Reply::Answers(answers) = reply else { panic!("{reply:?}") };
    answers
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn each_kind_of_limit_refuses_the_whole_transaction() {
    let append = |bytes| Command::Append { key: Key::new("long"), value: vec![0; bytes].into() };
    let copy = Command::Copy { from: Key::new("long"), to: Key::new("copy"), replace: true };
    let kinds = [
        (vec![call(TOO_MANY)], "the reply is too large"),
        (vec![call("SETBIT bits 200000000 1")], "string exceeds"),
        (vec![append(1 << 20), append(1 << 20)], "string exceeds"),
        (vec![copy; 5], "too much work"),
        (vec![Command::Get(Key::new("long")); 5], "the reply would exceed"),
        (vec![call(&format!("SSCAN members 0 MATCH {}", "*".repeat(2000)))], "a pattern"),
        (vec![call(&format!("PUBLISH {} message", "c".repeat(70_000)))], "a channel"),
        (vec![call(&format!("SORT members BY none{}", " GET m*".repeat(60_000)))], "too many"),
    ];
    let mut cluster = cluster_with_limit(1 << 30);
    let follower = cluster.follower();
    cluster.call(follower, 1, Request::run(call("SADD members one")));
    cluster.call(follower, 1, set("long", &"v".repeat(15 << 20)));
    cluster.call(follower, 1, set("kept", "value"));
    for (commands, reason) in kinds.clone() {
        let reply = cluster.call(follower, 1, together([commands, vec![delete("kept")]].concat()));
        let (kind, text) = error(&reply);
        assert!(kind == ErrorKind::Invalid && text.contains(reason), "{reason}: {text}");
        assert!(value(&cluster.call(follower, 1, get("kept"))).is_some(), "{reason}");
    }
    all_agree(&mut cluster);
}

#[test]
fn an_error_that_redis_also_gives_concerns_only_its_command() {
    let mut cluster = cluster();
    let commands = vec![call("SADD set a"), call("HSCAN set 0"), call("SADD set b")];
    let answers = answers(cluster.call(cluster.follower(), 1, together(commands)));
    assert!(matches!(&answers[1], Answer::Value(Value::Error(it)) if it.starts_with("WRONGTYPE")));
    assert_eq!(answers[2], Answer::Value(Value::Integer(1)));
}

#[test]
fn the_leader_counts_the_writes_that_are_not_yet_applied() {
    let mut cluster = cluster();
    let [leader, ..] = cluster.roles();
    let push = Request::run(call(&format!("RPUSH list {}", "x".repeat(1 << 20))));
    let drain = || together([vec![call("LRANGE list 0 -1"); 60], vec![delete("list")]].concat());
    // One connection would pause behind the large replies, until the earlier writes are applied.
    let sent = [(1, push), (2, drain()), (3, Request::run(call("LPOP list"))), (4, drain())];
    let sent = sent.map(|(connection, request)| cluster.send(leader, connection, request));
    let [_, refused, popped, emptied] = sent.map(|asked| cluster.wait_for(asked));
    assert_eq!(error(&refused).0, ErrorKind::Invalid);
    assert!(popped.size_bytes() > 1 << 20);
    assert_eq!(answers(emptied).len(), 61, "its bound is too high, but it fits");
}

#[test]
fn a_script_can_not_catch_a_limit() {
    let mut cluster = cluster();
    let follower = cluster.follower();
    cluster.call(follower, 1, Request::run(call("SADD members one")));
    cluster.call(follower, 1, set("kept", &"v".repeat(600)));
    let attempts = [
        "redis.pcall('SRANDMEMBER', 'members', -99999999)",
        "pcall(redis.call, 'SETBIT', 'bits', 200000000, 1)",
        "redis.pcall('SETRANGE', 'string', 20000000, 'x')",
        "redis.pcall('LCS', 'kept', 'kept')",
        "pcall(bit.bor, unpack({}, 1, 7500))",
    ];
    for attempt in attempts {
        let script = format!("redis.call('SET', 'written', 1) {attempt} redis.call('DEL', 'kept')");
        let answers = answers(cluster.call(follower, 1, Request::run(eval(&script))));
        assert!(matches!(answers[..], [Answer::Value(Value::Error(_))]), "{attempt}: {answers:?}");
        assert!(value(&cluster.call(follower, 1, get("kept"))).is_some(), "{attempt}");
        assert_eq!(value(&cluster.call(follower, 1, get("written"))), None, "{attempt}");
    }
}

#[test]
fn a_dry_run_that_does_not_finish_refuses_and_says_so() {
    let mut cluster = cluster();
    let [leader, ..] = cluster.roles();
    let members: String = (0..15_000).map(|number| format!(" {number}")).collect();
    cluster.call(leader, 1, Request::run(call(&format!("SADD all{members}"))));
    cluster.call(leader, 1, set("kept", "value"));
    cluster.stuck_workers = true;
    let merges = vec![call("SUNIONSTORE all all part"); 20];
    let reply = cluster.call(leader, 1, together([merges, vec![delete("kept")]].concat()));
    assert!(error(&reply).1.contains("its dry run could not finish"), "{reply:?}");
    assert!(value(&cluster.call(leader, 1, get("kept"))).is_some());
}

/// Executed again, the transaction would exceed a limit.
#[test]
fn the_retry_of_a_transaction_gets_its_first_reply() {
    let mut cluster = cluster();
    let [leader, ..] = cluster.roles();
    let Reply::SessionOpened { session } = cluster.call(leader, 1, Request::OpenSession) else {
        panic!("there is memory for a session")
    };
    let once = Request::Run {
        batch: Batch::all(vec![call(TOO_MANY), call("SADD members one")]),
        consistency: Consistency::Linearizable,
        session: Some(SessionStamp { session, sequence: 1 }),
    };
    let sent = [1, 2].map(|connection| cluster.send(leader, connection, once.clone()));
    let [first, early_retry] = sent.map(|asked| cluster.wait_for(asked));
    assert_eq!(answers(first.clone())[1], Answer::Value(Value::Integer(1)));
    assert_eq!(early_retry, first);
    assert_eq!(cluster.call(leader, 3, once), first);
}

/// The position that the second step expects isn't applied yet, but the step is no repetition.
#[test]
fn each_pipelined_step_of_an_import_gets_its_dry_run() {
    let mut cluster = cluster();
    let [leader, ..] = cluster.roles();
    let first = vec![call("IMPORT STEP  a"), call(TOO_MANY), call("SADD members one")];
    let second = vec![call("IMPORT STEP a b"), call(TOO_MANY), delete("members")];
    let sent = [first.clone(), second, first].map(|step| cluster.send(leader, 1, together(step)));
    let [first, second, repeated] = sent.map(|asked| cluster.wait_for(asked));
    assert_eq!(answers(first).len(), 3);
    assert_eq!(error(&second).0, ErrorKind::Invalid);
    assert_eq!(repeated, Reply::GuardFailed);
}

/// The bounds of these transactions are several times the hard limit.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_bound_on_memory_refuses_no_transaction_that_fits() {
    let hashes = || (0..2000).map(|number| call(&format!("HSET {number} field value")));
    let absent = Test { key: Key::new("absent"), condition: Condition::IfVersion(0) };
    let copy = Command::Copy { from: Key::new("table"), to: Key::new("copy"), replace: true };
    let part = Command::SetRange { key: Key::new("table"), offset: 90_000, value: "x".into() };
    let kinds: [Vec<Command>; 4] = [
        [Command::Clear { db: Some(0) }].into_iter().chain(hashes()).collect(),
        [Command::When { tests: vec![absent], then: vec![] }].into_iter().chain(hashes()).collect(),
        vec![copy; 100],
        vec![part; 100],
    ];
    for (number, commands) in kinds.into_iter().enumerate() {
        let mut cluster = cluster_with_limit(1 << 20);
        let [leader, ..] = cluster.roles();
        cluster.send(leader, 1, set("table", &"v".repeat(100_000)));
        let count = commands.len();
        let asked = cluster.send(leader, 1, together(commands));
        // A script must not see the keys that the flush removes.
        let seen =
            cluster.send(leader, 1, Request::run(eval("return redis.call('EXISTS', 'table')")));
        assert_eq!(answers(cluster.wait_for(asked)).len(), count, "kind {number}");
        let [Answer::Value(seen)] = &answers(cluster.wait_for(seen))[..] else { panic!() };
        assert_eq!(seen.clone().unpacked(), Ok(Value::Integer((number > 0).into())));
        all_agree(&mut cluster);
    }
}

/// The bound counts each of these reads as the whole string.
#[test]
fn a_bound_on_the_reply_refuses_no_transaction_that_fits() {
    let mut cluster = cluster();
    let follower = cluster.follower();
    cluster.call(follower, 1, set("long", &"v".repeat(2 << 20)));
    let shorten = Command::Set {
        key: Key::new("long"),
        value: "short".into(),
        expiry: Expiry::Never,
        condition: Condition::Always,
    };
    let commands = [vec![shorten], vec![Command::Get(Key::new("long")); 100]].concat();
    assert_eq!(answers(cluster.call(follower, 1, together(commands))).len(), 101);
}

/// These requests come from a protocol whose replies have at most 64 MiB.
#[test]
fn the_leader_refuses_a_batch_that_it_could_not_answer() {
    let mut cluster = cluster();
    let [leader, follower, _] = cluster.roles();
    assert!(is_stored(&cluster.call(leader, 1, set("k", &"v".repeat(1 << 20)))));
    let mut commands = vec![Command::Get(Key::new("k")); 64];
    commands.push(Command::Delete(Key::new("k")));
    let reply = cluster.call(follower, 1, together(commands.clone()));
    assert!(reply == Reply::too_large_to_answer(64 << 20));

    let reply = cluster.call(follower, 1, together(commands.split_off(1)));
    assert!(matches!(reply, Reply::Answers(answers) if answers[63] == Answer::Integer(1)));
}

/// The refusal says that the write was not applied, which would be false.
#[test]
fn a_retry_is_not_refused_for_values_that_have_grown_since() {
    let mut cluster = Cluster::new(3);
    let [leader, ..] = cluster.roles();
    let opened = cluster.call(leader, 1, Request::OpenSession);
    let Reply::SessionOpened { session } = opened else { panic!("{opened:?}") };
    let mut commands = vec![Command::Get(Key::new("k")); 64];
    commands.push(Command::set(Key::new("k"), vec![0; 1 << 20]));
    let (batch, consistency) = (Batch::all(commands), Consistency::Linearizable);
    let session = Some(SessionStamp { session, sequence: 1 });
    let request = Request::Run { batch, consistency, session };
    let first = cluster.call(leader, 1, request.clone());
    assert!(matches!(first, Reply::Answers(_)) && cluster.call(leader, 1, request) == first);
}
