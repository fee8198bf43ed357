//! XNACK, which takes pending entries from their consumers.

use std::ops::Range;

use super::*;

/// The arguments of XNACK after the group.
struct Release {
    /// The new number of deliveries, given the old one.
    by_mode: fn(i64) -> i64,
    /// The argument of RETRYCOUNT, which overrides the mode.
    deliveries: Option<i64>,
    /// Whether an entry that isn't pending becomes so.
    is_forced: bool,
    /// The positions of the ids.
    ids: Range<usize>,
}

impl Release {
    fn parse(args: &Args) -> Outcome<Self> {
        let by_mode: fn(i64) -> i64 = match &args.keyword(3)[..] {
            b"silent" => |deliveries| deliveries.saturating_sub(1).max(0),
            b"fail" => |deliveries| deliveries,
            b"fatal" => |_| i64::MAX,
            _ => return Err("ERR mode must be SILENT, FAIL, or FATAL".into()),
        };

        let mut release = Self { by_mode, deliveries: None, is_forced: false, ids: 0..0 };
        let mut i = 4;
        while i < args.len() {
            let has_value = i + 1 < args.len();
            match &args.keyword(i)[..] {
                b"force" => release.is_forced = true,
                b"ids" if has_value => {
                    let count = args.at_least(i + 1, 1).filter(|&count| count <= i32::MAX as usize);
                    let count = count.ok_or("ERR numids must be a positive integer")?;
                    release.ids = i + 2..i + 2 + count;
                    if release.ids.end > args.len() {
                        return Err("ERR number of IDs doesn't match numids".into());
                    }
                    i = release.ids.end - 1;
                }
                b"retrycount" if has_value => {
                    i += 1;
                    let count = unsigned(args, i, "ERR Invalid RETRYCOUNT value, must be >= 0")?;
                    release.deliveries = Some(count as i64);
                }
                _ => {
                    return Err(format!("ERR Unrecognized XNACK option '{}'", args.shown(i)).into());
                }
            }
            i += 1;
        }

        if release.ids.is_empty() {
            return Err(format!("{SYNTAX}, expected IDS keyword").into());
        }
        Ok(release)
    }
}

pub fn xnack(args: &Args, data: &mut Data) -> Outcome {
    let (stream, Group { serial: group, .. }) = groups::find(args, data, 1, 2)?;
    let Release { by_mode, deliveries, is_forced, ids } = Release::parse(args)?;
    let mut ids = ids.map(|i| Id::parse(&args[i])).collect::<Outcome<Vec<_>>>()?;
    data.spend(4 * ids.len())?;

    // An edit marks the key as changed, so ids without an effect are dropped first.
    ids.retain(|&id| {
        Pending::find(stream, group, id).is_some()
            || (is_forced && StreamEntry::find(stream, id).is_some())
    });
    for &id in &ids {
        let stream = data.edit(&args[1], Stream);
        let old = Pending::find(stream, group, id).map_or(0, |pending| pending.deliveries);
        Pending::release(stream, group, id, deliveries.unwrap_or_else(|| by_mode(old)));
    }
    Ok(count(ids.len()))
}
