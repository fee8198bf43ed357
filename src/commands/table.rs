//! The one table of all commands. It collects the specs of all files, and finds them by name.
//!
//! The specs of the commands that need the whole table are in this file.

use std::sync::LazyLock;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::connection::{clients, settings, subscriptions, tracking};
use super::node::{acl, cluster, config, info, sentinel, server, slow};
use super::plan::{Invocation, PlanResult, Spec, execute};
use super::reply::shape::ReplyShape;
use super::unknown::{unknown_command, unknown_subcommand};
use super::{describe, keys, strings, transaction};
use crate::request::operation;
use crate::request::syntax::{CommandError, SYNTAX, wrong_arity};
use crate::request::{Category, Command, Declaration, Operation};
use crate::types::base::limit_errors::TOO_MANY_COMMAND_NAMES;
use crate::types::{self, Args, CommandFacts, Definition, Flags, commands};

/// No name in the table is longer.
const MAX_NAME_BYTES: usize = 40;

commands! {
    static COMMANDS: [Spec];

    group "server"
    /// Lists the categories, or the commands of one.
    "ACL CAT [category]"
    "acl|cat" -2 [LOCAL NO_SCRIPT] [] => |call| acl::categories(call, each());
    /// Says whether a user may run a command.
    "ACL DRYRUN username command [arg ...]"
    "acl|dryrun" -4 [LOCAL AT_EXEC NO_SCRIPT] [Admin], shown_args: Some(|_| 2) =>
        |call| acl::dry_run(call, named_at(call, 3));
    /// Creates or changes a user, on all nodes.
    "ACL SETUSER username [rule ...]"
    "acl|setuser" -3 [LOCAL NO_MULTI NO_SCRIPT] [Admin],
        shown_args: Some(|_| 2) =>
        |call| acl::set_user(call, |name| find(name.as_bytes()).is_some());
    /// Describes all commands.
    "COMMAND"
    "command" -1 [LOCAL] [Connection] => |call| describe::info(call, named_or_all(call)?);
    /// Counts the commands.
    "COMMAND COUNT"
    "command|count" 2 [LOCAL] [Connection] =>
        |call| call.reply(|out| out.integer(ALL.len() as i64));
    /// Returns the summary and the syntax of commands.
    "COMMAND DOCS [command-name ...]"
    "command|docs" -2 [LOCAL] [Connection] => |call| describe::docs(call, named_or_all(call)?);
    /// Returns the keys of a command.
    "COMMAND GETKEYS command [arg ...]"
    "command|getkeys" -3 [LOCAL] [Connection] =>
        |call| describe::keys(call, named_at(call, 2), describe::KeyFlags::Omitted);
    /// Returns the keys of a command, and what it does to each.
    "COMMAND GETKEYSANDFLAGS command [arg ...]"
    "command|getkeysandflags" -3 [LOCAL] [Connection] =>
        |call| describe::keys(call, named_at(call, 2), describe::KeyFlags::Shown);
    /// Describes some commands.
    "COMMAND INFO [command-name ...]"
    "command|info" -2 [LOCAL] [Connection] => |call| describe::info(call, named_or_all(call)?);
    /// Lists the names of the commands.
    "COMMAND LIST [FILTERBY <MODULE module-name | ACLCAT category | PATTERN pattern>]"
    "command|list" -2 [LOCAL] [Connection] => |call| describe::list(call, each());
}

/// All commands in the order of their names, each with its subcommands.
pub static ALL: LazyLock<Vec<Spec>> = LazyLock::new(|| {
    let planned = [
        COMMANDS,
        acl::COMMANDS,
        clients::COMMANDS,
        cluster::COMMANDS,
        config::COMMANDS,
        info::COMMANDS,
        keys::COMMANDS,
        sentinel::COMMANDS,
        server::COMMANDS,
        settings::COMMANDS,
        slow::COMMANDS,
        strings::COMMANDS,
        subscriptions::COMMANDS,
        tracking::COMMANDS,
        transaction::COMMANDS,
    ];
    let mut all = planned.concat();
    all.push(increx());
    all.extend(types::definitions().map(of_call));

    let first_word = |spec: &Spec| spec.declaration.name.split('|').next();
    all.sort_by_key(|spec| (first_word(spec), spec.declaration.name));
    all.chunk_by(|a, b| first_word(a) == first_word(b)).map(with_subcommands).collect()
});

/// Returns all commands, and then all subcommands.
pub fn each() -> impl Iterator<Item = &'static Spec> {
    ALL.iter().chain(ALL.iter().flat_map(|spec| spec.subcommands))
}

fn of_call(definition: &'static Definition) -> Spec {
    Spec { call: Some(definition), ..Spec::new(definition.facts, plan_call) }
}

fn plan_call(call: &mut Invocation<'_>) -> PlanResult {
    execute(call.as_command()?, ReplyShape::Bulk)
}

fn increx() -> Spec {
    let syntax = format!("INCREX {}", operation::USAGE.replace("KEY", "key")).leak();
    let mut facts = CommandFacts::new(operation::DECLARATION, syntax, "string");
    facts.flags.insert(Flags::GROWS);

    Spec::new(facts, |call| {
        let args: Vec<_> = (0..call.len()).map(|i| call.bytes(i)).collect();
        let operation = Operation::parse(call.state.settings.db, &args)?;
        execute(Command::Operation(operation), ReplyShape::Bulk)
    })
}

