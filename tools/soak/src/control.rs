//! The control: the patterns run on one real Redis, without faults. A check that fails there asks
//! for more than Redis gives, so the check is wrong.

use std::ffi::OsString;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use crate::node::Node;
use crate::operator::Operator;
use crate::plan::Plan;
use crate::run::Run;
use crate::{Result, command};

/// The binary, which is looked up in `PATH`.
const PROGRAM: &str = "redis-server";
/// The shortest run, in which every pattern gets something done.
const SHORTEST: Duration = Duration::from_secs(5);

/// Returns why the control can't run, if it can't. With `CI=true`, a missing Redis is an error.
pub fn reason_to_skip(has_workloads: bool) -> Result<Option<String>> {
    if !has_workloads {
        return Ok(Some("ONLY selects no pattern".to_owned()));
    }
    let Err(error) = Command::new(PROGRAM).arg("--version").stdout(Stdio::null()).status() else {
        return Ok(None);
    };
    let reason = format!("cannot run {PROGRAM}: {error}; install it with .ci/install");
    if std::env::var("CI").is_ok_and(|value| value == "true") {
        return Err(reason);
    }
    Ok(Some(reason))
}

/// Returns a Redis without persistence, as the only node of a run.
pub fn node(plan: &Plan, port: u16) -> Node {
    let log = plan.folder.join("redis.log");
    let mut flags: Vec<OsString> = Vec::new();
    let mut flag = |name: &str, value: OsString| flags.extend([name.into(), value]);
    flag("--bind", "127.0.0.1".into());
    flag("--port", port.to_string().into());
    flag("--save", "".into());
    flag("--dir", plan.folder.clone().into());
    // Redis resolves this name in the directory above.
    flag("--logfile", "redis.log".into());
    Node {
        name: "redis".to_owned(),
        shard: 0,
        port,
        data: plan.folder.clone(),
        log,
        program: PROGRAM.into(),
        flags,
        process: Mutex::default(),
    }
}

/// Starts Redis, and waits until it serves.
pub fn start(run: &Run) -> Result<()> {
    run.cluster.nodes[0].start()?;
    let info: redis::InfoDict = Operator::new(run, 0).insist(&command!["INFO"])?;
    let version: String = info.get("redis_version").unwrap_or_default();
    run.tell(&format!("the control runs on Redis {version}"));
    Ok(())
}

/// Lets the patterns run for the planned time.
pub fn conduct(run: &Run) {
    thread::sleep(run.plan.length().max(SHORTEST));
}
