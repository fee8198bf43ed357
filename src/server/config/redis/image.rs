//! What a node does for the image that starts like Redis. Its scripts set the variables of this file.

use std::ffi::{OsStr, OsString};
use std::fmt::Write;
use std::path::Path;

use super::directive::Directives;
use crate::server::config::Flags;
use crate::util::command_line::variable;

/// Set for every node of the image.
const IN_IMAGE: &str = "RAFTCACHE_IN_IMAGE";

/// Makes the program print its paths instead of starting a node.
const PRINT_PATHS: &str = "RAFTCACHE_PRINT_PATHS";

/// The variables from which other images take a password, or its file.
const PASSWORDS: [&str; 4] =
    ["REDIS_PASSWORD", "REDIS_PASSWORD_FILE", "VALKEY_PASSWORD", "VALKEY_PASSWORD_FILE"];

/// The variables from which they take further flags. `extra_flags` reads that of Valkey's image.
const FLAGS: [&str; 2] = ["REDIS_ARGS", "REDIS_EXTRA_FLAGS"];

/// Returns the value of a variable, unless it is blank or the node doesn't run in the image.
pub fn variable_in_image(name: &str) -> Option<OsString> {
    variable(IN_IMAGE)?;
    variable(name).filter(|value| !value.as_encoded_bytes().trim_ascii().is_empty())
}

/// Returns a warning for each variable of another image that has flags.
pub fn unused_flags() -> Vec<String> {
    let names = FLAGS.into_iter().filter(|name| variable_in_image(name).is_some());
    let warning =
        |name| format!("this image doesn't read {name}: move its flags to the container's command");
    names.map(warning).collect()
}

/// Whether flags set a password or a user, or name a file that may do so.
fn may_demand_login(flags: &OsStr) -> bool {
    let text = flags.to_string_lossy().to_ascii_lowercase();
    let mut words = text.split(|c: char| c.is_whitespace() || "=\"'".contains(c));
    words.any(|word| {
        matches!(word, "--user" | "--aclfile" | "--include")
            || word.contains("requirepass")
            || word.ends_with(".conf")
    })
}

/// Says which variable of another image may demand a login that this node doesn't, if any. Call this
/// only for a node without a password.
pub fn unused_password(directives: &Directives) -> Option<String> {
    let is_overridden = directives.get("requirepass").is_some_and(|empty| empty.is_flag());
    if is_overridden || variable(IN_IMAGE).is_none() {
        return None;
    }

    let has_login = |name: &&str| variable(name).is_some_and(|flags| may_demand_login(&flags));
    let with_password = PASSWORDS.into_iter().find(|name| variable(name).is_some());
    let name = with_password.or_else(|| FLAGS.into_iter().find(has_login))?;
    Some(format!(
        "{name} has no effect in this image, so this node has no password: give it in --requirepass, \
         or give --requirepass \"\" to run without one"
    ))
}

impl Flags {
    /// The paths that the entrypoint has to give to the node's user, if it has asked for them. Each
    /// line has a word for the kind, a space, and the path.
    #[doc(hidden)]
    pub fn paths_for_entrypoint(&self) -> Option<String> {
        variable(PRINT_PATHS)?;
        let dir = self.like_redis.as_ref().map(|like_redis| like_redis.data.dir().join("."));
        let paths: [(&str, Option<&Path>); 3] = [
            ("dir", dir.as_deref()),
            ("data", Some(&self.data_dir)),
            ("log", self.log_file.as_deref()),
        ];

        let mut lines = String::new();
        for (kind, path) in paths {
            let path = path.and_then(|path| std::path::absolute(path).ok());
            if let Some(path) = path.as_deref().and_then(Path::to_str)
                && !path.contains('\n')
            {
                let _ = writeln!(lines, "{kind} {path}");
            }
        }
        Some(lines)
    }
}
