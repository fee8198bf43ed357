//! Tests the profile-guided build: its training on the test binaries, and its script with
//! stand-ins for the toolchain.

#![cfg(target_os = "linux")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use tempfile::TempDir;

use crate::tools::find;

const DIST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/dist");
const RUNTIME: &str = "lib/libprofiler_builtins-0.rlib";

/// A folder with stand-ins for the tools. They log the builds and trainings in the file `calls`.
struct Toolchain(TempDir);

impl Toolchain {
    fn new() -> Self {
        let toolchain = Self(tempfile::tempdir().unwrap());
        toolchain.put(RUNTIME, "");
        toolchain.put(
            "bin/rustc",
            r#"[ $1 = -vV ] && printf 'host: cpu\nLLVM version: 999.1\n' || echo "$ROOT/lib""#,
        );
        toolchain.put("bin/cargo", r#"echo "$CARGO_ENCODED_RUSTFLAGS $*" >>"$ROOT/calls""#);
        toolchain.put("bin/python3", r#"echo train >>"$ROOT/calls"; mkdir "$ROOT/pgo/raw""#);
        toolchain
            .put("bin/llvm-profdata", r#"[ $1 = merge ] && touch "$3"; echo LLVM version 999.0"#);
        for name in ["cached", "cachecli"] {
            toolchain.put(&format!("lto/{name}"), "plain");
            toolchain.put(&format!("pgo/cpu/lto/{name}"), "guided");
        }
        toolchain
    }

    fn put(&self, path: &str, script: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, format!("#!/bin/sh\n{script}")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.0.path().join(path)).unwrap_or_default()
    }

    fn build(&self) -> Output {
        let root = self.0.path();
        let path = format!("{}/bin:{}", root.display(), std::env::var("PATH").unwrap());
        let mut script = Command::new("bash");
        script.env_clear().env("PATH", path).env("ROOT", root);
        script.arg(format!("{DIST}/pgo.sh")).arg(root).output().unwrap()
    }
}

#[test]
fn the_training_runs_on_this_version() {
    let Some(python) = find("python3") else { return };
    let programs = Path::new(env!("CARGO_BIN_EXE_cached")).parent().unwrap();

    let mut training = Command::new(python);
    training.arg("-B").arg(format!("{DIST}/training/train.py")).arg(programs);
    let output = training.arg("--scale=0.02").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn without_a_tool_the_build_keeps_its_other_settings_and_says_so() {
    let other_llvm = Toolchain::new();
    other_llvm.put("bin/llvm-profdata", "echo LLVM version 14.0");
    let no_runtime = Toolchain::new();
    fs::remove_file(no_runtime.0.path().join(RUNTIME)).unwrap();

    for (toolchain, missing) in [(other_llvm, "llvm-profdata"), (no_runtime, "profiler runtime")] {
        let output = toolchain.build();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{said}");
        assert!(said.contains("not profile-guided") && said.contains(missing), "{said}");
        assert!(toolchain.read("calls").starts_with(" build --locked --profile lto --bins"));
        assert!(toolchain.read("packaged/cached").ends_with("plain"));
        assert_eq!(toolchain.read("packaged/BUILD"), "release\n");
    }
}

#[test]
fn only_a_changed_binary_is_trained_again() {
    let toolchain = Toolchain::new();
    for (binary, trainings) in [("first", 1), ("first", 1), ("second", 2)] {
        toolchain.put("pgo/cpu/lto/cached", binary);
        let output = toolchain.build();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(toolchain.read("calls").matches("train\n").count(), trainings);
        assert!(toolchain.read("packaged/cached").ends_with(binary));
        assert_eq!(toolchain.read("packaged/BUILD"), "profile-guided\n");
        assert!(!toolchain.read("calls").contains("--release"), "packages need the profile lto");
    }
}

#[test]
fn a_training_that_fails_is_an_error() {
    let toolchain = Toolchain::new();
    toolchain.put("bin/python3", "exit 7");
    assert_eq!(toolchain.build().status.code(), Some(7));
    assert_eq!(toolchain.read("packaged/BUILD"), "");
}
