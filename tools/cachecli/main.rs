//! `cachecli`: the command line tool.
//!
//! It executes the command on its command line. Without one it opens a prompt that takes the
//! same commands ([`prompt`]). A command talks to the cluster through `raftcache::client`. It
//! returns an [`output::Shown`], which is printed in the format that the user chose, or a
//! [`commands::Failure`], which determines the exit code.

// This comes first, because its macros apply only to the modules after it.
#[macro_use]
mod stderr;

mod across;
mod addresses;
mod args;
mod backup;
mod bench;
mod can_stop;
mod cert;
mod commands;
mod data_words;
mod diagnosis;
mod export;
mod failover;
mod global_options;
mod help;
mod import;
mod input;
mod load;
mod login;
mod output;
mod passwd;
mod prompt;
mod resp_codec;
mod security;
mod seed;
mod shards;
mod status;
mod subscribe;
mod trust;
mod upgrade;

use std::process::ExitCode;

use raftcache::os::SHORT_READ_EMPTIES_SOCKET;
use raftcache::server::system::panics;

use args::Args;

fn main() -> ExitCode {
    panics::abort_process();
    raftcache::util::mutants::read_choice();
    env_logger::init();

    let mut args = Args::read().unwrap_or_else(|error| args::with_tip(error).exit());
    // `prepare` loads the login and the files for TLS. `cert` skips that, because it may be about to
    // make the file that CACHECLI_TLS_CA names.
    if !matches!(args.command, Some(args::Command::Cert(_)))
        && let Err(failure) = args.options.prepare()
    {
        return failure.print(args.options.output).into();
    }

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime with one thread can always be built");
    panics::spawn_planted(runtime.handle());

    let mut session = commands::Session::new(&args.options);
    let Some(mut command) = args.command else { return prompt::run(&runtime, &mut session).into() };
    if args.may_have_password {
        eprintln!("{}", data_words::PASSWORD_WARNING);
    }

    let stdin_holds_commands = false;
    let read = input::read_value(&mut command, stdin_holds_commands);
    match read.and_then(|()| runtime.block_on(session.run(command))) {
        Ok(shown) => shown.print(args.options.output).into(),
        Err(failure) => failure.print(args.options.output).into(),
    }
}
