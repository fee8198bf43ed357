//! The error for a command that this node doesn't have.

use super::parse::Words;
use crate::request::syntax::CommandError;

/// The features that only Redis has, with their commands. Commands of modules, such as JSON.SET,
/// aren't included: a Redis without the module doesn't know them either.
const MISSING_FEATURES: [(&str, &str); 2] = [
    ("blocking commands", "blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin"),
    (
        "pub/sub",
        "psubscribe publish pubsub punsubscribe spublish ssubscribe subscribe sunsubscribe \
         unsubscribe",
    ),
];

/// The other commands and subcommands that only Redis has.
const MISSING_COMMANDS: &str = "\
    asking client|caching client|getredir client|tracking client|trackinginfo client|unblock \
    cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports \
    cluster|delslots cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget \
    cluster|links cluster|meet cluster|myshardid cluster|replicas cluster|replicate cluster|reset \
    cluster|saveconfig cluster|set-config-epoch cluster|setslot cluster|slaves failover fcall \
    fcall_ro function|delete function|dump function|kill function|load function|restore \
    function|stats latency|graph migrate module|load module|loadex module|unload monitor psync \
    replconf replicaof restore-asking script|debug script|kill shutdown slaveof swapdb sync \
    pfdebug pfselftest xackdel xdelex";

/// Whether only Redis has this command, or the command that this subcommand belongs to.
pub(super) fn is_only_in_redis(name: &str) -> bool {
    let parent = name.split('|').next().unwrap_or_default();
    let lists = MISSING_FEATURES.iter().map(|(_, names)| *names).chain([MISSING_COMMANDS]);
    lists.flat_map(str::split_ascii_whitespace).any(|known| known == name || known == parent)
}

/// Returns the error of Redis for an unknown command, which shows the first arguments. If Redis has
/// the command, but for a feature that raftcache doesn't have, a hint follows. Programs match the
/// beginning of the text, so the hint is at the end.
pub(super) fn unknown_command(words: &Words) -> CommandError {
    const SHOWN_BYTES: usize = 128;
    let shown =
        |word: &[u8], limit| String::from_utf8_lossy(&word[..word.len().min(limit)]).into_owned();
    let mut arguments = String::new();
    for i in 1..words.count() {
        if arguments.len() >= SHOWN_BYTES {
            break;
        }
        let room = SHOWN_BYTES - arguments.len();
        arguments += &format!("'{}' ", shown(words.get(i), room));
    }
    let name = shown(words.get(0), SHOWN_BYTES);
    let is_command = |known: &str| name.eq_ignore_ascii_case(known);
    let hint = match MISSING_FEATURES.iter().find(|(_, known)| known.split(' ').any(is_command)) {
        Some((missing, _)) => format!("(raftcache has no {missing})"),
        None => String::new(),
    };
    format!("ERR unknown command '{name}', with args beginning with: {arguments}{hint}").into()
}
