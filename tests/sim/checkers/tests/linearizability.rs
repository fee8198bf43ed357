//! Tests of the linearizability checker, with hand-written histories, and against a search through
//! all possible orders.

use std::collections::BTreeMap;
use std::time::Instant;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::checkers::linearizability::Action::{self, CompareAndSet, Delete, Get, Increment, Set};
use crate::checkers::linearizability::{Failure, History, Operation, check, check_within};

/// An operation with these times of its call and its return.
fn at(called_at: u64, returned_at: u64, action: Action) -> Operation {
    Operation { client: called_at % 10, called_at, returned_at: Some(returned_at), action }
}

/// An operation that got no answer.
fn unknown(called_at: u64, action: Action) -> Operation {
    Operation { client: called_at % 10, called_at, returned_at: None, action }
}

fn set(value: u64) -> Action {
    Set { value }
}

fn get(found: impl Into<Option<u64>>) -> Action {
    Get { found: found.into() }
}

fn delete(existed: impl Into<Option<bool>>) -> Action {
    Delete { existed: existed.into() }
}

fn cas(expected: impl Into<Option<u64>>, value: u64, outcome: impl Into<Option<bool>>) -> Action {
    CompareAndSet { expected: expected.into(), value, outcome: outcome.into() }
}

fn add(by: i64, result: impl Into<Option<i64>>) -> Action {
    Increment { by, result: result.into() }
}

fn history(operations: &[Operation]) -> History {
    let mut history = History::default();
    for operation in operations {
        history.record("k", operation.clone());
    }
    history
}

fn passes(operations: &[Operation]) {
    check(&history(operations)).unwrap();
}

/// Checks that a history is refused. The last operation with an answer in the described part has to
/// be `culprit`.
fn fails_at(operations: &[Operation], culprit: &str) {
    let told = check(&history(operations)).unwrap_err();
    let mut returned = told.lines().filter(|line| line.starts_with("  #") && !line.contains("..?"));
    let last = returned.next_back().unwrap_or_default();
    assert!(last.ends_with(culprit), "not {culprit:?}:\n{told}");
}

#[test]
fn a_read_returns_the_last_write() {
    passes(&[]);
    passes(&[at(1, 2, get(None)), at(3, 4, set(1)), at(5, 6, get(1)), at(7, 8, delete(true))]);
    passes(&[at(1, 2, delete(false)), at(3, 4, cas(None, 1, true)), at(5, 6, cas(2, 3, false))]);
    passes(&[at(1, 2, add(5, 5)), at(3, 4, add(-7, -2)), at(5, 6, get((-2i64).cast_unsigned()))]);
}

#[test]
fn a_read_during_a_write_returns_either_state() {
    passes(&[at(1, 9, set(1)), at(2, 3, get(None)), at(4, 5, get(1)), at(6, 7, get(1))]);
    fails_at(&[at(1, 9, set(1)), at(2, 3, get(1)), at(4, 5, get(None))], "get -> nothing");
}

#[test]
fn operations_that_touch_in_time_have_no_order() {
    passes(&[at(1, 2, set(1)), at(2, 3, get(None))]);
    fails_at(&[at(1, 2, set(1)), at(3, 4, get(None))], "get -> nothing");
}

#[test]
fn a_stale_read_after_a_newer_one_is_an_error() {
    let writes = [at(1, 2, set(1)), at(3, 20, set(2))];
    let [first, second] = writes.clone();
    passes(&[first.clone(), second.clone(), at(4, 5, get(1)), at(6, 7, get(2))]);
    fails_at(&[first, second, at(4, 5, get(2)), at(6, 7, get(1))], "get -> 1");
}

#[test]
fn a_lost_update_is_an_error() {
    let both = [at(1, 2, add(1, 1)), at(3, 6, add(1, 2)), at(4, 5, add(1, 2))];
    fails_at(&both, "add 1 -> 2");
    fails_at(&[at(1, 2, set(1)), at(3, 4, set(2)), at(5, 6, get(1))], "get -> 1");
}

#[test]
fn a_value_that_was_never_written_is_an_error() {
    fails_at(&[at(1, 2, set(1)), at(3, 4, get(7)), at(5, 6, get(1))], "get -> 7");
}

