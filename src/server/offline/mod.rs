//! The subcommands of `cached`: the tools for disaster recovery. The demo has its own folder.
//!
//! `history` and `rewind` only read a data directory, so its node may run. Each of the others locks
//! the directory of a stopped node, and leaves a file there that the next start acts on. None changes
//! the replicated state itself.

pub mod history;
pub mod key_reset;
pub mod password_reset;
mod past;
mod progress;
pub mod restore;
pub mod rewind;

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser, Subcommand};

use super::config::{Flags, other_servers, redis};
use super::demo::Demo;
use super::disk::set_aside;
use crate::util::command_line;

/// Shown when an argument is unknown, for example in `cached start` or `cached --config FILE`.
const USAGE_TIP: &str = "cached starts a node if it gets only flags. Each is also an environment \
                         variable, such as CACHED_LISTEN. A redis.conf has to be the first argument";

/// The arguments of `cached`.
#[derive(Debug, Parser)]
pub struct CommandLine {
    /// The subcommand. Without one, the process runs a node.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// The flags of that node.
    #[command(flatten)]
    pub flags: Flags,
}

impl CommandLine {
    /// Reads the arguments and the variables. A request for help is returned as an error.
    pub fn read(args: &[OsString]) -> Result<Self, clap::Error> {
        let command = Command::augment_subcommands(Flags::command())
            .args_conflicts_with_subcommands(true)
            .disable_help_subcommand(true);
        let translated = other_servers::translate(args)?;
        let args = translated.as_deref().unwrap_or(args);

        let parsed = match redis::parse(&command, args, set_aside::has_been_used) {
            Ok(Some(flags)) => Ok(Self { command: None, flags }),
            Ok(None) => Self::parse_own(command, args),
            Err(error) => Err(error),
        };

        parsed.map_err(|mut error| {
            use ErrorKind::{ArgumentConflict, InvalidSubcommand, UnknownArgument};
            let is_unknown = match error.kind() {
                ArgumentConflict => error.get(ContextKind::InvalidSubcommand).is_some(),
                kind => matches!(kind, UnknownArgument | InvalidSubcommand),
            };
            if is_unknown && error.get(ContextKind::SuggestedArg).is_none() {
                let tip = ContextValue::StyledStrs(vec![USAGE_TIP.into()]);
                error.insert(ContextKind::Suggested, tip);
            }
            error
        })
    }

    fn parse_own(command: clap::Command, args: &[OsString]) -> Result<Self, clap::Error> {
        let mut parsed: Self = command_line::parse(command, args)?;
        let is_given = |flag: &str, variable| {
            let has_flag =
                args.iter().any(|arg| arg.as_encoded_bytes().starts_with(flag.as_bytes()));
            has_flag || command_line::variable(variable).is_some()
        };

        parsed.flags.has_default_data_dir = !is_given("--data-dir", "CACHED_DATA_DIR");
        if !is_given("--peer-listen", "CACHED_PEER_LISTEN") {
            parsed.flags.take_peer_port_of_image();
        }
        Ok(parsed)
    }
}

#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "clap would show a comment in place of the commands' own help")]
pub enum Command {
    Restore(restore::Restore),
    Recover(restore::Recover),
    History(history::ListHistory),
    Rewind(rewind::Rewind),
    ResetPassword(password_reset::ResetPassword),
    NewNodeKey(key_reset::NewNodeKey),
    Demo(Demo),
}

impl Command {
    /// Runs the command. Returns what the operator has to do next, or what is wrong. The text is
    /// empty if the command has used standard output itself.
    pub fn run(self) -> Result<String, String> {
        match self {
            Self::Restore(command) => command.run(),
            Self::Recover(command) => command.run(),
            Self::History(command) => command.run(),
            Self::Rewind(command) => command.run(),
            Self::ResetPassword(command) => command.run(),
            Self::NewNodeKey(command) => command.run(),
            Self::Demo(command) => command.run(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<CommandLine, clap::Error> {
        CommandLine::read(&line.split(' ').map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn an_argument_that_is_no_flag_is_explained() {
        for line in ["cached start", "cached --id a start", "cached --config cached.conf"] {
            let error = read(line).unwrap_err();
            assert_eq!(error.exit_code(), 2);
            assert!(error.to_string().contains("A redis.conf has to be the first"), "{error}");
        }
        let error = read("cached --listn x").unwrap_err().to_string();
        assert!(error.contains("'--listen'") && !error.contains("redis.conf"), "{error}");
    }

    #[test]
    fn only_the_first_argument_can_be_a_subcommand() {
        assert!(matches!(read("cached restore -").unwrap().command, Some(Command::Restore(_))));
        assert!(read("cached --data-dir restore").unwrap().command.is_none());
        // If this were accepted, the command would work on the default directory.
        assert_eq!(read("cached --data-dir a new-node-key").unwrap_err().exit_code(), 2);
    }
}
