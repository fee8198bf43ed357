//! The rules by which both binaries read their arguments and environment variables.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::{fs, io};

use clap::error::ErrorKind::{DisplayHelp, Io, UnknownArgument};
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command, FromArgMatches};
use clap_complete::Shell;

use crate::util::address::has_password;

/// Reads `args`, which begin with the program's name. An empty variable counts as not set. `-h`
/// shows one line per flag, and leaves variables, defaults and values to `--help`. Neither the help
/// nor an error shows a URL with a password.
///
/// With the arguments `--generate DIR`, it writes man pages and completions, and exits.
pub fn parse<T: FromArgMatches>(command: Command, args: &[OsString]) -> Result<T, clap::Error> {
    if let [_, flag, dir] = args
        && flag == "--generate"
    {
        let failed = |error| format!("cannot write to {} (--generate): {error}\n", dir.display());
        generate(command, dir.as_ref()).map_err(|error| clap::Error::raw(Io, failed(error)))?;
        std::process::exit(0);
    }

    let options = args.split(|arg| arg == "--").next().unwrap_or_default();
    let wants_short_help = options.iter().any(|arg| arg == "-h");
    let has_subcommand = args.get(1).is_some_and(|arg| command.find_subcommand(arg).is_some());
    let given = command.get_arguments().filter_map(variable_of).chain(args.iter().cloned());
    let secrets: Vec<_> = given.filter_map(text_if_secret).collect();

    let command = without_empty_variables(command)
        .max_term_width(100)
        .mut_args(|flag| adjust_flag(flag, wants_short_help, has_subcommand));
    let mut matches = command.try_get_matches_from(args).map_err(|error| {
        let error = unless_false_help(error, options);
        without_secrets(error, &secrets)
    })?;
    T::from_arg_matches_mut(&mut matches)
}

/// Decides whether a flag reads its variable, and what the help shows of it.
fn adjust_flag(mut flag: Arg, wants_short_help: bool, has_subcommand: bool) -> Arg {
    if variable_of(&flag).and_then(text_if_secret).is_some() {
        flag = flag.hide_env_values(true);
    }

    // A wrong variable must not stop a subcommand that doesn't use it.
    if has_subcommand && !flag.is_global_set() {
        flag = flag.env(None);
    }

    let hides_values = wants_short_help && flag.get_action().takes_values();
    flag.hide_env(wants_short_help)
        .hide_default_value(hides_values)
        .hide_possible_values(hides_values)
}

/// Returns a value as text if it looks like a URL with a password.
fn text_if_secret(value: OsString) -> Option<String> {
    let text = value.display().to_string();
    has_password(&text).then_some(text)
}

fn variable_of(flag: &Arg) -> Option<OsString> {
    flag.get_env().and_then(variable)
}

/// Returns the value of a variable, unless it is empty.
pub fn variable(name: impl AsRef<OsStr>) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// Makes the flags of `command` and of its subcommands ignore their variables if these are empty.
fn without_empty_variables(command: Command) -> Command {
    let adjust = |flag: Arg| {
        let value = flag.get_env().and_then(std::env::var_os);
        if value.is_some_and(|value| value.is_empty()) { flag.env(None) } else { flag }
    };
    command.mut_args(adjust).mut_subcommands(without_empty_variables)
}

/// Returns the elements of a list, which commas, white space or both separate. This doesn't suit
/// paths and passwords, which may contain either.
pub fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c == ',' || c.is_whitespace()).filter(|element| !element.is_empty())
}

/// Replaces the help with an error, if it was caused by an argument that only begins with `-h`.
/// clap reads `-hourly` as a row of short options, so a script would get the exit code 0 without
/// any effect.
fn unless_false_help(error: clap::Error, options: &[OsString]) -> clap::Error {
    let has_help_option = options.iter().any(|word| word == "-h" || word == "--help");
    let ends_with_help = options.last().is_some_and(|word| word == "-help");
    if error.kind() != DisplayHelp || has_help_option || ends_with_help {
        return error;
    }

    // The subcommand `help` needs no option.
    if !options.iter().any(|word| word.as_encoded_bytes().starts_with(b"-h")) {
        return error;
    }

    // The argument isn't shown, because it may be an address with a password.
    let text = "an argument that only begins with -h isn't an option: write -h alone for help, or \
                put -- before a key or a name that begins with a dash\n";
    clap::Error::raw(UnknownArgument, text)
}

/// Writes the man pages and completions of a binary below `share`, where `man` and the shells look
/// for them if that is a folder such as `/usr/share`.
fn generate(command: Command, share: &Path) -> io::Result<()> {
    let name = command.get_name().to_owned();
    let create_folder = |path| fs::create_dir_all(share.join(path)).map(|()| share.join(path));

    for (shell, path, file) in [
        (Shell::Bash, "bash-completion/completions", name.clone()),
        (Shell::Zsh, "zsh/site-functions", format!("_{name}")),
        (Shell::Fish, "fish/vendor_completions.d", format!("{name}.fish")),
    ] {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut command.clone(), &name, &mut script);
        fs::write(create_folder(path)?.join(file), script)?;
    }

    clap_mangen::generate_to(command, create_folder("man/man1")?)
}

/// Hides the argument that an error quotes, if it has a password or is a part of `secrets`. A comma
/// in a password splits the URL like a list.
fn without_secrets(error: clap::Error, secrets: &[String]) -> clap::Error {
    let parts = || secrets.iter().filter(|url| url.contains(',')).flat_map(|url| url.split(','));
    let is_part = |word: &str| !word.is_empty() && parts().any(|part| part.ends_with(word));

    let quoted = error.context().find_map(|(kind, value)| {
        let ContextValue::String(word) = value else { return None };
        // In a list, the password may come before the first scheme.
        let url = word.split_once("://").filter(|(scheme, _)| !scheme.contains(':'));
        let rest = url.map_or(&word[..], |(_, rest)| rest);
        let is_secret = has_password(word) || (kind == ContextKind::InvalidValue && is_part(rest));
        is_secret.then_some(rest)
    });
    let Some(word) = quoted else { return error };

    // The message may also have the argument in the escaped form of `{:?}`.
    let with_quotes = format!("{word:?}");
    let escaped = &with_quotes[1..with_quotes.len() - 1];
    let text = error.to_string().replace(word, "***").replace(escaped, "***");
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
