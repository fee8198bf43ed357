//! Reads the *tail* of the log at a start: the entries after the snapshot.
//!
//! Only the last of them stay in memory. Raft fetches the others again when it applies them. But
//! some entries take effect as soon as they are in the log, so a node has to know them at once:
//!
//! | entry | without it, a restarted node would |
//! |---|---|
//! | a membership | campaign among the wrong voters |
//! | a cluster format | take its cluster for an older one, which has fewer safeguards |
//! | a change of users | admit clients without a password until it has applied the change |

use std::collections::VecDeque;

use crate::fsm::Proposal;
use crate::raft::{EntriesOnDisk, Entry, Payload, Recovered, SnapshotMeta};
use crate::wal::{Disk, Result, Wal};

/// Returns what consensus starts with. `snapshot` is the one that the journal was opened with.
pub(super) fn read<D: Disk>(wal: &Wal<D>, snapshot: Option<SnapshotMeta>) -> Result<Recovered> {
    let hard_state = wal.hard_state();
    let mut entries = VecDeque::new();
    let mut bytes = 0;
    let mut last_on_disk = None;
    let mut outline = Vec::new();

    for entry in wal.tail() {
        let entry = entry?;
        bytes += entry.size();
        entries.push_back(entry);

        // An entry that may be uncommitted stays, because a leader may still replace it.
        let is_committed = |oldest: &mut Entry| oldest.id.index <= hard_state.commit;
        while bytes > wal.config().window_bytes
            && let Some(oldest) = entries.pop_front_if(is_committed)
        {
            bytes -= oldest.size();
            last_on_disk = Some(oldest.id);
            outline.extend(for_outline(oldest));
        }
    }

    let on_disk = last_on_disk.map(|last| EntriesOnDisk::new(last, outline));
    Ok(Recovered { hard_state, snapshot, on_disk, entries: entries.into() })
}

/// Returns the entry if it takes effect before it is applied.
fn for_outline(entry: Entry) -> Option<Entry> {
    match &entry.payload {
        Payload::Membership(_) | Payload::Format { .. } => Some(entry),
        Payload::Command(command) if Proposal::security_change(command).is_some() => {
            // Without a copy, the command would keep the entries around it in memory.
            let payload = Payload::Command(command.to_vec().into());
            Some(Entry { payload, ..entry })
        }
        Payload::Command(_) | Payload::Noop => None,
    }
}
