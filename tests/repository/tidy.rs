//! Checks the rules for the source code that the compiler can't check.
//!
//! The pure layers get time, randomness and the disk as values, so that tests can run a whole
//! cluster from one seed. A single `SystemTime::now()` would end that, so this test reads the
//! sources and finds it. Each message says what to do instead.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

use crate::docs::root;

/// Layers that must be functions of their inputs.
const PURE: [&str; 14] = [
    "src/util/encoding.rs",
    "src/util/units.rs",
    "src/util/format.rs",
    "src/types",
    "src/request",
    "src/acl",
    "src/commands",
    "src/lua",
    "src/raft",
    "src/fsm",
    "src/wal",
    "src/protocol",
    "src/replica",
    "tests/support/faulty_disk.rs",
];

/// Names that the pure layers must not use, and what to do instead.
const FORBIDDEN: [(&str, &str); 12] = [
    ("tokio", "only `server` and `client` may wait; return what is to be done as a value"),
    ("std::net", "sockets belong to `server`; take the bytes as a value"),
    ("std::fs", "go through the `Disk` seam; only `wal/disk.rs` implements it on files"),
    ("std::thread", "threads belong to `server`"),
    ("Instant::now", "take `now: Time` as a parameter; the server reads the clock"),
    ("SystemTime::now", "take the wall clock as a value; the server reads it"),
    ("rand::rng()", "use a generator seeded from `Config`"),
    ("thread_rng", "use a generator seeded from `Config`"),
    ("rand::random", "use a generator seeded from `Config`"),
    (
        "std::collections::HashMap",
        "its order differs from run to run; use BTreeMap, or hashbrown with a fixed hasher and no iteration",
    ),
    ("std::collections::HashSet", "its order differs from run to run; use BTreeSet"),
    ("RandomState", "hash with fixed keys, so that runs repeat"),
];

/// For each layer, the modules that it may import. A file belongs to the innermost layer that
/// contains it. An imported layer doesn't include the layers within it, and each goes by the last
/// part of its path.
const LAYERS: [(&str, &str); 28] = [
    ("os", ""),
    ("util", ""),
    ("util/units", ""),
    ("util/address", ""),
    ("util/command_line", "address"),
    ("util/mutants", ""),
    ("util/encoding", ""),
    ("util/format", "encoding"),
    ("tls", "os"),
    ("types/collection", "encoding"),
    ("types/slots", "encoding"),
    ("types", "encoding format collection slots"),
    ("request", "encoding format collection slots types"),
    ("acl", "encoding types request format"),
    ("commands", "encoding format units collection types request acl"),
    ("lua", "encoding format types request acl commands"),
    ("raft", "encoding format"),
    ("fsm", "encoding format collection types request acl"),
    ("wal", "encoding format raft"),
    ("protocol", "encoding format units collection types request acl commands"),
    ("client", "address format request protocol tls"),
    ("replica/group", "address encoding format types request acl commands lua raft fsm"),
    ("replica/shards", "encoding format collection types request acl commands raft fsm group"),
    ("replica/router", "format types request acl raft group shards"),
    ("replica/peer", "encoding format types request acl protocol raft group"),
    ("replica/lifecycle", "address request raft wal group router protocol peer"),
    ("replica/storage", "encoding format types request raft fsm wal group"),
    (
        "server/frontend",
        "address format types request acl commands group router protocol peer tls os",
    ),
];

/// The folders whose parts may import each other in no circle. [`part_of`] says what a part is.
const WITHOUT_CIRCLES: [&str; 8] = [
    "fsm",
    "replica/shards",
    "replica/group",
    "replica/router",
    "server/frontend",
    "server",
    "commands",
    "lua/libraries",
];

/// Files that only add methods to the type of another file, and so count as a part of that one.
const CONTINUATIONS: [(&str, &str); 5] = [
    ("server/frontend/pipeline/delays", "server/frontend/pipeline/pipeline"),
    ("server/frontend/pipeline/fence", "server/frontend/pipeline/pipeline"),
    ("server/frontend/pipeline/lone_requests", "server/frontend/pipeline/pipeline"),
    ("server/frontend/pipeline/pauses", "server/frontend/pipeline/pipeline"),
    ("server/frontend/pipeline/waiting_reads", "server/frontend/pipeline/pipeline"),
];

