//! `cached`: runs one node of a cluster.

use std::path::{Path, absolute};
use std::process::ExitCode;

use raftcache::os;
use raftcache::server::config::{EXIT_WITH_STDIN, variables};
use raftcache::server::offline::CommandLine;
use raftcache::server::system::allocator::Allocator;
use raftcache::server::system::{logging, panics, platform};
use raftcache::server::{Flags, Settings, run_with};
use raftcache::util::command_line;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator::unstarted();

fn main() -> ExitCode {
    raftcache::util::mutants::read_choice();
    let args: Vec<_> = std::env::args_os().collect();
    let CommandLine { command, flags } = CommandLine::read(&args).unwrap_or_else(|error| {
        // A misspelt variable may be the reason why a flag is missing.
        if error.use_stderr() {
            print_warnings();
        }
        error.exit()
    });

    // A subcommand, such as `restore`, runs instead of a node.
    if let Some(command) = command {
        panics::abort_process();
        print_warnings();
        match command.run() {
            Ok(next_step) if next_step.is_empty() => {}
            Ok(next_step) => println!("{next_step}"),
            Err(reason) => return fail(&reason),
        }
        return ExitCode::SUCCESS;
    }

    if let Some(paths) = flags.paths_for_entrypoint() {
        print!("{paths}");
        return ExitCode::SUCCESS;
    }

    // On Windows, the node runs in a child of this process, so that it can start over.
    if let Some(result) = os::supervise() {
        return result.unwrap_or_else(|error| fail(&format!("cannot start the node: {error}")));
    }

    flags.hide_passwords();
    platform::return_freed_blocks();
    ALLOCATOR.start();
    os::survive_signals();
    exit_with_stdin();

    let log_file = flags.log_file().map(Path::to_owned);
    if let Err(error) = start_log(&flags) {
        let file = log_file.unwrap_or_default();
        return fail(&format!("cannot write to {} (--log-file): {error}", file.display()));
    }
    panics::explain_in_log(flags.data_dir().to_owned());
    panics::abort_process();
    log_warnings(&flags);

    let run = |settings| run_with(settings).map_err(|error| error.to_string());
    let Err(reason) = Settings::try_from(flags).and_then(run) else {
        logging::finish(String::new());
        return ExitCode::SUCCESS;
    };
    logging::finish(format!("cached: {reason}\n"));
    // Without a file, the log has already written the reason to standard error.
    if log_file.is_some() { fail(&reason) } else { ExitCode::FAILURE }
}

/// Logs the warnings about variables and about settings of Redis.
fn log_warnings(flags: &Flags) {
    for warning in variables::warnings_of_node() {
        log::warn!("{warning}");
    }

    for warning in flags.warnings_about_redis() {
        log::warn!("{warning}");
        // An operator who waits for a daemon to detach looks at the terminal.
        if flags.log_file().is_some() {
            eprintln!("cached: warning: {warning}");
        }
    }
}

/// Prints the warnings about variables, in a process that has no log.
fn print_warnings() {
    for warning in variables::warnings_of_node() {
        eprintln!("cached: warning: {warning}");
    }
}

/// Starts the log. Its file may lie in a data directory that doesn't exist yet.
fn start_log(flags: &Flags) -> std::io::Result<()> {
    if let Some(file) = flags.log_file()
        && let Some(folder) = absolute(file)?.parent()
        && folder.starts_with(absolute(flags.data_dir())?)
    {
        os::create_private_dir(folder)?;
    }

    if flags.logs_json() {
        logging::use_json();
    }
    logging::start(flags.log_level(), flags.log_file().map(Path::to_owned))
}

/// Makes the process exit when its standard input is closed, if `CACHED_EXIT_WITH_STDIN` is set. A
/// program that starts nodes can rely on this, even if it is killed: the system then closes its end
/// of the pipe, so that no node outlives it.
fn exit_with_stdin() {
    if command_line::variable(EXIT_WITH_STDIN).is_none() {
        return;
    }

    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(1);
    });
}

/// Prints why the process can't continue.
fn fail(reason: &str) -> ExitCode {
    eprintln!("cached: {reason}");
    ExitCode::FAILURE
}
