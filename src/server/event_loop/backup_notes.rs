//! Puts the time of each backup that this node has served into the log.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use crate::replica::router::Router;
use crate::request::{Command, Reply, Request};
use crate::server::queues::own_requests::OwnRequests;
use crate::types::hidden::backups;
use crate::util::format::Feature;

/// The time between two looks at the node's backups, and between two attempts.
const INTERVAL: Duration = Duration::from_millis(250);

/// Runs for as long as the node does.
pub async fn run(router: Rc<RefCell<Router>>, requests: Rc<OwnRequests>) {
    let mut noted_ms = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let counts = router.borrow().counts();
        if counts.last_backup_ms == noted_ms || !counts.format.has(Feature::BackupTime) {
            continue;
        }

        let note = Request::run(Command::Call(backups::note(counts.last_backup_ms)));
        if let Reply::Answers(_) = requests.call(note).await {
            noted_ms = counts.last_backup_ms;
        }
    }
}
