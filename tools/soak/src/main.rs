//! The soak test: a mixed application on real processes, with faults, for a given time.
//! `tools/soak/README.md` describes its variables and its checks.
//!
//! | module | job |
//! |---|---|
//! | [`plan`] | What the seed and the variables choose |
//! | [`cluster`], [`node`], [`operator`] | The processes, and how they become a cluster |
//! | [`network`], [`relay`] | The links between the nodes |
//! | [`phases`], [`faults`], [`slow_links`] | The course of a run |
//! | [`control`] | The run on a real Redis, which checks the checks |
//! | [`workloads`] | The application, with one file for each workload |
//! | [`client`] | The connections of the workloads |
//! | [`checkers`], [`watch`] | The checks of answers and histories, and those of the processes |
//! | [`run`], [`timeline`], [`report`] | What all threads share |
//!
//! The seed repeats the cluster and the order of surges and faults, but not their timing.

mod checkers;
mod client;
mod cluster;
mod control;
mod faults;
mod network;
mod node;
mod operator;
mod phases;
mod plan;
#[cfg_attr(not(test), expect(dead_code, reason = "the benchmark uses the rest"))]
#[path = "../../bench/src/relay.rs"]
mod relay;
mod report;
mod run;
mod slow_links;
mod timeline;
mod watch;
mod workloads;

use std::io::Write;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, panic, thread};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::plan::{ELECTION_TIMEOUT, Plan};
use crate::report::Check;
use crate::run::{Run, both, in_parallel};
use crate::timeline::Period;
use crate::workloads::Selection;

/// Every error ends as a sentence in the report.
type Result<T> = std::result::Result<T, String>;

trait Locked<T> {
    /// Locks a mutex even after a panic, because the nodes still have to be stopped then.
    fn locked(&self) -> MutexGuard<'_, T>;
}

impl<T> Locked<T> for Mutex<T> {
    fn locked(&self) -> MutexGuard<'_, T> {
        self.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Prints a line. Unlike `println!`, it doesn't panic if the output is closed.
fn say(line: &str) {
    _ = writeln!(std::io::stdout(), "{line}");
}

fn main() -> ExitCode {
    match soak() {
        Ok(code) => code,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

fn soak() -> Result<ExitCode> {
    let plan = Plan::new(|name| std::env::var(name).ok())?;
    let selection = workloads::select(&plan)?;
    if plan.is_control
        && let Some(reason) = control::reason_to_skip(!selection.steady.is_empty())?
    {
        say(&format!("The control is skipped: {reason}."));
        return Ok(ExitCode::SUCCESS);
    }
    let is_interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register(signal, Arc::clone(&is_interrupted))
            .map_err(|error| format!("cannot handle signal {signal}: {error}"))?;
    }
    raise_descriptor_limit();
    say(&plan.command());
    // Threads that wait for a node aren't joined when a run ends early, so the state lives for ever.
    let run: &'static Run = Box::leak(Box::new(Run::new(plan)?));

    let (sender, ending) = mpsc::channel();
    let on_panic = sender.clone();
    panic::set_hook(Box::new(move |panic| _ = on_panic.send(Err(format!("the soak {panic}")))));
    for node in 0..run.cluster.nodes.len() {
        thread::spawn(move || watch::process(run, node));
        thread::spawn(move || watch::data_set(run, node));
    }
    for node in 0..run.cluster.interfaces.len() {
        thread::spawn(move || network::serve(run, node));
    }
    let on_end = sender.clone();
    thread::spawn(move || on_end.send(exercise(run, &selection, &sender)));

    let result = supervise(run, &ending, &is_interrupted);
    if let Some(Err(error)) = &result {
        run.report.fail(Check::Progress, error.clone());
    }
    Ok(conclude(run, result.is_some()))
}

/// Raises the limit of open files, because the relays need four for each connection between nodes.
fn raise_descriptor_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

/// Bootstraps the cluster, and runs the workloads through all phases.
fn exercise(run: &Run, selection: &Selection, ending: &mpsc::Sender<Result<()>>) -> Result<()> {
    if run.plan.is_control {
        control::start(run)?;
    } else {
        operator::bootstrap(run)?;
    }
    let Selection { steady, surges } = selection;
    both(
        || {
            let perform = |place: usize| {
                steady[place].perform(run, &mut run.plan.rng(steady[place].name, 0));
            };
            both(|| in_parallel(steady.len(), perform), || operator::move_slots(run))
        },
        || {
            if run.plan.is_control {
                control::conduct(run);
            } else if let Err(error) = phases::conduct(run, surges) {
                // The workloads can't do their last checks on a broken cluster, so they aren't awaited.
                _ = ending.send(Err(error));
            }
            run.tell("the workloads check what they have seen");
            run.end();
        },
    );
    run.report.resolve_suspicions(&run.timeline);
    for workload in steady.iter().chain(surges) {
        if run.report.counted(&client::done_figure(workload.name)) == 0 {
            run.report.fail(Check::Progress, format!("{} got nothing done", workload.name));
        }
    }
    Ok(())
}

/// Waits for the result of the run, which is absent after a signal. Meanwhile, it notices when the
/// machine stands still, because no node can keep a deadline then.
fn supervise(
    run: &Run,
    ending: &mpsc::Receiver<Result<()>>,
    is_interrupted: &AtomicBool,
) -> Option<Result<()>> {
    while !is_interrupted.load(Ordering::Relaxed) {
        let start = run.timeline.now();
        match ending.recv_timeout(Duration::from_millis(50)) {
            Ok(result) => return Some(result),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => unreachable!("the panic hook has a sender"),
        }
        let span = run.timeline.since(start);
        if span.length() > ELECTION_TIMEOUT {
            run.tell(&format!("the machine has stood still for {:.1?}", span.length()));
            run.timeline.add(Period::Pause, span);
            run.timeline.add(Period::Faults, span);
        }
    }
    None
}

/// Stops all nodes and prints the report. The folder is kept only if a check has failed.
fn conclude(run: &Run, is_complete: bool) -> ExitCode {
    let Run { plan, cluster, report, .. } = run;
    watch::logs(run);
    // Threads that still run would report it as a failure that the nodes are gone.
    report.close();
    cluster.nodes.iter().for_each(node::Node::retire);
    let summary = report.summary();
    let name = if plan.is_control { "The control" } else { "The soak" };
    say(&format!("\n{summary}"));
    if !report.is_clean() {
        _ = fs::write(plan.folder.join("report.txt"), format!("{}\n\n{summary}", plan.command()));
        say(&format!("{name} has failed. Logs and histories are in {}.", plan.folder.display()));
        if plan.is_control {
            say("A check that Redis itself fails is wrong.");
        }
        say(&format!("Repeat it with: {}", plan.command()));
        return ExitCode::FAILURE;
    }
    _ = fs::remove_dir_all(&plan.folder);
    if !is_complete {
        say(&format!("{name} was interrupted before its histories were checked."));
        return ExitCode::from(130);
    }
    say(&format!("{name} has passed."));
    ExitCode::SUCCESS
}
