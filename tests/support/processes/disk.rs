//! Small disks that can be filled up.
//!
//! Each is a file system in memory, in a mount namespace of its own. This needs no privileges on
//! systems that let users create namespaces. On others, the tests are skipped. A disk with a real
//! file system is an image on a loop device, which only root can mount.
//!
//! An idle process keeps the namespace, so the files survive when the node is killed. This process
//! exits with the test, however the test ends.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::machines::enter;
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
        let mut namespaces = vec!["--mount"];
        if self.is_unprivileged {
            namespaces.extend(["--user", "--preserve-credentials"]);
        }
        enter(self.keeper.id(), &namespaces, command)
    }

    /// The path of a file on the disk, as this process sees it.
    fn path_of(&self, name: &str) -> PathBuf {
        let dir = self.dir.strip_prefix("/").expect("an absolute path");
        PathBuf::from(format!("/proc/{}/root", self.keeper.id())).join(dir).join(name)
    }

    /// The names of the files on the disk.
    pub fn names(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.path_of("")).expect("a directory");
        entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }

    /// Fills the disk completely. A further call takes what has been freed since.
    pub fn fill(&self) {
        let mut options = File::options();
        let mut file =
            options.create(true).append(true).open(self.path_of("filler")).expect("a file");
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

        let block = [0; 4096];
        while file.write_all(&block).is_ok() {}
    }

    /// Gives a disk in memory a new size.
    pub fn enlarge(&self, bytes: u64) {
        let mut mount = Command::new("mount");
        // Without this, `mount` would repeat an option that names a user outside of the namespace.
        mount.arg("--options-source=disable");
        mount.args(["-o", &format!("remount,size={bytes}"), "tmpfs"]).arg(&self.dir);
        assert!(self.inside(&mount).status().expect("`mount` runs").success());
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
    /// Gives the node a disk of its own. `size` is in the format of `mount`.
    pub fn use_disk_of(&mut self, size: &str) {
        std::fs::create_dir_all(&self.data_dir).expect("a directory");
        let disk = Disk::at(&self.data_dir, size).expect("the system permits mount namespaces");
        self.disk = Some(disk);
    }

    /// From its next start on, the node believes that its container has this much memory. A file
    /// system in its namespace hides the real control groups from it, so nothing enforces the limit.
    pub fn show_memory(&mut self, bytes: u64) {
        assert!(!self.is_running(), "a node reads the limit at its start");
        let groups = Path::new("/sys/fs/cgroup");
        let disk = self.disk.get_or_insert_with(|| Disk::at(groups, "1m").expect("a namespace"));

        let script = r#"mount -t tmpfs tmpfs "$1" && cd "$1" && mkdir memory &&
                        echo "$2" >memory.max && echo "$2" >memory/memory.limit_in_bytes"#;
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh"]).arg(groups).arg(bytes.to_string());
        assert!(disk.inside(&command).status().expect("a shell").success());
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
            if let Some(size) = size {
                node.use_disk_of(size);
            }

            node.start();
            cluster.wait_serving(number);
            cluster.wait_voter(number);
        }
        cluster
    }
}
