//! The interactive prompt. It takes the commands of the command line, one per line, and also
//! reads them from a file or a pipe.
//!
//! A file may begin with a byte order mark, also in UTF-16.

use std::io::{BufRead, BufReader, IsTerminal, Read};
use std::path::PathBuf;

use encoding_rs_io::DecodeReaderBytesBuilder;
use raftcache::protocol::Limits;
use raftcache::protocol::calls::{declaration_of, needs_resp};
use raftcache::request::{Category, DATABASES};
use raftcache::util::command_line::variable;
use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;
use tokio::runtime::Runtime;

use crate::args::{Command, Line};
use crate::commands::{Failure, Session, done};
use crate::{data_words, input};

/// The exit code for a line that is no valid command.
const WRONG_USAGE: u8 = 2;

/// What a line asks for.
enum Action {
    Nothing,
    Quit,
    /// The following lines use this database. It is `None` if the line names no valid one.
    Select(Option<u8>),
    Run(Box<Line>),
    /// The line doesn't parse, or asks for help.
    Print(clap::Error),
}

impl Action {
    fn of(line: &[u8]) -> Self {
        let text = String::from_utf8_lossy(line).to_ascii_lowercase();
        let words = text.split_whitespace().map(|word| word.trim_matches(['"', '\'']));
        let leading_words = Vec::from_iter(words.skip_while(|&word| word == "call").take(3));
        match leading_words[..] {
            _ if text.trim_ascii().is_empty() => Self::Nothing,
            ["quit" | "exit", ..] => Self::Quit,
            ["select", number] => Self::Select(number.parse().ok().filter(|&db| db < DATABASES)),
            ["select", ..] => Self::Select(None),
            _ => input::parse(line).map_or_else(Self::Print, |line| Self::Run(Box::new(line))),
        }
    }

    /// Why a list can't go on if this fails. After a refused `MULTI`, its commands would run one by one.
    /// After a line that doesn't parse, the next ones may be data.
    fn why_list_ends(&self) -> Option<&'static str> {
        let changes_connection = |line: &Line| match &line.command {
            Command::Call { words, .. } => declaration_of(words).is_some_and(needs_resp),
            _ => false,
        };
        match self {
            Self::Print(_) => Some("that line is no command"),
            Self::Run(line) if !changes_connection(line) => None,
            _ => Some("the next lines depend on that one"),
        }
    }
}

/// Executes lines until `quit` or the end of the input, and returns the exit code.
pub fn run(runtime: &Runtime, session: &mut Session) -> u8 {
    session.is_prompt = true;
    if std::io::stdin().is_terminal() {
        converse(runtime, session)
    } else {
        run_list(runtime, session)
    }
}

/// Executes the lines of a file or a pipe, and returns the highest exit code. With that of the last
/// line, a script would miss every earlier failure.
fn run_list(runtime: &Runtime, session: &mut Session) -> u8 {
    let limit = Limits::default().request_bytes;
    // Editors on Windows begin a file with a byte order mark, and PowerShell saves it as UTF-16.
    let decoder =
        DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(std::io::stdin());
    let mut list = BufReader::new(decoder);

    let mut worst = 0;
    for number in 1.. {
        let mut line = Vec::new();
        let read = list.by_ref().take(limit as u64 + 1).read_until(b'\n', &mut line);
        if let Err(error) = read {
            eprintln!("cachecli: cannot read line {number}: {error}");
            return worst.max(WRONG_USAGE);
        }
        if line.len() > limit {
            eprintln!(
                "cachecli: line {number} is over the limit of {limit} bytes; the list ends here"
            );
            return worst.max(WRONG_USAGE);
        }

        let action = Action::of(&line);
        // A blank line still has its newline.
        let is_end_of_input = line.is_empty();
        if is_end_of_input || matches!(action, Action::Quit) {
            break;
        }
        if matches!(line[..], [b'*', b'0'..=b'9', ..]) {
            eprintln!(
                "cachecli: line {number} is in Redis' protocol, so the list ends here: send such a \
                 file with `redis-cli --pipe`"
            );
            return worst.max(WRONG_USAGE);
        }

        let why_list_ends = action.why_list_ends();
        let exit = execute(runtime, session, action);
        worst = worst.max(exit);
        if exit == 0 {
            continue;
        }
        eprintln!("cachecli: line {number} has failed with exit code {exit}");
        if let Some(reason) = why_list_ends {
            eprintln!("cachecli: the list ends here, because {reason}");
            break;
        }
    }
    worst
}

