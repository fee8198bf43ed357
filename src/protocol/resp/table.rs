//! Collects the declared commands and finds them by name. COMMAND and HELP describe them.

use std::sync::LazyLock;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::call::{Call, PlanResult, Spec, commands, execute, flags};
use super::format::Format;
use super::parse::{Words, verb_of};
use super::subscriptions;
use super::unknown::unknown_command;
use super::write::Writer;
use super::{acl, clients, config, connection, eval, info, keys, server, slow, strings};
use crate::request::declaration::{Extent, KeySpec};
use crate::request::glob::Pattern;
use crate::request::operation::{self, Definition};
use crate::request::syntax::{CommandError, SYNTAX, wrong_arity};
use crate::request::{Category, Command, Declaration, Operation};
use crate::types::{self as calls, Memory};

commands! {
    group "server"
    /// Lists the categories, or the commands of one.
    "acl|cat" -2 LOCAL [] => |call| acl::categories(call, &ALL);
    /// Says whether a user may run a command.
    "acl|dryrun" -4 NODE [Admin] =>
        |call| acl::dry_run(call, find(call.get(3)).and_then(|it| subcommand(it, call.words, 4)));
    /// Creates or changes a user, on all nodes.
    "acl|setuser" -3 NO_MULTI [Admin] =>
        |call| acl::set_user(call, |name| find(name.as_bytes()).is_some());
    /// Describes all commands.
    "command" -1 LOCAL [Connection] => command_info;
    /// Counts the commands.
    "command|count" 2 LOCAL [Connection] => |call| call.reply(|out| out.integer(ALL.len() as i64));
    /// Returns summaries of commands.
    "command|docs" -2 LOCAL [Connection] => |call| {
        let specs: Vec<_> = named_or_all(call)?.into_iter().flatten().collect();
        call.reply(|out| {
            out.map(specs.len());
            for spec in specs {
                out.bulk(spec.name);
                out.map(2);
                out.bulks(["summary", spec.summary, "group", spec.group]);
            }
        })
    };
    /// Returns the keys of a command.
    "command|getkeys" -3 LOCAL [Connection] => |call| command_getkeys(call, false);
    /// Returns the keys of a command, and what it does to each.
    "command|getkeysandflags" -3 LOCAL [Connection] => |call| command_getkeys(call, true);
    /// Describes some commands.
    "command|info" -2 LOCAL [Connection] => command_info;
    /// Lists the names of the commands.
    "command|list" -2 LOCAL [Connection] => command_list;
}

/// All commands in the order of their names, each with its subcommands.
pub(super) static ALL: LazyLock<Vec<Spec>> = LazyLock::new(|| {
    let on_keys = [strings::COMMANDS, keys::COMMANDS].concat();
    let on_node = [server::COMMANDS, info::COMMANDS, config::COMMANDS, slow::COMMANDS].concat();
    let mut all = [&on_keys, &on_node, connection::COMMANDS, clients::COMMANDS, COMMANDS].concat();
    all.extend(acl::COMMANDS);
    all.extend(super::tracking::COMMANDS);
    all.extend(subscriptions::COMMANDS);
    all.extend(super::cluster::COMMANDS);
    all.extend(super::sentinel::COMMANDS);
    all.extend(operation::definitions().map(of_operation));
    all.extend(calls::definitions().map(of_call));
    let first_word = |spec: &Spec| spec.declaration.name.split('|').next();
    all.sort_by_key(|spec| (first_word(spec), spec.declaration.name));
    all.chunk_by(|a, b| first_word(a) == first_word(b)).map(with_subcommands).collect()
});

fn of_call(&calls::Definition { declaration, group, memory, .. }: &calls::Definition) -> Spec {
    let flags = if memory == Memory::PLAIN { flags::PLAIN } else { flags::GROWS };
    let spec = Spec { declaration, flags, group, run: plan_call, subcommands: &[] };
    if group != "scripting" {
        return spec;
    }
    let flags = match declaration.name {
        "eval" | "evalsha" | "fcall" => flags::SCRIPT,
        "eval_ro" | "evalsha_ro" | "fcall_ro" => flags::READ_SCRIPT,
        "script|load" => flags::LOAD_SCRIPT,
        _ => flags::ABOUT_SCRIPTS,
    };
    Spec { flags, run: |call| eval::without_lua(call).unwrap_or_else(|| plan_call(call)), ..spec }
}

fn plan_call(call: &mut Call<'_>) -> PlanResult {
    execute(call.as_command()?, Format::Bulk)
}

/// Whether the words of a command stay together in one command of the state machine.
pub(super) fn is_call(spec: &Spec) -> bool {
    calls::definitions().any(|it| it.declaration == spec.declaration)
}