/// Returns all Rust files of the project.
pub fn all_sources() -> impl Iterator<Item = PathBuf> {
    let folders =
        ["src", "tools/cachecli", "tools/bench/src", "tools/fuzz/src", "tools/soak/src", "tests"];
    folders.into_iter().flat_map(sources)
}

/// Returns every Rust file at or below a path of the project.
fn sources(path: &str) -> Vec<PathBuf> {
    let path = root().join(path);
    if path.is_file() {
        return vec![path];
    }
    let mut found = Vec::new();
    let mut folders = vec![path];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// Returns the lines of code, without comments and without the tests at the end.
fn code(path: &Path) -> Vec<(usize, String)> {
    if path.file_name().is_some_and(|name| name == "tests.rs") {
        return Vec::new();
    }
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().enumerate().map(|(i, line)| (i + 1, line));
    lines
        .take_while(|(_, line)| line.trim() != "#[cfg(test)]" || !is_last_item(&text))
        .map(|(i, line)| (i, line.split("//").next().unwrap_or_default().to_owned()))
        .collect()
}

/// Whether the first `#[cfg(test)]` begins the tests at the end of the file.
fn is_last_item(text: &str) -> bool {
    let Some((_, rest)) = text.split_once("#[cfg(test)]\n") else { return false };
    rest.starts_with("mod tests {")
}

pub fn short(path: &Path) -> String {
    path.strip_prefix(root()).unwrap().display().to_string()
}

/// Returns this code, followed by each path that it imports in braces, written out in full.
fn with_full_paths(code: &str) -> String {
    let mut text = code.to_owned();
    for (at, keyword) in code.match_indices("use ") {
        for path in take_paths(&mut &code[at + keyword.len()..]) {
            text += &format!("\n{}", path.replace('/', "::"));
        }
    }
    text
}

/// Returns the rows of [`FORBIDDEN`] whose names this code uses.
fn impurities(code: &str) -> Vec<(&'static str, &'static str)> {
    let text = with_full_paths(code);
    FORBIDDEN.into_iter().filter(|(name, _)| text.contains(name)).collect()
}

#[test]
fn pure_layers_are_functions_of_their_inputs() {
    let mut wrong = Vec::new();
    for file in PURE.iter().flat_map(|layer| sources(layer)) {
        let text = String::from_iter(code(&file).into_iter().map(|(_, line)| line + "\n"));
        for (name, instead) in impurities(&text) {
            let is_allowed = name == "std::fs" && short(&file) == "src/wal/disk.rs";
            if !is_allowed {
                wrong.push(format!("{}: `{name}`: {instead}", short(&file)));
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn impure_names_are_found_in_any_form_of_import() {
    let names = |code| Vec::from_iter(impurities(code).into_iter().map(|(name, _)| name));
    assert_eq!(names("let file = std::fs::read(path);"), ["std::fs"]);
    assert_eq!(names("use std::{fs, net};"), ["std::net", "std::fs"]);
    assert_eq!(names("use std::{\n    io,\n    thread::{self, sleep},\n};"), ["std::thread"]);
    assert_eq!(names("use std::collections::{BTreeMap, HashSet};"), ["std::collections::HashSet"]);
    assert_eq!(names("use rand::{Rng, random as pick};"), ["rand::random"]);
    assert!(names("use std::{fmt, io};").is_empty());
}

/// Reads the path or the tree of paths at the start of `text`: `a/C` and `b` from `{a::C, b}`.
fn take_paths(text: &mut &str) -> Vec<String> {
    *text = text.trim_start();
    if text.starts_with('{') {
        let mut paths = Vec::new();
        while text.starts_with(['{', ',']) {
            *text = &text[1..];
            paths.extend(take_paths(text));
            *text = text.trim_start_matches(|c| !",}".contains(c));
        }
        *text = &text[1..];
        return paths;
    }
    let rest = text.trim_start_matches(|c: char| c.is_alphanumeric() || "_*".contains(c));
    let name = &text[..text.len() - rest.len()];
    let goes_on = rest.starts_with("::") && !rest.starts_with("::<");
    *text = rest.trim_start_matches(':');
    match name {
        "" => Vec::new(),
        _ if goes_on => take_paths(text).iter().map(|path| format!("{name}/{path}")).collect(),
        _ => vec![name.to_owned()],
    }
}

/// Returns the path of a file's module: `raft/log` for `src/raft/log.rs`.
fn module_of(file: &str) -> &str {
    file.trim_start_matches("src/").trim_end_matches(".rs").trim_end_matches("/mod")
}

/// Returns all that a file names through `crate` and `super`, as paths such as `raft/log/Log`.
fn imports(file: &str, code: &str) -> Vec<String> {
    let module = module_of(file);
    let resolve = |path: String| {
        let mut names: Vec<&str> = module.split('/').collect();
        for name in path.split('/') {
            match name {
                "crate" => names.clear(),
                "super" => _ = names.pop(),
                _ => names.push(name),
            }
        }
        names.join("/")
    };
    let starts = code.match_indices("crate::").chain(code.match_indices("super::"));
    let starts = starts.filter(|&(at, _)| !code[..at].ends_with("::"));
    // A visibility such as `pub(in crate::fsm)` imports nothing.
    let starts = starts.filter(|&(at, _)| !code[..at].ends_with("pub(in "));
    starts.flat_map(|(at, _)| take_paths(&mut &code[at..])).map(resolve).collect()
}

/// Returns the files of the product at or below a path in `src`, with their code.
fn product_code(path: &str) -> impl Iterator<Item = (String, String)> {
    let files = sources(&format!("src/{path}")).into_iter();
    let text = |file: &Path| code(file).into_iter().map(|(_, line)| line + "\n").collect();
    files.map(move |file| (short(&file), text(&file))).filter(|(file, _)| !file.contains("/tests"))
}

/// Returns the name of the innermost layer that contains an item, or else that of its top folder.
fn layer_of(item: &str) -> &str {
    let layers = LAYERS.iter().map(|&(layer, _)| layer).filter(|layer| is_within(item, layer));
    match layers.max_by_key(|layer| layer.len()) {
        Some(layer) => layer.rsplit('/').next().unwrap(),
        None => item.split('/').next().unwrap(),
    }
}

/// Returns the imports in the code of a file that its layer doesn't allow.
fn wrong_imports(file: &str, code: &str) -> Vec<String> {
    let own = layer_of(module_of(file));
    let Some((_, below)) = LAYERS.iter().find(|(layer, _)| layer_of(layer) == own) else {
        return Vec::new();
    };

    // The real disk isn't pure, and JSON gets its numbers from the system's C library.
    let needs_system = ["src/wal/disk.rs", "src/lua/libraries/json.rs"].contains(&file);
    let is_allowed = |layer: &str| {
        layer == own
            || below.split(' ').any(|name| name == layer)
            || (needs_system && layer == "os")
    };
    imports(file, code).into_iter().filter(|item| !is_allowed(layer_of(item))).collect()
}

#[test]
fn layers_import_only_what_lies_below() {
    let mut wrong = Vec::new();
    for (file, code) in product_code("") {
        for item in wrong_imports(&file, &code) {
            wrong.push(format!("{file} must not import `{item}`; see src/lib.rs"));
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn wrong_imports_are_found() {
    for (file, allowed, forbidden) in [
        ("server/frontend/mod.rs", "crate::replica::group::Input", "super::config::Flags"),
        ("server/frontend/net/mod.rs", "super::node", "crate::server::disk::Journal"),
        ("replica/group/core.rs", "crate::raft::Raft", "crate::replica::router::Router"),
        ("replica/group/mod.rs", "crate::types::Call", "crate::types::collection::Rows"),
        ("replica/router/turn.rs", "crate::util::format::Format", "crate::util::units"),
        ("types/slots/map.rs", "crate::util::encoding::Wire", "crate::types::Call"),
    ] {
        let count = |import| wrong_imports(&format!("src/{file}"), &format!("use {import};")).len();
        assert_eq!([count(allowed), count(forbidden)], [0, 1], "{file}");
    }
}

/// For each part of a folder, the other parts that it imports.
type ImportGraph<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Returns the part that defines an item, or `None` if the item is in none of these files.
///
/// Each file is a part, and `x.rs` includes the files in `x/`. Among the files of all of
/// `server`, each of its subfolders is one part.
fn part_of<'a>(files: &'a [(String, String)], item: &str) -> Option<&'a str> {
    let names = files.iter().map(|(file, _)| file.as_str());
    let mut enclosing = Vec::from_iter(names.filter(|file| is_within(item, module_of(file))));
    enclosing.sort_by_key(|file| module_of(file).len());

    let is_all_of_server = files.iter().any(|(file, _)| module_of(file) == "server");
    let is_whole = |file: &&&str| {
        !file.ends_with("/mod.rs") || (is_all_of_server && module_of(file) != "server")
    };
    let module = module_of(enclosing.iter().find(is_whole).or(enclosing.last())?);
    let continued = CONTINUATIONS.into_iter().find(|&(continuation, _)| continuation == module);
    Some(continued.map_or(module, |(_, main)| main))
}

fn is_within(item: &str, module: &str) -> bool {
    item.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the imports between the files of a folder, which are given with their code.
fn import_graph(files: &[(String, String)]) -> ImportGraph<'_> {
    let mut graph = ImportGraph::new();
    for (file, code) in files {
        let module = module_of(file);
        let part = part_of(files, module).unwrap();
        let imported = imports(file, code).into_iter().filter_map(|item| part_of(files, &item));
        graph.entry(part).or_default().extend(imported);

        // A `mod.rs` depends on the files that it declares. Otherwise its re-exports could hide a
        // circle.
        let parent = module.rsplit_once('/').and_then(|(parent, _)| part_of(files, parent));
        if let Some(parent) = parent {
            graph.entry(parent).or_default().insert(part);
        }
    }

    for (part, imported) in &mut graph {
        imported.remove(part);
    }
    graph
}

/// Returns the shortest chain of imports that leads from a part back to it.
fn circle_through<'a>(graph: &ImportGraph<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let mut reached = BTreeSet::new();
    let mut chains = VecDeque::from([vec![start]]);
    while let Some(chain) = chains.pop_front() {
        for &next in &graph[chain.last().unwrap()] {
            if !reached.insert(next) {
                continue;
            }
            let longer = [&chain[..], &[next]].concat();
            if next == start {
                return Some(longer);
            }
            chains.push_back(longer);
        }
    }
    None
}

/// Describes the shortest circle of imports between these files. One wrong import often closes
/// many circles, and the shortest shows best which import that is.
fn shortest_circle(files: &[(String, String)]) -> Option<String> {
    let graph = import_graph(files);
    let circles = graph.keys().filter_map(|part| circle_through(&graph, part));
    circles.min_by_key(Vec::len).map(|circle| circle.join(" -> "))
}

#[test]
fn the_files_of_a_folder_import_in_no_circle() {
    let circle_in = |folder| shortest_circle(&Vec::from_iter(product_code(folder)));
    let circles = Vec::from_iter(WITHOUT_CIRCLES.into_iter().filter_map(circle_in));
    assert!(
        circles.is_empty(),
        "\n{}\nImport an item from the file that defines it, or move what both need into a third file.\n",
        circles.join("\n")
    );
}

#[test]
fn circles_are_found() {
    // In this folder, `high` imports `middle`, which imports `sub/low`.
    let circle_with = |file: &str, import: &str| {
        let files = [
            ("a/mod.rs", ""),
            ("a/high.rs", "use super::{\n middle::{X as Y, Z},\n};"),
            ("a/middle.rs", ""),
            ("a/middle/inner.rs", "use super::X; let x = crate::a::sub::low::f(y);"),
            ("a/sub/mod.rs", ""),
            ("a/sub/low.rs", "pub(in crate::a) fn f() {}"),
            ("a/sub/top.rs", "use crate::a::high::{self};"),
        ];
        shortest_circle(&files.map(|(name, code)| {
            let added = if name == file { import } else { "" };
            (name.to_owned(), format!("{code} {added}"))
        }))
    };

    assert_eq!(circle_with("a/high.rs", "use super::sub::low::f; use crate::b::X;"), None);
    let circle = circle_with("a/sub/low.rs", "use super::super::high::X;");
    assert_eq!(circle.unwrap(), "a/high -> a/middle -> a/sub/low -> a/high");
    let circle = circle_with("a/middle/inner.rs", "use crate::a::high;");
    assert_eq!(circle.unwrap(), "a/high -> a/middle -> a/high");
    for import in ["use super::ReExported;", "use super::*;"] {
        assert_eq!(circle_with("a/high.rs", import).unwrap(), "a -> a/high -> a");
    }
}

#[test]
fn a_circle_within_the_front_end_is_found() {
    let files = [
        ("src/server/frontend/mod.rs", ""),
        ("src/server/frontend/client.rs", "use super::node::Node;"),
        ("src/server/frontend/node.rs", "use crate::server::frontend::client::Client;"),
    ];
    let circle = shortest_circle(&files.map(|(file, code)| (file.to_owned(), code.to_owned())));
    assert!(circle.unwrap().contains("client -> server/frontend/node"));
}

/// The ways in which code looks at the name of a command, or at its group.
const COMPARISONS: [&str; 10] = [
    "name ==",
    "name !=",
    "name.starts_with(",
    "name.ends_with(",
    "name.contains(",
    ".name, \"",
    "command ==",
    "command !=",
    ".is(0,",
    ".group",
];

/// Returns the names of the commands whose rows are in this code. A row has its arity behind them.
fn declared_commands(code: &str) -> Vec<String> {
    let name_of_row = |line: &str| {
        let (name, rest) = line.strip_prefix("    \"")?.split_once("\" ")?;
        rest.split(' ').next()?.parse::<i32>().ok().map(|_| name.to_owned())
    };
    code.lines().filter_map(name_of_row).collect()
}

/// Returns the texts with which this code compares a name, in a condition or in a `match`.
fn compared_names(code: &str) -> Vec<String> {
    let (mut found, mut end_of_match) = (Vec::new(), None);
    for line in code.lines() {
        let indent = line.len() - line.trim_start().len();
        end_of_match = end_of_match.filter(|&end| indent > end);
        let is_arm = end_of_match == Some(indent.saturating_sub(4));
        let is_format = ["format!(", "json!(", "bulks("].iter().any(|it| line.contains(it));
        if is_arm || (!is_format && COMPARISONS.iter().any(|it| line.contains(it))) {
            let pattern = line.split("=>").next().filter(|_| is_arm).unwrap_or(line);
            found.extend(pattern.split('"').skip(1).step_by(2).map(str::to_owned));
        }
        if line.contains("match ") && (line.ends_with("name {") || line.ends_with("command {")) {
            end_of_match = Some(indent);
        }
    }
    found
}

/// A list of names far from the rows is forgotten when a command is added. `acl` is exempt, because
/// it lies below the table and its rules are names.
#[test]
fn only_the_file_of_a_command_compares_its_name() {
    let files = Vec::from_iter(product_code(""));
    let all = Vec::from_iter(files.iter().flat_map(|(_, code)| declared_commands(code)));
    assert!(all.len() > 300, "only {} rows were recognised", all.len());
    let mut wrong = Vec::new();
    for (file, code) in &files {
        if file.starts_with("src/acl/") {
            continue;
        }
        // The files in the folder of a type belong to the file with its rows.
        let is_own = |other: &str| other == file || file.starts_with(&other.replace(".rs", "/"));
        let own_files = files.iter().filter(|(other, _)| is_own(other));
        let own = Vec::from_iter(own_files.flat_map(|(_, code)| declared_commands(code)));
        for text in compared_names(code).iter().filter(|text| text.len() > 2) {
            let is_meant = |name: &String| name.starts_with(text) || name.ends_with(text);
            if all.iter().any(is_meant) && !own.iter().any(is_meant) {
                wrong.push(format!(
                    "{file} compares with \"{text}\": add a fact to the command's row"
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn comparisons_of_names_are_found() {
    assert_eq!(compared_names("if spec.name.ends_with(\"publish\") {"), ["publish"]);
    assert_eq!(compared_names("matches!(it.name, \"get\" | \"set\")"), ["get", "set"]);
    let arms = "match spec.name {\n    \"time\" => f(\"x\"),\n}\nlet text = \"info\";";
    assert_eq!(compared_names(arms), ["time"]);
    assert_eq!(declared_commands("    \"GET key\"\n    \"get\" 2 [] [Read] => get;"), ["get"]);
}

/// Whether a line of code is written for some operating systems only.
fn names_a_system(line: &str) -> bool {
    const OF_SYSTEMS: [&str; 9] = [
        "std::os::",
        "libc::",
        "rustix::",
        "windows_sys::",
        "winapi_util::",
        "::unix::",
        "::windows::",
        "\"/proc/",
        "\"/sys/",
    ];
    // A condition on the CPU holds for all operating systems alike.
    let without_cpu = line.replace("target_arch", "");
    let is_condition = ["unix", "windows", "target_"].iter().any(|word| without_cpu.contains(word));
    (line.contains("cfg") && is_condition) || OF_SYSTEMS.iter().any(|name| line.contains(name))
}

#[test]
fn only_the_module_os_names_an_operating_system() {
    let mut wrong = Vec::new();
    let files = ["src", "tools/cachecli"].into_iter().flat_map(sources);
    for file in files.filter(|file| !short(file).starts_with("src/os/")) {
        for (line, _) in code(&file).iter().filter(|(_, text)| names_a_system(text)) {
            wrong.push(format!("{}:{line}: belongs in src/os", short(&file)));
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn names_of_systems_are_found() {
    for line in [
        "use std::os::fd::AsRawFd;",
        "#[cfg(not(windows))]",
        "if cfg!(target_os = \"linux\") {",
        "#[cfg(all(target_arch = \"x86_64\", target_env = \"gnu\"))]",
        "use tokio::signal::unix::signal;",
        "read_to_string(\"/proc/self/status\")",
    ] {
        assert!(names_a_system(line), "{line}");
    }
    for line in ["use crate::os::Readers;", "for pair in list.windows(2) {", "let unix_ms = 0;"] {
        assert!(!names_a_system(line), "{line}");
    }
}

/// Whether a line of code compares a format with a numbered one, or with a number.
fn compares_format(line: &str) -> bool {
    const OPERATORS: [&str; 6] = [" < ", " <= ", " > ", " >= ", " == ", " != "];
    const OTHER_WAYS: [&str; 5] = ["..", "..=", ".min(", ".max(", ".clamp("];
    let line = line.replace("crate::", "").replace("format::", "").replace("Some(", "");
    let is_compared = |(at, name): (usize, &str)| {
        let before = &line[..at];
        let after = line[at + name.len()..].trim_start_matches(|c: char| c.is_ascii_digit());
        let is_asked = before.contains("explain_too_old(") || before.contains("matches!(");
        let mut ways = OPERATORS.iter().chain(&OTHER_WAYS);
        is_asked || ways.any(|way| before.ends_with(way) || after.starts_with(way))
    };
    let compares_number = |number: &&str| {
        OPERATORS.iter().any(|operator| line.contains(&format!("{number}{operator}")))
    };
    line.match_indices("Format::V").any(is_compared)
        || ["format.0", "format().0", "reads.0"].iter().any(compares_number)
}

/// A number doesn't say why the format matters, and the places that must agree can't be found by it.
#[test]
fn code_asks_for_a_feature_and_not_for_the_number_of_a_format() {
    let mut wrong = Vec::new();
    for file in ["src", "tools/cachecli"].into_iter().flat_map(sources) {
        let name = short(&file);
        if name == "src/util/format.rs" || name.contains("/tests") {
            continue;
        }
        for (line, _) in code(&file).iter().filter(|(_, text)| compares_format(text)) {
            wrong.push(format!(
                "{name}:{line}: ask `format.has(Feature::…)`; see src/util/format.rs"
            ));
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

/// Anywhere else, a row of that table would keep an old format running, and not only readable.
#[test]
fn only_code_that_reads_or_applies_stored_data_asks_for_old_formats() {
    const READERS: [&str; 8] = [
        "src/util/format.rs",
        "src/fsm/",
        "src/types/",
        "src/acl/",
        "src/wal/",
        "src/raft/entry.rs",
        "src/request/batch.rs",
        "src/replica/group/auth/key_ring.rs",
    ];
    // These parts of `fsm` only decide what a leader proposes.
    const PROPOSERS: [&str; 2] = ["src/fsm/costs", "src/fsm/speculative"];

    let mut wrong = Vec::new();
    for file in ["src", "tools/cachecli"].into_iter().flat_map(sources) {
        let name = short(&file);
        let is_in = |places: &[&str]| places.iter().any(|place| name.starts_with(place));
        if is_in(&READERS) && !is_in(&PROPOSERS) {
            continue;
        }
        for (line, _) in code(&file).iter().filter(|(_, text)| text.contains("Stored::")) {
            wrong.push(format!("{name}:{line}: every running cluster has this; delete the gate"));
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn comparisons_of_formats_are_found() {
    for line in [
        "if core.latest_format() >= Format::V2 {",
        "crate::util::format::Format::V4 > format",
        "raft.format() >= Some(Format::V2)",
        "(Format::V2..Format::V5).contains(&format)",
        "program.explain_too_old(name, Format::V2)",
        "self.format.0 < 3",
    ] {
        assert!(compares_format(line), "{line}");
    }
    for line in ["since: Format::V8 => Query(find)", "if format >= Format::FLOOR {"] {
        assert!(!compares_format(line), "{line}");
    }
}

/// Whether a line compares with a literal that begins with two words in lower case.
fn compares_sentence(line: &str) -> bool {
    let is_sentence = |rest: &str| {
        let literal = rest.split('"').next().unwrap_or_default().trim();
        literal.starts_with(char::is_lowercase) && literal.contains(' ')
    };
    let comparisons =
        ["_with(\"", "contains(\"", "_prefix(\"", "_suffix(\"", "== \"", "!= \"", "== Some(\""];
    comparisons.iter().any(|comparison| line.split(comparison).skip(1).any(is_sentence))
}

#[test]
fn only_one_module_decides_by_a_sentence() {
    assert!(compares_sentence(r#"warning.starts_with("not serving")"#));
    assert!(!compares_sentence(r#"error.starts_with("ERR unknown command")"#));

    let mut wrong = Vec::new();
    for file in ["src", "tools/cachecli"].into_iter().flat_map(sources) {
        let name = short(&file);
        if name == "src/request/released.rs" || name.contains("/tests") {
            continue;
        }
        for (line, _) in code(&file).iter().filter(|(_, text)| compares_sentence(text)) {
            wrong.push(format!("{name}:{line}: use a type, or ask src/request/released.rs"));
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn the_product_has_only_the_true_rules() {
    let mut wrong = Vec::new();
    let files = ["src", "tools/cachecli"].into_iter().flat_map(sources);
    for file in files.filter(|file| !short(file).starts_with("src/util/mutants")) {
        for (line, _) in code(&file).iter().filter(|(_, text)| text.contains("Mutant")) {
            wrong.push(format!("{}:{line}: write the hook in tests/mutants", short(&file)));
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn every_file_begins_with_a_summary() {
    let silent: Vec<String> = all_sources()
        .filter(|file| !fs::read_to_string(file).unwrap().starts_with("//!"))
        .map(|file| {
            format!("{}: begin with `//!`: what it is, the idea, the pitfalls", short(&file))
        })
        .collect();
    assert!(silent.is_empty(), "\n{}\n", silent.join("\n"));
}

/// Counts neither tests, comments nor blank lines, so that explaining code never makes it too long.
fn lines_of_code(file: &Path) -> usize {
    code(file).iter().filter(|(_, text)| !text.trim().is_empty()).count()
}

#[test]
fn comments_and_blank_lines_do_not_count_for_the_length() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "//! A file.\n\n/// A function.\nfn f() {\n    // Why.\n\n} // The end.\n")
        .unwrap();
    assert_eq!(lines_of_code(file.path()), 2);
}

#[test]
fn no_file_is_too_long() {
    const LIMIT: usize = 500;
    let long: Vec<String> = sources("src")
        .iter()
        .map(|file| (short(file), lines_of_code(file)))
        .filter(|&(_, lines)| lines > LIMIT)
        .map(|(file, lines)| {
            format!("{file}: {lines} lines of code; split what is over {LIMIT} by job")
        })
        .collect();
    assert!(long.is_empty(), "\n{}\n", long.join("\n"));
}

#[test]
fn lints_are_switched_off_only_with_a_reason() {
    let mut wrong = Vec::new();
    for file in all_sources() {
        if short(&file) == "tests/repository/tidy.rs" {
            continue;
        }
        for (i, line) in fs::read_to_string(&file).unwrap().lines().enumerate() {
            if line.trim_start().starts_with("#[allow(")
                || line.trim_start().starts_with("#![allow(")
            {
                let at = format!("{}:{}", short(&file), i + 1);
                wrong.push(format!("{at}: use `#[expect(…, reason = \"…\")]`"));
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}
