//! The commands about scripts in a cluster below format 3, which has no Lua and no functions.

use super::sources::{KnownSource, LoadedSources};
use crate::commands::plan::{Invocation, Plan, PlanResult, Spec};
use crate::commands::reply::shape;
use crate::commands::{keys, strings};
use crate::request::{Answer, Command, Value};
use crate::types::hidden::scripts::{NO_SCRIPT, key_count};
use crate::util::format::Feature;

/// Plans a command about scripts without Lua. Returns `None` if the caller has to plan it in the
/// usual way: if the cluster has Lua, or if the script or the command has no emulation here.
///
/// Even with Lua, this handles SCRIPT EXISTS, and EVALSHA of a source that this connection loaded
/// before the upgrade. SCRIPT FLUSH always makes the connection forget such sources.
pub fn without_lua(call: &mut Invocation<'_>) -> Option<PlanResult> {
    let has_flush_syntax = |call: &Invocation| {
        call.len() == 2 || call.len() == 3 && (call.is(2, "SYNC") || call.is(2, "ASYNC"))
    };
    if call.spec.name == "script|flush" && has_flush_syntax(call) {
        call.state.scripts = LoadedSources::default();
    }

    // Only this connection knows a script source that it loaded before the upgrade.
    let by_digest = call.spec.name.starts_with("evalsha");
    let is_loaded_here = || by_digest && call.state.scripts.has(&call[1]);
    if call.node.format().has(Feature::Lua) && !is_loaded_here() {
        return match call.spec.name {
            "script|exists" => Some(stored_or_known(call)),
            _ => None,
        };
    }

    Some(match call.spec.name {
        _ if by_digest => known_by_digest(call),
        "eval" | "eval_ro" => {
            if let Err(error) = call.integer(2).and_then(|count| key_count(count, call.len())) {
                return Some(Err(error));
            }
            let digest = call.state.scripts.load(&call.args[1])?.digest.clone();
            eval(call, digest.as_bytes())
        }
        "script|load" => {
            let source = call.state.scripts.load(&call.args[2])?;
            call.reply(|out| out.bulk(&source.digest))
        }
        "script|exists" => known_only(call),
        "script|flush" | "function|flush" if has_flush_syntax(call) => call.ok(),
        "script|flush" => Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into()),
        "function|flush" if call.len() == 3 => {
            Err("ERR FUNCTION FLUSH only supports SYNC|ASYNC option".into())
        }
        "function|flush" => Err(call.bad_options()),
        "function|list" => call.reply(|out| out.array(0)),
        _ => return None,
    })
}

/// SCRIPT EXISTS below format 3, which stores no sources.
fn known_only(call: &Invocation<'_>) -> PlanResult {
    call.check_arg_limit()?;
    call.reply(|out| {
        out.array(call.len() - 2);
        for i in 2..call.len() {
            out.integer(i64::from(call.state.scripts.find(&call[i]).is_some()));
        }
    })
}

/// SCRIPT EXISTS in format 3, which also counts the digests that work without a stored source.
fn stored_or_known(call: &Invocation<'_>) -> PlanResult {
    let known =
        Vec::from_iter((2..call.len()).map(|i| call.state.scripts.find(&call[i]).is_some()));
    let shape = shape::ReplyShape::of(move |answer, out| {
        let Answer::Value(value) = answer else { return out.null() };
        let Ok(Value::List(stored)) = value.clone().unpacked() else { return out.value(value) };
        out.array(stored.len());
        for (stored, &is_known) in stored.iter().zip(&known) {
            out.integer((is_known || *stored == Value::Integer(1)).into());
        }
    });
    Ok(Plan::Execute(vec![call.as_command()?], shape))
}

pub const READ_ONLY: &str = "ERR Write commands are not allowed from read-only scripts.";
pub const UNKNOWN_COMMAND: &str = "ERR Unknown Redis command called from script";

/// Executes the known script whose digest is argument 1.
pub fn known_by_digest(call: &mut Invocation<'_>) -> PlanResult {
    eval(call, &call[1])
}

fn eval(call: &Invocation<'_>, digest: &[u8]) -> PlanResult {
    if digest.len() != 40 {
        return Err(NO_SCRIPT.into());
    }

    let keys_end = 3 + key_count(call.integer(2)?, call.len())?;
    let source = call.state.scripts.find(digest).ok_or(NO_SCRIPT)?;
    if called_commands(&source).any(|spec| call.node.is_disabled(&spec.declaration)) {
        return Err(UNKNOWN_COMMAND.into());
    }

    let values = (keys_end..call.len()).map(|i| call.bytes(i)).collect();
    let keys = (3..keys_end).map(|i| call.key(i)).collect();
    let (commands, shape) = source.translate(keys, values)?;

    // EVAL_RO and EVALSHA_RO don't execute scripts that write.
    if call.spec.name.ends_with("_ro") && commands.iter().any(Command::is_write) {
        return Err(READ_ONLY.into());
    }
    Ok(Plan::Execute(commands, shape))
}

/// The commands that the source of a known script calls.
pub(super) fn called_commands(source: &KnownSource) -> impl Iterator<Item = &'static Spec> {
    strings::COMMANDS.iter().chain(keys::COMMANDS).filter(|spec| source.calls(spec.name))
}
