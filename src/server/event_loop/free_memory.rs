//! Tells the group how much memory is free, so that a snapshot may use some of it.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::fsm::Fsm;
use crate::os;
use crate::replica::group::Input;
use crate::replica::router::Router;
use crate::server::queues::inbox::Inbox;

const INTERVAL: Duration = Duration::from_secs(1);

/// With less data than this, a snapshot stays far below its smallest allowance.
const SMALL_DATA_BYTES: u64 = 32 << 20;

/// Runs for as long as the node does.
pub async fn report(router: Rc<RefCell<Router>>, inbox: Rc<Inbox>) {
    loop {
        // Reading the statistics of all control groups is a third of an idle node's system calls.
        if may_need_memory(router.borrow().group().fsm()) {
            let free_bytes = spawn_blocking(os::free_memory_bytes).await.ok().flatten();
            inbox.submit(Input::FreeMemory(free_bytes.unwrap_or(0)));
        }
        sleep(INTERVAL).await;
    }
}

/// Whether the data and the old items that a snapshot keeps are large enough to matter.
fn may_need_memory(fsm: &Fsm) -> bool {
    fsm.memory_bytes() + fsm.snapshot_growth_bytes() >= SMALL_DATA_BYTES
}
