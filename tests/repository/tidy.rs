//! Checks the rules for the source code that the compiler can't check.
//!
//! The pure layers get time, randomness and the disk as values, so that tests can run a whole
//! cluster from one seed. A single `SystemTime::now()` would end that, so this test reads the
//! sources and finds it. Each message says what to do instead.

use std::fs;
use std::path::{Path, PathBuf};

use crate::docs::root;

/// Layers that must be functions of their inputs.
const PURE: [&str; 20] = [
    "src/encoding.rs",
    "src/units.rs",
    "src/format.rs",
    "src/collection",
    "src/slots",
    "src/types",
    "src/request",
    "src/acl",
    "src/commands",
    "src/lua",
    "src/raft",
    "src/fsm",
    "src/wal",
    "src/group",
    "src/shards",
    "src/router",
    "src/protocol",
    "src/lifecycle",
    "src/storage",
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

/// For each layer, the modules that it may import.
const LAYERS: [(&str, &str); 21] = [
    ("os", ""),
    ("mutants.rs", ""),
    ("encoding.rs", ""),
    ("format.rs", "encoding"),
    ("collection", "encoding"),
    ("slots", "encoding"),
    ("types", "encoding format collection slots"),
    ("request", "encoding format collection slots types"),
    ("acl", "encoding types request format"),
    ("commands", "encoding format units collection types request acl"),
    ("lua", "encoding format types request acl commands"),
    ("raft", "encoding format"),
    ("fsm", "encoding format collection types request acl old_paths"),
    ("wal", "encoding format raft"),
    ("group", "encoding format types request acl commands lua raft fsm old_paths"),
    ("shards", "encoding format collection types request acl commands raft fsm group"),
    ("router", "format types request acl raft group shards"),
    ("protocol", "encoding format units collection types request acl commands old_paths"),
    ("lifecycle", "address request raft wal group router protocol"),
    ("storage", "encoding format types request raft fsm wal group"),
    ("frontend", "address format types request acl commands group protocol tls os"),
];

/// The files of a folder, from the bottom up. A file may import only those before it, and not the
/// folder's own module, which is on top. A subfolder counts as a part of the file with its name,
/// unless its files are listed.
const FOLDERS: [(&str, &str); 8] = [
    (
        "fsm",
        "data/hash data/key_hash data/form data/item data/hasher data/prefetched data/heap data/expiry \
         data/slots data/database data/walk data/lookups data/store data/objects \
         entries/import_step entries/limits entries/origin entries/memory entries/command sessions \
         execution/view execution/answer_size execution/job execution/execute execution/edit \
         execution/operation execution/call execution/notify execution/import state serial \
         sharding/hidden sharding/moves sharding/maps sharding/shard sharding/common \
         apply query without_effect snapshot \
         costs/sizes costs/demand costs/forecast costs/calls costs/strings costs/growth costs/estimate \
         costs/replies costs/checks speculative/changes speculative/preview",
    ),
    (
        "shards",
        "errors pulse unsettled dedup_tables link health script_sources client_lists net messages receiver task compound route \
         ledger connection orders duties warnings turns",
    ),
    (
        "group",
        "auth/key_ring auth/key_holders integrity/acknowledged time/log_clock time/clock_note config \
         requests/ticket requests/key_hashes requests/pending requests/cutoff requests/applying requests/long_calls snapshots/jobs messages pushes tunnels effects capacity/key_usage capacity/eviction \
         capacity/allowance capacity/backlog capacity/ceiling capacity/headroom snapshots/disk_budget snapshots/log_growth \
         snapshots/wanted snapshots/window snapshots/download \
         requests/reads requests/writes requests/large_entry auth/early_users snapshots/replay \
         requests/interests core requests/key_reads requests/listener requests/start_progress \
         auth/key_rotation integrity/clone_check integrity/rollback_check time/offset \
         capacity/settings auth/passwords members/stopping requests/await_durable \
         members/disk_probe members/places members/removal \
         members/replacement members/lookup members/joining members/read_replicas members/rebuild members/upgrade \
         members/tasks members/lag integrity/hash_majority integrity/state_check capacity/outgrown snapshots/take snapshots/backups \
         snapshots/skip snapshots/transfer \
         capacity/victims admission/memory requests/deadlines requests/queues time/ticks \
         requests/apply speculation/limits speculation/running speculation/scripts speculation/dry_run \
         speculation/at_follower group status requests/committed requests/lease_reads requests/pacing \
         requests/order admission/arrival admission/route admission/without_entry admission/transactions \
         admission/bundles admission/own_removals admission/estimate admission/prepare admission/propose admission/offer",
    ),
    (
        "router",
        "outbox forwarding/id_map requests/hold forwarding/peers forwarding/relay requests/cluster_port \
         health/problems health/directory health/readiness \
         requests/backpressure requests/queued_writes requests/connection requests/connections requests/unsettled \
         blocking/wait_queues blocking/idle_entries blocking/waiter blocking/waiters blocking/fairness \
         tracking/trackers tracking/watches forwarding/ids forwarding/inquiries forwarding/remote requests/replies requests/bundles \
         requests/timeouts pubsub/delivery pubsub/topics pubsub/held_messages pubsub/starts \
         pubsub/subscribers health/events health/sentinel tracking/delayed_replies forwarding/forward router listeners \
         requests/stages requests/dispatch requests/arrival forwarding/from_peers turn",
    ),
    (
        "frontend",
        "limits reports/statistics reports/metrics pipeline/client_pause worker net/listener net/sockets \
         net/output net/refusal pipeline/replies logins/failures logins/gate host client thread_state \
         reports/monitors reports/named_clients node_state context reports/counting logins/revocation \
         pipeline net/encryption net/excess net/connection net/rounds",
    ),
    (
        "server",
        "error system config queues disk front_ends peers lifecycle demo offline event_loop",
    ),
    (
        "commands",
        "context/limits context/protocol context/slow_log context/statistics context/time \
         context/client_info context/denial_log context/node_context \
         reply/writer reply/lcs reply/shape pending_commands unknown syntax \
         known_scripts/lua known_scripts/reply known_scripts/known known_scripts/sources watched state plan known_scripts/eval \
         peek strings keys transaction connection/subscriptions permissions \
         connection/clients connection/tracking connection/settings \
         node/sentinel node/cluster node/role node/server node/info node/redis_settings node/config node/slow \
         node/acl describe table answer_limits effect before_exec exec continuation session native",
    ),
    ("lua/libraries", "stack call pattern strings bit structs message_pack json wide_integers"),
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

#[test]
fn pure_layers_are_functions_of_their_inputs() {
    let mut wrong = Vec::new();
    for file in PURE.iter().flat_map(|layer| sources(layer)) {
        for (line, text) in code(&file) {
            for (word, instead) in FORBIDDEN {
                let allowed = word == "std::fs" && short(&file) == "src/wal/disk.rs";
                if text.contains(word) && !allowed {
                    wrong.push(format!("{}:{line}: `{word}`: {instead}", short(&file)));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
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

/// Returns all that a file names through `crate` and `super`, as paths such as `raft/log/Log`.
fn imports(file: &str, code: &str) -> Vec<String> {
    let module = file.trim_start_matches("src/").trim_end_matches(".rs").trim_end_matches("/mod");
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
    starts.flat_map(|(at, _)| take_paths(&mut &code[at..])).map(resolve).collect()
}

/// Returns the files of the product at or below a path in `src`, with their code.
fn product_code(path: &str) -> impl Iterator<Item = (String, String)> {
    let files = sources(&format!("src/{path}")).into_iter();
    let text = |file: &Path| code(file).into_iter().map(|(_, line)| line + "\n").collect();
    files.map(move |file| (short(&file), text(&file))).filter(|(file, _)| !file.contains("/tests"))
}

#[test]
fn layers_import_only_what_lies_below() {
    let mut wrong = Vec::new();
    for (layer, below) in LAYERS {
        for (file, code) in product_code(layer) {
            // The codec for messages between nodes has to know those messages.
            let more = if file.starts_with("src/protocol/peer") { "raft group" } else { "" };
            // The real disk isn't pure, and JSON gets its numbers from the system's C library.
            let needs_system = ["src/wal/disk.rs", "src/lua/libraries/json.rs"].contains(&&*file);
            let more = if needs_system { "os" } else { more };
            let allowed = format!("{} {below} {more}", layer.trim_end_matches(".rs"));
            for name in imports(&file, &code) {
                if !allowed.split_whitespace().any(|module| Path::new(&name).starts_with(module)) {
                    wrong.push(format!("{file} must not import `{name}`; see src/lib.rs"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

/// Returns what a file imports from its folder against the `order` of the files. `inner` is the
/// file's path in the folder, without `.rs`.
fn imports_from_above(folder: &str, order: &str, inner: &str, code: &str) -> Vec<String> {
    let place = |path: &str| order.split(' ').position(|name| Path::new(path).starts_with(name));
    let own = place(inner).unwrap_or_else(|| panic!("add `{inner}` of {folder} to FOLDERS"));
    let imports = imports(&format!("{folder}/{inner}"), code);
    let within = imports.iter().filter_map(|path| path.strip_prefix(&format!("{folder}/")));
    within.filter(|path| place(path).is_none_or(|it| it > own)).map(str::to_owned).collect()
}

#[test]
fn the_files_of_a_folder_import_in_no_circle() {
    let mut wrong = Vec::new();
    for (folder, order) in FOLDERS {
        for (file, code) in product_code(folder) {
            let inner = file[format!("src/{folder}/").len()..].trim_end_matches(".rs");
            // The module of a subfolder has a place only if that is listed as a whole.
            let is_listed = order.split(' ').any(|name| Path::new(inner).starts_with(name));
            if file.ends_with("/mod.rs") && !is_listed {
                continue;
            }
            for name in imports_from_above(folder, order, inner, &code) {
                wrong.push(format!("{file} imports `{name}`, which is not below it in FOLDERS"));
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn circles_are_found() {
    let found = |inner, code| imports_from_above("a/b", "low middle high", inner, code);
    assert_eq!(found("middle", "use super::{\n low::{X, Y},\n high,\n};"), ["high"]);
    assert_eq!(found("middle", "let x = crate::a::b::high::f(super::low::X, y);"), ["high/f"]);
    assert_eq!(found("high", "use super::FromTheModule; use super::*;"), ["FromTheModule", "*"]);
    assert_eq!(found("low/part", "use super::X; use super::super::middle::Y;"), ["middle/Y"]);
    let found = |code| imports_from_above("a", "part/low core part/high", "core", code);
    assert_eq!(found("use super::part::{low::X as Y, high::{self}};"), ["part/high/self"]);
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
/// it lies below the table and its rules are names. So is the code that only old formats need.
#[test]
fn only_the_file_of_a_command_compares_its_name() {
    let files = Vec::from_iter(product_code(""));
    let all = Vec::from_iter(files.iter().flat_map(|(_, code)| declared_commands(code)));
    assert!(all.len() > 300, "only {} rows were recognised", all.len());
    let mut wrong = Vec::new();
    for (file, code) in &files {
        if file.starts_with("src/acl/") || file.starts_with("src/commands/known_scripts/") {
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
        if name == "src/format.rs" || name.contains("/tests") {
            continue;
        }
        for (line, _) in code(&file).iter().filter(|(_, text)| compares_format(text)) {
            wrong.push(format!("{name}:{line}: ask `format.has(Feature::…)`; see src/format.rs"));
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn comparisons_of_formats_are_found() {
    for line in [
        "if core.latest_format() >= Format::V2 {",
        "crate::format::Format::V4 > format",
        "raft.format() >= Some(Format::V2)",
        "(Format::V2..Format::V5).contains(&format)",
        "program.explain_too_old(name, Format::V2)",
        "self.format.0 < 3",
    ] {
        assert!(compares_format(line), "{line}");
    }
    for line in ["since: Format::V4 => Query(find)", "Self::Many(_) => Format::V2,"] {
        assert!(!compares_format(line), "{line}");
    }
}

/// A look-up in that map can miss, and then silently gives the defaults.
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
fn only_run_reads_the_global_map_of_settings() {
    let mut readers = Vec::new();
    for (file, code) in product_code("").filter(|(file, _)| file != "src/server/config/extras.rs") {
        readers.extend(code.matches("reunite").map(|_| file.clone()));
    }
    assert_eq!(readers, ["src/server/mod.rs"], "take `Settings` as a parameter");
}

#[test]
fn the_product_has_only_the_true_rules() {
    let mut wrong = Vec::new();
    let files = ["src", "tools/cachecli"].into_iter().flat_map(sources);
    for file in files.filter(|file| !short(file).starts_with("src/mutants")) {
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
