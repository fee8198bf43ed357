//! The size of the data set, and limits on the memory and time that a batch takes.

use super::random::Generator;
use super::*;
use crate::fsm::costs::forecast::{Forecast, Measuring};
use crate::request::{ErrorKind, Test, Ttl};

#[test]
fn deleting_everything_frees_all_memory() {
    let mut node = Node::with(sessions(SessionLimits { idle_ms: 100, ..SessionLimits::FORMAT }));
    let session = node.open(1);
    for i in 0..1000 {
        let expiry = if i % 2 == 0 { Expiry::Never } else { Expiry::AfterMs(50) };
        node.retry(1, session, i + 1, set(&format!("{i}"), "value", expiry));
        node.run(1, expire(&format!("{i}"), Expiry::AfterMs(i)));
    }
    assert!(node.fsm.memory_bytes() > 1000 * (72 + 5));

    for i in 0..500 {
        node.run(1, Command::Delete(key(&format!("{i}"))));
    }
    while node.fsm.keys() > 0 {
        node.tick(2000);
    }
    assert_eq!((node.fsm.memory_bytes(), node.fsm.sessions()), (0, 0));

    let mut empty = Node::new();
    empty.tick(2000);
    assert_eq!(
        node.fsm.state_hash(3),
        empty.fsm.state_hash(3),
        "the state is that of an empty node"
    );
}

#[test]
fn only_writes_that_need_memory_are_refused() {
    let mut node = Node::new();
    let run = |command| Action::Run { batch: Batch::of(command), session: None };
    let write = run(set("a", "1234", Expiry::Never));
    let growth = node.fsm.growth(&write).likely_bytes;
    assert!(node.fsm.fits(growth, 0, 77));
    assert!(!node.fsm.fits(growth, 1, 77), "pending proposals count");
    assert!(!node.fsm.fits(growth, u64::MAX, 77));
    node.apply(1, write);
    assert_eq!(node.fsm.size().weight_bytes, 77, "the estimate was exact");

    let fits =
        |action: &Action, limit: u64| node.fsm.fits(node.fsm.growth(action).likely_bytes, 0, limit);
    assert!(!fits(&run(increment("b", 1)), 77));
    assert!(!fits(&Action::OpenSession(0), 77));
    for action in [
        run(Command::Delete(key("a"))),
        run(expire("a", Expiry::AfterMs(1))),
        run(Command::Get(key("a"))),
        Action::Tick,
    ] {
        assert!(fits(&action, 0));
    }
}

#[test]
fn a_command_needs_no_more_memory_than_estimated() {
    let mut generator = Generator::new(1);
    let mut fsm = bootstrapped(Limits::default());
    for index in 2..=20_000 {
        let mut proposal = generator.proposal();
        if let Action::Run { session, .. } = &mut proposal.action {
            *session = None;
        }
        let before = fsm.size();
        let bound = fsm.growth(&proposal.action).max_bytes;
        fsm.apply(index, &proposal);
        let growth = fsm.size() - before;
        assert!(growth.weight_bytes.max(growth.charge_bytes) <= bound, "{index}: {proposal:?}");
    }
}

#[test]
fn the_estimate_for_a_copy_includes_its_value() {
    let mut node = Node::new();
    node.run(1, set("a", &"v".repeat(1000), Expiry::Never));
    let copy = Command::Copy { from: key("a"), to: key("bc"), replace: true };
    let absent = Command::Copy { from: key("x"), to: key("bc"), replace: true };
    let then = || vec![copy.clone(), copy.clone()];
    let when = Command::When { tests: Vec::new(), then: then() };
    let chain = Command::Chain { tests: Vec::new(), then: then() };
    let twice = 2 * 1074;
    for (command, growth) in
        [(copy, 72 + 2 + 1000), (absent, 72 + 2), (when, twice), (chain, twice)]
    {
        let action = Action::Run { batch: Batch::of(command), session: None };
        assert_eq!(node.fsm.growth(&action).likely_bytes, growth);
    }
}

/// The estimate for a copy includes a value that the same batch stores first.
#[test]
fn the_estimate_for_a_copy_includes_earlier_writes() {
    let node = Node::new();
    let copy = |to: &str| Command::Copy { from: key("a"), to: key(to), replace: true };
    let large = set("a", &"v".repeat(1 << 20), Expiry::Never);
    let commands = vec![large, copy("b"), copy("c")];
    let action = Action::Run { batch: Batch::all(commands), session: None };
    let growth = node.fsm.growth(&action).max_bytes;
    assert!((3 << 20..5 << 20).contains(&growth), "{growth}");
}

/// Whether a leader would give a batch a dry run, because it may exceed a limit.
fn may_exceed_limit(node: &Node, batch: &Batch) -> bool {
    let cost = Forecast::default().cost_with_limits(&node.fsm, batch, Measuring::NEVER, 64 << 20);
    cost.may_exceed_limit
}

