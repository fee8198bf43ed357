//! ACL: the commands about users.

use std::collections::BTreeSet;

use crate::acl::{Denial, NATIVE_COMMANDS, User, Users};
use crate::commands::connection::clients::client_line;
use crate::commands::context::denial_log::LoggedDenial;
use crate::commands::permissions;
use crate::commands::plan::{Continuation, Invocation, Plan, PlanResult, Spec};
use crate::commands::reply::shape::ReplyShape;
use crate::commands::reply::writer::ReplyWriter;
use crate::commands::unknown::is_only_in_redis;
use crate::request::Declaration;
use crate::request::security::{Rule, Target};
use crate::request::syntax::{CommandError, wrong_arity};
use crate::request::{Category, Request, SecurityChange, Value};
use crate::types::Args;
use crate::types::commands;

commands! {
    static COMMANDS: [Spec];

    group "server"
    /// Deletes users on all nodes, and closes their connections.
    "ACL DELUSER username [username ...]"
    "acl|deluser" -3 [LOCAL NO_MULTI NO_SCRIPT] [Admin],
        shown_args: Some(|_| 2) => |call| {
        let names = (2..call.len()).map(|i| call.text(i).into_owned()).collect();
        change(SecurityChange::DeleteUsers(names), ReplyShape::Integer)
    };
    /// Returns a random password.
    "ACL GENPASS [bits]"
    "acl|genpass" -2 [LOCAL NO_SCRIPT] [] => genpass;
    /// Describes a user.
    "ACL GETUSER username"
    "acl|getuser" 3 [LOCAL AT_EXEC NO_SCRIPT]
        [Admin] => |call| match call.node.view().users.find(&call[2]) {
        Some(user) => call.reply(|out| write_user(user, out)),
        None => call.reply(|out| out.null()),
    };
    /// Lists all users with their rules.
    "ACL LIST"
    "acl|list" 2 [LOCAL AT_EXEC NO_SCRIPT] [Admin] => |call| {
        list(call, |user| {
            [b"user ", user.name.as_bytes(), b" ", &rule_list(user, |_| true)].concat()
        })
    };
    /// Fails, because there is no file of users.
    "ACL LOAD"
    "acl|load" 2 [LOCAL NO_SCRIPT] [Admin] =>
        |_| Err("ERR there is no ACL file: users are replicated, so use ACL SETUSER".into());
    /// Lists or clears the last denials of the node.
    "ACL LOG [count | RESET]"
    "acl|log" -2 [LOCAL AT_EXEC NO_SCRIPT] [Admin] => log;
    /// Has no effect, because every change is durable.
    "ACL SAVE"
    "acl|save" 2 [LOCAL NO_SCRIPT] [Admin] => |call| call.ok();
    /// Lists the names of all users.
    "ACL USERS"
    "acl|users" 2 [LOCAL AT_EXEC NO_SCRIPT] [Admin] =>
        |call| list(call, |user| user.name.clone().into_bytes());
    /// Returns the connection's user.
    "ACL WHOAMI"
    "acl|whoami" 2 [LOCAL NO_SCRIPT] [] => |call| {
        call.reply(|out| out.bulk(call.node.own_client().map_or("default".into(), |own| own.user)))
    };
}

/// ACL DRYRUN. `spec` is the command that begins at argument 3.
pub fn dry_run(call: &Invocation<'_>, spec: Option<&Spec>) -> PlanResult {
    let users = call.node.view().users;
    let missing = |what, i| format!("ERR {what} '{}' not found", call.text(i));
    let user = users.find(&call[2]).ok_or_else(|| missing("User", 2))?;

    let is_named = |native: &&&Declaration| call[3].eq_ignore_ascii_case(native.name.as_bytes());
    let verdict = match (spec, NATIVE_COMMANDS.iter().find(is_named)) {
        (Some(spec), _) if !spec.fits(call.len() - 3) => return Err(wrong_arity(spec.name)),
        (Some(spec), _) => permissions::check(user, spec, &Args::of(call.from(3)), None),
        (None, Some(native)) => user.check_command(native),
        (None, None) => return Err(missing("Command", 3).into()),
    };

    match verdict {
        Ok(()) => call.ok(),
        Err(denial) => call.reply(|out| out.bulk(denial.to_string())),
    }
}

/// ACL CAT, given all commands and subcommands.
pub fn categories(call: &Invocation<'_>, all: impl Iterator<Item = &'static Spec>) -> PlanResult {
    let names: Vec<_> = match call.len() {
        2 => Category::ALL.iter().map(|(category, _)| category.name()).collect(),
        3 => {
            let unknown = || format!("ERR Unknown category '{}'", call.text(2));
            let category = Category::find(&call[2]).ok_or_else(unknown)?;
            // Permissions such as `join` and `backup` have no command in this protocol.
            let commands = all.map(|spec| &spec.declaration).chain(NATIVE_COMMANDS.iter().copied());
            let names =
                commands.filter(|command| command.is_in(category)).map(|command| command.name);
            names.collect::<BTreeSet<_>>().into_iter().collect()
        }
        _ => return Err(call.bad_options()),
    };
    call.reply(|out| out.list(&names))
}

