//! A linearizability checker: it searches for one order of all operations that explains what every
//! client saw.
//!
//! The search is the one of Wing and Gong, with the improvements of Lowe. The calls and returns
//! that are not explained yet form a linked list. Every operation that was called before the first
//! return in it may come next. The search never tries the same situation twice: the same set of
//! ordered operations with the same state. Keys are independent, so each one is searched alone.
//!
//! An operation with an unknown outcome is called *open*. It may take effect at any time after its
//! call, or never. Thirty of them would have 2^30 subsets. So among all orders that explain a
//! history, the search only looks for the *least* one. Orders are compared by these criteria, one
//! after the other:
//!
//! 1. the number of open operations in it,
//! 2. the number of pairs of an open operation and a completed one behind it,
//! 3. the sequence of its open operations, by their numbers,
//! 4. the sum of the positions of its reads, and
//! 5. the sequence of its reads, by their numbers.
//!
//! If any order explains a history, then there is a least one. So the search may skip everything
//! that can't be the start of a least order. Each rule below comes with the proof that it skips
//! nothing else, which is also why the rules can be combined.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

/// The value of a key. Each write should have its own value, or the search can take long.
pub type Value = u64;

/// The state of a key. `None` means that it is absent.
type State = Option<Value>;

/// The maximum number of steps per key before the search gives up.
const STEPS: u64 = 500_000;

/// One operation on one key, as its client saw it. Times only define an order: an operation
/// precedes another one if it returned before the other was called.
#[derive(Debug, Clone)]
pub struct Operation {
    pub client: u64,
    pub called_at: u64,
    /// `None` if the client got no answer. Then the operation may take effect at any later time, or
    /// never.
    pub returned_at: Option<u64>,
    pub action: Action,
}

/// An operation and its outcome. An outcome of `None` is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Get {
        found: Option<Value>,
    },
    Set {
        value: Value,
    },
    Delete {
        existed: Option<bool>,
    },
    CompareAndSet {
        expected: Option<Value>,
        value: Value,
        outcome: Option<bool>,
    },
    /// Adds to the value. An absent key counts as 0.
    Increment {
        by: i64,
        result: Option<i64>,
    },
}

/// The operations of all clients, by key.
#[derive(Debug, Default)]
pub struct History {
    operations: BTreeMap<String, Vec<Operation>>,
}

/// Why a history is not accepted.
#[derive(Debug)]
pub enum Failure {
    /// No order explains it.
    NotLinearizable(String),
    /// The search gave up without a result.
    TooHard(String),
}

impl History {
    /// Adds an operation. They can be added in any order.
    pub fn record(&mut self, key: &str, operation: Operation) {
        let Operation { called_at, returned_at, .. } = operation;
        assert!(returned_at.is_none_or(|at| called_at <= at), "returned before its call");
        self.operations.entry(key.to_owned()).or_default().push(operation);
    }
}

/// Checks that every key has an order that explains its history. If not, the error describes the
/// shortest start of a history that can't be explained.
pub fn check(history: &History) -> Result<(), String> {
    check_within(history, STEPS).map_err(|failure| failure.to_string())
}

/// Like [`check`], with a limit on the number of steps per key.
pub fn check_within(history: &History, steps: u64) -> Result<(), Failure> {
    history.operations.iter().try_for_each(|(key, operations)| check_key(key, operations, steps))
}

fn check_key(key: &str, operations: &[Operation], steps: u64) -> Result<(), Failure> {
    match Search::new(operations).run(steps) {
        Verdict::Explained => Ok(()),
        Verdict::Unexplained => {
            Err(Failure::NotLinearizable(format!("key {key}: {}", explain(operations, steps))))
        }
        Verdict::TooHard => Err(Failure::TooHard(format!(
            "key {key}: too hard: {} operations, no verdict after {steps} steps",
            operations.len()
        ))),
    }
}

/// Describes the shortest start of a history that has no order. If a start can't be explained, all
/// longer ones can't either, so a binary search finds the shortest.
fn explain(operations: &[Operation], steps: u64) -> String {
    let mut returns: Vec<u64> =
        operations.iter().filter_map(|operation| operation.returned_at).collect();
    returns.sort_unstable();
    let explained = returns.partition_point(|&until| {
        // If the search gives up on a start, a longer one is described.
        !matches!(Search::new(&start_of(operations, until)).run(steps), Verdict::Unexplained)
    });

    let until = returns.get(explained).copied().unwrap_or(u64::MAX);
    let mut search = Search::new(&start_of(operations, until));
    search.run(steps);
    search.describe()
}