/// Executes the lines that a person types. Returns the exit code of the last one, as a shell does.
fn converse(runtime: &Runtime, session: &mut Session) -> u8 {
    let mut editor = match DefaultEditor::new() {
        Ok(editor) => editor,
        Err(error) => {
            eprintln!("cachecli: cannot open a prompt: {error}");
            return WRONG_USAGE;
        }
    };
    let history = history_file();
    if let Some(file) = &history {
        // The first start has no history file.
        let _ = editor.load_history(file);
    }

    let mut exit = 0;
    println!("Type help for the commands, exit to leave.");
    loop {
        let prompt = match session.options.db {
            0 => "cache> ".to_owned(),
            db => format!("cache[{db}]> "),
        };
        match editor.readline(&prompt) {
            Ok(line) if line.trim().is_empty() => {}
            Ok(line) => {
                let action = Action::of(line.as_bytes());
                if matches!(action, Action::Quit) {
                    break;
                }
                if !may_hold_password(&action, &line) {
                    let _ = editor.add_history_entry(&line);
                }
                exit = execute(runtime, session, action);
            }
            // Ctrl-C discards the line, but stays in the prompt.
            Err(ReadlineError::Interrupted) => {}
            Err(_) => break,
        }
    }

    if let Some(file) = &history {
        // The editor gives the file the mode 0600.
        let _ = editor.save_history(file);
    }
    exit
}

/// Commands for administrators, such as ACL SETUSER, take passwords. People also type AUTH, paste a
/// password by accident, or try `passwd secret` and `status -a secret`.
fn may_hold_password(action: &Action, text: &str) -> bool {
    let command = match action {
        Action::Select(Some(_)) => return false,
        Action::Run(line) if !line.may_have_password => &line.command,
        _ => return true,
    };
    match command {
        Command::Call { words, .. } => declaration_of(words).is_none_or(|command| {
            command.is_in(Category::Admin)
                || needs_resp(command)
                || matches!(command.name, "acl" | "config")
        }),
        Command::Import(_) => text.contains('@'),
        _ => false,
    }
}

fn history_file() -> Option<PathBuf> {
    let home = variable(raftcache::os::HOME_VARIABLE)?;
    Some(PathBuf::from(home).join(".cachecli_history"))
}

/// Executes `select`. Commands on all databases, such as `export`, are limited to one only if
/// `--db` has asked for that.
fn select(session: &mut Session, db: Option<u8>) -> u8 {
    let output = session.options.output;
    let Some(db) = db else {
        let reason = format!("select takes one database, from 0 to {}", DATABASES - 1);
        return Failure::Usage(reason).print(output);
    };

    session.options.db = db;
    if let Some(chosen) = &mut session.options.chosen_db {
        *chosen = db;
    }
    done("OK").print(output)
}

/// Executes one line, prints its result, and returns its exit code.
fn execute(runtime: &Runtime, session: &mut Session, action: Action) -> u8 {
    let output = session.options.output;
    let mut line = match action {
        Action::Nothing | Action::Quit => return 0,
        Action::Select(db) => return select(session, db),
        Action::Run(line) => *line,
        Action::Print(error) => {
            let _ = error.print();
            // clap also returns the help as an error, which goes to standard output.
            return if error.use_stderr() { WRONG_USAGE } else { 0 };
        }
    };

    // As a value, a `-` without quotes stands for standard input.
    if line.has_bare_dash {
        let stdin_holds_commands = !std::io::stdin().is_terminal();
        if let Err(failure) = input::read_value(&mut line.command, stdin_holds_commands) {
            return failure.print(output);
        }
    }
    if line.may_have_password {
        eprintln!("{}", data_words::PASSWORD_WARNING);
    }

    // A `--key-hex` in the line applies only to that line.
    let always_hex = session.options.key_hex;
    session.options.key_hex |= line.key_hex;
    let outcome = runtime.block_on(session.run(line.command));
    session.options.key_hex = always_hex;

    match outcome {
        Ok(shown) => shown.print(output),
        Err(failure) => failure.print(output),
    }
}
