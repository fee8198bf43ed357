//! Checks a `redis.conf` without files or sockets, for the fuzzer in `tools/fuzz`.

use clap::CommandFactory;

use super::arguments::Arguments;
use super::own_flags::Translation;
use super::password::Requirepass;
use super::{access, check_all, files, ports, tunables};
use crate::server::config::Flags;
use crate::util::command_line;

/// Translates the content of a file into flags, and returns the warnings. It refuses `include`.
pub fn check_isolated(content: &[u8]) -> Result<Vec<String>, String> {
    let mut directives = files::parse_without_includes(content)?;
    let warnings = check_all(&directives)?;
    tunables::read(&directives)?;

    // These settings would resolve host names, bind sockets and look for files.
    directives.all.retain(|directive| !matches!(&*directive.setting, "bind" | "dir" | "aclfile"));
    access::disabled_commands(&directives)?;

    let arguments = Arguments { own: vec!["cached".into()], ..Arguments::default() };
    let mut translation = Translation::new(Flags::command(), &arguments);
    translation.add_all(&directives)?;
    let has_variable = false;
    let requirepass = Requirepass::choose(&directives, &translation, has_variable)?;
    access::check_users(&directives, requirepass.password.as_ref())?;

    let parsed = command_line::parse::<Flags>(translation.command.clone(), &translation.args);
    let mut flags = parsed.map_err(|error| error.to_string())?;
    ports::set_addresses(&mut flags, &directives, &translation)?;
    Ok(warnings)
}
