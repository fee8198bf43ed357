//! COMMAND: what the specs of the table tell clients and tools.

use super::plan::{Invocation, PlanResult, Spec};
use super::reply::writer::ReplyWriter;
use super::strings::COMPARISONS;
use super::syntax::{self, Argument, ArgumentForm};
use crate::request::declaration::{Extent, KeySpec};
use crate::request::glob::Pattern;
use crate::request::syntax::SYNTAX;
use crate::request::{Access, Category};
use crate::types::{Flags, Script};

/// COMMAND DOCS. Consoles make their help and their hints of it.
pub fn docs(call: &Invocation<'_>, specs: Vec<Option<&Spec>>) -> PlanResult {
    let specs = Vec::from_iter(specs.into_iter().flatten());
    call.reply(|out| {
        out.map(specs.len());
        for spec in specs {
            write_docs(spec, out);
        }
    })
}

fn write_docs(spec: &Spec, out: &mut ReplyWriter<'_>) {
    let has_subcommands = !spec.subcommands.is_empty();
    out.bulk(spec.name);
    out.map(3 + usize::from(has_subcommands));
    out.bulks(["summary", spec.summary, "group", spec.group]);
    write_arguments(&syntax::arguments_of(spec), out);

    if has_subcommands {
        out.bulk("subcommands");
        out.map(spec.subcommands.len());
        for subcommand in spec.subcommands {
            write_docs(subcommand, out);
        }
    }
}

/// Writes the field `arguments` of a command or of a group of arguments.
fn write_arguments(arguments: &[Argument], out: &mut ReplyWriter<'_>) {
    out.bulk("arguments");
    out.array(arguments.len());
    for argument in arguments {
        let kind = match argument.form {
            ArgumentForm::Value(_) => "string",
            ArgumentForm::Token(_) => "pure-token",
            ArgumentForm::Block(_) => "block",
            ArgumentForm::OneOf(_) => "oneof",
        };

        out.map(4);
        out.bulks(["name", &argument.name(), "type", kind, "flags"]);
        let flags = [("optional", argument.is_optional), ("multiple", argument.is_repeated)];
        write_flags(names_that_hold(&flags), out);
        match &argument.form {
            ArgumentForm::Value(name) => out.bulks(["display_text", name]),
            ArgumentForm::Token(token) => out.bulks(["token", token]),
            ArgumentForm::Block(inner) | ArgumentForm::OneOf(inner) => write_arguments(inner, out),
        }
    }
}

