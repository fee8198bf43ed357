//! The interactive prompt. It takes the commands of the command line, one per line, and also
//! reads them from a file or a pipe.

use std::ffi::OsString;
use std::io::{BufRead, IsTerminal};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use clap::Parser;
use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;
use tokio::runtime::Runtime;

use crate::args::{Line, with_tip};
use crate::commands::Session;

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
/// line, a script would miss every earlier failure.
fn run_list(runtime: &Runtime, session: &mut Session) -> u8 {
    let mut worst = 0;
    for number in 1.. {
        let mut line = Vec::new();
        // The lock isn't kept, because a command may read its value from standard input.
        if let Err(error) = std::io::stdin().lock().read_until(b'\n', &mut line) {
            eprintln!("cachecli: cannot read line {number}: {error}");
            return worst.max(WRONG_USAGE);
        }
        if line.is_empty() || is_quit(&line) {
            break;
        }
        let exit = execute(runtime, session, &line);
        if exit != 0 {
            eprintln!("cachecli: line {number} has ended with exit code {exit}");
        }
        worst = worst.max(exit);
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
    // The first start has no history file.
    let _ = history.as_ref().map(|file| editor.load_history(file));
    let mut exit = 0;
    println!("Type help for the commands, exit to leave.");
    loop {
        match editor.readline("cache> ") {
            Ok(line) if is_quit(line.as_bytes()) => break,
            Ok(line) if line.trim().is_empty() => {}
            Ok(line) => {
                if !may_hold_password(&line) {
                    let _ = editor.add_history_entry(&line);
                }
                exit = execute(runtime, session, line.as_bytes());
            }
            // Ctrl-C discards the line, but stays in the prompt.
            Err(ReadlineError::Interrupted) => {}
            Err(_) => break,
        }
    }
    // The editor gives the file the mode 0600.
    let _ = history.map(|file| editor.save_history(&file));
    exit
}

fn is_quit(line: &[u8]) -> bool {
    matches!(line.trim_ascii(), b"quit" | b"exit")
}

/// No valid command takes a password. But people type Redis' commands such as AUTH, paste a
/// password by accident, or try `passwd secret` and `status -a secret`.
fn may_hold_password(line: &str) -> bool {
    words(line.as_bytes()).is_none_or(|words| Line::try_parse_from(words).is_err())
}

fn history_file() -> Option<PathBuf> {
    let home = std::env::var_os("HOME")?;
    Some(PathBuf::from(home).join(".cachecli_history"))
}

fn execute(runtime: &Runtime, session: &mut Session, line: &[u8]) -> u8 {
    let output = session.options.output;
    // Editors on Windows begin a file with an invisible byte order mark.
    let Some(words) = words(line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line)) else {
        eprintln!(
            "cachecli: a quote is not closed in: {}",
            String::from_utf8_lossy(line).trim_end()
        );
        return WRONG_USAGE;
    };
    if words.is_empty() {
        return 0;
    }
    match Line::try_parse_from(words) {
        Ok(line) => {
            let always_hex = session.options.key_hex;
            session.options.key_hex |= line.key_hex;
            let outcome = runtime.block_on(session.run(line.command));
            session.options.key_hex = always_hex;
            outcome.map_or_else(|failure| failure.print(output), |shown| shown.print(output))
        }
        Err(error) => {
            let is_wrong = error.use_stderr();
            let _ = with_tip(error).print();
            if is_wrong { WRONG_USAGE } else { 0 }
        }
    }
}

/// Splits a line into words at white space, except inside quotes. Returns `None` if a quote is
/// not closed.
fn words(line: &[u8]) -> Option<Vec<OsString>> {
    let mut words = Vec::new();
    let mut word: Option<Vec<u8>> = None;
    let mut quote = None;
    for &byte in line {
        match quote {
            Some(open) if byte == open => quote = None,
            Some(_) => word.get_or_insert_default().push(byte),
            None if byte == b'"' || byte == b'\'' => {
                quote = Some(byte);
                word.get_or_insert_default();
            }
            None if byte.is_ascii_whitespace() => words.extend(word.take()),
            None => word.get_or_insert_default().push(byte),
        }
    }
    words.extend(word);
    quote.is_none().then(|| words.into_iter().map(OsString::from_vec).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_protect_white_space() {
        let split = |line: &str| words(line.as_bytes()).map(|words| words.join("|".as_ref()));
        assert_eq!(split("set k  v "), Some("set|k|v".into()));
        assert_eq!(split("set k 'a \"b' \"\""), Some("set|k|a \"b|".into()));
        assert_eq!(split("set k 'a"), None);
    }
}
