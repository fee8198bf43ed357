//! Commands on many keys, and batches whose replies are large.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::parts::{apply_in_parts, proposal, summary};
use super::random::Generator;
use super::*;
use crate::fsm::execution::answer_size::answers_fit;
use crate::fsm::execution::view::View;
use crate::request::{Many, Verb};

fn many(verb: Verb, args: &[String]) -> Many {
    Many::new(verb, 0, args.iter().map(String::as_bytes)).unwrap()
}

#[test]
fn a_command_on_many_keys_does_what_the_single_commands_do() {
    let mut packed = calls::node().fsm;
    let mut single = calls::node().fsm;
    let mut rng = SmallRng::seed_from_u64(1);
    let mut pauses = 0;
    for round in 0..400 {
        let verb = [Verb::Set, Verb::Get, Verb::Delete, Verb::Exists][round % 4];
        let arg = |_| "k".repeat(rng.random_range(0..40));
        let args: Vec<_> = (0..2 * (round % 23)).map(arg).collect();
        let commands = match verb {
            Verb::Set => {
                args.chunks(2).map(|pair| set(&pair[0], &pair[1], Expiry::Never)).collect()
            }
            Verb::Get => args.iter().map(|name| Command::Get(key(name))).collect(),
            Verb::Exists => args.iter().map(|name| Command::Exists(key(name))).collect(),
            Verb::Delete => args.iter().map(|name| Command::Delete(key(name))).collect(),
        };

        let reply = single.apply(single.applied() + 1, &proposal(Batch::all(commands)));
        let Reply::Answers(answers) = reply else { panic!("{reply:?}") };
        let found = answers.iter().filter(|answer| **answer == Answer::Integer(1)).count();
        let expected = match verb {
            Verb::Set => Answer::Done,
            Verb::Get => Answer::Nested(Some(answers)),
            Verb::Exists | Verb::Delete => Answer::Integer(found as i64),
        };

        let entry = proposal(Batch::of(Command::Many(many(verb, &args)))).encode();
        let entry = Proposal::decode(entry).unwrap();
        let (reply, count) = apply_in_parts(&mut packed, &entry, rng.random_range(0..3000));
        assert_eq!((one(reply), summary(&packed)), (expected, summary(&single)), "round {round}");
        pauses += count;
    }
    assert!(pauses > 1000, "{pauses}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_command_on_many_keys_is_limited_and_not_nested() {
    let check = |commands| Node::new().fsm.check(&Batch::all(commands));
    let of = |verb, args: &[String]| Command::Many(many(verb, args));
    let million = vec![String::new(); 1_000_001];
    assert_eq!(check(vec![of(Verb::Delete, &million[1..])]), Ok(()));

    let text = |length: usize| "x".repeat(length);
    for (command, what) in [
        (of(Verb::Delete, &million), "1000001 keys"),
        (of(Verb::Set, &[text(262_145), text(1)]), "262145 bytes of key"),
        (of(Verb::Set, &[text(1), text((16 << 20) + 1)]), "bytes of value"),
        (of(Verb::Get, &vec![text(65_536); 513]), "bytes in a batch"),
    ] {
        assert!(check(vec![command]).unwrap_err().contains(what), "{what}");
    }

    let halves = [&million[..500_000], &million[500_000..]].map(|half| of(Verb::Delete, half));
    assert!(check(halves.into()).unwrap_err().contains("1000001 keys"));
    let reads = vec![of(Verb::Get, &million[..110_001]), increment("a", 1)];
    assert!(check(reads).unwrap_err().contains("110001 values to read"));

    let nested = vec![Command::When { tests: Vec::new(), then: vec![of(Verb::Get, &[])] }];
    assert!(check(nested.clone()).unwrap_err().contains("condition"));
    assert!(Proposal::decode(proposal(Batch::all(nested)).encode()).is_err());
}

#[test]
fn lists_in_a_transaction_do_what_they_do_one_after_the_other() {
    let mut together = calls::node().fsm;
    let mut apart = calls::node().fsm;
    let mut rng = SmallRng::seed_from_u64(2);
    // Versions differ between one entry and several.
    let without_versions = |answers: &[Answer]| {
        let text = format!("{answers:?}");
        let parts = text.split("version: ").map(|part| part.trim_start_matches(char::is_numeric));
        parts.collect::<String>()
    };

    for round in 0..200 {
        let mut command = |_| {
            let args: Vec<_> = (0..8).map(|_| rng.random_range(0..12).to_string()).collect();
            match [Verb::Set, Verb::Get, Verb::Delete, Verb::Exists].get(rng.random_range(0..6)) {
                Some(&verb) => Command::Many(many(verb, &args)),
                None => Command::When { tests: Vec::new(), then: vec![increment(&args[0], 1); 3] },
            }
        };
        let commands: Vec<_> = (0..5).map(&mut command).collect();

        let alone = |command: &Command| {
            one(apart.apply(apart.applied() + 1, &proposal(Batch::of(command.clone()))))
        };
        let expected: Vec<_> = commands.iter().map(alone).collect();
        let entry = Proposal::decode(proposal(Batch::all(commands)).encode()).unwrap();
        let (reply, _) = apply_in_parts(&mut together, &entry, rng.random_range(0..3000));
        let Reply::Answers(answers) = reply else { panic!("{reply:?}") };
        assert_eq!(without_versions(&answers), without_versions(&expected), "round {round}");
    }
}

/// The values that the batch takes out would be lost with its reply.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_stored_batch_of_format_2_whose_reply_is_too_large_changes_nothing() {
    let mut node = Node::before_first_entry();
    node.fsm.apply_format(1, Format::V2, None);
    let value = "v".repeat(10 << 20);
    node.run(1, set("large", &value, Expiry::Never));
    let mut run = |first: Vec<Command>, name: &str, reads: usize| {
        let reads = vec![Command::Get(key(name)); reads];
        let commands = [vec![increment("runs", 1)], first, reads].concat();
        node.apply(1, Action::Run { batch: Batch::all(commands), session: None })
    };

    assert!(matches!(run(Vec::new(), "large", 12), Reply::Answers(_)));
    let refusal = Reply::too_large_to_answer(128 << 20);
    assert!(run(Vec::new(), "large", 13) == refusal);

    let copy = Command::Copy { from: key("large"), to: key("new"), replace: true };
    assert!(run(vec![copy], "new", 13) == refusal);
    let write = Command::Many(many(Verb::Set, &["new".to_owned(), value.clone()]));
    assert!(run(vec![write], "new", 13) == refusal);
    let write = Command::Many(many(Verb::Set, &["other".to_owned(), value.clone()]));
    assert!(matches!(run(vec![write], "new", 13), Reply::Answers(_)));

    // The answers for these keys are summed up, so they don't make the reply too large.
    let count = Command::Many(many(Verb::Exists, &vec![String::new(); 300_000]));
    assert!(matches!(run(vec![count], "large", 12), Reply::Answers(_)));

    let reads = Command::Many(many(Verb::Get, &vec!["large".to_owned(); 13]));
    assert!(run(vec![reads.clone()], "large", 0) == refusal);
    assert!(node.apply(1, Action::Run { batch: Batch::of(reads), session: None }) == refusal);
    assert_eq!((node.value("runs"), node.value("new")), (Some("3".into()), None));
}

