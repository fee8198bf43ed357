//! Compares the speculative state of a lagging state machine with one that applies each entry at
//! once.

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::calls::{any_command, node};
use super::*;
use crate::fsm::speculative::preview::dry_run::DryRun;
use crate::fsm::speculative::preview::{Delay, SpeculativeState};
use crate::request::Call;
use crate::tiers::few_or_all;

/// Applies a part of the next entry.
pub fn apply_some(fsm: &mut Fsm, log: &[Proposal], rng: &mut SmallRng) {
    let proposal = Proposal::decode(log[fsm.applied() as usize - 1].encode()).unwrap();
    fsm.apply_part(fsm.applied() + 1, &proposal, rng.random_range(1..20_000));
    if let Some(mut job) = fsm.take_job() {
        job.run();
        fsm.finish_job(job);
    }
}

/// Leaves out what a script can't see or may not rely on.
fn visible(command: &Command, answer: Answer) -> Answer {
    match answer {
        _ if command.name().contains("rand") => Answer::Done,
        Answer::Item(Some(item)) => Answer::Item(Some(Item { version: 0, ..item })),
        Answer::Collection(_) => Answer::Done,
        Answer::Names { cursor, mut names } => {
            names.sort();
            Answer::Names { cursor, names }
        }
        answer => answer,
    }
}

#[test]
fn each_speculative_command_has_the_answer_and_the_effect_that_it_has_when_applied() {
    let mut ahead = 0;
    for seed in 0..std::env::var("SEEDS").map_or(few_or_all(1, 12), |count| count.parse().unwrap())
    {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let mut plain = node();
        let mut leader = node().fsm;
        let mut speculative = SpeculativeState::default();
        let mut log = Vec::<Proposal>::new();

        for stamp_ms in 1_700_000_000_000..1_700_000_000_600 {
            while leader.applied() < plain.fsm.applied() && rng.random_bool(0.4) {
                apply_some(&mut leader, &log, rng);
            }

            let generate = |_| match rng.random_range(0..100) {
                0 => Some(Command::Count { db: 0 }),
                1 => Some(Command::Scan {
                    db: 0,
                    cursor: 0,
                    count: 9999,
                    pattern: Some("*s*".into()),
                }),
                _ => any_command(rng),
            };
            let commands: Vec<_> = (0..3).filter_map(generate).collect();
            let action = Action::Run { batch: Batch::all(commands.clone()), session: None };
            if rng.random_bool(0.5) {
                plain.apply(stamp_ms, action.clone());
                log.push(Proposal { stamp_ms, action });
                continue;
            }

            speculative.release(&leader);
            let mut budget_bytes = rng.random_range(0..200_000);
            for proposal in &log[speculative.seen() as usize - 1..] {
                speculative.follow(&leader, Some(&proposal.encode()), &mut budget_bytes);
            }
            while speculative.begin(&leader, stamp_ms).is_none() {
                apply_some(&mut leader, &log, rng);
                speculative.release(&leader);
            }

            // The plain entry takes its index for its seed.
            let script_seed = plain.fsm.applied() + 1;
            speculative.seed = script_seed;
            let run = |command: &Command| loop {
                let batch = Batch::of(command.clone());
                match speculative.run(&leader, &batch, rng.random_range(1..5000)) {
                    Ok(reply) => break visible(command, one(reply)),
                    Err(Delay::Wait) => apply_some(&mut leader, &log, rng),
                    Err(Delay::Pause) => {}
                    Err(Delay::Job(mut job)) => {
                        job.run();
                        speculative.finish_job(job);
                    }
                }
            };
            let speculated: Vec<_> = commands.iter().map(run).collect();
            if rng.random_bool(0.1) {
                speculative.end(None, false);
                continue;
            }

            ahead += usize::from(leader.applied() < plain.fsm.applied());
            let Reply::Answers(answers) = plain.apply(stamp_ms, action) else { panic!() };
            let answers =
                commands.iter().zip(answers).map(|(command, answer)| visible(command, answer));
            assert_eq!(speculated, Vec::from_iter(answers), "seed {seed}: {commands:?}");

            let batch = Batch::all(speculative.changes.take_commands());
            let action =
                Action::Scripted { batch, reply: Bytes::new(), seed: script_seed, write_id: None };
            log.push(Proposal { stamp_ms, action });
            speculative.end(Some(plain.fsm.applied()), true);
        }

        while leader.applied() < plain.fsm.applied() {
            apply_some(&mut leader, &log, rng);
        }
        assert_eq!(leader.contents_hash(), plain.fsm.contents_hash(), "seed {seed}");
    }
    assert!(ahead > 100, "only {ahead} scripts ran behind unapplied entries");
}

/// A change of the members enters the log although a script holds back other writes.
#[test]
fn a_script_whose_index_another_entry_has_taken_predicts_no_version() {
    let mut leader = node();
    leader.apply(1, Action::Tick);
    let key = Key::new("k");
    let mut speculative = SpeculativeState::default();
    let run = |speculative: &mut SpeculativeState, fsm: &Fsm, command| {
        speculative.run(fsm, &Batch::of(command), usize::MAX / 2).unwrap();
    };

    speculative.release(&leader.fsm);
    speculative.begin(&leader.fsm, 1).unwrap();
    run(&mut speculative, &leader.fsm, Command::set(key.clone(), "v"));
    leader.apply(1, Action::Tick);
    let taken = leader.fsm.applied();
    run(&mut speculative, &leader.fsm, Command::Delete(key.clone()));

    let random = DryRun::of(&Batch::of(Command::Call(Call::parse(0, &["SPOP", "k"]).unwrap())));
    assert!(!speculative.is_reliable(&leader.fsm, &random, taken + 1));
    speculative.end(Some(taken + 1), true);
    assert_eq!(speculative.stores_after(&leader.fsm, &key, leader.fsm.version_at(taken)), None);
}
