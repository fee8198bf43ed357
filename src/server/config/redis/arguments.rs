//! Sorts the arguments of `cached` into files, the flags of Redis, and its own.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use clap::{Arg, Command};

use super::directive::{Directive, DirectiveOrigin, SECRETS, shown};
use super::table;

/// The names under which the program starts like Redis.
const PROGRAMS: [&str; 2] = ["redis-server", "valkey-server"];

/// The arguments of a node that is started like Redis.
#[derive(Clone, Default)]
pub struct Arguments {
    pub files: Vec<PathBuf>,
    pub directives: Vec<Directive>,
    /// The directives that follow those, but aren't among the arguments of the process.
    pub appended: Vec<Directive>,
    /// The name of the program, and the arguments that clap reads.
    pub own: Vec<OsString>,
    /// The names of the flags among those, without dashes.
    pub own_flags: BTreeSet<String>,
    /// All arguments behind the name of the program, with an empty value for each password.
    pub without_secrets: Vec<OsString>,
    /// Whether that has removed one.
    pub has_secrets: bool,
}

impl Arguments {
    /// Returns `None` unless the arguments have a file or a flag that only Redis has, or the program
    /// is called `redis-server` or `valkey-server`.
    pub fn sort(command: &Command, args: &[OsString]) -> Result<Option<Self>, String> {
        let Some((program, mut rest)) = args.split_first() else { return Ok(None) };
        if rest.first().is_some_and(|first| command.find_subcommand(first).is_some()) {
            return Ok(None);
        }
        let has_name = is_name_of_redis(program);
        let mut sorted = Self { own: vec![program.clone()], ..Self::default() };

        while let Some(file) = rest.first().filter(|first| is_file(first, has_name)) {
            sorted.files.push(file.into());
            sorted.without_secrets.push(file.clone());
            rest = &rest[1..];
        }

        // The few names that both programs know don't make a start one like Redis'.
        let is_only_of_redis = |name: &str| own_flag(command, name).is_none();
        let mut is_like_redis = has_name || !sorted.files.is_empty();
        // The number of the first argument that is neither a known flag nor the value of one.
        let mut first_unknown = None;
        while !rest.is_empty() {
            // Both programs have `--io-threads`, but a number for Redis may not suit a node.
            let is_ours = |directive: &Directive| !has_name && directive.setting == "io-threads";
            let count = match redis_flag(rest)?.filter(|(directive, _)| !is_ours(directive)) {
                Some((directive, count)) => {
                    is_like_redis |= is_only_of_redis(&directive.setting);
                    sorted.add_directive(directive, &rest[..count]);
                    count
                }
                None => {
                    let flag = split_flag(&rest[0]).and_then(|(name, _)| own_flag(command, &name));
                    if flag.is_none() {
                        first_unknown.get_or_insert(args.len() - rest.len());
                    }
                    sorted.add_own(command, rest)
                }
            };
            rest = &rest[count..];
        }

        // The errors of clap would show these arguments, which may have a password.
        if let Some(joined) = sorted.own[1..].iter().find(|arg| has_password_behind_name(arg)) {
            return Err(format!(
                "{:?}: make each flag and each value an argument",
                shown(joined.display())
            ));
        }
        let is_no_flag = |number: &usize| !args[*number].as_encoded_bytes().starts_with(b"-");
        if is_like_redis && let Some(number) = first_unknown.filter(is_no_flag) {
            return Err(format!(
                "argument {number} belongs to no flag; a redis.conf has to be the first"
            ));
        }
        Ok(is_like_redis.then_some(sorted))
    }

    /// Returns these arguments, followed by further words. Those stay out of `without_secrets`.
    pub fn with_appended(
        &self,
        command: &Command,
        words: impl Iterator<Item = OsString>,
    ) -> Result<Self, String> {
        let args = Vec::from_iter([PROGRAMS[0].into()].into_iter().chain(words));
        let further = Self::sort(command, &args)?.ok_or("a subcommand is no flag")?;

        // Translating finds this conflict too, but no longer once the password is hidden.
        let has_requirepass = self.directives.iter().any(|flag| flag.setting == "requirepass");
        if has_requirepass && further.own_flags.contains("password-file") {
            return Err("--requirepass and --password-file set the same thing".to_owned());
        }

        let mut all = self.clone();
        for file in further.files {
            let values = vec![file.into_os_string().into_encoded_bytes()];
            all.appended.push(Directive {
                setting: "include".into(),
                values,
                origin: DirectiveOrigin::Flag,
            });
        }
        all.appended.extend(further.directives);
        all.own.extend_from_slice(&further.own[1..]);
        all.own_flags.extend(further.own_flags);
        Ok(all)
    }

