//! The layout of `cachecli -h` and `cachecli --help`.

use clap::{Arg, Command};

/// The heading that separates the options of all commands from a command's own options.
pub const GLOBAL_OPTIONS: &str = "Global options";

/// The headings, each with its first command. Commands are listed in the order of `args.rs`.
const HEADINGS: [(&str, &str); 5] = [
    ("Keys", "set"),
    ("Messages", "subscribe"),
    ("Cluster", "status"),
    ("Security", "passwd"),
    ("Trying it out", "bench"),
];

const SHORT_END: &str = "\
Without a command, cachecli is an interactive prompt.
--help adds defaults, variables and exit codes; COMMAND --help explains one.";

const LONG_END: &str = "\
Exit codes:
  0  done
  1  the key is missing, or a value or a backup is not what was written
  2  wrong usage
  3  no node could be reached; nothing took effect
  4  refused, for example: no leader, out of memory, a wrong password, a failed condition
  5  outcome unknown: the write may or may not have taken effect

Without a command, cachecli is an interactive prompt that takes the same commands. If it reads
them from a pipe or a file, the exit code is the highest of theirs.

Examples:
  Store a value that expires after ten minutes:
    cachecli set greeting hello --ttl 10m
  Show the state of a cluster that requires a password and TLS:
    cachecli --addr 10.0.0.1:3001 --password-file password --tls-ca ca.crt status
  Copy all data into a backup file:
    cachecli backup cache.backup";

/// Lists the commands under several headings. By itself, clap has only one.
pub fn arrange(program: Command) -> Command {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();

    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for command in program.get_subcommands() {
        let name = command.get_name();
        let about = command.get_about().unwrap_or_default();
        if let Some((heading, _)) = HEADINGS.iter().find(|(_, first)| *first == name) {
            template += &format!("\n{header}{heading}:{header:#}\n");
        }
        template += &format!("  {literal}{name:<10}{literal:#} {about}\n");
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");

    program
        .mut_args(set_global_heading)
        .help_template(template)
        .after_help(SHORT_END)
        .after_long_help(LONG_END)
}

/// Without a heading, clap alternates the global options with a command's own options.
fn set_global_heading(arg: Arg) -> Arg {
    if arg.is_global_set() { arg.help_heading(GLOBAL_OPTIONS) } else { arg }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::args::Args;

    /// Returns all commands at any depth, each with the global options that it inherits.
    fn commands() -> Vec<Command> {
        let mut program = arrange(Args::command());
        program.build();

        let mut commands = Vec::new();
        let mut parents = vec![program];
        while let Some(parent) = parents.pop() {
            parents.extend(parent.get_subcommands().cloned());
            commands.extend(parent.get_subcommands().cloned());
        }
        assert!(commands.len() > 30, "only {} commands were found", commands.len());
        commands
    }

    #[test]
    fn each_argument_is_explained() {
        for command in commands() {
            for arg in command.get_arguments() {
                assert!(arg.get_help().is_some(), "{command} doesn't explain {arg}");
            }
        }
    }

    #[test]
    fn the_own_options_of_a_command_come_before_the_global_options() {
        let mut compared = 0;
        for mut command in commands() {
            let help = command.render_long_help().to_string();
            let position = |arg: &Arg| help.find(&format!("\n      --{}", arg.get_long()?));
            let (global, own): (Vec<_>, Vec<_>) =
                command.get_arguments().partition(|arg| arg.is_global_set());

            let Some(last_own) = own.into_iter().filter_map(position).max() else { continue };
            let first_global = global.into_iter().filter_map(position).min().unwrap();
            assert!(last_own < first_global, "{help}");
            compared += 1;
        }
        assert!(compared > 10, "only {compared} commands have options of their own");
    }

    #[test]
    fn the_long_help_ends_with_three_examples_that_parse() {
        let help = arrange(Args::command()).render_long_help().to_string();
        let (_, end) = help.split_once("\nExamples:\n").unwrap();
        let lines = end.lines().map(str::trim);
        let examples = Vec::from_iter(lines.filter(|line| line.starts_with("cachecli ")));

        assert_eq!(examples.len(), 3, "{end}");
        assert!(end.trim_end().ends_with(examples[2]), "{end}");
        for example in examples {
            if let Err(error) = Args::try_parse_from(example.split(' ')) {
                panic!("{example}: {error}");
            }
        }
    }
}