#[test]
fn a_read_before_the_write_is_an_error() {
    fails_at(&[at(1, 2, get(1)), at(3, 4, set(1))], "get -> 1");
}

#[test]
fn two_compare_and_sets_of_one_value_are_an_error() {
    let swaps = [at(1, 2, set(1)), at(3, 7, cas(1, 2, true)), at(4, 6, cas(1, 3, true))];
    fails_at(&swaps, "set 2 if 1 -> yes");
    passes(&[at(1, 2, set(1)), at(3, 7, cas(1, 2, true)), at(4, 6, cas(1, 3, false))]);
}

#[test]
fn a_missing_acknowledged_write_is_an_error() {
    fails_at(&[at(1, 2, set(1)), at(3, 4, get(None))], "get -> nothing");
    fails_at(&[at(1, 2, set(1)), at(3, 4, set(2)), at(50, 60, delete(false))], "delete -> no");
}

#[test]
fn a_deleted_key_that_comes_back_is_an_error() {
    let operations =
        [at(1, 2, set(1)), at(3, 4, delete(true)), at(5, 6, get(None)), at(7, 8, get(1))];
    fails_at(&operations, "get -> 1");
}

#[test]
fn an_unknown_write_takes_effect_late_or_never_but_only_once() {
    let late = |more: &[Operation]| {
        let mut operations = vec![unknown(1, set(1)), at(2, 3, set(2)), at(4, 5, get(2))];
        operations.extend_from_slice(more);
        operations
    };
    passes(&late(&[]));
    passes(&late(&[at(90, 91, get(1)), at(92, 93, get(1))]));
    passes(&late(&[at(90, 91, get(2))]));

    let again = [at(6, 7, get(1)), at(8, 9, set(3)), at(10, 11, get(1))];
    fails_at(&late(&again), "get -> 1");
    let sums = [unknown(1, add(1, None)), at(2, 3, add(1, 1)), at(4, 5, get(3))];
    fails_at(&sums, "get -> 3");
}

#[test]
fn an_unknown_write_takes_no_effect_before_its_call() {
    fails_at(&[at(1, 2, get(1)), unknown(3, set(1))], "get -> 1");
}

#[test]
fn an_unknown_compare_and_set_may_fail() {
    passes(&[at(1, 2, set(1)), unknown(3, cas(1, 2, true)), at(4, 5, set(3)), at(6, 7, get(3))]);
}

#[test]
fn unknown_operations_can_depend_on_each_other() {
    let chain = [unknown(1, set(1)), unknown(2, cas(1, 2, None)), unknown(3, cas(2, 3, None))];
    let [first, second, third] = chain;
    passes(&[third.clone(), second.clone(), first.clone(), at(4, 5, get(3))]);
    fails_at(&[third, second, first, at(4, 5, get(3)), at(6, 7, get(2))], "get -> 2");
}

#[test]
fn a_completed_operation_without_an_outcome_has_taken_effect() {
    fails_at(&[at(1, 2, set(1)), at(3, 4, delete(None)), at(5, 6, get(1))], "get -> 1");
    passes(&[at(1, 2, set(1)), at(3, 4, cas(1, 2, None)), at(5, 6, get(2))]);
    fails_at(&[at(1, 2, set(1)), at(3, 4, cas(1, 2, None)), at(5, 6, get(1))], "get -> 1");
}

#[test]
fn keys_are_independent_and_an_error_names_the_key() {
    let mut history = history(&[at(1, 2, set(1))]);
    history.record("other", at(3, 4, get(None)));
    check(&history).unwrap();
    history.record("other", at(5, 6, get(1)));
    assert!(check(&history).unwrap_err().starts_with("key other: no order explains"));
}

#[test]
fn an_error_describes_the_shortest_start_of_the_history() {
    let mut operations: Vec<Operation> = (1..50).map(|i| at(10 * i, 10 * i + 1, set(i))).collect();
    operations.push(at(55, 56, get(4)));
    let told = check(&history(&operations)).unwrap_err();
    let expected = "key k: no order explains
  #0 10..11 client 0: set 1
  #1 20..21 client 0: set 2
  #2 30..31 client 0: set 3
  #3 40..41 client 0: set 4
  #4 50..51 client 0: set 5
  #5 55..56 client 5: get -> 4
the furthest order: #0 #1 #2 #3 #4; it leaves 5";
    assert_eq!(told, expected);
}

