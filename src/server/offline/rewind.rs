//! `cached rewind`: writes a backup of an earlier state.

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::Parser;

use super::past::{self, parse_time, show_change, show_place, show_time};
use super::progress::{self, WorkStage};
use crate::os;
use crate::raft::Index;
use crate::replica::storage::history::changes::LoggedWrite;
use crate::replica::storage::history::{Moment, RewindError, explain};
use crate::server::disk::folder::Folder;
use crate::server::system::memory;

/// The memory that stays free for a node beside this command: this part of all, up to 1 GiB.
const SPARE_DIVISOR: u64 = 16;
const MAX_SPARE_BYTES: u64 = 1 << 30;

/// Write a backup of the state before an entry or a time.
///
/// The node may run, and nothing in its directory changes. This needs as much memory as the data had
/// then. `cached history` finds the entry, and `cachecli import` or `cached restore` take the backup.
/// Standard error shows the writes of the first entry that is left out, and then the progress.
#[derive(Debug, Parser)]
pub struct Rewind {
    /// A new file for the backup, or - for standard output.
    file: PathBuf,

    /// The data directory of a node, or a copy of it.
    #[arg(long, env = "CACHED_DATA_DIR", value_name = "DIR", default_value = "data")]
    data_dir: PathBuf,

    /// The first write to leave out: its position as `cached history` shows it, such as 8173 or
    /// 8173.2, a time such as 2026-12-29T14:05:00Z, or an age such as 10m.
    #[arg(long, value_name = "INDEX|TIME", value_parser = parse_moment)]
    before: Moment,

    /// Also takes the entries that this directory doesn't mark as committed.
    ///
    /// The mark lags, so such a write may have been acknowledged to a client. But on a node that
    /// was cut off, they may also be writes that never took effect.
    #[arg(long)]
    uncommitted: bool,
}

fn parse_moment(text: &str) -> Result<Moment, String> {
    if let Some((index, number)) = text.split_once('.')
        && let (Ok(index), Ok(number)) = (index.parse(), number.parse())
    {
        return Ok(if number == 1 {
            Moment::Index(index)
        } else {
            Moment::Write { index, number }
        });
    }
    text.parse().map(Moment::Index).or_else(|_| parse_time(text).map(Moment::WallMs))
}

/// Lists the writes before which a rewind stops, in complete lines.
fn describe_left_out(before: Moment, index: Index, writes: &[LoggedWrite]) -> String {
    let number = if let Moment::Write { number, .. } = before { number } else { 1 };
    let index = show_place(index, number);
    let head = match writes.len() {
        0 => return String::new(),
        1 => format!("the backup will end before entry {index}, which has this write:\n"),
        count => format!(
            "cached: warning: the backup will end before entry {index}, and lack all {count} writes \
             of that entry; repeat those that were not a mistake:\n"
        ),
    };

    let lines =
        writes.iter().map(|write| format!("  {}\n", show_change(write, write.keys.first())));
    head + &String::from_iter(lines)
}

impl Rewind {
    /// Writes the backup. Returns what it holds, or what is wrong.
    pub fn run(self) -> Result<String, String> {
        let (folder, name) = self.destination()?;
        // If memory runs out after all, Linux then kills this process and not the node.
        os::prefer_to_be_killed();

        let (cluster, history) =
            progress::show(WorkStage::ReadingLog, |_| past::open(&self.data_dir))?;
        let available_range = past::describe(&history.reaches());
        let explain_rewind = |error: RewindError| match error {
            RewindError::OutOfReach | RewindError::BeyondEnd(_) => {
                format!("{error}\n{available_range}")
            }
            _ => error.to_string(),
        };
        let locate = || history.locate(self.before, self.uncommitted);
        let target = progress::show(WorkStage::ReadingLog, |_| locate()).map_err(explain_rewind)?;

        // The list comes before the long work, so that the operator sees a wrong index at once.
        let writes = history.writes_after(&target).map_err(explain_rewind)?;
        let left_out = describe_left_out(self.before, target.last.next(), &writes);
        // Standard error may be closed, which does the backup no harm.
        let _ = io::stderr().write_all(left_out.as_bytes());

        let spare_bytes = (memory::system_bytes() / SPARE_DIVISOR).min(MAX_SPARE_BYTES);
        let has_memory = |bytes: u64| {
            os::free_memory_bytes().is_none_or(|free| free.saturating_sub(spare_bytes) >= bytes)
        };
        let replay = progress::show(WorkStage::LoadingSnapshot, |enter| {
            let on_progress = |applied, total| enter(WorkStage::Applying { applied, total });
            history.rebuild(&target, has_memory, on_progress)
        });
        let mut replay = replay.map_err(explain_rewind)?;

        let temporary = format!("{name}.{}.tmp", std::process::id());
        progress::show(WorkStage::WritingBackup, |_| {
            replay.write(&folder, cluster, &temporary, &name)
        })
        .map_err(|error| explain(&error))?;

        let fsm = &replay.fsm;
        let shard = fsm.shard_state().filter(|_| fsm.is_sharded());
        let shard = shard.map_or(String::new(), |own| format!(" of shard {}", own.listed_name()));
        let keys = fsm.keys();
        let index = fsm.applied();
        let time = show_time(fsm.written_ms());
        let text = format!(
            "the backup{shard} is complete: {keys} keys at index {index}, last written at {time}"
        );
        // The returned text goes to standard output, where it would become a part of the backup.
        if let Folder::Stdout = folder {
            eprintln!("{text}");
            return Ok(String::new());
        }
        Ok(text)
    }

    /// The folder and the name of the backup. They are checked before the long work begins.
    fn destination(&self) -> Result<(Folder, String), String> {
        let file = self.file.display();
        if self.file == Path::new("-") {
            if io::stdout().is_terminal() {
                return Err("a backup isn't text: name a file, or add a pipe".to_owned());
            }
            return Ok((Folder::Stdout, String::new()));
        }

        if self.file.symlink_metadata().is_ok() {
            return Err(format!(
                "{file} exists, and may be a backup that you need: name a new file"
            ));
        }
        let Some(name) = self.file.file_name().and_then(|name| name.to_str()) else {
            return Err(format!("{file} is not a usable file name"));
        };

        let folder = self.file.with_file_name(".").canonicalize();
        let folder = folder.map_err(|error| format!("cannot create {file}: {error}"))?;
        if self.data_dir.canonicalize().is_ok_and(|dir| folder.starts_with(dir)) {
            return Err(format!("{file} is in the data directory: name a file outside of it"));
        }
        Ok((Folder::Writable(folder), name.to_owned()))
    }
}
