//! The interactive prompt. It takes the commands of the command line, one per line, and also
//! reads them from a file or a pipe.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;
use tokio::runtime::Runtime;

use crate::args::{Line, with_tip};
use crate::commands::Session;

/// Executes lines until `quit` or the end of the input. Returns the exit code of the last
/// command, as a shell script does.
pub fn run(runtime: &Runtime, session: &mut Session) -> ExitCode {
    let mut editor = match DefaultEditor::new() {
        Ok(editor) => editor,
        Err(error) => {
            eprintln!("cachecli: cannot open a prompt: {error}");
            return 2.into();
        }
    };
    session.is_prompt = true;
    let history = history_file();
    // The first start has no history file.
    let _ = history.as_ref().map(|file| editor.load_history(file));
    let mut exit = ExitCode::SUCCESS;
    if std::io::stdin().is_terminal() {
        println!("Type help for the commands, exit to leave.");
    }
    loop {
        match editor.readline("cache> ") {
            Ok(line) if matches!(line.trim(), "quit" | "exit") => break,
            Ok(line) if line.trim().is_empty() => {}
            Ok(line) => {
                if !may_hold_password(&line) {
                    let _ = editor.add_history_entry(&line);
                }
                exit = execute(runtime, session, &line);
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

/// No valid command takes a password. But people type Redis' commands such as AUTH, paste a
/// password by accident, or try `passwd secret` and `status -a secret`.
fn may_hold_password(line: &str) -> bool {
    words(line).is_none_or(|words| Line::try_parse_from(words).is_err())
}

fn history_file() -> Option<PathBuf> {
    let home = std::env::var_os("HOME")?;
    Some(PathBuf::from(home).join(".cachecli_history"))
}

fn execute(runtime: &Runtime, session: &mut Session, line: &str) -> ExitCode {
    let output = session.options.output;
    // Editors on Windows begin a file with an invisible byte order mark.
    let Some(words) = words(line.trim_start_matches('\u{feff}')) else {
        eprintln!("cachecli: a quote is not closed in: {line}");
        return 2.into();
    };
    match Line::try_parse_from(words) {
        Ok(line) => match runtime.block_on(session.run(line.command)) {
            Ok(shown) => shown.print(output),
            Err(failure) => failure.print(output),
        },
        Err(error) => {
            let is_wrong = error.use_stderr();
            let _ = with_tip(error).print();
            if is_wrong { 2.into() } else { ExitCode::SUCCESS }
        }
    }
}

/// Splits a line into words at white space, except inside quotes. Returns `None` if a quote is
/// not closed.
fn words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    for c in line.chars() {
        match quote {
            Some(open) if c == open => quote = None,
            Some(_) => word.get_or_insert_default().push(c),
            None if c == '"' || c == '\'' => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            None if c.is_whitespace() => words.extend(word.take()),
            None => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_protect_white_space() {
        let split = |line| words(line).map(|words| words.join("|"));
        assert_eq!(split("set k  v "), Some("set|k|v".to_owned()));
        assert_eq!(split("set k 'a \"b' \"\""), Some("set|k|a \"b|".to_owned()));
        assert_eq!(split("set k 'a"), None);
    }
}
