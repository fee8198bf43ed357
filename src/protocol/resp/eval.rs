//! The commands about scripts in a cluster below format 3, which has no Lua and no functions.

use super::call::{Call, Plan, PlanResult};
use super::scripts::LoadedTexts;
use crate::format::Format;
use crate::request::Command;

/// Plans a command about scripts, unless it has to become a call.
pub(super) fn without_lua(call: &mut Call<'_>) -> Option<PlanResult> {
    let is_sync = |call: &Call| {
        call.count() == 2 || call.count() == 3 && (call.is(2, "SYNC") || call.is(2, "ASYNC"))
    };
    if call.name == "script|flush" && is_sync(call) {
        call.session.scripts = LoadedTexts::default();
    }
    // Only this connection knows a text that it has loaded before the upgrade.
    let by_digest = call.name.starts_with("evalsha");
    if call.node.format() >= Format::V3 && !(by_digest && call.session.scripts.has(call.get(1))) {
        return None;
    }
    Some(match call.name {
        _ if by_digest => known_by_digest(call),
        "eval" | "eval_ro" => {
            let digest = call.session.scripts.load(call.words.get(1))?.digest.clone();
            eval(call, digest.as_bytes())
        }
        "script|load" => {
            let text = call.session.scripts.load(call.words.get(2))?;
            call.reply(|out| out.bulk(&text.digest))
        }
        "script|exists" => call.check_word_limit().and_then(|()| {
            call.reply(|out| {
                out.array(call.count() - 2);
                for i in 2..call.count() {
                    out.integer(i64::from(call.session.scripts.find(call.get(i)).is_some()));
                }
            })
        }),
        "script|flush" | "function|flush" if is_sync(call) => call.ok(),
        "function|list" => call.reply(|out| out.array(0)),
        _ => return None,
    })
}

pub(super) const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// Executes the known script whose digest is word 1.
pub(super) fn known_by_digest(call: &mut Call<'_>) -> PlanResult {
    eval(call, call.get(1))
}

fn eval(call: &Call<'_>, digest: &[u8]) -> PlanResult {
    if digest.len() != 40 {
        return Err(NO_SCRIPT.into());
    }
    let keys = match usize::try_from(call.integer(2)?) {
        Ok(count) if count <= call.count() - 3 => count,
        Ok(_) => return Err("ERR Number of keys can't be greater than number of args".into()),
        Err(_) => return Err("ERR Number of keys can't be negative".into()),
    };
    let text = call.session.scripts.find(digest).ok_or(NO_SCRIPT)?;
    let values = (3 + keys..call.count()).map(|i| call.bytes(i)).collect();
    let (commands, format) =
        text.translate((3..3 + keys).map(|i| call.key(i)).collect(), values)?;
    // EVAL_RO and EVALSHA_RO don't execute scripts that write.
    if call.name.ends_with("_ro") && commands.iter().any(Command::is_write) {
        return Err("ERR Write commands are not allowed from read-only scripts.".into());
    }
    Ok(Plan::Execute(commands, format))
}