/// The history up to the time `until`. Outcomes that clients learned later are unknown in it.
fn start_of(operations: &[Operation], until: u64) -> Vec<Operation> {
    let called = operations.iter().filter(|operation| operation.called_at <= until).cloned();
    called
        .map(|operation| match operation.returned_at {
            Some(at) if at <= until => operation,
            _ => Operation {
                returned_at: None,
                action: operation.action.with_unknown_outcome(),
                ..operation
            },
        })
        .collect()
}

impl Action {
    /// The state after the operation. `None` if its outcome would have been another one.
    fn apply(&self, state: State) -> Option<State> {
        let agrees = |outcome: Option<bool>, truth| outcome.is_none_or(|outcome| outcome == truth);
        match *self {
            Self::Get { found } => (found == state).then_some(state),
            Self::Set { value } => Some(Some(value)),
            Self::Delete { existed } => agrees(existed, state.is_some()).then_some(None),
            Self::CompareAndSet { expected, value, outcome } => {
                let equal = state == expected;
                agrees(outcome, equal).then_some(if equal { Some(value) } else { state })
            }
            Self::Increment { by, result } => {
                let sum = state.unwrap_or(0).cast_signed().wrapping_add(by);
                let agrees = result.is_none_or(|result| result == sum);
                agrees.then_some(Some(sum.cast_unsigned()))
            }
        }
    }

    fn with_unknown_outcome(self) -> Self {
        match self {
            Self::Get { .. } | Self::Set { .. } => self,
            Self::Delete { .. } => Self::Delete { existed: None },
            Self::CompareAndSet { expected, value, .. } => {
                Self::CompareAndSet { expected, value, outcome: None }
            }
            Self::Increment { by, .. } => Self::Increment { by, result: None },
        }
    }

    /// Whether the operation changes nothing, whatever the state is.
    fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Get { .. }
                | Self::Delete { existed: Some(false) }
                | Self::CompareAndSet { outcome: Some(false), .. }
        )
    }

    /// The only value that the operation can write. `None` if it may write several, or none.
    fn written(&self) -> Option<Value> {
        match *self {
            Self::Set { value } | Self::CompareAndSet { value, .. } => Some(value),
            _ => None,
        }
    }

    fn write_instead(&mut self, other: Value) {
        if let Self::Set { value } | Self::CompareAndSet { value, .. } = self {
            *value = other;
        }
    }

    /// The value that the operation compares the state with.
    fn compared(&self) -> Option<Value> {
        match *self {
            Self::Get { found } => found,
            Self::CompareAndSet { expected, .. } => expected,
            _ => None,
        }
    }

    /// The value that the key must have had, according to the outcome.
    fn required(&self) -> Option<Value> {
        match *self {
            Self::Get { found } => found,
            Self::CompareAndSet { expected, outcome: Some(true), .. } => expected,
            _ => None,
        }
    }
}

/// Replaces all values that no operation compares with by a single one. This makes more situations
/// equal. It changes no result, because a state only matters by comparisons and by whether the key
/// exists. Histories with sums are left alone, because sums depend on the values.
fn merge_unread_values(operations: &mut [Operation]) {
    if has_increments(operations) {
        return;
    }

    let mut compared: Vec<Value> =
        operations.iter().filter_map(|operation| operation.action.compared()).collect();
    compared.sort_unstable();
    let is_unseen = |value: Value| compared.binary_search(&value).is_err();
    let unseen = |action: &Action| action.written().filter(|&value| is_unseen(value));
    let Some(one) = operations.iter().find_map(|operation| unseen(&operation.action)) else {
        return;
    };

    for Operation { action, .. } in operations {
        if unseen(action).is_some() {
            action.write_instead(one);
        }
    }
}

fn has_increments(operations: &[Operation]) -> bool {
    operations.iter().any(|operation| matches!(operation.action, Action::Increment { .. }))
}

/// The result of a search.
enum Verdict {
    Explained,
    Unexplained,
    TooHard,
}

/// For one value: how many operations that are not ordered yet need it, and how many can produce
/// it.
struct Demand {
    wanted: usize,
    sources: usize,
}