/// The outcome of an operation is only known from its return on, so the contradiction appears
/// there.
#[test]
fn an_error_ends_with_the_contradicting_operation() {
    let operations = [at(1, 2, set(1)), at(3, 10, cas(1, 2, false)), at(4, 5, get(2))];
    fails_at(&operations, "set 2 if 1 -> no");
}

/// Many concurrent writes with unknown outcomes, and then reads that no order explains.
#[test]
fn a_search_that_gives_up_says_so() {
    let mut operations: Vec<Operation> = (0..20).map(|i| at(1, 50, cas(i, i + 1, None))).collect();
    operations.push(at(60, 61, get(77)));
    operations.push(unknown(2, set(77)));
    operations.push(unknown(2, cas(77, 78, None)));
    operations.push(at(62, 63, get(5)));
    let failure = check_within(&history(&operations), 1_000).unwrap_err();
    assert!(matches!(&failure, Failure::TooHard(why) if why.contains("too hard")), "{failure}");
}

/// Enough steps for a history of some hundred operations, whether it has an order or not.
const FEW: u64 = 5_000;

/// Checks that the checker finds out in `FEW` steps whether a history has an order. `verdict` says
/// whether it has one.
fn check_in_few_steps(operations: &[Operation], verdict: bool) {
    match check_within(&history(operations), FEW) {
        Ok(()) => assert!(verdict, "the checker accepts a history that has no order"),
        Err(Failure::NotLinearizable(why)) => assert!(!verdict, "{why}"),
        Err(Failure::TooHard(why)) => panic!("{why}"),
    }
}

#[test]
fn many_unknown_writes_need_few_steps() {
    let stories: [(&str, Vec<Action>); 6] = [
        ("never seen", (1..=30).map(set).collect()),
        ("deletes", vec![delete(None); 30]),
        ("sums", (0..30).map(|_| add(1, None)).collect()),
        ("compare-and-sets of an absent key", (1..=30).map(|i| cas(None, i, None)).collect()),
        (
            "a chain of compare-and-sets",
            (1..=30).map(|i| cas((i > 1).then(|| i - 1), i, None)).collect(),
        ),
        ("mixed", (1..=30).map(|i| if i % 2 == 0 { set(i) } else { delete(None) }).collect()),
    ];

    for (name, actions) in stories {
        println!("{name}");
        let mut operations: Vec<Operation> =
            actions.into_iter().zip(1..).map(|(action, i)| unknown(i, action)).collect();
        // Acknowledged operations. The results of the sums need one of the unknown increments.
        for i in 0..10 {
            let then = 100 + 10 * i;
            match name {
                "sums" => {
                    operations.push(at(then, then + 1, add(10, 10 * (i + 1).cast_signed() + 1)))
                }
                _ => {
                    operations.push(at(then, then + 1, set(1_000 + i)));
                    operations.push(at(then + 2, then + 3, get(1_000 + i)));
                }
            }
        }
        check_in_few_steps(&operations, true);

        let mut disturbed = operations.clone();
        match name {
            "never seen" => {
                for i in 0..30 {
                    disturbed.push(at(500 + 10 * i, 501 + 10 * i, delete(true)));
                }
                disturbed.push(at(900, 901, delete(true)));
                check_in_few_steps(&disturbed, true);
                disturbed.push(at(902, 903, delete(true)));
            }
            "sums" => {
                disturbed.push(at(900, 901, get(130)));
                check_in_few_steps(&disturbed, true);
                disturbed.push(at(902, 903, get(131)));
            }
            _ => {
                disturbed.push(at(900, 901, get(1_009)));
                check_in_few_steps(&disturbed, true);
                disturbed.push(at(902, 903, get(1_008)));
            }
        }
        check_in_few_steps(&disturbed, false);
    }
}

/// Every unknown write is read at the end, so none of them explains an earlier deletion.
#[test]
fn many_unknown_writes_that_are_all_read_need_few_steps() {
    let mut operations: Vec<Operation> = (1..=30).map(|i| unknown(i, set(i))).collect();
    for i in 1..=30 {
        operations.push(at(100 + 10 * i, 105 + 10 * i, set(100 + i)));
        operations.push(at(101 + 10 * i, 109 + 10 * i, cas(100 + i, 200 + i, false)));
        operations.push(at(1_000 + i, 1_030 + i, get(31 - i)));
    }

    check_in_few_steps(&operations, true);
    operations.push(at(900, 901, delete(true)));
    check_in_few_steps(&operations, true);
    operations.push(at(902, 903, delete(true)));
    check_in_few_steps(&operations, false);
}

