//! The commands about scripts in a cluster below format 3, which has no Lua and no functions.

use super::sources::LoadedSources;
use crate::commands::plan::{Invocation, Plan, PlanResult};
use crate::commands::reply::shape;
use crate::format::Feature;
use crate::request::{Answer, Command, Value};
use crate::types::hidden::scripts::{NO_SCRIPT, key_count};

/// Plans a command about scripts, unless it has to become a call.
pub fn without_lua(call: &mut Invocation<'_>) -> Option<PlanResult> {
    let is_sync = |call: &Invocation| {
        call.len() == 2 || call.len() == 3 && (call.is(2, "SYNC") || call.is(2, "ASYNC"))
    };
    if call.spec.name == "script|flush" && is_sync(call) {
        call.state.scripts = LoadedSources::default();
    }
    // Only this connection knows a script source that it loaded before the upgrade.
    let by_digest = call.spec.name.starts_with("evalsha");
    if call.node.format().has(Feature::Lua) && !(by_digest && call.state.scripts.has(&call[1])) {
        return (call.spec.name == "script|exists").then(|| stored_or_known(call));
    }
    Some(match call.spec.name {
        _ if by_digest => known_by_digest(call),
        "eval" | "eval_ro"
            if let Err(error) = call.integer(2).and_then(|it| key_count(it, call.len())) =>
        {
            Err(error)
        }
        "eval" | "eval_ro" => {
            let digest = call.state.scripts.load(&call.args[1])?.digest.clone();
            eval(call, digest.as_bytes())
        }
        "script|load" => {
            let source = call.state.scripts.load(&call.args[2])?;
            call.reply(|out| out.bulk(&source.digest))
        }
        "script|exists" => call.check_arg_limit().and_then(|()| {
            call.reply(|out| {
                out.array(call.len() - 2);
                for i in 2..call.len() {
                    out.integer(i64::from(call.state.scripts.find(&call[i]).is_some()));
                }
            })
        }),
        "script|flush" | "function|flush" if is_sync(call) => call.ok(),
        "script|flush" => Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into()),
        "function|flush" if call.len() == 3 => {
            Err("ERR FUNCTION FLUSH only supports SYNC|ASYNC option".into())
        }
        "function|flush" => Err(call.bad_options()),
        "function|list" => call.reply(|out| out.array(0)),
        _ => return None,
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

/// Executes the known script whose digest is argument 1.
pub fn known_by_digest(call: &mut Invocation<'_>) -> PlanResult {
    eval(call, &call[1])
}

fn eval(call: &Invocation<'_>, digest: &[u8]) -> PlanResult {
    if digest.len() != 40 {
        return Err(NO_SCRIPT.into());
    }
    let keys = key_count(call.integer(2)?, call.len())?;
    let source = call.state.scripts.find(digest).ok_or(NO_SCRIPT)?;
    let values = (3 + keys..call.len()).map(|i| call.bytes(i)).collect();
    let (commands, shape) =
        source.translate((3..3 + keys).map(|i| call.key(i)).collect(), values)?;
    // EVAL_RO and EVALSHA_RO don't execute scripts that write.
    if call.spec.name.ends_with("_ro") && commands.iter().any(Command::is_write) {
        return Err(READ_ONLY.into());
    }
    Ok(Plan::Execute(commands, shape))
}
