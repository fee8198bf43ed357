//! `backup`: copies the state of the cluster into a file, or one for each shard, or checks them.

use std::fs::{self, File, TryLockError};
use std::io::{self, BufReader, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use raftcache::os::{self, Lock, Readers};
use raftcache::replica::storage::{self, backup};
use raftcache::request::call::export::{Dialect, Writer};
use raftcache::request::shards::FIRST_NAME;

use crate::args::{Options, Output};
use crate::commands::{Failure, Outcome};
use crate::output::Shown;
use crate::shards::{is_silence, reworded};
use crate::{export, import};

mod download;
mod hold;
mod parts;
mod place;
mod rclone;
mod reads;
mod sets;
mod upload;

use download::Target;
use hold::Hold;
use parts::{Part, describe, file_name, next_shard};
use upload::Upload;

/// The pauses in seconds before each retry, after slots have moved.
const PAUSES_S: [u64; 3] = [1, 4, 16];

/// The form in which the state is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Product {
    Backup,
    /// A backup that leaves out the other shards.
    OneShard,
    Rdb(Dialect),
}

#[derive(Debug, Clone, clap::Args)]
pub struct Backup {
    /// The file, or - for standard output, and with --check for standard input. Shards need a
    /// directory
    file: PathBuf,
    /// Load this backup and compare its state hash. This needs no cluster, but as much memory as a
    /// node
    #[arg(long)]
    check: bool,
    /// Copy only the shard of --addr, into a file or to standard output
    #[arg(long, conflicts_with = "check")]
    one_shard: bool,
    #[command(flatten)]
    upload: Upload,
}

/// Executes `backup`.
pub fn run(
    options: &Options,
    Backup { file, check, one_shard, upload }: &Backup,
    is_prompt: bool,
) -> Outcome {
    let is_pipe = file == Path::new("-");
    on_own_thread(|| {
        if *check {
            if is_pipe && is_prompt {
                return Err(Failure::Usage(
                    "standard input holds commands: name a file".to_owned(),
                ));
            }
            return check_backup(file);
        }

        if upload.place.is_some() {
            if is_pipe || links_to_standard_output(file) {
                return Err(Failure::Usage(
                    "--upload needs a file, which it then copies".to_owned(),
                ));
            }
            return save_in_files(options, file, Product::Backup, Some(upload));
        }

        let product = if *one_shard { Product::OneShard } else { Product::Backup };
        save(options, file, product)
    })
}

/// Runs work that blocks, and that may start a runtime of its own.
pub fn on_own_thread(work: impl FnOnce() -> Outcome + Send) -> Outcome {
    std::thread::scope(|scope| scope.spawn(work).join().expect("a panic aborts the process"))
}

/// Downloads the state of the cluster into a file, or for `-` to standard output.
pub fn save(options: &Options, file: &Path, product: Product) -> Outcome {
    if file == Path::new("-") || links_to_standard_output(file) {
        return to_standard_output(options, product);
    }
    save_in_files(options, file, product, None)
}

fn save_in_files(
    options: &Options,
    file: &Path,
    product: Product,
    upload: Option<&Upload>,
) -> Outcome {
    for seconds in PAUSES_S {
        match to_files(options, file, product, upload) {
            Err(moved @ Failure::Moved) => {
                eprintln!("cachecli: warning: {moved}; starting over in {seconds} s");
                std::thread::sleep(Duration::from_secs(seconds));
            }
            outcome => return outcome,
        }
    }
    to_files(options, file, product, upload)
}

fn cannot(verb: &str, file: &Path, error: io::Error) -> String {
    format!("cannot {verb} {}: {error}", file.display())
}

fn not_written(file: &Path) -> impl Fn(io::Error) -> Failure + Copy {
    move |error| Failure::Condition(cannot("write", file, error))
}

fn load(source: impl Read + Send, name: &str) -> Result<Part, Failure> {
    let mut source = BufReader::new(source);
    backup::check_kind(&mut source, name).map_err(Failure::Damaged)?;

    let loaded = backup::open(source, name).and_then(|mut reader| {
        let shard_state =
            storage::restore(&mut reader)?.shard_state().map(|shard_state| (**shard_state).clone());
        Part::of(&reader, shard_state, None)
    });
    loaded.map_err(|error| Failure::Damaged(backup::explain(&error)))
}

fn load_file(file: &Path) -> Result<Part, Failure> {
    let source = File::open(file).map_err(|error| Failure::Usage(cannot("read", file, error)))?;
    load(source, &file.display().to_string())
}

/// Checks the backup in a file, in a directory, or for `-` on standard input.
fn check_backup(path: &Path) -> Outcome {
    if path == Path::new("-") {
        return Ok(describe(&[load(io::stdin(), "standard input")?], "intact"));
    }
    if path.is_dir() {
        return check_directory(path);
    }
    Ok(describe(&[load_file(path)?], "intact"))
}