/// Tries all orders. This uses its own implementation of the operations.
fn has_order(operations: &[Operation]) -> bool {
    fn go(operations: &[Operation], done: &mut Vec<usize>, state: Option<u64>) -> bool {
        let left: Vec<usize> = (0..operations.len()).filter(|i| !done.contains(i)).collect();
        if left.iter().all(|&i| operations[i].returned_at.is_none()) {
            return true;
        }

        left.iter().any(|&i| {
            let called_at = operations[i].called_at;
            let precedes = |&j: &usize| operations[j].returned_at.is_some_and(|at| at < called_at);
            let Some(state) = outcome(state, operations[i].action) else { return false };
            if left.iter().any(precedes) {
                return false;
            }

            done.push(i);
            let is_found = go(operations, done, state);
            done.pop();
            is_found
        })
    }
    go(operations, &mut Vec::new(), None)
}

/// The state after an action. `None` if the action would have had another outcome.
fn outcome(state: Option<u64>, action: Action) -> Option<Option<u64>> {
    let (after, actual) = run(state, action);
    (actual == action || without_outcome(actual) == action).then_some(after)
}

/// The state after an action, and the action with the outcome that it has then.
fn run(state: Option<u64>, action: Action) -> (Option<u64>, Action) {
    match action {
        Get { .. } => (state, Get { found: state }),
        Set { value } => (Some(value), action),
        Delete { .. } => (None, delete(state.is_some())),
        CompareAndSet { expected, value, .. } if expected == state => {
            (Some(value), cas(expected, value, true))
        }
        CompareAndSet { expected, value, .. } => (state, cas(expected, value, false)),
        Increment { by, .. } => {
            let sum = state.unwrap_or_default() as i64 + by;
            (Some(sum as u64), add(by, sum))
        }
    }
}

fn without_outcome(action: Action) -> Action {
    match action {
        Get { .. } | Set { .. } => action,
        Delete { .. } => delete(None),
        CompareAndSet { expected, value, .. } => cas(expected, value, None),
        Increment { by, .. } => add(by, None),
    }
}

/// Creates random histories of one key.
struct Clients {
    rng: Xoshiro256PlusPlus,
    count: u64,
    /// The share of operations with an unknown outcome, in percent.
    unknown: u64,
    /// The number of different values. `None` if each write has its own value.
    values: Option<u64>,
    sums: bool,
    swaps: bool,
}

impl Clients {
    fn small(seed: u64) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let unknown = [10, 30, 60][rng.random_range(0..3)];
        let values = rng.random_bool(0.5).then_some(2);
        let (sums, swaps) =
            [(true, false), (true, true), (false, true), (false, true)][rng.random_range(0..4)];
        let count = rng.random_range(2..=3);
        Self { rng, count, unknown, values, sums, swaps }
    }

    fn action(&mut self, number: u64) -> Action {
        let value = match self.values {
            Some(values) => self.rng.random_range(0..values),
            None => number,
        };
        let known = self.values.unwrap_or(number).max(1);
        let expected =
            if self.rng.random_bool(0.8) { Some(self.rng.random_range(0..known)) } else { None };

        match self.rng.random_range(0..10) {
            0..3 => get(None),
            3..5 if self.swaps => set(value),
            5..8 if self.swaps => cas(expected, value, None),
            8 => delete(None),
            _ if self.sums => add(self.rng.random_range(-1..=2), None),
            _ => set(value),
        }
    }

    /// Creates a history that has an order: each operation takes effect between its call and its
    /// return.
    fn history(&mut self, length: u64) -> Vec<Operation> {
        let mut operations: Vec<Operation> = Vec::new();
        let mut effects: BTreeMap<(u64, u64), usize> = BTreeMap::new();
        let mut free: Vec<u64> = (0..self.count).map(|client| client % 3).collect();
        for number in 0..length {
            let client = self.rng.random_range(0..self.count);
            let called_at = free[client as usize] + self.rng.random_range(1..4);
            let end = called_at + self.rng.random_range(0..3 * self.count);
            let mut returned_at = Some(end);
            let mut effect = self.rng.random_range(called_at..=end);
            free[client as usize] = end + 1;

            if self.rng.random_range(0..100) < self.unknown {
                returned_at = None;
                effect = called_at + self.rng.random_range(0..20);
            }

            let action = self.action(number);
            operations.push(Operation { client, called_at, returned_at, action });
            effects.insert((effect, number), operations.len() - 1);
        }

        let mut state = None;
        for i in effects.into_values() {
            let operation = &mut operations[i];
            let (after, action) = run(state, operation.action);
            if operation.returned_at.is_some() || self.rng.random_bool(0.5) {
                state = after;
            }
            let is_told = operation.returned_at.is_some() && self.rng.random_bool(0.9);
            operation.action = if is_told { action } else { without_outcome(action) };
        }
        operations
    }

    /// Changes one operation or its outcome.
    fn change_one(&mut self, operations: &mut [Operation]) {
        let i = self.rng.random_range(0..operations.len());
        let value = self.rng.random_range(0..operations.len() as u64);
        let action = &mut operations[i].action;
        *action = match *action {
            Get { .. } => get(self.rng.random_bool(0.8).then_some(value)),
            Set { .. } => set(value),
            Delete { existed } => delete(existed.map(|existed| !existed)),
            CompareAndSet { expected, value, outcome } => {
                cas(expected, value, outcome.map(|swapped| !swapped))
            }
            Increment { by, result } => add(by, result.map(|sum| sum + 1)),
        };
    }
}

