//! The settings for keyspace notifications. CONFIG SET changes them with these calls.

use crate::types::Call;
use crate::types::base::args::Args;
use crate::types::base::data::{Content, Data, Outcome};
use crate::types::base::definition::Code::Change;
use crate::types::base::definition::Definition;
use crate::types::base::facts::commands;
use crate::types::base::notification::{ALL_SHARDS, Classes, SETTING};
use crate::types::base::reply::ok;

commands! {
    static COMMANDS: [Definition];

    group "server"
    /// Chooses the keyspace notifications of the cluster.
    "_NOTIFY classes"
    "_notify" 2 [INTERNAL] [] =>
        Change(|args, data| store(args, data, SETTING)), hidden: &[SETTING];
    /// Chooses whether a subscriber gets the keyspace notifications of all shards.
    "_NOTIFYALL <YES | NO>"
    "_notifyall" 2 [INTERNAL] [] =>
        Change(|args, data| store(args, data, ALL_SHARDS)), hidden: &[ALL_SHARDS];
}

fn store(args: &Args, data: &mut Data, setting: &str) -> Outcome {
    data.update(setting.as_bytes(), Content::String(args.bytes(1)));
    Ok(ok())
}

/// The call that sets `notify-keyspace-events`.
pub fn set_classes(classes: Classes) -> Call {
    Call::internal([&b"_notify"[..], classes.to_string().as_bytes()])
}

/// The call that sets `notify-all-shards`.
pub fn set_all_shards(is_on: bool) -> Call {
    Call::internal([&b"_notifyall"[..], if is_on { b"yes" } else { b"no" }])
}

/// Whether a call was made by [`set_all_shards`].
pub fn sets_all_shards(call: &Call) -> bool {
    call.declaration().name == "_notifyall"
}