struct Demands {
    of: BTreeMap<Value, Demand>,
    /// 1 if there are increments, which can produce any value.
    sums: usize,
}

/// An operation in the current order.
struct Placed {
    operation: usize,
    /// The state before the operation.
    before: State,
    /// The number of choices that were left when the operation was placed.
    choices: usize,
}

/// A situation in the search. It decides everything that can follow. The last operation is part of
/// it only if it is open, for the rule of `fits_before_last`.
#[derive(PartialEq, Eq, Hash)]
struct Situation {
    state: State,
    open: Option<(usize, State)>,
    /// The number of words at the start of the set in which all bits are 1. They are left out of
    /// `set`.
    full: usize,
    set: Box<[u64]>,
}

/// The search for an order on one key. Operations are numbered by their calls, and all completed
/// ones come before all open ones.
struct Search {
    /// The operations as failures describe them.
    described: Vec<Operation>,
    /// The operations as they are searched, with replaced values.
    operations: Vec<Operation>,
    completed: usize,
    /// For each open operation: the previous one with the same action.
    twins: Vec<Option<usize>>,
    demands: Demands,
    events: Events,
    state: State,
    set: Vec<u64>,
    order: Vec<Placed>,
    /// The operations that can still be tried, for all positions in the order.
    choices: Vec<usize>,
    seen: HashSet<Situation>,
    furthest: Vec<usize>,
}

impl Search {
    fn new(operations: &[Operation]) -> Self {
        let is_idle =
            |operation: &Operation| operation.returned_at.is_none() && operation.action.is_read();
        let mut described: Vec<Operation> =
            operations.iter().filter(|operation| !is_idle(operation)).cloned().collect();
        described.sort_by_key(|operation| (operation.returned_at.is_none(), operation.called_at));

        let mut operations = described.clone();
        merge_unread_values(&mut operations);
        let completed = operations.partition_point(|operation| operation.returned_at.is_some());

        Self {
            completed,
            twins: twins(&operations[completed..], completed),
            demands: Demands::new(&operations),
            events: Events::new(&operations[..completed]),
            state: None,
            set: vec![0; operations.len().div_ceil(64)],
            order: Vec::new(),
            choices: Vec::new(),
            seen: HashSet::new(),
            furthest: Vec::new(),
            described,
            operations,
        }
    }

    fn run(&mut self, steps: u64) -> Verdict {
        self.choose();
        for _ in 0..steps {
            if self.events.is_empty() {
                return Verdict::Explained;
            }

            // The search backtracks to the last position that still has a choice.
            while self.choices.len() == self.order.last().map_or(0, |placed| placed.choices) {
                if self.order.is_empty() {
                    return Verdict::Unexplained;
                }
                self.undo();
            }

            let next = self.choices.pop().expect("there are choices that were not tried");
            self.place(next);
            if self.is_dead_end() {
                continue;
            }
            let is_new = self.seen.insert(self.situation());
            if is_new {
                self.choose();
            }
        }
        Verdict::TooHard
    }

    fn action(&self, operation: usize) -> Action {
        self.operations[operation].action
    }

    fn is_open(&self, operation: usize) -> bool {
        operation >= self.completed
    }

    fn is_placed(&self, operation: usize) -> bool {
        self.set[operation / 64] & (1 << (operation % 64)) != 0
    }

    fn place(&mut self, operation: usize) {
        let after =
            self.action(operation).apply(self.state).expect("only possible operations are chosen");
        let choices = self.choices.len();
        self.order.push(Placed { operation, before: self.state, choices });

        self.state = after;
        self.set[operation / 64] |= 1 << (operation % 64);
        self.demands.count(&self.operations[operation], |count| *count -= 1);
        if !self.is_open(operation) {
            self.events.remove(operation);
        }
    }

    fn undo(&mut self) {
        if self.order.len() > self.furthest.len() {
            self.furthest = self.order.iter().map(|placed| placed.operation).collect();
        }

        let Placed { operation, before, .. } = self.order.pop().expect("the order is not empty");
        self.state = before;
        self.set[operation / 64] &= !(1 << (operation % 64));
        self.demands.count(&self.operations[operation], |count| *count += 1);
        if !self.is_open(operation) {
            self.events.restore(operation);
        }
    }

