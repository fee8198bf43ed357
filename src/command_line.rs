//! The rules by which both programs read their arguments and variables.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command, FromArgMatches};

use crate::address::has_password;

/// Reads `args`, which begin with the program's name. An empty variable counts as not set. `-h`
/// shows one line per flag, and leaves variables, defaults and values to `--help`. Neither the help
/// nor an error shows a URL with a password.
pub fn parse<T: FromArgMatches>(command: Command, args: &[OsString]) -> Result<T, clap::Error> {
    let is_short = args.iter().any(|arg| arg == "-h");
    let has_subcommand = args.get(1).is_some_and(|arg| command.find_subcommand(arg).is_some());
    let variable = |flag: &Arg| flag.get_env().and_then(std::env::var_os);
    let secret = |it: OsString| Some(it.display().to_string()).filter(|it| has_password(it));
    let given = command.get_arguments().filter_map(variable).chain(args.iter().cloned());
    let secrets: Vec<_> = given.filter_map(secret).collect();
    let adjust = |flag: Arg| {
        let value = variable(&flag);
        let is_empty = value.as_ref().is_some_and(|it| it.is_empty());
        let flag = if value.and_then(secret).is_some() { flag.hide_env_values(true) } else { flag };
        // A wrong variable must not stop a subcommand that doesn't use it.
        let is_unused = has_subcommand && !flag.is_global_set();
        let flag = if is_empty || is_unused { flag.env(None) } else { flag };
        let hides_values = is_short && flag.get_action().takes_values();
        flag.hide_env(is_short).hide_default_value(hides_values).hide_possible_values(hides_values)
    };
    let command = command.max_term_width(100).mut_args(adjust);
    let matches = command.try_get_matches_from(args);
    T::from_arg_matches_mut(&mut matches.map_err(|error| without_secrets(error, &secrets))?)
}

/// Hides the word that an error quotes, if it has a password or is a part of `secrets`. A comma in a
/// password splits the URL like a list.
fn without_secrets(error: clap::Error, secrets: &[String]) -> clap::Error {
    let parts = || secrets.iter().filter(|it| it.contains(',')).flat_map(|it| it.split(','));
    let is_part = |word: &str| !word.is_empty() && parts().any(|it| it.ends_with(word));
    let quoted = error.context().find_map(|(kind, value)| {
        let ContextValue::String(word) = value else { return None };
        let rest = word.split_once("://").map_or(&word[..], |(_, rest)| rest);
        (has_password(word) || (kind == ContextKind::InvalidValue && is_part(rest))).then_some(rest)
    });
    let Some(word) = quoted else { return error };
    let escaped = format!("{word:?}");
    let text =
        error.to_string().replace(word, "***").replace(&escaped[1..escaped.len() - 1], "***");
    clap::Error::raw(error.kind(), text.trim_start_matches("error: "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_hides_a_password_that_is_split_or_escaped() {
        for url in ["redis://u:sesame,x@h", "u:sesame\"@h", "redis://h?password=sesame"] {
            let refuse = |text: &str| Err::<String, _>(format!("{text:?} is wrong"));
            let flag = Arg::new("addr").long("addr").value_delimiter(',').value_parser(refuse);
            let args = ["program".into(), format!("--addr={url}").into()];
            let error = parse::<()>(Command::new("program").arg(flag), &args).unwrap_err();
            let text = error.to_string();
            assert!(!text.contains("sesame") && text.contains("***\" is wrong"), "{text}");
            assert_eq!(error.exit_code(), 2);
        }
    }
}
