//! Tests our build script and our profiles, on a tiny program that builds in a second.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use crate::docs::read;

const PROGRAM: &str = r#"fn main() {
    let overflows = std::panic::catch_unwind(|| std::hint::black_box(u8::MAX) + 1).is_err();
    println!("{}", env!("RAFTCACHE_SOURCE"));
    println!("{}", env!("RAFTCACHE_BUILT_MS"));
    println!("unoptimized: {}, checks overflows: {overflows}", cfg!(unoptimized));
}"#;

/// The repository of that program.
struct Project(TempDir);

impl Project {
    fn new() -> Self {
        let manifest = read("Cargo.toml");
        let profiles = &manifest[manifest.find("[profile.").unwrap()..];
        let package = "[package]\nname = 'tiny'\nedition = '2024'\nbuild = 'tools/build.rs'";

        let project = Self(tempfile::tempdir().unwrap());
        for (name, text) in [
            ("Cargo.toml", format!("{package}\n{profiles}")),
            ("tools/build.rs", read("tools/build.rs")),
            ("src/main.rs", PROGRAM.to_owned()),
        ] {
            let path = project.0.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        project.run("git", "init");
        project
    }

    /// Returns the standard output and the standard error of a command.
    fn run(&self, program: &str, args: &str) -> (String, String) {
        let mut command = Command::new(program);
        command.args(args.split(' ')).current_dir(self.0.path());
        command.env("CARGO_TARGET_DIR", self.0.path().join("build"));
        command
            .env("GIT_CONFIG_GLOBAL", "/dev/null")
            .env("GIT_COMMITTER_DATE", "@1700086400 +0000");

        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    }

    /// Makes an empty commit, and returns its name.
    fn commit(&self) -> String {
        self.run("git", "-c user.name=a -c user.email=a@b commit --allow-empty --message=prose");
        let (name, _) = self.run("git", "rev-parse --short=7 HEAD");
        name.trim().to_owned()
    }

    /// Returns what the program prints, and whether it had to be compiled.
    fn build(&self, profile: &str) -> (String, bool) {
        let (printed, log) = self.run(env!("CARGO"), &format!("run --offline --profile {profile}"));
        (printed, log.contains("Compiling"))
    }
}

#[test]
fn a_commit_compiles_only_the_builds_that_name_it() {
    let project = Project::new();
    project.commit();

    for profile in ["dev", "sim", "optimized", "release", "lto"] {
        project.build(profile);
        let commit = project.commit();
        let (printed, has_compiled) = project.build(profile);

        let names_commit = matches!(profile, "release" | "lto");
        assert_eq!(has_compiled, names_commit, "{profile}");
        assert_eq!(printed.starts_with(&commit), names_commit, "{profile}: {printed}");
        assert!(printed.contains("\n1700000000000\n"), "{profile} lacks the bound for clocks");
    }
}

#[test]
fn both_tiers_check_overflows_and_only_the_first_shares_the_build_of_the_demo() {
    let project = Project::new();
    let (demo, _) = project.build("dev");
    assert!(demo.ends_with("unoptimized: true, checks overflows: true\n"), "{demo}");
    assert_eq!(project.build("test"), (demo, false));

    let (second_tier, _) = project.build("sim");
    assert!(second_tier.ends_with("unoptimized: false, checks overflows: true\n"), "{second_tier}");
}
