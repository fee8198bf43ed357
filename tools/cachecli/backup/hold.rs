//! Keeps slots from moving while the snapshots of several shards are taken.
//!
//! The cluster ends a hold that isn't renewed, so a tool that dies holds nothing for long. A backup
//! doesn't depend on its hold: the snapshots themselves show whether they fit together.

use std::hash::{BuildHasher, RandomState};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use raftcache::client::{Client, Error};
use raftcache::request::ErrorKind;
use raftcache::request::shards::HOLD_MS;

use crate::args::Options;
use crate::shards::{hold, map_at, release};
use crate::status::PATIENCE;

const RENEW_AFTER: Duration = Duration::from_millis(HOLD_MS / 5);

/// How long to wait for a slot move to finish.
const LONGEST_MOVE: Duration = Duration::from_secs(30);

/// A hold that lasts until it is dropped.
pub struct Hold {
    end: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Hold {
    /// Returns once no slot moves, or once it is clear that the cluster can't promise that.
    pub fn begin(options: &Options) -> Self {
        let (end, ended) = mpsc::channel();
        let (begin, begun) = mpsc::channel();
        let client = options.client(&options.addr);
        let patience = options.timeout();
        let thread = thread::spawn(move || hold_until_ended(client, patience, begin, &ended));

        // The thread only drops its end of the channel.
        let _ = begun.recv();
        Self { end, thread: Some(thread) }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // The thread has already exited if there is nothing to hold.
        let _ = self.end.send(());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Takes a hold, and renews it until `ended` gets a message. Dropping `begin` lets the backup start,
/// so after an early return it runs without a hold.
fn hold_until_ended(client: Client, timeout: Duration, begin: Sender<()>, ended: &Receiver<()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime with one thread can always be built");

    // A cluster without shards has the revision 0, and needs no hold. If the cluster doesn't
    // answer, the download will report that.
    let mut client = client.with_timeout(timeout.min(PATIENCE));
    if !runtime.block_on(map_at(&mut client)).is_ok_and(|(_, map)| map.revision > 0) {
        return;
    }

    let mut client = client.with_timeout(timeout);
    let random_id = RandomState::new().hash_one(()).cast_signed();
    let start = Instant::now();
    loop {
        match runtime.block_on(hold(&mut client, random_id)) {
            // Slots are moving right now.
            Err(Error::Refused(ErrorKind::Busy, _)) if start.elapsed() < LONGEST_MOVE => {
                thread::sleep(RENEW_AFTER / 20);
            }
            // This user may not take a hold.
            Err(Error::Refused(ErrorKind::NoPermission, _)) => return,
            // After any other error the backup starts too, and each renewal is a new attempt.
            _ => break,
        }
    }
    drop(begin);

    // A renewal that fails is followed by the next, and a hold that isn't ended expires.
    while ended.recv_timeout(RENEW_AFTER) == Err(RecvTimeoutError::Timeout) {
        let _ = runtime.block_on(hold(&mut client, random_id));
    }
    let _ = runtime.block_on(release(&mut client, random_id));
}
