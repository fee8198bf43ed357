//! The interactive prompt. It takes the commands of the command line, one per line, and also
//! reads them from a file or a pipe.

mod state_lines;

use std::io::{BufRead, IsTerminal, Read};
use std::path::PathBuf;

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
use state_lines::{LaterLines, effect_of};

/// The exit code for a line that is no valid command.
const WRONG_USAGE: u8 = 2;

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
/// line, a script would miss every earlier failure. A failed line ends the list only if later lines
/// depend on it, as they do on SELECT or MULTI.
fn run_list(runtime: &Runtime, session: &mut Session) -> u8 {
    let limit = Limits::default().request_bytes;
    let mut worst = 0;
    for number in 1.. {
        let mut line = Vec::new();
        let read = std::io::stdin().lock().take(limit as u64 + 1).read_until(b'\n', &mut line);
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

        // Editors on Windows begin a file with an invisible byte order mark.
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
        let later_lines = effect_of(line);
        // A blank line still has its newline.
        let is_end_of_input = line.is_empty();
        if is_end_of_input || later_lines == LaterLines::Skipped {
            break;
        }

        let exit = execute(runtime, session, line, later_lines);
        if exit != 0 {
            eprintln!("cachecli: line {number} has failed with exit code {exit}");
        }
        worst = worst.max(exit);
        if exit != 0 && later_lines != LaterLines::Independent {
            eprintln!("cachecli: the list ends here, because the next lines depend on that one");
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
                let later_lines = effect_of(line.as_bytes());
                if later_lines == LaterLines::Skipped {
                    break;
                }

                // A valid SELECT is safe to keep, although `may_hold_password` doesn't recognise it.
                if matches!(later_lines, LaterLines::InDatabase(Some(_)))
                    || !may_hold_password(&line)
                {
                    let _ = editor.add_history_entry(&line);
                }
                exit = execute(runtime, session, line.as_bytes(), later_lines);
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
fn may_hold_password(line: &str) -> bool {
    let Ok(Line { command, may_have_password: false, .. }) = input::parse(line.as_bytes()) else {
        return true;
    };
    match command {
        Command::Call { words, .. } => declaration_of(&words).is_none_or(|command| {
            command.is_in(Category::Admin)
                || needs_resp(command)
                || matches!(command.name, "acl" | "config")
        }),
        Command::Import(_) => line.contains('@'),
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
fn execute(runtime: &Runtime, session: &mut Session, line: &[u8], later_lines: LaterLines) -> u8 {
    if let LaterLines::InDatabase(db) = later_lines {
        return select(session, db);
    }

    let output = session.options.output;
    if line.trim_ascii().is_empty() {
        return 0;
    }
    let mut line = match input::parse(line) {
        Ok(line) => line,
        Err(error) => {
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
