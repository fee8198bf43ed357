//! XGROUP and XACK, and the progress of a group through its stream.

use super::*;

/// Finds the stream and the group that the arguments at these positions name.
pub fn find<'d, 'w>(
    args: &'w Args,
    data: &'d Data,
    key: usize,
    group: usize,
) -> Outcome<(&'d Rows, Group<'w>)> {
    let stream = data.get(&args[key], Stream)?;
    let missing = || {
        let key = args.shown(key);
        let group = args.shown(group);
        let place = if args.is(0, "xreadgroup") { " in XREADGROUP with GROUP option" } else { "" };
        format!("NOGROUP No such key '{key}' or consumer group '{group}'{place}")
    };
    Ok((stream, Group::find(stream, &args[group]).ok_or_else(missing)?))
}

/// Finds the group of a subcommand.
pub fn group_of<'a>(args: &'a Args, stream: &Rows) -> Outcome<Group<'a>> {
    Group::find(stream, &args[3]).ok_or_else(|| {
        let key = args.shown(2);
        let group = args.shown(3);
        format!("NOGROUP No such consumer group '{group}' for key name '{key}'").into()
    })
}

/// Parses the options of XGROUP. Returns the stream and the value of ENTRIESREAD.
fn open<'a>(args: &Args, data: &'a Data) -> Outcome<(&'a Rows, Option<i64>)> {
    let mut may_create = false;
    let mut read = -1;
    let mut positions = 5..args.len();
    while let Some(i) = positions.next() {
        match &args.keyword(i)[..] {
            b"mkstream" if args.is(1, "create") => may_create = true,
            b"entriesread" if positions.next().is_some() => read = args.integer(i + 1)?,
            _ => return Err(args.bad_options()),
        }
        if read < -1 {
            return Err("ERR value for ENTRIESREAD must be positive or -1".into());
        }
    }

    let stream = data.get(&args[2], Stream)?;
    if stream.is_empty() && !may_create {
        return Err(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you \
                    may want to use the MKSTREAM option to create an empty stream automatically."
                .into(),
        );
    }
    Ok((stream, (read >= 0).then(|| read.min(Counters::of(stream).added))))
}

pub fn create(args: &Args, data: &mut Data) -> Outcome {
    let (stream, read) = open(args, data)?;
    if args.len() > 8 {
        return Err(args.bad_options());
    }
    let last = match &args[4] {
        b"$" => Counters::of(stream).last,
        id => Id::parse(id)?,
    };

    if Group::find(stream, &args[3]).is_some() {
        return Err("BUSYGROUP Consumer Group name already exists".into());
    }
    Group::create(data.edit(&args[2], Stream), &args[3], last, read);
    Ok(ok())
}

pub fn setid(args: &Args, data: &mut Data) -> Outcome {
    let (stream, read) = open(args, data)?;
    let group = group_of(args, stream)?;
    if args.len() > 7 {
        return Err(args.bad_options());
    }

    let last = match &args[4] {
        b"$" => Counters::of(stream).last,
        id => Id::parse_bound(id, 0)?,
    };
    Group { last, read, ..group }.save(data.edit(&args[2], Stream));
    Ok(ok())
}

pub fn destroy(args: &Args, data: &mut Data) -> Outcome {
    let (stream, _) = open(args, data)?;
    let Some(group) = Group::find(stream, &args[3]) else { return Ok(count(false)) };
    for consumer in group.consumers(stream) {
        consumer.spend(data, stream)?;
    }
    data.spend(2 * group.as_owner().pending(stream, ..).len())?;
    group.remove(data.edit(&args[2], Stream));
    Ok(count(true))
}

pub fn createconsumer(args: &Args, data: &mut Data) -> Outcome {
    let (stream, _) = open(args, data)?;
    let group = group_of(args, stream)?.serial;
    let now_ms = data.unix_ms() as i64;
    let is_new = Consumer::find(stream, group, &args[4]).is_none();
    if is_new {
        Consumer::touch(data.edit(&args[2], Stream), group, &args[4], now_ms, None);
    }
    Ok(count(is_new))
}

pub fn delconsumer(args: &Args, data: &mut Data) -> Outcome {
    let (stream, _) = open(args, data)?;
    let group = group_of(args, stream)?.serial;
    let Some(consumer) = Consumer::find(stream, group, &args[4]) else { return Ok(count(false)) };

    let pending = consumer.pending(stream, ..).len();
    consumer.spend(data, stream)?;
    consumer.remove(data.edit(&args[2], Stream));
    Ok(count(pending))
}

pub fn xack(args: &Args, data: &mut Data) -> Outcome {
    let stream = data.get(&args[1], Stream)?;
    let Some(group) = Group::find(stream, &args[2]) else { return Ok(count(false)) };
    let mut ids = args.from(3).map(Id::parse).collect::<Outcome<Vec<_>>>()?;
    // An edit marks the key as changed, so ids that aren't pending are dropped first.
    ids.retain(|&id| Pending::find(stream, group.serial, id).is_some());

    let mut acknowledged = 0_usize;
    for id in ids {
        let was_pending = Pending::remove(data.edit(&args[1], Stream), group.serial, id);
        acknowledged += usize::from(was_pending);
    }
    Ok(count(acknowledged))
}

/// The facts from which Redis derives how far a group has read. XDEL can make that unknown.
pub struct GroupProgress {
    counters: Counters,
    first: Id,
    len: i64,
}

impl GroupProgress {
    pub fn of(stream: &Rows) -> Self {
        let len = StreamEntry::all(stream).len() as i64;
        Self { counters: Counters::of(stream), first: StreamEntry::first_id(stream), len }
    }

    /// The number of entries that were ever added up to an id. It is known only at both ends.
    pub fn added_until(&self, id: Id) -> Option<i64> {
        let Counters { last, deleted, added, .. } = self.counters;
        if added == 0 || id == last || (self.len == 0 && id < last) {
            return Some(added);
        }

        let is_known =
            id <= self.first && deleted < self.first && (id == Id::ZERO || id >= deleted);
        is_known.then(|| added.saturating_sub(self.len - i64::from(id == self.first)))
    }

    /// The group's own count, unless entries ahead of the group may have been removed.
    fn read(&self, group: Group) -> Option<i64> {
        group.read.filter(|_| group.last > self.counters.deleted && group.last >= self.first)
    }

    /// Moves a group on to its next entry.
    pub fn advance(&self, group: &mut Group, id: Id) {
        group.read = self.read(*group).map(|read| read.saturating_add(1)).or(self.added_until(id));
        group.last = id;
    }

    /// The number of entries that are new to a group.
    pub fn lag(&self, group: Group) -> Option<i64> {
        if self.len == 0 || group.last.max(self.counters.deleted) < self.first {
            return Some(self.len);
        }
        let read = self.read(group).or(self.added_until(group.last))?;
        Some(self.counters.added.saturating_sub(read))
    }
}