    fn add_directive(&mut self, directive: Directive, args: &[OsString]) {
        if SECRETS.contains(&&*directive.setting) {
            self.has_secrets |= directive.values.iter().any(|value| !value.is_empty());
            self.without_secrets
                .extend([format!("--{}", directive.setting).into(), OsString::new()]);
        } else {
            self.without_secrets.extend_from_slice(args);
        }
        self.directives.push(directive);
    }

    /// Adds the first argument, and its value if it is a flag with one. Returns their number.
    fn add_own(&mut self, command: &Command, args: &[OsString]) -> usize {
        let mut count = 1;
        if let Some((name, rest)) = split_flag(&args[0])
            && let Some(flag) = own_flag(command, &name)
        {
            if rest.is_empty() && flag.get_action().takes_values() {
                count = args.len().min(2);
            }
            self.own_flags.insert(name);
        }

        if args[0] == "-v" {
            self.own.push("--version".into());
        } else {
            self.own.extend_from_slice(&args[..count]);
        }
        self.without_secrets.extend_from_slice(&args[..count]);
        count
    }
}

/// Whether the program was called `redis-server` or `valkey-server`.
pub fn is_name_of_redis(program: &OsStr) -> bool {
    Path::new(program).file_stem().is_some_and(|name| PROGRAMS.map(OsStr::new).contains(&name))
}

/// Whether an argument has the name of a secret setting, a space, and then presumably its value.
fn has_password_behind_name(arg: &OsStr) -> bool {
    let text = arg.to_string_lossy().to_ascii_lowercase();
    SECRETS.iter().any(|name| text.contains(&format!("{name} ")))
}

/// Whether a leading argument names a file. For `cached`, a plain word such as `start` is more likely
/// a wrong subcommand.
fn is_file(arg: &OsStr, has_name_of_redis: bool) -> bool {
    let text = arg.to_string_lossy();
    let looks_like_path = text.contains(['.', '/', '\\']) && !text.contains("://");
    !text.starts_with('-') && (has_name_of_redis || looks_like_path || Path::new(arg).is_file())
}

/// Reads the flag of Redis at the start of `args`, if there is one. Also returns the number of its
/// arguments.
fn redis_flag(args: &[OsString]) -> Result<Option<(Directive, usize)>, String> {
    let Some((name, rest)) = split_flag(&args[0]) else { return Ok(None) };
    let name = name.to_ascii_lowercase();
    if table::find(&name).is_none() {
        // The error of clap would show the password.
        if let Some(secret) = SECRETS.iter().find(|secret| name.starts_with(*secret)) {
            return Err(format!("--{secret}: put a space between the flag and its value"));
        }
        return Ok(None);
    }

    let mut directive =
        Directive { setting: name, values: Vec::new(), origin: DirectiveOrigin::Flag };
    if let Some(value) = rest.strip_prefix(b"=") {
        directive.values.push(value.to_vec());
    } else if !rest.is_empty() {
        // Compose files often have a name and its values in one argument.
        let without_dashes = &args[0].as_encoded_bytes()["--".len()..];
        let parsed = Directive::parse(without_dashes, DirectiveOrigin::Flag);
        directive = parsed.ok_or_else(|| directive.explain("the quotes are unbalanced"))?;
    }

    // As in Redis, all arguments up to the next flag are values.
    let mut count = 1;
    for arg in args[1..].iter().map(|arg| arg.as_encoded_bytes()) {
        // A password may begin with dashes.
        let is_password = SECRETS.contains(&&*directive.setting) && directive.values.is_empty();
        if (arg.starts_with(b"--") || arg == b"-h" || arg == b"-v") && !is_password {
            break;
        }
        directive.values.push(arg.to_vec());
        count += 1;
    }

    if count == args.len() && args[count - 1] == "-" {
        return Err("a node reads no settings from standard input: name a file first".to_owned());
    }

    // Both programs have `--user`. Redis' flag has ACL rules behind the name, so a name alone is
    // ours.
    if directive.setting == "user" && directive.words().len() <= 1 {
        return Ok(None);
    }
    Ok(Some((directive, count)))
}

/// Splits `--name=value` or `--name value` into the name and the rest.
fn split_flag(arg: &OsStr) -> Option<(String, &[u8])> {
    let text = arg.as_encoded_bytes().strip_prefix(b"--")?;
    let is_end = |byte: &u8| *byte == b'=' || byte.is_ascii_whitespace();
    let (name, rest) = text.split_at(text.iter().position(is_end).unwrap_or(text.len()));
    Some((String::from_utf8_lossy(name).into_owned(), rest))
}

/// Finds a flag of `cached` by its name without dashes.
pub fn own_flag<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|flag| flag.get_long() == Some(name))
}