/// Without this limit, a small batch that copies a large value ten thousand times would take
/// minutes.
#[test]
fn a_batch_may_change_a_limited_number_of_bytes() {
    let mut node = Node::new();
    node.run(1, set("a", &"v".repeat(1 << 20), Expiry::Never));
    let copy = Command::Copy { from: key("a"), to: key("b"), replace: true };
    let batch = |count| Batch::all(vec![copy.clone(); count]);
    assert!(!may_exceed_limit(&node, &batch(60)));
    assert!(may_exceed_limit(&node, &batch(70)));

    let append = Command::Append { key: key("a"), value: "w".into() };
    assert!(!may_exceed_limit(&node, &Batch::all(vec![append; 70])), "it changes one chunk");
}

/// Without this limit, a batch that hashes 16 MiB ten thousand times would take every node half a
/// minute.
#[test]
fn a_batch_may_hash_a_limited_number_of_bytes() {
    let mut node = Node::new();
    node.run(1, set("a", &"v".repeat(1 << 20), Expiry::Never));
    let condition = Condition::UnlessDigest(1);
    let test = Test { key: key("a"), condition: condition.clone() };
    let when = Command::When { tests: vec![test], then: vec![Command::Delete(key("b"))] };
    let set = |to: &str| set_if(to, "v", Expiry::Never, condition.clone());
    for command in [when, set("a")] {
        let batch = |count| Batch::all(vec![command.clone(); count]);
        assert!(!may_exceed_limit(&node, &batch(60)));
        assert!(may_exceed_limit(&node, &batch(70)));
    }

    let small = set_if("b", "v", Expiry::Never, condition.clone());
    let many = Batch::all(vec![small; 5000]);
    assert!(!may_exceed_limit(&node, &many), "small values count as small");

    let test = Test { key: key("a"), condition: condition.clone() };
    let reads = Command::When { tests: vec![test], then: vec![Command::Get(key("a"))] };
    assert!(node.fsm.check(&Batch::of(reads)).is_err(), "reads may not hash values");

    let grow = Command::Append { key: key("a"), value: vec![b'v'; 15 << 20].into() };
    node.run(1, grow);
    assert!(matches!(node.run(1, set("a")), Answer::Stored { .. }));
    let work_bytes = node.fsm.last_work_bytes();
    assert!(work_bytes > 16 << 20, "hashing counts as work: {work_bytes}");
}

/// If a batch reads a large value and then changes its expiry time, the answer keeps a copy of the
/// value. Without this limit, five thousand GETEX of 16 MiB in a transaction would exhaust the
/// memory of every node.
#[test]
fn the_answers_of_an_entry_have_a_maximum_size() {
    check_size_of_answers(Format::NEWEST, 2 << 20);
    check_size_of_answers(Format::V1, 1 << 20);
}

/// Checks that the answers of an entry have room for fewer than 64 values of this size.
fn check_size_of_answers(format: Format, value_bytes: usize) {
    let mut node = Node::before_first_entry();
    node.fsm.apply_format(1, format, None);
    node.run(1, set("a", &"v".repeat(value_bytes), Expiry::Never));
    let pair = |i: u64| [Command::Get(key("a")), expire("a", Expiry::AfterMs(1000 + i))];
    let pairs = |count| (0..count).flat_map(pair).collect::<Vec<_>>();
    let mut run = |commands| {
        let batch = Batch::all(commands);
        node.apply(1, Action::Run { batch, session: None })
    };

    assert!(matches!(run(pairs(63)), Reply::Answers(answers) if answers.len() == 126));
    let chain = vec![Command::Chain { tests: vec![], then: pairs(70) }];
    let nested = |command| match command {
        Command::Get(_) => Command::When { tests: vec![], then: vec![command] },
        command => command,
    };
    for commands in [pairs(70), chain, pairs(70).into_iter().map(nested).collect()] {
        let reply = run(commands);
        assert!(matches!(reply, Reply::Error(ErrorKind::Unknown, _)), "the commands were executed");
    }

    let left = node.ask(1, Command::Ttl(key("a")));
    assert_eq!(left, Answer::Ttl(Ttl::Ms(1069)), "the last command was executed");
    assert!(node.fsm.last_work_bytes() > 64 << 20, "copying counts as work");
}

/// The memory of the database is freed step by step afterwards.
#[test]
fn clearing_a_large_database_takes_constant_time() {
    let mut node = Node::new();
    for i in 0..30_000 {
        node.run(1, set(&format!("{i}"), "value", Expiry::AfterMs(i + 10)));
    }
    node.run(1, Command::Clear { db: Some(0) });
    assert_eq!((node.fsm.keys(), node.fsm.memory_bytes()), (0, 0));
    assert_eq!(node.fsm.next_deadline_ms(), None);
    node.run(1, set("1", "new", Expiry::Never));
    let turns = (1..).find(|_| !node.fsm.reclaim(1000)).unwrap();
    assert!((30..=60).contains(&turns), "{turns}");
    assert_eq!((node.value("1"), node.value("2")), (Some("new".into()), None));
}

