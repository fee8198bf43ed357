//! Warns of a script that exceeds a limit on size, memory or time again and again.
//!
//! Such a script has no effect. If its job is to shrink a backlog, each further call fails too, and
//! the application stands still. Some clients throw nothing for the error, so the warning may be the
//! only sign. A success doesn't end the warning, because one script often serves many queues.

use std::collections::VecDeque;
use std::time::Duration;

use crate::acl::Calls;
use crate::lua::Stop;
use crate::raft::Time;
use crate::request::warnings::{self, Warning};
use crate::request::{Batch, Command};
use crate::types::Script;

/// A script has a warning while this many of its refusals lie within the last `WINDOW`.
const REFUSALS: usize = 3;
const WINDOW: Duration = Duration::from_secs(60);

/// The number of scripts whose refusals are remembered.
const MAX_SCRIPTS: usize = 16;

/// The longest part of a function's name that is shown.
const MAX_NAME_BYTES: usize = 128;

/// The scripts that were refused last, in the order of their last refusals.
#[derive(Debug, Default)]
pub struct Refusals(VecDeque<RefusedScript>);

#[derive(Debug, Default)]
struct RefusedScript {
    /// The digest of the script, or the name of the function.
    name: String,
    /// The times of its last refusals, the oldest first.
    times: VecDeque<Time>,
    /// The reason for the last refusal.
    reason: String,
}

impl Refusals {
    /// Notes that a batch was stopped at a limit. A transaction counts for its first script.
    #[cold]
    pub fn note(&mut self, now: Time, calls: &Calls, batch: &Batch, Stop(error): &Stop) {
        // The scripts of a bundle run again, and then count by themselves.
        if calls.is_bundle() {
            return;
        }

        let Some(name) = batch.commands.iter().find_map(name_of) else { return };
        let place = self.0.iter().position(|script| script.name == name);
        let mut script = place.and_then(|place| self.0.remove(place)).unwrap_or_default();

        script.name = name;
        script.reason = error.trim_start_matches("ERR ").to_owned();
        script.times.push_back(now);
        if script.times.len() > REFUSALS {
            script.times.pop_front();
        }

        self.0.push_back(script);
        if self.0.len() > MAX_SCRIPTS {
            self.0.pop_front();
        }
    }

    pub fn warnings(&self, now: Time) -> impl Iterator<Item = Warning> {
        let is_repeated = move |script: &&RefusedScript| {
            script.times.len() == REFUSALS && now < script.times[0] + WINDOW
        };
        let repeated = self.0.iter().filter(is_repeated);
        repeated.map(|script| warnings::script_refused(&script.name, &script.reason))
    }
}

/// The digest of the script that a command runs, or the name of its function.
fn name_of(command: &Command) -> Option<String> {
    let Command::Call(call) = command else { return None };
    let script = call.definition().script()?;
    let argument = call.args().get(1)?;
    match script {
        Script::Eval => Some(sha1_smol::Sha1::from(argument).digest().to_string()),
        Script::EvalSha | Script::Fcall => {
            let shown = &argument[..argument.len().min(MAX_NAME_BYTES)];
            Some(shown.to_ascii_lowercase().escape_ascii().to_string())
        }
        Script::LoadSource | Script::LoadLibrary | Script::RestoreLibraries | Script::Keys => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::Call;

    fn refuse(refusals: &mut Refusals, seconds: u64, command: &str, script: &str) {
        let batch = Batch::of(Command::Call(Call::parse(0, &[command, script, "0"]).unwrap()));
        let stop = Stop("ERR too large".into());
        refusals.note(Time::from_millis(1000 * seconds), &Calls::Implied, &batch, &stop);
    }

    fn texts(refusals: &Refusals, seconds: u64) -> Vec<String> {
        refusals.warnings(Time::from_millis(1000 * seconds)).map(String::from).collect()
    }

    #[test]
    fn three_refusals_of_one_script_within_a_minute_cause_a_warning() {
        let digest = sha1_smol::Sha1::from("return 1").digest().to_string();
        let mut refusals = Refusals::default();
        refuse(&mut refusals, 0, "EVAL", "return 1");
        refuse(&mut refusals, 30, "EVALSHA", &digest.to_uppercase());
        refuse(&mut refusals, 40, "EVAL", "return 2");
        assert!(texts(&refusals, 40).is_empty());
        refuse(&mut refusals, 61, "EVAL", "return 1");
        assert!(texts(&refusals, 61).is_empty());

        refuse(&mut refusals, 62, "EVAL", "return 1");
        let expected = format!("the script {digest} is refused again and again: too large");
        assert_eq!(texts(&refusals, 89), [expected]);
        assert!(texts(&refusals, 90).is_empty());
    }

    #[test]
    fn only_the_scripts_that_were_refused_last_are_remembered() {
        let mut refusals = Refusals::default();
        for number in 0..100 {
            refuse(&mut refusals, 0, "FCALL", "stuck");
            refuse(&mut refusals, 0, "FCALL", &format!("once{number}"));
        }
        assert_eq!(refusals.0.len(), MAX_SCRIPTS);
        assert_eq!(texts(&refusals, 0), ["the script stuck is refused again and again: too large"]);
    }
}
