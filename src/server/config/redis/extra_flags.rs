//! Appends `VALKEY_EXTRA_FLAGS` to the arguments of a node in the image, as Valkey's entrypoint does.
//!
//! Each process reads the variable itself, and its flags never enter the real arguments. So they count
//! once, also after `hide_passwords`, after a node has started over, and in the entrypoint's run.
//!
//! Version 0.7 never applied the variable, so a node may have its data although these flags would refuse its
//! start, or lead it to an empty directory. Such a node skips these flags, and warns of each.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::path::Path;

use clap::Command;

use super::arguments::Arguments;
use super::data::{EarlierStart, FindEarlierStart};
use super::directive::{SECRETS, shown};
use super::{invalid, ports, translate};
use crate::os;
use crate::server::config::{Flags, Settings};

/// The variable.
pub const EXTRA_FLAGS: &str = "VALKEY_EXTRA_FLAGS";

/// The end of the warning about a skipped flag that may have been meant to demand a login.
const SKIPPED_LOGIN: &str = "So that flag keeps no client out: give the node its password with \
                             --requirepass in its command, where quotes work";

/// One flag of the variable with its values, or the words before its first flag.
struct Flag {
    words: Vec<OsString>,
}

impl Flag {
    /// The first word, without a value.
    fn name(&self) -> String {
        let first = self.words[0].to_string_lossy().to_ascii_lowercase();
        match first.split('=').next() {
            Some(name) if name.starts_with("--") => shown(name),
            _ => "the text before the first flag".to_owned(),
        }
    }

    /// Whether the next word is a password, which may begin with dashes.
    fn awaits_password(&self) -> bool {
        let [only] = &self.words[..] else { return false };
        SECRETS.iter().any(|secret| only.eq_ignore_ascii_case(format!("--{secret}")))
    }
}

/// Reads the arguments, followed by the flags in `text`.
pub fn append(
    command: &Command,
    arguments: &Arguments,
    text: &OsStr,
    find_earlier_start: FindEarlierStart,
) -> Result<Flags, clap::Error> {
    let extra = split(text);
    let plain = translate(command, arguments);
    if let Ok(plain) = &plain
        && let Some(earlier) = find_earlier_start(&plain.data_dir)
    {
        return Ok(UsedDirectory { command, arguments, plain, earlier }.append_harmless(&extra));
    }

    translate_with(command, arguments, &extra).map_err(|error| match plain {
        // The arguments themselves ask for the help or the version, or have this mistake.
        Err(own) if !own.use_stderr() || own.to_string() == error.to_string() => own,
        _ => invalid(format!("with the flags in {EXTRA_FLAGS}: {}", reason_of(&error))),
    })
}

/// Splits the variable as a shell splits one without quotes, so a quote in it is an ordinary character.
fn split(text: &OsStr) -> Vec<Flag> {
    let words = text.as_encoded_bytes().split(|byte| b" \t\n".contains(byte));
    let mut flags: Vec<Flag> = Vec::new();
    for bytes in words.filter(|bytes| !bytes.is_empty()) {
        let word = os::string_from_bytes(bytes.to_vec()).unwrap_or_default();
        match flags.last_mut() {
            Some(flag) if !bytes.starts_with(b"--") || flag.awaits_password() => {
                flag.words.push(word);
            }
            _ => flags.push(Flag { words: vec![word] }),
        }
    }
    flags
}

fn translate_with<'a>(
    command: &Command,
    arguments: &Arguments,
    extra: impl IntoIterator<Item = &'a Flag>,
) -> Result<Flags, clap::Error> {
    let words = extra.into_iter().flat_map(|flag| flag.words.clone());
    let arguments = arguments.with_appended(command, words).map_err(invalid)?;
    translate(command, &arguments)
}

/// Returns the message of an error in one line, without the usage that clap adds.
fn reason_of(error: &clap::Error) -> String {
    if !error.use_stderr() {
        return "a node starts with neither --help nor --version".to_owned();
    }

    let text = error.to_string();
    let message = text.split("\n\n").next().unwrap_or_default();
    let lines = message.lines().map(|line| line.trim().trim_start_matches("error: "));
    Vec::from_iter(lines).join("; ")
}

