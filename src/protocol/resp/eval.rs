//! EVAL, EVALSHA and SCRIPT, for the scripts that the node knows.

use std::sync::Arc;

use super::call::{Call, Plan, PlanResult, commands};
use super::scripts::{LoadedTexts, Text, unknown_script};
use crate::request::Command;
use crate::request::syntax::CommandError;

commands! {
    group "scripting"
    /// Executes a known script, given its text.
    "eval" -3 SCRIPT [Scripting] [MODIFY.counted(2, 1)] => eval;
    /// Executes a known script that only reads, given its text.
    "eval_ro" -3 READ_SCRIPT [Scripting] [READ.counted(2, 1)] => eval;
    /// Executes a known script, given its digest.
    "evalsha" -3 SCRIPT [Scripting] [MODIFY.counted(2, 1)] => evalsha;
    /// Executes a known script that only reads, given its digest.
    "evalsha_ro" -3 READ_SCRIPT [Scripting] [READ.counted(2, 1)] => evalsha;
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

/// Parses the number of keys of an EVAL command.
fn number_of_keys(call: &Call<'_>) -> Result<usize, CommandError> {
    let count = call.integer(2)?;
    let room = call.count() - 3;
    match usize::try_from(count) {
        Ok(count) if count <= room => Ok(count),
        Ok(_) => Err("ERR Number of keys can't be greater than number of args".into()),
        Err(_) => Err("ERR Number of keys can't be negative".into()),
    }
}

fn eval(call: &mut Call<'_>) -> PlanResult {
    let keys = number_of_keys(call)?;
    let text = call.session.scripts.load(call.words.get(1)).ok_or_else(unknown_script)?;
    run(call, keys, text)
}

fn evalsha(call: &mut Call<'_>) -> PlanResult {
    let digest = call.get(1);
    if digest.len() != 40 {
        return Err(NO_SCRIPT.into());
    }
    let keys = number_of_keys(call)?;
    let text = call.session.scripts.find(digest).ok_or(NO_SCRIPT)?;
    run(call, keys, text)
}

fn run(call: &Call<'_>, keys: usize, text: Arc<Text>) -> PlanResult {
    let values = (3 + keys..call.count()).map(|i| call.bytes(i)).collect();
    let (commands, format) =
        text.translate((3..3 + keys).map(|i| call.key(i)).collect(), values)?;
    // EVAL_RO and EVALSHA_RO don't execute scripts that write.
    if call.name.ends_with("_ro") && commands.iter().any(Command::is_write) {
        return Err("ERR Write commands are not allowed from read-only scripts.".into());
    }
    Ok(Plan::Execute(commands, format))
}
