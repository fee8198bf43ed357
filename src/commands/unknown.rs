//! The error for a command that this node doesn't have.

use crate::request::syntax::CommandError;
use crate::types::Words;

/// The commands and subcommands that only Redis has, without those of modules.
const MISSING_COMMANDS: &str = "\
    asking cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports \
    cluster|delslots cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget \
    cluster|links cluster|meet cluster|myshardid cluster|replicas cluster|replicate cluster|reset \
    cluster|saveconfig cluster|set-config-epoch cluster|setslot cluster|slaves failover \
    latency|graph migrate module|load module|loadex module|unload psync replconf replicaof \
    restore-asking script|debug shutdown slaveof swapdb sync pfdebug pfselftest xackdel xdelex";

/// Whether only Redis has this command, or the command that this subcommand belongs to.
pub fn is_only_in_redis(name: &str) -> bool {
    let parent = name.split('|').next().unwrap_or_default();
    MISSING_COMMANDS.split(' ').any(|known| known == name || known == parent)
}

/// Returns the error of Redis for an unknown command, which shows the first arguments.
pub fn unknown_command(words: &Words) -> CommandError {
    const SHOWN_BYTES: usize = 128;
    let shown =
        |word: &[u8], limit| String::from_utf8_lossy(&word[..word.len().min(limit)]).into_owned();
    let mut arguments = String::new();
    for i in 1..words.len() {
        if arguments.len() >= SHOWN_BYTES {
            break;
        }
        let room = SHOWN_BYTES - arguments.len();
        arguments += &format!("'{}' ", shown(&words[i], room));
    }
    let name = shown(&words[0], SHOWN_BYTES);
    format!("ERR unknown command '{name}', with args beginning with: {arguments}").into()
}
