//! Finds settings that are valid, but probably not what the operator has meant.
//!
//! A shell removes quotes and comments, and expands variables and `~`. An env file of Docker, a unit
//! of systemd or a manifest of Kubernetes may pass them on as they are. A node still starts with such
//! a value, because it may have been running with it, and its data may be in that directory.

use std::path::Path;

use super::Flags;
use crate::request::warnings::{self, Warning};

/// The beginnings of absolute paths at which secrets are usually mounted.
const SECRET_FOLDERS: [&str; 6] = ["/run/", "/var/", "/etc/", "/mnt/", "/secret", "/vault/"];

const QUOTES: &str = "is in quotes, which count as a part of it: remove them";
const VARIABLE: &str = "has a variable that wasn't expanded: write its value instead";
const COMMENT: &str = "ends in a comment, which counts as a part of it: move that to its own line";
const BLANK: &str = "begins or ends with a space or a line end, which counts as a part of it";

/// Returns a warning for each suspicious flag. None of them is about the user or the password.
pub fn of_flags(flags: &Flags) -> Vec<Warning> {
    let mut warnings = flags.history.mistakes();

    // A wrong path of any other file stops the start.
    for (flag, path) in [("data-dir", Some(&flags.data_dir)), ("log-file", flags.log_file.as_ref())]
    {
        let Some(path) = path else { continue };
        if let Some(mistake) = in_path(&path.to_string_lossy()) {
            warnings.push(warnings::suspicious_flag(flag, format!("{path:?} {mistake}")));
        }
    }

    for (flag, text) in [
        ("id", flags.id.as_ref()),
        ("advertise", flags.advertise.as_ref()),
        ("peer-advertise", flags.peer_advertise.as_ref()),
        ("shard", flags.shard.as_ref()),
        ("sentinel-name", Some(&flags.clients.sentinel_name)),
    ] {
        // The parsers of these flags remove or refuse white space.
        if let Some(text) = text.map(|text| text.trim())
            && let Some(mistake) = in_text(text)
        {
            warnings.push(warnings::suspicious_flag(flag, format!("{text:?} {mistake}")));
        }
    }
    warnings
}

/// Returns the likely mistake in a name or an address, as the rest of a sentence about it.
pub fn in_text(text: &str) -> Option<&'static str> {
    if text.trim() != text {
        return Some(BLANK);
    }
    if is_quoted(text) {
        return Some(QUOTES);
    }
    if text.contains(" #") {
        return Some(COMMENT);
    }
    let has_variable = text.split('$').skip(1).any(|rest| rest.starts_with(begins_variable));
    (has_variable || text.contains("{{")).then_some(VARIABLE)
}

fn in_path(path: &str) -> Option<&'static str> {
    if path.starts_with('~') {
        return Some("begins with ~, which only a shell expands: write the absolute path");
    }
    in_text(path)
}

/// Returns the likely mistake in a password. A random one may contain any character, so a variable
/// counts only if it is the whole password.
pub fn in_password(password: &str) -> Option<&'static str> {
    if is_variable(password) {
        return Some(VARIABLE);
    }
    let is_in_secret_folder = SECRET_FOLDERS.iter().any(|folder| password.starts_with(folder));
    if is_in_secret_folder || (password.contains('/') && Path::new(password).is_file()) {
        return Some("looks like a path: name a file with --password-file or CACHED_PASSWORD_FILE");
    }
    in_text(password).filter(|&mistake| mistake != VARIABLE)
}

fn is_quoted(text: &str) -> bool {
    ['"', '\'']
        .into_iter()
        .any(|quote| text.strip_prefix(quote).is_some_and(|rest| rest.ends_with(quote)))
}

/// Whether this character makes a variable of the `$` before it.
fn begins_variable(next: char) -> bool {
    matches!(next, '{' | '(' | '_') || next.is_ascii_alphabetic()
}

/// Whether a whole text is `$NAME`, `${…}`, `$(…)` or `{{…}}`.
fn is_variable(text: &str) -> bool {
    let is_in_name = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    let is_name = |name: &str| name.starts_with(begins_variable) && name.chars().all(is_in_name);
    let is_enclosed = |(open, close)| text.starts_with(open) && text.ends_with(close);
    text.strip_prefix('$').is_some_and(is_name)
        || [("${", "}"), ("$(", ")"), ("{{", "}}")].into_iter().any(is_enclosed)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn warnings(args: &[&str]) -> Vec<String> {
        let flags = Flags::try_parse_from([&["cached"], args].concat()).unwrap();
        of_flags(&flags).into_iter().map(String::from).collect()
    }

    #[test]
    fn a_warning_names_the_flag_and_the_likely_mistake() {
        let table: &[(&[&str], &str)] = &[
            (&["--data-dir", "\"/data\""], "quotes"),
            (&["--data-dir", "'/my data'"], "quotes"),
            (&["--data-dir", "~/data"], "only a shell"),
            (&["--data-dir", "${STATE_DIRECTORY}"], "variable"),
            (&["--data-dir", "/mnt/$volume/data"], "variable"),
            (&["--data-dir", "data\r"], "line end"),
            (&["--data-dir", "data # the SSD"], "comment"),
            (&["--log-file", "{{ logs }}/cached.log"], "variable"),
            (&["--id", "$(POD_NAME)"], "variable"),
            (&["--advertise", "${HOST}:3001"], "variable"),
            (&["--shard", "\"b\""], "quotes"),
            (&["--history", "24"], "24h"),
            (&["--history-bytes", "20", "--history", "24h"], "20gb"),
            (&["--history-bytes", "20gb"], "without --history"),
        ];
        for (args, mistake) in table {
            let found = warnings(args);
            let is_named = |text: &str| text.starts_with(args[0]) && text.contains(mistake);
            assert!(matches!(&found[..], [one] if is_named(one)), "{args:?}: {found:?}");
            assert!(!found[0].contains(char::is_control), "{found:?}");
        }
    }

    #[test]
    fn ordinary_settings_get_no_warning() {
        let table: &[&[&str]] = &[
            &[],
            &["--data-dir", "/srv/Bob's data/#1/a~b/5$"],
            &["--history", "24s", "--history-bytes", "20kb"],
            &["--history", "86400", "--history-bytes", "20000000"],
            &["--history", "0"],
            &["--history", "off", "--history-bytes", "20gb"],
            &["--advertise", "", "--id", "10.0.0.1:3001"],
        ];
        for args in table {
            assert_eq!(warnings(args), [""; 0], "{args:?}");
        }
    }

    #[test]
    fn a_password_is_suspicious_only_as_a_whole() {
        for (password, mistake) in [
            ("${REDIS_PASSWORD}", "variable"),
            ("$(REDIS_PASSWORD)", "variable"),
            ("$REDIS_PASSWORD", "variable"),
            ("{{ .Values.password }}", "variable"),
            ("\"sesame\"", "quotes"),
            ("sesame ", "a space"),
            ("sesame\u{a0}", "a space"),
            ("sesame # of Redis", "comment"),
            ("/run/secrets/redis_password", "--password-file"),
        ] {
            assert!(
                in_password(password).is_some_and(|found| found.contains(mistake)),
                "{password}"
            );
        }
        for password in ["$ecret", "a${b}c", "/9j/4AAQ+kZJ", "\"", "open sesame", "~x#y", "$"] {
            assert_eq!(in_password(password), None, "{password}");
        }
    }
}
