//! The time of the cluster's last backup, which every node shows, even after a restart.

use crate::types::Call;
use crate::types::base::args::Args;
use crate::types::base::data::{Content, Data, Outcome};
use crate::types::base::definition::Code::Change;
use crate::types::base::definition::Definition;
use crate::types::base::facts::commands;
use crate::types::base::reply::ok;

commands! {
    static COMMANDS: [Definition];

    group "server"
    /// Notes that a client has stored a complete backup.
    "_BACKEDUP unix-time-milliseconds"
    "_backedup" 2 [INTERNAL] [] => Change(store), hidden: &[KEY];
}

/// The name of the hidden key.
pub const KEY: &str = "last-backup";

fn store(args: &Args, data: &mut Data) -> Outcome {
    data.update(KEY.as_bytes(), Content::String(args.bytes(1)));
    Ok(ok())
}

/// The call that notes a backup at this time, in milliseconds since 1970.
pub fn note(wall_ms: u64) -> Call {
    Call::internal([&b"_backedup"[..], wall_ms.to_string().as_bytes()])
}

/// Reads the value of the hidden key.
pub fn time_in(value: &[u8]) -> u64 {
    str::from_utf8(value).ok().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}