    /// Whether the last step has replaced a value that is still needed and that no operation can
    /// restore.
    fn is_dead_end(&self) -> bool {
        let before = self.order.last().and_then(|placed| placed.before);
        before.is_some_and(|gone| before != self.state && self.demands.is_lost(gone))
    }

    fn situation(&self) -> Situation {
        let full = self.set.iter().take_while(|&&word| word == u64::MAX).count();
        let last = self.order.last().filter(|placed| self.is_open(placed.operation));
        Situation {
            state: self.state,
            open: last.map(|placed| (placed.operation, placed.before)),
            full,
            set: self.set[full..].into(),
        }
    }

    /// Adds the operations that can come next. The most promising one is added last and tried
    /// first.
    fn choose(&mut self) {
        let (called, first_return) = self.events.called();
        // A read whose outcome matches the state can come now. It has no effect on the others, and
        // moving it to this place makes the order less (criterion 4, or 5 among reads).
        let is_due =
            |&&operation: &&usize| self.action(operation).is_read() && self.is_possible(operation);
        if let Some(&read) = called.iter().find(is_due) {
            self.choices.push(read);
            return;
        }

        let open = self.operations[self.completed..].iter();
        let opened = open.take_while(|operation| operation.called_at <= first_return).count();
        let all = called.into_iter().chain(self.completed..self.completed + opened);
        let choices: Vec<usize> = all.filter(|&operation| self.is_possible(operation)).collect();
        self.choices.extend(choices.into_iter().rev());
    }

    fn is_possible(&self, operation: usize) -> bool {
        let Some(after) = self.action(operation).apply(self.state) else { return false };
        let is_of_use = !self.is_open(operation) || self.is_useful(operation, after);
        is_of_use && !self.fits_before_last(operation, after)
    }

    /// Whether an open operation can be useful here. One without effect can be left out, which
    /// makes the order less (criterion 1). One that has an earlier twin can change places with it,
    /// or be replaced by it: the twin was called earlier, and both may take effect as late as
    /// necessary. That makes the order less by criterion 3, and leaves 1 and 2 equal.
    fn is_useful(&self, operation: usize, after: State) -> bool {
        let twin = self.twins[operation - self.completed];
        !self.is_placed(operation)
            && after != self.state
            && twin.is_none_or(|twin| self.is_placed(twin))
    }

    /// Whether the last operation is open, and this one could come before it or replace it, with
    /// the same resulting state. Leaving out the last one makes the order less (criterion 1).
    /// Exchanging both is possible, because an open operation may always come later. It makes the
    /// order less by criterion 2, or by criterion 3 if both are open and this one has the lower
    /// number.
    fn fits_before_last(&self, operation: usize, after: State) -> bool {
        let Some(last) = self.order.last().filter(|placed| self.is_open(placed.operation)) else {
            return false;
        };
        let Some(alone) = self.action(operation).apply(last.before) else { return false };
        let is_less = !self.is_open(operation) || operation < last.operation;
        alone == after || (is_less && self.action(last.operation).apply(alone) == Some(after))
    }

    /// Describes the operations, and the longest order that was found.
    fn describe(&self) -> String {
        let mut lines: Vec<(u64, String)> = Vec::new();
        for (number, operation) in self.described.iter().enumerate() {
            let when = operation.returned_at.unwrap_or(u64::MAX);
            lines.push((when, format!("  #{number} {operation}\n")));
        }
        lines.sort_by_key(|&(when, _)| when);
        let lines: String = lines.into_iter().map(|(_, line)| line).collect();

        let order: Vec<String> = self.furthest.iter().map(|number| format!("#{number}")).collect();
        let state = self
            .furthest
            .iter()
            .try_fold(None, |state, &number| self.described[number].action.apply(state));
        let state = state.map_or_else(|| "?".to_owned(), show);
        let order = order.join(" ");
        format!("no order explains\n{lines}the furthest order: {order}; it leaves {state}")
    }
}

/// For each open operation: the number of the nearest previous one with the same action. Numbers
/// start at `first`.
fn twins(open: &[Operation], first: usize) -> Vec<Option<usize>> {
    let twin = |i: usize| open[..i].iter().rposition(|earlier| earlier.action == open[i].action);
    (0..open.len()).map(|i| twin(i).map(|twin| twin + first)).collect()
}

impl Demands {
    fn new(operations: &[Operation]) -> Self {
        let sums = usize::from(has_increments(operations));
        let mut demands = Self { of: BTreeMap::new(), sums };
        for operation in operations {
            demands.count(operation, |count| *count += 1);
        }
        demands
    }

