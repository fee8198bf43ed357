//! Looks up the names of other nodes, and remembers the answers for as long as the process runs.
//!
//! Each connection asks the resolver again, but goes by its last answer if it fails or is slow. A
//! lookup outlives a caller that stops waiting, so the next attempt has its result.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;
use std::{io, mem, thread};

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch::Sender;
use tokio::time::timeout;

use crate::client::sockets::{self, LOOKUP_TIMEOUT, NO_ANSWER};

/// How long a connection waits for a new answer if there is an earlier one.
const RENEWAL_TIMEOUT: Duration = Duration::from_millis(100);

/// Number of names that are remembered.
const MAX_NAMES: usize = 1024;

/// What is known about one `host:port`.
#[derive(Default)]
struct Name {
    /// The result of the last lookup that succeeded.
    found: Vec<SocketAddr>,
    /// The address at which a member last answered, and the number of failed attempts since.
    worked: Option<SocketAddr>,
    failures: usize,
    /// Why the last lookup failed, if it did.
    error: Option<String>,
    is_pending: bool,
}

impl Name {
    /// The addresses to try. The one that worked is first, or last if the resolver has dropped it.
    /// Each failure puts another one first, because a wrong process may accept the connection.
    fn candidates(&self) -> Vec<SocketAddr> {
        let mut all = self.found.clone();
        all.sort_by_key(|&address| Some(address) != self.worked);
        all.rotate_left(self.failures % self.found.len().max(1));
        if let Some(worked) = self.worked
            && !self.found.contains(&worked)
        {
            all.push(worked);
        }
        all
    }
}

fn entry(address: &str) -> Sender<Name> {
    static NAMES: Mutex<BTreeMap<String, Sender<Name>>> = Mutex::new(BTreeMap::new());
    let mut names = NAMES.lock();
    if names.len() >= MAX_NAMES && !names.contains_key(address) {
        let least_needed = names.iter().min_by_key(|(_, name)| name.borrow().worked.is_some());
        let forgotten = least_needed.map(|(address, _)| address.clone()).unwrap_or_default();
        names.remove(&forgotten);
    }
    names.entry(address.to_owned()).or_default().clone()
}

/// Returns the addresses of `host:port`, in the order in which they should be tried.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(numeric) = address.parse() {
        return Ok(vec![numeric]);
    }
    let owned = address.to_owned();
    renew(&entry(address), move || Ok(owned.to_socket_addrs()?.collect())).await
}

async fn renew(
    name: &Sender<Name>,
    look_up: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    // Only one lookup of a name is in flight at a time.
    let was_idle = name.send_if_modified(|name| !mem::replace(&mut name.is_pending, true));
    if was_idle {
        let shared = name.clone();
        let thread = thread::Builder::new().name("lookup".to_owned());
        if let Err(error) = thread.spawn(move || finish_lookup(&shared, look_up())) {
            finish_lookup(name, Err(error));
        }
    }

    let patience = if name.borrow().found.is_empty() { LOOKUP_TIMEOUT } else { RENEWAL_TIMEOUT };
    timeout(patience, name.subscribe().wait_for(|name| !name.is_pending)).await.ok();

    let name = name.borrow();
    let candidates = name.candidates();
    if candidates.is_empty() {
        return Err(io::Error::other(name.error.as_deref().unwrap_or(NO_ANSWER)));
    }
    Ok(candidates)
}

/// Stores the result of a lookup. After an error, the earlier addresses stay in use.
fn finish_lookup(name: &Sender<Name>, result: io::Result<Vec<SocketAddr>>) {
    name.send_modify(|name| {
        match result {
            Ok(found) => {
                name.found = found;
                name.error = None;
            }
            Err(error) => name.error = Some(error.to_string()),
        }
        name.is_pending = false;
    });
}

/// Connects to `host:port`.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    sockets::connect(&resolve(address).await?).await
}

/// Notes where the member of this name has answered; `None` if it hasn't.
pub fn note_attempt(address: &str, worked: Option<SocketAddr>) {
    entry(address).send_modify(|name| match worked {
        Some(_) => {
            name.worked = worked;
            name.failures = 0;
        }
        None => name.failures = name.failures.wrapping_add(1),
    });
}

/// Why the last lookup of a name has failed, if it has.
pub fn error(address: &str) -> Option<String> {
    entry(address).borrow().error.clone()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    fn at<const N: usize>(ports: [u16; N]) -> Vec<SocketAddr> {
        ports.map(|port| SocketAddr::from(([127, 0, 0, 1], port))).into()
    }

    #[tokio::test]
    async fn a_late_answer_is_kept_and_survives_a_resolver_that_hangs_or_fails() {
        let name = Sender::default();
        let (answer, awaited) = channel();
        let first = renew(&name, move || awaited.recv().unwrap());
        assert!(timeout(Duration::ZERO, first).await.is_err());
        answer.send(Ok(at([1]))).unwrap();
        name.subscribe().wait_for(|name| !name.is_pending).await.unwrap();

        let (answer, awaited) = channel();
        assert_eq!(renew(&name, move || awaited.recv().unwrap()).await.unwrap(), at([1]));
        answer.send(Err(io::Error::other("down"))).unwrap();
        name.subscribe().wait_for(|name| name.error.is_some()).await.unwrap();
        assert_eq!(name.borrow().candidates(), at([1]));
    }

    #[test]
    fn the_address_that_worked_is_first_until_it_fails_or_the_name_moves() {
        let order = |found, failures| {
            Name { found, failures, worked: at([2]).pop(), ..Name::default() }.candidates()
        };
        assert_eq!(order(at([1, 2, 3]), 0), at([2, 1, 3]));
        assert_eq!(order(at([1, 2, 3]), 1), at([1, 3, 2]));
        assert_eq!(order(at([4]), 1), at([4, 2]));
    }
}