/// Compares the results of the checker with those of a search through all orders. Returns how many
/// histories had no order.
fn compare(seeds: std::ops::Range<u64>, lengths: std::ops::RangeInclusive<u64>) -> usize {
    let mut without_order = 0;
    for seed in seeds {
        let mut clients = Clients::small(seed);
        let length = clients.rng.random_range(lengths.clone());
        let mut operations = clients.history(length);
        assert!(has_order(&operations), "seed {seed}: the history was created with an order");

        for _ in 0..clients.rng.random_range(0..3) {
            clients.change_one(&mut operations);
        }
        let verdict = check(&history(&operations));
        assert_eq!(verdict.is_ok(), has_order(&operations), "seed {seed}: {operations:#?}");
        without_order += usize::from(verdict.is_err());
    }
    without_order
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_checker_agrees_with_a_search_through_all_orders() {
    let bad = compare(0..20_000, 1..=6);
    println!("{bad} of 20000 histories have no order");
    assert!((5_000..15_000).contains(&bad), "{bad}: both results should be common");
}

#[test]
fn the_checker_agrees_on_longer_histories() {
    let bad = compare(20_000..21_000, 7..=8);
    println!("{bad} of 1000 longer histories have no order");
    assert!((250..750).contains(&bad), "{bad}: both results should be common");
}

/// 2000 operations of 10 clients on 8 keys. About 5 % have an unknown outcome.
fn busy(seed: u64) -> Vec<Vec<Operation>> {
    let rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut clients =
        Clients { rng, count: 10, unknown: 5, values: None, sums: false, swaps: true };
    (0..8).map(|_| clients.history(250)).collect()
}

fn of_keys(keys: &[Vec<Operation>]) -> History {
    let mut history = History::default();
    for (key, operations) in keys.iter().enumerate() {
        for operation in operations {
            history.record(&format!("k{key}"), operation.clone());
        }
    }
    history
}

#[test]
fn long_histories_are_checked_quickly() {
    for seed in 0..5 {
        let history = of_keys(&busy(seed));
        let began = Instant::now();
        check(&history).unwrap();
        println!("2000 operations on 8 keys: {:?}", began.elapsed());
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_stale_read_in_a_long_history_is_found_quickly() {
    for seed in 0..5 {
        let mut keys = busy(seed);
        keys[3].push(at(1_000_000, 1_000_001, set(1_000_000)));
        keys[3].push(at(1_000_002, 1_000_003, get(5)));

        let history = of_keys(&keys);
        let began = Instant::now();
        let told = check(&history).unwrap_err();
        println!("no order of 2000 operations on 8 keys: {:?}", began.elapsed());
        assert!(told.contains("get -> 5\nthe furthest order") || told.contains("..?"), "{told}");
    }
}
