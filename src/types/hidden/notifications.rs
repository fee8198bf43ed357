//! The setting that chooses the keyspace notifications. CONFIG SET changes it with this call.

use crate::types::base::data::Content;
use crate::types::base::definition::Code::Change;
use crate::types::base::definition::Definition;
use crate::types::base::facts::commands;
use crate::types::base::notification::SETTING;
use crate::types::base::reply::ok;

commands! {
    static COMMANDS: [Definition];

    group "server"
    /// Chooses the keyspace notifications of the cluster.
    "_NOTIFY classes"
    "_notify" 2 [INTERNAL] [] => Change(|words, data| {
        data.update(SETTING.as_bytes(), Content::String(words.bytes(1)));
        Ok(ok())
    }), hidden: &[SETTING];
}
