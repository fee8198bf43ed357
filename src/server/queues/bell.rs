//! Ends the wait of the event loop, from any thread.
//!
//! Waking a thread takes a system call, so the bell makes one only while the event loop sleeps. A
//! sender first leaves its news, and then rings. The event loop looks for news after each wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use crate::server::frontend::Wake;

const AWAKE: u8 = 0;
const SLEEPING: u8 = 1;
const RUNG: u8 = 2;

/// The bell of the event loop. Clones share it, and the default wakes no thread.
#[derive(Clone, Default)]
pub(crate) struct Bell {
    state: Arc<AtomicU8>,
    wake: Option<Wake>,
}

impl Bell {
    /// Creates a bell for a thread whose poll returns after a call of `wake`.
    pub fn new(wake: Wake) -> Self {
        Self { state: Arc::default(), wake: Some(wake) }
    }

    /// Ends the current wait, or else the next one.
    pub fn ring(&self) {
        let previous = self.state.swap(RUNG, Ordering::SeqCst);
        if previous == SLEEPING
            && let Some(wake) = &self.wake
        {
            wake();
        }
    }

    /// Calls `poll` with this timeout, or with none if the bell has rung since the last wait.
    pub fn wait<T>(&self, timeout: Duration, poll: impl FnOnce(Duration) -> T) -> T {
        let sleeps = !timeout.is_zero() && self.state.swap(SLEEPING, Ordering::SeqCst) != RUNG;
        let result = poll(if sleeps { timeout } else { Duration::ZERO });
        // A swap also reads the last ring, so this thread sees the news that was left before it.
        self.state.swap(AWAKE, Ordering::SeqCst);
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[test]
    fn no_ring_is_lost_and_only_a_sleeping_thread_is_woken() {
        let wakes = Arc::new(AtomicUsize::new(0));
        let long = Duration::from_secs(9);
        let counter = Arc::clone(&wakes);
        let bell = Bell::new(Arc::new(move || _ = counter.fetch_add(1, Ordering::SeqCst)));

        bell.ring();
        assert_eq!(bell.wait(long, |timeout| timeout), Duration::ZERO);
        assert_eq!(bell.wait(long, |timeout| timeout), long);

        bell.wait(Duration::ZERO, |_| bell.ring());
        assert_eq!(wakes.load(Ordering::SeqCst), 0);
        bell.wait(long, |_| (bell.ring(), bell.ring()));
        assert_eq!(wakes.load(Ordering::SeqCst), 1);
    }
}
