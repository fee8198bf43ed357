//! A step: the commands that take the cluster from one position to the next, in one transaction.

use crate::resp_codec::put_command;

/// Encoded commands.
#[derive(Default)]
pub struct Batch {
    pub bytes: Vec<u8>,
    pub count: usize,
    /// The database that the last of them has selected.
    db: Option<u64>,
    /// The indexes of the replies to probes within the reply to EXEC.
    pub probes: Vec<usize>,
}

impl Batch {
    pub fn push(&mut self, args: &[&[u8]]) {
        put_command(args, &mut self.bytes);
        self.count += 1;
    }

    pub fn push_in(&mut self, db: u64, args: &[&[u8]]) {
        self.select(db);
        self.push(args);
    }

    fn select(&mut self, db: u64) {
        if self.db != Some(db) {
            self.db = Some(db);
            self.push(&[b"SELECT", db.to_string().as_bytes()]);
        }
    }
}

struct Command {
    db: u64,
    encoded: Vec<u8>,
    /// Whether it only asks for a TTL.
    is_probe: bool,
}

/// A point between two transactions of the source.
struct Boundary {
    /// The number of commands before it.
    commands: usize,
    /// The position that those lead to.
    position: String,
}

#[derive(Default)]
pub struct Step {
    /// The positions before and after it.
    from: String,
    pub to: String,
    commands: Vec<Command>,
    /// The points at which it may be split, in ascending order.
    boundaries: Vec<Boundary>,
    weight_bytes: usize,
}

impl Step {
    /// Adds a command that needs `memory_bytes` beyond its arguments.
    pub fn push(&mut self, db: u64, args: &[&[u8]], memory_bytes: usize) {
        let is_probe = false;
        self.add(db, args, is_probe);
        self.weight_bytes += memory_bytes / 4;
    }

    pub fn push_probe(&mut self, db: u64, args: &[&[u8]]) {
        let is_probe = true;
        self.add(db, args, is_probe);
    }

    fn add(&mut self, db: u64, args: &[&[u8]], is_probe: bool) {
        let mut encoded = Vec::with_capacity(args.iter().map(|arg| arg.len() + 16).sum());
        put_command(args, &mut encoded);
        self.weight_bytes += encoded.len();
        self.commands.push(Command { db, encoded, is_probe });
    }

    /// Allows a split behind the commands so far, which lead to this position.
    pub fn allow_split(&mut self, position: String) {
        let commands = self.commands.len();
        if commands > self.boundaries.last().map_or(0, |last| last.commands) {
            self.boundaries.push(Boundary { commands, position });
        }
    }

    /// The size by which steps are limited. A payload may expand in the node.
    pub fn weight_bytes(&self) -> usize {
        self.weight_bytes
    }

    /// Gives the step its positions.
    pub fn between(self, from: String, to: String) -> Self {
        Self { from, to, ..self }
    }

    pub fn encode(&self) -> Batch {
        let mut batch = Batch::default();
        batch.push(&[b"MULTI"]);
        batch.push(&[b"IMPORT", b"STEP", self.from.as_bytes(), self.to.as_bytes()]);

        for command in &self.commands {
            batch.select(command.db);
            if command.is_probe {
                // MULTI has no reply within that to EXEC.
                batch.probes.push(batch.count - 1);
            }
            batch.bytes.extend(&command.encoded);
            batch.count += 1;
        }

        batch.push(&[b"EXEC"]);
        batch
    }

    /// Makes two steps of this one, unless it has only one transaction of the source.
    ///
    /// The halves meet at a position that no other step has. A shard that has stored the whole step
    /// is neither there nor at the beginning, so it runs neither half. Every shard thus gets each
    /// command once, by one way or the other, and all arrive at the same position.
    pub fn split(mut self) -> Option<(Self, Self)> {
        self.boundaries.retain(|boundary| boundary.commands < self.commands.len());
        let mut later = self.boundaries.split_off(self.boundaries.len() / 2).into_iter();
        let middle = later.next()?;

        let shifted = |boundary: Boundary| Boundary {
            commands: boundary.commands - middle.commands,
            ..boundary
        };
        let second = Self {
            from: middle.position.clone(),
            to: std::mem::replace(&mut self.to, middle.position.clone()),
            commands: self.commands.split_off(middle.commands),
            boundaries: later.map(shifted).collect(),
            // The halves are sent one at a time, so their weight limits nothing.
            weight_bytes: 0,
        };
        Some((self, second))
    }
}