    /// Changes the counts of the values that an operation needs or produces.
    fn count(&mut self, operation: &Operation, change: impl Fn(&mut usize)) {
        let Operation { returned_at, action, .. } = operation;
        if returned_at.is_some()
            && let Some(value) = action.required()
        {
            change(&mut self.of(value).wanted);
        }
        if let Some(value) = action.written() {
            change(&mut self.of(value).sources);
        }
    }

    fn of(&mut self, value: Value) -> &mut Demand {
        self.of.entry(value).or_insert(Demand { wanted: 0, sources: self.sums })
    }

    /// Whether an operation still needs this value, and none can produce it.
    fn is_lost(&self, gone: Value) -> bool {
        self.of.get(&gone).is_some_and(|demand| demand.wanted > 0 && demand.sources == 0)
    }
}

/// The calls and returns of the completed operations that are not ordered yet, by time. They form a
/// circular list through the entry `HEAD`.
struct Events {
    /// The time of each entry.
    at: Vec<u64>,
    next: Vec<usize>,
    previous: Vec<usize>,
}

impl Events {
    const HEAD: usize = 0;

    fn call(operation: usize) -> usize {
        2 * operation + 1
    }

    fn new(completed: &[Operation]) -> Self {
        let times = completed
            .iter()
            .flat_map(|operation| [operation.called_at, operation.returned_at.unwrap_or(u64::MAX)]);
        let at: Vec<u64> = std::iter::once(0).chain(times).collect();
        let mut order: Vec<usize> = (1..at.len()).collect();
        // Calls have odd numbers. They come first among entries with the same time, because then
        // neither operation precedes the other.
        order.sort_by_key(|&entry| (at[entry], entry % 2 == 0));

        let mut next = vec![Self::HEAD; at.len()];
        let mut previous = vec![Self::HEAD; at.len()];
        let mut last = Self::HEAD;
        for entry in order {
            next[last] = entry;
            previous[entry] = last;
            last = entry;
        }
        previous[Self::HEAD] = last;
        Self { at, next, previous }
    }

    fn is_empty(&self) -> bool {
        self.next[Self::HEAD] == Self::HEAD
    }

    /// The operations that were called before the first return, and the time of that return.
    fn called(&self) -> (Vec<usize>, u64) {
        let mut called = Vec::new();
        let mut entry = self.next[Self::HEAD];
        while entry % 2 == 1 {
            called.push(entry / 2);
            entry = self.next[entry];
        }
        (called, self.at[entry])
    }

    fn remove(&mut self, operation: usize) {
        for entry in [Self::call(operation), Self::call(operation) + 1] {
            let next = self.next[entry];
            let previous = self.previous[entry];
            self.next[previous] = next;
            self.previous[next] = previous;
        }
    }

    /// Undoes [`Self::remove`]. Operations must be restored in the reverse order.
    fn restore(&mut self, operation: usize) {
        for entry in [Self::call(operation) + 1, Self::call(operation)] {
            let next = self.next[entry];
            let previous = self.previous[entry];
            self.next[previous] = entry;
            self.previous[next] = entry;
        }
    }
}

fn show(value: Option<Value>) -> String {
    value.map_or_else(|| "nothing".to_owned(), |value| value.to_string())
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let returned = self.returned_at.map_or_else(|| "?".to_owned(), |at| at.to_string());
        let Self { client, called_at, action, .. } = self;
        write!(f, "{called_at}..{returned} client {client}: {action}")
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show_outcome =
            |outcome: Option<bool>| outcome.map_or("?", |yes| if yes { "yes" } else { "no" });
        match *self {
            Self::Get { found } => write!(f, "get -> {}", show(found)),
            Self::Set { value } => write!(f, "set {value}"),
            Self::Delete { existed } => write!(f, "delete -> {}", show_outcome(existed)),
            Self::CompareAndSet { expected, value, outcome } => {
                write!(f, "set {value} if {} -> {}", show(expected), show_outcome(outcome))
            }
            Self::Increment { by, result } => {
                let result = result.map_or_else(|| "?".to_owned(), |sum| sum.to_string());
                write!(f, "add {by} -> {result}")
            }
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::NotLinearizable(why) | Self::TooHard(why)) = self;
        f.write_str(why)
    }
}
