//! The coverage-guided fuzzer of `make fuzz`. All targets share one binary, because the instrumented
//! library takes long to build. libFuzzer has the `main` function, and reads the arguments.
//!
//! | variable | meaning |
//! |---|---|
//! | `FUZZ_TARGET` | the target to run; without it, the binary prints the names of all |
//! | `FUZZ_CORPUS` | a folder into which the target's seeds are written at the start |
//!
//! A target adds the checksums to its input, so that mutations reach the fields behind them. It uses
//! no files and no sockets. A finding is a panic, a report of the sanitizer, or an input that exceeds
//! the limits on time and memory in `run.sh`.

#![no_main]

mod clients;
mod disk;
mod input;
mod log;
mod lua;
mod node;
mod peer;
mod rdb;
mod redis_conf;
mod samples;
mod snapshot;

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, process};

struct Target {
    name: &'static str,
    /// Panics if the input violates a property.
    check: fn(&[u8]),
    /// Makes the inputs from which the fuzzer starts.
    seeds: fn() -> Vec<Vec<u8>>,
}

static TARGETS: &[Target] = &[
    Target { name: "resp", check: clients::check_resp, seeds: clients::resp_seeds },
    Target { name: "binary", check: clients::check_binary, seeds: clients::binary_seeds },
    Target { name: "http", check: clients::check_http, seeds: clients::http_seeds },
    Target { name: "text", check: clients::check_text, seeds: clients::text_seeds },
    Target { name: "peer", check: peer::check, seeds: peer::seeds },
    Target { name: "log", check: log::check_recovery, seeds: log::recovery_seeds },
    Target { name: "log_entry", check: log::check_entry, seeds: log::entry_seeds },
    Target { name: "snapshot", check: snapshot::check, seeds: snapshot::seeds },
    Target { name: "rdb_file", check: rdb::check_file, seeds: rdb::file_seeds },
    Target { name: "rdb_payload", check: rdb::check_payload, seeds: rdb::payload_seeds },
    Target { name: "redis_conf", check: redis_conf::check, seeds: redis_conf::seeds },
    Target { name: "lua_libraries", check: lua::check_libraries, seeds: lua::library_seeds },
    Target { name: "lua_scripts", check: lua::check_script, seeds: lua::script_seeds },
];

static SELECTED: LazyLock<&Target> = LazyLock::new(|| {
    let Ok(name) = env::var("FUZZ_TARGET") else {
        let names: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
        println!("{}", names.join(" "));
        process::exit(0);
    };
    TARGETS.iter().find(|target| target.name == name).expect("FUZZ_TARGET names a target")
});

fn write_seeds(target: &Target) {
    let Some(corpus) = env::var_os("FUZZ_CORPUS") else { return };
    for (number, seed) in (target.seeds)().into_iter().enumerate() {
        let path = Path::new(&corpus).join(format!("seed-{number}"));
        fs::write(path, seed).expect("FUZZ_CORPUS names a writable folder");
    }
}

libfuzzer_sys::fuzz_target!(init: write_seeds(&SELECTED), |input: &[u8]| (SELECTED.check)(input));
