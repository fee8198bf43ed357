//! The rules by which both programs read their arguments and variables.

use std::ffi::OsString;

use clap::{Arg, Command, FromArgMatches};

/// Reads `args`, which begin with the program's name. An empty variable counts as not set. `-h`
/// shows one line per flag, and leaves variables, defaults and values to `--help`.
pub fn parse<T: FromArgMatches>(command: Command, args: &[OsString]) -> Result<T, clap::Error> {
    let is_short = args.iter().any(|arg| arg == "-h");
    let has_subcommand = args.get(1).is_some_and(|arg| command.find_subcommand(arg).is_some());
    let adjust = |flag: Arg| {
        let is_empty = flag.get_env().and_then(std::env::var_os).is_some_and(|it| it.is_empty());
        // A wrong variable must not stop a subcommand that doesn't use it.
        let is_unused = has_subcommand && !flag.is_global_set();
        let flag = if is_empty || is_unused { flag.env(None) } else { flag };
        let hides_values = is_short && flag.get_action().takes_values();
        flag.hide_env(is_short).hide_default_value(hides_values).hide_possible_values(hides_values)
    };
    let command = command.max_term_width(100).mut_args(adjust);
    T::from_arg_matches_mut(&mut command.try_get_matches_from(args)?)
}
