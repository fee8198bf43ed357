//! Small disks that can be filled up.
//!
//! Each is a file system in memory, in a mount namespace of its own. This needs no privileges on
//! systems that let users create namespaces. On others, the tests are skipped. A disk with a real
//! file system is an image on a loop device, which only root can mount.
//!
//! An idle process keeps the namespace, so the files survive when the node is killed. This process
//! exits with the test, however the test ends.

use std::fs::File;
use std::io::{BufRead, BufReader, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::{Cluster, Node};
use crate::support::tools;

/// Whether a node can have a disk of its own here.
pub fn is_permitted() -> bool {
    if tools::find("unshare").is_none() || tools::find("nsenter").is_none() {
        return false;
    }

    let dir = tempfile::tempdir().expect("a directory");
    let permitted = Disk::at(dir.path(), "1m").is_some_and(|disk| {
        let inside = disk.inside(&Command::new("true")).stderr(Stdio::null()).status();
        inside.is_ok_and(|status| status.success())
    });
    if !permitted {
        tools::skip_for_kernel("this system doesn't let users create mount namespaces");
    }
    permitted
}

/// A small disk, and the process that keeps it.
pub struct Disk {
    dir: PathBuf,
    keeper: Child,
    /// Whether the keeper has a user namespace of its own.
    is_unprivileged: bool,
}

impl Disk {
    /// Creates a disk at this directory. `size` is in the format of `mount`. Returns `None` if the
    /// system doesn't permit it.
    fn at(dir: &Path, size: &str) -> Option<Self> {
        let is_unprivileged = true;
        Self::mount(dir, is_unprivileged, &["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"])
    }

    /// Creates a disk with a file system such as `btrfs`, in an image beside this directory. Returns
    /// `None` if the system lacks the permission, the file system or its `mkfs`.
    fn with_file_system(dir: &Path, kind: &str) -> Option<Self> {
        let image = dir.with_extension("image");
        // This is about the least that XFS accepts. The file is sparse.
        File::create(&image).and_then(|file| file.set_len(320 << 20)).expect("an image");
        let made = Command::new(format!("mkfs.{kind}")).arg(&image).output().ok()?;
        let image = image.to_str().expect("a path in UTF-8");
        if !made.status.success() {
            return None;
        }

        let is_unprivileged = false;
        Self::mount(dir, is_unprivileged, &["-o", "loop", image])
    }

    /// Runs `mount` with these arguments in a new namespace. The mount and its loop device end with
    /// the namespace.
    fn mount(dir: &Path, is_unprivileged: bool, arguments: &[&str]) -> Option<Self> {
        let script = r#"mount "$@" && echo mounted && exec cat"#;
        let as_root: &[&str] = if is_unprivileged { &["--user", "--map-root-user"] } else { &[] };
        let mut keeper = Command::new("unshare")
            .args(as_root)
            .args(["--mount", "sh", "-c", script, "sh"])
            .args(arguments)
            .arg(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .ok()?;

        let mut first_line = String::new();
        let stdout = keeper.stdout.take().expect("standard output is a pipe");
        let read = BufReader::new(stdout).read_line(&mut first_line);
        let disk = Self { dir: dir.to_owned(), keeper, is_unprivileged };
        (read.is_ok() && first_line == "mounted\n").then_some(disk)
    }

    /// Returns a command that does the same as the given one, but sees the disk.
    pub fn inside(&self, command: &Command) -> Command {
        let mut inside = Command::new("nsenter");
        inside.args(["--target", &self.keeper.id().to_string()]);
        inside.arg("--mount");
        if self.is_unprivileged {
            inside.args(["--user", "--preserve-credentials"]);
        }

        inside.arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => inside.env(name, value),
                None => inside.env_remove(name),
            };
        }
        inside
    }

    /// The path of a file on the disk, as this process sees it.
    fn path_of(&self, name: &str) -> PathBuf {
        let dir = self.dir.strip_prefix("/").expect("an absolute path");
        PathBuf::from(format!("/proc/{}/root", self.keeper.id())).join(dir).join(name)
    }

    /// Fills the disk completely.
    pub fn fill(&self) {
        let mut file = File::create(self.path_of("filler")).expect("a file");
        // Reserving most of the space is faster than writing it, and leaves an image sparse.
        for step_bytes in [16 << 20, 1 << 20] {
            let reserve = || {
                let end = file.metadata().expect("the file exists").len().to_string();
                let mut command = Command::new("fallocate");
                command.args(["--offset", &end, "--length", &step_bytes.to_string()]);
                command
                    .arg(self.path_of("filler"))
                    .output()
                    .is_ok_and(|output| output.status.success())
            };
            while reserve() {}
        }

        file.seek(SeekFrom::End(0)).expect("the file has an end");
        let block = [0; 4096];
        while file.write_all(&block).is_ok() {}
    }

    /// Frees the space that `fill` has taken.
    pub fn make_room(&self) {
        std::fs::remove_file(self.path_of("filler")).expect("the file can be removed");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // `cat` exits when its input ends, and so does a shell that hasn't started it.
        drop(self.keeper.stdin.take());
        self.keeper.wait().expect("the process has exited");
    }
}

impl Node {
    /// From its next start on, the node believes that its container has this much memory. A disk
    /// hides the real control groups from it, so nothing enforces the limit.
    pub fn show_memory(&mut self, bytes: u64) {
        assert!(!self.is_running(), "a node reads the limit at its start");
        let disk = Disk::at(Path::new("/sys/fs/cgroup"), "1m").expect("a mount namespace");
        std::fs::create_dir(disk.path_of("memory")).expect("a directory");
        for name in ["memory.max", "memory/memory.limit_in_bytes"] {
            std::fs::write(disk.path_of(name), bytes.to_string()).expect("a file");
        }
        self.disk = Some(disk);
    }

    /// Gives the node a disk with a file system such as `btrfs`. Returns false if the system doesn't
    /// permit it.
    pub fn use_file_system(&mut self, kind: &str) -> bool {
        std::fs::create_dir_all(&self.data_dir).expect("a directory");
        self.disk = Disk::with_file_system(&self.data_dir, kind);
        self.disk.is_some()
    }

    /// The disk that this node was given.
    pub fn disk(&self) -> &Disk {
        self.disk.as_ref().expect("the node has a disk of its own")
    }
}

impl Cluster {
    /// Starts a voter for each size, on a disk of this size, or on the common disk for `None`.
    pub fn on_disks(sizes: &[Option<&str>], flags: &[&str]) -> Self {
        let mut cluster = Self::empty(flags);
        for (number, size) in sizes.iter().enumerate() {
            let node = if number == 0 { cluster.add() } else { cluster.add_joining() };
            let node = &mut cluster.nodes[node];
            std::fs::create_dir_all(&node.data_dir).expect("a directory");
            node.disk = size.map(|size| {
                Disk::at(&node.data_dir, size).expect("the system permits mount namespaces")
            });

            node.start();
            cluster.wait_serving(number);
            cluster.wait_voter(number);
        }
        cluster
    }
}