fn names_that_hold<'a>(flags: &'a [(&'a str, bool)]) -> impl Iterator<Item = &'a str> + Clone {
    flags.iter().filter(|(_, holds)| *holds).map(|(name, _)| *name)
}

/// COMMAND LIST, given all commands and subcommands.
pub fn list(call: &Invocation<'_>, all: impl Iterator<Item = &'static Spec>) -> PlanResult {
    const MAX_PATTERN_BYTES: usize = 256;
    let mut specs = Vec::from_iter(all);

    let filters_by = |kind| call.len() == 5 && call.is(2, "FILTERBY") && call.is(3, kind);
    if filters_by("MODULE") {
        specs.clear();
    } else if filters_by("ACLCAT") {
        let category = Category::find(&call[4]);
        specs.retain(|spec| category.is_some_and(|category| spec.is_in(category)));
    } else if filters_by("PATTERN") && call[4].len() <= MAX_PATTERN_BYTES {
        let lower = call[4].to_ascii_lowercase();
        let mut pattern = Pattern::new(&lower);
        specs.retain(|spec| pattern.matches(spec.name.as_bytes()));
    } else if call.len() > 2 {
        return Err(SYNTAX);
    }

    let names: Vec<_> = specs.iter().map(|spec| spec.name).collect();
    call.reply(|out| out.list(&names))
}

/// COMMAND INFO. An unknown command is `None`.
pub fn info(call: &Invocation<'_>, specs: Vec<Option<&Spec>>) -> PlanResult {
    call.reply(|out| {
        out.array(specs.len());
        for spec in specs {
            write_info(spec, out);
        }
    })
}

fn write_info(spec: Option<&Spec>, out: &mut ReplyWriter<'_>) {
    let Some(spec) = spec else { return out.null() };
    let key_specs = if spec.keys.is_empty() { spec.shard_channels.as_slice() } else { spec.keys };
    let are_keys_fixed =
        key_specs.iter().all(has_fixed_positions) && !spec.has(Flags::KEY_PATTERNS);
    let movable_keys = (!are_keys_fixed).then_some("movablekeys");
    let categories = Category::ALL.iter().filter(|(category, _)| spec.is_in(*category));

    out.array(10);
    out.bulk(spec.name);
    out.integer(spec.arity.into());
    write_flags(names_that_hold(&flags_of(spec)).chain(movable_keys), out);
    write_key_range(key_specs, out);
    write_flags(categories.map(|(_, name)| *name), out);
    // There are no tips, which are meant for clients of Redis Cluster.
    out.array(0);

    out.array(key_specs.len());
    for keys in key_specs {
        write_key_spec(keys, out);
    }

    out.array(spec.subcommands.len());
    for subcommand in spec.subcommands {
        write_info(Some(subcommand), out);
    }
}

/// Whether a client can find these keys without parsing the other arguments.
fn has_fixed_positions(keys: &KeySpec) -> bool {
    matches!(keys.extent, Extent::Fixed(_) | Extent::Rest { .. } | Extent::AllButLast)
}

/// Writes the positions of the first and the last key, and the step between keys. A negative position
/// counts from the end.
fn write_key_range(key_specs: &[KeySpec], out: &mut ReplyWriter<'_>) {
    let last_fixed = key_specs.iter().rfind(|keys| has_fixed_positions(keys));
    let (first, last, step) = match last_fixed.map(|keys| (keys.first, keys.extent)) {
        Some((at, Extent::Fixed(count))) => (key_specs[0].first, (at + count) as i64 - 1, 1),
        Some((_, Extent::Rest { step })) => (key_specs[0].first, -1, step),
        Some((at, Extent::AllButLast)) => (at, -2, 1),
        _ => (0, 0, 0),
    };

    out.integer(first as i64);
    out.integer(last);
    out.integer(step as i64);
}

/// The flags of Redis, in its order, each with whether it holds for a command.
fn flags_of(spec: &Spec) -> [(&'static str, bool); 13] {
    let stores_script = spec.call.and_then(|call| call.script()) == Some(Script::LoadSource);
    [
        ("write", spec.is_in(Category::Write)),
        ("readonly", spec.is_in(Category::Read) || spec.has(Flags::READ_ONLY)),
        ("pubsub", spec.is_in(Category::PubSub)),
        ("denyoom", spec.has(Flags::GROWS)),
        ("noscript", spec.has(Flags::NO_SCRIPT)),
        ("loading", spec.has(Flags::LOCAL)),
        ("stale", spec.has(Flags::LOCAL | Flags::RUNS_SCRIPT) || stores_script),
        ("no_multi", spec.has(Flags::NO_MULTI)),
        ("skip_queue", spec.has(Flags::IMMEDIATE)),
        ("skip_monitor", spec.has(Flags::RUNS_SCRIPT)),
        ("no_mandatory_keys", spec.has(Flags::RUNS_SCRIPT)),
        ("blocking", spec.is_in(Category::Blocking)),
        ("fast", spec.is_in(Category::Fast)),
    ]
}

fn write_flags<'a>(flags: impl Iterator<Item = &'a str> + Clone, out: &mut ReplyWriter<'_>) {
    out.set(flags.clone().count());
    for flag in flags {
        out.simple(flag);
    }
}

fn write_key_spec(keys: &KeySpec, out: &mut ReplyWriter<'_>) {
    out.map(3);
    out.bulk("flags");
    let varies = keys.without_options.map(|_| "variable_flags");
    write_flags(keys.access.0.iter().copied().chain(varies), out);
    write_begin_search(keys, out);
    write_find_keys(keys, out);
}

/// Writes the field of a key specification that says where the keys begin.
fn write_begin_search(keys: &KeySpec, out: &mut ReplyWriter<'_>) {
    let keyword = match keys.extent {
        Extent::After(option) => Some(option),
        Extent::Streams => Some("STREAMS"),
        _ => None,
    };

    out.bulk("begin_search");
    out.map(2);
    if let Some(keyword) = keyword {
        out.bulks(["type", "keyword", "spec"]);
        out.map(2);
        out.bulks(["keyword", keyword, "startfrom"]);
    } else {
        out.bulks(["type", "index", "spec"]);
        out.map(1);
        out.bulk("index");
    }
    out.integer(keys.first as i64);
}

/// Writes the field of a key specification that says which arguments are keys, once they have begun.
fn write_find_keys(keys: &KeySpec, out: &mut ReplyWriter<'_>) {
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

    out.bulk("find_keys");
    out.map(2);
    out.bulks(["type", kind, "spec"]);
    out.map(fields.len());
    for (name, number) in fields {
        out.bulk(name);
        out.integer(number);
    }
}

/// Whether the reply shows what a command does to each key, as COMMAND GETKEYSANDFLAGS does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyFlags {
    Shown,
    Omitted,
}

/// COMMAND GETKEYS. `spec` is the command that begins at argument 2.
pub fn keys(call: &Invocation<'_>, spec: Option<&Spec>, flags: KeyFlags) -> PlanResult {
    let spec = spec.ok_or("ERR Invalid command specified")?;
    if !spec.fits(call.len() - 2) {
        return Err("ERR Invalid number of arguments specified for command".into());
    }
    if spec.keys.is_empty() {
        return Err("ERR The command has no key arguments".into());
    }

    let keys: Vec<_> = spec.keys_of(call.len() - 2, |i| &call[2 + i]).collect();
    // Only a script may have a list of keys that is empty.
    let is_empty_list = |list: &KeySpec| {
        matches!(list.extent, Extent::Counted { .. } | Extent::Streams)
            && keys.iter().all(|&(i, _)| i < list.first)
    };
    if !spec.has(Flags::RUNS_SCRIPT) && spec.keys.iter().any(is_empty_list) {
        return Err("ERR Invalid arguments specified for command".into());
    }

    // A value that is compared first isn't simply overwritten. Both need the same permission.
    let mut options = 2 + spec.arity.unsigned_abs() as usize..call.len();
    let compares = spec.keys.iter().any(|keys| keys.without_options.is_some())
        && options.any(|i| COMPARISONS.iter().any(|option| call.is(i, option)));
    let shown =
        |access| if compares && access == Access::REPLACE { Access::UPDATE } else { access };

    call.reply(|out| {
        out.array(keys.len());
        for (i, access) in keys {
            if flags == KeyFlags::Shown {
                out.array(2);
                out.bulk(&call[2 + i]);
                write_flags(shown(access).0.iter().copied(), out);
            } else {
                out.bulk(&call[2 + i]);
            }
        }
    })
}