/// Makes one command of those with the same first argument. If they are subcommands, it adds HELP.
fn with_subcommands(family: &[Spec]) -> Spec {
    assert!(family.is_sorted_by(|a, b| a.name < b.name), "{} is declared twice", family[0].name);
    let last = family[family.len() - 1];
    let Some((name, _)) = last.declaration.name.split_once('|') else { return last };

    let derive = |name: &'static str, arity, categories, summary| {
        let declaration = Declaration { name, arity, categories, keys: &[], summary };
        let syntax = name.to_uppercase().replace('|', " ").leak();
        let mut facts = CommandFacts::new(declaration, syntax, last.group);
        // A script can ask for help only about commands that don't need the data.
        let helps_scripts =
            family.iter().all(|spec| spec.has(Flags::LOCAL) && !spec.has(Flags::NO_SCRIPT));
        facts.flags = if helps_scripts { Flags::LOCAL } else { Flags::LOCAL | Flags::NO_SCRIPT };
        facts.flags.set(Flags::FOR_SENTINELS, last.has(Flags::FOR_SENTINELS));
        Spec::new(facts, help)
    };

    let (parent, mut subcommands) = match family {
        [parent, rest @ ..] if parent.name == name => (*parent, rest.to_vec()),
        // An arity of -2 requires at least the command and a subcommand.
        _ => (derive(name, -2, &[], "Has subcommands, which HELP lists."), family.to_vec()),
    };

    // As in Redis, HELP has only the category that names the topic of its command.
    let mut topics =
        vec![Category::Keyspace, Category::Connection, Category::Scripting, Category::Stream];
    topics.retain(|topic| last.is_in(*topic));
    subcommands.push(derive(format!("{name}|help").leak(), 2, topics.leak(), "Prints this help."));
    Spec { subcommands: subcommands.leak(), ..parent }
}

/// Returns the command with this name, ignoring case. A subcommand is named like `client|id`.
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    static BY_NAME: LazyLock<HashMap<&[u8], &Spec, FixedState>> =
        LazyLock::new(|| each().map(|spec| (spec.name.as_bytes(), spec)).collect());

    let mut lower = [0; MAX_NAME_BYTES];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    BY_NAME.get(&*lower).copied()
}

/// The reason why arguments don't name a command.
#[derive(Clone, Copy)]
pub enum Unknown {
    /// The first argument isn't a command.
    Command,
    /// The second argument isn't a subcommand of this command.
    Subcommand(&'static Spec),
}

/// Returns the command or the subcommand that begins with these two arguments.
pub fn resolve(first: &[u8], second: Option<&[u8]>) -> Result<&'static Spec, Unknown> {
    // The table has subcommands under names like `client|id`, but a client can't call them so.
    let command = find(first).filter(|_| !first.contains(&b'|')).ok_or(Unknown::Command)?;
    let Some(second) = second else { return Ok(command) };
    if command.subcommands.is_empty() {
        return Ok(command);
    }

    let is_named =
        |spec: &&Spec| second.eq_ignore_ascii_case(&spec.name.as_bytes()[first.len() + 1..]);
    command.subcommands.iter().find(is_named).ok_or(Unknown::Subcommand(command))
}

/// Returns the command that a client's arguments name, if it exists and takes this number of
/// arguments.
pub fn look_up(args: &Args) -> Result<&'static Spec, CommandError> {
    match resolve(&args[0], args.get(1)) {
        Ok(spec) if spec.fits(args.len()) => Ok(spec),
        Ok(spec) => Err(wrong_arity(spec.name)),
        Err(Unknown::Command) => Err(unknown_command(args)),
        Err(Unknown::Subcommand(command)) => Err(unknown_subcommand(command.name, args)),
    }
}

/// Returns the command that begins at argument `first` of another, such as ACL DRYRUN.
fn named_at(args: &Args, first: usize) -> Option<&'static Spec> {
    // As in Redis, these commands also take a subcommand as one argument, like `client|id`.
    let subcommand = || find(&args[first]).filter(|spec| spec.subcommands.is_empty());
    resolve(&args[first], args.get(first + 1)).ok().or_else(subcommand)
}

fn help(call: &mut Invocation<'_>) -> PlanResult {
    let parent = find(&call[0]).ok_or(SYNTAX)?;
    let title = parent.name.to_uppercase();
    call.reply(|out| {
        out.array(1 + 2 * parent.subcommands.len());
        out.simple(&format!("{title} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
        for spec in parent.subcommands {
            out.simple(&spec.name[title.len() + 1..].to_uppercase());
            out.simple(&format!("    {}", spec.summary));
        }
    })
}

/// Returns the commands that the arguments name, `None` for an unknown one, or all if there is no
/// name.
fn named_or_all(call: &Invocation<'_>) -> Result<Vec<Option<&'static Spec>>, CommandError> {
    const MAX_ARGS: usize = 1024;
    match call.len() {
        ..=2 => Ok(ALL.iter().map(Some).collect()),
        3..=MAX_ARGS => Ok((2..call.len()).map(|i| find(&call[i])).collect()),
        _ => Err(TOO_MANY_COMMAND_NAMES.into()),
    }
}
