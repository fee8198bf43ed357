//! Collects what the figures depend on: the machine, its disk, the versions, and the commit.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::rows::median;
use crate::servers::ours::Binaries;
use crate::servers::{etcd, memcached, redis};
use crate::{Outcome, Settings};

/// Returns names and facts in the order in which they are shown.
pub fn collect(settings: &Settings) -> Outcome<Vec<(&'static str, String)>> {
    let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let cores = std::thread::available_parallelism()?;
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let memory_kb = memory.split_whitespace().nth(1).and_then(|kb| kb.parse::<u64>().ok());
    let dir = settings.dir.display().to_string();
    let orelse = |version: Outcome<String>| version.unwrap_or_else(|why| why.to_string());
    Ok(vec![
        ("commit", output_of("git", &["describe", "--always", "--dirty"])),
        ("date", output_of("date", &["-u", "+%F %R UTC"])),
        ("processor", format!("{cores} cores, {}", model.map_or("unknown", |(_, model)| model))),
        ("memory", format!("{:.0} GB", memory_kb.unwrap_or_default() as f64 / 1e6)),
        ("system", output_of("uname", &["-sr"])),
        ("file system", output_of("stat", &["-f", "-c", "%T", &dir])),
        ("fdatasync of 4 KiB", format!("{:.0} µs, the median of 200", sync_us(&settings.dir)?)),
        ("raftcache", settings.binaries.version()?),
        ("build", settings.build_name.clone()),
        ("the last release", orelse(settings.release().and_then(Binaries::version))),
        ("redis", orelse(redis::REDIS.version())),
        ("valkey", orelse(redis::VALKEY.version())),
        ("memcached", orelse(memcached::version())),
        ("etcd", orelse(etcd::version())),
    ])
}

/// Returns the output of a program.
fn output_of(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    output.map_or("unknown".to_owned(), |output| {
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    })
}

/// Returns the median time, in microseconds, that the disk takes to sync 4 KiB more of a file.
pub fn sync_us(dir: &Path) -> Outcome<f64> {
    let path = dir.join("sync");
    let mut file = File::create(&path)?;
    let mut times = Vec::new();
    for _ in 0..200 {
        let begun = Instant::now();
        file.write_all(&[0; 4096])?;
        file.sync_data()?;
        times.push(begun.elapsed().as_secs_f64() * 1e6);
    }
    fs::remove_file(path)?;
    Ok(median(&times).expect("there are 200"))
}