/// Without this, ten thousand copies, each made from the one before, would count as nothing and
/// take 160 GB.
#[test]
fn the_estimate_covers_copies_of_copies() {
    let mut node = Node::new();
    node.run(1, set("0", &"v".repeat(1 << 20), Expiry::Never));
    let copy = |i: u32| Command::Copy {
        from: key(&format!("{i}")),
        to: key(&format!("{}", i + 1)),
        replace: true,
    };
    let batch = |count| Batch::all((0..count).map(copy).collect());
    let action = Action::Run { batch: batch(20), session: None };
    assert!(node.fsm.growth(&action).max_bytes > 20 << 20);
    assert!(!may_exceed_limit(&node, &batch(20)) && may_exceed_limit(&node, &batch(70)));

    let rename = Command::Rename { from: key("0"), to: key("a"), replace: true };
    let copy = || Command::Copy { from: key("a"), to: key("b"), replace: true };
    let commands: Vec<_> = std::iter::once(rename).chain((0..70).map(|_| copy())).collect();
    assert!(may_exceed_limit(&node, &Batch::all(commands)), "a renamed value counts as well");
}

/// This limit also applies to stored entries of format 1, whose appends copy the whole value. Without
/// the limit, every node could need minutes for an entry, and again at each start.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn an_entry_may_do_a_limited_amount_of_work() {
    let mut node = Node::before_first_entry();
    node.run(1, set("a", &"v".repeat(1 << 20), Expiry::Never));
    let append = || Command::Append { key: key("a"), value: "w".into() };
    let commands = (0..100).map(|_| append()).collect();
    let batch = Batch::all(commands);
    let reply = node.apply(1, Action::Run { batch, session: None });
    let Reply::Answers(answers) = reply else { panic!("{reply:?}") };
    let failed = answers.iter().position(|a| *a == Answer::Failed(Failure::TooMuch)).unwrap();
    assert!((60..64).contains(&failed), "{failed}");
    assert_eq!(node.value("a").map(|value| value.len()), Some((1 << 20) + failed));

    node.run(1, append());
    assert_eq!(
        node.value("a").map(|value| value.len()),
        Some((1 << 20) + failed + 1),
        "the next entry has a new budget"
    );
}

/// Without this limit, a transaction with ten thousand scans could return 100 million names, or 39
/// GiB of long ones.
#[test]
fn all_scans_of_a_batch_have_a_common_limit() {
    let node = Node::new();
    let counting = |count, pattern| Command::Scan { db: 0, cursor: 0, count, pattern };
    let scan = |pattern: Option<Bytes>| counting(6000, pattern);
    let check = |commands| node.fsm.check(&Batch::all(commands));

    for (count, most) in [(1, 1562), (100, 1000), (6000, 16)] {
        assert_eq!(check(vec![counting(count, None); most]), Ok(()));
        assert!(check(vec![counting(count, None); most + 1]).is_err());
    }
    assert_eq!(check(vec![counting(u32::MAX, None); 10]), Ok(()));
    assert!(check(vec![counting(u32::MAX, None); 11]).is_err());
    let when = |count| Command::When { tests: vec![], then: vec![scan(None); count] };
    assert_eq!(check(vec![when(8); 2]), Ok(()));
    assert!(check(vec![when(8), when(9)]).is_err());
    assert!(check(vec![scan(Some(vec![b'*'; 2000].into()))]).is_err(), "the pattern is too long");
}

/// Without this, an entry that was proposed before scans were limited could return gigabytes.
#[test]
fn names_count_towards_the_size_of_answers() {
    let mut node = Node::new();
    for i in 0..100 {
        node.run(1, set(&format!("{{a}}{i:065000}"), "", Expiry::Never));
    }
    let scan = Command::Scan { db: 0, cursor: 0, count: 1_000_000, pattern: None };
    let Answer::Names { names, .. } = node.ask(1, scan.clone()) else {
        panic!("the answer should have names")
    };
    assert!((10..=100).contains(&names.len()), "{}", names.len());

    let commands = [vec![scan; 150], vec![set("b", "1", Expiry::Never)]].concat();
    let batch = Batch::all(commands);
    let reply = node.apply(1, Action::Run { batch, session: None });
    assert!(matches!(reply, Reply::Error(ErrorKind::Unknown, _)));
    assert_eq!(node.value("b"), Some("1".into()));
}

/// The hash table of a database takes 768 KiB. If a small database were replaced when it is
/// cleared, a transaction could exhaust the memory of every node.
#[test]
fn clearing_a_small_database_leaves_nothing_to_free() {
    let mut node = Node::new();
    let pair = || [set("a", "1", Expiry::Never), Command::Clear { db: Some(0) }];
    let commands = (0..1000).flat_map(|_| pair()).collect();
    node.apply(1, Action::Run { batch: Batch::all(commands), session: None });
    assert_eq!((node.fsm.keys(), node.fsm.reclaim(1)), (0, false));

    // Several databases with a few hundred keys leave nothing to free either.
    let few = |_| {
        let sets = (0..300).map(|i| set(&format!("{i}"), "1", Expiry::Never));
        sets.chain([Command::Clear { db: Some(0) }])
    };
    let commands = (0..30).flat_map(few).collect();
    node.apply(1, Action::Run { batch: Batch::all(commands), session: None });
    assert_eq!((node.fsm.keys(), node.fsm.reclaim(300)), (0, false));
}
