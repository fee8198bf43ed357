//! EVAL, EVALSHA and SCRIPT, for the scripts that the node knows.

use super::call::{Call, Plan, PlanResult, commands};
use super::scripts::{LoadedTexts, unknown_script};
use crate::request::Command;

commands! {
    group "scripting"
    /// Executes a known script, given its text.
    "eval" -3 SCRIPT [Scripting] [MODIFY.counted(2, 1)] => |call| eval(call, false);
    /// Executes a known script that only reads, given its text.
    "eval_ro" -3 READ_SCRIPT [Scripting] [READ.counted(2, 1)] => |call| eval(call, false);
    /// Executes a known script, given its digest.
    "evalsha" -3 SCRIPT [Scripting] [MODIFY.counted(2, 1)] => |call| eval(call, true);
    /// Executes a known script that only reads, given its digest.
    "evalsha_ro" -3 READ_SCRIPT [Scripting] [READ.counted(2, 1)] => |call| eval(call, true);
    /// Says which digests are known.
    "script|exists" -3 ABOUT_SCRIPTS [Scripting] => |call| {
        call.check_word_limit()?;
        call.reply(|out| {
            out.array(call.count() - 2);
            for i in 2..call.count() {
                out.integer(i64::from(call.session.scripts.find(call.get(i)).is_some()));
            }
        })
    };
    /// Forgets the scripts that this connection has loaded.
    "script|flush" -2 ABOUT_SCRIPTS [Scripting] => |call| {
        if call.count() > 3 || (call.count() == 3 && !call.is(2, "SYNC") && !call.is(2, "ASYNC")) {
            return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into());
        }
        call.session.scripts = LoadedTexts::default();
        call.ok()
    };
    /// Makes the digest of a known script available to this connection.
    "script|load" 3 LOAD_SCRIPT [Scripting] => |call| {
        let text = call.session.scripts.load(call.words.get(2)).ok_or_else(unknown_script)?;
        call.reply(|out| out.bulk(text.digest.as_bytes()))
    };
}

pub(super) const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// Executes the script whose text or digest is word 1.
fn eval(call: &mut Call<'_>, by_digest: bool) -> PlanResult {
    let script = call.words.get(1);
    if by_digest && script.len() != 40 {
        return Err(NO_SCRIPT.into());
    }
    let keys = match usize::try_from(call.integer(2)?) {
        Ok(count) if count <= call.count() - 3 => count,
        Ok(_) => return Err("ERR Number of keys can't be greater than number of args".into()),
        Err(_) => return Err("ERR Number of keys can't be negative".into()),
    };
    let text = match by_digest {
        true => call.session.scripts.find(script).ok_or(NO_SCRIPT)?,
        false => call.session.scripts.load(script).ok_or_else(unknown_script)?,
    };
    let values = (3 + keys..call.count()).map(|i| call.bytes(i)).collect();
    let (commands, format) =
        text.translate((3..3 + keys).map(|i| call.key(i)).collect(), values)?;
    // EVAL_RO and EVALSHA_RO don't execute scripts that write.
    if call.name.ends_with("_ro") && commands.iter().any(Command::is_write) {
        return Err("ERR Write commands are not allowed from read-only scripts.".into());
    }
    Ok(Plan::Execute(commands, format))
}
