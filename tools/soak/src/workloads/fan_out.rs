//! One large message matches many patterns of a subscriber. The node may close the subscriber, but it
//! must not make all the copies first. [`crate::watch`] notices that in the resident memory.

use fastrand::Rng;

use super::{any_node, noise};
use crate::checkers::answers::Kind;
use crate::client::Client;
use crate::plan::{MIB, REQUEST_TIMEOUT};
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "fan_out";

const PATTERNS: usize = 256;

pub fn perform(run: &Run, rng: &mut Rng) -> Result<()> {
    // The restricted user may subscribe only to the pattern that its rule names.
    let mut subscriber = Client::new(run, NAME, any_node(run, rng)).with_admin_login();
    let subscribe = |number| command!["PSUBSCRIBE", format!("app:vide[o{number}]")];
    subscriber.pipeline(Kind::Other, &(0..PATTERNS).map(subscribe).collect::<Vec<_>>());

    let mut publisher = Client::new(run, NAME, any_node(run, rng));
    publisher.write(command!["PUBLISH", "app:video", noise(rng, 2 * MIB)]);
    // The subscriber stays until its node has made the first copy, or has closed it.
    if let Some(mut connection) = subscriber.into_connection() {
        _ = connection.set_read_timeout(Some(REQUEST_TIMEOUT));
        _ = connection.recv_response();
    }
    Ok(())
}
