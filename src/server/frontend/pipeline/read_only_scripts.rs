//! Scripts and functions with the flag `no-writes` count as reads after READONLY, and during a pause of
//! writes.
//!
//! This node knows the flags only as of its own state, and a function may be replaced before the call
//! runs. So the call becomes EVAL_RO, EVALSHA_RO or FCALL_RO here. Every node of every version then
//! routes and repeats it like a read, and forbids it to write.
//!
//! At other times the call stays as it is, because a node that lags would make a function fail that
//! has just lost its flag.

use crate::acl::AuthContext;
use crate::request::{Batch, Command, Consistency, Request};
use crate::server::frontend::context::ConnectionContext;

/// Turns the scripts of a request into read-only ones, if they count as reads and nothing else in it
/// writes.
#[inline]
pub(super) fn mark_as_reads(request: &mut Request, auth: &AuthContext, cx: &ConnectionContext) {
    let Request::Run { batch, consistency, session: None } = request else { return };
    if !batch.has_script() || batch.only_reads() {
        return;
    }

    let is_wanted = auth.follows_readonly
        || *consistency == Consistency::Stale
        || cx.common.pause.holds_only_writes(cx.now);
    if is_wanted && let Some(reads) = as_reads(batch, auth, cx) {
        *batch = reads;
    }
}

fn as_reads(batch: &Batch, auth: &AuthContext, cx: &ConnectionContext) -> Option<Batch> {
    let sources = cx.node.router.group().fsm().script_sources();
    let mut reads = batch.clone();
    for command in &mut reads.commands {
        if let Command::Call(call) = command
            && let Some(read) = sources.as_read(call)
        {
            *call = read;
        }
    }

    // The client must neither gain a permission by the change, nor lose one.
    let users = cx.common.logins.users();
    let is_read = reads.only_reads()
        && auth.check_batch(users, batch).is_ok()
        && auth.check_batch(users, &reads).is_ok();
    is_read.then_some(reads)
}