fn check_directory(dir: &Path) -> Outcome {
    let damaged = |failure: Failure| Failure::Damaged(failure.to_string());
    let mut parts = Vec::new();
    let mut next = Some(FIRST_NAME.to_owned());
    while let Some(name) = next {
        parts.push(load_file(&dir.join(file_name(&name))).map_err(damaged)?);
        next = next_shard(&parts).map_err(damaged)?.map(|shard| shard.name);
    }
    Ok(describe(&parts, "intact"))
}

/// Downloads the shard of `--addr`, and then the others. Meanwhile it asks the cluster to move no
/// slots. A *part* is the snapshot of one shard. `target_after` returns the place for the part that
/// follows the given ones, and `store` makes all of them durable. Errors call the target `name`.
fn gather(
    options: &Options,
    product: Product,
    name: &Path,
    mut target_after: impl FnMut(&[Part]) -> Result<Target, Failure>,
    store: impl Fn(&[Part]) -> Result<(), Failure> + Sync,
) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime with one thread can always be built");
    let hold = if product == Product::OneShard { None } else { Some(Hold::begin(options)) };
    let mut options = options.clone();
    let mut parts = Vec::new();
    let mut rdb_writer = match product {
        Product::Rdb(dialect) => Some(Writer::new(dialect).only(options.chosen_db)),
        Product::Backup | Product::OneShard => None,
    };

    loop {
        let target = target_after(&parts)?;
        let downloaded = download::run(&runtime, &options, rdb_writer, &target, name);
        let (mut part, mut attempt) = downloaded.map_err(|failure| name_shard(failure, &parts))?;
        rdb_writer = part.writer.take();
        parts.push(part);
        if product != Product::OneShard
            && let Some(shard) = next_shard(&parts)?
        {
            options.addr = shard.nodes.into_iter().map(|node| node.client_address).collect();
            continue;
        }

        // All parts have arrived. The slots are released before `store`, whose upload can take long.
        drop(hold);
        let Some((rdb_trailer, counts)) = rdb_writer.map(Writer::finish) else {
            // This is a backup, and no export. `finish` also has the node count it in its metrics,
            // which must not show one shard of several as a backup of the cluster.
            if product == Product::OneShard && parts[0].others().next().is_some() {
                store(&parts)?;
            } else {
                attempt.finish(|| store(&parts))?;
            }
            return Ok(describe(&parts, "complete"));
        };

        target.write(&rdb_trailer).map_err(not_written(name))?;
        store(&parts)?;
        return Ok(export::describe(counts, parts[0].index, parts.len()));
    }
}

/// Adds the name of the shard that follows these parts to its failure, and the way out if it is down.
fn name_shard(failure: Failure, parts: &[Part]) -> Failure {
    let next = if parts.is_empty() { None } else { next_shard(parts).ok().flatten() };
    match (failure, next) {
        (Failure::Client(error), Some(shard)) if is_silence(&error) => {
            let explain = |reason: &str| {
                format!(
                    "shard {} doesn't answer ({reason}): start its nodes. Until then, `cachecli backup \
                     --one-shard FILE` copies the shard of --addr",
                    shard.name
                )
            };
            reworded(error, explain).into()
        }
        (failure, _) => failure,
    }
}

fn needs_directory() -> Failure {
    Failure::Usage("the cluster has shards: name a directory, or add --one-shard".to_owned())
}

/// Whether this is a link such as `/dev/stdout`.
fn links_to_standard_output(path: &Path) -> bool {
    path.is_symlink() && os::is_standard_output(path)
}

fn to_standard_output(options: &Options, product: Product) -> Outcome {
    if io::stdout().is_terminal() {
        let what = if let Product::Rdb(_) = product { "an RDB file" } else { "a backup" };
        return Err(Failure::Usage(format!("{what} isn't text: name a file, or add a pipe")));
    }

    let target_after = |parts: &[Part]| match (parts, product) {
        ([_, ..], Product::Backup) => Err(needs_directory()),
        _ => Ok(Target::Stdout),
    };
    let shown = gather(options, product, Path::new("standard output"), target_after, |_| Ok(()))?;

    if options.output != Output::Raw {
        // Standard error may be closed, which does the backup no harm.
        let _ = io::stderr().write_all(&shown.to_bytes(options.output));
    }
    Ok(Shown::nothing())
}

