//! Translates the settings of Redis that mean the same as a flag of `cached`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, Command};

use super::arguments::{Arguments, own_flag};
use super::directive::{Directive, Directives, shown};
use super::{data, ports};
use crate::commands::LOG_LEVELS;
use crate::request::{DATABASES, EvictionPolicy, SMALLEST_MEMORY_BYTES};
use crate::util::command_line;
use crate::util::units;

/// Makes the value of a flag of a directive. `None` stands for the default of the flag.
type Convert = fn(&Directive) -> Result<Option<String>, String>;

/// The settings with one flag each: the name in Redis, the name here, and the conversion.
const SIMPLE: [(&str, &str, Convert); 7] = [
    ("maxmemory", "max-memory-bytes", memory_limit),
    ("maxmemory-policy", "max-memory-policy", eviction_policy),
    ("maxclients", "max-connections", |directive| number(directive, 1, u32::MAX)),
    ("timeout", "idle-timeout-s", |directive| number(directive, 0, u32::MAX)),
    ("tcp-keepalive", "tcp-keepalive-s", |directive| number(directive, 0, 32_767)),
    ("loglevel", "log-level", log_level),
    ("log-format", "log-format", log_format),
];

/// The command line of `cached`, to which the translated settings are added.
pub struct Translation<'a> {
    arguments: &'a Arguments,
    /// The flags. One that a flag of Redis has set has lost its variable.
    pub command: Command,
    /// The arguments for clap.
    pub args: Vec<OsString>,
}

impl<'a> Translation<'a> {
    pub fn new(command: Command, arguments: &'a Arguments) -> Self {
        Self { arguments, command, args: arguments.own.clone() }
    }

    /// Whether one of our flags is on the command line.
    pub fn has_flag(&self, flag: &str) -> bool {
        self.arguments.own_flags.contains(flag)
    }

    /// Whether one of our flags is on the command line, or its variable is set.
    pub fn is_given(&self, flag: &str) -> bool {
        let variable = own_flag(&self.command, flag).and_then(Arg::get_env);
        self.has_flag(flag) || variable.and_then(command_line::variable).is_some()
    }

    /// Decides whether a directive sets what one of our flags sets. Flags beat variables, and
    /// variables beat the file.
    pub fn prevails(&self, directive: &Directive, flag: &str) -> Result<bool, String> {
        if !directive.is_flag() {
            return Ok(!self.is_given(flag));
        }
        if self.has_flag(flag) {
            return Err(format!("{directive} and --{flag} set the same thing: give only one"));
        }
        Ok(true)
    }

    /// Adds the flags for all settings except the ports and the password.
    pub fn add_all(&mut self, directives: &Directives) -> Result<(), String> {
        for (name, flag, convert) in SIMPLE {
            if let Some(directive) = directives.get(name) {
                self.set(directive, flag, convert(directive)?)?;
            }
        }
        if let Some(databases) = directives.get("databases")
            && databases.number(1..=i32::MAX.into())? > i64::from(DATABASES)
        {
            let advice =
                "set it to that if no client uses a higher number, or use prefixes in keys";
            return Err(databases.explain(format!("there are {DATABASES}; {advice}")));
        }

        self.set_file(directives, "logfile", "log-file")?;
        self.set_data_dir(directives)?;
        self.set_tls(directives)?;
        self.set_default("plain-lines", "redis");
        Ok(())
    }

    fn set_data_dir(&mut self, directives: &Directives) -> Result<(), String> {
        let data_dir = directives.dir.join(data::FOLDER);
        let Some(dir) = directives.get("dir") else {
            self.set_default("data-dir", data_dir);
            return Ok(());
        };

        // A volume that isn't mounted must not make a new, empty node.
        if self.prevails(dir, "data-dir")? && !directives.dir.is_dir() {
            return Err(dir.explain(format!("{} is no directory", shown(directives.dir.display()))));
        }
        self.set(dir, "data-dir", Some(data_dir))
    }

