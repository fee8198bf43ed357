//! Reads the settings that restrict clients: `rename-command`, `user` and `aclfile`.

use super::directive::{Directive, DirectiveOrigin, Directives};
use super::files::{DirectiveReader, cannot_read};
use crate::acl::DisabledCommands;
use crate::commands::is_name_in_redis;
use crate::request::security::{DEFAULT_USER, Password, PasswordHash, Rule};

const USERS: &str = "users are replicated; remove it, start with a `requirepass`, and create each \
                     user once with `ACL SETUSER`, `default` last";

/// Returns the commands that `rename-command` disables. Refuses a line that gives one another name.
pub fn disabled_commands(directives: &Directives) -> Result<DisabledCommands, String> {
    let mut names = Vec::new();
    for directive in directives.each("rename-command") {
        let [name, new_name] = &directive.values[..] else {
            return Err(directive.explain("it takes a command and its new name"));
        };
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        if !is_name_in_redis(&name) {
            return Err(directive.explain("there is no such command"));
        }

        if new_name.is_empty() {
            names.push(name);
        } else if !new_name.eq_ignore_ascii_case(name.as_bytes()) {
            return Err(directive.explain(
                "commands keep their names; disable this one with the name \"\", or forbid it with \
                 `ACL SETUSER default -COMMAND`",
            ));
        }
    }
    Ok(DisabledCommands::new(names))
}

/// Refuses all users in the settings and in the `aclfile`, except the line that Redis writes by itself.
pub fn check_users(directives: &Directives, password: Option<&Password>) -> Result<(), String> {
    for directive in directives.each("user") {
        if !changes_nothing(directive, password) {
            return Err(directive.explain(USERS));
        }
    }

    let Some(directive) = directives.get("aclfile") else { return Ok(()) };
    let Some(file) = directives.file("aclfile")? else { return Ok(()) };
    let content = DirectiveReader::default().load(&file);
    let content = content.map_err(|error| directive.explain(cannot_read(&file, &error)))?;

    for (line, number) in content.split(|&byte| byte == b'\n').zip(1..) {
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }

        let user = Directive::parse(line, DirectiveOrigin::Line { file: file.clone(), number });
        if !user.is_some_and(|user| user.setting == "user" && changes_nothing(&user, password)) {
            return Err(directive.explain(USERS));
        }
    }
    Ok(())
}

/// Whether a `user` only gives `default` all permissions, and either no password or that of the node.
fn changes_nothing(directive: &Directive, password: Option<&Password>) -> bool {
    let Some((name, words)) = directive.values.split_first() else { return false };
    // The list of processes would show a password in this flag.
    let shows_password = directive.is_flag() && words.iter().any(|word| word.starts_with(b">"));
    if name != DEFAULT_USER.as_bytes() || shows_password {
        return false;
    }

    let Ok(rules) = words.iter().map(|word| Rule::parse(word)).collect::<Result<Vec<_>, _>>()
    else {
        return false;
    };
    let mut rules = Vec::from_iter(rules.into_iter().flatten());

    // Redis writes this rule before the channels.
    let channels_at = rules.iter().position(|rule| *rule == Rule::ALL_CHANNELS);
    if let Some(reset_at) = rules.iter().position(|rule| *rule == Rule::ResetChannels)
        && channels_at.is_some_and(|at| reset_at < at)
    {
        rules.remove(reset_at);
    }

    let own_password = password.map(|password| Rule::AddPassword(PasswordHash::of(&password.0)));
    let is_login = |rule: &Rule| *rule == Rule::NoPassword || Some(rule) == own_password.as_ref();
    rules.iter().any(is_login)
        && Rule::FULL_ACCESS.iter().all(|needed| rules.contains(needed))
        && rules.iter().all(|rule| is_login(rule) || Rule::FULL_ACCESS.contains(rule))
}
