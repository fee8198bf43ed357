//! Tells the group how much memory is free, so that a snapshot may use some of it.

use std::rc::Rc;

use tokio::task::spawn_blocking;

use crate::fsm::Fsm;
use crate::os;
use crate::replica::group::Input;
use crate::server::queues::inbox::Inbox;

/// With less data than this, a snapshot stays far below its smallest copy-on-write budget.
const SMALL_DATA_BYTES: u64 = 32 << 20;

/// Measures the free memory on another thread, and submits the result.
pub async fn report(inbox: Rc<Inbox>) {
    let free_bytes = spawn_blocking(os::free_memory_bytes).await.ok().flatten();
    inbox.submit(Input::FreeMemory(free_bytes.unwrap_or(0)));
}

/// Whether the data and the old items that a snapshot keeps are large enough to matter.
pub fn may_be_needed(fsm: &Fsm) -> bool {
    fsm.memory_bytes() + fsm.snapshot_growth_bytes() >= SMALL_DATA_BYTES
}