    /// As in Redis, the files have no effect on clients without a `tls-port`.
    fn set_tls(&mut self, directives: &Directives) -> Result<(), String> {
        let Some(tls_port) = ports::tls_port(directives)? else { return Ok(()) };
        self.set(tls_port, "tls", Some("only"))?;

        let mut files = vec![("tls-cert-file", "tls-cert"), ("tls-key-file", "tls-key")];
        let demands_certificates = match directives.get("tls-auth-clients") {
            Some(choice) => choice.choose(&[("yes", true), ("no", false), ("optional", false)])?,
            None => true,
        };
        if demands_certificates {
            files.push(("tls-ca-cert-file", "tls-client-ca"));
        }

        for (name, flag) in files {
            if directives.file(name)?.is_none() && !self.is_given(flag) {
                let or = if flag == "tls-client-ca" { ", or `tls-auth-clients no`" } else { "" };
                return Err(tls_port.explain(format!("it also needs `{name}`{or}")));
            }
            self.set_file(directives, name, flag)?;
        }
        Ok(())
    }

    fn set_file(&mut self, directives: &Directives, name: &str, flag: &str) -> Result<(), String> {
        let Some(directive) = directives.get(name) else { return Ok(()) };
        let file: Option<PathBuf> = directives.file(name)?;
        self.set(directive, flag, file)
    }

    /// Gives a flag the value of a directive, if that prevails. `None` stands for its default.
    fn set(
        &mut self,
        directive: &Directive,
        flag: &str,
        value: Option<impl Into<OsString>>,
    ) -> Result<(), String> {
        if !self.prevails(directive, flag)? {
            return Ok(());
        }

        match value {
            Some(value) => self.push(flag, value),
            None => {
                let command = std::mem::take(&mut self.command);
                self.command = command.mut_arg(flag.replace('-', "_"), |flag| flag.env(None));
            }
        }
        Ok(())
    }

    fn set_default(&mut self, flag: &str, value: impl Into<OsString>) {
        if !self.is_given(flag) {
            self.push(flag, value);
        }
    }

    /// Uses one argument, so that clap accepts a value that begins with a dash.
    fn push(&mut self, flag: &str, value: impl Into<OsString>) {
        let mut arg = OsString::from(format!("--{flag}="));
        arg.push(value.into());
        self.args.insert(1, arg);
    }
}

fn number(directive: &Directive, least: u32, most: u32) -> Result<Option<String>, String> {
    Ok(Some(directive.number(least.into()..=most.into())?.to_string()))
}

fn memory_limit(directive: &Directive) -> Result<Option<String>, String> {
    let text = directive.text()?;
    if text.is_empty() {
        return Ok(None);
    }

    let invalid = |error| directive.explain(format!("{:?}: {error}", shown(text)));
    let bytes = units::bytes(text).map_err(invalid)?;
    match bytes {
        0 => Ok(None),
        1..SMALLEST_MEMORY_BYTES => Err(directive.explain("the minimum is 1mb")),
        _ => Ok(Some(bytes.to_string())),
    }
}

fn eviction_policy(directive: &Directive) -> Result<Option<String>, String> {
    if let Some(reason) = EvictionPolicy::explain_missing(directive.text()?) {
        return Err(directive.explain(reason));
    }

    let names = EvictionPolicy::ALL.map(|policy| (policy.name(), policy.name()));
    Ok(Some(directive.choose(&names)?.to_owned()))
}

fn log_level(directive: &Directive) -> Result<Option<String>, String> {
    Ok(Some(directive.choose(&LOG_LEVELS)?.to_string()))
}

fn log_format(directive: &Directive) -> Result<Option<String>, String> {
    let formats = [("json", "json"), ("text", "text"), ("legacy", "text"), ("logfmt", "text")];
    Ok(Some(directive.choose(&formats)?.to_owned()))
}
