//! Finds the user and the password in flags, variables and files, or asks for them.
//!
//! No flag takes the password itself, because any user can see the arguments of a process.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use raftcache::request::security::{DEFAULT_USER, MAX_PASSWORD_BYTES, Password};
use raftcache::util::command_line::variable;

use crate::commands::Failure;

/// The variable with the password.
pub const PASSWORD: &str = "CACHECLI_PASSWORD";

// These variables of a node count if those of `cachecli` give no password.
pub const NODE_PASSWORD: &str = "CACHED_PASSWORD";
pub const NODE_PASSWORD_FILE: &str = "CACHED_PASSWORD_FILE";
pub const NODE_USER: &str = "CACHED_USER";

#[derive(Debug, Clone, clap::Args)]
pub struct LoginFlags {
    /// The user to log in as, instead of `default`
    #[arg(long, global = true, env = "CACHECLI_USER", value_name = "NAME")]
    user: Option<String>,
    /// A file with the password; or set CACHECLI_PASSWORD
    ///
    /// Without either, the password comes from the variables of a node: CACHED_PASSWORD_FILE or
    /// CACHED_PASSWORD, with CACHED_USER.
    #[arg(long, global = true, env = "CACHECLI_PASSWORD_FILE", value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Ask for the password on the terminal
    #[arg(long, global = true)]
    ask_password: bool,
}

/// A user and its password.
#[derive(Debug, Clone)]
pub struct Login {
    pub user: String,
    /// Empty if only a user was named, which suits a user with `nopass`.
    pub password: Password,
    /// The place that the password came from.
    pub source: String,
}

impl LoginFlags {
    /// Returns `None` if neither a user nor a password is given.
    pub fn load(&self) -> Result<Option<Login>, Failure> {
        let mut user = self.user.clone();
        let mut found = match self.ask_password {
            true => Some((ask("Password: ")?, "the terminal".to_owned())),
            false => find(self.password_file.clone(), PASSWORD)?,
        };

        if found.is_none() {
            found = find(variable(NODE_PASSWORD_FILE).map(PathBuf::from), NODE_PASSWORD)?;
            if found.is_some() && user.is_none() {
                user = variable(NODE_USER).map(|name| name.to_string_lossy().into_owned());
            }
        }

        let (password, source) = match found {
            Some(found) => found,
            // A user with `nopass` needs only its name.
            None if user.is_some() => (Password::of_file(b""), String::new()),
            None => return Ok(None),
        };
        let user = user.unwrap_or_else(|| DEFAULT_USER.to_owned());
        Ok(Some(Login { user, password, source }))
    }
}

/// Returns the password in a file, or else in the variable of this name, and its source.
fn find(file: Option<PathBuf>, name: &str) -> Result<Option<(Password, String)>, Failure> {
    Ok(match (file, variable(name)) {
        (Some(path), _) => Some((read_file(&path)?, path.display().to_string())),
        (_, Some(value)) => Some((read(Ok(value.as_encoded_bytes()), name)?, name.to_owned())),
        (None, None) => None,
    })
}

/// Reads the password in a file.
pub fn read_file(path: &Path) -> Result<Password, Failure> {
    read(File::open(path), &path.display().to_string())
}

/// Asks for a password on the terminal, which doesn't show it.
pub fn ask(question: &str) -> Result<Password, Failure> {
    read(rpassword::prompt_password(question).map(io::Cursor::new), "the terminal")
}

/// Reads a password by the rules of `cached`, so that a node can be started with it.
pub fn read(input: io::Result<impl Read>, source: &str) -> Result<Password, Failure> {
    let mut content = Vec::new();
    input
        .and_then(|input| input.take(2 * MAX_PASSWORD_BYTES as u64).read_to_end(&mut content))
        .map_err(|error| {
            Failure::Usage(format!("cannot read a password from {source}: {error}"))
        })?;

    let password = Password::of_file(&content);
    if !password.is_valid() {
        return Err(Failure::Usage(format!(
            "the password from {source} has to be one line of 1 to {MAX_PASSWORD_BYTES} bytes, and \
             not in UTF-16"
        )));
    }
    Ok(password)
}

/// Says what to do after the failure with this name, if it is about the login.
pub fn tip(login: Option<&Login>, failure: &str) -> Option<String> {
    match (failure, login.filter(|login| !login.password.0.is_empty())) {
        ("no_auth" | "NOAUTH" | "wrong_password", None) => Some(
            "to log in, set CACHECLI_PASSWORD, or use --password-file or --ask-password".into(),
        ),
        ("no_auth" | "NOAUTH" | "wrong_password", Some(Login { user, source, .. })) => {
            Some(format!("check the user {user:?}, and the password from {source}"))
        }
        _ => None,
    }
}