/// ACL SETUSER. Rules may also name the commands that only Redis has, so that its users can be
/// copied. Any other unknown name is refused, because a misspelt `-flushall` would forbid nothing.
pub fn set_user(call: &Invocation<'_>, is_declared: fn(&str) -> bool) -> PlanResult {
    let is_known = |name: &str| {
        let is_native = NATIVE_COMMANDS.iter().any(|command| command.name == name);
        is_native || is_declared(name) || is_only_in_redis(name)
    };
    let parse = |i| match Rule::parse(&call[i])? {
        Some(Rule::Commands(_, Target::Command(name))) if !is_known(&name) => {
            Err(Rule::UNKNOWN_NAME)
        }
        rule => Ok(rule),
    };

    Users::check_count(call.len() - 3).map_err(|reason| format!("ERR {reason}"))?;
    let mut rules = Vec::new();
    for i in 3..call.len() {
        let explain = |why| format!("ERR Error in ACL SETUSER modifier '{}': {why}", call.text(i));
        if let Some(rule) = parse(i).map_err(explain)? {
            rules.push(rule);
        }
    }

    let name = String::from_utf8(call[2].to_vec()).map_err(|_| "ERR Usernames must be UTF-8")?;
    change(SecurityChange::SetUser { name, rules }, ReplyShape::Encoded(call.state.dialect.ok()))
}

/// The connection's next command waits for the reply, so that it is checked against the new
/// permissions.
fn change(change: SecurityChange, shape: ReplyShape) -> PlanResult {
    let write = Continuation::Then(
        0,
        Box::new(move |answers, out| {
            shape.write("acl", &mut answers.iter(), out);
            None
        }),
    );
    Ok(Plan::Request((Request::Secure(change), write)))
}

fn genpass(call: &mut Invocation<'_>) -> PlanResult {
    let bits = match call.len() {
        2 => 256,
        3 => call.integer(2)?,
        _ => return Err(call.bad_options()),
    };
    if !(1..=4096).contains(&bits) {
        return Err("ERR ACL GENPASS argument must be the number of bits, from 1 to 4096".into());
    }

    let digits = (bits as usize).div_ceil(4);
    let part = |_| call.node.random().map(|number| format!("{number:016x}"));
    let text: Option<String> = (0..digits.div_ceil(16)).map(part).collect();
    let text = text.ok_or(CommandError::from("ERR there is no source of randomness"))?;
    call.reply(|out| out.bulk(&text[..digits]))
}

/// Replies with a text for each user, in the order of their names.
fn list(call: &Invocation<'_>, describe: fn(&User) -> Vec<u8>) -> PlanResult {
    let mut texts: Vec<_> = call.node.view().users.iter().map(describe).collect();
    texts.sort();
    call.reply(|out| out.list(&texts))
}

/// Some of a user's rules, separated by spaces.
fn rule_list(user: &User, is_shown: fn(&&Rule) -> bool) -> Vec<u8> {
    user.rules().iter().filter(is_shown).map(Rule::to_word).collect::<Vec<_>>().join(&b' ')
}

fn write_user(user: &User, out: &mut ReplyWriter<'_>) {
    out.map(6);
    out.bulk("flags");
    out.set(1 + usize::from(user.needs_no_password));
    out.bulk(if user.is_on { "on" } else { "off" });
    if user.needs_no_password {
        out.bulk("nopass");
    }

    out.bulk("passwords");
    out.list(&user.passwords.iter().map(|hash| hash.to_hex()).collect::<Vec<_>>());
    out.bulk("commands");
    out.bulk(rule_list(user, |rule| matches!(rule, Rule::Commands(..))));
    out.bulk("keys");
    out.bulk(rule_list(user, |rule| matches!(rule, Rule::Keys(..))));
    out.bulk("channels");
    out.bulk(rule_list(user, |rule| matches!(rule, Rule::Channels(_))));
    out.bulk("selectors");
    out.array(0);
}

fn log(call: &mut Invocation<'_>) -> PlanResult {
    let count = match call.len() {
        2 => 10,
        3 if call.is(2, "RESET") => {
            call.node.records().denials.entries.clear();
            return call.ok();
        }
        3 => usize::try_from(call.integer(2)?).unwrap_or(0),
        _ => return Err(call.bad_options()),
    };

    let entries = &call.node.view().records.denials.entries;
    let now_ms = call.node.wall_time_ms().unwrap_or(0);
    call.reply(|out| {
        out.array(entries.len().min(count));
        for entry in entries.iter().take(count) {
            write_denial(entry, now_ms, out);
        }
    })
}

fn write_denial(entry: &LoggedDenial, now_ms: u64, out: &mut ReplyWriter<'_>) {
    let (reason, object) = match &entry.denial {
        Denial::NoLogin | Denial::WrongPassword | Denial::Loading | Denial::BeingReplaced => {
            ("auth", "AUTH")
        }
        Denial::Command(_, command) => ("command", *command),
        Denial::Key(_, key) => ("key", key.as_str()),
        Denial::Channel(_, channel) => ("channel", channel.as_str()),
    };
    let context = if entry.client.description.queued.is_some() { "multi" } else { "toplevel" };
    let age_s = now_ms.saturating_sub(entry.last_ms) as f64 / 1000.0;

    out.map(10);
    out.bulk("count");
    out.integer(entry.count.cast_signed());
    out.bulks(["reason", reason, "context", context, "object", object]);
    out.bulks(["username", &entry.user, "age-seconds"]);
    out.value(&Value::Double(age_s.to_string()));
    out.bulks(["client-info", &client_line(&entry.client)]);
    for (name, number) in [
        ("entry-id", entry.id),
        ("timestamp-created", entry.first_ms),
        ("timestamp-last-updated", entry.last_ms),
    ] {
        out.bulk(name);
        out.integer(number.cast_signed());
    }
}