fn of_operation(definition: &Definition) -> Spec {
    let run = |call: &mut Call<'_>| {
        let words: Vec<_> = (0..call.count()).map(|i| call.bytes(i)).collect();
        let operation = Operation::parse(call.session.settings.db, &words)?;
        execute(Command::Operation(operation), Format::Bulk)
    };
    let (declaration, group) = (definition.declaration, definition.id.0.name());
    let flags = if definition.code.grows() { flags::GROWS } else { flags::PLAIN };
    Spec { declaration, flags, group, run, subcommands: &[] }
}

/// Makes one command of those with the same first word. If they are subcommands, it adds HELP.
fn with_subcommands(family: &[Spec]) -> Spec {
    assert!(family.is_sorted_by(|a, b| a.name < b.name), "{} is declared twice", family[0].name);
    let last = family[family.len() - 1];
    let Some((name, _)) = last.declaration.name.split_once('|') else { return last };
    let derive = |name, arity, categories, summary| {
        let declaration = Declaration { name, arity, categories, keys: &[], summary };
        Spec { declaration, flags: flags::LOCAL, run: help, ..last }
    };
    let (parent, mut subcommands) = match family {
        [parent, rest @ ..] if parent.name == name => (*parent, rest.to_vec()),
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
pub(super) fn find(name: &[u8]) -> Option<&'static Spec> {
    static BY_NAME: LazyLock<HashMap<&[u8], &Spec, FixedState>> = LazyLock::new(|| {
        let all = ALL.iter().chain(ALL.iter().flat_map(|spec| spec.subcommands));
        all.map(|spec| (spec.name.as_bytes(), spec)).collect()
    });
    // No name in the table is longer.
    let mut lower = [0; 32];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    BY_NAME.get(&*lower).copied()
}

/// Returns the subcommand that word `i` names, or `spec` itself if it needs or has no such word.
fn subcommand(spec: &'static Spec, words: &Words, i: usize) -> Option<&'static Spec> {
    if spec.subcommands.is_empty() || i == words.count() {
        return Some(spec);
    }
    find(&[spec.name.as_bytes(), b"|", words.get(i)].concat())
}

/// Returns the command that these words call, if it exists and takes this number of words.
pub(super) fn look_up(words: &Words) -> Result<&'static Spec, CommandError> {
    let spec = find(words.get(0)).filter(|spec| !spec.name.contains('|'));
    let spec = spec.ok_or_else(|| unknown_command(words))?;
    let spec = subcommand(spec, words, 1).ok_or_else(|| {
        let word = String::from_utf8_lossy(&words.get(1)[..words.get(1).len().min(128)]);
        format!("ERR unknown subcommand '{word}'. Try {} HELP.", spec.name.to_uppercase())
    })?;
    if spec.fits(words.count()) { Ok(spec) } else { Err(wrong_arity(spec.name)) }
}

/// Refuses too many words. Each may become a command of the state machine, which is larger than it.
#[inline]
pub(super) fn check_length(spec: &Spec, count: usize, commands: usize) -> Result<(), CommandError> {
    let usual = 2 * commands + 16;
    if count > usual && verb_of(spec.name.as_bytes()).is_none() && !is_call(spec) {
        return Err(format!("ERR {count} words exceed the limit of {usual}").into());
    }
    Ok(())
}

fn help(call: &mut Call<'_>) -> PlanResult {
    let parent = find(call.get(0)).ok_or(SYNTAX)?;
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

/// Returns the commands that the words name, `None` for an unknown one, or all if there is no name.
fn named_or_all(call: &Call<'_>) -> Result<Vec<Option<&'static Spec>>, CommandError> {
    const MAX_WORDS: usize = 1024;
    match call.count() {
        ..=2 => Ok(ALL.iter().map(Some).collect()),
        3..=MAX_WORDS => Ok((2..call.count()).map(|i| find(call.get(i))).collect()),
        _ => Err(format!("ERR too many names, the limit is {}", MAX_WORDS - 2).into()),
    }
}

fn command_list(call: &mut Call<'_>) -> PlanResult {
    const MAX_PATTERN_BYTES: usize = 256;
    let mut specs: Vec<_> = ALL.iter().chain(ALL.iter().flat_map(|it| it.subcommands)).collect();
    let filters_by = |kind| call.count() == 5 && call.is(2, "FILTERBY") && call.is(3, kind);
    if filters_by("MODULE") {
        specs.clear();
    } else if filters_by("ACLCAT") {
        let category = Category::find(call.get(4));
        specs.retain(|spec| category.is_some_and(|category| spec.is_in(category)));
    } else if filters_by("PATTERN") && call.get(4).len() <= MAX_PATTERN_BYTES {
        let lower = call.get(4).to_ascii_lowercase();
        let mut pattern = Pattern::new(&lower);
        specs.retain(|spec| pattern.matches(spec.name.as_bytes()));
    } else if call.count() > 2 {
        return Err(SYNTAX);
    }
    let names: Vec<_> = specs.iter().map(|spec| spec.name).collect();
    call.reply(|out| out.list(&names))
}

fn command_info(call: &mut Call<'_>) -> PlanResult {
    let specs = named_or_all(call)?;
    call.reply(|out| {
        out.array(specs.len());
        specs.into_iter().for_each(|spec| write_info(spec, out));
    })
}

fn write_info(spec: Option<&Spec>, out: &mut Writer<'_>) {
    let Some(spec) = spec else { return out.null() };
    let is_fixed = |keys: &&KeySpec| {
        matches!(keys.extent, Extent::Fixed(_) | Extent::Rest { .. } | Extent::AllButLast)
    };
    let moves = !spec.keys.iter().all(|keys| is_fixed(&keys));
    let (first, last, step) =
        match spec.keys.iter().rfind(is_fixed).map(|keys| (keys.first, keys.extent)) {
            Some((at, Extent::Fixed(count))) => (spec.keys[0].first, (at + count) as i64 - 1, 1),
            Some((_, Extent::Rest { step })) => (spec.keys[0].first, -1, step),
            Some((at, Extent::AllButLast)) => (at, -2, 1),
            _ => (0, 0, 0),
        };
    let flag = |category, name| spec.is_in(category).then_some(name);
    let flags = flag(Category::Write, "write").or(flag(Category::Read, "readonly")).into_iter();
    let flags = flags.chain(flag(Category::PubSub, "pubsub"));
    let flags = flags.chain(spec.flags.split_whitespace());
    let flags =
        flags.chain(flag(Category::Blocking, "blocking")).chain(flag(Category::Fast, "fast"));
    out.array(10);
    out.bulk(spec.name);
    out.integer(spec.arity.into());
    write_flags(flags.chain(moves.then_some("movablekeys")), out);
    [first as i64, last, step as i64].into_iter().for_each(|number| out.integer(number));
    write_flags(Category::ALL.iter().filter_map(|&(category, name)| flag(category, name)), out);
    // There are no tips, which are meant for clients of Redis Cluster.
    out.array(0);
    out.array(spec.keys.len());
    spec.keys.iter().for_each(|keys| write_key_spec(keys, out));
    out.array(spec.subcommands.len());
    spec.subcommands.iter().for_each(|spec| write_info(Some(spec), out));
}

fn write_flags<'a>(flags: impl Iterator<Item = &'a str> + Clone, out: &mut Writer<'_>) {
    out.set(flags.clone().count());
    flags.for_each(|flag| out.simple(flag));
}

fn write_key_spec(keys: &KeySpec, out: &mut Writer<'_>) {
    let range = |last, step| ("range", [("lastkey", last), ("keystep", step), ("limit", 0)]);
    let (kind, fields) = match keys.extent {
        Extent::Fixed(count) => range(count as i64 - 1, 1),
        Extent::Rest { step } => range(-1, step as i64),
        Extent::AllButLast => range(-2, 1),
        Extent::After(_) => range(0, 1),
        Extent::Streams => ("range", [("lastkey", -1), ("keystep", 1), ("limit", 2)]),
        Extent::Counted { step } => {
            ("keynum", [("keynumidx", 0), ("firstkey", 1), ("keystep", step as i64)])
        }
    };
    out.map(3);
    out.bulk("flags");
    let varies = keys.without_options.map(|_| "variable_flags");
    write_flags(keys.access.0.iter().copied().chain(varies), out);
    let keyword = match keys.extent {
        Extent::After(option) => Some(option),
        Extent::Streams => Some("STREAMS"),
        _ => None,
    };
    let (search, field) =
        if keyword.is_some() { ("keyword", "startfrom") } else { ("index", "index") };
    let begin = ("begin_search", search, &[(field, keys.first as i64)][..]);
    for (name, kind, fields) in [begin, ("find_keys", kind, &fields)] {
        out.bulk(name);
        out.map(2);
        out.bulks(["type", kind, "spec"]);
        let keyword = keyword.filter(|_| kind == "keyword");
        out.map(fields.len() + keyword.iter().len());
        out.bulks(keyword.into_iter().flat_map(|it| ["keyword", it]));
        for (name, number) in fields {
            out.bulk(name);
            out.integer(*number);
        }
    }
}

fn command_getkeys(call: &Call<'_>, with_flags: bool) -> PlanResult {
    let spec = find(call.get(2)).and_then(|spec| subcommand(spec, call.words, 3));
    let spec = spec.ok_or("ERR Invalid command specified")?;
    if !spec.fits(call.count() - 2) {
        return Err("ERR Invalid number of arguments specified for command".into());
    }
    if spec.keys.is_empty() {
        return Err("ERR The command has no key arguments".into());
    }
    let keys: Vec<_> = spec.keys_of(call.count() - 2, |i| call.get(2 + i)).collect();
    call.reply(|out| {
        out.array(keys.len());
        for (i, access) in keys {
            if with_flags {
                out.array(2);
                out.bulk(call.get(2 + i));
                write_flags(access.0.iter().copied(), out);
            } else {
                out.bulk(call.get(2 + i));
            }
        }
    })
}
