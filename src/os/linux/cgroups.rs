//! Finds out how much memory the control groups of a container allow, and how much of it is free.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// The memory limit of this process' container, or `u64::MAX` if it has none.
pub fn container_memory_bytes() -> u64 {
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    container_limit(Path::new("/proc/meminfo"), Path::new("/sys/fs/cgroup"), &groups)
}

/// The lowest limit that a container shows in its files, or `u64::MAX` if they have none.
fn container_limit(meminfo: &Path, root: &Path, groups: &str) -> u64 {
    // LXC hides the control group that has the limit, and shows that as the total memory instead.
    // The system call for the total still tells that of the host.
    let total_kib = number_in(meminfo, "MemTotal:").filter(|&kib| kib > 0);
    let total_bytes = total_kib.map_or(u64::MAX, |kib| kib.saturating_mul(1024));
    total_bytes.min(cgroup_limit(root, groups))
}

/// The lowest memory limit of the control groups of a process and of all groups above them, or
/// `u64::MAX` if none has one. A container may see its own group at the `root`, whatever its path.
fn cgroup_limit(root: &Path, groups: &str) -> u64 {
    limited_cgroups(root, groups).iter().map(|group| group.limit_bytes).min().unwrap_or(u64::MAX)
}

/// The memory that the machine and the container have free now; `None` if the system doesn't tell.
/// Cached files count as free.
pub fn free_memory_bytes() -> Option<u64> {
    let of_machine = number_in(Path::new("/proc/meminfo"), "MemAvailable:").map(|kib| kib << 10);
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    let groups = limited_cgroups(Path::new("/sys/fs/cgroup"), &groups);
    groups.iter().map(LimitedCgroup::free_bytes).chain(of_machine).min()
}

/// The number that follows a word at the beginning of a line of a file.
fn number_in(file: &Path, word: &str) -> Option<u64> {
    let text = read_to_string(file).ok()?;
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        if words.next()? != word {
            return None;
        }
        words.next()?.parse().ok()
    })
}

/// A control group with a limit on memory.
struct LimitedCgroup {
    folder: PathBuf,
    limit_bytes: u64,
}

impl LimitedCgroup {
    /// Reads a file that may hold the limit of its group. Returns `None` if it holds no number.
    fn read(file: &Path) -> Option<Self> {
        let limit_bytes = if file.ends_with("memory.stat") {
            // This includes the groups above that are out of sight, such as that of a task in ECS.
            number_in(file, "hierarchical_memory_limit")?
        } else {
            read_to_string(file).ok()?.trim().parse().ok()?
        };
        Some(Self { folder: file.parent()?.to_owned(), limit_bytes })
    }

    fn free_bytes(&self) -> u64 {
        let stat = |word| number_in(&self.folder.join("memory.stat"), word);
        // The second name is the one that cgroups v1 uses.
        let used_bytes = stat("anon").or_else(|| stat("total_rss")).unwrap_or(0);
        let shared_bytes = stat("total_shmem").or_else(|| stat("shmem")).unwrap_or(0);
        self.limit_bytes.saturating_sub(used_bytes + shared_bytes)
    }
}

/// Finds the limits of a process' groups and of their ancestors. `groups` has the lines of
/// `/proc/self/cgroup`, each of the form `ID:CONTROLLERS:PATH`.
fn limited_cgroups(root: &Path, groups: &str) -> Vec<LimitedCgroup> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let [_, controllers, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        let (mount, names): (_, &[_]) = match controllers {
            "" => ("", &["memory.max", "memory.high"]),
            // In version 1, each controller has a tree of its own.
            _ if controllers.split(',').any(|controller| controller == "memory") => {
                ("memory", &["memory.limit_in_bytes", "memory.stat"])
            }
            _ => continue,
        };

        for group in Path::new(path.trim_start_matches('/')).ancestors() {
            files.extend(names.iter().map(|name| root.join(mount).join(group).join(name)));
        }
    }

    files.iter().filter_map(|file| LimitedCgroup::read(file)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_a_group_that_is_out_of_sight_counts() {
        const HOST: &str = "MemTotal:       67108864 kB\nMemFree:         1024 kB\n";
        const LXC: &str = "MemTotal:        1048576 kB\nMemFree:         1024 kB\n";
        const NO_LIMIT: u64 = 9_223_372_036_854_771_712;
        for (meminfo, of_parents, expected) in [
            (LXC, NO_LIMIT, 1 << 30),
            (HOST, 2 << 30, 2 << 30),
            (LXC, 1 << 29, 1 << 29),
            (HOST, NO_LIMIT, 64 << 30),
            ("MemTotal: 0 kB\n", 2 << 30, 2 << 30),
            ("MemTotal: many\n", 2 << 30, 2 << 30),
        ] {
            let root = tempfile::tempdir().unwrap();
            let write = |name, text: &str| std::fs::write(root.path().join(name), text).unwrap();
            std::fs::create_dir(root.path().join("memory")).unwrap();
            write("meminfo", meminfo);
            write("memory/memory.limit_in_bytes", &NO_LIMIT.to_string());
            let stat = format!("cache 7\nhierarchical_memory_limit {of_parents}\ntotal_rss 9\n");
            write("memory/memory.stat", &stat);

            let groups = "4:memory:/ecs/task/container\n";
            let found = container_limit(&root.path().join("meminfo"), root.path(), groups);
            assert_eq!(found, expected, "{meminfo} {of_parents}");
        }
    }

    #[test]
    fn the_lowest_limit_above_the_process_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("memory.max", "max"),
            ("pod/memory.max", "500"),
            ("pod/a/memory.max", "900"),
            ("pod/b/memory.high", "400"),
            ("memory/memory.limit_in_bytes", "700"),
        ] {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, format!("{limit}\n")).unwrap();
        }

        for (groups, expected) in [
            ("0::/pod/a\n", 500),
            ("0::/pod/b\n", 400),
            ("0::/\n", u64::MAX),
            ("5:cpu,cpuacct:/pod/a\n4:memory:/docker/unseen\n0::/\n", 700),
            ("", u64::MAX),
        ] {
            assert_eq!(cgroup_limit(root.path(), groups), expected, "{groups}");
        }
    }
}
