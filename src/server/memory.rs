//! Returns unused memory to the system.
//!
//! By itself, the allocator of glibc only returns memory behind the last block in use. After 90 %
//! of a million keys were deleted, a node still occupied 60 MB, and 45 MB after it had asked the
//! allocator to return the rest. That call blocks the event loop: for 1 to 3 ms in this case, and
//! for longer if there is more to return. So the node makes it only if it is likely to help, and
//! never if the node is so large that the call could take a tenth of a second.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::os;
use crate::router::Router;

/// Memory that a node needs besides 5/4 of its data set: for the log, for buffers, and for free
/// space within the data set. Only a node that occupies more tries to return memory.
const SPARE_BYTES: u64 = 16 << 20;

/// A node that occupies more than this returns no memory.
const MAX_RESIDENT_BYTES: u64 = 1 << 30;

const SHORTEST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(32);

/// Returns memory for as long as the node runs, less often if the last attempt had little effect.
pub async fn return_unused(router: Rc<RefCell<Router>>) {
    let held_bytes = || os::resident_bytes().unwrap_or(0);
    let mut pause = SHORTEST_PAUSE;
    loop {
        sleep(pause).await;
        let used_bytes = router.borrow().group().fsm().memory_bytes();
        let before = held_bytes();
        let expected_bytes = used_bytes + used_bytes / 4 + SPARE_BYTES;
        if !(expected_bytes..MAX_RESIDENT_BYTES).contains(&before) {
            pause = SHORTEST_PAUSE;
            continue;
        }
        os::return_free_memory();
        let is_worth_it = held_bytes() < before / 16 * 15;
        pause = if is_worth_it { SHORTEST_PAUSE } else { (2 * pause).min(LONGEST_PAUSE) };
    }
}
