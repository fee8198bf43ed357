//! Starts a node with the command line and the `redis.conf` of a Redis.
//!
//! This is a thin layer in front of [`Flags`]. It takes part only if the arguments have a file or a
//! flag that only Redis has, or if the program is called `redis-server` or `valkey-server`.
//!
//! | file | what it does |
//! |---|---|
//! | `directive` | holds one setting, and reads its values |
//! | `table` | says for each setting whether it is translated, needless or refused |
//! | `shapes` | checks that no setting has swallowed another |
//! | `arguments` | sorts the arguments into files, the flags of Redis, and our own |
//! | `files`, `wildcards` | read the files, and find those that `include` names |
//! | `own_flags` | turns settings into our flags, and decides which source prevails |
//! | `password` | decides which source gives the password, and finds one that contradicts the file |
//! | `ports` | finds the addresses to listen on |
//! | `tunables` | reads the settings that CONFIG SET changes |
//! | `access` | reads the disabled commands, and refuses users |
//! | `data` | refuses to hide the data of a Redis or of a node |
//! | `image` | serves the scripts of the image that starts like Redis |
//! | `extra_flags` | appends the flags in `VALKEY_EXTRA_FLAGS` in that image |
//! | `isolated` | checks a text without files or sockets, for the fuzzer |
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../../../docs/use/redis-conf.md"))]

mod access;
mod arguments;
pub(in crate::server) mod data;
mod directive;
mod extra_flags;
mod files;
mod image;
mod isolated;
mod own_flags;
mod password;
mod ports;
mod shapes;
mod table;
#[cfg(test)]
mod tests;
mod tunables;
mod wildcards;

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::LazyLock;

use clap::Command;
use clap::error::ErrorKind;

use super::Flags;
use super::credentials::PASSWORD_VARIABLE;
use super::flags::PROTECTED_MODE;
use crate::acl::DisabledCommands;
use crate::commands::Changeable;
use crate::commands::state::REDIS_VERSION;
use crate::os;
use crate::request::security::Password;
use crate::util::command_line;
use crate::util::format::LONG_VERSION;
use arguments::Arguments;
use data::HasBeenUsed;
use directive::{Directive, Directives};
use extra_flags::EXTRA_FLAGS;
use files::DirectiveReader;
#[doc(hidden)]
pub use isolated::check_isolated;
use own_flags::Translation;
use password::{Requirepass, password_in};
pub(crate) use ports::Binding;
pub use table::rows_for_manual;

/// The version under the name of Redis. Launchers read the number behind `v=`, or the first one.
static VERSION_LIKE_REDIS: LazyLock<String> =
    LazyLock::new(|| format!("v={REDIS_VERSION} raftcache {LONG_VERSION}"));

/// What a start like Redis' adds to the flags.
#[derive(Debug, Clone, Default)]
pub(crate) struct LikeRedis {
    pub requirepass: Requirepass,
    /// The settings that CONFIG SET could change later.
    pub tunables: Changeable,
    pub data: data::Places,
    pub binding: Binding,
    pub disabled: DisabledCommands,
    /// The value of `tls-ca-cert-file`, if there is a `tls-port`.
    pub ca_file: Option<PathBuf>,
    /// Whether the operator has given these two, even if only their defaults.
    pub has_memory_limit: bool,
    pub has_eviction_policy: bool,
    /// The value of `protected-mode`, unless that is missing or yields to our variable.
    pub protected_mode: Option<bool>,
    /// Whether the node has to tell systemd when it listens.
    pub is_supervised: bool,
    /// The error, if this is a first start and a variable of another image demands a login.
    pub unused_password: Option<String>,
    /// What the operator has to know about settings that have no effect, or another one.
    warnings: Vec<String>,
    /// The arguments without their passwords, if they have any.
    args_without_secrets: Option<Vec<OsString>>,
}

