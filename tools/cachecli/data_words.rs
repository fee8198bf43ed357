//! Tells a command's data from its options, before clap reads the words.
//!
//! After the first argument of a command on keys or channels, a word with one dash is data, such as
//! `-inf` or `-@all`. Long options work anywhere before `--`. No setting of clap has this rule, so
//! the words are put into an order in which clap reads them that way:
//!
//! ```text
//! zcount k -inf --db 1 +inf    becomes    call zcount k --db 1 -- -inf +inf
//! ```
//!
//! `-h` asks for help where it can't be data, as in `hset -h` and `get k -h`. It is data in `set k
//! -h` and `del k -h`. `get -hot` and `hset -h f v` are refused.

use std::any::TypeId;
use std::ffi::{OsStr, OsString};

use bytes::Bytes;
use clap::error::ErrorKind;
use clap::{Arg, Command};
use raftcache::protocol::{calls, resp};

/// The warning for [`Arranged::may_have_password`].
pub const PASSWORD_WARNING: &str = "\
cachecli: warning: -a and the word after it are sent as data, and not as a login. If that word is a \
password, change it, and use CACHECLI_PASSWORD. If it is data, put -- before -a";

const HELP_OR_DATA: &str = "\
-h is followed by more words: for help, write it last; if it is a key, put -- before it\n";

const HELP_OR_HOST: &str = "-h asks for help, and takes no host: write --addr HOST:PORT\n";

const SEVERAL_KEYS: &str =
    "exists takes one key: to count several keys, write `call exists KEY...`\n";

const PORT_WARNING: &str = "\
cachecli: warning: -p and the number after it are sent as data. For a port, put -p before the \
command. If it is data, put -- before -p";

/// A command line as clap has to get it.
pub struct Arranged {
    pub args: Vec<OsString>,
    /// Whether the data has `-a WORD` before any `--`, which looks like a login of `redis-cli`.
    pub may_have_password: bool,
}

/// Puts `call` before a command of Redis that `program` lacks, and `--` before data that clap would
/// take for short options. Refuses a line in which `-h` could be a key, a host or a request for help.
pub fn arrange(program: &Command, mut args: Vec<OsString>) -> Result<Arranged, clap::Error> {
    let unchanged = |args| Ok(Arranged { args, may_have_password: false });
    let Some(name_at) = command_position(program, &args) else {
        return unchanged(args);
    };

    // To `redis-cli`, `-h HOST` names the server. Here it would print the help and exit with 0, so a
    // script would believe that its command has run.
    if let [flag, next, ..] = &args[name_at..]
        && flag == "-h"
        && !next.as_encoded_bytes().starts_with(b"-")
        && program.find_subcommand(next).is_none()
        && !is_call(next)
    {
        return Err(clap::Error::raw(ErrorKind::InvalidValue, HELP_OR_HOST));
    }

    if program.find_subcommand(&args[name_at]).is_none() && is_call(&args[name_at]) {
        args.insert(name_at, "call".into());
    }
    let Some(command) =
        program.find_subcommand(&args[name_at]).filter(|command| takes_data(command))
    else {
        return unchanged(args);
    };

    let positions = word_positions(&[program, command], &args, name_at + 1);
    let words: Vec<&OsStr> = positions.iter().map(|&at| args[at].as_os_str()).collect();
    let leading = leading_words(command, &words);
    if words.len() > leading && words[..leading].contains(&OsStr::new("-h")) {
        return Err(clap::Error::raw(ErrorKind::InvalidValue, HELP_OR_DATA));
    }

    let key_count = words.iter().filter(|word| !is_like_short_option(word)).count();
    if command.get_name() == "exists" && key_count > 1 {
        return Err(clap::Error::raw(ErrorKind::TooManyValues, SEVERAL_KEYS));
    }

    // A word for which the command has no place stays an option, as in `get k -h`.
    let mut data = leading..words.len().min(max_words(command));
    let Some(first_dash) = data.find(|&i| is_like_short_option(words[i])) else {
        return unchanged(args);
    };

    let is_port = |word: &OsStr| word.to_str().is_some_and(|text| text.parse::<u16>().is_ok());
    if words[first_dash..].windows(2).any(|pair| pair[0] == "-p" && is_port(pair[1])) {
        eprintln!("{PORT_WARNING}");
    }

    // To `redis-cli`, the word after `-a` would be a password.
    let may_have_password = words[first_dash..words.len() - 1].contains(&OsStr::new("-a"));
    let args = with_separator(&[program, command], &args, positions[first_dash]);
    Ok(Arranged { args, may_have_password })
}

