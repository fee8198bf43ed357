//! Lets the crate `porcupine-rs` check whether the history of one key is linearizable.
//!
//! A call with an unknown outcome has no reply and never returns. So the checker may place it at any
//! moment after its start, also behind all other calls, where it has no visible effect.

use std::fmt::Debug;
use std::hash::Hash;
use std::marker::PhantomData;
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation};

use crate::timeline::Span;

/// The longest search for an order of one history.
const SEARCH_TIME: Duration = Duration::from_secs(20);

/// The state of a key, and what calls do to it when they come one at a time.
pub trait Object: Clone + Debug + Default + Eq + Hash + Send + Sync {
    type Call: Copy + Debug + Send + Sync;

    /// Changes the state, and returns the reply as a number.
    fn apply(&mut self, call: Self::Call) -> i64;
}

#[derive(Clone, Debug)]
pub struct Event<O: Object> {
    pub client: usize,
    pub span: Span,
    pub call: O::Call,
    /// The reply is absent if the outcome is unknown.
    pub reply: Option<i64>,
}

#[derive(Clone)]
struct Sequential<O>(PhantomData<O>);

impl<O: Object> Model for Sequential<O> {
    type State = O;
    type Op = Event<O>;
    type Metadata = ();

    fn init() -> O {
        O::default()
    }

    fn step(state: &O, event: &Event<O>) -> (bool, O) {
        let mut state = state.clone();
        let expected = state.apply(event.call);
        (event.reply.is_none_or(|reply| reply == expected), state)
    }
}

pub fn check<O: Object>(history: &[Event<O>]) -> CheckResult {
    let operation = |event: &Event<O>| Operation::<Sequential<O>> {
        client_id: None,
        call_time: event.span.start.as_nanos() as i64,
        return_time: if event.reply.is_some() {
            event.span.end.as_nanos() as i64
        } else {
            i64::MAX
        },
        op: event.clone(),
        metadata: None,
    };
    let operations: Vec<_> = history.iter().map(operation).collect();
    porcupine_rs::check_operations_timeout(&operations, SEARCH_TIME)
}

/// Whether calls that ran one after another, with these replies, are linearizable.
#[cfg(test)]
pub fn accepts<O: Object>(calls: &[(O::Call, Option<i64>)]) -> bool {
    let event = |(&(call, reply), second): (&(O::Call, Option<i64>), u64)| Event::<O> {
        client: 0,
        span: Span::seconds(2 * second, 2 * second + 1),
        call,
        reply,
    };
    check(&calls.iter().zip(0..).map(event).collect::<Vec<_>>()) == CheckResult::Ok
}