/// The names that a scan finds depend on a node's history, so they must not decide what an entry does.
#[test]
fn a_scan_counts_the_same_whatever_it_finds() {
    let mut node = calls::node();
    let scan = Command::Scan { db: 0, cursor: 0, count: 100, pattern: None };
    let batch = Batch::all(vec![scan, increment("a", 1)]);
    for _ in 0..2 {
        let fits = |limit_bytes| node.fsm.check_answers(&batch, limit_bytes).is_ok();
        assert!(!fits(2 << 20) && fits((2 << 20) + 100));
        node.run(1, set(&"k".repeat(1000), "v", Expiry::Never));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn answers_are_never_larger_than_was_foreseen() {
    let sizes: Vec<usize> = (0..1 << 22).collect();
    for seed in 0..20 {
        let mut generator = Generator::new(seed);
        let mut fsm = bootstrapped(Limits::default());
        for index in 2..=1000 {
            let proposal = generator.proposal();
            let Action::Run { batch, session: None } = &proposal.action else {
                fsm.apply(index, &proposal);
                continue;
            };

            let view = View::new(&fsm.store, fsm.log_time_ms, 0);
            let foreseen = sizes.partition_point(|&size| !answers_fit(batch, &view, size));
            let mut steps = batch.commands.iter().flat_map(Command::steps);
            let has_scan = steps.any(|step| matches!(step, Command::Scan { .. }));
            let size = fsm.apply(index, &proposal).size_bytes();
            assert!(size <= foreseen || has_scan, "seed {seed} index {index}: {batch:?}");
        }
    }
}

#[test]
fn a_difference_with_many_small_sets_takes_about_the_work_of_one_with_a_single_set() {
    let mut node = calls::node();
    let mut run = |line: &str| {
        let answer = calls::shown(node.run(1, calls::call(line)));
        (answer, node.fsm.last_work_bytes())
    };
    let numbers = |count| (0..count).map(|number: u32| format!(" {number}")).collect::<String>();
    run(&format!("SADD all{}", numbers(2000)));
    run(&format!("SADD one{}", numbers(100)));
    for number in 0..100 {
        run(&format!("SADD {number} {number}"));
    }

    let (expected, usual_bytes) = run("SDIFFSTORE rest all one");
    let (count, bytes) = run(&format!("SDIFFSTORE rest all{}", numbers(100)));
    assert_eq!(count, expected);
    assert!(bytes < 2 * usual_bytes, "{bytes} and {usual_bytes}");
}
