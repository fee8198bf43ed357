//! Tells the group how much memory is free, so that a snapshot may use some of it.

use std::rc::Rc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::group::Input;
use crate::server::queues::inbox::Inbox;
use crate::server::system::os;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs for as long as the node does.
pub async fn report(inbox: Rc<Inbox>) {
    loop {
        let free_bytes = spawn_blocking(os::free_memory_bytes).await.ok().flatten();
        inbox.submit(Input::FreeMemory(free_bytes.unwrap_or(0)));
        sleep(INTERVAL).await;
    }
}