/// A start whose arguments alone lead to a directory that a node has used.
struct UsedDirectory<'a> {
    command: &'a Command,
    arguments: &'a Arguments,
    /// The result of the arguments alone.
    plain: &'a Flags,
    earlier: EarlierStart,
}

impl UsedDirectory<'_> {
    /// Appends all flags with which the node still starts in this directory.
    fn append_harmless(&self, extra: &[Flag]) -> Flags {
        let try_with = |indexes: &[usize]| {
            let mut indexes = indexes.to_vec();
            indexes.sort_unstable();
            self.check(indexes.iter().map(|&index| &extra[index]))
        };
        let is_port = |index: &usize| matches!(&*extra[*index].name(), "--port" | "--tls-port");

        // A flag may need a later one, so each success begins a new round. `--tls-port` and `--port 0`
        // need one another.
        let mut flags = self.plain.clone();
        let mut taken = Vec::new();
        let mut skipped = Vec::from_iter(0..extra.len());
        while !skipped.is_empty() {
            let ports = Vec::from_iter(skipped.iter().copied().filter(is_port));
            let mut steps = vec![skipped.clone(), ports];
            steps.extend(skipped.iter().map(|&index| vec![index]));
            steps.retain(|step| !step.is_empty());

            let success = steps.into_iter().find_map(|step| {
                let flags = try_with(&[&taken[..], &step].concat()).ok()?;
                Some((step, flags))
            });
            let Some((step, with_step)) = success else { break };
            skipped.retain(|index| !step.contains(index));
            taken.extend(step);
            flags = with_step;
        }

        for index in skipped {
            let Err(reason) = try_with(&[&taken[..], &[index]].concat()) else { continue };
            let name = extra[index].name();
            let mut warning = format!(
                "this node already has data, so it skips {name} in {EXTRA_FLAGS}: {reason}"
            );
            if matches!(&*name, "--requirepass" | "--user" | "--aclfile" | "--include") {
                warning += &format!(". {SKIPPED_LOGIN}");
            }
            flags.like_redis.get_or_insert_default().warnings.push(warning);
        }
        flags
    }

    /// Returns the flags of the node, or the reason why it wouldn't start in this directory.
    fn check<'b>(&self, extra: impl IntoIterator<Item = &'b Flag>) -> Result<Flags, String> {
        let flags = translate_with(self.command, self.arguments, extra);
        let flags = flags.map_err(|error| reason_of(&error))?;

        let data_dir = &self.plain.data_dir;
        if flags.data_dir.canonicalize().ok() != data_dir.canonicalize().ok() {
            return Err(format!("the node would leave its data in {}", data_dir.display()));
        }
        if let Some(recorded) = &self.earlier.instance_name
            && instance_name(&flags) != instance_name(self.plain)
            && instance_name(&flags).as_ref() != Some(recorded)
        {
            return Err(format!("the data belongs to the dbfilename {recorded:?}"));
        }

        if flags.listen != self.plain.listen {
            ports::check_available(&flags.listen)?;
        }
        if let Some(file) = &flags.log_file
            && flags.log_file != self.plain.log_file
        {
            let unwritable = |error| format!("cannot write to {}: {error}", shown(file.display()));
            check_writable(file).map_err(unwritable)?;
        }

        // This reads the files of TLS and of the password. A pipe can be read only once.
        let password_file = flags.credentials.password_file.as_ref();
        if !password_file.is_some_and(|file| is_special(file)) {
            Settings::try_from(flags.clone())?;
        }
        Ok(flags)
    }
}

fn instance_name(flags: &Flags) -> Option<String> {
    flags.like_redis.as_ref().map(|like_redis| like_redis.data.instance_name())
}

/// Whether a path names a pipe or a device.
fn is_special(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

/// Fails if a log can't be written. It leaves no new file, because the entrypoint's run is that of root.
fn check_writable(file: &Path) -> io::Result<()> {
    if is_special(file) {
        return Ok(());
    }

    match File::create_new(file) {
        Ok(_) => fs::remove_file(file),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            File::options().append(true).open(file).map(drop)
        }
        Err(error) => Err(error),
    }
}