/// Reads the arguments of a node that is started like Redis. Returns `None` for any other start.
pub(in crate::server) fn parse(
    command: &Command,
    args: &[OsString],
    has_been_used: HasBeenUsed,
) -> Result<Option<Flags>, clap::Error> {
    let Some(arguments) = Arguments::sort(command, args).map_err(invalid)? else { return Ok(None) };
    let mut command = command.clone();
    if arguments::is_name_of_redis(&args[0]) {
        command = command.display_name("Redis server").version(VERSION_LIKE_REDIS.as_str());
    }

    let command = &command;
    let mut flags = match image::variable_in_image(EXTRA_FLAGS) {
        Some(text) => extra_flags::append(command, &arguments, &text, has_been_used)?,
        None => translate(command, &arguments)?,
    };

    // An upgrade must not stop a node that has been running without the password of another image.
    if let Some(like_redis) = &mut flags.like_redis
        && like_redis.unused_password.is_some()
        && has_been_used(&flags.data_dir)
    {
        like_redis.warnings.extend(like_redis.unused_password.take());
    }
    Ok(Some(flags))
}

fn invalid(reason: String) -> clap::Error {
    clap::Error::raw(ErrorKind::InvalidValue, reason + "\n")
}

/// Reads the files, and turns all settings into the flags of a node.
fn translate(command: &Command, arguments: &Arguments) -> Result<Flags, clap::Error> {
    let directives = read_directives(arguments).map_err(invalid)?;
    let warnings = check_all(&directives).map_err(invalid)?;

    let mut translation = Translation::new(command.clone(), arguments);
    translation.add_all(&directives).map_err(invalid)?;
    let mut flags = command_line::parse(translation.command.clone(), &translation.args)?;

    let mut like_redis = LikeRedis { warnings, ..LikeRedis::default() };
    like_redis.complete(&mut flags, &directives, &translation).map_err(invalid)?;
    if arguments.has_secrets {
        like_redis.args_without_secrets = Some(arguments.without_secrets.clone());
    }
    flags.like_redis = Some(Box::new(like_redis));
    Ok(flags)
}

fn read_directives(arguments: &Arguments) -> Result<Directives, String> {
    let mut reader = DirectiveReader::default();
    for file in &arguments.files {
        reader.read(file)?;
    }
    for directive in &arguments.directives {
        reader.add(directive.clone())?;
    }

    let first_appended = reader.directives.all.len();
    for directive in &arguments.appended {
        reader.add(directive.clone())?;
    }

    // An appended password doesn't win by coming last, because it counts as a variable. An empty one
    // counts as not set.
    let mut directives = reader.directives;
    let is_password = |directive: &mut Directive| directive.setting == "requirepass";
    for directive in directives.all.extract_if(first_appended.., is_password) {
        let has_password = password_in(&directive)?.is_some();
        directives.appended_requirepass = has_password.then_some(directive);
    }
    Ok(directives)
}

/// The warning for an operator who has turned the snapshots of Redis off.
const NEEDS_DISK: &str = "save \"\" has no effect: this node stores every write, so it still needs a \
                          disk with room for three times its data";

/// Checks the directives against the table, and returns its warnings. An error names all refused
/// settings, so that the operator needn't find them one by one.
fn check_all(directives: &Directives) -> Result<Vec<String>, String> {
    const MAX_ERRORS: usize = 10;
    let mut warnings = Vec::new();
    let mut errors = Vec::new();
    for directive in directives.in_force() {
        match table::check(directive) {
            Ok(warning) => warnings.extend(warning),
            Err(error) => errors.push(error),
        }
        if errors.len() == MAX_ERRORS {
            break;
        }
    }
    if !errors.is_empty() {
        return Err(errors.join("\nerror: "));
    }

    directives.all.iter().try_for_each(shapes::check)?;
    Ok(warnings)
}

impl LikeRedis {
    /// Applies the settings that depend on several flags, or that have none.
    fn complete(
        &mut self,
        flags: &mut Flags,
        directives: &Directives,
        translation: &Translation,
    ) -> Result<(), String> {
        self.tunables = tunables::read(directives)?;
        let has_dir_flag = directives.get("dir").is_some_and(|dir| dir.is_flag());
        let has_named_data_dir = translation.is_given("data-dir") && !has_dir_flag;
        self.data = data::Places::of(directives, has_named_data_dir)?;
        self.binding = ports::set_addresses(flags, directives, translation)?;
        self.disabled = access::disabled_commands(directives)?;
        if ports::tls_port(directives)?.is_some() {
            self.ca_file = directives.file("tls-ca-cert-file")?;
        }
        self.read_supervisor(directives)?;
        self.warn_of_unkept_promises(flags, directives);
        self.warnings.extend(image::unused_flags());

        let is_given = |name, flag| directives.get(name).is_some() || translation.is_given(flag);
        self.has_memory_limit = is_given("maxmemory", "max-memory-bytes");
        self.has_eviction_policy = is_given("maxmemory-policy", "max-memory-policy");

        if let Some(directive) = directives.get("protected-mode") {
            let prevails = directive.is_flag() || command_line::variable(PROTECTED_MODE).is_none();
            self.protected_mode = prevails.then_some(directive.is_yes()?);
        }
        self.read_password(flags, directives, translation)
    }