/// The position of the command's name. Besides long options, `-p PORT` may come before it.
fn command_position(program: &Command, args: &[OsString]) -> Option<usize> {
    let start = usize::from(!program.is_no_binary_name_set());
    let mut positions = word_positions(&[program], args, start).into_iter();
    loop {
        let at = positions.next()?;
        if args[at] == "-p" {
            positions.next();
        } else if !args[at].as_encoded_bytes().starts_with(b"-p") {
            return Some(at);
        }
    }
}

fn is_call(name: &OsStr) -> bool {
    resp::find_declaration(name.as_encoded_bytes())
        .is_some_and(|command| !calls::needs_resp(command))
}

/// Whether the command's arguments are keys, values or channels, which may be any bytes.
fn takes_data(command: &Command) -> bool {
    command
        .get_positionals()
        .any(|argument| argument.get_value_parser().type_id() == TypeId::of::<Bytes>())
}

/// The largest number of words that the command takes besides options.
fn max_words(command: &Command) -> usize {
    let most = |argument: &Arg| argument.get_num_args().map_or(1, |range| range.max_values());
    command.get_positionals().map(most).fold(0, usize::saturating_add)
}

fn is_like_short_option(word: &OsStr) -> bool {
    matches!(word.as_encoded_bytes(), [b'-', second, ..] if *second != b'-')
}

/// The number of `words` up to and including the first argument. Among these, `-h` asks for help.
fn leading_words(command: &Command, words: &[&OsStr]) -> usize {
    if command.get_name() != "call" {
        return 1;
    }

    // `acl setuser -h` asks for help, and doesn't create a user of that name.
    if let [name, second, last] = words
        && *last == "-h"
    {
        let names = [name, second].map(|word| Bytes::copy_from_slice(word.as_encoded_bytes()));
        if calls::declaration_of(&names).is_some_and(|declaration| declaration.name.contains('|')) {
            return 3;
        }
    }
    2
}

/// The number of words that the long option `word` takes up, with its value. Returns `None` if
/// `word` is no long option. An unknown one counts as one word, and clap deals with it.
fn option_length(commands: &[&Command], word: &OsStr) -> Option<usize> {
    let name = word.as_encoded_bytes().strip_prefix(b"--")?;
    let mut options = commands.iter().flat_map(|command| command.get_arguments());
    let option = options.find(|option| option.get_long().map(str::as_bytes) == Some(name));
    let has_value = option.is_some_and(|option| option.get_action().takes_values());
    Some(if has_value { 2 } else { 1 })
}

/// The positions of the words from `start` up to `--` that are no long options or their values.
fn word_positions(commands: &[&Command], args: &[OsString], start: usize) -> Vec<usize> {
    let mut positions = Vec::new();
    let mut at = start;
    while at < args.len() && args[at] != "--" {
        match option_length(commands, &args[at]) {
            Some(length) => at += length,
            None => {
                positions.push(at);
                at += 1;
            }
        }
    }
    positions
}

/// Moves the options that follow the position `start` before it, and puts `--` after them.
fn with_separator(commands: &[&Command], args: &[OsString], start: usize) -> Vec<OsString> {
    let mut arranged = args[..start].to_vec();
    let mut data = vec![OsString::from("--")];
    let mut rest = &args[start..];
    while let [word, after @ ..] = rest {
        if word == "--" {
            data.extend_from_slice(after);
            break;
        }
        let Some(length) = option_length(commands, word) else {
            data.push(word.clone());
            rest = after;
            continue;
        };
        let Some((option, after)) = rest.split_at_checked(length) else {
            // The option lacks its value. It stays last, because it could take `--` for the value.
            arranged.push(word.clone());
            return arranged;
        };
        arranged.extend_from_slice(option);
        rest = after;
    }

    arranged.extend(data);
    arranged
}
