//! Checks whether a user may run a command with the given arguments.
//!
//! [`check`] is the only authorisation check for clients, for the commands of scripts, for ACL
//! DRYRUN and for `redis.acl_check_cmd`. The group then checks the request again, because the
//! node's users may be out of date; see `acl/auth_context.rs`.

use std::task::Poll;

use super::connection::subscriptions;
use super::context::node_context::{Judgement, Verdict};
use super::plan::{Invocation, Spec};
use super::transaction;
use crate::acl::{Denial, User};
use crate::request::{Category, Many};
use crate::types::{Args, Flags};

/// Checks the user's permissions for a command, its channels and its keys. The number of arguments
/// has to fit the command. `packed` has the same keys, and only saves time.
pub fn check(user: &User, spec: &Spec, args: &Args, packed: Option<&Many>) -> Result<(), Denial> {
    if spec.has(Flags::NO_LOGIN) {
        return Ok(());
    }
    user.check_command(spec)?;
    user.check_channels(spec, args.from(1))?;

    let mut keys = spec.keys_of(args.len(), |i| &args[i]).peekable();
    // All keys of a packed command need the same access.
    if let (Some(many), Some(&(_, access))) = (packed, keys.peek())
        && user.has_keys_with_prefix(many.common_prefix(), access.into())
    {
        return Ok(());
    }
    keys.try_for_each(|(i, access)| user.check_key(&args[i], access.into()))?;

    if spec.call.is_some_and(|call| (call.reads_other_keys)(args)) {
        user.check_reads_all_keys()?;
    }
    Ok(())
}

/// Decides whether the connection may run its command. The node first makes sure that its users are
/// current, unless the group will repeat the check.
#[inline]
pub fn authorize(call: &mut Invocation<'_>) -> Verdict {
    let Invocation { spec, args, packed, .. } = *call;
    if spec.has(Flags::NO_LOGIN) {
        return Poll::Ready(Ok(()));
    }
    if spec.has(Flags::FOR_GUESTS) && call.node.is_sentinel_guest() {
        return Poll::Ready(Ok(()));
    }

    let mut judgement = judgement_of(spec, call.state.is_in_transaction());
    if spec.has(Flags::SUBSCRIBES) && subscriptions::is_confirmed_by_log(call) {
        judgement = Judgement::Subscription;
    }
    call.node.authorize(judgement, &|user| check(user, spec, args, packed))
}

#[inline]
fn judgement_of(spec: &Spec, is_in_transaction: bool) -> Judgement {
    if !spec.has(Flags::LOCAL) {
        let is_message = spec.keys.is_empty() && spec.is_in(Category::PubSub);
        return if is_message { Judgement::Message } else { Judgement::Repeated };
    }

    if spec.is_in(Category::Admin) {
        return Judgement::Admin;
    }
    // The group never sees the channels of a SUBSCRIBE.
    if spec.is_in(Category::PubSub) {
        return Judgement::Final;
    }
    // The whole transaction is authorised again at EXEC.
    if is_in_transaction || transaction::is_multi(spec) {
        return Judgement::Repeated;
    }
    Judgement::Final
}