/// Saves a backup or an export at `path`, and uploads it if that is asked for. A backup of several
/// shards is a directory, which is created if `path` doesn't exist. The files get temporary names
/// first, so that a failure doesn't destroy earlier ones.
fn to_files(options: &Options, path: &Path, product: Product, upload: Option<&Upload>) -> Outcome {
    let no_file = || Failure::Usage(format!("{} isn't a file: name one, or -", path.display()));
    let is_existing_dir = product == Product::Backup && path.is_dir();
    let is_export = matches!(product, Product::Rdb(_));
    if !is_existing_dir && path.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(no_file());
    }
    // An RDB file lacks the users and the versions, and `cached restore` can't read it.
    if is_export && import::is_backup(path) {
        let reason = format!("{} is a backup: name another file, or delete it", path.display());
        return Err(Failure::Usage(reason));
    }

    let path =
        &follow_links(path).map_err(|error| Failure::Usage(cannot("create", path, error)))?;
    let stem = if is_existing_dir { &path.join("new") } else { path };
    let temporary = |number: usize| match number {
        0 => stem.with_added_extension("tmp"),
        _ => stem.with_added_extension(format!("{number}.tmp")),
    };

    // The files stay open, and so locked, until all have their names and are uploaded.
    let files = Mutex::new(Vec::new());
    let target_after = |parts: &[Part]| {
        let name = temporary(parts.len());
        let mut files = files.lock();
        if !parts.is_empty() && !is_export && path.is_file() {
            return Err(needs_directory());
        }

        // A backup has a file for each shard, and an export has one for all.
        if parts.is_empty() || !is_export {
            let file =
                create(&name).map_err(|error| Failure::Usage(cannot("create", &name, error)))?;
            files.push(file);
        }
        files[files.len() - 1].try_clone().map(Target::File).map_err(not_written(path))
    };

    let renamed_files = Mutex::new(0);
    let rename = |parts: &[Part]| -> io::Result<Vec<PathBuf>> {
        let files = files.lock();
        for file in files.iter() {
            os::sync_backup(file)?;
        }

        let names: Vec<PathBuf> = if is_existing_dir || files.len() > 1 {
            parts.iter().map(|part| path.join(file_name(part.name()))).collect()
        } else {
            vec![path.clone()]
        };
        if !is_existing_dir && files.len() > 1 {
            fs::create_dir(path)?;
            os::sync_backup_directory(&path.with_file_name("."))?;
        }

        for name in &names {
            refuse_if_in_use(name)?;
        }
        for (number, name) in names.iter().enumerate() {
            if !is_export {
                set_aside_if_of_other_cluster(name, &temporary(number))?;
            }
            os::rename(&temporary(number), name)?;
            *renamed_files.lock() += 1;
        }
        os::sync_backup_directory(&names[0].with_file_name("."))?;
        Ok(names)
    };

    let store = |parts: &[Part]| {
        // Only a cluster with shards is saved in a directory.
        if is_existing_dir && parts[0].shard_state.is_none() {
            return Err(no_file());
        }
        let names = rename(parts).map_err(not_written(path))?;
        match upload {
            Some(upload) => upload.run(parts, &names),
            None => Ok(()),
        }
    };

    let outcome = gather(options, product, path, target_after, store);
    if outcome.is_err() {
        // The temporary name of a renamed file may belong to the next backup by now.
        let unfinished = renamed_files.into_inner()..files.lock().len();
        for number in unfinished.rev() {
            let _ = fs::remove_file(temporary(number));
        }
    }
    outcome
}

/// Returns the file that a path leads to, which need not exist yet. The system reports a loop of
/// symbolic links as an error.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let Ok(next) = path.read_link() else { return Ok(path.to_owned()) };
    if path.try_exists()? { path.canonicalize() } else { follow_links(&path.with_file_name(next)) }
}

/// Moves the old backup aside if it is of another cluster than the new one. After a total loss, the
/// nightly backup of an empty cluster would otherwise replace the only copy of the data.
fn set_aside_if_of_other_cluster(old: &Path, new: &Path) -> io::Result<()> {
    let cluster_of = |path| Some(backup::open(File::open(path).ok()?, "").ok()?.cluster());
    if let Some(other) = cluster_of(old)
        && Some(other) != cluster_of(new)
    {
        // This replaces at most an earlier backup of the same cluster.
        let aside = old.with_added_extension(format!("other-cluster-{other}"));
        os::rename(old, &aside)?;
        eprintln!(
            "cachecli: warning: {old:?} held a backup of another cluster ({other}), which is now \
             in {aside:?}"
        );
    }
    Ok(())
}

/// Fails if an earlier backup still renames or uploads this file. Without this, its set could get
/// the shards of two backups, between which slots have moved.
fn refuse_if_in_use(path: &Path) -> io::Result<()> {
    match File::open(path).map(|file| os::try_lock(&file, Lock::Shared)) {
        Ok(Err(TryLockError::WouldBlock)) => Err(io::Error::other("another backup still uses it")),
        _ => Ok(()),
    }
}

/// Creates a private file, and locks it. It replaces one that an interrupted backup has left.
fn create(path: &Path) -> io::Result<File> {
    let in_use = |_| io::Error::other("another backup or export writes to it");
    if let Ok(left) = File::open(path) {
        os::try_lock(&left, Lock::Exclusive).map_err(in_use)?;
        fs::remove_file(path)?;
    }

    let file = os::create_new(path, Readers::Owner)?;
    os::try_lock(&file, Lock::Exclusive).map_err(in_use)?;
    Ok(file)
}
