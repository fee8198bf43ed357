//! The user and the password that a node is started with.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

use clap::Args;

use super::mistakes;
use crate::acl::Users;
use crate::request::security::{
    DEFAULT_USER, MAX_PASSWORD_BYTES, Password, PasswordHash, SecurityChange,
};

/// The variable with the password. Only Redis' `--requirepass` takes one on the command line, where
/// other users can see it.
pub const PASSWORD_VARIABLE: &str = "CACHED_PASSWORD";

/// The flags that name a user and a password.
#[derive(Debug, Clone, Args)]
pub struct CredentialFlags {
    /// A file with the password; or set CACHED_PASSWORD.
    ///
    /// A new cluster requires all clients to authenticate with it, and a new node joins with it.
    /// For `cached reset-password`, it is the new password.
    #[arg(long, env = "CACHED_PASSWORD_FILE", value_name = "FILE")]
    pub password_file: Option<PathBuf>,

    /// The user that the password belongs to.
    #[arg(long, env = "CACHED_USER", value_name = "NAME", default_value = DEFAULT_USER)]
    pub user: String,
}

impl CredentialFlags {
    /// If no password is given, returns the setting which shows that one was intended.
    pub(super) fn missing_password(&self) -> Option<&'static str> {
        let is_empty = |name| std::env::var_os(name).map(|value| value.is_empty());
        if self.password_file.is_some() || is_empty(PASSWORD_VARIABLE).is_some() {
            return None;
        }
        if is_empty("CACHED_PASSWORD_FILE") == Some(true) {
            return Some("CACHED_PASSWORD_FILE is empty");
        }

        let has_user = self.user != DEFAULT_USER || is_empty("CACHED_USER") == Some(false);
        has_user.then_some("--user or CACHED_USER is set alone")
    }
}

/// The name and the password of an administrator.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// The name.
    pub user: String,
    /// The password.
    pub password: Password,
}

impl Credentials {
    /// Reads the password from its file or its variable. Returns `None` if neither is given.
    pub fn load(flags: &CredentialFlags) -> Result<Option<Self>, String> {
        let password = match (&flags.password_file, std::env::var_os(PASSWORD_VARIABLE)) {
            (Some(path), _) => {
                let mut content = Vec::new();
                // The factor is only a margin, for line ends and so that a password that is too
                // long is refused instead of cut off.
                let limit = 2 * MAX_PASSWORD_BYTES as u64;
                let read =
                    File::open(path).and_then(|file| file.take(limit).read_to_end(&mut content));
                read.map_err(|error| format!("--password-file {}: {error}", path.display()))?;
                Password::of_file(&content)
            }
            (None, Some(value)) => {
                let password = Password::of_file(value.as_encoded_bytes());
                if password.0 != value.as_encoded_bytes() {
                    log::warn!(
                        "{PASSWORD_VARIABLE} has a line end or a byte order mark, which is not \
                         part of the password: clients have to log in without it"
                    );
                }
                password
            }
            (None, None) => return Ok(None),
        };

        // Only the log gets these warnings. In the status, they would help to guess the login.
        if let Some(mistake) = mistakes::in_password(&String::from_utf8_lossy(&password.0)) {
            log::warn!("the password {mistake}");
        }
        if let Some(mistake) = mistakes::in_text(&flags.user) {
            log::warn!("--user {:?} {mistake}", flags.user);
        }
        Self::new(flags.user.clone(), password).map(Some)
    }

    /// Checks a name and a password. An empty password is an error: if a script has failed to find
    /// its secret, the cluster must not run without authentication.
    pub fn new(user: String, password: Password) -> Result<Self, String> {
        if !password.is_valid() {
            return Err(format!(
                "the password has to be one line of 1 to {MAX_PASSWORD_BYTES} bytes, and not in \
                 UTF-16: correct {PASSWORD_VARIABLE} or --password-file, or set neither"
            ));
        }

        let credentials = Self { user, password };
        let checked = Users::default().changed(1, &credentials.to_change());
        checked.map(|_| credentials).map_err(|reason| format!("--user: {reason}"))
    }

    /// The change that gives this user all permissions and this password.
    pub fn to_change(&self) -> SecurityChange {
        SecurityChange::administrator(&self.user, PasswordHash::of(&self.password.0))
    }
}
