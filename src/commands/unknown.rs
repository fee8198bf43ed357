//! The errors for the commands that this node doesn't have, with what to use in their place.

use crate::request::syntax::CommandError;
use crate::types::Args;

/// The commands and subcommands that only Redis has, without those of modules, and the advice for
/// a client that sends one.
const MISSING_COMMANDS: [(&str, &str); 16] = [
    (
        "sync psync replconf",
        "raftcache has no replicas of Redis: `cachecli export` writes an RDB file, and `cachecli \
         backup` a backup",
    ),
    (
        "replicaof slaveof",
        "start a node with --join to add it, or copy and follow a Redis with `cachecli import`",
    ),
    ("failover cluster|failover", "`cachecli transfer` transfers leadership to another node"),
    ("shutdown", "send the process SIGTERM; `cachecli can-stop` tells whether that is safe"),
    ("migrate restore-asking", "use DUMP and RESTORE, or `cachecli import` and `cachecli export`"),
    ("swapdb", "use RENAME or MOVE in a transaction"),
    (
        "asking cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|delslots \
         cluster|delslotsrange cluster|flushslots cluster|saveconfig cluster|set-config-epoch \
         cluster|setslot",
        "slots move by themselves when `cachecli shards` adds or removes a shard",
    ),
    (
        "cluster|forget cluster|meet cluster|replicate cluster|reset",
        "use `cachecli join` and `cachecli leave` for nodes, and `cachecli shards` for shards",
    ),
    (
        "cluster|count-failure-reports cluster|links cluster|myshardid cluster|replicas \
         cluster|slaves",
        "use `cachecli status`, or CLUSTER SHARDS at the port of --listen-cluster",
    ),
    ("module|load module|loadex module|unload", NO_MODULES),
    ("latency|graph", "use LATENCY HISTORY"),
    ("script|debug", "use redis.log in the script, with CONFIG SET loglevel debug"),
    ("debug|object", "use OBJECT ENCODING and MEMORY USAGE"),
    ("debug|reload debug|loadaof debug|restart", "restart the node; it keeps its data"),
    (
        "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrem vsetattr vsim",
        NO_MODULES,
    ),
    ("pfdebug pfselftest", "it tests the internals of Redis; use PFCOUNT to see a count"),
];

const NO_MODULES: &str = "raftcache has no modules: use its own types, or FUNCTION LOAD for Lua";

/// Returns the advice for a command that only Redis has. A subcommand is named like `script|debug`.
fn advice_for(name: &str) -> Option<&'static str> {
    let has_name = |names: &str| names.split(' ').any(|known| known == name);
    MISSING_COMMANDS.iter().find(|(names, _)| has_name(names)).map(|(_, advice)| *advice)
}

/// Returns the advice for a command that only Redis or one of its modules has.
pub fn advice_for_command(arg: &[u8]) -> Option<&'static str> {
    let name = str::from_utf8(arg).ok()?.to_ascii_lowercase();
    // Modules name their commands like JSON.SET.
    let is_of_module = name.split_once('.').is_some_and(|(module, command)| {
        [module, command].iter().all(|part| part.starts_with(char::is_alphabetic))
    });
    if is_of_module { Some(NO_MODULES) } else { advice_for(&name) }
}

/// Whether only Redis has this command, or the command that this subcommand belongs to.
pub fn is_only_in_redis(name: &str) -> bool {
    let parent = name.split('|').next().unwrap_or_default();
    advice_for(name).is_some() || advice_for(parent).is_some()
}

/// Whether Redis 8.8, Valkey 9.1 or one of their modules has a command with this name, and this node
/// doesn't.
#[cfg(feature = "server")]
pub fn is_missing(name: &str) -> bool {
    const WITHOUT_ADVICE: &str = "arcount ardel ardelrange arget argetrange argrep arinfo arinsert \
        arlastitems arlen armget armset arnext arop arring arscan arseek arset clusterscan commandlog \
        hotkeys increx trimslots vrange";
    advice_for_command(name.as_bytes()).is_some()
        || WITHOUT_ADVICE.split(' ').any(|known| known == name)
}

/// Returns the error of Redis for an unknown subcommand of this command.
pub fn unknown_subcommand(command: &str, args: &Args) -> CommandError {
    let arg = args.shown(1);
    let error = format!("ERR unknown subcommand '{arg}'. Try {} HELP.", command.to_uppercase());
    with_advice(error, advice_for(&format!("{command}|{}", arg.to_ascii_lowercase())))
}

/// Redis' own error text comes first, because clients search for it.
fn with_advice(error: String, advice: Option<&str>) -> CommandError {
    match advice {
        Some(advice) => format!("{} ({advice})", error.trim_end()).into(),
        None => error.into(),
    }
}

/// Returns the error of Redis for a command that `rename-command` has disabled.
pub fn disabled_command(args: &Args) -> CommandError {
    with_advice(
        unknown_command(args).0.into_owned(),
        Some("rename-command disables it on this node"),
    )
}

/// Returns the error of Redis for an unknown command, which shows the first arguments.
pub fn unknown_command(args: &Args) -> CommandError {
    const SHOWN_BYTES: usize = 128;
    let shown =
        |arg: &[u8], limit| String::from_utf8_lossy(&arg[..arg.len().min(limit)]).into_owned();

    let mut arguments = String::new();
    for i in 1..args.len() {
        if arguments.len() >= SHOWN_BYTES {
            break;
        }
        let room = SHOWN_BYTES - arguments.len();
        arguments += &format!("'{}' ", shown(&args[i], room));
    }

    let name = shown(&args[0], SHOWN_BYTES);
    let error = format!("ERR unknown command '{name}', with args beginning with: {arguments}");
    with_advice(error, advice_for_command(&args[0][..args[0].len().min(SHOWN_BYTES)]))
}