    fn read_supervisor(&mut self, directives: &Directives) -> Result<(), String> {
        let Some(directive) = directives.get("supervised") else { return Ok(()) };
        let choices = ["no", "auto", "systemd", "upstart"].map(|name| (name, name));
        let has_socket = command_line::variable("NOTIFY_SOCKET").is_some();

        match directive.choose(&choices)? {
            "auto" | "systemd" if has_socket => self.is_supervised = true,
            "no" | "auto" => {}
            _ => self.warnings.push(format!(
                "{directive} has no effect: the node notifies only systemd, in a unit with \
                 `Type=notify`"
            )),
        }
        Ok(())
    }

    /// Warns of the settings whose effect depends on their values, or on our own flags.
    fn warn_of_unkept_promises(&mut self, flags: &Flags, directives: &Directives) {
        if directives.get("save").is_some_and(|save| save.words().is_empty()) {
            self.warnings.push(NEEDS_DISK.to_owned());
        }

        let admits_any_client = flags.tls.tls_cert.is_some() && flags.tls_client_ca.is_none();
        if let Some(directive) = directives.get("tls-auth-clients")
            && directive.is_yes() == Ok(true)
            && admits_any_client
        {
            self.warnings.push(format!(
                "{directive} has no effect without a `tls-port`, so clients need no certificate: \
                 give --tls-client-ca"
            ));
        }
    }

    /// Finds the password.
    fn read_password(
        &mut self,
        flags: &Flags,
        directives: &Directives,
        translation: &Translation,
    ) -> Result<(), String> {
        let variable = std::env::var_os(PASSWORD_VARIABLE);
        self.requirepass = Requirepass::choose(directives, translation, variable.is_some())?;
        let of_variable = variable.map(|value| Password::of_file(value.as_encoded_bytes()));
        let known_password = self.requirepass.password.as_ref().or(of_variable.as_ref());
        access::check_users(directives, known_password)?;

        let has_password_file = flags.credentials.password_file.is_some();
        if let Some(appended) = &directives.appended_requirepass
            && (has_password_file || password_in(appended)?.as_ref() != known_password)
        {
            self.warnings.push(format!(
                "the requirepass from {EXTRA_FLAGS} has no effect, because it yields to \
                 --requirepass, --password-file and the variables of cached"
            ));
        }

        if known_password.is_none() && !has_password_file {
            self.unused_password = image::unused_password(directives);
        }
        Ok(())
    }
}

impl Flags {
    /// The warnings about settings of Redis that have no effect, or another one.
    pub fn warnings_about_redis(&self) -> &[String] {
        self.like_redis.as_ref().map_or(&[], |like_redis| &like_redis.warnings)
    }

    /// Replaces the process with one whose arguments have no password, and gives it the value of
    /// `--requirepass` in its environment. Otherwise every user of the machine could read them in the
    /// list of processes, where Redis hides them. This returns if there is nothing to hide, or if the
    /// system can't do it.
    pub fn hide_passwords(&self) {
        let Some(like_redis) = &self.like_redis else { return };
        let Some(args) = &like_redis.args_without_secrets else { return };

        // The new process reads any other password from its source, and so still knows that source.
        let requirepass = &like_redis.requirepass;
        let password = requirepass.password.as_ref().filter(|_| requirepass.is_argument);
        let password = password.and_then(|password| os::string_from_bytes(password.0.to_vec()));

        let error = os::replace_process(|command| {
            command.args(args);
            if let Some(password) = password {
                command.env(PASSWORD_VARIABLE, password).env_remove(password::FILE_VARIABLE);
            }
        });
        eprintln!("cached: warning: other users can see the passwords in the arguments: {error}");
    }
}
